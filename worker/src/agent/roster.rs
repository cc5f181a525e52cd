//! The roster in the assignments: from messages, and back for the disk. Pure.

use std::{collections::BTreeSet, net::AddrParseError, sync::Arc};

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
        let holders = Arc::make_mut(roster.networks.entry(network.network_id.parse()?).or_default());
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
    if !changes.removed.is_empty() {
        Arc::make_mut(&mut roster.removed).extend(nodes(&changes.removed)?);
    }
    let down = Arc::new(nodes(&changes.down)?);
    Ok(std::mem::replace(&mut roster.down, down) != roster.down)
}

/// The complete roster.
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
    pb::Roster { networks: networks.collect(), down: ids(&roster.down), removed: ids(&roster.removed) }
}
