//! Replaces a running task, for an update or a move. It keeps running until the new one can take over: with start-first
//! until that runs, with stop-first until its node has the image.

use proto::model::{Level, PublishMode, Task, TaskState, UpdateOrder};

use super::{
    Pass, restart, rolling,
    slot::{self, Slot},
};

/// Creates the slot's next task.
pub(super) fn begin(pass: &mut Pass<'_>, slot: &Slot<'_>, order: UpdateOrder) {
    let at = restart::soonest(pass, slot);
    match (slot.running(), order) {
        (Some(_), UpdateOrder::StartFirst) => pass.fill(&slot.key, at),
        (Some(running), UpdateOrder::StopFirst) if pass.state.level() >= Level::HANDOVER => {
            stop_others(pass, slot, running);
            pass.create(&slot.key, TaskState::Accepted, at);
        }
        (running, _) => {
            slot.live().for_each(|task| pass.desire(task, TaskState::Shutdown));
            // A slot without a running task loses nothing by waiting for the restart delay.
            pass.replace(slot, if running.is_some() { pass.now } else { at });
        }
    }
}

/// Stops the slot's other tasks once `keeper` can take over.
pub(super) fn advance(pass: &mut Pass<'_>, slot: &Slot<'_>, keeper: &Task) {
    if keeper.status.state == TaskState::Running {
        return stop_others(pass, slot, keeper);
    }
    // One without a place may need an address or resources that only its predecessor's end sets free.
    let has_waited = keeper.status.state == TaskState::Ready || slot::is_stuck(keeper);
    if keeper.is_successor() && has_waited && !restart::is_delayed(pass, keeper) {
        stop_others(pass, slot, keeper);
        // Its container is created while the old one stops, unless that has to give up a port first.
        let mut ports = keeper.allocation.iter().flat_map(|allocation| &allocation.ports);
        if !ports.any(|port| port.mode == PublishMode::Host) {
            pass.desire(keeper, TaskState::Ready);
        }
    }
    // It was to start first and has found no place, and the user has changed the order since.
    let is_older = keeper.spec_version < pass.service.spec_version;
    if is_older && slot::is_stuck(keeper) && rolling::order(pass.service) == UpdateOrder::StopFirst {
        let outdated: Vec<_> = slot.live().filter(|task| !rolling::is_current(pass, task)).collect();
        outdated.into_iter().for_each(|task| pass.desire(task, TaskState::Shutdown));
    }
}

/// Leaves one of the tasks that run in a slot without a keeper: a start-first update was overtaken by the next.
pub(super) fn stop_superseded(pass: &mut Pass<'_>, slot: &Slot<'_>) {
    for task in slot.live().filter(|task| task.status.state == TaskState::Running).skip(1) {
        pass.desire(task, TaskState::Shutdown);
    }
}

fn stop_others(pass: &mut Pass<'_>, slot: &Slot<'_>, keeper: &Task) {
    for task in slot.live().filter(|task| task.id != keeper.id) {
        pass.desire(task, TaskState::Shutdown);
    }
}
