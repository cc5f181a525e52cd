//! Allocates a node's addresses on the ingress network.

use std::{collections::BTreeSet, net::IpAddr};

use proto::model::{Mac, NetworkId, Node};

use super::{AllocateError, LastAllocated, WorkingSet};
use crate::store::state::State;

/// The mesh tells nodes apart by the last 16 bits of their MAC, which is made from their address.
type Number = [u8; 2];

fn number(addrs: &[IpAddr]) -> Option<Number> {
    let Mac([.., high, low]) = Mac::of_any(addrs.iter().copied())?;
    Some([high, low])
}

/// The numbers that no further node can have. 0 stands for none.
pub(super) fn numbers(state: &State) -> BTreeSet<Number> {
    state.nodes.values().filter_map(|node| number(&node.ingress_addrs)).chain([[0, 0]]).collect()
}

/// Whether a node has the addresses it needs on the ingress network, if that is allocated.
pub(super) fn is_settled(node: &Node, ingress: Option<&NetworkId>, set: &WorkingSet) -> bool {
    match ingress.and_then(|id| set.spaces.get(id)) {
        Some(space) => space.covers(&node.ingress_addrs),
        None => node.ingress_addrs.is_empty(),
    }
}

/// New addresses for a node; none without an ingress network.
pub(super) fn allocate(
    ingress: Option<&NetworkId>,
    taken: &mut BTreeSet<Number>,
    set: &mut WorkingSet,
    hints: &mut LastAllocated,
) -> Result<Vec<IpAddr>, AllocateError> {
    let Some((id, space)) = ingress.and_then(|id| Some((id, set.spaces.get_mut(id)?))) else {
        return Ok(Vec::new());
    };
    loop {
        let addrs: Vec<IpAddr> = space.take()?.into_iter().map(IpAddr::from).collect();
        addrs.iter().for_each(|a| hints.note(id, *a));
        if number(&addrs).is_none_or(|number| taken.insert(number)) {
            return Ok(addrs);
        }
    }
}
