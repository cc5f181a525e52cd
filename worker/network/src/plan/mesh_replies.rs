//! The last step of a reply in the routing mesh: on the mesh's device, it is addressed to the node that its mark identifies.
//!
//! Usually a rule on the egress hook writes that node's MAC into the frame. The other two methods give the same frame, but for its
//! TTL, so nodes of all kinds work together:
//!
//! * Where the kernel refuses such rules, `fwd` sends the packet again, to the node's address on `ingress` as its next hop, whose
//!   neighbour entry has the same MAC.
//! * Where it has no egress hook, the frame is sent to the loopback address. The kernel then hands it back to the device without
//!   encapsulating it, and with its mark. A rule on the ingress hook writes the MAC, and `fwd` sends it again.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use kernel::{
    Element, Family, Part, Ruleset,
    features::{EgressHook, HeaderWrites},
};

use super::{
    elements::{self, Elements},
    mesh::{NEXT_HOP_MAC, NEXT_HOPS},
    names::{Marks, Names},
    rulesets,
};
use crate::{
    desired::{MeshPeer, NodeDesired},
    flows::DropReason::MeshUnknownNode,
};

#[derive(PartialEq)]
enum Method {
    Egress,
    NextHop,
    Loopback,
}

const fn method(desired: &NodeDesired) -> Method {
    match (desired.header_writes, desired.egress_hook) {
        (HeaderWrites::Refused, _) => Method::NextHop,
        (HeaderWrites::Allowed, EgressHook::Present) => Method::Egress,
        (HeaderWrites::Allowed, EgressHook::Absent) => Method::Loopback,
    }
}

pub(super) fn ruleset(desired: &NodeDesired) -> Ruleset {
    match method(desired) {
        Method::Egress => rulesets::mesh_egress(&desired.names, desired.marks),
        Method::NextHop => by_next_hop(&desired.names, desired.marks),
        Method::Loopback => by_loopback(&desired.names),
    }
}

/// The chain of that table which is attached to the device.
pub(super) const fn base_chain(desired: &NodeDesired) -> &'static str {
    match method(desired) {
        Method::Egress | Method::NextHop => "egress",
        Method::Loopback => "ingress",
    }
}

pub(super) fn elements(desired: &NodeDesired, peer: &MeshPeer) -> Elements {
    match method(desired) {
        Method::Egress | Method::Loopback => elements::mesh_egress(peer),
        Method::NextHop => next_hops(peer, desired.marks),
    }
}

/// Where the device sends frames that still have the next hop's MAC, if anywhere.
pub(super) fn destination(desired: &NodeDesired) -> Option<IpAddr> {
    let is_v4 = desired.underlay.local.is_ipv4();
    let loopback = if is_v4 { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
    (method(desired) == Method::Loopback).then_some(loopback)
}

/// Without an egress hook, the mesh's `inet` table clears the marks of the packets that do not come back. Their VXLAN packets would
/// inherit them, and be routed to this device again. The priority is after that of all chains which read marks.
pub(super) fn with_unmarking(mut ruleset: Ruleset, desired: &NodeDesired) -> Ruleset {
    if method(desired) == Method::Loopback {
        let dev = &desired.names.mesh_device;
        let [v4, v6] = NEXT_HOPS;
        ruleset.body += &format!(
            " chain postrouting_filter {{
  type filter hook postrouting priority 1000
  meta mark 0 accept
  oifname != \"{dev}\" accept
  rt ip nexthop {v4} accept
  rt ip6 nexthop {v6} accept
  meta mark set 0
 }}
"
        );
    }
    ruleset
}

fn by_loopback(names: &Names) -> Ruleset {
    let dev = &names.mesh_device;
    let body = format!(
        " map node_mac {{ typeof meta mark : ether daddr; }}
 chain ingress {{
  type filter hook ingress device \"{dev}\" priority 0
  ether daddr != {NEXT_HOP_MAC} accept
  ether daddr set meta mark map @node_mac meta mark set 0 fwd to meta iif
  drop # {MeshUnknownNode}
 }}
"
    );
    Ruleset { family: Family::Netdev, table: names.mesh_table.clone(), body, elements: Vec::new() }
}

/// A reply passes `egress` twice. The first time it loses the mesh's bits of its mark and keeps the node's, so that the second
/// time it only loses the rest. The device is not named, since a copy of the table would keep the index of an earlier one.
fn by_next_hop(names: &Names, marks: Marks) -> Ruleset {
    let (dev, mask, came) = (&names.mesh_device, marks.mask(), marks.came());
    let node_bits = !mask;
    let body = format!(
        " map node4 {{ typeof meta mark : ip daddr; }}
 map node6 {{ typeof meta mark : ip6 daddr; }}
 chain replies {{
  meta mark set meta mark & {node_bits:#010x}
  fwd ip to meta mark map @node4 device meta oif
  fwd ip6 to meta mark map @node6 device meta oif
 }}
 chain egress {{
  type filter hook egress device \"{dev}\" priority 0
  meta mark 0 accept
  meta mark & {mask:#010x} == {came:#010x} jump replies
  meta mark set 0
 }}
"
    );
    Ruleset { family: Family::Netdev, table: names.mesh_table.clone(), body, elements: Vec::new() }
}

fn next_hops(peer: &MeshPeer, marks: Marks) -> Elements {
    let of_family = |(map, v4): (&str, bool)| {
        let addr = peer.addrs.iter().find(|addr| addr.is_ipv4() == v4);
        let hop = addr.map(|addr| Element::map([Part::U32(peer.mark & !marks.mask())], [Part::from(*addr)]));
        (map.to_owned(), hop.into_iter().collect())
    };
    Elements::from([("node4", true), ("node6", false)].map(of_family))
}
