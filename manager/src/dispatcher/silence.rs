//! Finds closed gossip ports. A node that gets no answer from another cannot tell that from a daemon that has stopped. But if
//! each of two nodes says so about the other, both run.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use proto::model::{ConditionCode, Node, NodeId, NodeState};

use super::{faults::Fault, session::gossip_addr};
use crate::store::state::State;

/// How many addresses a node can report.
const ADDRESSES: usize = 64;
/// A node that misses so many others needs no confirmation: in a large swarm, they may never have heard of it.
const MANY: usize = 16;
/// How many of them a message names.
const NAMED: usize = 5;

/// The reported addresses, within the limit.
pub fn bounded(addrs: &[String]) -> BTreeSet<SocketAddr> {
    addrs.iter().take(ADDRESSES).filter_map(|addr| addr.parse().ok()).collect()
}

/// The fault of each node whose gossip with others is blocked. `silent`: the addresses that do not answer a node.
pub fn faults<'a>(
    state: &State,
    silent: impl Fn(&NodeId) -> Option<&'a BTreeSet<SocketAddr>>,
) -> BTreeMap<NodeId, Fault> {
    let ready = state.nodes.values().filter(|node| node.status.state == NodeState::Ready);
    // No port is to blame for the silence of a node behind NAT.
    let ready =
        ready.filter(|node| node.conditions.iter().all(|c| c.kind.code() != ConditionCode::BehindNat));
    let ready: BTreeMap<SocketAddr, (&Node, _)> =
        ready.filter_map(|node| Some((gossip_addr(node)?, (&**node, silent(&node.id)?)))).collect();
    let mut faults = BTreeMap::new();
    for (addr, (node, silent)) in &ready {
        let mut others: Vec<_> = silent.iter().filter_map(|other| ready.get(other)).collect();
        if others.len() < MANY {
            others.retain(|(_, silent)| silent.contains(addr));
        }
        if !others.is_empty() {
            let names: Vec<_> = others.iter().take(NAMED).map(|(other, _)| other.hostname()).collect();
            let more = if others.len() > NAMED { " and others" } else { "" };
            let message =
                format!("gossip ({}/udp) with {}{more} does not work", addr.port(), names.join(", "));
            faults.insert(node.id.clone(), Fault { kind: ConditionCode::GossipBlocked.into(), message });
        }
    }
    faults
}
