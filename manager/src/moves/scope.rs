//! What has to move together.

use std::collections::{BTreeMap, BTreeSet};

use proto::model::{MoveScope, MovingSlot, Node, Task, TaskState};

use crate::{
    scheduler::volumes::{has, names},
    store::state::State,
};

/// All tasks of a slot.
pub fn tasks<'a>(state: &'a State, slot: &MovingSlot) -> impl Iterator<Item = &'a Task> + use<'a> {
    let number = slot.slot;
    let service = state.services.named(&slot.service);
    let all = service.into_iter().flat_map(|service| state.tasks_by_service(&service.id));
    all.map(|task| &**task).filter(move |task| task.slot == number && !task.job)
}

/// Those that should run.
pub fn live_tasks<'a>(state: &'a State, slot: &MovingSlot) -> impl Iterator<Item = &'a Task> + use<'a> {
    tasks(state, slot).filter(|task| task.desired <= TaskState::Running)
}

/// The volumes that a slot has on a node.
pub struct Holding {
    pub volumes: BTreeSet<String>,
    /// The slot runs on them, or waits for them. Otherwise it is scaled away, or has left them behind.
    pub is_used: bool,
}

/// The slots that have data on a node.
pub fn holdings(state: &State, node: &Node) -> BTreeMap<MovingSlot, Holding> {
    let mut all = BTreeMap::new();
    let empty = || Holding { volumes: BTreeSet::new(), is_used: false };
    for claim in node.claims.iter().filter(|claim| has(node, &claim.volume)) {
        let slot = MovingSlot { service: claim.service.clone(), slot: claim.slot };
        let is_waiting = |task: &Task| task.node_id.is_none() && names(task, state).contains(&claim.volume);
        let is_used =
            live_tasks(state, &slot).any(is_waiting) && !live_tasks(state, &slot).any(Task::has_run);
        let holding = all.entry(slot).or_insert_with(empty);
        holding.volumes.insert(claim.volume.clone());
        holding.is_used |= is_used;
    }
    let is_replica = |task: &Task| task.slot != 0 && !task.job && task.desired <= TaskState::Running;
    for task in state.tasks_by_node(&node.id).filter(|task| is_replica(task)) {
        for volume in names(task, state).into_iter().filter(|name| has(node, name)) {
            let holding = all.entry(MovingSlot::of(task)).or_insert_with(empty);
            holding.volumes.insert(volume);
            holding.is_used = true;
        }
    }
    all
}

/// Adds the slots that use the volumes, the other volumes of those, and so on.
pub fn complete(state: &State, node: &Node, mut scope: MoveScope) -> MoveScope {
    let mut holdings = holdings(state, node);
    while let Some(slot) = holdings
        .iter()
        .find(|(_, held)| !held.volumes.is_disjoint(&scope.volumes))
        .map(|(slot, _)| slot.clone())
        && let Some(held) = holdings.remove(&slot)
    {
        scope.volumes.extend(held.volumes);
        scope.slots.extend(held.is_used.then_some(slot));
    }
    scope
}
