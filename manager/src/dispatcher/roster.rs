//! The roster: which tasks hold addresses on a node's networks, and which nodes exist, are down or removed. Nodes believe no
//! gossip that contradicts it. Pure.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use persistent::{Change, OrdMap};
use proto::{
    model::{
        Cluster, EndpointDigest, Level, NetworkId, NodeId, NodeState, Task, TaskId, TaskState,
        endpoint_digest, members_digest,
    },
    pb,
};

use super::{session::gossip_addr, view::Concerned};
use crate::store::{change::Edit, state::State};

/// Beyond so many members, a new one wakes nobody. It greets all others itself, and their next message lists it.
const ANNOUNCED_MEMBERS: usize = 64;

/// From this level on, a node's records say which roster they follow from. Those of earlier releases are only believed once the
/// roster has their task, so it must not be late for them.
const FENCED_RECORDS: Level = Level::HANDOVER;

/// What the roster says of a task on one network.
#[derive(PartialEq, Eq)]
struct Holder {
    node: Option<NodeId>,
    addrs: Vec<IpAddr>,
    is_running: bool,
}

/// The tasks on one network.
type Holders = OrdMap<TaskId, Arc<Holder>>;

/// The roster of some networks.
#[derive(Clone, Default)]
pub struct Roster {
    networks: BTreeMap<NetworkId, Holders>,
    /// Ordered by id.
    members: Arc<Vec<(NodeId, SocketAddr)>>,
    members_digest: u64,
    down: Arc<Vec<NodeId>>,
    /// Has the removed nodes, a list that only grows.
    cluster: Option<Arc<Cluster>>,
}

/// The networks on which a task holds addresses.
fn held<'a>(task: &'a Task, state: &'a State) -> impl Iterator<Item = &'a NetworkId> {
    let holds = (TaskState::Assigned..=TaskState::Running).contains(&task.status.state);
    task.allocation.iter().filter(move |_| holds).flat_map(|allocation| {
        let mesh = state.ingress_network().filter(|_| !allocation.ingress_addrs.is_empty());
        allocation.attachments.iter().map(|a| &a.network).chain(mesh.map(|network| &network.id))
    })
}

/// Replaces `shared` if its value differs, and says so.
fn replace<T: PartialEq>(shared: &mut Arc<T>, value: T) -> bool {
    let differs = **shared != value;
    if differs {
        *shared = Arc::new(value);
    }
    differs
}

impl Roster {
    /// The roster of all networks after these edits, which lead from one state to the other. Adds who has to hear of it.
    pub fn following(
        &self,
        [before, state]: [&State; 2],
        tasks: &[Edit<Task>],
        have_nodes_changed: bool,
        concerned: &mut Concerned,
    ) -> Self {
        let mut next = Self { cluster: state.cluster.clone(), ..self.clone() };
        for Edit { old, new } in tasks {
            let Some(task) = new.as_ref().or(old.as_ref()) else { continue };
            let was: Vec<&NetworkId> = old.iter().flat_map(|task| held(task, before)).collect();
            let is: Vec<&NetworkId> = new.iter().flat_map(|task| held(task, state)).collect();
            let level = task.node_id.as_ref().and_then(|node| state.nodes.get(node)?.level());
            let is_unfenced = level.is_some_and(|level| level < FENCED_RECORDS);
            let audience = if is_unfenced { &mut concerned.soon } else { &mut concerned.eventually };
            for network in was.iter().chain(&is).copied() {
                let holder = is.contains(&network).then(|| Arc::new(Holder::of(task, network)));
                let holders = next.networks.entry(network.clone()).or_default();
                if holders.get(&task.id) != holder.as_ref() {
                    persistent::assign(holders, &task.id, holder);
                    audience.networks.insert(network.clone());
                }
            }
        }
        next.networks.retain(|_, holders| !holders.is_empty());
        let audience = &mut concerned.soon;
        if have_nodes_changed {
            let down = state.nodes.values().filter(|node| node.status.state == NodeState::Down);
            let members = state.nodes.values().filter_map(|node| Some((node.id.clone(), gossip_addr(node)?)));
            audience.is_everybody |= replace(&mut next.down, down.map(|node| node.id.clone()).collect());
            let is_news = replace(&mut next.members, members.collect());
            audience.is_everybody |= is_news && next.members.len() <= ANNOUNCED_MEMBERS;
            if is_news {
                next.members_digest = members_digest(next.members.iter().map(|(node, addr)| (node, addr)));
            }
        }
        next
    }

    /// The digest of a network's running endpoints, for nodes that know no rosters.
    pub fn digest_of(&self, network: &NetworkId) -> EndpointDigest {
        let running =
            self.networks.get(network).into_iter().flatten().filter(|(_, holder)| holder.is_running);
        endpoint_digest(running.map(|(task, _)| task))
    }

    /// The part for a node on these networks.
    pub fn on<'a>(&self, networks: impl Iterator<Item = &'a NetworkId>) -> Self {
        let networks = networks.filter_map(|id| Some((id.clone(), self.networks.get(id)?.clone())));
        let (members, down, cluster) = (self.members.clone(), self.down.clone(), self.cluster.clone());
        Self { networks: networks.collect(), members, members_digest: self.members_digest, down, cluster }
    }

    /// The tasks on a network.
    pub fn tasks(&self, network: &NetworkId) -> impl Iterator<Item = &TaskId> {
        self.networks.get(network).into_iter().flat_map(Holders::keys)
    }

    /// The nodes of those tasks.
    pub fn nodes(&self, network: &NetworkId) -> impl Iterator<Item = &NodeId> {
        self.networks.get(network).into_iter().flat_map(Holders::values).flat_map(|holder| &holder.node)
    }

    fn removed(&self) -> &[NodeId] {
        self.cluster.as_ref().map_or(&[], |cluster| &cluster.removed_nodes)
    }

    /// The complete roster, without the members if they have the digest that the node knows. They are most of a new session's cost.
    pub fn complete(&self, known: Option<u64>) -> pb::Roster {
        let same_members = known == Some(self.members_digest);
        let members = if same_members { self.members.clone() } else { Arc::default() };
        let rest = self.since(&Self { members, ..Self::default() }, self.networks.keys());
        pb::Roster { same_members, ..rest.unwrap_or_default() }
    }

    /// The changes since `before`, on these networks; none if there are none.
    pub fn since<'a>(
        &self,
        before: &Self,
        networks: impl Iterator<Item = &'a NetworkId>,
    ) -> Option<pb::Roster> {
        let none = Holders::new();
        let networks = networks.map(|id| {
            changes(id, before.networks.get(id).unwrap_or(&none), self.networks.get(id).unwrap_or(&none))
        });
        let networks: Vec<_> = networks.filter(|n| !n.holders.is_empty() || !n.ended.is_empty()).collect();
        let removed = self.removed().get(before.removed().len()..).unwrap_or_default();
        let ids = |nodes: &[NodeId]| nodes.iter().map(ToString::to_string).collect();
        let members = self.members_since(before);
        let is_news =
            !networks.is_empty() || !removed.is_empty() || !members.is_empty() || self.down != before.down;
        is_news.then(|| pb::Roster {
            networks,
            members,
            down: ids(&self.down),
            removed: ids(removed),
            same_members: false,
        })
    }

    fn members_since(&self, before: &Self) -> Vec<pb::Member> {
        if Arc::ptr_eq(&self.members, &before.members) {
            return Vec::new();
        }
        let mut known = before.members.iter().peekable();
        let new = self.members.iter().filter(|member| {
            while known.next_if(|old| old < member).is_some() {}
            known.next_if_eq(member).is_none()
        });
        new.map(|(node, addr)| pb::Member { node_id: node.to_string(), gossip_addr: addr.to_string() })
            .collect()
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

impl Holder {
    fn of(task: &Task, network: &NetworkId) -> Self {
        let is_running = task.status.state == TaskState::Running;
        Self { node: task.node_id.clone(), addrs: addrs(task, network), is_running }
    }

    fn to_message(&self, task: &TaskId) -> pb::Holder {
        pb::Holder {
            task_id: task.to_string(),
            node_id: self.node.as_ref().map(ToString::to_string).unwrap_or_default(),
            addrs: self.addrs.iter().map(ToString::to_string).collect(),
            running: self.is_running,
        }
    }
}

fn changes(network: &NetworkId, before: &Holders, after: &Holders) -> pb::NetworkRoster {
    let mut changes = pb::NetworkRoster { network_id: network.to_string(), ..Default::default() };
    for Change { key: task, new, .. } in persistent::changes(before, after) {
        match new {
            Some(holder) => changes.holders.push(holder.to_message(task)),
            None => changes.ended.push(task.to_string()),
        }
    }
    changes
}
