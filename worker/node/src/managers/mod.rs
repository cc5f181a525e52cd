//! The interface between the engine and the managers of a swarm. The agent in the crate `worker` does the communication.
//!
//! * [`AgentStatus`]: status of the connection. [`Reports`]: task statuses. [`attachments`]: requests to attach containers.
//!   [`TaskLogs`]: output of tasks. [`images`]: those of other nodes. [`moves`]: of volumes.

pub mod attachments;
pub mod images;
pub mod moves;
mod reports;

use std::net::SocketAddr;

use async_trait::async_trait;
use futures::stream::BoxStream;
use network::assigned::Fence;
use proto::{model::TaskId, pb};

pub use attachments::{AttachmentRequest, Attachments};
pub use reports::Reports;

/// Status of the connection to the managers, for `info` and the supervisors.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AgentStatus {
    /// The manager that this node has a session with.
    pub manager: Option<SocketAddr>,
    /// Whether a manager has sent assignments since this start. Until then those stored on disk apply.
    pub synced: bool,
    /// The first assignments received since this start.
    pub since: Fence,
    /// Why there is no session.
    pub error: String,
    /// Since when there is none.
    pub lost_at: Option<tokio::time::Instant>,
    /// Another machine runs as this node, so the agent has given up.
    pub refusal: Option<proto::error::ApiError>,
    /// The managers have removed this node.
    pub is_removed: bool,
}

/// Selects log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskLogOptions {
    /// Continue until the task has ended.
    pub follow: bool,
    /// Only this many of the last existing lines; none = all.
    pub tail: Option<usize>,
    /// Only lines from this time on, in ns since the epoch.
    pub since: u64,
    /// Only lines up to this time, in ns since the epoch; 0 = all.
    pub until: u64,
}

/// Provides the output of tasks.
#[async_trait]
pub trait TaskLogs: Send + Sync + 'static {
    /// The output of a task that runs, or ran, here; or why there is none.
    async fn logs(
        &self,
        task: &TaskId,
        options: TaskLogOptions,
    ) -> Result<BoxStream<'static, Result<pb::LogLine, String>>, String>;
}
