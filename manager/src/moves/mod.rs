//! Moves of volumes: the leader's part. It decides the phases; the two nodes do the work and confirm it.
//!
//! * `request`: what a user asks for, as a move. `scope`: what has to move together. `obstacles`: what stands
//!   in the way.
//! * The orchestrator replaces the tasks (`orchestrator/moves.rs`), and the scheduler keeps others off the
//!   volumes (`scheduler/moves.rs`).

mod obstacles;
pub(crate) mod request;
mod scope;

use proto::model::{MovePhase, MoveSide, NodeId, Task, TaskState, Timestamp, VolumeMove};

use crate::{
    control_loop::Plan,
    scheduler::{moves::is_tied, volumes::has},
    store::{
        command::{Command, MoveChange},
        state::State,
    },
};

/// So many moves stay after they are over, for the clients that wait for them.
const KEPT_MOVES: usize = 32;

/// What becomes of a move.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Decision {
    Change(MoveChange),
    /// The nodes are at work, or it is over.
    Leave,
    /// Something else has to happen first.
    Wait(String),
}

/// Takes each move a step further if it can.
pub fn plan(state: &State, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let mut change = |moving: &VolumeMove, change| {
        plan.push(Command::ChangeMove { id: moving.id.clone(), step: moving.step, change });
    };
    let mut over = Vec::new();
    for moving in state.volume_moves.values() {
        if let Decision::Change(decided) = decide(state, moving, now) {
            change(moving, decided);
        } else if is_over(moving) {
            over.push(moving);
        }
    }
    over.sort_by_key(|moving| moving.meta.version);
    over.iter().rev().skip(KEPT_MOVES).for_each(|moving| change(moving, MoveChange::Forget));
    plan
}

/// What a move waits for, other than its nodes' work.
pub fn waits_for(state: &State, moving: &VolumeMove, now: Timestamp) -> Option<String> {
    match decide(state, moving, now) {
        Decision::Wait(why) => Some(why),
        Decision::Change(_) | Decision::Leave => None,
    }
}

fn is_over(moving: &VolumeMove) -> bool {
    moving.phase.has_ended() && !(moving.holds_slots || moving.awaits_source || moving.awaits_target)
}

fn decide(state: &State, moving: &VolumeMove, now: Timestamp) -> Decision {
    use MovePhase::{Aborted, CatchingUp, Copying, Finishing, Moved, Preparing, Switching};

    if matches!(moving.phase, Moved | Aborted) {
        return wind_up(state, moving);
    }
    let enter = |phase| Decision::Change(MoveChange::Enter(phase, moving.scope.clone()));
    let abort = |why: String| Decision::Change(MoveChange::Abort(why));
    let Some(to) = state.nodes.get(&moving.to) else {
        return abort("its target was removed from the swarm".into());
    };
    let is_confirmed = !moving.awaits_source && !moving.awaits_target;
    if moving.phase == Switching {
        return if is_confirmed {
            enter(Moved)
        } else {
            obstacles::absence(to).map_or(Decision::Leave, Decision::Wait)
        };
    }
    if let Some(why) = obstacles::failed_successor(state, moving) {
        return abort(why);
    }
    // The claims pass to the target at the end, and only hold for volumes that it has reported.
    let is_listed = moving.scope.volumes.iter().all(|name| has(to, name));
    if moving.phase == Finishing && is_confirmed && is_listed && obstacles::absence(to).is_none() {
        return obstacles::lingering_task(state, moving).map_or_else(|| enter(Switching), Decision::Wait);
    }
    let Some(from) = state.nodes.get(&moving.from) else {
        return abort("its source was removed from the swarm".into());
    };
    let fall_back = |why| if moving.phase == Copying { Decision::Wait(why) } else { enter(Copying) };
    if let Some(why) = obstacles::absence(from).or_else(|| obstacles::absence(to)) {
        return fall_back(why);
    }
    if moving.phase == Finishing {
        return Decision::Leave;
    }
    let scope = scope::complete(state, from, moving.scope.clone());
    if let Err(error) = obstacles::check(state, from, to, &scope, now) {
        return abort(error.message);
    }
    if scope != moving.scope {
        return Decision::Change(MoveChange::Enter(Copying, scope));
    }
    if let Some(why) = obstacles::delay(state, from, &scope) {
        return fall_back(why);
    }
    if !is_confirmed {
        return Decision::Leave;
    }
    if moving.phase == Copying {
        return enter(Preparing);
    }
    await_successors(state, moving)
        .unwrap_or_else(|| enter(if moving.phase == Preparing { CatchingUp } else { Finishing }))
}

/// None once each slot has a successor that can take over.
fn await_successors(state: &State, moving: &VolumeMove) -> Option<Decision> {
    moving.scope.slots.iter().find_map(|slot| {
        scope::live_tasks(state, slot).next()?;
        match scope::live_tasks(state, slot).find(|task| is_on(task, &moving.to)) {
            Some(next) if next.status.state == TaskState::Ready => None,
            Some(next) if !next.reason().is_empty() => {
                Some(Decision::Wait(format!("{slot}: {}", next.reason())))
            }
            _ => Some(Decision::Leave),
        }
    })
}

fn is_on(task: &Task, node: &NodeId) -> bool {
    task.node_id.as_ref() == Some(node)
}

/// After its end, a move only waits until its slots run where the volumes are, and the nodes have cleaned up.
fn wind_up(state: &State, moving: &VolumeMove) -> Decision {
    for (side, node) in [(MoveSide::Source, &moving.from), (MoveSide::Target, &moving.to)] {
        if moving.awaits(side) && state.nodes.get(node).is_none() {
            return Decision::Change(MoveChange::Confirm(side));
        }
    }
    if !moving.holds_slots {
        return Decision::Leave;
    }
    let home = if moving.phase == MovePhase::Moved { &moving.to } else { &moving.from };
    let is_settled = |task: &Task| {
        let is_free = !is_on(task, &moving.to) && !is_tied(state, moving, task);
        task.has_run() || is_free
    };
    let has_arrived = |slot| {
        let is_wanted = scope::tasks(state, slot).any(|task| task.desired < TaskState::Remove);
        let mut live = scope::live_tasks(state, slot).peekable();
        !is_wanted || live.peek().is_some() && live.all(is_settled)
    };
    match moving.scope.slots.iter().find(|slot| !has_arrived(slot)) {
        Some(slot) if state.nodes.get(home).is_some() => Decision::Wait(format!("{slot} is starting")),
        _ => Decision::Change(MoveChange::Release),
    }
}
