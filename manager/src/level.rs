//! When the cluster level rises. What it decides is in `store::level`.

use proto::{
    error::ApiError,
    model::{Level, Millis, Node, NodeState, Timestamp},
};
use tokio::time::Instant;

use crate::{
    api::validate::node::label,
    control_loop::Plan,
    store::{self, Command, State},
};

/// How long all nodes must have been able to do the next level before it rises by itself. Until then they can go back.
pub const WAIT: Millis = Millis::secs(3600);

/// The most nodes that a message names.
const NAMED: usize = 5;

/// Why a node keeps the swarm from the newest level.
fn obstacle(node: &Node) -> Option<String> {
    let name = label(node);
    match &node.description {
        None => Some(format!("{name} has not reported its version")),
        Some(d) if node.level() < Some(Level::NEWEST) => Some(format!("{name} runs {}", d.engine_version)),
        // It may be going back to an older version right now, and would stop when it returns.
        Some(_) if node.raft_id != 0 && node.status.state != NodeState::Ready => {
            Some(format!("manager {name} is not ready"))
        }
        Some(_) => None,
    }
}

/// Refuses rules for the border below their level. A leader of an earlier release would take them and enforce nothing, so the
/// node that is given them has to ask this too.
///
/// # Errors
/// The level is too low.
pub fn require_border(level: Level) -> Result<(), ApiError> {
    Ok(store::level::require(level, store::level::BORDER)?)
}

/// The level to which the swarm can rise now; `None` if it is at the newest.
///
/// # Errors
/// It names the nodes that are in the way.
pub fn next(state: &State) -> Result<Option<Level>, ApiError> {
    let level = state.level();
    if level == Level::NEWEST {
        return Ok(None);
    }
    let mut obstacles = state.nodes.values().filter_map(|node| obstacle(node));
    let mut named: Vec<String> = obstacles.by_ref().take(NAMED).collect();
    if named.is_empty() {
        return Ok(Some(Level::NEWEST));
    }
    named.extend(Some(obstacles.count()).filter(|more| *more > 0).map(|more| format!("and {more} more")));
    Err(ApiError::precondition(format!(
        "the swarm stays at level {level}, because not all nodes can do level {}: {}",
        Level::NEWEST,
        named.join(", ")
    ))
    .help("upgrade or start these nodes, or remove them: rnctl node rm NODE"))
}

/// What users should know about an upgrade that is not complete.
pub fn warning(state: &State) -> Option<String> {
    match next(state) {
        Err(obstacles) => Some(obstacles.message),
        Ok(None) => None,
        Ok(Some(next)) => {
            let when = if is_held(state) { "is held" } else { "rises an hour after the last upgrade" };
            Some(format!(
                "all nodes can do level {next}; the swarm's level {} {when}. To raise it now: rnctl swarm \
                 raise-level",
                state.level()
            ))
        }
    }
}

fn is_held(state: &State) -> bool {
    state.cluster.as_ref().is_some_and(|cluster| cluster.spec.holds_level())
}

/// Raises the level after [`WAIT`]. Each leader waits anew.
#[derive(Debug, Default)]
pub struct LevelRaiser {
    possible_since: Option<Instant>,
}

impl LevelRaiser {
    /// Plans one pass. The wait goes by the `monotonic` clock: nothing lowers a level that a jump of the date has raised.
    pub fn plan(&mut self, state: &State, now: Timestamp, monotonic: Instant) -> Plan {
        let mut plan = Plan::default();
        let Some(level) = next(state).ok().flatten().filter(|_| !is_held(state)) else {
            self.possible_since = None;
            return plan;
        };
        let waited = Millis::from(monotonic - *self.possible_since.get_or_insert(monotonic));
        if waited.0 < WAIT.0 {
            plan.wake(now.after(Millis(WAIT.0 - waited.0)));
        } else {
            plan.push(Command::RaiseLevel(level));
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use proto::model::{Cluster, HOLD_LEVEL, engine_version};

    use super::*;
    use crate::tests::fixture;

    fn node(name: &str, version: &str) -> Node {
        let mut node = fixture::node(name);
        node.description.as_mut().unwrap().engine_version = version.into();
        node
    }

    fn cluster(hold: &str) -> Cluster {
        let mut cluster = Cluster { level: Level::FIRST, ..fixture::cluster() };
        cluster.spec.labels.insert(HOLD_LEVEL.into(), hold.into());
        cluster
    }

    #[test]
    fn the_level_rises_after_all_nodes_could_for_the_whole_wait() {
        let (mut state, mut raiser) = (State::default(), LevelRaiser::default());
        let start = Instant::now();
        let mut pass = |state: &State, halves: u64| {
            // The date jumps back and forth by months.
            let date = Timestamp(halves % 2 * 2000 * WAIT.0);
            raiser.plan(state, date, start + std::time::Duration::from_millis(halves * WAIT.0 / 2)).commands
        };
        state.put(cluster("false"));
        state.put(node("n1", &engine_version()));
        assert_eq!(pass(&state, 0), []);
        state.put(node("n2", "0.1.0"));
        assert_eq!(pass(&state, 2), []);
        state.put(node("n2", &engine_version()));
        assert_eq!(pass(&state, 3), [], "the wait begins again");
        state.put(cluster("true"));
        assert_eq!(pass(&state, 9), []);
        state.put(cluster("false"));
        assert_eq!((pass(&state, 10), pass(&state, 11)), (vec![], vec![]));
        let raise = pass(&state, 12);
        fixture::must(&mut state, raise, Timestamp(0));
        assert_eq!((state.level(), warning(&state), pass(&state, 20)), (Level::NEWEST, None, vec![]));
    }

    #[test]
    fn nodes_in_the_way_are_named() {
        let mut state = State::default();
        state.put(cluster("false"));
        state.put(node("n1", "0.1.0"));
        state.put(Node { description: None, ..node("n2", "") });
        state.put(Node { raft_id: 1, status: Default::default(), ..node("n3", &engine_version()) });
        state.put(Node { status: Default::default(), ..node("n4", &engine_version()) });
        let said = next(&state).unwrap_err().message;
        assert!(
            said.ends_with("n1 runs 0.1.0, n2 has not reported its version, manager n3 is not ready"),
            "{said}"
        );
    }
}
