//! The order in which nodes take addresses, which spreads them. Pure.

use std::{cmp::Reverse, collections::BTreeMap, net::IpAddr};

use gossip::PeerView;
use proto::model::{ClaimState, NodeId};

/// For each address the live nodes that are able to hold it: the sound ones first, then those with the most host-mode ports,
/// then those that hold the fewest addresses. Only the first bids often against a silent holder, so it has to be the fittest.
pub fn of(
    addresses: impl Iterator<Item = IpAddr> + Clone,
    view: &PeerView,
) -> BTreeMap<IpAddr, Vec<&NodeId>> {
    let next_holder = |addr| {
        let holder = view.holder(addr)?;
        match &holder.claims.get(&addr)?.state {
            ClaimState::Yielding(next) => Some(next),
            _ => Some(&holder.node),
        }
    };
    let mut held = BTreeMap::<&NodeId, usize>::new();
    for node in addresses.clone().filter_map(next_holder) {
        *held.entry(node).or_default() += 1;
    }
    // A node that dies or is drained gives all its addresses away at once, and they must not all go to one other.
    let mut inherited = BTreeMap::<(Option<&NodeId>, &NodeId), usize>::new();
    let order = |addr| {
        let from = next_holder(addr);
        let mut able = Vec::from_iter(view.claims(addr).filter(|(node, claim)| {
            node.alive && Some(&node.node) != from && !matches!(claim.state, ClaimState::Unable(_))
        }));
        able.sort_by_key(|&(node, claim)| {
            let load =
                held.get(&node.node).into_iter().chain(inherited.get(&(from, &node.node))).sum::<usize>();
            (claim.hook_error.is_some(), claim.is_impaired, Reverse(claim.host_ports), load, &node.node)
        });
        if let Some((first, _)) = able.first() {
            *inherited.entry((from, &first.node)).or_default() += 1;
        }
        (addr, able.into_iter().map(|(node, _)| &node.node).collect())
    };
    addresses.map(order).collect()
}
