//! Asks the scheduler about tasks that have no addresses yet.

use std::collections::BTreeMap;

use proto::model::{ConditionCode, Task, TaskAllocation, TaskId, TaskState, Timestamp};

use super::plan::place_waiting;
use crate::{
    control_loop::Plan,
    store::{
        command::{Command, ObjectId},
        state::State,
    },
};

/// Those of `tasks` that would get no node, each with the reason. That is empty while it is too early to say.
pub(crate) fn unplaceable(state: &State, tasks: &[&Task], now: Timestamp) -> BTreeMap<TaskId, String> {
    let mut state = state.clone();
    for &task in tasks {
        let service = state.services.get(&task.service_id);
        let ports = service.map(|service| service.spec.endpoint.ports.clone()).unwrap_or_default();
        let allocation = Some(TaskAllocation { ports, ..TaskAllocation::default() });
        let mut task = Task { allocation, conditions: Vec::new(), ..task.clone() };
        task.status.state = TaskState::Pending;
        state.put(task);
    }
    let mut left: BTreeMap<_, _> = tasks.iter().map(|task| (task.id.clone(), String::new())).collect();
    for command in place_waiting(&state, now, Plan::default()).commands {
        match command {
            Command::PlaceTask { id, .. } => _ = left.remove(&id),
            Command::SetCondition { object: ObjectId::Task(id), condition }
                if condition.kind.code() == ConditionCode::NoSuitableNode =>
            {
                left.entry(id).and_modify(|why| *why = condition.message);
            }
            _ => {}
        }
    }
    left
}
