//! The swarm's own VPN: WireGuard between all nodes, which then know each other by addresses inside it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use ipnet::Ipv4Net;

use super::{Cluster, Node, NodeId, NodeState, Port};

/// Label of the swarm: `true` or `false`. Without it nothing changes, since tools that replace all labels must not end encryption.
pub const WIREGUARD_LABEL: &str = "rn.wireguard";

/// The addresses inside. They are reserved (RFC 1112), so no LAN, provider or other VPN has them, and Linux routes them.
pub const VPN_SUBNET: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(240, 114, 0, 0), 15);
/// The half of them that belongs to the WireGuard devices' namespaces.
pub const VPN_DEVICE_SUBNET: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(240, 115, 0, 0), 16);
/// The part from which the nodes' containers connect, so that hosts can tell them from members.
pub const VPN_CONTAINER_SUBNET: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(240, 114, 128, 0), 17);
/// Above all ports that VXLAN can have.
const FIRST_RELAY_PORT: Port = 49152;

/// A node's place in the VPN, from which its addresses follow.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct VpnNumber(pub u16);

impl VpnNumber {
    pub const MAX: Self = Self(Port::MAX - FIRST_RELAY_PORT);

    /// Whose address this is, if it is inside.
    pub fn of(addr: IpAddr) -> Option<Self> {
        let IpAddr::V4(addr) = addr else { return None };
        let [.., high, low] = addr.octets();
        VPN_SUBNET.contains(&addr).then_some(Self(u16::from_be_bytes([high, low])))
    }

    /// Whether both addresses are inside, or both outside.
    pub fn are_on_one_side(a: IpAddr, b: IpAddr) -> bool {
        Self::of(a).is_some() == Self::of(b).is_some()
    }

    /// The address that the node advertises.
    pub fn host(self) -> IpAddr {
        self.within(VPN_SUBNET)
    }

    /// The address of its WireGuard device.
    pub fn device(self) -> IpAddr {
        self.within(VPN_DEVICE_SUBNET)
    }

    /// The source address of its containers.
    pub fn containers(self) -> IpAddr {
        self.within(VPN_CONTAINER_SUBNET)
    }

    /// The endpoint at which this node relays datagrams to another.
    pub fn relay_to(self, other: Self) -> SocketAddr {
        SocketAddr::new(self.device(), FIRST_RELAY_PORT.saturating_add(other.0))
    }

    fn within(self, subnet: Ipv4Net) -> IpAddr {
        Ipv4Addr::from(subnet.addr().to_bits() | u32::from(self.0)).into()
    }
}

/// A secret for the probes by which nodes find each other. They carry WireGuard's public keys, so whoever has that of a pair can
/// stand in for either node.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct ProbeKey(pub [u8; 32]);

impl fmt::Debug for ProbeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProbeKey(…)")
    }
}

/// What the managers have decided.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Vpn {
    /// The key of each pair of nodes is derived from it.
    pub secret: ProbeKey,
    pub members: BTreeMap<NodeId, VpnMember>,
    /// Numbers are given out in turn, so that a removed node's is not used again soon.
    pub last_number: VpnNumber,
    /// Where the nodes are, or are going.
    pub stage: VpnStage,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum VpnStage {
    #[default]
    Entering,
    /// All are inside, and accept nothing from outside.
    Complete,
    Leaving,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VpnMember {
    pub number: VpnNumber,
    /// It should advertise its address inside.
    pub is_inside: bool,
}

/// How a node is reached outside.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OuterAddrs {
    /// What it would advertise without the VPN, and where others join if it is a manager.
    pub advertise: SocketAddr,
    pub data_path: IpAddr,
    /// Where its WireGuard may be reached.
    pub endpoints: Vec<SocketAddr>,
    /// Other nodes reach its WireGuard at an address that the machine does not have, so its other ports may be closed to them.
    pub is_translated: bool,
}

impl OuterAddrs {
    /// Where a new node joins that is sent to this manager: at another of the `managers`, if only that is not behind NAT.
    pub fn join_addr<'a>(&'a self, managers: impl IntoIterator<Item = &'a Self>) -> SocketAddr {
        std::iter::once(self).chain(managers).find(|outer| !outer.is_translated).unwrap_or(self).advertise
    }
}

/// What a node tells the managers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VpnReport {
    pub outer: OuterAddrs,
    /// The stage that it has prepared for.
    pub stage: VpnStage,
    /// The nodes to which it has no path. Only while entering, since each change is replicated.
    pub unreached: BTreeSet<NodeId>,
    /// It reaches some node only by a relay, or at an address that NAT has chosen.
    pub is_dependent: bool,
    /// Why it has no working device; empty if it has one.
    pub error: String,
    /// That of the table in use.
    pub key_clock: u64,
}

/// What the managers tell a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VpnTable {
    pub own: VpnMember,
    pub stage: VpnStage,
    pub peers: Vec<VpnPeer>,
    /// See [`Cluster::awaited_key_clock`].
    pub key_clock: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VpnPeer {
    pub node: NodeId,
    pub hostname: String,
    pub number: VpnNumber,
    pub key: ProbeKey,
    /// Also accepted, while the keys are renewed.
    pub other_key: Option<ProbeKey>,
    /// None until it has reported.
    pub outer: Option<OuterAddrs>,
    /// Its manager's present address, inside or outside.
    pub manager: Option<SocketAddr>,
}

impl VpnTable {
    /// Where the other managers are reached without the VPN.
    pub fn outer_managers(&self) -> impl Iterator<Item = SocketAddr> {
        self.peers
            .iter()
            .filter(|peer| peer.manager.is_some())
            .filter_map(|peer| Some(peer.outer.as_ref()?.advertise))
    }
}

impl Node {
    pub fn vpn_report(&self) -> Option<&VpnReport> {
        self.description.as_ref()?.vpn.as_deref()
    }

    /// Whether all its addresses are inside the VPN, or all outside.
    pub fn is_on_side(&self, inside: bool) -> bool {
        let advertised = self.description.as_ref().and_then(|description| description.advertise_addr);
        advertised
            .into_iter()
            .chain(self.raft_addr.map(|addr| addr.ip()))
            .all(|addr| VpnNumber::of(addr).is_some() == inside)
    }

    /// Whether a change of the VPN waits for it. The others follow when they come.
    pub fn is_present(&self) -> bool {
        self.description.is_some() && self.status.state != NodeState::Down
    }
}

impl Cluster {
    pub fn wants_vpn(&self) -> bool {
        let as_it_is = self.vpn.as_ref().is_some_and(|vpn| vpn.stage != VpnStage::Leaving);
        self.spec.labels.get(WIREGUARD_LABEL).and_then(|value| value.parse().ok()).unwrap_or(as_it_is)
    }

    /// Whether the nodes are on their way into the VPN, or out of it.
    pub fn is_switching_vpn(&self) -> bool {
        self.vpn.as_ref().map(|vpn| vpn.stage) != self.wants_vpn().then_some(VpnStage::Complete)
    }
}

impl Vpn {
    /// The nodes that the next step waits for, each with the reason.
    pub fn awaited<'a>(&self, nodes: impl Iterator<Item = &'a Node>) -> Vec<(&'a Node, String)> {
        let present: BTreeMap<_, _> =
            nodes.filter(|node| node.is_present()).map(|node| (&node.id, node)).collect();
        let reason = |node: &Node| {
            let Some(report) = node.vpn_report().filter(|report| report.stage == self.stage) else {
                return Some("is preparing for the change of WireGuard".to_owned());
            };
            if self.stage == VpnStage::Entering && !report.error.is_empty() {
                return Some(format!("cannot set WireGuard up: {}", report.error));
            }
            if let Some(other) = report.unreached.iter().find_map(|id| present.get(id)) {
                return Some(format!("has no path by WireGuard to {}", other.hostname()));
            }
            (!node.is_on_side(self.members.get(&node.id)?.is_inside))
                .then(|| "is changing its addresses".to_owned())
        };
        present.values().filter_map(|node| Some((*node, reason(node)?))).collect()
    }
}
