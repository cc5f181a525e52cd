//! Decides which version of an endpoint goes into the [`PeerTable`]. Pure.
//!
//! Each node is the only writer of its records and numbers its changes. Of two versions of an endpoint the one with the
//! higher number wins, no matter whether it arrived by notice or by gossip, late or twice.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use proto::model::{NetworkId, NodeId, TaskId};

use super::notice::Coverage;
use crate::{
    change::Change,
    peer_table::PeerTable,
    record::{EndpointRecord, Generation, Seq, first_seq},
};

#[derive(Debug, Default)]
struct Owner {
    /// Changes up to this number are invalid, because the node has restarted since.
    floor: Seq,
    networks: BTreeMap<NetworkId, Versions>,
}

/// The numbers of a node's records and withdrawals on one network.
#[derive(Debug, Default)]
struct Versions {
    /// The state up to this change is complete. Endpoints that it lacks are withdrawn, and earlier changes are outdated.
    synced: Seq,
    tasks: BTreeMap<TaskId, Seq>,
}

#[derive(Debug, Default)]
pub(super) struct Records {
    owners: BTreeMap<NodeId, Owner>,
    /// Withdrawals since the last sweep, and those of the time before.
    tombstones: [Vec<(NodeId, NetworkId, TaskId, Seq)>; 2],
}

/// A node that has not settled may still publish endpoints from the managers' list.
fn is_settled(table: &PeerTable, owner: &NodeId, generation: Generation) -> bool {
    table.fact_of(owner).is_some_and(|fact| fact.settled && fact.generation == generation)
}

impl Records {
    /// Continues from what the table has.
    pub(super) fn of(table: &mut PeerTable) -> Self {
        let mut records = Self::default();
        for record in table.view().endpoints.iter() {
            records.versions(&record.node, &record.network).tasks.insert(record.task.clone(), record.seq);
        }
        records
    }

    fn versions(&mut self, owner: &NodeId, network: &NetworkId) -> &mut Versions {
        self.owners.entry(owner.clone()).or_default().networks.entry(network.clone()).or_default()
    }

    /// Invalidates the node's records from earlier starts.
    pub(super) fn raise_min_seq(&mut self, table: &mut PeerTable, node: &NodeId, generation: Generation) {
        let (owner, floor) = (self.owners.entry(node.clone()).or_default(), first_seq(generation));
        if owner.floor >= floor {
            return;
        }
        owner.floor = floor;
        for (network, versions) in &mut owner.networks {
            versions.tasks.retain(|_, seq| *seq > floor);
            table.retain(node, network, |task| versions.tasks.contains_key(task));
        }
    }

    /// Processes a change of an endpoint by its owner.
    pub(super) fn change(
        &mut self,
        table: &mut PeerTable,
        owner: &NodeId,
        network: &NetworkId,
        change: Change,
    ) {
        let Change { task, seq, record } = change;
        if !table.accepts(owner, network) || self.owners.get(owner).is_some_and(|owner| seq <= owner.floor) {
            return;
        }
        let versions = self.versions(owner, network);
        if seq <= versions.synced || versions.tasks.get(&task).is_some_and(|known| *known >= seq) {
            return table.unlist(owner, network, |listed| *listed == task);
        }
        versions.tasks.insert(task.clone(), seq);
        if record.is_none() {
            self.tombstones[0].push((owner.clone(), network.clone(), task.clone(), seq));
        }
        table.put(owner, network, &task, record.map(|record| Arc::new(EndpointRecord { seq, ..record })));
    }

    /// Processes the owner's complete state on a network, received by gossip: all changes of `generation` up to `upto`.
    pub(super) fn synced(
        &mut self,
        table: &mut PeerTable,
        (owner, generation): (&NodeId, Generation),
        network: &NetworkId,
        upto: Seq,
        records: Vec<EndpointRecord>,
    ) {
        if !table.accepts(owner, network) {
            return;
        }
        let present: BTreeSet<_> = records.iter().map(|r| r.task.clone()).collect();
        for record in records {
            let change = Change { task: record.task.clone(), seq: record.seq, record: Some(record) };
            self.change(table, owner, network, change);
        }
        if upto <= first_seq(generation) {
            return;
        }
        // An endpoint that is missing from a state that covers its last change was withdrawn. Tombstones that gossip has
        // caught up with are dropped, too.
        let (versions, covered) = (self.versions(owner, network), first_seq(generation) + 1..=upto);
        let is_present =
            |task: &TaskId| present.contains(task) && table.record(owner, network, task).is_some();
        versions.tasks.retain(|task, seq| !covered.contains(seq) || is_present(task));
        versions.synced = versions.synced.max(upto);
        table.retain(owner, network, |task| versions.tasks.contains_key(task));
        if is_settled(table, owner, generation) {
            table.unlist(owner, network, |_| true);
        }
    }

    /// Processes the owner's word that it has no other records in a range than those that are `present`.
    pub(super) fn covered(
        &mut self,
        table: &mut PeerTable,
        (owner, generation): (&NodeId, Generation),
        network: &NetworkId,
        coverage: &Coverage,
        present: &BTreeSet<&TaskId>,
    ) {
        let is_absent = |task: &TaskId| coverage.has(task) && !present.contains(task);
        let covered = first_seq(generation) + 1..coverage.upto;
        let known = self.versions(owner, network).tasks.iter();
        let gone = known.filter(|(task, seq)| covered.contains(seq) && is_absent(task)).map(|(task, _)| task);
        let gone: Vec<TaskId> =
            gone.filter(|task| table.record(owner, network, task).is_some()).cloned().collect();
        for task in gone {
            self.change(table, owner, network, Change { task, seq: coverage.upto, record: None });
        }
        if is_settled(table, owner, generation) {
            table.unlist(owner, network, is_absent);
        }
    }

    /// Forgets the withdrawals from before the last call. Where a network's state `is_relayed`, older records may still arrive,
    /// and [`Self::synced`] does this.
    pub(super) fn sweep_tombstones(
        &mut self,
        table: &mut PeerTable,
        is_relayed: impl Fn(&NetworkId) -> bool,
    ) {
        self.tombstones.swap(0, 1);
        for (owner, network, task, seq) in std::mem::take(&mut self.tombstones[0]) {
            let versions = self.owners.get_mut(&owner).and_then(|owner| owner.networks.get_mut(&network));
            if let Some(versions) =
                versions.filter(|v| !is_relayed(&network) && v.tasks.get(&task) == Some(&seq))
            {
                versions.tasks.remove(&task);
                table.retain(&owner, &network, |other| *other != task);
            }
        }
    }

    pub(super) fn forget(&mut self, node: &NodeId) {
        self.owners.remove(node);
    }

    pub(super) fn leave(&mut self, network: &NetworkId) {
        for owner in self.owners.values_mut() {
            owner.networks.remove(network);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;
    use crate::{
        ListedEndpoint,
        peer_table::tests::{book, fact, net, record, tasks},
    };

    /// What a node has heard of node `a`.
    struct Heard(Records, PeerTable);

    impl Heard {
        fn new() -> Self {
            Self(Records::default(), book())
        }

        fn change(&mut self, task: &str, seq: Seq, is_present: bool) {
            let change = Change {
                task: task.parse().unwrap(),
                seq,
                record: is_present.then(|| record("a", task, seq)),
            };
            self.0.change(&mut self.1, &"a".parse().unwrap(), &net(), change);
        }

        fn synced(&mut self, generation: Generation, upto: Seq, records: Vec<EndpointRecord>) {
            self.0.synced(&mut self.1, (&"a".parse().unwrap(), generation), &net(), upto, records);
        }

        fn listed(&mut self) {
            let listed = ["t1", "t2"].map(|t| ListedEndpoint { record: record("a", t, 0), vtep: None });
            self.1.listed(&net(), listed.to_vec());
        }
    }

    #[test]
    fn a_restart_does_not_flap_and_then_forgets_what_is_gone() {
        let mut heard = Heard::new();
        heard.change("t1", first_seq(1) + 1, true);
        heard.change("t2", first_seq(1) + 2, true);
        heard.synced(2, first_seq(2), Vec::new());
        assert_eq!(tasks(&mut heard.1), ["t1", "t2"]);
        heard.change("t1", first_seq(2) + 1, true);
        heard.0.raise_min_seq(&mut heard.1, &"a".parse().unwrap(), 2);
        heard.change("t2", first_seq(1) + 3, true);
        assert_eq!(tasks(&mut heard.1), ["t1"]);
    }

    #[test]
    fn a_withdrawal_missed_as_notice_arrives_by_gossip() {
        let mut heard = Heard::new();
        heard.change("t1", first_seq(1) + 1, true);
        heard.change("t3", first_seq(1) + 9, true);
        heard.synced(1, first_seq(1) + 3, vec![record("a", "t2", first_seq(1) + 2)]);
        assert_eq!(tasks(&mut heard.1), ["t2", "t3"], "t3 is newer than the state that lacks it");
    }

    #[test]
    fn what_the_managers_list_does_not_outlive_a_settled_owners_word() {
        let mut heard = Heard::new();
        heard.1.fact(fact("a", 1, 1, true));
        heard.listed();
        heard.change("t1", first_seq(1) + 2, false);
        assert_eq!(tasks(&mut heard.1), ["t2"]);
        heard.synced(1, first_seq(1) + 2, Vec::new());
        assert_eq!(tasks(&mut heard.1), [""; 0]);
        heard.1.fact(fact("a", 2, 1, false));
        heard.listed();
        heard.synced(2, first_seq(2) + 1, vec![record("a", "t1", first_seq(2) + 1)]);
        assert_eq!(tasks(&mut heard.1), ["t1", "t2"]);
    }

    proptest! {
        /// The result does not depend on the order in which an owner's changes arrive, how often, or by which way.
        #[test]
        fn the_order_of_arrival_does_not_matter(
            log in proptest::collection::vec((0u8..4, any::<bool>()), 1..20),
            order in proptest::collection::vec(any::<prop::sample::Index>(), 0..40),
            late in proptest::collection::vec(any::<prop::sample::Index>(), 0..10),
        ) {
            let seq = |i: usize| first_seq(1) + 1 + i as u64;
            let mut truth = BTreeMap::new();
            for (i, (n, is_present)) in log.iter().enumerate() {
                truth.insert(format!("t{n}"), is_present.then_some(seq(i)));
            }
            let truth: Vec<_> = truth.iter().filter_map(|(t, seq)| Some(record("a", t, (*seq)?))).collect();
            let mut heard = Heard::new();
            let arrive = |heard: &mut Heard, indices: Vec<prop::sample::Index>| {
                for i in indices.iter().map(|index| index.index(log.len())) {
                    heard.change(&format!("t{}", log[i].0), seq(i), log[i].1);
                }
            };
            arrive(&mut heard, order);
            heard.synced(1, seq(log.len() - 1), truth.clone());
            arrive(&mut heard, late);
            let seen: Vec<_> = heard.1.view().endpoints.iter().map(|r| EndpointRecord::clone(r)).collect();
            prop_assert_eq!(seen, truth);
        }
    }
}
