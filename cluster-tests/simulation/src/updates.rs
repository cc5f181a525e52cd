//! Invariant 22: an update that is called completed has left no old task running, and with stop-first a new task does not start
//! beside the one that it replaces.

use std::collections::BTreeSet;

use manager::store::State;
use proto::model::{Node, NodeState, Service, Task, TaskId, TaskState, UpdateState};

use crate::{invariants::Broken, users::MISSING_IMAGE};

/// What earlier states have shown.
#[derive(Default)]
pub struct Updates {
    revision: u64,
    /// The tasks that had a node and were told to run in the last state.
    released: BTreeSet<TaskId>,
    /// The tasks that had not been told to run yet when their predecessor's node was last seen down. A decision from that time may
    /// be committed after the node's return, and then only the node can keep the two apart.
    undecided: BTreeSet<TaskId>,
}

impl Updates {
    /// Checks a state.
    ///
    /// # Errors
    /// An update's status is false, or a slot has two tasks.
    pub fn look(&mut self, state: &State) -> Result<(), Broken> {
        state.services.values().try_for_each(|service| check_status(service, state))?;
        if state.revision.0 <= self.revision {
            return Ok(());
        }
        self.revision = state.revision.0;
        for task in state.tasks.values().filter(|task| task.status.state < TaskState::Assigned) {
            if !predecessors(task, state)
                .any(|old| node(old, state).is_some_and(|node| node.status.state == NodeState::Down))
            {
                continue;
            }
            if task.desired < TaskState::Running {
                self.undecided.insert(task.id.clone());
            } else {
                self.undecided.remove(&task.id);
            }
        }
        let placed = || state.tasks.values().filter(|task| task.status.state >= TaskState::Assigned);
        let released = || placed().filter(|task| task.desired == TaskState::Running);
        for task in
            released().filter(|task| !self.released.contains(&task.id) && !self.undecided.contains(&task.id))
        {
            if let Some(old) = running_predecessor(task, state) {
                return Err(format!(
                    "two tasks in a slot (invariant 22): {} beside {}",
                    task.name(),
                    old.name()
                ));
            }
        }
        self.released = released().map(|task| task.id.clone()).collect();
        Ok(())
    }
}

fn check_status(service: &Service, state: &State) -> Result<(), Broken> {
    let is_completed =
        service.update_status.as_ref().is_some_and(|status| status.state == UpdateState::Completed);
    let mut tasks = state.tasks_by_service(&service.id).filter(|task| task.desired == TaskState::Running);
    let is_mistyped = service.spec.task.container.image == MISSING_IMAGE;
    match tasks
        .find(|task| task.spec.container.image != MISSING_IMAGE)
        .filter(|_| is_completed && is_mistyped)
    {
        Some(old) => {
            Err(format!("an update is not completed (invariant 22): {} has the old image", old.name()))
        }
        None => Ok(()),
    }
}

/// The tasks of the same slot that were told to stop, and still run. Only services with a volume are checked, since none of them
/// ever starts first.
fn predecessors<'a>(task: &'a Task, state: &'a State) -> impl Iterator<Item = &'a Task> {
    let service = state.services.get(&task.service_id).filter(|s| s.spec.follows_volumes() == Some(true));
    let all = service.into_iter().flat_map(|service| state.tasks_by_service(&service.id));
    all.map(|old| &**old).filter(|old| {
        old.slot_id() == task.slot_id()
            && old.desired > TaskState::Running
            && old.status.state == TaskState::Running
    })
}

/// One of them whose node is up. That its node was down meanwhile excuses it, unless that is back and has the new task.
fn running_predecessor<'a>(task: &'a Task, state: &'a State) -> Option<&'a Task> {
    predecessors(task, state).find(|old| {
        node(old, state).is_some_and(|node| {
            let has_stayed = node.meta.version < task.meta.created_in;
            node.status.state == NodeState::Ready && (has_stayed || old.node_id == task.node_id)
        })
    })
}

fn node<'a>(task: &Task, state: &'a State) -> Option<&'a Node> {
    state.nodes.get(task.node_id.as_ref()?).map(|node| &**node)
}
