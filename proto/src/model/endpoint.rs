//! How a container started by hand is connected to its networks.

use std::{collections::BTreeMap, net::IpAddr};

use super::{Link, Mac};
use crate::rules::interface;

/// Settings of a container's endpoint on one network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EndpointSettings {
    /// The network, by name or id.
    pub network: String,
    /// Network aliases: further names of the container on this network.
    pub aliases: Vec<String>,
    /// Requested addresses, at most one per family; missing ones are assigned automatically.
    pub addrs: Vec<IpAddr>,
    /// Requested MAC; none = derived from the address.
    pub mac: Option<Mac>,
    /// The network with the highest priority provides the default route.
    pub gateway_priority: i32,
    /// Links to containers, each with an alias that only this container can resolve.
    pub links: Vec<Link>,
    /// Further addresses of the interface (`--link-local-ip`), unknown to the network.
    pub link_local: Vec<IpAddr>,
    /// Options of the interface ([`crate::rules::interface`]).
    pub driver_opts: BTreeMap<String, String>,
}

impl EndpointSettings {
    /// The name that the user has chosen for the interface.
    pub fn interface_name(&self) -> Option<&str> {
        self.driver_opts.get(interface::NAME).map(String::as_str)
    }
}

/// A sysctl of one interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterfaceSysctl {
    /// The part of the key before the interface's name: `net/ipv4/conf`.
    pub group: String,
    /// The part after it.
    pub setting: String,
    /// The value to set.
    pub value: String,
}

impl InterfaceSysctl {
    /// The full key, separated by `/`.
    pub fn key(&self, interface: &str) -> String {
        format!("{}/{interface}/{}", self.group, self.setting)
    }

    /// Whether it disables IPv6 on the interface.
    pub fn disables_ipv6(&self) -> bool {
        self.group == "net/ipv6/conf" && self.setting == "disable_ipv6" && self.value == "1"
    }
}
