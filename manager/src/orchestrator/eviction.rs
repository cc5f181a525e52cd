//! Moves running tasks to other nodes, in the order and with the parallelism of their service's updates.
//!
//! * A **drain** has to end: a task whose replacement has no place stops anyway, and at the node's deadline all do.
//! * A **rebalance** is worth no outage: it is called off when a replacement fails or has no place.

use std::collections::BTreeSet;

use proto::model::{Availability, Node, Task, TaskState, Timestamp, UpdateConfig};

use super::{
    Pass, handover, restart, rolling,
    slot::{self, Slot},
};
use crate::store::{command::Command, state::State};

/// Whether a task is, or was, to make way for one on another node.
pub fn is_leaving(task: &Task, state: &State) -> bool {
    task.is_evicted() || drained_node(task, state).is_some()
}

fn drained_node<'a>(task: &Task, state: &'a State) -> Option<&'a Node> {
    let node = state.nodes.get(task.node_id.as_ref()?)?;
    (node.spec.availability == Availability::Drain).then_some(node)
}

/// Whether a drained node's deadline is still to come.
fn has_time(pass: &mut Pass<'_>, node: &Node) -> bool {
    let deadline = node.spec.drain_deadline().unwrap_or_default();
    node.drained_at != Timestamp::default() && pass.lasts(node.drained_at, deadline)
}

/// Whether a leaving task may wait for its turn. Jobs serve nobody, and what runs only once gets no replacement.
pub(super) fn may_linger(pass: &mut Pass<'_>, task: &Task) -> bool {
    is_movable(task) && drained_node(task, pass.state).is_none_or(|node| has_time(pass, node))
}

fn is_movable(task: &Task) -> bool {
    task.status.state == TaskState::Running && task.slot != 0 && !task.job && !restart::has_had_its_run(task)
}

/// Whether a drained node keeps its global tasks for now. They go last, since the others may need them: a proxy, a log
/// collector, a storage daemon.
pub(super) fn keeps_global_tasks(pass: &mut Pass<'_>, node: &Node) -> bool {
    node.spec.availability == Availability::Drain
        && pass.state.tasks_by_node(&node.id).any(|task| is_movable(task))
        && has_time(pass, node)
}

/// Begins as many moves as may be under way. Returns the slots of `quiet` that are not about to move.
pub(super) fn advance<'s, 'a>(
    pass: &mut Pass<'_>,
    slots: &[&Slot<'a>],
    quiet: Vec<&'s Slot<'a>>,
) -> Vec<&'s Slot<'a>> {
    let state = pass.state;
    let leaving = |slot: &Slot<'a>| slot.live().find(|task| is_leaving(task, state));
    if slots.iter().all(|slot| leaving(slot).is_none()) {
        return quiet;
    }
    if has_failed(slots) {
        pass.plan.push(Command::SetEvictions { service: pass.service.id.clone(), tasks: BTreeSet::new() });
        return Vec::new();
    }
    let config = pass.service.spec.update.clone().unwrap_or_default();
    let busy = slots.iter().filter(|slot| is_under_way(pass, slot, &config)).count();
    let mut room = config.room(busy);
    let mut staying = Vec::new();
    for slot in quiet {
        let Some(task) = leaving(slot) else {
            staying.push(slot);
            continue;
        };
        match slot.keeper(pass) {
            Some(next) if slot::is_stuck(next) => pass.desire(task, TaskState::Shutdown),
            Some(_) => staying.push(slot),
            None if !task.is_evicted() && restart::is_given_up(slot, pass.service) => {
                pass.desire(task, TaskState::Shutdown);
            }
            None if room > 0 => {
                room -= 1;
                handover::begin(pass, slot, config.order);
            }
            None => {}
        }
    }
    staying
}

/// Whether a replacement for the current rebalance has ended by itself, or has no place.
fn has_failed(slots: &[&Slot<'_>]) -> bool {
    let waiting = slots.iter().flat_map(|slot| slot.live()).filter(|task| task.is_evicted());
    let Some(since) = waiting.map(|task| task.evicted_in).max() else { return false };
    let moved = slots.iter().filter(|slot| slot.tasks.iter().any(|task| task.evicted_in == since));
    let mut replacements = moved.flat_map(|slot| &slot.tasks).filter(|task| task.meta.created_in > since);
    replacements.any(|task| restart::has_ended(task) || slot::is_stuck(task))
}

/// Whether the replacement for a leaving or outdated task counts towards the parallelism: until it runs, and for a rebalance
/// until the update's delay has passed too.
fn is_under_way(pass: &mut Pass<'_>, slot: &Slot<'_>, config: &UpdateConfig) -> bool {
    let Some(next) = slot.keeper(pass).filter(|next| !slot::is_stuck(next)) else { return false };
    let Some(before) = slot.tasks.iter().find(|task| task.id != next.id && task.has_run()) else {
        return false;
    };
    match next.status.state {
        TaskState::Running => before.is_evicted() && pass.lasts(next.running_at, config.delay),
        _ => is_leaving(before, pass.state) || !rolling::is_current(pass, before),
    }
}
