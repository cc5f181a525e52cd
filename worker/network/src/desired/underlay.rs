//! The underlay: the network that carries VXLAN between nodes.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use gossip::NodeFact;
use kernel::{IpFamily, Vxlan};
use proto::{
    model::{Port, Vni, VpnNumber},
    rules::network::V6_LEAST_MTU,
};

/// This node's place in the underlay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Underlay {
    /// The data-path address: how other nodes reach this one. No interface need have it.
    pub addr: IpAddr,
    /// The address at which their packets arrive here. Behind NAT it is another one.
    pub local: IpAddr,
    /// The interface with that address, if there is one now.
    pub dev: Option<String>,
    /// UDP port of VXLAN.
    pub port: Port,
    /// The smallest MTU of that interface and of the routes to other nodes.
    pub mtu: u32,
    /// UDP port of WireGuard, for overlays encrypted by it.
    pub wireguard_port: Port,
    /// Set if the swarm has WireGuard between all nodes, whether this one is inside yet or not.
    pub vpn: Option<UnderlayVpn>,
}

/// What VXLAN has to know of the swarm's WireGuard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnderlayVpn {
    /// Some nodes may be inside and others outside, so each frame's route has to choose its source.
    pub is_mixed: bool,
    /// All nodes are inside, so nobody else may send.
    pub is_complete: bool,
    /// The addresses from which members send.
    pub senders: Arc<BTreeSet<IpAddr>>,
}

impl Underlay {
    /// The value outside a swarm, where nothing is sent.
    pub const NONE: Self = Self::at(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0, 0);

    /// What is assumed until the machine has been looked at: an Ethernet without NAT.
    pub const fn at(addr: IpAddr, port: Port, wireguard_port: Port) -> Self {
        Self { addr, local: addr, dev: None, port, mtu: 1500, wireguard_port, vpn: None }
    }

    /// Whether this node is behind NAT.
    pub fn is_translated(&self) -> bool {
        self.local != self.addr
    }

    /// The source address of VXLAN. Behind NAT it is left to the routes, since some nodes may be on this side of it.
    pub fn source(&self) -> IpAddr {
        if self.is_translated() || self.vpn.as_ref().is_some_and(|vpn| vpn.is_mixed) {
            IpFamily::of(self.addr).all().addr()
        } else {
            self.addr
        }
    }

    /// A VXLAN device on this underlay.
    pub fn vxlan(&self, vni: Vni) -> Vxlan {
        Vxlan { vni, port: self.port, local: self.source(), proxy: false, checksums: true }
    }

    /// Overhead of VXLAN per packet: outer IP, UDP, VXLAN and inner Ethernet headers (RFC 7348). 50 bytes over IPv4, 70 over
    /// IPv6.
    pub const fn overhead(&self) -> u32 {
        if self.addr.is_ipv4() { 50 } else { 70 }
    }

    /// The largest MTU inside VXLAN.
    pub const fn inner_mtu(&self) -> u32 {
        self.mtu.saturating_sub(self.overhead())
    }

    /// The MTU of the gateway bridge, unless the user has chosen one. It keeps IPv6 however narrow the underlay is.
    pub fn gateway_mtu(&self) -> u32 {
        self.mtu.max(V6_LEAST_MTU)
    }

    /// The MTU inside WireGuard, which adds 32 bytes, UDP and an IP header. Over IPv6 the device needs that family.
    pub fn tunnel_mtu(&self) -> u32 {
        match self.addr {
            IpAddr::V4(_) => self.mtu.saturating_sub(60),
            IpAddr::V6(_) => self.mtu.saturating_sub(80).max(V6_LEAST_MTU),
        }
    }

    /// Whether VXLAN can reach a peer: both outer addresses need to be of one family.
    pub fn reaches(&self, vtep: IpAddr) -> bool {
        self.addr.is_ipv4() == vtep.is_ipv4() && self.addr != vtep
    }
}

/// Whether none of a node's interfaces has its data-path address.
pub fn is_behind_nat(node: &NodeFact) -> bool {
    !node.vtep.is_loopback() && VpnNumber::of(node.vtep).is_none() && !node.host_addrs.contains(&node.vtep)
}

/// The addresses from which a node's VXLAN may arrive. One that is behind NAT reaches the nodes on its own side untranslated.
pub fn vxlan_sources(node: &NodeFact) -> impl Iterator<Item = IpAddr> {
    let own = if is_behind_nat(node) { node.host_addrs.as_slice() } else { &[] };
    own.iter().copied().filter(|addr| addr.is_ipv4() == node.vtep.is_ipv4()).chain([node.vtep])
}
