//! Container interfaces created by network plugins: requested once the sandbox exists, and returned before it is removed.

use std::{net::IpAddr, path::Path, sync::Arc};

use kernel::{Link, Ns, Scope};
use network::{desired::way_out, reconciler::SandboxRequest};
use plugin::{CallError, EndpointRequest, JoinInfo, NetworkDriver, PluginError, PortBinding};
use proto::model::{
    Endpoint, Mac, Network, NetworkId, NetworkScope, PluginDevice, PortConfig, PublishMode, SubnetAddr,
    Workload, WorkloadId,
};

use super::{
    EndpointRecord, PluginNetworks, driver_of,
    record::{PluginInterface, endpoint_id},
};
use crate::tasks::NetworkError;

/// Default prefix of interface names in containers.
const PREFIX: &str = "eth";

fn garbled(plugin: &str, why: String) -> PluginError {
    PluginError::Call {
        plugin: plugin.to_owned(),
        method: "NetworkDriver.Join".to_owned(),
        trouble: CallError::Garbled(why),
    }
}

/// Refuses an interface that does not exist, and a gateway that is unreachable.
fn check(
    plugin: &str,
    joined: &JoinInfo,
    device: Option<&Link>,
    network: &Network,
    chosen: &[SubnetAddr],
) -> Result<(), PluginError> {
    let name = &joined.device;
    let Some(device) = device else {
        return Err(garbled(
            plugin,
            format!("it returned the interface {name}, which does not exist on this machine"),
        ));
    };
    let addrs: Vec<String> = device.addrs.iter().map(ToString::to_string).collect();
    let is_ours = device.alias.as_ref().is_some_and(|alias| alias.starts_with("rn:"));
    if is_ours || !addrs.is_empty() {
        let whose =
            if is_ours { "rn".to_owned() } else { format!("the machine itself ({})", addrs.join(", ")) };
        return Err(garbled(plugin, format!("it returned the interface {name}, which {whose} uses")));
    }
    let allocated = || network.allocation.iter().flat_map(|a| &a.subnets).map(|s| s.subnet);
    let subnets = || allocated().chain(chosen.iter().map(|addr| addr.subnet()));
    let on_link = || joined.routes.iter().filter(|r| r.next_hop.is_none()).map(|r| r.destination);
    let outside = |via: &&IpAddr| !subnets().chain(on_link()).any(|net| net.contains(*via));
    match joined.gateways.iter().find(outside) {
        Some(via) => Err(garbled(plugin, format!("its gateway {via} is in no subnet of the network"))),
        None => Ok(()),
    }
}

fn plugin_interface(joined: JoinInfo, mac: Mac, addrs: Vec<SubnetAddr>) -> PluginInterface {
    let JoinInfo { device, prefix, gateways, routes, no_gateway_bridge } = joined;
    let routes = routes.into_iter().map(|r| (r.destination, r.next_hop)).collect();
    PluginInterface {
        device: PluginDevice { name: device, gateways, routes, no_gateway_bridge },
        prefix,
        mac,
        addrs,
    }
}

fn bindings(workload: &Workload) -> Vec<PortBinding> {
    let ports = workload.ports.iter().filter(|port| port.mode == PublishMode::Host);
    ports
        .map(|p| PortBinding {
            protocol: p.protocol,
            target: p.target,
            published: p.published,
            host_ip: p.host_ip,
        })
        .collect()
}

fn asked(workload: &Workload, endpoint: &Endpoint) -> EndpointRequest {
    EndpointRequest {
        network: endpoint.network.to_string(),
        endpoint: endpoint_id(&endpoint.network, workload.id.as_str()),
        addrs: endpoint.addrs.clone(),
        // The same at each start, like on our own networks, because neighbours cache it.
        mac: endpoint.mac(),
        is_mac_proposed: endpoint.mac.is_none(),
        ports: bindings(workload),
    }
}

/// The plugin that publishes a workload's ports: that of the network with its default route.
fn publisher(request: &SandboxRequest) -> Option<(&str, EndpointRequest)> {
    let SandboxRequest { workload, networks, .. } = request;
    let mut ways = [true, false].into_iter().filter_map(|v4| way_out(workload, networks, v4));
    let (endpoint, network) = ways.find(|(endpoint, _)| endpoint.device.is_some())?;
    Some((driver_of(network)?, asked(workload, endpoint))).filter(|(_, asked)| !asked.ports.is_empty())
}

fn as_bound(workload: &Workload, bound: Vec<PortBinding>) -> Vec<PortConfig> {
    let ports = workload.ports.iter().filter(|port| port.mode == PublishMode::Host).zip(bound);
    ports.map(|(port, b)| PortConfig { published: b.published, ..port.clone() }).collect()
}

impl PluginNetworks {
    /// Completes a sandbox request with the interfaces that plugins have created. Leaves out networks whose interface is
    /// still missing, and published ports in that case.
    pub(crate) fn known(&self, request: SandboxRequest) -> SandboxRequest {
        let mut created = self.created();
        if !request.networks.iter().any(|n| driver_of(n).is_some()) {
            if let Some(wired) = created.wired.get_mut(&request.workload.id) {
                // It has just left the last of them.
                *wired = request.clone();
            }
            return request;
        }
        let SandboxRequest { workload, mut networks, guest } = request;
        let mut wired = Workload::clone(&workload);
        wired.endpoints.retain_mut(|endpoint| {
            let network = networks.iter().find(|n| n.id == endpoint.network);
            if network.is_none_or(|n| driver_of(n).is_none()) {
                return true;
            }
            let known = created.endpoints.get_mut(&(workload.id.clone(), endpoint.network.clone()));
            let Some((EndpointRecord { interface: Some(interface), .. }, found)) = known else {
                return false;
            };
            *found = false;
            let prefix = if interface.prefix.is_empty() { PREFIX } else { &interface.prefix };
            endpoint.interface.name.get_or_insert_with(|| format!("{prefix}{}", endpoint.number));
            endpoint.device = Some(interface.device.clone());
            interface.complete(endpoint);
            true
        });
        if wired.endpoints.len() < workload.endpoints.len() {
            wired.ports.clear();
        }
        networks.retain(|n| wired.endpoints.iter().any(|e| e.network == n.id));
        let request = SandboxRequest { workload: Arc::new(wired), networks, guest };
        created.wired.insert(workload.id.clone(), request.clone());
        request
    }

    /// The endpoints for which a plugin still has to create an interface, with their networks.
    fn missing<'a>(&self, request: &'a SandboxRequest) -> Vec<(&'a Endpoint, &'a Arc<Network>)> {
        let created = self.created();
        let id = &request.workload.id;
        let is_made = |endpoint: &Endpoint| {
            let known = created.endpoints.get(&(id.clone(), endpoint.network.clone()));
            known.is_some_and(|(record, _)| record.interface.is_some())
        };
        let with_network = request.workload.endpoints.iter().filter_map(|endpoint| {
            let network = request.networks.iter().find(|n| n.id == endpoint.network)?;
            (driver_of(network).is_some() && !is_made(endpoint)).then_some((endpoint, network))
        });
        with_network.collect()
    }

    /// Whether a plugin has to create something for it.
    pub(crate) fn has_work(&self, request: &SandboxRequest) -> bool {
        !self.missing(request).is_empty()
    }

    /// Has plugins create the missing interfaces for the sandbox at `netns`.
    ///
    /// # Errors
    /// A plugin fails or returns something invalid. It is told to remove the endpoint then.
    pub(crate) async fn join(&self, request: &SandboxRequest, netns: &Path) -> Result<(), NetworkError> {
        for (endpoint, network) in self.missing(request) {
            let Some(plugin) = driver_of(network) else { continue };
            self.0.releases.wait(&network.id).await;
            if network.spec.driver.scope() == NetworkScope::Swarm {
                // A swarm's network is created on a machine with the first container there.
                let _mine = self.0.locks.lock(&network.id).await;
                let is_there =
                    self.created().networks.get(&network.id).is_some_and(|record| record.driver.is_some());
                if !is_there {
                    self.create(network).await.map_err(NetworkError::LocalNetwork)?;
                }
            }
            let driver = self.0.plugins.network(plugin).await?;
            let mut record = EndpointRecord {
                workload: request.workload.id.clone(),
                network: network.id.clone(),
                driver: plugin.to_owned(),
                interface: None,
            };
            // Stored before the plugin is called, so that it is told to clean up in any case.
            self.remember_endpoint(&record)?;
            match self.make(&driver, plugin, &asked(&request.workload, endpoint), network, netns).await {
                Ok(interface) => {
                    record.interface = Some(interface);
                    self.remember_endpoint(&record)?;
                }
                Err(error) => {
                    self.part(record).await;
                    return Err(error.into());
                }
            }
        }
        Ok(())
    }

    fn remember_endpoint(&self, record: &EndpointRecord) -> Result<(), NetworkError> {
        self.0.records.save_endpoint(record).map_err(|e| NetworkError::Record(e.to_string()))?;
        let key = (record.workload.clone(), record.network.clone());
        self.created().endpoints.insert(key, (record.clone(), false));
        Ok(())
    }

    async fn make(
        &self,
        driver: &NetworkDriver,
        plugin: &str,
        wanted: &EndpointRequest,
        network: &Network,
        netns: &Path,
    ) -> Result<PluginInterface, PluginError> {
        let (chosen, addrs) = driver.create_endpoint(wanted).await?;
        let joined = driver.join(&wanted.network, &wanted.endpoint, &netns.display().to_string()).await?;
        let kernel = self.0.kernel.clone();
        let seen = tokio::task::spawn_blocking(move || kernel.observe(&Scope::host())).await;
        let seen =
            seen.map_err(|e| garbled(plugin, e.to_string()))?.map_err(|e| garbled(plugin, e.to_string()))?;
        let device = seen.link(&Ns::Host, &joined.device);
        check(plugin, &joined, device, network, &addrs)?;
        let mac = chosen
            .or(device.and_then(|device| device.mac))
            .or(Mac::of_any(wanted.addrs.iter().map(|a| a.addr)));
        let mac = mac
            .ok_or_else(|| garbled(plugin, format!("its interface {} has no MAC address", joined.device)))?;
        Ok(plugin_interface(joined, mac, addrs))
    }

    /// The workload's sandbox without the plugins' interfaces; none if it has no such interfaces.
    pub(crate) fn bare(&self, workload: &WorkloadId) -> Option<SandboxRequest> {
        let SandboxRequest { workload, mut networks, .. } = self.created().wired.get(workload).cloned()?;
        let mut bare = Workload::clone(&workload);
        bare.endpoints.retain(|endpoint| endpoint.device.is_none());
        networks.retain(|n| driver_of(n).is_none());
        Some(SandboxRequest { workload: Arc::new(bare), networks, guest: None })
    }

    /// The interface that a plugin has created for a workload, if any.
    pub(crate) fn interface(&self, network: &NetworkId, workload: &WorkloadId) -> Option<PluginInterface> {
        let created = self.created();
        let (record, _) = created.endpoints.get(&(workload.clone(), network.clone()))?;
        record.interface.clone()
    }

    /// Returns interfaces to their plugins, except on the networks in `but`. They are back in the host's namespace already.
    pub(crate) async fn leave(&self, workload: &WorkloadId, but: &[NetworkId]) {
        let gone: Vec<EndpointRecord> = {
            let mut created = self.created();
            if but.is_empty() {
                created.wired.remove(workload);
            }
            let is_gone = |(id, network): &(WorkloadId, NetworkId)| id == workload && !but.contains(network);
            let all = created.endpoints.iter().filter(|(key, _)| is_gone(key));
            all.map(|(_, (record, _))| record.clone()).collect()
        };
        for record in gone {
            self.part(record).await;
        }
    }

    /// Returns all interfaces from before this start of the daemon that no workload uses. Runs in the background.
    pub(crate) fn sweep(&self, is_kept: impl Fn(&WorkloadId) -> bool) {
        let stale: Vec<EndpointRecord> = {
            let created = self.created();
            let found =
                created.endpoints.values().filter(|(record, found)| *found && !is_kept(&record.workload));
            found.map(|(record, _)| record.clone()).collect()
        };
        for record in stale {
            // A workload that starts next must not claim it.
            self.created().endpoints.remove(&(record.workload.clone(), record.network.clone()));
            let (this, network) = (self.clone(), record.network.clone());
            self.0.releases.spawn(&network, async move { this.part(record).await });
        }
    }

    /// Tells a plugin that a container leaves its network. If the plugin does not answer, it is told after the next start of
    /// the daemon.
    async fn part(&self, record: EndpointRecord) {
        self.created().endpoints.remove(&(record.workload.clone(), record.network.clone()));
        let told = async {
            let driver = self.0.plugins.network(&record.driver).await?;
            let (network, endpoint) = (record.network.as_str(), record.id());
            // After a refusal the remaining calls are made anyway; after a timeout they are not.
            let answered = |done: Result<(), PluginError>| match done {
                Err(error) if error.is_open() => Err(error),
                other => Ok(other),
            };
            let first = answered(driver.unpublish(network, &endpoint).await)?;
            let second = answered(driver.leave(network, &endpoint).await)?;
            driver.delete_endpoint(network, &endpoint).await.and(second).and(first)
        };
        match told.await {
            Ok(()) => {}
            // It is no longer installed.
            Err(PluginError::NotFound { .. }) => {}
            Err(error) => {
                tracing::warn!(workload = %record.workload, %error, "cannot tell a plugin to remove a container's endpoint");
                if error.is_open() {
                    return;
                }
            }
        }
        if let Err(error) = self.0.records.forget_endpoint(&record) {
            tracing::warn!(workload = %record.workload, %error, "cannot delete the record of what a plugin has created");
        }
        self.drop_network(&record.network).await;
    }

    /// Removes a swarm's network from this machine after its last container.
    async fn drop_network(&self, network: &NetworkId) {
        let is_of_swarm = network.as_str().len() == proto::model::SWARM_ID_LEN;
        let _mine = self.0.locks.lock(network).await;
        let in_use = self.created().endpoints.keys().any(|(_, on)| on == network);
        if is_of_swarm
            && !in_use
            && let Err(error) = self.remove(network, network.as_str()).await
        {
            tracing::warn!(%network, %error, "cannot tell a plugin to remove an unused network");
        }
    }

    /// Asks the driver of the network with the workload's default route to publish its ports, and returns the chosen
    /// numbers. None if that driver is not a plugin.
    ///
    /// # Errors
    /// The plugin fails.
    pub(crate) async fn publish(
        &self,
        request: &SandboxRequest,
    ) -> Result<Option<Vec<PortConfig>>, NetworkError> {
        let Some((plugin, asked)) = publisher(request) else { return Ok(None) };
        let bound = self.0.plugins.network(plugin).await?.publish(&asked).await?;
        Ok(Some(as_bound(&request.workload, bound)))
    }

    /// The published ports of a workload that was adopted after a restart; none if no plugin knows.
    pub(crate) async fn published(&self, workload: &WorkloadId) -> Option<Vec<PortConfig>> {
        let request = self.created().wired.get(workload).cloned()?;
        let (plugin, asked) = publisher(&request)?;
        let bound = self.0.plugins.network(plugin).await.ok()?.published(&asked).await.ok()?;
        Some(as_bound(&request.workload, bound))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use kernel::{FakeKernel, Kernel, Step};
    use network::fixture::World;
    use proto::model::BridgeOptions;

    use super::*;

    #[test]
    fn a_plugin_that_lies_about_its_interface_is_named() {
        let mut world = World::seen_by("a");
        world.bridge("one", &["172.20.0.0/16"], BridgeOptions::default(), false);
        let network = world.local.networks.values().next().unwrap();
        let kernel = FakeKernel::new();
        let bridge = |name: &str, alias: Option<&str>| Step::CreateBridge {
            ns: Ns::Host,
            name: name.into(),
            mac: None,
            mtu: 1500,
            alias: alias.map(str::to_owned),
        };
        for step in [bridge("free", None), bridge("rn0", Some("rn:d:br/x")), bridge("eth0", None)] {
            kernel.execute(&step).unwrap();
        }
        let addr = "192.168.1.5/24".parse().unwrap();
        kernel.execute(&Step::AddAddr { ns: Ns::Host, link: "eth0".into(), addr }).unwrap();
        let seen = kernel.observe(&Scope::host()).unwrap();
        let told = |device: &str, gateway: &str| {
            let joined = JoinInfo {
                device: device.into(),
                gateways: vec![gateway.parse().unwrap()],
                ..JoinInfo::default()
            };
            check("x", &joined, seen.link(&Ns::Host, device), network, &[]).map_err(|e| e.to_string())
        };
        assert_eq!(told("free", "172.20.0.1"), Ok(()));
        for (device, gateway, words) in [
            ("none", "172.20.0.1", "does not exist on this machine"),
            ("rn0", "172.20.0.1", "which rn uses"),
            ("eth0", "172.20.0.1", "192.168.1.5/24"),
            ("free", "10.0.0.1", "in no subnet"),
        ] {
            let error = told(device, gateway).unwrap_err();
            assert!(error.contains("plugin x") && error.contains(words), "{error}");
        }
    }
}
