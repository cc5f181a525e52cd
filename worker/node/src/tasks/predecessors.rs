//! Containers that are being stopped, and whose successors only this node can keep from starting beside them. The managers do not
//! know a task after a restore or when this node was away for long, and they do not wait for one on a node that they have declared down.

use std::path::Path;

use network::assigned::Assigned;
use proto::model::{ContainerSpec, Mount, MountKind, Task, TaskId, TaskState, Workload};
use runtime::{Container, ContainerRecord, ContainerState};

/// Those of `containers` that have not ended, and whose tasks the managers do not know.
pub(super) fn unassigned<'a>(
    containers: impl Iterator<Item = &'a Container>,
    assigned: &Assigned,
) -> Vec<ContainerRecord> {
    let alive = containers.filter(|container| !matches!(container.state, ContainerState::Exited(_)));
    let is_unknown =
        |old: &&ContainerRecord| old.task.as_ref().is_some_and(|t| !assigned.tasks.contains_key(&t.task));
    alive.map(|container| &container.record).filter(is_unknown).cloned().collect()
}

/// Whether a task has to wait for the end of such a container: it has its slot, is a run of its job, or writes the same data.
/// `spec`: the task's, without templates.
pub(super) fn precedes(old: &ContainerRecord, new: &Workload, spec: &ContainerSpec) -> bool {
    let is_same_job = new
        .task()
        .zip(old.task.as_ref())
        .is_some_and(|(new, old)| new.job && new.service_name == old.service_name);
    slot_name(&old.name) == slot_name(&new.name) || is_same_job || shares_data(old, spec)
}

/// The tasks in the slot of `new` that were told to stop and are not known to have ended, if they run the same job or write the same
/// data. There are only any if this node came back just as the managers had declared it down.
pub(super) fn stopping<'a>(new: &'a Task, assigned: &'a Assigned) -> impl Iterator<Item = &'a TaskId> {
    let is_stopping = |old: &Task| old.desired > TaskState::Running && !old.status.state.is_terminal();
    let writes_the_same = |old: &Task| {
        written(&old.spec.container)
            .any(|old| written(&new.spec.container).any(|new| new.source == old.source))
    };
    assigned
        .tasks
        .values()
        .filter(move |old| is_stopping(old) && old.id != new.id && old.slot_id() == new.slot_id())
        .filter(move |old| new.job || writes_the_same(old))
        .map(|old| &old.id)
}

/// `web.1` of `web.1.<task>`.
fn slot_name(container: &str) -> &str {
    container.rsplit_once('.').map_or(container, |(slot, _)| slot)
}

fn shares_data(old: &ContainerRecord, spec: &ContainerSpec) -> bool {
    written(spec).any(|new| {
        old.mounts
            .iter()
            .any(|old| !old.read_only && (old.volume == new.source || old.source == Path::new(&new.source)))
    })
}

fn written(spec: &ContainerSpec) -> impl Iterator<Item = &Mount> {
    spec.mounts.iter().filter(|m| m.kind != MountKind::Tmpfs && !m.read_only && !m.source.is_empty())
}
