//! Nodes that have fallen silent together, or that a new leader waits for. As long as some of them keep arriving, the others are
//! more likely slow than dead: hundreds of daemons may be starting on the same few processors. Pure.

use std::{collections::BTreeSet, time::Duration};

use proto::model::NodeId;
use tokio::time::Instant;

/// Arrivals extend the others' time by no more than this. A node that is really lost must not keep its tasks for ever.
const LONGEST_EXTENSION: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct Cohort {
    nodes: BTreeSet<NodeId>,
    /// The deadline that the last of them was given, and beyond which the extension counts.
    deadline: Option<Instant>,
    extended_to: Option<Instant>,
}

impl Cohort {
    pub(super) fn add(&mut self, node: &NodeId, deadline: Instant) {
        self.nodes.insert(node.clone());
        self.deadline = self.deadline.max(Some(deadline));
    }

    pub(super) fn remove(&mut self, node: &NodeId) {
        self.nodes.remove(node);
    }

    /// A node is back, and has until `deadline` for its next sign of life. So have those that were awaited with it.
    pub(super) fn arrive(&mut self, node: &NodeId, deadline: Instant) {
        if self.nodes.remove(node) {
            self.extended_to = self.deadline.map(|given| deadline.min(given + LONGEST_EXTENSION));
        }
    }

    /// The nodes that are still awaited, each with the time that others' arrivals have given it.
    pub(super) fn extensions(&self) -> impl Iterator<Item = (&NodeId, Instant)> {
        self.nodes.iter().filter_map(|node| Some((node, self.extended_to?)))
    }
}
