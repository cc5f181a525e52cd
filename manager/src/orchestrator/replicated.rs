//! Replicated services: a fixed number of slots on any nodes.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use proto::model::TaskState;

use super::{
    Pass, eviction, moves, restart, rolling,
    slot::{Key, Slot},
};
use crate::api::validate::service::MAX_REPLICAS;

/// Maximum number of tasks that a service with few slots gets in one pass.
const MOST_NEW: usize = 1000;

/// How many more slots a service with `slots` gets in this pass. The next pass creates more, unless a mistyped number has
/// been corrected by then. Each pass looks at all slots, so the share grows with them, which keeps the whole work linear.
/// A service that was stored with more than [`MAX_REPLICAS`] keeps what it has, but grows no further.
pub(super) fn most_new(slots: usize) -> usize {
    let limit = usize::try_from(MAX_REPLICAS).unwrap_or(usize::MAX);
    MOST_NEW.max(slots / 4).min(limit.saturating_sub(slots))
}

/// Creates and removes slots so that there are `replicas`, and maintains the rest. Scaling does not affect the slots that
/// stay.
pub(super) fn reconcile(pass: &mut Pass<'_>, replicas: u64, slots: &[Slot<'_>]) {
    let replicas = usize::try_from(replicas).unwrap_or(usize::MAX);
    let (mut occupied, vacant): (Vec<&Slot<'_>>, Vec<&Slot<'_>>) =
        slots.iter().partition(|s| s.has_live() || restart::is_settled(s, pass.service));
    let excess = occupied.len().saturating_sub(replicas);
    let mut filled: BTreeSet<Key> = occupied.iter().map(|s| s.key.clone()).collect();
    for slot in surplus(&occupied, excess) {
        for task in &slot.tasks {
            pass.desire(task, TaskState::Remove);
        }
        filled.remove(&slot.key);
    }
    occupied.retain(|s| filled.contains(&s.key));
    let missing = replicas.saturating_sub(filled.len());
    let new = missing.min(most_new(filled.len()));
    let free: Vec<Key> = (1..).map(Key::Slot).filter(|k| !filled.contains(k)).take(new).collect();
    for key in free {
        let before = vacant.binary_search_by(|s| s.key.cmp(&key));
        let at = before.map_or(pass.now, |i| restart::soonest(pass, vacant[i]));
        pass.fill(&key, at);
        filled.insert(key);
    }
    // A slot that only the next pass fills keeps its history, which says when it may have another task.
    for slot in vacant.iter().filter(|s| new == missing && !filled.contains(&s.key)) {
        for task in &slot.tasks {
            pass.desire(task, TaskState::Remove);
        }
    }
    tend(pass, &occupied);
}

/// Maintains existing slots: restarts, delayed starts, moves, rolling updates.
pub(super) fn tend(pass: &mut Pass<'_>, slots: &[&Slot<'_>]) {
    let mut quiet = Vec::new();
    for slot in slots {
        if !moves::tend(pass, slot) && !restart::keep(pass, slot) {
            restart::promote(pass, slot);
            quiet.push(*slot);
        }
    }
    // A job has no rolling updates: a new spec is a new run.
    if !pass.service.spec.mode.is_job() {
        let staying = eviction::advance(pass, slots, quiet);
        rolling::advance(pass, slots, &staying);
    }
}

/// The slots to remove when scaling down: first those that do not run, then those on the nodes with the most slots; highest
/// slot numbers first.
fn surplus<'s, 'a>(slots: &[&'s Slot<'a>], count: usize) -> Vec<&'s Slot<'a>> {
    let mut on_node: BTreeMap<Option<&str>, usize> = BTreeMap::new();
    let mut ranked: Vec<(bool, usize, &'s Slot<'a>)> = slots
        .iter()
        .map(|slot| {
            let running = slot.running();
            let node = running.and_then(|t| t.node_id.as_ref()).map(|id| id.as_str());
            // The slot is the n-th on its node; those with the highest n are on the busiest nodes.
            let nth = on_node.entry(node).and_modify(|n| *n += 1).or_default();
            (running.is_some(), *nth, *slot)
        })
        .collect();
    ranked.sort_by_key(|(running, nth, slot)| (*running, Reverse(*nth), Reverse(slot.key.clone())));
    ranked.into_iter().take(count).map(|(.., slot)| slot).collect()
}

#[cfg(test)]
mod tests {
    use super::most_new;

    #[test]
    fn a_service_grows_by_a_quarter_up_to_the_limit() {
        assert_eq!([0, 40_000, 99_990, 100_000, 250_000].map(most_new), [1000, 10_000, 10, 0, 0]);
    }
}
