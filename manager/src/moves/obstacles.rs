//! What keeps a move from going on. The same checks judge a request, and a move until its tasks are stopped.

use proto::{
    error::ApiError,
    model::{
        LocalVolumes, MountKind, MoveScope, MovingSlot, Node, NodeState, Task, TaskState, Timestamp,
        VolumeMove,
    },
    template::Context,
};

use super::{is_on, scope::live_tasks};
use crate::{
    api::validate::node::label,
    orchestrator::is_outdated,
    scheduler::{
        self,
        volumes::{has, names},
    },
    store::state::State,
};

/// A node that only has to find a new leader is not absent.
pub fn absence(node: &Node) -> Option<String> {
    let is_absent = matches!(node.status.state, NodeState::Down | NodeState::Disconnected);
    is_absent.then(|| format!("node {} is down", label(node)))
}

/// What rules a move out.
pub fn check(
    state: &State,
    from: &Node,
    to: &Node,
    scope: &MoveScope,
    now: Timestamp,
) -> Result<(), ApiError> {
    if let Some((task, volume)) = users(state, from, scope).find(|(task, _)| task.slot == 0 && !task.job) {
        let service = &task.service_name;
        return Err(ApiError::precondition(format!(
            "the global service {service} uses volume {volume} on {}, and its tasks do not move",
            label(from)
        ))
        .help("to copy its files, use rnctl volume export and import"));
    }
    if let Some(task) = state.tasks_by_node(&from.id).find(|task| uses_as_its_own(state, task, from, scope)) {
        return Err(ApiError::precondition(format!(
            "task {} uses it under a name or with options that would stand for other files on another node",
            task.name()
        ))
        .help("to copy its files, use rnctl volume export and import"));
    }
    let is_successor = |task: &Task| scope.slots.contains(&MovingSlot::of(task));
    if let Some((task, volume)) = users(state, to, scope).find(|(task, _)| !is_successor(task)) {
        return Err(ApiError::conflict(format!(
            "{} has a volume {volume} of its own, which service {} uses",
            label(to),
            task.service_name
        ))
        .help("choose another node"));
    }
    let listed = to.volumes.as_ref().map_or(0, |volumes| volumes.names().len());
    let missing = scope.volumes.iter().filter(|name| !has(to, name)).count();
    if listed + missing > LocalVolumes::MOST {
        return Err(ApiError::precondition(format!("{} has too many volumes", label(to)))
            .help("remove some: rnctl volume prune --all"));
    }
    if let Some(slot) = updating(state, from, scope).find(|slot| has_failed_update(state, slot)) {
        let service = &slot.service;
        return Err(ApiError::precondition(format!(
            "the update of service {service} has failed, and so might the task that takes the place of {slot}"
        ))
        .help(format!("correct the service, or go back: rnctl service rollback {service}")));
    }
    // A node that is looking for a new leader is judged when it has found one.
    if to.status.state != NodeState::Ready {
        return Ok(());
    }
    let is_placed = |task: &Task| is_on(task, &to.id) && task.status.state >= TaskState::Assigned;
    let unplaced = scope.slots.iter().filter(|slot| !live_tasks(state, slot).any(is_placed));
    let tasks: Vec<&Task> = unplaced.filter_map(|slot| live_tasks(state, slot).next()).collect();
    let has_tasks = scope.slots.iter().any(|slot| live_tasks(state, slot).next().is_some());
    if has_tasks && !scheduler::is_available(to) {
        return Err(ApiError::precondition(format!("{} takes no tasks: it is drained or paused", label(to)))
            .help(format!("rnctl node update --availability active {}", label(to))));
    }
    scheduler::moves::admit(state, &to.id, &tasks, now).map_err(|(slot, why)| {
        ApiError::precondition(format!("{} cannot take {slot}: {why}", label(to)))
            .help("choose another node, or change the service")
    })
}

/// What a move waits for before it stops anything.
pub fn delay(state: &State, from: &Node, scope: &MoveScope) -> Option<String> {
    let job = users(state, from, scope).find(|(task, _)| task.job);
    job.map(|(task, volume)| format!("job {} uses volume {volume}", task.service_name))
        .or_else(|| updating(state, from, scope).next().map(|slot| format!("{slot} is being updated")))
}

/// What a move waits for before the volumes lose their names on the source: a task that is still being prepared there would create
/// them anew, empty. A source that is down cannot say that its tasks have ended, and its seals stay until it is back.
pub fn lingering_task(state: &State, moving: &VolumeMove) -> Option<String> {
    let from = state.nodes.get(&moving.from).filter(|from| absence(from).is_none())?;
    let is_at_work = |task: &Task| (TaskState::Assigned..=TaskState::Running).contains(&task.status.state);
    let uses_them = |task: &Task| names(task, state).iter().any(|name| moving.scope.volumes.contains(name));
    let task = state.tasks_by_node(&from.id).find(|task| is_at_work(task) && uses_them(task))?;
    Some(format!("{} is stopping on {}", MovingSlot::of(task), label(from)))
}

/// Why a task that was to take over has ended.
pub fn failed_successor(state: &State, moving: &VolumeMove) -> Option<String> {
    moving.scope.slots.iter().find_map(|slot| {
        let mut successors = live_tasks(state, slot).filter(|task| is_on(task, &moving.to));
        let failed = successors.find(|task| task.status.state.is_terminal())?;
        Some(format!("{slot} cannot start on the target: {}", failed.status.err))
    })
}

/// The tasks that should run on a node with one of the volumes.
fn users<'a>(
    state: &'a State,
    node: &Node,
    scope: &'a MoveScope,
) -> impl Iterator<Item = (&'a Task, String)> + use<'a> {
    let tasks = state.tasks_by_node(&node.id).map(|task| &**task);
    let live = tasks.filter(|task| task.desired <= TaskState::Running && !task.status.state.is_terminal());
    live.filter_map(|task| {
        Some((task, names(task, state).into_iter().find(|name| scope.volumes.contains(name))?))
    })
}

/// Whether a task has one of the volumes by a mount that no other task would find again, such as
/// `{{.Node.ID}}`.
fn uses_as_its_own(state: &State, task: &Task, node: &Node, scope: &MoveScope) -> bool {
    let Some(service) = state.services.get(&task.service_id) else { return false };
    let mounts = task.spec.container.mounts.iter();
    let own = mounts.filter(|mount| mount.kind == MountKind::Volume && !mount.is_local_data());
    let mut names =
        own.flat_map(|mount| Context::of(task, node, service.spec.labels.clone()).expand(&mount.source));
    task.desired <= TaskState::Running && names.any(|name| scope.volumes.contains(&name))
}

/// The slots in which a task of an earlier spec runs. Its successor would bring an update with it.
fn updating<'a>(
    state: &'a State,
    from: &'a Node,
    scope: &'a MoveScope,
) -> impl Iterator<Item = &'a MovingSlot> {
    scope.slots.iter().filter(move |slot| {
        let service = state.services.named(&slot.service);
        let mut running = live_tasks(state, slot).filter(|task| task.status.state == TaskState::Running);
        service.is_some_and(|service| running.any(|task| is_outdated(task, service, Some(from))))
    })
}

fn has_failed_update(state: &State, slot: &MovingSlot) -> bool {
    let status = state.services.named(&slot.service).and_then(|service| service.update_status.as_ref());
    status.is_some_and(|status| status.state.is_paused())
}
