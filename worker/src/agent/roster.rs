//! The roster in the assignments: from messages, and back for the disk. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{AddrParseError, SocketAddr},
    sync::Arc,
};

use gossip::{Holder, Roster};
use proto::{
    convert::Malformed,
    model::{InvalidId, NodeId},
    pb,
};

use super::assignments::FoldError;

fn nodes(ids: &[String]) -> Result<BTreeSet<NodeId>, InvalidId> {
    ids.iter().map(|id| id.parse()).collect()
}

/// Applies the changes in a message. Returns whether the nodes that are down have changed.
pub(super) fn merge(roster: &mut Roster, changes: &pb::Roster) -> Result<bool, FoldError> {
    for network in &changes.networks {
        let holders = roster.networks.entry(network.network_id.parse()?).or_default();
        for task in &network.ended {
            holders.remove(task.as_str());
        }
        for holder in &network.holders {
            let addrs = holder.addrs.iter().map(|addr| addr.parse()).collect::<Result<_, AddrParseError>>();
            let addrs = addrs.map_err(|e| Malformed { field: "addrs", reason: e.to_string() })?;
            let (node, running) = (holder.node_id.parse()?, holder.running);
            holders.insert(holder.task_id.parse()?, Arc::new(Holder { node, addrs, running }));
        }
    }
    for member in &changes.members {
        let addr = member
            .gossip_addr
            .parse()
            .map_err(|e: AddrParseError| Malformed { field: "gossip_addr", reason: e.to_string() })?;
        Arc::make_mut(&mut roster.members).insert(member.node_id.parse()?, addr);
    }
    for node in nodes(&changes.removed)? {
        Arc::make_mut(&mut roster.members).remove(&node);
        Arc::make_mut(&mut roster.removed).insert(node);
    }
    let down = nodes(&changes.down)?;
    let is_new = down != *roster.down;
    if is_new {
        roster.down = Arc::new(down);
    }
    Ok(is_new)
}

/// The complete roster but for its members, which are many and seldom change.
pub(super) fn to_message(roster: &Roster) -> pb::Roster {
    let networks = roster.networks.iter().map(|(network, holders)| {
        let holders = holders.iter().map(|(task, holder)| pb::Holder {
            task_id: task.to_string(),
            node_id: holder.node.to_string(),
            addrs: holder.addrs.iter().map(ToString::to_string).collect(),
            running: holder.running,
        });
        pb::NetworkRoster { network_id: network.to_string(), holders: holders.collect(), ended: Vec::new() }
    });
    let ids = |nodes: &BTreeSet<NodeId>| nodes.iter().map(ToString::to_string).collect();
    let (down, removed) = (ids(&roster.down), ids(&roster.removed));
    pb::Roster { networks: networks.collect(), down, removed, ..pb::Roster::default() }
}

/// The members alone.
pub(super) fn members_to_message(members: &BTreeMap<NodeId, SocketAddr>) -> pb::Roster {
    let member = |(node, addr): (&NodeId, &SocketAddr)| pb::Member {
        node_id: node.to_string(),
        gossip_addr: addr.to_string(),
    };
    pb::Roster { members: members.iter().map(member).collect(), ..pb::Roster::default() }
}
