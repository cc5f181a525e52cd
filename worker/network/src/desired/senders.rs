//! The addresses from which other members' VXLAN may arrive.

use std::net::IpAddr;

use gossip::Nodes;
use persistent::{Change, Multimap};

use super::{NodeDesired, Underlay, sources::Sources, vxlan_sources};

/// Several nodes behind NAT may have the same address.
pub type Senders = Multimap<IpAddr, ()>;

pub(super) fn following(earlier: Option<&NodeDesired>, underlay: &Underlay, sources: &Sources) -> Senders {
    let earlier = earlier.filter(|earlier| earlier.sources.other_senders == sources.other_senders);
    let earlier = earlier.and_then(|earlier| Some((earlier.senders.clone()?, &earlier.sources.view.nodes)));
    if let Some(vpn) = underlay.vpn.as_ref().filter(|vpn| vpn.is_complete) {
        return earlier
            .map_or_else(|| vpn.senders.iter().map(|addr| (*addr, ())).collect(), |(senders, _)| senders);
    }
    let is_other = |addr: &IpAddr| ![underlay.addr, underlay.local].contains(addr);
    let no_nodes = Nodes::new();
    let (mut senders, before) = earlier.unwrap_or_else(|| {
        let others = sources.other_senders.iter().flat_map(|addrs| addrs.iter().copied());
        (others.filter(is_other).map(|addr| (addr, ())).collect(), &no_nodes)
    });
    for Change { old, new, .. } in persistent::changes(before, &sources.view.nodes) {
        for addr in new.into_iter().flat_map(|node| vxlan_sources(node)).filter(is_other) {
            senders.insert(addr, ());
        }
        for addr in old.into_iter().flat_map(|node| vxlan_sources(node)).filter(is_other) {
            senders.remove(&addr, &());
        }
    }
    senders
}
