//! The workers that a restored manager waits for. Somebody may have to point them to it, which takes longer than a new leader
//! waits before it replaces their tasks.

use std::time::Duration;

use proto::model::{NodeId, NodeState};
use tokio::time::{Instant, timeout_at};

use crate::store::Store;

/// Workers that have yet to follow. By default there are none.
#[derive(Debug, Clone)]
pub struct Stragglers {
    nodes: Vec<NodeId>,
    until: Instant,
}

impl Default for Stragglers {
    fn default() -> Self {
        Self::new(Vec::new())
    }
}

impl Stragglers {
    /// How long they have.
    pub const PATIENCE: Duration = Duration::from_secs(5 * 60);

    pub(super) fn new(nodes: Vec<NodeId>) -> Self {
        Self { nodes, until: Instant::now() + Self::PATIENCE }
    }

    /// Waits until each has registered or was removed, or their time is up.
    pub(crate) async fn arrived(mut self, store: Store) {
        let mut changed = store.watch();
        let all = changed.wait_for(|_| {
            let state = store.read();
            self.nodes.retain(|id| state.nodes.get(id).is_some_and(|n| n.status.state == NodeState::Unknown));
            self.nodes.is_empty()
        });
        let _ = timeout_at(self.until, all).await;
    }
}
