//! Network plugins (libnetwork `drivers/remote/api`).

use std::{collections::BTreeMap, net::IpAddr};

use ipnet::IpNet;
use proto::model::{Mac, NetworkScope, Port, Protocol, SubnetAddr};
use serde::{Deserialize, Deserializer, de::Error};
use serde_json::{Value, json};

use crate::{Empty, Plugin, PluginError, error::CallError};

/// Key under which a driver gets the options that users give with `--opt`.
const GENERIC: &str = "com.docker.network.generic";
const IPV4: &str = "com.docker.network.enable_ipv4";
const IPV6: &str = "com.docker.network.enable_ipv6";
const INTERNAL: &str = "com.docker.network.internal";
/// Key for an endpoint's published ports.
const PORT_MAP: &str = "com.docker.network.portmap";

/// A network plugin.
#[derive(Debug, Clone)]
pub struct NetworkDriver(pub(crate) Plugin);

/// A network in requests to its driver.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkRequest {
    /// Its id.
    pub id: String,
    /// The user's options for the driver.
    pub options: BTreeMap<String, String>,
    /// An internal network.
    pub internal: bool,
    /// Its subnets, each with the gateway.
    pub subnets: Vec<(IpNet, IpAddr)>,
    /// Reserved addresses by name.
    pub auxiliary: BTreeMap<String, IpAddr>,
}

/// A container's endpoint in requests to the driver.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EndpointRequest {
    /// The network's id.
    pub network: String,
    /// The endpoint's id.
    pub endpoint: String,
    /// Its addresses.
    pub addrs: Vec<SubnetAddr>,
    /// Its MAC; none = the driver chooses.
    pub mac: Option<Mac>,
    /// Nobody has asked for that MAC, so the driver may still choose another.
    pub is_mac_proposed: bool,
    /// Published ports of the machine.
    pub ports: Vec<PortBinding>,
}

/// A published port of the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortBinding {
    /// The transport.
    pub protocol: Protocol,
    /// The container's port.
    pub target: Port,
    /// The machine's port; 0 = the driver chooses.
    pub published: Port,
    /// The machine's address; none = all.
    pub host_ip: Option<IpAddr>,
}

/// A route in the container, requested by the driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PluginRoute {
    /// Where it leads.
    pub destination: IpNet,
    /// The next hop; none = on-link.
    pub next_hop: Option<IpAddr>,
}

/// An interface that a driver has created for a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JoinInfo {
    /// The device in the host's namespace.
    pub device: String,
    /// Prefix of its name in the container.
    pub prefix: String,
    /// Next hops of the default routes, at most one per family.
    pub gateways: Vec<IpAddr>,
    /// Further routes.
    pub routes: Vec<PluginRoute>,
    /// The container must not use the gateway bridge either.
    pub no_gateway_bridge: bool,
}

/// Treats empty strings as missing, since Go sends them for unset fields.
fn text<'de, D: Deserializer<'de>, T: std::str::FromStr<Err: std::fmt::Display>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?.unwrap_or_default();
    match text.as_str() {
        "" => Ok(None),
        text => text.parse().map(Some).map_err(|e| D::Error::custom(format!("{text:?}: {e}"))),
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Capabilities {
    #[serde(default)]
    scope: String,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "PascalCase")]
struct CreatedEndpoint {
    interface: Option<CreatedInterface>,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "PascalCase")]
struct CreatedInterface {
    #[serde(deserialize_with = "text")]
    address: Option<SubnetAddr>,
    #[serde(rename = "AddressIPv6", deserialize_with = "text")]
    address_v6: Option<SubnetAddr>,
    #[serde(deserialize_with = "text")]
    mac_address: Option<Mac>,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "PascalCase")]
struct Joined {
    interface_name: InterfaceName,
    #[serde(deserialize_with = "text")]
    gateway: Option<IpAddr>,
    #[serde(rename = "GatewayIPv6", deserialize_with = "text")]
    gateway_v6: Option<IpAddr>,
    static_routes: Option<Vec<StaticRoute>>,
    disable_gateway_service: bool,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "PascalCase")]
struct InterfaceName {
    src_name: String,
    dst_prefix: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StaticRoute {
    destination: IpNet,
    #[serde(default, deserialize_with = "text")]
    next_hop: Option<IpAddr>,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "PascalCase")]
struct OperInfo {
    value: Option<BTreeMap<String, Value>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BoundPort {
    proto: u8,
    port: Port,
    #[serde(default)]
    host_port: Port,
}

impl BoundPort {
    fn is_of(&self, port: &PortBinding) -> bool {
        self.proto == port.protocol.number() && self.port == port.target
    }
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "PascalCase")]
struct Allocated {
    options: Option<BTreeMap<String, String>>,
}

impl NetworkRequest {
    fn data(&self, v4: bool) -> Vec<Value> {
        // Drivers know a network with the IPAM driver `null` by this subnet.
        if v4 && self.subnets.is_empty() {
            return vec![json!({"AddressSpace": "null", "Pool": "0.0.0.0/0"})];
        }
        let subnets = self.subnets.iter().filter(|(subnet, _)| subnet.addr().is_ipv4() == v4);
        let data = subnets.map(|(subnet, gateway)| {
            let there = self.auxiliary.iter().filter(|(_, addr)| subnet.contains(*addr));
            let auxiliary =
                there.map(|(name, addr)| (name.clone(), json!(format!("{addr}/{}", subnet.prefix_len()))));
            json!({
                "AddressSpace": "",
                "Pool": subnet.to_string(),
                "Gateway": format!("{gateway}/{}", subnet.prefix_len()),
                "AuxAddresses": auxiliary.collect::<serde_json::Map<_, _>>(),
            })
        });
        data.collect()
    }
}

fn bindings(ports: &[PortBinding]) -> Value {
    let one = |port: &PortBinding| {
        json!({
            "Proto": port.protocol.number(),
            "IP": "",
            "Port": port.target,
            "HostIP": port.host_ip.map(|ip| ip.to_string()).unwrap_or_default(),
            "HostPort": port.published,
            "HostPortEnd": port.published,
        })
    };
    ports.iter().map(one).collect()
}

impl NetworkDriver {
    fn garbled(&self, method: &str, why: String) -> PluginError {
        self.0.failed(method, CallError::Garbled(why))
    }

    /// The scope of its networks: one machine, or a swarm.
    ///
    /// # Errors
    /// It does not report one.
    pub async fn scope(&self) -> Result<NetworkScope, PluginError> {
        let method = "NetworkDriver.GetCapabilities";
        let said: Capabilities = self.0.call(method, &Empty {}).await?;
        match said.scope.as_str() {
            "local" => Ok(NetworkScope::Local),
            "global" | "swarm" => Ok(NetworkScope::Swarm),
            other => Err(self.garbled(
                method,
                format!("invalid capability: expecting 'local' or 'global', got {other:?}"),
            )),
        }
    }

    /// Creates a network on this machine.
    ///
    /// # Errors
    /// The driver refuses.
    pub async fn create_network(&self, network: &NetworkRequest) -> Result<(), PluginError> {
        let (v4, v6) = (network.data(true), network.data(false));
        let request = json!({
            "NetworkID": network.id,
            "Options": {
                GENERIC: network.options,
                IPV4: !v4.is_empty(),
                IPV6: !v6.is_empty(),
                INTERNAL: network.internal,
            },
            "IPv4Data": v4,
            "IPv6Data": v6,
        });
        self.0.notify("NetworkDriver.CreateNetwork", &request).await
    }

    /// Removes a network from this machine.
    ///
    /// # Errors
    /// The network still exists.
    pub async fn delete_network(&self, network: &str) -> Result<(), PluginError> {
        self.0.notify("NetworkDriver.DeleteNetwork", &json!({"NetworkID": network})).await
    }

    /// Creates a container's endpoint on a network. Returns its MAC, if it has one yet, and the addresses that the
    /// driver has chosen for families without one.
    ///
    /// # Errors
    /// The driver refuses, or has changed the given addresses.
    pub async fn create_endpoint(
        &self,
        endpoint: &EndpointRequest,
    ) -> Result<(Option<Mac>, Vec<SubnetAddr>), PluginError> {
        let method = "NetworkDriver.CreateEndpoint";
        let addr = |v4: bool| endpoint.addrs.iter().find(|a| a.addr.is_ipv4() == v4).copied();
        let written = |addr: Option<SubnetAddr>| addr.map(|a| a.to_string()).unwrap_or_default();
        let request = json!({
            "NetworkID": endpoint.network,
            "EndpointID": endpoint.endpoint,
            "Options": {PORT_MAP: bindings(&endpoint.ports)},
            "Interface": {
                "Address": written(addr(true)),
                "AddressIPv6": written(addr(false)),
                "MacAddress": endpoint.mac.map(|mac| mac.to_string()).unwrap_or_default(),
            },
        });
        let made: CreatedEndpoint = self.0.call(method, &request).await?;
        let made = made.interface.unwrap_or_default();
        let mut chosen = Vec::new();
        for made in [made.address, made.address_v6].into_iter().flatten() {
            match addr(made.addr.is_ipv4()) {
                None => chosen.push(made),
                Some(given) if given == made => {}
                Some(given) => {
                    return Err(
                        self.garbled(method, format!("it has changed the address \"{given}\" to {made}"))
                    );
                }
            }
        }
        match (endpoint.mac, made.mac_address) {
            (Some(given), Some(made)) if given != made && !endpoint.is_mac_proposed => {
                Err(self.garbled(method, format!("it has changed the MAC {given} to {made}")))
            }
            (given, made) => Ok((made.or(given), chosen)),
        }
    }

    /// Removes an endpoint.
    ///
    /// # Errors
    /// The driver may still have it.
    pub async fn delete_endpoint(&self, network: &str, endpoint: &str) -> Result<(), PluginError> {
        let request = json!({"NetworkID": network, "EndpointID": endpoint});
        self.0.notify("NetworkDriver.DeleteEndpoint", &request).await
    }

    /// Requests the interface for a container. `sandbox` is the path of its network namespace.
    ///
    /// # Errors
    /// The driver refuses.
    pub async fn join(&self, network: &str, endpoint: &str, sandbox: &str) -> Result<JoinInfo, PluginError> {
        let method = "NetworkDriver.Join";
        let request =
            json!({"NetworkID": network, "EndpointID": endpoint, "SandboxKey": sandbox, "Options": {}});
        let joined: Joined = self.0.call(method, &request).await?;
        if joined.interface_name.src_name.is_empty() {
            return Err(self.garbled(method, "it returned no interface (InterfaceName.SrcName)".to_owned()));
        }
        let routes = joined.static_routes.unwrap_or_default().into_iter();
        Ok(JoinInfo {
            device: joined.interface_name.src_name,
            prefix: joined.interface_name.dst_prefix,
            gateways: [joined.gateway, joined.gateway_v6].into_iter().flatten().collect(),
            routes: routes
                .map(|r| PluginRoute { destination: r.destination, next_hop: r.next_hop })
                .collect(),
            no_gateway_bridge: joined.disable_gateway_service,
        })
    }

    /// Tells the driver that the container no longer uses the interface.
    ///
    /// # Errors
    /// The driver may still have it.
    pub async fn leave(&self, network: &str, endpoint: &str) -> Result<(), PluginError> {
        self.0.notify("NetworkDriver.Leave", &json!({"NetworkID": network, "EndpointID": endpoint})).await
    }

    /// Publishes ports for an endpoint, and returns the chosen numbers.
    ///
    /// # Errors
    /// The driver refuses, or does not publish ports.
    pub async fn publish(&self, endpoint: &EndpointRequest) -> Result<Vec<PortBinding>, PluginError> {
        let (network, id) = (&endpoint.network, &endpoint.endpoint);
        let request =
            json!({"NetworkID": network, "EndpointID": id, "Options": {PORT_MAP: bindings(&endpoint.ports)}});
        self.0.notify("NetworkDriver.ProgramExternalConnectivity", &request).await?;
        self.published(endpoint).await
    }

    /// The published ports of an endpoint, with the chosen numbers.
    ///
    /// # Errors
    /// The driver does not tell.
    pub async fn published(&self, endpoint: &EndpointRequest) -> Result<Vec<PortBinding>, PluginError> {
        let method = "NetworkDriver.EndpointOperInfo";
        let request = json!({"NetworkID": endpoint.network, "EndpointID": endpoint.endpoint});
        let info: OperInfo = self.0.call(method, &request).await?;
        let Some(bound) = info.value.and_then(|mut value| value.remove(PORT_MAP)) else {
            return Ok(endpoint.ports.clone());
        };
        let mut bound: Vec<BoundPort> =
            go_json::from_value(bound).map_err(|e| self.garbled(method, format!("{PORT_MAP}: {e}")))?;
        // Ports with requested numbers are unchanged; the rest belongs to those without.
        let is_said =
            |b: &BoundPort| endpoint.ports.iter().any(|port| b.is_of(port) && b.host_port == port.published);
        bound.retain(|b| !is_said(b));
        let found = |port: &PortBinding| {
            let chosen = bound.iter().position(|b| port.published == 0 && b.is_of(port));
            let published = chosen.map_or(port.published, |at| bound.swap_remove(at).host_port);
            PortBinding { published, ..*port }
        };
        Ok(endpoint.ports.iter().map(found).collect())
    }

    /// Stops publishing an endpoint's ports.
    ///
    /// # Errors
    /// The driver may still publish them.
    pub async fn unpublish(&self, network: &str, endpoint: &str) -> Result<(), PluginError> {
        let request = json!({"NetworkID": network, "EndpointID": endpoint});
        self.0.notify_if_supported("NetworkDriver.RevokeExternalConnectivity", &request).await
    }

    /// Tells the driver that a machine has joined the swarm (`there`) or left. Drivers that do not support this are skipped.
    ///
    /// # Errors
    /// The driver does not know.
    pub async fn discover(&self, addr: IpAddr, is_self: bool, there: bool) -> Result<(), PluginError> {
        // 1 = node discovery (moby `libnetwork/discoverapi`).
        let data = json!({"Address": addr.to_string(), "BindAddress": addr.to_string(), "Self": is_self});
        let method = if there { "NetworkDriver.DiscoverNew" } else { "NetworkDriver.DiscoverDelete" };
        self.0.notify_if_supported(method, &json!({"DiscoveryType": 1, "DiscoveryData": data})).await
    }

    /// Asks for the options that every machine should get with a new network of the swarm. Called once, by the leader.
    ///
    /// # Errors
    /// The driver refuses.
    pub async fn allocate_network(
        &self,
        network: &NetworkRequest,
    ) -> Result<BTreeMap<String, String>, PluginError> {
        let request = json!({
            "NetworkID": network.id,
            "Options": network.options,
            "IPv4Data": network.data(true),
            "IPv6Data": network.data(false),
        });
        match self.0.call::<Allocated>("NetworkDriver.AllocateNetwork", &request).await {
            Ok(allocated) => Ok(allocated.options.unwrap_or_default()),
            Err(PluginError::Call { trouble: CallError::UnknownMethod, .. }) => Ok(BTreeMap::new()),
            Err(error) => Err(error),
        }
    }

    /// Tells the driver that a network of the swarm was removed.
    ///
    /// # Errors
    /// The driver may still hold data for it.
    pub async fn free_network(&self, network: &str) -> Result<(), PluginError> {
        self.0.notify_if_supported("NetworkDriver.FreeNetwork", &json!({"NetworkID": network})).await
    }
}
