//! Jobs: tasks that run to completion.
//!
//! Each update of the spec, including `--force`, starts a new run of the job. The tasks of a run are those created for its
//! version of the spec. Tasks of earlier runs are stopped and stay as history.

use proto::model::{ReplicatedJob, ServiceMode, Task, TaskState};

use super::{
    Pass, replicated, restart,
    slot::{Key, Slot},
};

/// The slots of the current run. A slot with a completed task keeps only that one.
pub(super) fn present<'a>(pass: &mut Pass<'_>, slots: &[Slot<'a>]) -> Vec<Slot<'a>> {
    let version = pass.service.spec_version;
    let mut run = Vec::new();
    for Slot { key, tasks } in slots {
        let (mut now, earlier): (Vec<&Task>, Vec<&Task>) =
            tasks.iter().partition(|t| t.spec_version == version);
        // History is kept per slot, so tasks of slots that no longer exist are removed.
        let fate = if has_slot(pass, key) { TaskState::Shutdown } else { TaskState::Remove };
        earlier.into_iter().for_each(|task| pass.desire(task, fate));
        if now.iter().any(|t| t.is_complete()) {
            // A node that was considered lost has completed its task after all.
            let superfluous = now.iter().filter(|t| !t.status.state.is_terminal());
            superfluous.for_each(|task| pass.desire(task, TaskState::Shutdown));
            now.retain(|t| t.is_complete());
        }
        if !now.is_empty() {
            run.push(Slot { key: key.clone(), tasks: now });
        }
    }
    run
}

fn has_slot(pass: &Pass<'_>, key: &Key) -> bool {
    match (key, pass.service.spec.mode) {
        (Key::Slot(slot), ServiceMode::ReplicatedJob(job)) => *slot <= job.total,
        (Key::Slot(_), _) => false,
        (Key::Node(node), _) => pass.state.nodes.get(node).is_some(),
    }
}

/// Runs a number of slots at a time, until each has a completed task or has been given up by the restart policy.
pub(super) fn reconcile(pass: &mut Pass<'_>, job: ReplicatedJob, slots: &[Slot<'_>]) {
    let open: Vec<&Slot<'_>> = slots.iter().filter(|slot| !restart::is_settled(slot, pass.service)).collect();
    let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
    let room = job.concurrent.saturating_sub(count(open.len()));
    let missing = job.total.saturating_sub(count(slots.len()));
    let new = usize::try_from(room.min(missing)).unwrap_or(usize::MAX).min(replicated::most_new(slots.len()));
    let is_new = |key: &Key| slots.binary_search_by(|slot| slot.key.cmp(key)).is_err();
    for key in (1..=job.total).map(Key::Slot).filter(is_new).take(new) {
        pass.fill(&key, pass.now);
    }
    // Slots whose last task has ended and was not replaced in the same step.
    for slot in open.iter().filter(|slot| !slot.has_live()) {
        let at = restart::soonest(pass, slot);
        pass.fill(&slot.key, at);
    }
    let live: Vec<&Slot<'_>> = open.into_iter().filter(|slot| slot.has_live()).collect();
    replicated::tend(pass, &live);
}
