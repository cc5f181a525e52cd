//! The roster: which tasks hold addresses on a node's networks, and which nodes are down or removed. Nodes believe no gossip that
//! contradicts it. Pure.

use std::{cmp::Ordering, collections::BTreeMap, net::IpAddr, sync::Arc};

use proto::{
    model::{Cluster, NetworkId, NodeId, NodeState, Task, TaskState},
    pb,
};

use crate::store::state::State;

/// The tasks on one network, ordered by id.
type Holders = Arc<Vec<Arc<Task>>>;

/// The roster of some networks.
#[derive(Clone, Default)]
pub struct Roster {
    networks: BTreeMap<NetworkId, Holders>,
    down: Arc<Vec<NodeId>>,
    /// Has the removed nodes, a list that only grows.
    cluster: Option<Arc<Cluster>>,
}

impl Roster {
    /// The roster of all networks.
    pub fn of(state: &State) -> Self {
        let ingress = state.ingress_network().map(|network| &network.id);
        let mut networks: BTreeMap<&NetworkId, Vec<Arc<Task>>> = BTreeMap::new();
        let holds =
            |task: &&Arc<Task>| (TaskState::Assigned..=TaskState::Running).contains(&task.status.state);
        for task in state.tasks.values().filter(holds) {
            let Some(allocation) = &task.allocation else { continue };
            let mesh = ingress.filter(|_| !allocation.ingress_addrs.is_empty());
            for network in allocation.attachments.iter().map(|a| &a.network).chain(mesh) {
                networks.entry(network).or_default().push(task.clone());
            }
        }
        let down = state.nodes.values().filter(|node| node.status.state == NodeState::Down);
        Self {
            networks: networks.into_iter().map(|(id, tasks)| (id.clone(), Arc::new(tasks))).collect(),
            down: Arc::new(down.map(|node| node.id.clone()).collect()),
            cluster: state.cluster.clone(),
        }
    }

    /// The part for a node on these networks.
    pub fn on<'a>(&self, networks: impl Iterator<Item = &'a NetworkId>) -> Self {
        let networks = networks.filter_map(|id| Some((id.clone(), self.networks.get(id)?.clone())));
        Self { networks: networks.collect(), down: self.down.clone(), cluster: self.cluster.clone() }
    }

    /// The tasks on a network.
    pub fn holders(&self, network: &NetworkId) -> &[Arc<Task>] {
        self.networks.get(network).map_or(&[], |tasks| tasks.as_slice())
    }

    fn removed(&self) -> &[NodeId] {
        self.cluster.as_ref().map_or(&[], |cluster| &cluster.removed_nodes)
    }

    /// The complete roster.
    pub fn complete(&self) -> pb::Roster {
        self.since(&Self::default(), self.networks.keys()).unwrap_or_default()
    }

    /// The changes since `before`, on these networks; none if there are none.
    pub fn since<'a>(
        &self,
        before: &Self,
        networks: impl Iterator<Item = &'a NetworkId>,
    ) -> Option<pb::Roster> {
        let networks = networks.map(|id| changes(id, before.holders(id), self.holders(id)));
        let networks: Vec<_> = networks.filter(|n| !n.holders.is_empty() || !n.ended.is_empty()).collect();
        let removed = self.removed().get(before.removed().len()..).unwrap_or_default();
        let ids = |nodes: &[NodeId]| nodes.iter().map(ToString::to_string).collect();
        let is_news = !networks.is_empty() || !removed.is_empty() || self.down != before.down;
        is_news.then(|| pb::Roster { networks, down: ids(&self.down), removed: ids(removed) })
    }
}

/// A task's addresses on one of its networks. `ingress` is the one that it has no attachment to.
pub fn addrs(task: &Task, network: &NetworkId) -> Vec<IpAddr> {
    let Some(allocation) = &task.allocation else { return Vec::new() };
    match allocation.attachments.iter().find(|attachment| attachment.network == *network) {
        Some(attachment) => attachment.addrs.iter().map(|addr| addr.addr).collect(),
        None => allocation.ingress_addrs.clone(),
    }
}

fn holder(task: &Task, network: &NetworkId) -> pb::Holder {
    pb::Holder {
        task_id: task.id.to_string(),
        node_id: task.node_id.as_ref().map(ToString::to_string).unwrap_or_default(),
        addrs: addrs(task, network).iter().map(ToString::to_string).collect(),
        running: task.status.state == TaskState::Running,
    }
}

/// Walks both lists at once. Nearly all tasks are the same objects, which costs one comparison of pointers each.
fn changes(network: &NetworkId, mut before: &[Arc<Task>], mut after: &[Arc<Task>]) -> pb::NetworkRoster {
    let mut changes = pb::NetworkRoster { network_id: network.to_string(), ..Default::default() };
    loop {
        let order = match (before.first(), after.first()) {
            (None, None) => return changes,
            (Some(old), Some(new)) if Arc::ptr_eq(old, new) => {
                (before, after) = (&before[1..], &after[1..]);
                continue;
            }
            (Some(old), Some(new)) => old.id.cmp(&new.id),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
        };
        let old = if order.is_le() { before.split_off_first() } else { None };
        let new = if order.is_ge() { after.split_off_first() } else { None };
        match (old, new.map(|task| holder(task, network))) {
            (Some(old), None) => changes.ended.push(old.id.to_string()),
            (old, new) if old.map(|task| holder(task, network)) != new => changes.holders.extend(new),
            _ => {}
        }
    }
}
