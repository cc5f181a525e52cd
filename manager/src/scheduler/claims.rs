//! Records which node has the data of each slot, so that this outlives the slot's tasks and its service.
//!
//! A slot claims its volumes where it first runs. It keeps them when it moves away, until they are removed, another slot uses
//! them, or its user says that the data need not be followed.

use std::collections::{BTreeMap, BTreeSet};

use proto::model::{
    ConditionCode::VolumeLeftBehind, Level, MovePhase, MovingSlot, Node, NodeId, Service, Task, TaskState,
    Timestamp, VolumeClaim,
};

use super::volumes::{has, last_runs, names};
use crate::{
    control_loop::Plan,
    store::{
        command::{Command, ObjectId},
        state::State,
    },
};

/// The node of each claim.
type Claims<'a> = BTreeMap<VolumeClaim, &'a NodeId>;

/// Brings the nodes' claims up to date, and ends the warnings of tasks that are with their data now.
pub(super) fn plan(state: &State, plan: &mut Plan, now: Timestamp) {
    if state.level() < Level::VOLUME_CLAIMS {
        return;
    }
    let mut claims = Claims::new();
    for node in state.nodes.values() {
        claims.extend(node.claims.iter().filter(|c| has(node, &c.volume)).map(|c| (c.clone(), &node.id)));
    }
    for service in state.services.values() {
        if service.spec.task.container.mounts.iter().any(|mount| mount.is_local_data()) {
            for task in follow(state, service, &mut claims) {
                let object = ObjectId::Task(task.id.clone());
                plan.settle(object, &task.conditions, VolumeLeftBehind, Ok::<_, String>(()), now);
            }
        }
    }
    follow_moves(state, &mut claims);
    let mut by_node: BTreeMap<&NodeId, Vec<VolumeClaim>> = BTreeMap::new();
    claims.into_iter().for_each(|(claim, node)| by_node.entry(node).or_default().push(claim));
    for node in state.nodes.values() {
        let claims = without_superseded(by_node.remove(&node.id).unwrap_or_default(), state);
        if claims != node.claims {
            plan.push(Command::SetClaims { id: node.id.clone(), claims });
        }
    }
}

/// Lets the last run of each slot claim its volumes. Returns the tasks that have them on their own node.
fn follow<'a>(state: &'a State, service: &Service, claims: &mut Claims<'a>) -> Vec<&'a Task> {
    let runs: Vec<_> =
        last_runs(state, service).into_values().map(|task| (task, names(task, state))).collect();
    let running = runs.iter().filter(|(task, _)| task.status.state == TaskState::Running);
    let used: BTreeSet<(Option<&NodeId>, &String)> = running
        .flat_map(|(task, volumes)| volumes.iter().map(|name| (task.node_id.as_ref(), name)))
        .collect();
    let is_tied = service.spec.follows_volumes() != Some(false);
    let mut at_home = Vec::new();
    for (task, volumes) in &runs {
        let Some(own) = node_of(task, state) else { continue };
        let claim = |volume: &String| VolumeClaim {
            service: service.spec.name.clone(),
            slot: task.slot,
            volume: volume.clone(),
        };
        let is_left =
            |node: &NodeId, volume| is_tied && *node != own.id && !used.contains(&(Some(node), volume));
        if volumes.iter().any(|volume| claims.get(&claim(volume)).is_some_and(|node| is_left(node, volume))) {
            continue;
        }
        let has_left =
            |node: &&Node| volumes.iter().any(|volume| has(node, volume) && is_left(&node.id, volume));
        let home = earlier_nodes(task, state).find(has_left).unwrap_or(own);
        let there: Vec<_> = volumes.iter().filter(|volume| has(home, volume)).map(claim).collect();
        at_home.extend((home.id == own.id && !there.is_empty()).then_some(*task));
        claims.extend(there.into_iter().map(|claim| (claim, &home.id)));
    }
    at_home
}

/// Until a slot has run on the target of its move, its last run is still the one on the source, and must not take the claim back.
fn follow_moves<'a>(state: &'a State, claims: &mut Claims<'a>) {
    for moved in
        state.volume_moves.values().filter(|moving| moving.phase == MovePhase::Moved && moving.holds_slots)
    {
        for (claim, node) in claims.iter_mut().filter(|(_, node)| ***node == moved.from) {
            let slot = MovingSlot { service: claim.service.clone(), slot: claim.slot };
            if moved.scope.slots.contains(&slot) && moved.scope.volumes.contains(&claim.volume) {
                *node = &moved.to;
            }
        }
    }
}

fn node_of<'a>(task: &Task, state: &'a State) -> Option<&'a Node> {
    state.nodes.get(task.node_id.as_ref()?).map(|node| &**node)
}

/// Where a task that has moved away from its data ran before, latest first. It may have moved before there were claims.
fn earlier_nodes<'a>(task: &Task, state: &'a State) -> impl Iterator<Item = &'a Node> + use<'a> {
    let has_moved = task.conditions.iter().any(|condition| condition.kind.code() == VolumeLeftBehind);
    let all = has_moved.then(|| state.tasks_by_service(&task.service_id)).into_iter().flatten();
    let mut runs: Vec<_> = all.filter(|other| other.slot == task.slot && other.has_run()).collect();
    runs.sort_by_key(|run| run.meta.created_in);
    runs.into_iter().rev().filter_map(move |run| node_of(run, state))
}

/// Leaves out the claims of removed services to volumes that others have now. Services that come and go under ever new names
/// would add claims without end.
fn without_superseded(mut claims: Vec<VolumeClaim>, state: &State) -> Vec<VolumeClaim> {
    let exists = |claim: &VolumeClaim| state.services.named(&claim.service).is_some();
    let taken: BTreeSet<String> = claims.iter().filter(|c| exists(c)).map(|c| c.volume.clone()).collect();
    claims.retain(|claim| exists(claim) || !taken.contains(&claim.volume));
    claims
}
