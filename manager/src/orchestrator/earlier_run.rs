//! A service that has done its work before it was created here, as in a Docker swarm that is taken over.
//!
//! Its first tasks are recorded as complete. From there on all is as after a real run: the restart policy decides about the next
//! one, and so does a changed or forced spec.

use proto::model::{HAS_RUN, NodeId, Task, TaskState, TaskStatus};

use super::{Pass, slot::Key};
use crate::store::command::Command;

/// The node on which the slot has had its run, if it has no task yet and the service is as it was created.
pub(super) fn node_of(pass: &Pass<'_>, key: &Key) -> Option<NodeId> {
    let service = pass.service;
    let hostnames = service.spec.labels.get(HAS_RUN)?;
    let has_task = || pass.state.tasks_by_service(&service.id).any(|task| Key::of(task) == *key);
    if service.spec_version != service.meta.created_in || has_task() {
        return None;
    }
    let nodes = || pass.state.nodes.values();
    let node = match key {
        Key::Node(id) => {
            nodes().find(|node| node.id == *id && hostnames.split(',').any(|name| name == node.hostname()))
        }
        Key::Slot(slot) => {
            let hostname = hostnames.split(',').nth(usize::try_from(slot.saturating_sub(1)).ok()?);
            // The machine may not have joined, and a task needs one to have ended.
            nodes().find(|node| Some(node.hostname()) == hostname).or_else(|| nodes().next())
        }
    };
    node.map(|node| node.id.clone())
}

pub(super) fn record(pass: &mut Pass<'_>, key: &Key, node: NodeId) {
    let task = Task { node_id: Some(node), ..pass.draft(key, TaskState::Running, pass.now) };
    let status = TaskStatus {
        state: TaskState::Complete,
        at: pass.now,
        message: "has run before the service was created".into(),
        ..TaskStatus::default()
    };
    let report = Command::ReportTask { id: task.id.clone(), status };
    pass.plan.push(Command::CreateTask(Box::new(task)));
    pass.plan.push(report);
}
