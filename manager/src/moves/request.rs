//! Turns what a user asks for into a move.

use std::sync::Arc;

use proto::{
    error::ApiError,
    model::{MoveId, MovePhase, MoveScope, Node, NodeState, TaskState, Timestamp, VolumeMove},
};

use super::{obstacles, scope};
use crate::{api::validate::node::label, scheduler::volumes::has, store::state::State};

/// The most nodes that an error names.
const NAMED_NODES: usize = 5;

/// What a request comes to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Resolution {
    /// A move that is not stored yet.
    New(VolumeMove),
    /// It is under way already.
    Known(MoveId),
    /// Nothing has to move.
    Done,
}

/// Moves a volume, from the only node that has it unless `from` is given.
pub fn of_volume(
    state: &State,
    volume: &str,
    from: Option<&Node>,
    to: &Node,
    now: Timestamp,
) -> Result<Resolution, ApiError> {
    let is_meant = |moving: &&Arc<VolumeMove>| {
        moving.scope.volumes.contains(volume) && from.is_none_or(|from| from.id == moving.from)
    };
    let meant = || state.volume_moves.values().filter(is_meant);
    if let Some(known) = meant().find(|moving| moving.to == to.id && is_unfinished(moving)) {
        return Ok(Resolution::Known(known.id.clone()));
    }
    if let Some(other) = meant().find(|moving| !moving.phase.has_ended()) {
        let target = state.nodes.get(&other.to).map_or("another node", |node| label(node));
        return Err(ApiError::conflict(format!("volume {volume} is being moved to {target}"))
            .help(format!("wait for that, or cancel it: rnctl volume move --cancel {volume}")));
    }
    let is_candidate = |node: &&Arc<Node>| from.is_none_or(|from| from.id == node.id);
    let holders = state.nodes.values().filter(is_candidate).filter(|node| has_current(state, node, volume));
    let holders: Vec<&Node> = holders.map(|node| &**node).collect();
    let others: Vec<&Node> = holders.iter().copied().filter(|node| node.id != to.id).collect();
    let from = match others.as_slice() {
        [] if !holders.is_empty() => return Ok(Resolution::Done),
        [] => {
            let place = from.map_or("no node has a".into(), |from| format!("{} has no", label(from)));
            return Err(ApiError::not_found(format!("{place} local volume {volume}")).help(
                "rnctl volume ls --all-nodes lists them; anonymous volumes, and those of plugins or file servers, \
                 do not move",
            ));
        }
        // A slot has its data on the target, so the other one is not what the user has in mind.
        [_] if from.is_none() && to.claims.iter().any(|claim| claim.volume == volume) => {
            return Err(ambiguous(volume, &holders));
        }
        [from] => *from,
        _ => return Err(ambiguous(volume, &holders)),
    };
    let scope = scope::complete(
        state,
        from,
        MoveScope { volumes: [volume.to_owned()].into(), ..MoveScope::default() },
    );
    let planned = between(state, from, to, &scope, now);
    planned.map(Resolution::New).map_err(|error| cannot_move(&scope, error))
}

/// Moves the next volumes that a drain of `from` would leave behind, to the node with the fewest tasks that
/// can take them.
pub fn of_node(state: &State, from: &Node, now: Timestamp) -> Result<Resolution, ApiError> {
    if let Some(known) = state.volume_moves.values().find(|m| m.from == from.id && !m.phase.has_ended()) {
        return Ok(Resolution::Known(known.id.clone()));
    }
    let minds = |service: &str| {
        state.services.named(service).is_some_and(|s| s.spec.follows_volumes() != Some(false))
    };
    let mut holdings = scope::holdings(state, from).into_iter();
    let Some((_, held)) = holdings.find(|(slot, held)| held.is_used && minds(&slot.service)) else {
        return Ok(Resolution::Done);
    };
    let scope = scope::complete(state, from, MoveScope { volumes: held.volumes, ..MoveScope::default() });
    let mut targets: Vec<&Node> =
        state.nodes.values().map(|node| &**node).filter(|node| node.id != from.id).collect();
    targets.sort_by_cached_key(|node| {
        let has_no_session = node.status.state != NodeState::Ready;
        let has_namesake = scope.volumes.iter().any(|name| has(node, name));
        let live = || state.tasks_by_node(&node.id).filter(|task| task.desired <= TaskState::Running);
        let siblings = live().filter(|task| scope.slots.iter().any(|slot| slot.service == task.service_name));
        (has_no_session, has_namesake, siblings.count(), live().count())
    });
    let mut refusals = Vec::new();
    for to in targets {
        match between(state, from, to, &scope, now) {
            Ok(planned) => return Ok(Resolution::New(planned)),
            Err(error) if refusals.contains(&error.message) => {}
            Err(error) => refusals.push(error.message),
        }
    }
    refusals.truncate(NAMED_NODES);
    let why =
        if refusals.is_empty() { "the swarm has no other node".to_owned() } else { refusals.join("; ") };
    let error = ApiError::precondition(why).help(
        "make room on another node; if the data need not move: rnctl service update --follow-volumes=false",
    );
    Err(cannot_move(&scope, error))
}

/// The move that a user wants to cancel.
pub fn to_cancel<'a>(
    state: &'a State,
    volume: &str,
    from: Option<&Node>,
) -> Result<&'a VolumeMove, ApiError> {
    let mut meant = state.volume_moves.values().filter(|moving| {
        !moving.phase.has_ended()
            && moving.scope.volumes.contains(volume)
            && from.is_none_or(|from| from.id == moving.from)
    });
    let first =
        meant.next().ok_or_else(|| ApiError::not_found(format!("volume {volume} is not being moved")))?;
    if meant.next().is_some() {
        return Err(ApiError::conflict(format!("several volumes named {volume} are being moved"))
            .help("name the node that it leaves with --from"));
    }
    Ok(first)
}

fn between(
    state: &State,
    from: &Node,
    to: &Node,
    scope: &MoveScope,
    now: Timestamp,
) -> Result<VolumeMove, ApiError> {
    if let Some(why) = obstacles::absence(from).or_else(|| obstacles::absence(to)) {
        return Err(ApiError::precondition(why).help("both nodes have to be up when a move begins"));
    }
    obstacles::check(state, from, to, scope, now)?;
    Ok(VolumeMove::new(MoveId::random(), from.id.clone(), to.id.clone(), scope.clone()))
}

fn is_unfinished(moving: &VolumeMove) -> bool {
    !moving.phase.has_ended() || moving.phase == MovePhase::Moved && moving.holds_slots
}

/// A node that has not heard of a move's end still lists its outdated copy, or the place for one, under the
/// volume's name.
fn has_current(state: &State, node: &Node, volume: &str) -> bool {
    let is_stale = |moving: &VolumeMove| {
        let loser = if moving.phase == MovePhase::Moved { &moving.from } else { &moving.to };
        *loser == node.id && moving.occupies(loser) && moving.scope.volumes.contains(volume)
    };
    has(node, volume) && !state.volume_moves.values().any(|moving| is_stale(moving))
}

fn ambiguous(volume: &str, holders: &[&Node]) -> ApiError {
    let mut names: Vec<&str> = holders.iter().map(|node| label(node)).collect();
    names.sort_unstable();
    names.truncate(NAMED_NODES);
    ApiError::conflict(format!("several nodes have a volume {volume}: {}", names.join(", ")))
        .help("name the one to move with --from")
}

fn cannot_move(scope: &MoveScope, error: ApiError) -> ApiError {
    ApiError { message: format!("cannot move {}: {}", scope.described(), error.message), ..error }
}
