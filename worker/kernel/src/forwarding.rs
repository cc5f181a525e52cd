//! Forwarding entries (FDB) of VXLAN devices and bridges, and permanent neighbour entries.

use std::net::IpAddr;

use netlink_packet_core::ParseableParametrized;
use proto::model::{Mac, VpnNumber};
use rtnetlink::packet_route::{
    AddressFamily,
    RouteNetlinkMessage::{DelNeighbour, GetNeighbour, NewNeighbour},
    neighbour::{
        NeighbourAddress,
        NeighbourAttribute::{self, Destination, LinkLayerAddress},
        NeighbourFlags, NeighbourHeader, NeighbourMessage, NeighbourState,
    },
};

use super::{
    changes::FdbChange,
    error::{Cause, unless},
    link,
    linux::Namespace,
    netlink::{
        abi::*,
        wire::{Message, Received, nlas},
    },
    routing::family,
    step::{FdbEntry, Neigh},
    vpn_link,
};

fn message(family: AddressFamily, index: u32, attributes: Vec<NeighbourAttribute>) -> NeighbourMessage {
    let mut m = NeighbourMessage::default();
    (m.header.family, m.header.ifindex, m.attributes) = (family, index, attributes);
    m
}

/// Whether this is a host's address inside the swarm's WireGuard.
fn is_behind_vpn_link(dst: IpAddr) -> bool {
    VpnNumber::of(dst).is_some_and(|number| number.host() == dst)
}

fn fdb(index: u32, FdbEntry { mac, dst }: FdbEntry) -> NeighbourMessage {
    let mut attributes = vec![LinkLayerAddress(mac.0.into()), Destination(dst.into())];
    attributes.extend(is_behind_vpn_link(dst).then_some(NeighbourAttribute::IfIndex(vpn_link::INDEX)));
    let mut m = message(AddressFamily::Bridge, index, attributes);
    (m.header.state, m.header.flags) = (NeighbourState::Permanent, NeighbourFlags::Own);
    m
}

pub(super) fn replace_fdb(ns: &Namespace, name: &str, entry: FdbEntry) -> Result<(), Cause> {
    if is_behind_vpn_link(entry.dst) {
        vpn_link::reserve_index(ns)?;
    }
    let how = if entry.mac.0 == [0; 6] { NLM_F_APPEND } else { NLM_F_REPLACE };
    let link = link::index(ns, name)?;
    ns.request(NewNeighbour(fdb(link, entry)), NLM_F_CREATE | how)?;
    ns.note_own(FdbChange { kind: libc::RTM_NEWNEIGH, link, entry });
    Ok(())
}

pub(super) fn assign_mac(ns: &Namespace, port: &str, mac: Mac) -> Result<(), Cause> {
    let mut m = message(AddressFamily::Bridge, link::index(ns, port)?, vec![LinkLayerAddress(mac.0.into())]);
    (m.header.state, m.header.flags) = (NeighbourState::NoArp, NeighbourFlags::Controller);
    ns.request(NewNeighbour(m), NLM_F_CREATE | NLM_F_REPLACE)
}

pub(super) fn del_fdb(ns: &Namespace, name: &str, entry: FdbEntry) -> Result<(), Cause> {
    // The link that the entry names may be gone. Without a destination, the MAC is enough.
    let dst = if is_behind_vpn_link(entry.dst) { [0; 4].into() } else { entry.dst };
    remove(ns, name, |link| {
        ns.note_own(FdbChange { kind: libc::RTM_DELNEIGH, link, entry });
        fdb(link, FdbEntry { dst, ..entry })
    })
}

pub(super) fn replace_neigh(ns: &Namespace, name: &str, neigh: Neigh) -> Result<(), Cause> {
    let attributes = vec![Destination(neigh.addr.into()), LinkLayerAddress(neigh.mac.0.into())];
    let mut m = message(family(neigh.addr), link::index(ns, name)?, attributes);
    m.header.state = NeighbourState::Permanent;
    ns.request(NewNeighbour(m), NLM_F_CREATE | NLM_F_REPLACE)
}

pub(super) fn del_neigh(ns: &Namespace, name: &str, addr: IpAddr) -> Result<(), Cause> {
    remove(ns, name, |index| message(family(addr), index, vec![Destination(addr.into())]))
}

fn remove(ns: &Namespace, name: &str, entry: impl FnOnce(u32) -> NeighbourMessage) -> Result<(), Cause> {
    let Some(link) = link::find(ns, name)? else { return Ok(()) };
    unless(ns.request(DelNeighbour(entry(link.index)), 0), &[libc::ENOENT])
}

/// The request for all forwarding entries of a VXLAN device.
pub(super) fn fdb_of(index: u32) -> Message {
    Message::route(GetNeighbour(message(AddressFamily::Bridge, index, Vec::new())), 0)
}

/// The request for all neighbours.
pub(super) fn all_neighbours() -> Message {
    Message::route(GetNeighbour(NeighbourMessage::default()), 0)
}

/// Reads a forwarding entry with a VTEP, or a permanent neighbour, and the index of its link.
pub(super) fn read(m: Received<'_>) -> Option<(u32, IpAddr, Mac)> {
    let header = permanent(m)?;
    let (mut dst, mut mac) = (None, None);
    for nla in nlas(m.after(&header)) {
        match NeighbourAttribute::parse_with_param(&nla, header.family) {
            Ok(Destination(NeighbourAddress::Inet(addr))) => dst = Some(addr.into()),
            Ok(Destination(NeighbourAddress::Inet6(addr))) => dst = Some(addr.into()),
            Ok(LinkLayerAddress(bytes)) => mac = bytes.try_into().ok().map(Mac),
            _ => {}
        }
    }
    Some((header.ifindex, dst?, mac?))
}

/// The header of an entry that was set by a program, and never expires.
pub(super) fn permanent(m: Received<'_>) -> Option<NeighbourHeader> {
    // States are bits, and `bridge fdb add` sets two.
    NeighbourHeader::parse(m.payload).ok().filter(|header| header.state.contains(NeighbourState::Permanent))
}
