//! Nodes of different epochs, after a restore or `--force-new-cluster`. Pure.
//!
//! Those of the earlier epoch usually have no managers and are about to follow, so traffic between the two goes on. But if the old
//! managers still decide, there are two swarms that give out the same addresses, and each leaves the other out of its view.

use std::cmp::Ordering;

use super::{record::NodeFact, roster::Roster};

impl NodeFact {
    /// Whether this node's epoch began before that of `other`.
    pub fn is_behind(&self, other: &Self) -> bool {
        compare(self, other) == Some(Ordering::Less)
    }
}

fn compare(one: &NodeFact, other: &NodeFact) -> Option<Ordering> {
    Some(one.epoch?.cmp(&other.epoch?))
}

/// Whether the managers have replaced the tasks of a node that has not followed them. If it has just come back, it may be with its old
/// managers, and connections to it would be cut as soon as it finds that out.
pub(super) fn is_orphaned(fact: &NodeFact, roster: &Roster) -> bool {
    fact.epoch.is_some_and(|epoch| epoch < roster.as_of.epoch) && roster.down.contains(&fact.node)
}

/// Whether `other` belongs to another swarm than `own`. A node of an earlier epoch that is no member has joined after the backup,
/// and may have any member's address.
pub(super) fn is_foreign(own: &NodeFact, other: &NodeFact, is_member: impl Fn() -> bool) -> bool {
    match compare(own, other) {
        Some(Ordering::Less) => own.superseded,
        Some(Ordering::Greater) => other.superseded || !is_member(),
        Some(Ordering::Equal) | None => false,
    }
}
