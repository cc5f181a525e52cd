//! The holder's part of an egress address: it sends other nodes' connections to the outside. `egress` has the part of those nodes.
//!
//! They come through the mesh like requests, so the holder keeps them apart by node and leads replies back as it does for a task.
//! Their source is a *transit address*, which says from which floating address they are to leave. That one itself would not do,
//! because the holder would keep the replies.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use kernel::{Element, Part};

use super::{
    elements::Elements,
    names::{Marks, fnv1a},
};
use crate::{desired::Mesh, flows::DropReason::NoEgressAddress};

/// The first is reserved (RFC 1112), like the addresses of the swarm's WireGuard. `worker/ebpf/bpf/mesh.bpf.c` has both too.
const TRANSIT_V4: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(241, 0, 0, 0), 8);
const TRANSIT_V6: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::new(0xfd72, 0x6e65, 0x6772, 0, 0, 0, 0, 0), 48);
pub(super) const TRANSIT: [IpNet; 2] = [IpNet::V4(TRANSIT_V4), IpNet::V6(TRANSIT_V6)];

/// It depends on nothing but the floating address, so that nodes agree on it whatever else they know.
pub(crate) fn transit_addr(floating: IpAddr) -> IpAddr {
    let hash = fnv1a(&[&floating.to_string()]);
    match floating {
        IpAddr::V4(_) => {
            let host = (hash ^ (hash >> 32)) as u32 & TRANSIT_V4.hostmask().to_bits();
            Ipv4Addr::from_bits(TRANSIT_V4.network().to_bits() | host).into()
        }
        IpAddr::V6(_) => Ipv6Addr::from_bits(TRANSIT_V6.network().to_bits() | u128::from(hash)).into(),
    }
}

/// Those that their transit addresses tell apart, which are all but in one of 30,000 swarms with the most addresses.
pub(crate) fn usable(floating: &BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
    let transit = Vec::from_iter(floating.iter().copied().map(transit_addr));
    let is_unique = |own: &IpAddr| transit.iter().filter(|other| *other == own).count() == 1;
    floating.iter().zip(&transit).filter(|(_, own)| is_unique(own)).map(|(addr, _)| *addr).collect()
}

/// Text for the mesh's table, by where it belongs. Empty in a swarm without floating addresses.
#[derive(Default)]
pub(super) struct Exits {
    pub maps: &'static str,
    pub new_from_node: String,
    pub replies: String,
    pub postrouting: String,
}

pub(super) fn exits(mesh: &Mesh, device: &str, marks: Marks) -> Exits {
    if mesh.egress_addrs.is_empty() {
        return Exits::default();
    }
    let maps = " map exit4 { typeof ip saddr : ip saddr; }\n map exit6 { typeof ip6 saddr : ip6 saddr; }\n";
    let mut exits = Exits { maps, ..Exits::default() };
    let has_come = format!("ct mark & {:#010x} == {:#010x}", marks.mask(), marks.came());
    for ((ip, n), transit) in [("ip", 4), ("ip6", 6)].into_iter().zip(TRANSIT) {
        exits.new_from_node += &format!(
            "  {ip} saddr {transit} fib daddr type unicast accept\n  {ip} saddr {transit} drop # {NoEgressAddress}\n"
        );
        exits.replies += &format!(
            "  {has_come} ct direction reply ct original {ip} saddr {transit} meta mark set ct mark\n"
        );
        exits.postrouting += &format!(
            "  {ip} saddr {transit} iifname \"{device}\" snat {ip} to {ip} saddr map @exit{n}
  {ip} saddr {transit} iifname \"{device}\" drop # {NoEgressAddress}\n"
        );
    }
    exits
}

pub(super) fn elements(mesh: &Mesh) -> Elements {
    let mut elements = Elements::new();
    for addr in &mesh.egress_addrs {
        let map = if addr.is_ipv4() { "exit4" } else { "exit6" };
        let element = Element::map([Part::from(transit_addr(*addr))], [Part::from(*addr)]);
        elements.entry(map.to_owned()).or_default().insert(element);
    }
    elements
}
