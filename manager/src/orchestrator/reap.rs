//! Deletes tasks that are no longer needed.

use std::{collections::HashSet, sync::Arc};

use proto::model::{Service, Task, TaskState, Timestamp};

use super::{
    Agenda, rolling,
    slot::{self, Slot},
};
use crate::{
    control_loop::Plan,
    scheduler::volumes,
    store::{command::Command, state::State},
};

/// Deletes tasks that were to be removed and have ended, tasks that never got a node and are no longer wanted, and history
/// beyond the cluster's limit.
pub fn plan(state: &State, now: Timestamp) -> Plan {
    plan_by(&mut Agenda::default(), state, now)
}

/// The same, for a loop.
pub fn plan_by(agenda: &mut Agenda, state: &State, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let Some(cluster) = &state.cluster else { return plan };
    let services: HashSet<_> = state.services.iter().map(|(id, _)| id).collect();
    for task in state.tasks.values() {
        if task.attached_container.is_some() {
            // Only its node ends such a task.
            if task.status.state.is_terminal()
                || task.node_id.as_ref().is_none_or(|id| state.nodes.get(id).is_none())
            {
                plan.push(Command::RemoveTask(task.id.clone()));
            }
        } else if !services.contains(&task.service_id) && task.desired < TaskState::Remove {
            let (id, start_after) = (task.id.clone(), task.start_after);
            plan.push(Command::SetTaskDesired { id, desired: TaskState::Remove, start_after });
        } else if is_to_go(task, state) {
            plan.push(Command::RemoveTask(task.id.clone()));
        }
    }
    let history = agenda.plan(state, now, |service| {
        // A negative limit keeps all.
        let Ok(history) = usize::try_from(cluster.spec.task_history_limit) else { return Plan::default() };
        let slots = slot::group(state.tasks_by_service(&service.id).map(Arc::as_ref));
        let tasks = slots.iter().flat_map(|slot| beyond(slot, limit(history, slot, service), service, state));
        Plan { commands: tasks.map(|task| Command::RemoveTask(task.id.clone())).collect(), next_at: None }
    });
    plan.commands.extend(history.commands);
    plan
}

fn is_to_go(task: &Task, state: &State) -> bool {
    let unwanted = task.desired == TaskState::Remove;
    let pointless = !slot::is_live(task) && slot::is_unplaced(task);
    pointless || (unwanted && is_over(task, state))
}

/// Whether a task has ended or its node is down. If that node comes back, its first assignments no longer contain the task,
/// and it stops it.
fn is_over(task: &Task, state: &State) -> bool {
    task.status.state.is_terminal()
        || slot::is_unplaced(task)
        || task.node_id.as_ref().is_none_or(|id| slot::is_node_down(id, state))
}

/// Number of tasks kept in a slot, including live ones.
fn limit(history: usize, slot: &Slot<'_>, service: &Service) -> usize {
    let attempts = service.spec.task.restart.as_ref().map_or(0, |r| r.max_attempts);
    // Below level 7 only the history tells how often the slot was restarted.
    if attempts > 0 && slot.tasks.first().is_some_and(|newest| newest.restarts.is_none()) {
        return usize::try_from(attempts.saturating_add(1)).unwrap_or(usize::MAX);
    }
    // The last task of a slot always stays, because it tells whether the slot is finished.
    history.max(1)
}

/// The oldest ended tasks of a slot beyond `limit`, not counting those that [`is_to_go`] selects, or live ones of an older
/// spec, since the last task beside them shows how the update is going. Completed tasks of a job stay, because they would be
/// run again. So does the last task that ran or may have, while it says where the slot's data is or that a move is under way.
fn beyond<'a>(slot: &Slot<'a>, limit: usize, service: &Service, state: &State) -> Vec<&'a Task> {
    let kept: Vec<&Task> = slot.tasks.iter().copied().filter(|t| !is_to_go(t, state)).collect();
    let current = |t: &&&Task| slot::is_live(t) && !rolling::is_task_spec_changed(t, service);
    let live = kept.iter().filter(current).count();
    let is_done = |t: &&Task| t.is_complete() && super::is_present(service, t);
    let last_run = slot.tasks.iter().find(|t| t.has_run());
    let follows_volumes = service.spec.follows_volumes() == Some(true);
    let is_needed =
        |t: &&&Task| follows_volumes || t.slot != 0 && super::is_leaving(t, state) && slot.has_live();
    let mut since_last_run = slot.tasks.iter().take_while(|t| follows_volumes && !t.has_run());
    let possible_run = since_last_run.find(|t| !slot::is_live(t) && volumes::may_have_started(t));
    let needed = [last_run.filter(is_needed), possible_run].map(|t| t.map(|t| &t.id));
    kept.into_iter()
        .filter(|t| !slot::is_live(t) && t.desired != TaskState::Remove)
        .skip(limit.saturating_sub(live))
        .filter(|t| is_over(t, state) && !is_done(t) && !needed.contains(&Some(&t.id)))
        .collect()
}
