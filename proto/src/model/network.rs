//! Networks.

use std::{collections::BTreeMap, net::IpAddr};

use ipnet::IpNet;

use super::{
    Condition, DriverError, Mac, Meta, NetworkDriver, NetworkId, NetworkScope, Routing, SubnetAddr, Vni,
};
use crate::rules::network::V6_LEAST_MTU;

/// A requested subnet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IpamConfig {
    /// The subnet; none = one from the pools; `0.0.0.0/N` or `::/N` = a subnet of that size from the pools.
    pub subnet: Option<IpNet>,
    /// The part of it from which addresses are assigned.
    pub ip_range: Option<IpNet>,
    /// The gateway's address; none = the first address.
    pub gateway: Option<IpAddr>,
    /// Addresses that are never assigned, by name.
    pub aux_addresses: BTreeMap<String, IpAddr>,
}

/// What a user specifies for a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkSpec {
    /// Unique in the cluster.
    pub name: String,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// The driver with its options.
    pub driver: NetworkDriver,
    /// Without access to the outside.
    pub internal: bool,
    /// Containers started by hand may join.
    pub attachable: bool,
    /// The network of the routing mesh; at most one.
    pub ingress: bool,
    /// IPv4 is enabled.
    pub ipv4: bool,
    /// IPv6 is enabled. Unlike in Swarm, this is the default for overlays.
    pub ipv6: bool,
    /// Name of the IPAM driver; `default` is the built-in one.
    pub ipam_driver: String,
    /// Options of the IPAM driver.
    pub ipam_options: BTreeMap<String, String>,
    /// Requested subnets.
    pub ipam: Vec<IpamConfig>,
    /// Name of the configuration network from which it takes options and subnets.
    pub config_from: Option<String>,
    /// A swarm-wide name for a driver with local scope (`--scope swarm`): each node creates its own part.
    pub swarm_scoped: bool,
    /// The options as the client wrote them, unknown ones too; empty if they are exactly the driver's.
    pub written_options: BTreeMap<String, String>,
    /// It has IPv6 although the client has not asked for it.
    pub ipv6_by_default: bool,
}

impl Default for NetworkSpec {
    fn default() -> Self {
        Self {
            name: String::new(),
            labels: BTreeMap::new(),
            driver: NetworkDriver::default(),
            internal: false,
            attachable: false,
            ingress: false,
            ipv4: true,
            ipv6: true,
            ipam_driver: "default".into(),
            ipam_options: BTreeMap::new(),
            ipam: Vec::new(),
            config_from: None,
            swarm_scoped: false,
            written_options: BTreeMap::new(),
            ipv6_by_default: false,
        }
    }
}

impl NetworkSpec {
    /// Whether it exists on one machine or in the whole swarm.
    pub const fn scope(&self) -> NetworkScope {
        if self.swarm_scoped { NetworkScope::Swarm } else { self.driver.scope() }
    }

    /// Its options as users see them. Tools compare them with what they have sent.
    pub fn options(&self) -> BTreeMap<String, String> {
        if self.written_options.is_empty() { self.driver.options() } else { self.written_options.clone() }
    }

    /// Whether this is a configuration network (`--config-only`), which only others refer to.
    pub const fn is_configuration(&self) -> bool {
        matches!(self.driver, NetworkDriver::Configuration(_))
    }

    /// This spec with the options and subnets of its configuration network.
    ///
    /// # Errors
    /// The driver refuses a value.
    pub fn configured_by(mut self, configuration: &Self) -> Result<Self, DriverError> {
        self.driver = NetworkDriver::parse(self.driver.name(), &configuration.driver.options())?;
        self.written_options = configuration.options();
        for (key, value) in &configuration.labels {
            self.labels.entry(key.clone()).or_insert_with(|| value.clone());
        }
        (self.ipv4, self.ipv6) = (configuration.ipv4, configuration.ipv6);
        self.ipam_driver.clone_from(&configuration.ipam_driver);
        self.ipam_options.clone_from(&configuration.ipam_options);
        self.ipam.clone_from(&configuration.ipam);
        Ok(self)
    }

    /// Whether the user has asked for an IPv6 subnet.
    pub fn names_ipv6_subnet(&self) -> bool {
        self.ipam.iter().filter_map(|config| config.subnet).any(|subnet| subnet.addr().is_ipv6())
    }

    /// Whether the subnet's address family is enabled.
    pub fn has_family_of(&self, subnet: &IpNet) -> bool {
        if subnet.addr().is_ipv4() { self.ipv4 } else { self.ipv6 }
    }

    /// The gateway that the user chose for a subnet.
    pub fn chosen_gateway(&self, subnet: &IpNet) -> Option<IpAddr> {
        self.ipam.iter().find(|config| config.subnet.as_ref() == Some(subnet))?.gateway
    }
}

/// An allocated subnet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subnet {
    /// The subnet.
    pub subnet: IpNet,
    /// The gateway, which is the network's bridge on each node. Never assigned to a task.
    pub gateway: IpAddr,
    /// The part from which addresses are assigned.
    pub ip_range: Option<IpNet>,
}

/// The allocator's result. One VXLAN segment carries all subnets of a network, IPv4 and IPv6.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkAllocation {
    /// VNI of the segment.
    pub vni: Vni,
    /// MTU of every endpoint; 0 = that of the parent device.
    pub mtu: u32,
    /// The subnets.
    pub subnets: Vec<Subnet>,
    /// Options that the network's plugin wants each node to receive, beside the user's.
    pub driver_options: BTreeMap<String, String>,
}

/// A network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Network {
    /// Its id.
    pub id: NetworkId,
    /// Creation and last change.
    pub meta: Meta,
    /// What the user specified. Overlays can get further subnets while in use; nothing else changes.
    pub spec: NetworkSpec,
    /// None until the allocator has run; `conditions` says what is missing.
    pub allocation: Option<NetworkAllocation>,
    /// Why it is not usable yet.
    pub conditions: Vec<Condition>,
}

/// Docker's names for auxiliary addresses that replace the gateway as next hop, for IPv4 and IPv6.
pub const ROUTERS: [&str; 2] = ["DefaultGatewayIPv4", "DefaultGatewayIPv6"];

impl Network {
    /// Whether the managers have yet to give it subnets. Those of a `swarm_scoped` one are each node's own affair.
    pub fn lacks_subnets(&self) -> bool {
        self.allocation.is_none() && !self.spec.swarm_scoped
    }

    /// Whether its MTU is too small for IPv6, which the kernel then removes from its devices. The addresses stay allocated,
    /// and return with a larger MTU.
    pub fn is_too_narrow_for_ipv6(&self) -> bool {
        self.allocation.as_ref().is_some_and(|allocation| (1..V6_LEAST_MTU).contains(&allocation.mtu))
    }

    /// Whether an address of this family can be used on it.
    pub fn carries(&self, addr: IpAddr) -> bool {
        addr.is_ipv4() || !self.is_too_narrow_for_ipv6()
    }

    /// The subnet that contains an address.
    pub fn subnet_of(&self, addr: IpAddr) -> Option<&Subnet> {
        self.allocation.iter().flat_map(|a| &a.subnets).find(|s| s.subnet.contains(&addr))
    }

    /// The gateway for an address. On a parent device's segment it is the router that the user chose, else the first
    /// address. None if the interface itself routes (ipvlan L3).
    pub fn gateway_of(&self, addr: IpAddr) -> Option<IpAddr> {
        let subnet = self.subnet_of(addr)?;
        match self.spec.driver.routing() {
            Routing::Segment => Some(self.next_hop(subnet)),
            Routing::Router => Some(subnet.gateway).filter(|router| !self.spec.internal && *router != addr),
            Routing::Interface => None,
        }
    }

    /// The next hop for endpoints in one of its subnets.
    pub fn next_hop(&self, subnet: &Subnet) -> IpAddr {
        let name = ROUTERS[usize::from(subnet.subnet.addr().is_ipv6())];
        let named = self.spec.ipam.iter().find_map(|config| config.aux_addresses.get(name));
        named.copied().filter(|addr| subnet.subnet.contains(addr)).unwrap_or(subnet.gateway)
    }
}

/// A container on a network, as its node knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkMember {
    /// The container's id, or what stands in for it: a task's id, or `ingress-sbox` for the node itself.
    pub container: String,
    /// The name of the container or task.
    pub name: String,
    /// The endpoint's id.
    pub endpoint: String,
    /// None if it shares the MAC of the network's parent device.
    pub mac: Option<Mac>,
    /// At most one of each family.
    pub addrs: Vec<SubnetAddr>,
}
