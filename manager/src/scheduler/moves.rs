//! Where tasks may run while volumes move.

use std::sync::Arc;

use proto::model::{MovePhase, MoveSide, MovingSlot, NodeId, Task, TaskAllocation, Timestamp, VolumeMove};

use super::{
    NodeInfo,
    equipment::is_equipped,
    filter,
    succession::Successions,
    volumes::{Tie, names},
};
use crate::{api::validate::node::label, store::state::State};

/// A slot that a move holds runs only where its volumes are, even if its service does not follow them. After
/// the move's end, a user can free it by saying that the data need not be followed.
pub(crate) fn is_tied(state: &State, moving: &VolumeMove, task: &Task) -> bool {
    let Some(service) = state.services.get(&task.service_id) else { return false };
    let uses_them = || names(task, state).iter().any(|name| moving.scope.volumes.contains(name));
    !moving.phase.has_ended() || service.spec.follows_volumes() != Some(false) && uses_them()
}

/// Where such a task has to run.
pub(super) fn tie(state: &State, task: &Task) -> Option<Tie> {
    let moving =
        state.volume_moves.values().find(|moving| moving.holds(task) && is_tied(state, moving, task))?;
    let home = state.nodes.get(if moving.phase == MovePhase::Moved { &moving.to } else { &moving.from })?;
    let volumes: Vec<&str> = moving.scope.volumes.iter().map(String::as_str).collect();
    let reason = format!("volume {} is on {}", volumes.join(", "), label(home));
    Some(Tie { nodes: [home.id.clone()].into(), reason, until: None })
}

/// A volume of the task that a move keeps it from using on a node.
pub(super) fn barred_volume(state: &State, task: &Task, node: &NodeId) -> Option<String> {
    if task.spec.container.mounts.is_empty() {
        return None;
    }
    let mut closing = state.volume_moves.values().filter(|moving| closes(moving, node, task));
    closing.find_map(|moving| names(task, state).into_iter().find(|name| moving.scope.volumes.contains(name)))
}

fn closes(moving: &VolumeMove, node: &NodeId, task: &Task) -> bool {
    match (moving.side_of(node), moving.phase) {
        (None, _) | (Some(MoveSide::Target), MovePhase::Moved) => false,
        // The orchestrator takes every task of a held slot on the target for the move's own, which it has
        // bound there.
        (Some(MoveSide::Target), _) => {
            let is_bound = task.slot != 0 && task.node_id.as_ref() == Some(node);
            !is_bound && (moving.occupies(node) || moving.holds(task))
        }
        (Some(MoveSide::Source), MovePhase::Preparing | MovePhase::CatchingUp) => false,
        (Some(MoveSide::Source), MovePhase::Finishing | MovePhase::Switching) => true,
        // The outdated copy may still have the volume's name.
        (Some(MoveSide::Source), MovePhase::Moved) => moving.awaits_source,
        // The seal may not be lifted yet. An update's successor only fetches its image, and must find a place
        // to do so.
        (Some(MoveSide::Source), MovePhase::Copying | MovePhase::Aborted) => {
            moving.awaits_source && !task.is_successor()
        }
    }
}

/// Whether a node can take successors for all these tasks. The error has the first slot that it cannot take,
/// and the reason.
pub(crate) fn admit(
    state: &State,
    node: &NodeId,
    tasks: &[&Task],
    now: Timestamp,
) -> Result<(), (MovingSlot, String)> {
    let Some(node) = state.nodes.get(node).filter(|_| !tasks.is_empty()) else { return Ok(()) };
    let mut info = NodeInfo::of(node, state, now, &Successions::of(state));
    for &old in tasks {
        let Some(service) = state.services.get(&old.service_id) else { continue };
        let ports = service.spec.endpoint.ports.clone();
        let next = Arc::new(Task {
            spec: service.spec.task.clone(),
            node_id: Some(node.id.clone()),
            allocation: Some(TaskAllocation { ports, ..old.allocation.clone().unwrap_or_default() }),
            slot: old.slot,
            ..Task::new(old.id.clone(), old.service_id.clone(), old.service_name.clone())
        });
        filter::check(&next, &info, state).map_err(|refusal| (MovingSlot::of(old), refusal.to_string()))?;
        // For the scheduler this is a preference, since it may know of no node that has what the task needs.
        if !is_equipped(node, &next.spec) && state.nodes.values().any(|other| is_equipped(other, &next.spec))
        {
            return Err((
                MovingSlot::of(old),
                "it lacks a plugin, or has another platform than the image".into(),
            ));
        }
        info.give(&next);
    }
    Ok(())
}
