//! What an agent has exchanged with the managers since its start.

use std::sync::atomic::AtomicU64;

#[derive(Debug, Default)]
pub struct AgentCounts {
    /// Received messages with assignments.
    pub messages: AtomicU64,
    pub heartbeats: AtomicU64,
}
