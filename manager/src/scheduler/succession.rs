//! Tasks that still run, but whose replacement is decided. Counting them like the others would keep a successor from its
//! predecessor's node, and spread a service by where it is no longer going to be.

use std::collections::{HashMap, HashSet};

use proto::model::{NodeId, SlotId, Task, TaskId, TaskState};

use crate::store::state::State;

/// What becomes of a task's share of its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    /// The task keeps it.
    Stays,
    /// It is free once the task has ended.
    Leaves,
    /// A successor on the same node has it, and is counted instead.
    Inherited,
}

/// The tasks that have a successor.
#[derive(Default)]
pub(super) struct Successions<'a> {
    predecessors: HashMap<SlotId<'a>, Vec<&'a Task>>,
    fates: HashMap<&'a TaskId, Fate>,
}

impl<'a> Successions<'a> {
    pub fn of(state: &'a State) -> Self {
        let open = || state.tasks.values().filter(|task| !task.status.state.is_terminal());
        let successors: Vec<_> = open().filter(|task| task.is_successor()).collect();
        let mut all = Self::default();
        // A task that starts first inherits nothing, but the one beside it will not stay.
        let starting = open().filter(|task| task.desired <= TaskState::Running && !task.has_run());
        let replaced: HashSet<_> =
            starting.filter(|task| !task.is_successor()).map(|task| task.slot_id()).collect();
        let leaving = open().filter(|task| task.has_run() && replaced.contains(&task.slot_id()));
        all.fates.extend(leaving.map(|task| (&task.id, Fate::Leaves)));
        if successors.is_empty() {
            return all;
        }
        all.predecessors.extend(successors.iter().map(|task| (task.slot_id(), Vec::new())));
        for task in open().filter(|task| !task.is_successor() && task.status.state >= TaskState::Assigned) {
            all.predecessors.entry(task.slot_id()).and_modify(|tasks| tasks.push(task));
        }
        for task in successors.into_iter().filter(|task| task.status.state >= TaskState::Assigned) {
            all.decide(task, |node| task.node_id.as_ref() == Some(node));
        }
        all
    }

    /// Says on which nodes `successor` inherits. Returns those of its predecessors, which have to be counted again.
    pub fn decide(&mut self, successor: &'a Task, inherits_on: impl Fn(&NodeId) -> bool) -> Vec<&'a NodeId> {
        let predecessors = self.predecessors.get(&successor.slot_id()).filter(|_| successor.is_successor());
        let decide = |task: &&'a Task| {
            let node = task.node_id.as_ref()?;
            self.fates.insert(&task.id, if inherits_on(node) { Fate::Inherited } else { Fate::Leaves });
            Some(node)
        };
        predecessors.into_iter().flatten().filter_map(decide).collect()
    }

    pub fn fate(&self, task: &Task) -> Fate {
        let own = if task.is_evicted() { Fate::Leaves } else { Fate::Stays };
        self.fates.get(&task.id).copied().unwrap_or(own)
    }
}
