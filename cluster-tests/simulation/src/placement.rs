//! Invariant 17: tasks get only what their node allows, and those that follow their volumes stay with them.

use std::collections::BTreeMap;

use manager::{backup::stragglers, store::State};
use proto::model::{MovePhase, Node, Task, TaskId, TaskState, VolumeMove};

use crate::invariants::Broken;

/// The tasks that were seen to have run.
#[derive(Default)]
pub struct Placements {
    /// With the first revision that is known to say so.
    runs: BTreeMap<TaskId, u64>,
}

/// Whether the host of this number allows privileged tasks.
pub fn is_permissive(host: usize) -> bool {
    host.is_multiple_of(2)
}

impl Placements {
    /// Checks a state.
    ///
    /// # Errors
    /// A task is where it must not be.
    pub fn look(&mut self, state: &State) -> Result<(), Broken> {
        for task in state.tasks.values().filter(|task| task.has_run()) {
            self.runs.entry(task.id.clone()).or_insert(state.revision.0);
        }
        let is_placed =
            |task: &&Task| (TaskState::Assigned..=TaskState::Running).contains(&task.status.state);
        for task in state.tasks.values().map(|task| &**task).filter(is_placed) {
            let Some(node) = task.node_id.as_ref().and_then(|id| state.nodes.get(id)) else { continue };
            let is_allowed = node.description.as_ref().is_some_and(|node| node.grants.privileged);
            if task.spec.container.machine.privileged && !is_allowed {
                return Err(format!("a node is not asked (invariant 17): {} on {}", task.name(), node.id));
            }
            if let Some(last) = self.home(task, state).filter(|last| last.node_id != task.node_id) {
                return Err(format!(
                    "a task has left its data (invariant 17): {} after {}",
                    task.name(),
                    last.name()
                ));
            }
        }
        Ok(())
    }

    /// The earlier task whose node the scheduler must have known to have this one's data.
    fn home<'a>(&self, task: &Task, state: &'a State) -> Option<&'a Task> {
        state
            .services
            .get(&task.service_id)
            .filter(|service| service.spec.follows_volumes() == Some(true))?;
        let is_earlier =
            |old: &&Task| old.slot_id() == task.slot_id() && old.meta.created_in < task.meta.created_in;
        let earlier = state.tasks.values().map(|old| &**old).filter(is_earlier);
        let last = earlier.filter(|old| old.has_run()).max_by_key(|old| old.meta.created_in)?;
        let node = state.nodes.get(last.node_id.as_ref()?)?;
        // A restored state knows nothing of the moves since its backup.
        let has_data =
            |node: &Node| node.volumes.as_ref().is_some_and(|all| all.contains(&task.service_name));
        let is_restored = state.cluster.as_ref()?.epoch != 0;
        if is_restored && !has_data(node) && has_data(state.nodes.get(task.node_id.as_ref()?)?) {
            return None;
        }
        // Nor of the nodes that have joined since, one of which may have got the volume.
        let is_elsewhere = node.volumes.is_some()
            && !state.nodes.values().any(|node| has_data(node) || stragglers::is_awaited(node));
        if is_restored && is_elsewhere {
            return None;
        }
        // A successor only gets its image on the target of a move, until the volume has arrived.
        let is_excused = |moving: &VolumeMove| {
            moving.from == node.id
                && moving.scope.volumes.contains(&task.service_name)
                && (moving.phase == MovePhase::Moved
                    || task.is_successor()
                    || task.desired > TaskState::Running)
        };
        if state.volume_moves.values().any(|moving| is_excused(moving)) {
            return None;
        }
        (*self.runs.get(&last.id)? < task.meta.created_in.0).then_some(last)
    }
}
