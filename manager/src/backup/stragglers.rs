//! The workers that a restored manager waits for. Somebody may have to point them to it, which takes longer than a new leader
//! waits before it replaces their tasks. The state says who they are, so a restart or another leader waits as well.

use std::time::Duration;

use proto::model::{Node, NodeState, Timestamp};
use tokio::time::timeout;

use crate::store::{State, Store};

/// How long they have, from the start of a term.
pub const RETURN_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// The status message of such a worker. It is stored, and never changes.
pub(crate) const AWAITED: &str = "waiting for the node to follow the restored manager";

pub fn is_awaited(node: &Node) -> bool {
    node.status.state == NodeState::Unknown && node.status.message == AWAITED
}

/// When the swarm last went on from a state that may be older than its nodes'; zero if it never has.
pub(crate) fn epoch_start(state: &State) -> Timestamp {
    Timestamp(state.cluster.as_ref().map_or(0, |cluster| cluster.epoch.saturating_mul(1000)))
}

/// When the last node has followed into this epoch: `now` while one is awaited. The state does not say what has changed in a node, so
/// each change in the epoch's first minutes counts.
pub(crate) fn last_arrival(state: &State, now: Timestamp) -> Option<Timestamp> {
    let start = epoch_start(state);
    if start == Timestamp::default() {
        return None;
    }
    if state.nodes.values().any(|node| is_awaited(node)) {
        return Some(now);
    }
    // A backup whose clock was ahead gives an epoch that has not begun by this one.
    let first = if start <= now { start } else { Timestamp::default() };
    let first_minutes = first..=start.after(RETURN_TIMEOUT.into()).min(now);
    state.nodes.values().map(|node| node.meta.updated_at).filter(|at| first_minutes.contains(at)).max()
}

/// Waits until each has registered or was removed, or their time is up.
pub(crate) async fn arrived(store: Store) {
    let mut changed = store.watch();
    let all = changed.wait_for(|_| !store.read().nodes.values().any(|node| is_awaited(node)));
    let _ = timeout(RETURN_TIMEOUT, all).await;
}
