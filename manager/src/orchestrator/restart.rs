//! Replaces tasks that have ended or lost their node.

use proto::model::{Millis, RestartCondition, RestartPolicy, Restarts, Service, Task, TaskState, Timestamp};

use super::{
    Pass, eviction, rolling,
    slot::{self, Key, Slot, TaskCondition},
};

/// Replaces ended tasks of a slot according to the restart policy. Returns whether it did, in which case an update skips the
/// slot in this pass.
pub(super) fn keep(pass: &mut Pass<'_>, slot: &Slot<'_>) -> bool {
    let mut fine = false;
    let mut ended = false;
    let mut start_at: Option<Timestamp> = None;
    for task in slot.live() {
        match slot::condition_of(task, pass.state) {
            TaskCondition::Running => fine = true,
            TaskCondition::Ended if task.is_complete() => fine = true,
            TaskCondition::Leaving if eviction::may_linger(pass, task) => fine = true,
            TaskCondition::Leaving | TaskCondition::Misplaced => {
                // This is not the task's fault, so restart policy and delay do not apply, except for a delay that has
                // already begun, and for what must run only once.
                pass.desire(task, TaskState::Shutdown);
                if !has_had_its_run(task) {
                    let at = soonest(pass, slot);
                    start_at = Some(start_at.map_or(at, |other| other.min(at)));
                }
                ended = true;
            }
            // It failed while being prepared, during its delay. Wait for the rest of the delay, or an image that cannot be
            // pulled would be tried again without pause.
            TaskCondition::Ended if task.desired <= TaskState::Ready && is_delayed(pass, task) => {}
            TaskCondition::Ended => {
                pass.desire(task, TaskState::Shutdown);
                if may_restart(task, slot, pass.service) {
                    let at = pass.now.after(policy(task).delay);
                    start_at = Some(start_at.map_or(at, |other| other.min(at)));
                }
                ended = true;
            }
        }
    }
    if let Some(at) = start_at
        && !fine
    {
        pass.replace(slot, at);
    }
    ended
}

/// Starts prepared tasks once their delay is over and their predecessor has stopped.
pub(super) fn promote(pass: &mut Pass<'_>, slot: &Slot<'_>) {
    for task in slot.live().filter(|t| t.desired <= TaskState::Ready) {
        if slot::condition_of(task, pass.state) != TaskCondition::Running || is_delayed(pass, task) {
            continue;
        }
        if task.is_successor() && slot.live().any(|other| other.id != task.id) {
            continue;
        }
        if !pass.predecessors.hold_back(task) {
            pass.desire(task, TaskState::Running);
        }
    }
}

/// Whether a task's restart delay is not over yet.
pub(super) fn is_delayed(pass: &mut Pass<'_>, task: &Task) -> bool {
    pass.waits(task.start_after, policy(task).delay)
}

/// When a slot may get another task of the current spec: now, or after the restart delay of its last task that ended by
/// itself or never ran. So a failing task is never restarted without a delay, however the slot became empty.
pub(super) fn soonest(pass: &mut Pass<'_>, slot: &Slot<'_>) -> Timestamp {
    let at = |task: &&Task| {
        let delay = policy(task).delay;
        match (has_ended(task), !task.has_run()) {
            (true, _) => Some((task.ended_at.after(delay), delay)),
            (false, true) => Some((task.start_after, delay)),
            (false, false) => None,
        }
    };
    let service = pass.service;
    let same = slot.tasks.iter().copied().filter(|t| !rolling::is_task_spec_changed(t, service));
    match same.filter_map(|t| at(&t)).max() {
        Some((at, delay)) if pass.waits(at, delay) => at,
        _ => pass.now,
    }
}

/// Whether a task ended without being told to.
pub(super) fn has_ended(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected)
}

/// Whether a service's task has run and must not run again, not even on another node (`--restart-condition none`). A job's task
/// that was interrupted has not done its work.
pub(super) fn has_had_its_run(task: &Task) -> bool {
    !task.job && policy(task).condition == RestartCondition::None && task.has_run()
}

/// Whether the restart policy allows no further task of the current spec version in this slot. An older task may continue to
/// run there.
pub(super) fn is_given_up(slot: &Slot<'_>, service: &Service) -> bool {
    let newest = slot.tasks.iter().find(|t| t.spec_version == service.spec_version);
    newest.is_some_and(|t| has_ended(t) && !slot::is_live(t) && !may_restart(t, slot, service))
}

/// Whether a slot is finished: its last task ended by itself, or lost its node, the restart policy allows no other, and the spec
/// has not changed since. A job's slot is also finished once a task has completed.
pub(super) fn is_settled(slot: &Slot<'_>, service: &Service) -> bool {
    if slot.tasks.iter().any(|t| t.is_complete()) {
        return true;
    }
    let Some(last) = slot.tasks.first().filter(|_| !slot.has_live()) else { return false };
    last.desired == TaskState::Shutdown
        && !rolling::is_task_spec_changed(last, service)
        && (has_had_its_run(last) || has_ended(last) && !may_restart(last, slot, service))
}

fn policy(task: &Task) -> RestartPolicy {
    task.spec.restart.clone().unwrap_or_default()
}

/// Whether the restart policy allows another task after `task`, which has ended. A new spec resets the count.
fn may_restart(task: &Task, slot: &Slot<'_>, service: &Service) -> bool {
    if rolling::is_task_spec_changed(task, service) {
        return true;
    }
    let policy = policy(task);
    let wanted = match policy.condition {
        RestartCondition::None => false,
        RestartCondition::OnFailure => task.status.state != TaskState::Complete,
        // A completed task of a job is not repeated.
        RestartCondition::Any => !task.is_complete(),
    };
    if !wanted || policy.max_attempts == 0 {
        return wanted;
    }
    let since_task = slot.tasks.iter().copied().skip_while(|t| t.id != task.id);
    let restarts = restarts_in(&with_same_spec(since_task, service), policy.window);
    if policy.window.0 == 0 {
        return restarts.count < policy.max_attempts;
    }
    // Relative to the task's end, so that the answer does not change over time.
    let in_window = restarts.recent.iter().filter(|at| at.distance(task.ended_at) <= policy.window);
    u64::try_from(in_window.count()).unwrap_or(u64::MAX) < policy.max_attempts
}

/// What a new task in this slot has to remember, since the tasks before it may be deleted.
pub(super) fn restarts_for_new(pass: &Pass<'_>, key: &Key) -> Option<Restarts> {
    let policy = pass.service.spec.task.restart.as_ref().filter(|policy| policy.max_attempts > 0)?;
    let slot = pass.slots.binary_search_by_key(&key, |slot| &slot.key).ok().and_then(|n| pass.slots.get(n));
    let history = with_same_spec(slot.into_iter().flat_map(|slot| slot.tasks.iter().copied()), pass.service);
    let mut restarts = restarts_in(&history, policy.window);
    if let Some(predecessor) = history.first() {
        count_successor(&mut restarts, predecessor, pass.now, policy.window);
    }
    Some(restarts)
}

fn with_same_spec<'a>(tasks: impl Iterator<Item = &'a Task>, service: &Service) -> Vec<&'a Task> {
    tasks.filter(|t| super::is_present(service, t) && !rolling::is_task_spec_changed(t, service)).collect()
}

/// Those up to the newest of these tasks, which comes first. Tasks from below level 7 have no record, and are counted.
fn restarts_in(history: &[&Task], window: Millis) -> Restarts {
    let mut restarts = history.iter().find_map(|t| t.restarts.clone()).unwrap_or_default();
    for pair in history.windows(2).take_while(|pair| pair[0].restarts.is_none()) {
        count_successor(&mut restarts, pair[1], pair[0].meta.created_at, window);
    }
    restarts
}

fn count_successor(restarts: &mut Restarts, predecessor: &Task, created_at: Timestamp, window: Millis) {
    // A task whose predecessor had lost its node was not restarted, but moved.
    if !has_ended(predecessor) {
        return;
    }
    restarts.count = restarts.count.saturating_add(1);
    if window.0 > 0 {
        restarts.recent.retain(|at| at.after(window) >= created_at);
        restarts.recent.push(created_at);
    }
}
