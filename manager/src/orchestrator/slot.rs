//! Slots: the places of a service, each with its current and former tasks.

use std::collections::BTreeMap;

use proto::model::{Availability, Config, NodeId, NodeState, Secret, Task, TaskState};

use super::{Pass, eviction::is_leaving, rolling};
use crate::{
    scheduler::constraint,
    store::{apply::file::missing, state::State},
};

/// Identifies a slot.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    /// A number from 1, for replicated services and jobs.
    Slot(u64),
    /// A node, for global services and jobs.
    Node(NodeId),
}

impl Key {
    pub fn of(task: &Task) -> Self {
        match (task.slot, &task.node_id) {
            (0, Some(node)) => Self::Node(node.clone()),
            (slot, _) => Self::Slot(slot),
        }
    }
}

/// A slot of a service with its tasks.
#[derive(Debug, Clone)]
pub(super) struct Slot<'a> {
    pub key: Key,
    /// Newest first.
    pub tasks: Vec<&'a Task>,
}

impl<'a> Slot<'a> {
    /// Tasks that should run, according to their desired state.
    pub fn live(&self) -> impl Iterator<Item = &'a Task> + Clone + '_ {
        self.tasks.iter().copied().filter(|t| is_live(t))
    }

    pub fn has_live(&self) -> bool {
        self.live().next().is_some()
    }

    /// The task that runs, among those that should.
    pub fn running(&self) -> Option<&'a Task> {
        self.live().find(|t| t.status.state == TaskState::Running)
    }

    /// The task that is to stay: one of the current spec that need not move, a running one if there is any.
    pub fn keeper(&self, pass: &Pass<'_>) -> Option<&'a Task> {
        let staying = self.live().filter(|t| rolling::is_current(pass, t) && !is_leaving(t, pass.state));
        staying.max_by_key(|t| t.status.state == TaskState::Running)
    }
}

/// Groups a service's tasks by slot, ordered by key.
pub(super) fn group<'a>(tasks: impl Iterator<Item = &'a Task>) -> Vec<Slot<'a>> {
    let mut slots: BTreeMap<Key, Vec<&Task>> = BTreeMap::new();
    for task in tasks {
        slots.entry(Key::of(task)).or_default().push(task);
    }
    let newest_first = |(key, mut tasks): (Key, Vec<&'a Task>)| {
        tasks.sort_by(|a, b| (b.meta.created_in, &b.id).cmp(&(a.meta.created_in, &a.id)));
        Slot { key, tasks }
    };
    slots.into_iter().map(newest_first).collect()
}

/// Whether a task should run.
pub(super) fn is_live(task: &Task) -> bool {
    task.desired <= TaskState::Running
}

/// Whether a task is running, has ended, or has to be replaced for no fault of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TaskCondition {
    /// Starting or running.
    Running,
    /// Ended; the restart policy decides what follows.
    Ended,
    /// Its node is drained, or it is evicted.
    Leaving,
    /// Cannot stay on its node, which is lost or no longer satisfies the task's constraints. Or it can never start.
    Misplaced,
}

pub(super) fn condition_of(task: &Task, state: &State) -> TaskCondition {
    if task.status.state == TaskState::Orphaned {
        return TaskCondition::Misplaced;
    }
    if task.status.state.is_terminal() {
        return TaskCondition::Ended;
    }
    if has_lost_files(task, state) {
        return TaskCondition::Misplaced;
    }
    let Some(id) = &task.node_id else { return TaskCondition::Running };
    let Some(node) = state.nodes.get(id).filter(|_| !is_node_gone(id, state)) else {
        return TaskCondition::Misplaced;
    };
    match node.spec.availability {
        Availability::Active if !constraint::all_match(&task.spec.placement.constraints, node) => {
            TaskCondition::Misplaced
        }
        _ if is_leaving(task, state) => TaskCondition::Leaving,
        _ => TaskCondition::Running,
    }
}

/// Whether a task still needs a secret or config that was removed. Only the service's current spec prevents a removal, so this
/// happens to tasks of an earlier one. Their node would wait for ever.
fn has_lost_files(task: &Task, state: &State) -> bool {
    let spec = &task.spec.container;
    task.status.state < TaskState::Ready
        && (missing::<Secret>(state, spec).is_some() || missing::<Config>(state, spec).is_some())
}

/// Whether a node was removed, is down, or has left.
pub(super) fn is_node_gone(id: &NodeId, state: &State) -> bool {
    state.nodes.get(id).is_none_or(|n| matches!(n.status.state, NodeState::Down | NodeState::Disconnected))
}

/// Whether a node was removed or is down. One that has left may still be stopping its tasks.
pub(super) fn is_node_down(id: &NodeId, state: &State) -> bool {
    state.nodes.get(id).is_none_or(|n| n.status.state == NodeState::Down)
}

/// Whether a task never got a node.
pub(super) fn is_unplaced(task: &Task) -> bool {
    task.status.state < TaskState::Assigned
}

/// Whether the allocator or the scheduler has given up on a wanted task, for now.
pub(super) fn is_stuck(task: &Task) -> bool {
    is_live(task) && is_unplaced(task) && task.obstacle().is_some()
}

/// Whether a task may still run on its node: placed, not ended, and the node not lost.
pub(super) fn is_holding(task: &Task, state: &State) -> bool {
    let there = task.node_id.as_ref().is_some_and(|id| !is_node_gone(id, state));
    there && !is_unplaced(task) && !task.status.state.is_terminal()
}
