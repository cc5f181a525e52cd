//! Where the data of a slot is. A local volume stays on its node, and a task elsewhere gets an empty one of the same name.
//!
//! Nodes report their volumes. Several may have one of that name, so the slot's claim decides (`claims`), and without one
//! its last run, or a task that may have run without the managers' knowing.

use std::collections::{BTreeMap, BTreeSet};

use proto::{
    model::{Condition, ConditionCode, Millis, Node, NodeId, NodeState, Service, Task, TaskState, Timestamp},
    template::Context,
};

use super::NodeInfo;
use crate::{api::validate::node::label, store::state::State};

/// The most tasks that a service's condition names.
const NAMED: usize = 5;
/// How long after a node's report of a task its list of volumes may still lack that task's.
const MAX_LIST_LAG: Millis = Millis::secs(5);

/// Whether the scheduler has to know where this task's slot ran before.
pub(super) fn matter(task: &Task) -> bool {
    task.slot != 0 && task.spec.container.mounts.iter().any(|mount| mount.is_local_data())
}

/// The names of a task's local volumes. They are the same on every node.
pub fn names(task: &Task, state: &State) -> Vec<String> {
    let expanded = |source: &str| {
        let labels = state.services.get(&task.service_id)?.spec.labels.clone();
        Context::of(task, state.nodes.values().next()?, labels).expand(source).ok()
    };
    let mounts = task.spec.container.mounts.iter().filter(|mount| mount.is_local_data());
    mounts
        .filter_map(|m| if m.source.contains("{{") { expanded(&m.source) } else { Some(m.source.clone()) })
        .collect()
}

pub fn has(node: &Node, name: &str) -> bool {
    node.volumes.as_ref().is_some_and(|volumes| volumes.contains(name))
}

/// The node of `old`, and those of the volumes of `new` that are there.
fn kept<'a>(old: &Task, new: &Task, state: &'a State) -> Option<(&'a Node, Vec<String>)> {
    let node = state.nodes.get(old.node_id.as_ref()?)?;
    // A node's list may be missing, or a moment behind.
    let is_presumed = node.volumes.is_none() || !old.status.state.is_terminal();
    let mut volumes = names(old, state);
    let wanted = names(new, state);
    volumes.retain(|name| wanted.contains(name) && (is_presumed || has(node, name)));
    (!volumes.is_empty()).then_some((node, volumes))
}

/// The same, if `new` is to run on another node, and its service does not put up with that.
pub fn left<'a>(old: &Task, new: &Task, to: &NodeId, state: &'a State) -> Option<(&'a Node, Vec<String>)> {
    let service = state.services.get(&new.service_id)?;
    kept(old, new, state).filter(|(node, _)| minds(service) && node.id != *to)
}

fn minds(service: &Service) -> bool {
    service.spec.follows_volumes() != Some(false) && !service.spec.mode.is_job()
}

/// The condition of a service whose current tasks have moved away from their data.
pub fn left_behind(state: &State, service: &Service) -> Option<Condition> {
    let mounts = &service.spec.task.container.mounts;
    if service.spec.follows_volumes() == Some(false) || !mounts.iter().any(|mount| mount.is_local_data()) {
        return None;
    }
    let live = state.tasks_by_service(&service.id).filter(|task| task.desired <= TaskState::Running);
    let mut own =
        live.flat_map(|t| &t.conditions).filter(|c| c.kind.code() == ConditionCode::VolumeLeftBehind);
    let mut all = own.next()?.clone();
    own.take(NAMED - 1).for_each(|other| all.message += &format!("; {}", other.message));
    Some(all)
}

/// The nodes to which a task is tied.
pub(super) struct Tie {
    pub nodes: BTreeSet<NodeId>,
    /// `volume db is on host2`.
    pub reason: String,
    /// When it ends, unless the node reports the volumes.
    pub until: Option<Timestamp>,
}

/// Whether a task was given to a node that has not rejected it.
pub fn may_have_started(task: &Task) -> bool {
    let state = task.status.state;
    task.node_id.is_some() && state >= TaskState::Assigned && state != TaskState::Rejected
}

/// Whether a task has a node that has not said how it ended, and still may.
fn is_end_unreported(task: &Task, state: &State) -> bool {
    let Some(node) = task.node_id.as_ref().and_then(|id| state.nodes.get(id)) else { return false };
    match task.status.state {
        TaskState::Orphaned => node.status.state == NodeState::Down,
        other => !other.is_terminal(),
    }
}

/// When its node's list shows the volumes of a task that has ended.
fn listed_by(task: &Task) -> Timestamp {
    let reported_at = if task.has_run() { task.running_at } else { task.ended_at };
    reported_at.after(MAX_LIST_LAG)
}

/// The last task that has run in each numbered slot of a service.
pub(super) fn last_runs<'a>(state: &'a State, service: &Service) -> BTreeMap<u64, &'a Task> {
    let tasks = state.tasks_by_service(&service.id).map(|task| &**task);
    let mut ran: Vec<&Task> = tasks.filter(|task| task.slot != 0 && task.has_run()).collect();
    ran.sort_by_key(|task| task.meta.created_in);
    ran.into_iter().map(|task| (task.slot, task)).collect()
}

/// Where the slots of a service have their data.
pub(super) struct Homes<'a> {
    state: &'a State,
    service: &'a Service,
    /// By slot and volume.
    claims: BTreeMap<(u64, &'a str), &'a Node>,
    last_runs: BTreeMap<u64, &'a Task>,
    /// By slot, the last task whose volumes its node may have without having said so.
    unlisted: BTreeMap<u64, &'a Task>,
}

impl<'a> Homes<'a> {
    pub fn of(state: &'a State, service: &'a Service, now: Timestamp) -> Self {
        let mut claims = BTreeMap::new();
        for node in state.nodes.values() {
            let own = node.claims.iter().filter(|c| c.service == service.spec.name && has(node, &c.volume));
            claims.extend(own.map(|claim| ((claim.slot, claim.volume.as_str()), &**node)));
        }
        let mut unlisted: Vec<&Task> = state.tasks_by_service(&service.id).map(|task| &**task).collect();
        unlisted.retain(|task| {
            may_have_started(task) && (is_end_unreported(task, state) || now < listed_by(task))
        });
        unlisted.sort_by_key(|task| task.meta.created_in);
        let unlisted = unlisted.into_iter().map(|task| (task.slot, task)).collect();
        Self { state, service, claims, last_runs: last_runs(state, service), unlisted }
    }

    /// The node with the data of the task's slot, and the volumes there.
    fn home(&self, task: &Task) -> Option<(&'a Node, Vec<String>)> {
        let mut volumes = names(task, self.state);
        let Some(node) = volumes.iter().find_map(|name| self.claims.get(&(task.slot, name.as_str()))) else {
            return kept(self.last_runs.get(&task.slot)?, task, self.state);
        };
        let node = self.state.nodes.get(&node.id)?;
        volumes.retain(|name| has(node, name));
        Some((node, volumes))
    }

    /// Where the task has to run if its service follows its volumes; none if its slot has no data yet.
    pub fn tie(&self, task: &Task, nodes: &[NodeInfo]) -> Option<Tie> {
        self.service.spec.follows_volumes().filter(|follows| *follows)?;
        let home = self.home(task).map(|(node, volumes)| (vec![node], volumes));
        if home.is_none()
            && let Some(tie) = self.presumed_tie(task)
        {
            return Some(tie);
        }
        let (holders, volumes) = home.or_else(|| self.holders(task, nodes))?;
        let names: Vec<&str> = holders.iter().take(NAMED).map(|node| label(node)).collect();
        let reason = format!("volume {} is on {}", volumes.join(", "), names.join(", "));
        Some(Tie { nodes: holders.iter().map(|node| node.id.clone()).collect(), reason, until: None })
    }

    /// A node that is cut off just after it got the slot's first task runs that task, and cannot report it.
    fn presumed_tie(&self, task: &Task) -> Option<Tie> {
        let old = self.unlisted.get(&task.slot)?;
        let node = self.state.nodes.get(old.node_id.as_ref()?)?;
        let (mut volumes, wanted) = (names(old, self.state), names(task, self.state));
        volumes.retain(|name| wanted.contains(name));
        (!volumes.is_empty()).then(|| Tie {
            nodes: [node.id.clone()].into(),
            reason: format!("volume {} may be on {}", volumes.join(", "), label(node)),
            until: (!is_end_unreported(old, self.state)).then(|| listed_by(old)),
        })
    }

    /// For a slot without a past: the nodes that have most of its volumes, unless these are another slot's.
    fn holders<'n>(&self, task: &Task, nodes: &'n [NodeInfo]) -> Option<(Vec<&'n Node>, Vec<String>)> {
        let mut volumes = names(task, self.state);
        let mut mounts = task.spec.container.mounts.iter();
        let is_per_slot = mounts.any(|mount| mount.is_local_data() && mount.source.contains(".Task.Slot"));
        if is_per_slot {
            let other_slots = names(&Task { slot: task.slot + 1, ..task.clone() }, self.state);
            volumes.retain(|name| !other_slots.contains(name));
        }
        let others = self.last_runs.values().filter(|other| other.slot != task.slot);
        let homes: BTreeSet<&NodeId> = others.filter_map(|other| other.node_id.as_ref()).collect();
        let is_taken = |info: &NodeInfo| homes.contains(&info.node.id) || info.tasks_of(&task.service_id) > 0;
        let free = || nodes.iter().filter(|info| is_per_slot || !is_taken(info)).map(|info| &*info.node);
        let count = |node: &Node| volumes.iter().filter(|name| has(node, name)).count();
        let most = free().map(count).max().filter(|most| *most > 0)?;
        let holders: Vec<&Node> = free().filter(|node| count(node) == most).collect();
        volumes.retain(|name| holders.iter().any(|node| has(node, name)));
        Some((holders, volumes))
    }

    /// The message for a task that is placed away from its slot's data.
    pub fn warning(&self, task: &Task, to: &Node) -> Option<String> {
        let (from, volumes) = self.home(task).filter(|(node, _)| node.id != to.id && minds(self.service))?;
        let (name, slot, volumes) = (&task.service_name, task.slot, volumes.join(", "));
        Some(format!(
            "{name}.{slot} has moved to {}, and the data of volume {volumes} is on {}",
            label(to),
            label(from)
        ))
    }
}
