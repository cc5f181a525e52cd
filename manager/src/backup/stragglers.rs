//! The workers that a restored manager waits for. Somebody may have to point them to it, which takes longer than a new leader
//! waits before it replaces their tasks. The state says who they are, so a restart or another leader waits as well.

use std::time::Duration;

use proto::model::{Node, NodeState};
use tokio::time::timeout;

use crate::store::Store;

/// How long they have, from the start of a term.
pub const PATIENCE: Duration = Duration::from_secs(5 * 60);

/// The status message of such a worker. It is stored, and never changes.
pub(super) const AWAITED: &str = "waiting for the node to follow the restored manager";

pub(crate) fn is_awaited(node: &Node) -> bool {
    node.status.state == NodeState::Unknown && node.status.message == AWAITED
}

/// Waits until each has registered or was removed, or their time is up.
pub(crate) async fn arrived(store: Store) {
    let mut changed = store.watch();
    let all = changed.wait_for(|_| !store.read().nodes.values().any(|node| is_awaited(node)));
    let _ = timeout(PATIENCE, all).await;
}
