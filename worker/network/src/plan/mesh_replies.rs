//! The last step of a reply in the routing mesh: on the egress hook of the mesh's device, it is addressed to the node that its mark
//! identifies.
//!
//! Usually a rule writes that node's MAC into the frame. Where the kernel refuses such rules, `fwd` sends the packet again, to
//! the node's address on `ingress` as its next hop, whose neighbour entry has the same MAC. The frame is the same but for its
//! TTL, so nodes of both kinds work together.

use kernel::{Element, Family, Part, Ruleset, features::HeaderWrites};

use super::{
    elements::{self, Elements},
    names::{Marks, Names},
    rulesets,
};
use crate::desired::{MeshPeer, NodeDesired};

pub(super) fn ruleset(desired: &NodeDesired) -> Ruleset {
    match desired.header_writes {
        HeaderWrites::Allowed => rulesets::mesh_egress(&desired.names, desired.marks),
        HeaderWrites::Refused => by_next_hop(&desired.names, desired.marks),
    }
}

pub(super) fn elements(desired: &NodeDesired, peer: &MeshPeer) -> Elements {
    match desired.header_writes {
        HeaderWrites::Allowed => elements::mesh_egress(peer),
        HeaderWrites::Refused => next_hops(peer, desired.marks),
    }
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
