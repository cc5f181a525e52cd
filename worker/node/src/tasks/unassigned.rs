//! Containers of tasks that the managers do not know: after a restore, or when this node was away for long. They are being stopped,
//! and only this node can keep their successors from starting beside them.

use std::path::Path;

use network::assigned::Assigned;
use proto::model::{ContainerSpec, MountKind, Workload};
use runtime::{Container, ContainerRecord, ContainerState};

/// Those of `containers` that have not ended.
pub(super) fn running<'a>(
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

/// `web.1` of `web.1.<task>`.
fn slot_name(container: &str) -> &str {
    container.rsplit_once('.').map_or(container, |(slot, _)| slot)
}

fn shares_data(old: &ContainerRecord, spec: &ContainerSpec) -> bool {
    let mut written =
        spec.mounts.iter().filter(|m| m.kind != MountKind::Tmpfs && !m.read_only && !m.source.is_empty());
    written.any(|new| {
        old.mounts
            .iter()
            .any(|old| !old.read_only && (old.volume == new.source || old.source == Path::new(&new.source)))
    })
}
