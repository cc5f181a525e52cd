//! Replaces the tasks of slots whose volumes move. Each gets a successor that is bound to the target, and
//! that starts by the usual rules once the volumes are there.

use proto::model::{MovePhase, Task, TaskState, VolumeMove};

use super::{Pass, rolling, slot::Slot};
use crate::store::command::Command;

/// Returns whether a move has taken care of the slot, in which case nothing else happens to it in this pass.
pub(super) fn tend(pass: &mut Pass<'_>, slot: &Slot<'_>) -> bool {
    let state = pass.state;
    let holder = slot.tasks.first().and_then(|task| state.volume_moves.values().find(|m| m.holds(task)));
    let Some(moving) = holder else { return false };
    let (successors, old): (Vec<&Task>, Vec<&Task>) =
        slot.live().partition(|task| task.node_id.as_ref() == Some(&moving.to));
    match moving.phase {
        MovePhase::Moved => false,
        MovePhase::Copying | MovePhase::Aborted => {
            successors.iter().for_each(|task| pass.desire(task, TaskState::Shutdown));
            !successors.is_empty()
        }
        MovePhase::Preparing | MovePhase::CatchingUp => {
            provide_successor(pass, slot, moving, &successors);
            true
        }
        MovePhase::Finishing | MovePhase::Switching => {
            provide_successor(pass, slot, moving, &successors);
            old.iter().for_each(|task| pass.desire(task, TaskState::Shutdown));
            true
        }
    }
}

fn provide_successor(pass: &mut Pass<'_>, slot: &Slot<'_>, moving: &VolumeMove, successors: &[&Task]) {
    if !slot.has_live() || successors.iter().any(|task| rolling::is_current(pass, task)) {
        return;
    }
    successors.iter().for_each(|task| pass.desire(task, TaskState::Shutdown));
    let draft = pass.draft(&slot.key, TaskState::Accepted, pass.now);
    pass.plan.push(Command::CreateTask(Box::new(Task { node_id: Some(moving.to.clone()), ..draft })));
}
