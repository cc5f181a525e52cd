//! A change of this node's endpoints, and the wait until others have it.

use std::{collections::BTreeSet, time::Duration};

use proto::model::{NetworkId, NodeId, TaskId};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::record::{EndpointRecord, Seq};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) task: TaskId,
    pub(crate) seq: Seq,
    /// None: the endpoint is withdrawn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) record: Option<EndpointRecord>,
}

/// The nodes that a change concerns.
#[derive(Debug, Default)]
pub(crate) struct Audience {
    pub(crate) awaited: Vec<NodeId>,
    /// They do not answer, but may still hear.
    pub(crate) silent: Vec<NodeId>,
}

/// The other end of a [`ChangeHandle`]. Dropping it ends the wait.
pub(crate) type Missing = watch::Sender<BTreeSet<NodeId>>;

/// A wait that is still open when the protocol changes.
pub(crate) struct OpenChange {
    pub(crate) network: NetworkId,
    pub(crate) missing: Missing,
}

/// The result of announcing a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AckReport {
    /// Every live member that is not stalled, including this node, has the change in its kernel.
    pub all: bool,
    /// Members that have not acknowledged in time. They will get the change later.
    pub missing: Vec<NodeId>,
}

/// A change that is being announced.
#[derive(Debug, Clone)]
pub struct ChangeHandle {
    pub(crate) missing: watch::Receiver<BTreeSet<NodeId>>,
}

impl ChangeHandle {
    /// A change that concerns nobody.
    pub(crate) fn nothing() -> Self {
        Self { missing: watch::channel(BTreeSet::new()).1 }
    }

    /// Waits until every live member of the network has the change in its kernel, or for `limit`. Returns at once if there
    /// is nobody to wait for.
    pub async fn acknowledged(&self, limit: Duration) -> AckReport {
        let mut rx = self.missing.clone();
        // An error means that the actor has given up or ended; the rest then counts as missing.
        let _ = tokio::time::timeout(limit, rx.wait_for(BTreeSet::is_empty)).await;
        let missing: Vec<_> = rx.borrow().iter().cloned().collect();
        AckReport { all: missing.is_empty(), missing }
    }
}
