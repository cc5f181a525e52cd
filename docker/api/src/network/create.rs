//! Creating networks.

use std::{collections::BTreeMap, net::IpAddr};

use ipnet::IpNet;
use proto::{
    error::ApiError,
    model::{DRIVERS, DriverError, IpamConfig, NetworkDriver, NetworkScope, NetworkSpec, Node, PluginDriver},
    parse::address,
    rules::network::{V6_LEAST_MTU, is_any, is_gateway, is_own_ipam, overlap},
};
use serde::{Deserialize, Serialize};

use crate::{
    network::{ConfigReference, Ipam, IpamSubnet},
    request::version::ApiVersion,
};

/// Options that stand for `EnableIPv4` and `EnableIPv6` if those are absent.
const OPTION_IPV4: &str = "com.docker.network.enable_ipv4";
/// See [`NetworkCreateRequest::enable_ipv6`].
pub const OPTION_IPV6: &str = "com.docker.network.enable_ipv6";

/// Clients use these for "no driver" and for Docker's driver `null`; no plugin has such a name.
const NO_PLUGINS: [&str; 2] = ["", "none"];

/// Since this version, the host part of a subnet must be zero.
const EXACT_SUBNETS: ApiVersion = ApiVersion::minor(44);
/// Before this version, `EnableIPv6` only tells whether IPv6 was asked for: clients send `false` if the user says nothing.
pub(super) const OPTIONAL_IPV6: ApiVersion = ApiVersion::minor(46);

/// The body of `POST /networks/create`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NetworkCreateRequest {
    /// Its name.
    pub name: String,
    /// Ignored: names are always unique.
    pub check_duplicate: bool,
    /// Its driver; empty for `bridge`.
    pub driver: String,
    /// `swarm` or `local`; if empty, that of the driver.
    pub scope: String,
    /// Whether it is internal: no access to other networks.
    pub internal: bool,
    /// Whether containers started by hand can be connected.
    pub attachable: bool,
    /// Whether it is the network of the routing mesh.
    pub ingress: bool,
    /// Whether it is configuration-only: its settings are used by other networks.
    pub config_only: bool,
    /// The configuration-only network from which it takes its settings.
    pub config_from: ConfigReference,
    /// Its subnets.
    #[serde(rename = "IPAM")]
    pub ipam: Ipam,
    /// Whether it has IPv4; yes if absent.
    #[serde(rename = "EnableIPv4")]
    pub enable_ipv4: Option<bool>,
    /// Whether it has IPv6; if absent, as [`OPTION_IPV6`] says. Without either, an overlay has it unless its MTU is too
    /// small, and a local network if it has an IPv6 subnet.
    #[serde(rename = "EnableIPv6")]
    pub enable_ipv6: Option<bool>,
    /// Options of its driver.
    pub options: BTreeMap<String, String>,
    /// Labels.
    pub labels: BTreeMap<String, String>,
}

impl NetworkCreateRequest {
    /// Adapts the request to the client's API version.
    #[must_use]
    pub fn as_meant_in(mut self, version: ApiVersion) -> Self {
        if version < OPTIONAL_IPV6 {
            self.enable_ipv6.take_if(|enabled| !*enabled);
        }
        if version < EXACT_SUBNETS {
            for text in self.ipam.config.iter_mut().map(|config| &mut config.subnet) {
                if let Ok(subnet) = text.parse::<IpNet>() {
                    *text = subnet.trunc().to_string();
                }
            }
        }
        self
    }

    /// Adds the default options for networks of this driver from the daemon's settings.
    #[must_use]
    pub fn with_options(mut self, by_driver: &BTreeMap<String, BTreeMap<String, String>>) -> Self {
        let driver = if self.driver.is_empty() { "bridge" } else { &self.driver };
        let defaults = by_driver.get(driver).filter(|_| self.config_from.network.is_empty());
        // Older clients send `false` if the user says nothing.
        let said = [(OPTION_IPV4, self.enable_ipv4), (OPTION_IPV6, self.enable_ipv6)];
        let is_overridden =
            |key: &str| said.iter().any(|(option, field)| *option == key && *field == Some(true));
        for (key, value) in defaults.into_iter().flatten().filter(|(key, _)| !is_overridden(key)) {
            self.options.entry(key.clone()).or_insert_with(|| value.clone());
        }
        self
    }
}

/// The answer to [`NetworkCreateRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NetworkCreateResponse {
    /// Its id.
    pub id: String,
    /// A warning for the user.
    pub warning: String,
}

/// Parses `text`, unless it is empty.
fn parse<T>(what: &str, text: &str, read: impl Fn(&str) -> Result<T, String>) -> Result<Option<T>, ApiError> {
    if text.is_empty() {
        return Ok(None);
    }
    read(text).map(Some).map_err(|why| ApiError::invalid(format!("invalid {what} {text:?}: {why}")))
}

fn addr(text: &str) -> Result<IpAddr, String> {
    text.parse().map_err(|_| "it is not an IP address".to_owned())
}

impl TryFrom<IpamSubnet> for IpamConfig {
    type Error = ApiError;

    fn try_from(config: IpamSubnet) -> Result<Self, ApiError> {
        let aux = config.auxiliary_addresses.into_iter().map(|(name, text)| {
            let addr = parse("auxiliary address", &text, addr)?
                .ok_or_else(|| ApiError::invalid(format!("auxiliary address {name} is empty")))?;
            Ok((name, addr))
        });
        Ok(Self {
            subnet: parse("subnet", &config.subnet, address::subnet)?,
            ip_range: parse("ip-range", &config.ip_range, address::subnet)?,
            gateway: parse("gateway", &config.gateway, addr)?,
            aux_addresses: aux.collect::<Result<_, ApiError>>()?,
        })
    }
}

impl TryFrom<NetworkCreateRequest> for NetworkSpec {
    type Error = ApiError;

    fn try_from(request: NetworkCreateRequest) -> Result<Self, ApiError> {
        request.spec(None)
    }
}

impl NetworkCreateRequest {
    /// The requested driver if it is not built in; then it may be a plugin.
    pub fn plugin(&self) -> Option<&str> {
        let name = self.driver.as_str();
        let is_own = NO_PLUGINS.contains(&name) || DRIVERS.iter().any(|row| row.name == name);
        (!is_own && !self.config_only).then_some(name)
    }

    /// The definition of the network. `plugin`: the scope of the driver's networks, if it is a plugin.
    ///
    /// # Errors
    /// Names the setting that is not valid or not supported.
    pub fn spec(self, plugin: Option<NetworkScope>) -> Result<NetworkSpec, ApiError> {
        let request = self;
        let config_from = Some(request.config_from.network.clone()).filter(|name| !name.is_empty());
        if request.config_only {
            is_configuration(&request)?;
        } else if config_from.is_some() {
            is_configured_elsewhere(&request)?;
        }
        let mut options = request.options.clone();
        let mut family = |field: Option<bool>, key| {
            let option = options.remove(key).filter(|_| field.is_none());
            option
                .map(|text| proto::rules::mount::boolean(key, &text))
                .transpose()
                .map(|option| field.or(option))
        };
        let (ipv4, ipv6) =
            (family(request.enable_ipv4, OPTION_IPV4)?, family(request.enable_ipv6, OPTION_IPV6)?);
        let ipam_driver = request.ipam.driver;
        let ipam: Result<Vec<IpamConfig>, ApiError> =
            request.ipam.config.into_iter().map(TryInto::try_into).collect();
        let ipam = ipam.map_err(|error| ApiError {
            message: format!("network {}: {}", request.name, error.message),
            ..error
        })?;
        let name = if request.driver.is_empty() { "bridge" } else { request.driver.as_str() };
        let is_local = DRIVERS.iter().any(|row| row.name == name && row.scope == NetworkScope::Local);
        let swarm_scoped = is_local && request.scope == NetworkScope::Swarm.as_str();
        if swarm_scoped {
            options.clear();
        }
        let driver = match plugin {
            Some(scope) => Ok(NetworkDriver::Plugin(PluginDriver { name: name.to_owned(), scope, options })),
            None if request.config_only => NetworkDriver::configuration(options),
            None => NetworkDriver::parse(name, &options),
        };
        let driver = driver.map_err(|error| match error {
            DriverError::Driver(driver) => no_driver(&driver),
            error => error.of(&request.name),
        })?;
        let scope = driver.scope();
        if config_from.is_some() && plugin.is_some() {
            return Err(ApiError::unsupported(format!(
                "network {}: a plugin's network cannot use a configuration network",
                request.name
            ))
            .help("specify the options with the network itself"));
        }
        if config_from.is_some() && scope == NetworkScope::Swarm {
            return Err(ApiError::unsupported(format!(
                "network {}: {} networks are the same on all nodes and cannot use a configuration network",
                request.name,
                driver.name()
            ))
            .help("specify the options with the network itself"));
        }
        if !swarm_scoped
            && !matches!(request.scope.as_str(), "" | "global")
            && request.scope != scope.as_str()
        {
            return Err(ApiError::denied(format!(
                "network {}: scope {:?}: networks of driver {:?} are of scope {:?}",
                request.name,
                request.scope,
                driver.name(),
                scope.as_str()
            ))
            .help("leave out --scope"));
        }
        let has_v6_subnet = ipam.iter().filter_map(|c| c.subnet).any(|s| s.addr().is_ipv6());
        let ipv6 = ipv6.or(has_v6_subnet.then_some(true));
        let ipv6_by_default = ipv6.is_none()
            && match &driver {
                NetworkDriver::Overlay(options) => options.mtu.is_none_or(|mtu| mtu >= V6_LEAST_MTU),
                // The gateway network carries published ports of both families.
                _ => is_gateway(&request.name),
            };
        let written_options = Some(request.options).filter(|written| *written != driver.options());
        Ok(NetworkSpec {
            name: request.name,
            labels: request.labels,
            driver,
            internal: request.internal,
            attachable: request.attachable,
            ingress: request.ingress,
            ipv4: ipv4.unwrap_or(true),
            ipv6: ipv6.unwrap_or(ipv6_by_default),
            ipam_driver: if ipam_driver.is_empty() { "default".into() } else { ipam_driver },
            ipam_options: request.ipam.options.unwrap_or_default(),
            ipam,
            config_from,
            swarm_scoped,
            written_options: written_options.unwrap_or_default(),
            ipv6_by_default,
        })
    }
}

/// Warnings for the user about this network; `nodes` are those that it spans.
pub fn warnings(spec: &NetworkSpec, nodes: &[Node]) -> Vec<String> {
    let mut warnings = ignored(spec);
    let name = &spec.name;
    if let NetworkDriver::Bridge(options) = &spec.driver
        && let Some(mtu) = options.mtu.filter(|mtu| is_gateway(name) && *mtu < V6_LEAST_MTU)
    {
        warnings
            .push(format!("network {name} has an MTU of {V6_LEAST_MTU} instead of {mtu}: it carries IPv6"));
    }
    let NetworkDriver::Overlay(options) = &spec.driver else { return warnings };
    let small = options.mtu.filter(|mtu| !spec.ipv6 && *mtu < V6_LEAST_MTU);
    warnings.extend(small.map(|mtu| {
        format!("network {name} has only IPv4: its MTU is {mtu}, but IPv6 needs at least {V6_LEAST_MTU}")
    }));
    let chosen = spec.ipam.iter().filter_map(|config| config.subnet).filter(|subnet| !is_any(subnet));
    let hidden = chosen.filter_map(|subnet| {
        let is_there = |own: &IpNet| overlap(own, &subnet);
        let (node, own) = nodes.iter().find_map(|node| {
            let own = node.description.iter().flat_map(|description| &description.own_subnets);
            Some((node, own.copied().find(is_there)?))
        })?;
        Some(format!(
            "containers on network {name} cannot reach subnet {own} of node {}: subnet {subnet} overlaps \
             with it",
            node.hostname()
        ))
    });
    warnings.extend(hidden);
    warnings
}

/// Warnings about what is stored and shown but has no effect, as in Docker.
fn ignored(spec: &NetworkSpec) -> Vec<String> {
    let (name, driver, options) = (&spec.name, spec.driver.name(), spec.options());
    if spec.swarm_scoped && !(options.is_empty() && spec.ipam.is_empty()) {
        return vec![format!(
            "options and subnets of network {name} have no effect: a {driver} network with scope swarm takes them \
             from a configuration network on each node (--config-only, --config-from)"
        )];
    }
    let unknown = options
        .keys()
        .filter(|key| !spec.driver.knows(key) && ![OPTION_IPV4, OPTION_IPV6].contains(&key.as_str()));
    let unknown =
        unknown.map(|key| format!("option {key:?} of network {name} is not known and has no effect"));
    let of_ipam = spec.ipam_options.keys().filter(|_| is_own_ipam(&spec.ipam_driver));
    let of_ipam =
        of_ipam.map(|key| format!("IPAM option {key:?} of network {name} is not known and has no effect"));
    let subnets =
        spec.ipam.iter().filter_map(|config| config.subnet).filter(|subnet| !spec.has_family_of(subnet));
    let subnets = subnets
        .map(|subnet| format!("subnet {subnet} of network {name} has no effect: its family is disabled"));
    unknown.chain(of_ipam).chain(subnets).collect()
}

/// Checks that a configuration-only network has no other settings; libnetwork's messages.
fn is_configuration(request: &NetworkCreateRequest) -> Result<(), ApiError> {
    let object = format!("network {}", request.name);
    if !request.config_from.network.is_empty() {
        return Err(ApiError::denied(format!(
            "{object}: a configuration network cannot depend on another configuration network"
        )));
    }
    if request.ingress || request.internal || request.attachable || !request.scope.is_empty() {
        return Err(ApiError::denied(format!(
            "{object}: configuration network can only contain network specific fields. Network operator fields like \
             [ ingress | internal | attachable | scope ] are not supported."
        ))
        .help("use them with the networks that refer to it"));
    }
    Ok(())
}

/// Checks that a network does not repeat settings that it takes from another; libnetwork's messages.
fn is_configured_elsewhere(request: &NetworkCreateRequest) -> Result<(), ApiError> {
    let (object, ipam) = (format!("network {}", request.name), &request.ipam);
    let own_addresses = !ipam.config.is_empty()
        || ipam.options.as_ref().is_some_and(|options| !options.is_empty())
        || !is_own_ipam(&ipam.driver)
        || request.enable_ipv6 == Some(true)
        || request.enable_ipv4 == Some(false);
    let refused = match (own_addresses, request.options.is_empty()) {
        (true, _) => "user specified configurations are not supported",
        (false, false) => "network driver options are not supported",
        (false, true) => return Ok(()),
    };
    let from = &request.config_from.network;
    Err(ApiError::denied(format!("{object}: {refused} if the network depends on a configuration network"))
        .help(format!("specify them in {from}: rnctl network create --config-only [OPTIONS] {from}")))
}

/// The error for an unknown driver.
fn no_driver(driver: &str) -> ApiError {
    match driver {
        "host" | "null" | "none" => ApiError::denied(format!(
            "only one instance of \"{}\" network is allowed",
            driver.replace("none", "null")
        )),
        _ => ApiError::not_found(format!(
            "could not find plugin {driver} in v1 plugin registry: plugin not found"
        )),
    }
}
