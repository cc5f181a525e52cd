//! Updates that do not get on. Old tasks keep running where new ones fail, so the numbers of such a service look fine.

use std::collections::BTreeSet;

use proto::model::{Condition, ConditionCode, Service, Task, TaskState};

use super::{rolling, slot};
use crate::store::state::State;

/// The condition of a service whose update is paused or keeps failing, while tasks of an earlier spec run.
pub fn stall(state: &State, service: &Service) -> Option<Condition> {
    let status =
        service.update_status.as_ref().filter(|s| s.state.is_paused() || s.state.is_in_progress())?;
    let tasks = || state.tasks_by_service(&service.id).map(|task| &**task);
    let is_old = |task: &&Task| {
        let node = task.node_id.as_ref().and_then(|id| state.nodes.get(id));
        slot::is_live(task)
            && task.status.state == TaskState::Running
            && rolling::is_outdated(task, service, node.map(|node| &**node))
    };
    let old: BTreeSet<_> = tasks().filter(is_old).map(Task::slot_id).collect();
    let why = match status.state.is_paused() {
        true => &status.message,
        false => {
            let failed =
                tasks().filter(|task| rolling::has_ended(task, service) && old.contains(&task.slot_id()));
            rolling::cause(failed.max_by_key(|task| task.meta.created_in)?)
        }
    };
    let message = match old.len() {
        0 => return None,
        1 => format!("1 task still runs an earlier spec: {why}"),
        count => format!("{count} tasks still run an earlier spec: {why}"),
    };
    Some(Condition { kind: ConditionCode::UpdateStalled.into(), message, since: status.started_at })
}
