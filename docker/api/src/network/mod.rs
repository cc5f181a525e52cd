//! Networks.

pub mod attached;
pub mod cni;
pub mod connect;
mod create;
mod services;
mod status;

use std::{collections::BTreeMap, net::IpAddr};

use ipnet::IpNet;
use proto::{
    error::ApiError,
    model::{
        self, BRIDGE_NETWORK, GATEWAY_NETWORK, HOST_NETWORK, IpamConfig, NO_NETWORK, NetworkDriver,
        OPTION_VNI, Routing,
    },
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use crate::network::{
    create::{NetworkCreateRequest, NetworkCreateResponse, OPTION_IPV6, warnings},
    services::{NetworkEndpoint, ServiceInfo, TaskInfo, endpoints, services_on},
    status::{IpamStatus, NetworkStatus, SubnetStatus, WITH_STATUS},
};
use crate::{
    json::empty,
    request::{filters::Filters, version::ApiVersion},
    rn::NetworkExtra,
    time,
};

/// Filters of the network list.
pub const FILTERS: [&str; 7] = ["id", "name", "label", "driver", "scope", "type", "dangling"];

/// A network.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NetworkInspect {
    /// Its name.
    pub name: String,
    /// Its id.
    pub id: String,
    /// When it was created.
    pub created: String,
    /// `swarm` or `local`.
    pub scope: String,
    /// `overlay`, `bridge`, `host`, `null`.
    pub driver: String,
    /// Whether it has IPv4.
    #[serde(rename = "EnableIPv4")]
    pub enable_ipv4: bool,
    /// Whether it has IPv6.
    #[serde(rename = "EnableIPv6")]
    pub enable_ipv6: bool,
    /// Its subnets.
    #[serde(rename = "IPAM")]
    pub ipam: Ipam,
    /// Whether it is internal: no access to other networks.
    pub internal: bool,
    /// Whether containers started by hand can be connected.
    pub attachable: bool,
    /// Whether it is the network of the routing mesh.
    pub ingress: bool,
    /// The configuration-only network from which it takes its settings.
    pub config_from: ConfigReference,
    /// Whether it is itself configuration-only: nothing can be connected to it.
    pub config_only: bool,
    /// Containers of this node on it.
    pub containers: BTreeMap<String, Value>,
    /// Options of its driver.
    pub options: BTreeMap<String, String>,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Nodes that have containers on it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peers: Option<Vec<Value>>,
    /// Services on it, if requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub services: Option<BTreeMap<String, ServiceInfo>>,
    /// How many of its addresses are in use; not in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<NetworkStatus>,
    /// It has IPv6 although nobody has asked for it.
    #[serde(skip)]
    pub ipv6_by_default: bool,
    /// Fields that Docker does not have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rn: Option<NetworkExtra>,
}

impl NetworkInspect {
    /// Adapts it to the client's API version, so that the client finds what it has sent.
    #[must_use]
    pub fn as_shown_in(mut self, version: ApiVersion) -> Self {
        self.enable_ipv6 &= !(self.ipv6_by_default && version < create::OPTIONAL_IPV6);
        self
    }

    /// Adds this node's containers on it.
    pub fn with_members(self, members: Vec<model::NetworkMember>) -> Self {
        let entries = members.into_iter().map(|member| {
            let addr = |v4| member.addrs.iter().find(|a| a.addr.is_ipv4() == v4).map(ToString::to_string);
            let entry = json!({
                "Name": member.name,
                "EndpointID": member.endpoint,
                "MacAddress": member.mac.map(|mac| mac.to_string()).unwrap_or_default(),
                "IPv4Address": addr(true).unwrap_or_default(),
                "IPv6Address": addr(false).unwrap_or_default(),
            });
            (member.container, entry)
        });
        Self { containers: entries.collect(), ..self }
    }

    /// Adds the nodes that take part in it, by name and data-path address.
    pub fn with_peers<'a>(self, peers: impl Iterator<Item = (&'a str, IpAddr)>) -> Self {
        let peers: Vec<_> = peers.map(|(name, addr)| json!({"Name": name, "IP": addr})).collect();
        Self { peers: Some(peers).filter(|peers| !peers.is_empty()), ..self }
    }
}

/// A reference to a configuration-only network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ConfigReference {
    /// Its name.
    pub network: String,
}

/// The subnets of a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Ipam {
    /// `default`.
    pub driver: String,
    /// Options of the driver.
    pub options: Option<BTreeMap<String, String>>,
    /// Subnets.
    pub config: Vec<IpamSubnet>,
}

/// A subnet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct IpamSubnet {
    /// The subnet.
    #[serde(skip_serializing_if = "empty")]
    pub subnet: String,
    /// Addresses for containers are taken from this part.
    #[serde(rename = "IPRange", skip_serializing_if = "empty")]
    pub ip_range: String,
    /// The gateway.
    #[serde(skip_serializing_if = "empty")]
    pub gateway: String,
    /// Reserved addresses. Docker's clients write `AuxiliaryAddresses`, older ones `AuxAddress`.
    #[serde(rename = "AuxiliaryAddresses", alias = "AuxAddress", skip_serializing_if = "empty")]
    pub auxiliary_addresses: BTreeMap<String, String>,
}

/// The answer to `POST /networks/prune`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NetworkPruneResponse {
    /// Names of the removed networks.
    pub networks_deleted: Option<Vec<String>>,
}

impl From<&IpamConfig> for IpamSubnet {
    fn from(config: &IpamConfig) -> Self {
        let text = |value: Option<String>| value.unwrap_or_default();
        Self {
            subnet: text(config.subnet.map(|s| s.to_string())),
            ip_range: text(config.ip_range.map(|r| r.to_string())),
            gateway: text(config.gateway.map(|g| g.to_string())),
            auxiliary_addresses: config
                .aux_addresses
                .iter()
                .map(|(k, v)| (k.clone(), v.to_string()))
                .collect(),
        }
    }
}

/// The reserved addresses in a subnet that the user chose.
fn auxiliary(network: &model::Network, subnet: &IpNet) -> BTreeMap<String, String> {
    let asked = network.spec.ipam.iter().filter(|config| config.subnet.as_ref() == Some(subnet));
    asked
        .flat_map(|config| &config.aux_addresses)
        .map(|(name, addr)| (name.clone(), addr.to_string()))
        .collect()
}

fn subnets(network: &model::Network) -> Vec<IpamSubnet> {
    let text = |value: Option<String>| value.unwrap_or_default();
    let is_unused = |config: &&IpamConfig| config.subnet.is_some_and(|s| !network.spec.has_family_of(&s));
    if network.spec.ipam_driver == proto::rules::network::NULL_IPAM && network.spec.ipam.is_empty() {
        // The one pool that Docker's driver of that name hands out.
        return vec![IpamSubnet { subnet: "0.0.0.0/0".into(), ..IpamSubnet::default() }];
    }
    match &network.allocation {
        Some(allocation) => allocation
            .subnets
            .iter()
            .map(|s| IpamSubnet {
                subnet: s.subnet.to_string(),
                ip_range: text(s.ip_range.map(|r| r.to_string())),
                gateway: match network.spec.driver.routing() {
                    Routing::Segment => s.gateway.to_string(),
                    Routing::Router | Routing::Interface => {
                        text(network.spec.chosen_gateway(&s.subnet).map(|g| g.to_string()))
                    }
                },
                auxiliary_addresses: auxiliary(network, &s.subnet),
            })
            .chain(network.spec.ipam.iter().filter(is_unused).map(IpamSubnet::from))
            .collect(),
        None => network.spec.ipam.iter().map(IpamSubnet::from).collect(),
    }
}

/// A network in the form of Docker's API.
pub fn network(network: &model::Network) -> NetworkInspect {
    let mut options = network.spec.options();
    if let (Some(allocation), NetworkDriver::Overlay(_)) = (&network.allocation, &network.spec.driver) {
        // Show the VNI, but the MTU only if the user set it: docker-compose recreates a network if its options differ from
        // the file's, except for the VNI.
        options.entry(OPTION_VNI.into()).or_insert_with(|| allocation.vni.to_string());
    }
    NetworkInspect {
        name: network.spec.name.clone(),
        id: network.id.to_string(),
        created: time::rfc3339(network.meta.created_at),
        scope: network.spec.scope().as_str().into(),
        driver: network.spec.driver.name().into(),
        enable_ipv4: network.spec.ipv4,
        // If the client has asked for it, it is read back as it was sent.
        enable_ipv6: network.spec.ipv6
            && !(network.is_too_narrow_for_ipv6() && (network.spec.ipv6_by_default || network.spec.ingress)),
        ipv6_by_default: network.spec.ipv6_by_default,
        ipam: Ipam {
            driver: network.spec.ipam_driver.clone(),
            options: Some(network.spec.ipam_options.clone()).filter(|o| !o.is_empty()),
            config: subnets(network),
        },
        internal: network.spec.internal,
        attachable: network.spec.attachable,
        ingress: network.spec.ingress,
        config_from: ConfigReference { network: network.spec.config_from.clone().unwrap_or_default() },
        config_only: network.spec.is_configuration(),
        options,
        labels: network.spec.labels.clone(),
        rn: NetworkExtra::of(network),
        ..NetworkInspect::default()
    }
}

/// A network that every host has: `host` and `none`, with Docker's drivers `host` and `null`.
pub fn of_machine(
    name: &str,
    id: &str,
    driver: &str,
    scope: &str,
    created_at: model::Timestamp,
) -> NetworkInspect {
    NetworkInspect {
        name: name.into(),
        id: id.into(),
        created: time::rfc3339(created_at),
        scope: scope.into(),
        driver: driver.into(),
        enable_ipv4: true,
        ipam: Ipam { driver: "default".into(), ..Ipam::default() },
        ..NetworkInspect::default()
    }
}

/// The filter `until` of a prune request, as ns since the epoch: a point in time, or an age.
///
/// # Errors
/// It is neither, or given twice.
pub fn pruned_until(filters: &Filters, now: model::Timestamp) -> Result<Option<u64>, ApiError> {
    let mut values = filters.values("until");
    let (Some(text), more) = (values.next(), values.next()) else { return Ok(None) };
    if more.is_some() {
        return Err(ApiError::invalid("more than one until filter specified"));
    }
    match proto::parse::duration::millis(text) {
        Ok(ago) => Ok(Some(now.0.saturating_sub(ago.0).saturating_mul(1_000_000))),
        Err(_) => time::timestamp("until", text).map(Some),
    }
}

/// Names of predefined networks.
pub const PREDEFINED: [&str; 4] = [BRIDGE_NETWORK, HOST_NETWORK, NO_NETWORK, GATEWAY_NETWORK];

/// Checks the values of filters.
///
/// # Errors
/// A value is not valid.
pub fn check_filters(filters: &Filters) -> Result<(), ApiError> {
    filters.check_values("type", &["custom", "builtin"])?;
    filters.switch("dangling").map(drop)
}

/// Whether a network matches the filters; `used`: something is connected to it.
pub fn matches(network: &NetworkInspect, filters: &Filters, used: bool) -> bool {
    let kind = if PREDEFINED.contains(&network.name.as_str()) { "builtin" } else { "custom" };
    filters.finds("id", &network.id)
        // Scripts ask for `^NAME$` before they make one.
        && filters.finds("name", &network.name)
        && filters.exact("driver", &network.driver)
        && filters.exact("scope", &network.scope)
        && filters.exact("type", kind)
        && filters.labels("label", &network.labels)
        && filters.switch("dangling").ok().flatten().is_none_or(|wanted| wanted != used)
}

#[cfg(test)]
mod tests;
