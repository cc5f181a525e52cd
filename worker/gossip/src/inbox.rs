//! Acknowledgements that wait for the kernel. Pure.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use proto::model::{NetworkId, NodeId};

use super::notice::NoticeId;

/// How far a notice is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Receipt {
    /// It is in the kernel, so the acknowledgement is due at once.
    Applied,
    Deferred,
    /// It was deferred before.
    Repeated,
}

/// Acknowledgements that are owed to other nodes, and to this node itself.
#[derive(Default)]
pub(super) struct Inbox {
    /// With the revision of the view that contains the change.
    owed: BTreeMap<NetworkId, BTreeMap<(NodeId, NoticeId), u64>>,
    applied: BTreeMap<NetworkId, u64>,
    applied_all: u64,
}

impl Inbox {
    /// Records that `to` waits for `revision` of a network.
    pub(super) fn defer_ack(
        &mut self,
        network: &NetworkId,
        to: &NodeId,
        id: NoticeId,
        revision: u64,
    ) -> Receipt {
        let applied = self.applied.get(network).copied().unwrap_or(self.applied_all);
        if applied >= revision {
            return Receipt::Applied;
        }
        match self.owed.entry(network.clone()).or_default().entry((to.clone(), id)) {
            Entry::Occupied(_) => Receipt::Repeated,
            Entry::Vacant(new) => {
                new.insert(revision);
                Receipt::Deferred
            }
        }
    }

    /// The kernel now has `revision` of all networks except `failed`. Returns the acknowledgements that are due.
    pub(super) fn applied(&mut self, revision: u64, failed: &BTreeSet<NetworkId>) -> Vec<(NodeId, NoticeId)> {
        // A failed network keeps its last revision in this map until it has caught up.
        let before = self.applied_all;
        self.applied.retain(|network, _| failed.contains(network));
        for network in failed {
            self.applied.entry(network.clone()).or_insert(before);
        }
        self.applied_all = self.applied_all.max(revision);
        let mut due = Vec::new();
        for (network, owed) in &mut self.owed {
            if failed.contains(network) {
                continue;
            }
            due.extend(owed.extract_if(.., |_, needed| *needed <= revision).map(|(ack, _)| ack));
        }
        self.owed.retain(|_, owed| !owed.is_empty());
        due
    }

    /// This node has left a network, so its notices no longer matter here.
    pub(super) fn left(&mut self, network: &NetworkId) -> Vec<(NodeId, NoticeId)> {
        self.owed.remove(network).unwrap_or_default().into_keys().collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use super::*;

    fn node(name: &str) -> NodeId {
        name.parse().unwrap()
    }

    #[test]
    fn an_answer_waits_for_the_kernel() {
        let mut inbox = Inbox::default();
        let net: NetworkId = "n1".parse().unwrap();
        assert_eq!(inbox.defer_ack(&net, &node("a"), 1, 5), Receipt::Deferred);
        assert_eq!(inbox.defer_ack(&net, &node("a"), 1, 5), Receipt::Repeated);
        assert!(inbox.applied(4, &BTreeSet::new()).is_empty());
        assert_eq!(inbox.applied(5, &BTreeSet::new()), [(node("a"), 1)]);
        assert_eq!(inbox.defer_ack(&net, &node("b"), 9, 5), Receipt::Applied, "already there");
    }

    #[test]
    fn a_network_that_could_not_be_programmed_is_not_acknowledged() {
        let mut inbox = Inbox::default();
        let (net, other): (NetworkId, NetworkId) = ("n1".parse().unwrap(), "n2".parse().unwrap());
        assert!(inbox.applied(3, &BTreeSet::new()).is_empty());
        assert_eq!(inbox.defer_ack(&net, &node("a"), 1, 5), Receipt::Deferred);
        assert_eq!(inbox.defer_ack(&other, &node("a"), 2, 5), Receipt::Deferred);
        assert_eq!(inbox.applied(6, &BTreeSet::from([net.clone()])), [(node("a"), 2)]);
        assert_eq!(inbox.defer_ack(&net, &node("b"), 4, 6), Receipt::Deferred);
        assert_eq!(
            inbox.defer_ack(&net, &node("b"), 5, 3),
            Receipt::Applied,
            "what it had before it failed still holds"
        );
        assert_eq!(inbox.applied(7, &BTreeSet::new()), [(node("a"), 1), (node("b"), 4)]);
        assert_eq!(inbox.defer_ack(&net, &node("b"), 6, 7), Receipt::Applied);
    }
}
