//! Slots that no node has room for, through no fault of the update: there are more replicas than fit, or nodes are away. Their
//! new task would count towards `parallelism` for ever, and the tasks that do run would never be replaced.

use proto::model::{ConditionCode, Task, TaskState, UpdateOrder, UpdateStatus};

use super::{
    Pass,
    slot::{self, Slot},
};
use crate::scheduler;

/// Whether `task` finds no node, in a slot where nothing has run since the update began.
pub(super) fn is_vacant(pass: &Pass<'_>, slot: &Slot<'_>, task: &Task, status: &UpdateStatus) -> bool {
    let has_no_node =
        task.obstacle().is_some_and(|obstacle| obstacle.kind.code() == ConditionCode::NoSuitableNode);
    let has_served = |old: &&Task| {
        let has_stopped = old.status.state.is_terminal() && old.ended_at >= status.started_at;
        old.has_run() && (has_stopped || slot::is_holding(old, pass.state))
    };
    slot::is_stuck(task) && has_no_node && !slot.tasks.iter().any(has_served)
}

/// Keeps the slots that lose nothing by an update that may be what no node fits: those without a running task, and those whose next
/// task would get a node. The history cannot tell that, since it may be too short.
pub(super) fn retain_replaceable(pass: &mut Pass<'_>, slots: &mut Vec<&Slot<'_>>, order: UpdateOrder) {
    let desired = if order == UpdateOrder::StopFirst { TaskState::Accepted } else { TaskState::Running };
    let serving = slots.iter().filter(|slot| slot.running().is_some());
    let drafts: Vec<Task> = serving.map(|slot| pass.draft(&slot.key, desired, pass.now)).collect();
    let refused = scheduler::unplaceable(pass.state, &drafts.iter().collect::<Vec<_>>(), pass.now);
    let refused: Vec<_> =
        drafts.iter().filter(|task| refused.contains_key(&task.id)).map(slot::Key::of).collect();
    slots.retain(|slot| !refused.contains(&slot.key));
}
