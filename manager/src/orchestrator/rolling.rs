//! Rolling updates: replaces tasks of an old spec, a few slots at a time.
//!
//! Progress is derived from the tasks. Tasks of the current spec that do not run yet, or run for less than the update's
//! delay, are in progress, so an update whose tasks do not start stops by itself. A task that ends within the
//! monitor period has failed; too many failures pause the update or roll it back. Only such results are stored
//! ([`UpdateStatus`]), so a new leader continues where the previous one stopped.

use std::cmp::Reverse;

use proto::model::{
    Availability, ContainerSpec, FailureAction, Millis, NetworkAttachmentConfig, Node, PortConfig,
    PublishMode, Service, Task, TaskState, Timestamp, UpdateConfig, UpdateFailure, UpdateOrder, UpdateState,
    UpdateStatus,
};

use super::{
    Pass, handover, restart,
    slot::{self, Key, Slot, TaskCondition},
    vacancy,
};
use crate::{
    scheduler::constraint,
    store::{command::Command, state::State},
};

/// Whether the service's task spec has changed since `task` was created, ignoring placement.
pub(super) fn is_task_spec_changed(task: &Task, service: &Service) -> bool {
    if task.spec_version == service.spec_version {
        return false;
    }
    let (old, new) = (&task.spec, &service.spec.task);
    is_container_changed(task, &new.container)
        || old.limits != new.limits
        || old.reservations != new.reservations
        || old.generic_resources != new.generic_resources
        || old.restart != new.restart
        || are_places_changed(&old.networks, &new.networks)
        || old.force_update != new.force_update
}

fn are_places_changed(old: &[NetworkAttachmentConfig], new: &[NetworkAttachmentConfig]) -> bool {
    old.len() != new.len() || !old.iter().zip(new).all(|(old, new)| old.is_same_to_tasks(new))
}

/// Registry credentials only matter until the image is pulled.
fn is_container_changed(task: &Task, new: &ContainerSpec) -> bool {
    let old = &task.spec.container;
    let pulled = (TaskState::Ready..=TaskState::Running).contains(&task.status.state);
    match pulled && old.pull_auth != new.pull_auth {
        true => *old != ContainerSpec { pull_auth: old.pull_auth.clone(), ..new.clone() },
        false => old != new,
    }
}

/// Whether a task has to be replaced because of the service's current spec. Not so for changes of replicas, labels, update
/// settings, mesh ports (which do not affect the container), or placement that the task's node still satisfies.
/// `node` is the task's, if it has one.
pub fn is_outdated(task: &Task, service: &Service, node: Option<&Node>) -> bool {
    if task.spec_version == service.spec_version {
        return false;
    }
    is_task_spec_changed(task, service)
        || is_misplaced(task, service, node)
        || needs_other_ports(task, service)
}

pub(super) fn is_current(pass: &Pass<'_>, task: &Task) -> bool {
    let node = task.node_id.as_ref().and_then(|id| pass.state.nodes.get(id));
    !is_outdated(task, pass.service, node.map(|node| &**node))
}

fn is_misplaced(task: &Task, service: &Service, node: Option<&Node>) -> bool {
    let (old, new) = (&task.spec.placement, &service.spec.task.placement);
    if old == new {
        return false;
    }
    match node {
        Some(node) => !constraint::all_match(&new.constraints, node),
        // Still waiting for a node under the old constraints.
        None => true,
    }
}

fn needs_other_ports(task: &Task, service: &Service) -> bool {
    let Some(allocation) = &task.allocation else { return false };
    let host = |ports: &[PortConfig]| {
        // Nodes follow a change of the clients by themselves.
        let bound = |port: &PortConfig| PortConfig { from: None, ..port.clone() };
        let mut ports: Vec<PortConfig> =
            ports.iter().filter(|p| p.mode == PublishMode::Host).map(bound).collect();
        ports.sort();
        ports
    };
    let has_mesh = !allocation.ingress_addrs.is_empty();
    let lacks_mesh = service.spec.uses_ingress() && !has_mesh;
    // The mesh has kept the task out of its node's own network.
    let moves_to_host = service.spec.is_on_host_network() && has_mesh;
    lacks_mesh || moves_to_host || host(&allocation.ports) != host(&service.spec.endpoint.ports)
}

/// Advances the update of a service. `slots` are all that stay; `quiet` are those that nothing else happened to in this
/// pass.
pub(super) fn advance(pass: &mut Pass<'_>, slots: &[&Slot<'_>], quiet: &[&Slot<'_>]) {
    let mut outdated: Vec<&Slot<'_>> = Vec::new();
    let mut current: Vec<(&Slot<'_>, &Task)> = Vec::new();
    let mut given_up: Vec<&Slot<'_>> = Vec::new();
    for slot in quiet.iter().filter(|s| s.has_live()) {
        let keeper = slot.keeper(pass);
        if keeper.is_none() {
            handover::stop_superseded(pass, slot);
        }
        match keeper {
            Some(task) => {
                handover::advance(pass, slot, task);
                current.push((slot, task));
            }
            // The restart policy allows no task of the new spec, so the old one continues.
            None if restart::is_given_up(slot, pass.service) => given_up.push(slot),
            // A paused node gets no new task, so it keeps the old one.
            None if !accepts_tasks(&slot.key, pass.state) => {}
            None => outdated.push(slot),
        }
    }
    let Some(status) = under_way(pass, outdated.len(), &current) else { return };
    let config = config(pass.service, status.state);
    if let Some(failed) = failure(pass.service, &config, &status, slots)
        && give_up(pass, &config, &status, failed)
    {
        return;
    }
    if outdated.is_empty() && slots.len() == quiet.len() {
        if is_over(pass, &config, &status, &current) {
            // Without a live task, nothing is left to watch.
            let is_exhausted = |slot: &&&Slot<'_>| is_watching(&status) && !slot.has_live();
            given_up.extend(slots.iter().filter(is_exhausted));
            conclude(pass, status, &given_up);
        }
        return;
    }
    replace_some(pass, (&config, &status), outdated, &current, slots.len() - quiet.len());
}

/// Whether a slot can get a new task: that of a replicated service on some node, that of a global one only on its own. A node
/// without a session counts, since it may only not have found a new leader yet: the update is not complete without it.
fn accepts_tasks(key: &Key, state: &State) -> bool {
    match key {
        Key::Slot(_) => true,
        Key::Node(id) => {
            state.nodes.get(id).is_some_and(|node| node.spec.availability == Availability::Active)
        }
    }
}

/// The settings for an update or a rollback.
fn config(service: &Service, state: UpdateState) -> UpdateConfig {
    let config = if state.is_rollback() { &service.spec.rollback } else { &service.spec.update };
    config.clone().unwrap_or_default()
}

/// The order in which the service's tasks are replaced now.
pub(super) fn order(service: &Service) -> UpdateOrder {
    let state = service.update_status.as_ref().map(|status| status.state);
    config(service, state.filter(|state| *state != UpdateState::RollbackCompleted).unwrap_or_default()).order
}

/// The update in progress. Starts one if there are outdated slots. None if there is nothing to do, or the update is paused.
fn under_way(pass: &mut Pass<'_>, outdated: usize, current: &[(&Slot<'_>, &Task)]) -> Option<UpdateStatus> {
    let slots = u64::try_from(outdated).unwrap_or(u64::MAX);
    let status = match &pass.service.update_status {
        Some(status) if status.state.is_paused() => return None,
        // The number of slots of a rollback is only known here.
        Some(status) if status.state.is_in_progress() && (status.slots > 0 || slots == 0) => {
            return Some(status.clone());
        }
        Some(status) if status.state.is_in_progress() => UpdateStatus { slots, ..status.clone() },
        // Docker replaces the tasks for this, and its clients wait for the end of the update.
        None if slots == 0 && is_endpoint_updated(pass.service) => {
            let (state, message) = (UpdateState::Completed, "update completed".into());
            say(
                pass,
                UpdateStatus {
                    state,
                    started_at: pass.now,
                    completed_at: pass.now,
                    message,
                    slots,
                    failure: None,
                },
            );
            return None;
        }
        _ if slots == 0 && !is_resumed(pass, current) => return None,
        _ => UpdateStatus {
            state: UpdateState::Updating,
            started_at: pass.now,
            completed_at: Timestamp::default(),
            message: "update in progress".into(),
            slots,
            failure: None,
        },
    };
    say(pass, status.clone());
    Some(status)
}

/// Whether a paused update was resumed that has no slot left to replace, and new tasks that still fail. It begins with 0 slots, and
/// only watches them.
fn is_resumed(pass: &Pass<'_>, current: &[(&Slot<'_>, &Task)]) -> bool {
    let service = pass.service;
    let has_failed_before = |task: &&Task| {
        restart::has_ended(task) && task.spec_version < service.spec_version && is_current(pass, task)
    };
    let is_failing = |(slot, next): &(&Slot<'_>, &Task)| {
        next.spec_version < service.spec_version
            && slot.running().is_none()
            && slot.tasks.iter().any(has_failed_before)
    };
    service.update_status.is_none()
        && config(service, UpdateState::Updating).failure_action != FailureAction::Continue
        && service.previous_spec.as_ref().is_some_and(|previous| previous.task != service.spec.task)
        && current.iter().any(is_failing)
}

/// Whether the last update has changed how the service is reached, and the allocator has followed it.
fn is_endpoint_updated(service: &Service) -> bool {
    service.previous_spec.as_ref().is_some_and(|previous| previous.endpoint != service.spec.endpoint)
        && service.allocation.as_ref().is_some_and(|a| a.of_version == service.spec_version)
}

fn say(pass: &mut Pass<'_>, status: UpdateStatus) {
    let (id, of_version) = (pass.service.id.clone(), pass.service.spec_version);
    pass.plan.push(Command::SetUpdateStatus { id, of_version, status });
}

/// How long a new task is monitored (swarmkit `updater.go`): longer than the delay between two tasks.
fn watched(config: &UpdateConfig) -> Millis {
    if config.delay < config.monitor { config.monitor } else { Millis(config.delay.0.saturating_add(1000)) }
}

/// The latest failed task, if the failure ratio is exceeded.
fn failure<'a>(
    service: &Service,
    config: &UpdateConfig,
    status: &UpdateStatus,
    slots: &[&Slot<'a>],
) -> Option<&'a Task> {
    let has_failed = |t: &&&Task| {
        let in_time =
            t.running_at == Timestamp::default() || t.ended_at <= t.running_at.after(watched(config));
        has_ended(t, service) && in_time
    };
    let failed: Vec<&Task> = slots.iter().filter_map(|s| s.tasks.iter().find(has_failed).copied()).collect();
    // Both numbers are small, so f64 is exact.
    let ratio = failed.len() as f64 / status.slots.max(1) as f64;
    let newest = failed.into_iter().max_by_key(|t| (t.ended_at, Reverse(&t.id)));
    newest.filter(|_| ratio > config.max_failure_ratio)
}

/// Whether a task of the current spec has ended by itself.
pub(super) fn has_ended(task: &Task, service: &Service) -> bool {
    restart::has_ended(task) && task.spec_version == service.spec_version
}

/// Pauses or rolls back a failed update, as configured; false if it continues.
fn give_up(pass: &mut Pass<'_>, config: &UpdateConfig, status: &UpdateStatus, failed: &Task) -> bool {
    let (id, expect) = (pass.service.id.clone(), pass.service.spec_version);
    let rolling_back = status.state.is_rollback();
    match config.failure_action {
        FailureAction::Continue => return false,
        // A rollback is never rolled back.
        FailureAction::Rollback if !rolling_back && pass.service.previous_spec.is_some() => {
            let message = format!("update rolled back {}", because(failed));
            let failure = Some(record(failed));
            pass.plan.push(Command::RollbackService { id, expect, automatic: true, message, failure });
        }
        FailureAction::Rollback | FailureAction::Pause => pause(pass, status.clone(), failed),
    }
    true
}

fn pause(pass: &mut Pass<'_>, status: UpdateStatus, failed: &Task) {
    let (state, what) = match status.state.is_rollback() {
        true => (UpdateState::RollbackPaused, "rollback"),
        false => (UpdateState::Paused, "update"),
    };
    let message = format!("{what} paused {}", because(failed));
    say(pass, UpdateStatus { state, message, failure: Some(record(failed)), ..status });
}

fn record(failed: &Task) -> UpdateFailure {
    let name = failed.name();
    UpdateFailure {
        task: failed.id.clone(),
        task_name: name.rsplit_once('.').map_or(name.as_str(), |(slot, _id)| slot).to_owned(),
        node: failed.node_id.clone(),
        image: failed.spec.container.image.clone(),
        reason: cause(failed).to_owned(),
        exit_code: failed.status.exit_code,
    }
}

fn because(failed: &Task) -> String {
    format!("due to failure or early termination of task {}: {}", failed.id, cause(failed))
}

/// Why a task has ended.
pub(super) fn cause(task: &Task) -> &str {
    if task.status.err.is_empty() { &task.status.message } else { &task.status.err }
}

/// Whether the new tasks have taken over from the old ones, and the last one's monitor period has passed.
fn is_over(
    pass: &mut Pass<'_>,
    config: &UpdateConfig,
    status: &UpdateStatus,
    current: &[(&Slot<'_>, &Task)],
) -> bool {
    current.iter().all(|(slot, task)| {
        if slot.live().any(|other| !is_current(pass, other)) {
            return false;
        }
        let is_up = slot::condition_of(task, pass.state) == TaskCondition::Running;
        let has_lasted = |pass: &mut Pass<'_>| {
            task.status.state >= TaskState::Running && !pass.lasts(task.running_at, watched(config))
        };
        match is_watching(status) {
            true => is_up && has_lasted(pass),
            false => !is_first(pass, slot, task) || !is_up || has_lasted(pass),
        }
    })
}

/// Whether it is an update that [`is_resumed`] has begun.
fn is_watching(status: &UpdateStatus) -> bool {
    status.state == UpdateState::Updating && status.slots == 0
}

/// Ends an update that has nothing left to try. It is not complete while slots that were given up keep their old tasks.
fn conclude(pass: &mut Pass<'_>, status: UpdateStatus, given_up: &[&Slot<'_>]) {
    let has_failed = |task: &&&Task| restart::has_ended(task) && !is_task_spec_changed(task, pass.service);
    if let Some(failed) = given_up.iter().flat_map(|slot| &slot.tasks).find(has_failed) {
        return pause(pass, status, failed);
    }
    let (state, message) = match status.state.is_rollback() {
        true => (UpdateState::RollbackCompleted, "rollback completed"),
        false => (UpdateState::Completed, "update completed"),
    };
    say(pass, UpdateStatus { state, message: message.into(), completed_at: pass.now, ..status });
}

/// Whether it is the slot's first task since the spec changed in a way that replaces tasks. Later ones are restarts, which do
/// not delay the update. Other changes, such as scaling, may have come in between.
fn is_first(pass: &Pass<'_>, slot: &Slot<'_>, task: &Task) -> bool {
    let mut since = slot.tasks.iter().take_while(|t| is_current(pass, t));
    !since.any(|t| t.id != task.id && restart::has_ended(t))
}

/// Replaces as many outdated slots as `parallelism` allows.
fn replace_some(
    pass: &mut Pass<'_>,
    (config, status): (&UpdateConfig, &UpdateStatus),
    mut outdated: Vec<&Slot<'_>>,
    current: &[(&Slot<'_>, &Task)],
    restarting: usize,
) {
    let (mut busy, mut vacant) = (restarting, 0);
    for (slot, task) in current {
        match vacancy::is_vacant(pass, slot, task, status) {
            true => vacant += 1,
            false => busy += usize::from(is_in_progress(pass, slot, task, config)),
        }
    }
    if config.room(busy + vacant) == 0 && config.room(busy) > 0 {
        vacancy::retain_replaceable(pass, &mut outdated, config.order);
    } else {
        busy += vacant;
    }
    // Slots without a running task first.
    outdated.sort_by_key(|s| s.running().is_some());
    for slot in outdated.into_iter().take(config.room(busy)) {
        handover::begin(pass, slot, config.order);
    }
}

/// Whether a new task still counts towards `parallelism`.
fn is_in_progress(pass: &mut Pass<'_>, slot: &Slot<'_>, task: &Task, config: &UpdateConfig) -> bool {
    if !is_first(pass, slot, task) || slot::condition_of(task, pass.state) != TaskCondition::Running {
        return false;
    }
    task.status.state < TaskState::Running || pass.lasts(task.running_at, config.delay)
}
