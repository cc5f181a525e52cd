//! Tells overload from failure: nodes that have failed stay silent, busy ones are heard late, or say that they are starting. Pure.
//!
//! Replacing the tasks of slow nodes is more work for the leader and for the rest, which makes more of them slow.

use std::collections::BTreeMap;

use proto::model::NodeId;
use tokio::time::Instant;

/// Fewer busy nodes say nothing about the others. Nor does less than a hundredth of all.
const MIN_BUSY_NODES: usize = 8;

/// The busy nodes, and until when each of them counts.
#[derive(Debug, Default)]
pub struct Overload(BTreeMap<NodeId, Instant>);

impl Overload {
    /// A node has missed a heartbeat or is starting, but lives.
    pub fn note(&mut self, node: &NodeId, until: Instant) {
        self.0.insert(node.clone(), until);
    }

    /// Whether so many of all `nodes` are busy that silence proves little.
    pub fn is_high(&mut self, now: Instant, nodes: usize) -> bool {
        self.0.retain(|_, until| now < *until);
        self.0.len() >= MIN_BUSY_NODES.max(nodes / 100)
    }
}
