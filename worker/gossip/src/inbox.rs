//! Acknowledgements that wait for the kernel. Pure.

use std::collections::{BTreeMap, BTreeSet};

use proto::model::NetworkId;

/// The revisions of the view that are in the kernel.
#[derive(Default)]
pub(crate) struct Applied {
    all: u64,
    /// A network that could not be programmed stays at its last revision.
    failed: BTreeMap<NetworkId, u64>,
}

impl Applied {
    pub(crate) fn advance(&mut self, revision: u64, failed: BTreeSet<NetworkId>) {
        self.failed = failed.into_iter().map(|network| (network.clone(), self.of(&network))).collect();
        self.all = self.all.max(revision);
    }

    pub(crate) fn of(&self, network: &NetworkId) -> u64 {
        self.failed.get(network).copied().unwrap_or(self.all)
    }
}

/// Acknowledgements that are owed, each with the revision of the view that contains its change.
pub(crate) struct Inbox<Ack>(BTreeMap<NetworkId, BTreeMap<Ack, u64>>);

impl<Ack: Ord> Inbox<Ack> {
    pub(crate) fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Returns whether it was not owed before.
    pub(crate) fn defer(&mut self, network: &NetworkId, ack: Ack, revision: u64) -> bool {
        let owed = self.0.entry(network.clone()).or_default();
        let is_new = !owed.contains_key(&ack);
        owed.entry(ack).or_insert(revision);
        is_new
    }

    pub(crate) fn take_due(&mut self, applied: &Applied) -> Vec<Ack> {
        let mut due = Vec::new();
        for (network, owed) in &mut self.0 {
            let revision = applied.of(network);
            due.extend(owed.extract_if(.., |_, needed| *needed <= revision).map(|(ack, _)| ack));
        }
        self.0.retain(|_, owed| !owed.is_empty());
        due
    }

    /// Takes those of a network that this node has left, so that its changes no longer matter here.
    pub(crate) fn take_all(&mut self, network: &NetworkId) -> Vec<Ack> {
        self.0.remove(network).unwrap_or_default().into_keys().collect()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn acknowledgement_waits_for_its_network_in_the_kernel() {
        let (mut inbox, mut applied) = (Inbox::new(), Applied::default());
        let (net, other): (NetworkId, NetworkId) = ("n1".parse().unwrap(), "n2".parse().unwrap());
        assert!(inbox.defer(&net, 1, 5) && inbox.defer(&other, 2, 5) && !inbox.defer(&net, 1, 9));
        applied.advance(4, BTreeSet::new());
        assert!(inbox.take_due(&applied).is_empty());
        applied.advance(6, [net.clone()].into());
        assert_eq!((inbox.take_due(&applied), applied.of(&net)), (vec![2], 4));
        applied.advance(7, BTreeSet::new());
        assert_eq!(inbox.take_due(&applied), [1]);
    }
}
