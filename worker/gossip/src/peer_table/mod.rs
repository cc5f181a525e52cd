//! Merges records from all sources. Pure.
//!
//! Each node is the only writer of its records and numbers its changes. Of two versions of an endpoint the one with the
//! higher number wins, no matter whether it arrived by notice or by gossip, late or twice. The managers' list, requested
//! when the digests differ, is only used for an endpoint until its owner reports about it, or the owner's complete state
//! arrives without it.
//!
//! What is stored only ever moves forward. Whether it is believed is decided anew after each change (`selection`): by the owner's latest fact and by
//! the roster, in whatever order the three have arrived.

mod selection;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use proto::model::{NetworkId, NodeId, TaskId};

use self::selection::Selection;
use super::{
    ListedEndpoint, epochs,
    notice::Coverage,
    record::{EndpointRecord, Generation, NodeFact, Seq, first_seq},
    roster::{Fence, Roster},
};

/// The latest version of an endpoint; none = withdrawn.
#[derive(Debug)]
struct VersionedRecord {
    seq: Seq,
    record: Option<Arc<EndpointRecord>>,
}

#[derive(Debug, Default)]
struct Peer {
    fact: Option<Arc<NodeFact>>,
    alive: bool,
    /// A datagram of its own has arrived, not only word of it from others.
    met: bool,
    is_foreign: bool,
    /// Changes up to this number are invalid, because the node has restarted since.
    floor: Seq,
    networks: BTreeMap<NetworkId, NetworkRecords>,
}

impl Peer {
    /// Its records on the networks that it is on. After a restart, until it has settled, it may still join the others again.
    fn current(&self) -> impl Iterator<Item = (&NetworkId, &NetworkRecords)> {
        let is_on = |network| self.fact.as_ref().is_none_or(|f| !f.settled || f.networks.contains(network));
        self.networks.iter().filter(move |(network, _)| is_on(*network))
    }
}

/// A node's records on one network.
#[derive(Debug, Default)]
struct NetworkRecords {
    /// The state up to this change is complete. Endpoints that it lacks are withdrawn, and earlier changes are outdated.
    synced: Seq,
    slots: BTreeMap<TaskId, VersionedRecord>,
}

/// All records.
#[derive(Debug)]
pub(super) struct PeerTable {
    me: NodeId,
    peers: BTreeMap<NodeId, Peer>,
    joined: BTreeSet<NetworkId>,
    /// Endpoints from the managers' lists.
    listed: BTreeMap<NetworkId, BTreeMap<NodeId, BTreeMap<TaskId, ManagerListed>>>,
    roster: Option<Roster>,
    revision: u64,
    changed_at: BTreeMap<NetworkId, u64>,
    /// Withdrawals since the last sweep, and those of the time before.
    tombstones: [Vec<(NodeId, NetworkId, TaskId, Seq)>; 2],
    selection: Selection,
}

/// An endpoint in the managers' list, with its node's data-path address.
type ManagerListed = (Arc<EndpointRecord>, Option<IpAddr>);

/// Changes caused by a node fact.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct FactChanges {
    /// The fact is newer than the known one.
    pub(super) newer: bool,
    /// The node, or this start of it, was unknown before.
    pub(super) new_start: bool,
    /// Networks that it has joined, or may have joined again.
    pub(super) joined: Vec<NetworkId>,
}

impl PeerTable {
    pub(super) fn new(me: NodeId) -> Self {
        Self {
            me,
            peers: BTreeMap::new(),
            joined: BTreeSet::new(),
            listed: BTreeMap::new(),
            roster: None,
            revision: 0,
            changed_at: BTreeMap::new(),
            tombstones: Default::default(),
            selection: Selection::default(),
        }
    }

    /// Increases with each change.
    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    /// The revision in which a record of this network last changed.
    pub(super) fn changed_at(&self, network: &NetworkId) -> u64 {
        self.changed_at.get(network).copied().unwrap_or(0)
    }

    fn touch(&mut self, network: &NetworkId) {
        self.revision += 1;
        self.changed_at.insert(network.clone(), self.revision);
    }

    /// Has the next view look at a node again.
    fn reconsider(&mut self, node: &NodeId) {
        self.selection.stale.insert(node.clone());
    }

    /// Processes a node's facts about itself.
    pub(super) fn fact(&mut self, mut fact: NodeFact) -> FactChanges {
        let node = fact.node.clone();
        if self.is_removed(&node) {
            return FactChanges::default();
        }
        let peer = self.peers.entry(node.clone()).or_default();
        let known = peer.fact.as_deref().map(|f| (f.generation, f.version));
        if known.is_some_and(|known| known >= (fact.generation, fact.version)) {
            return FactChanges::default();
        }
        let new_start = known.is_none_or(|(generation, _)| generation < fact.generation);
        // In a version that was missed, it may have left any network, and forgotten the records there.
        let previous = peer.fact.as_ref().filter(|f| !new_start && f.version + 1 == fact.version);
        let before = previous.map(|f| f.networks.clone()).unwrap_or_default();
        let joined = fact.networks.difference(&before).cloned().collect();
        if known.is_none() {
            // A node that is heard of counts as alive until it is silent for too long.
            peer.alive = true;
        }
        fact.alive = peer.alive;
        let (settled, left, generation) = (fact.settled, fact.left, fact.generation);
        peer.fact = Some(Arc::new(fact));
        if left {
            peer.networks.clear();
        }
        self.revision += 1;
        self.reconsider(&node);
        if settled {
            self.raise_min_seq(&node, generation);
        }
        self.find_foreign(Some(&node).filter(|node| **node != self.me));
        FactChanges { newer: true, new_start, joined }
    }

    /// Decides anew whether this node is [foreign](epochs::is_foreign), or each.
    fn find_foreign(&mut self, only: Option<&NodeId>) {
        let Some(own) = self.fact_of(&self.me).cloned() else { return };
        let members = self.roster.as_ref().map(|roster| &roster.members).filter(|all| !all.is_empty());
        let peers = match only {
            Some(node) => self.peers.range_mut::<NodeId, _>(node..=node),
            None => self.peers.range_mut::<NodeId, _>(..),
        };
        let mut is_changed = false;
        for (node, peer) in peers {
            let is_member = || members.is_none_or(|all| all.contains_key(node));
            let is_foreign = peer.fact.as_ref().is_some_and(|fact| epochs::is_foreign(&own, fact, is_member));
            is_changed |= std::mem::replace(&mut peer.is_foreign, is_foreign) != is_foreign;
        }
        if is_changed {
            self.reconsider_all();
            self.revision += 1;
            self.joined.clone().iter().for_each(|network| self.touch(network));
        }
    }

    /// Invalidates the node's records from earlier starts.
    pub(super) fn raise_min_seq(&mut self, node: &NodeId, generation: Generation) {
        let Some(peer) = self.peers.get_mut(node) else { return };
        let floor = first_seq(generation);
        if peer.floor >= floor {
            return;
        }
        peer.floor = floor;
        let mut changed = Vec::new();
        for (network, records) in &mut peer.networks {
            let before = records.slots.len();
            records.slots.retain(|_, slot| slot.seq > floor);
            if records.slots.len() != before {
                changed.push(network.clone());
            }
        }
        self.reconsider(node);
        for network in &changed {
            self.touch(network);
        }
    }

    /// Processes a change of an endpoint by its owner. Returns whether it was new.
    pub(super) fn change(
        &mut self,
        owner: &NodeId,
        network: &NetworkId,
        task: &TaskId,
        seq: Seq,
        record: Option<EndpointRecord>,
    ) -> bool {
        if !self.joined.contains(network) || self.is_removed(owner) {
            return false;
        }
        self.reconsider(owner);
        let peer = self.peers.entry(owner.clone()).or_default();
        // A record only counts for its sender, and for the network and task under which it was sent.
        let sane =
            record.as_ref().is_none_or(|r| r.node == *owner && r.network == *network && r.task == *task);
        if seq <= peer.floor || !sane || peer.fact.as_ref().is_some_and(|f| f.left) {
            return false;
        }
        let records = peer.networks.entry(network.clone()).or_default();
        let news = seq > records.synced && records.slots.get(task).is_none_or(|slot| slot.seq < seq);
        if news {
            if record.is_none() {
                self.tombstones[0].push((owner.clone(), network.clone(), task.clone(), seq));
            }
            let record = record.map(|r| Arc::new(EndpointRecord { seq, ..r }));
            records.slots.insert(task.clone(), VersionedRecord { seq, record });
        }
        if self.unlist(owner, network, |listed| listed == task) || news {
            self.touch(network);
        }
        news
    }

    /// Deletes entries of this owner from the managers' list. Returns whether there were any.
    fn unlist(&mut self, owner: &NodeId, network: &NetworkId, what: impl Fn(&TaskId) -> bool) -> bool {
        let Some(listed) = self.listed.get_mut(network).and_then(|nodes| nodes.get_mut(owner)) else {
            return false;
        };
        let before = listed.len();
        listed.retain(|task, _| !what(task));
        self.selection.stale.insert(owner.clone());
        listed.len() != before
    }

    /// Processes the owner's complete state on a network, received by gossip: all changes of `generation` up to `upto`.
    pub(super) fn synced(
        &mut self,
        owner: &NodeId,
        generation: Generation,
        network: &NetworkId,
        upto: Seq,
        records: Vec<EndpointRecord>,
    ) {
        let present: BTreeSet<_> = records.iter().map(|r| r.task.clone()).collect();
        for record in records {
            let (task, seq) = (record.task.clone(), record.seq);
            self.change(owner, network, &task, seq, Some(record));
        }
        if !self.joined.contains(network) || self.is_removed(owner) {
            return;
        }
        self.reconsider(owner);
        let peer = self.peers.entry(owner.clone()).or_default();
        let records = peer.networks.entry(network.clone()).or_default();
        // An endpoint that is missing from a state that covers its last change was withdrawn. Tombstones that gossip has
        // caught up with are dropped, too.
        let covered = first_seq(generation) + 1..=upto;
        let mut dropped_record = false;
        records.slots.retain(|task, slot| {
            let keep = !covered.contains(&slot.seq) || (slot.record.is_some() && present.contains(task));
            dropped_record |= !keep && slot.record.is_some();
            keep
        });
        if upto > first_seq(generation) {
            records.synced = records.synced.max(upto);
        }
        // A node that has not settled may still publish endpoints from the managers' list.
        let whole = peer.fact.as_ref().is_some_and(|f| f.settled && f.generation == generation);
        let unlisted = whole && upto > first_seq(generation) && self.unlist(owner, network, |_| true);
        if dropped_record || unlisted {
            self.touch(network);
        }
    }

    /// Processes the owner's word that it has no other records in a range than those that are `present`.
    pub(super) fn covered(
        &mut self,
        (owner, generation): (&NodeId, Generation),
        network: &NetworkId,
        coverage: &Coverage,
        present: &BTreeSet<&TaskId>,
    ) {
        let Some(peer) = self.peers.get(owner) else { return };
        let is_absent = |task: &TaskId| coverage.has(task) && !present.contains(task);
        let covered = first_seq(generation) + 1..coverage.upto;
        let slots = peer.networks.get(network).into_iter().flat_map(|records| &records.slots);
        let gone = slots
            .filter(|(task, slot)| slot.record.is_some() && covered.contains(&slot.seq) && is_absent(task));
        let gone: Vec<TaskId> = gone.map(|(task, _)| task.clone()).collect();
        // A node that has not settled may still publish endpoints from the managers' list.
        let is_whole = peer.fact.as_ref().is_some_and(|f| f.settled && f.generation == generation);
        for task in &gone {
            self.change(owner, network, task, coverage.upto, None);
        }
        if is_whole && self.unlist(owner, network, is_absent) {
            self.touch(network);
        }
    }

    /// Forgets the withdrawals from before the last call. Where a network's state `is_relayed`, older records may still arrive,
    /// and [`Self::synced`] does this.
    pub(super) fn sweep_tombstones(&mut self, is_relayed: impl Fn(&NetworkId) -> bool) {
        self.tombstones.swap(0, 1);
        for (owner, network, task, seq) in std::mem::take(&mut self.tombstones[0]) {
            let records = self.peers.get_mut(&owner).and_then(|peer| peer.networks.get_mut(&network));
            let records = records.filter(|_| owner == self.me || !is_relayed(&network));
            if let Some(records) = records.filter(|r| r.slots.get(&task).is_some_and(|slot| slot.seq == seq))
            {
                records.slots.remove(&task);
                self.selection.stale.insert(owner);
            }
        }
    }

    /// Processes the managers' list of a network's running endpoints.
    pub(super) fn listed(&mut self, network: &NetworkId, endpoints: Vec<ListedEndpoint>) {
        if !self.joined.contains(network) {
            return;
        }
        // This node knows its own endpoints best.
        let mut listed = BTreeMap::<NodeId, BTreeMap<_, _>>::new();
        for ListedEndpoint { record, vtep } in endpoints.into_iter().filter(|e| e.record.node != self.me) {
            listed
                .entry(record.node.clone())
                .or_default()
                .insert(record.task.clone(), (Arc::new(record), vtep));
        }
        if self.listed.get(network) != Some(&listed) {
            self.reconsider_all();
            self.selection.stale.extend(listed.keys().cloned());
            self.listed.insert(network.clone(), listed);
            self.touch(network);
        }
    }

    /// Replaces the roster. Returns the nodes that it has removed.
    pub(super) fn set_roster(&mut self, roster: Option<Roster>) -> Vec<NodeId> {
        let earlier = self.view();
        let before = std::mem::replace(&mut self.roster, roster);
        let lists = [&before, &self.roster].map(|roster| roster.as_ref().map(|r| Arc::as_ptr(&r.removed)));
        let peers = self.peers.keys().take_while(|_| lists[0] != lists[1]);
        let removed: Vec<_> = peers.filter(|node| self.is_removed(node)).cloned().collect();
        removed.iter().for_each(|node| self.forget(node));
        let members = [&before, &self.roster].map(|roster| roster.as_ref().map(|r| Arc::as_ptr(&r.members)));
        if members[0] != members[1] {
            self.find_foreign(None);
        }
        match (&before, &self.roster) {
            (None, None) => {}
            (Some(old), Some(new)) if old.down == new.down && old.as_of <= new.as_of => {
                let changes =
                    self.joined.iter().flat_map(|id| persistent::changes(old.holders(id), new.holders(id)));
                let holders = changes.flat_map(|change| change.values()).map(|holder| &holder.node);
                let listed = self.listed.values().flat_map(BTreeMap::keys);
                self.selection
                    .stale
                    .extend(holders.chain(self.selection.ahead.keys()).chain(listed).cloned());
            }
            _ => self.reconsider_all(),
        }
        // Most rosters confirm what gossip has said already, and a new view would cost the data plane a pass.
        let view = self.view();
        let differs =
            |id: &&NetworkId| view.down != earlier.down || view.endpoints.on(id) != earlier.endpoints.on(id);
        for network in self.joined.iter().filter(differs).cloned().collect::<Vec<_>>() {
            self.touch(&network);
        }
        removed
    }

    pub(super) fn roster(&self) -> Option<&Roster> {
        self.roster.as_ref()
    }

    /// How many nodes the managers list.
    pub(super) fn members_listed(&self) -> usize {
        self.roster.as_ref().map_or(0, |roster| roster.members.len())
    }

    /// Whether the managers have removed another node.
    pub(super) fn is_removed(&self, node: &NodeId) -> bool {
        *node != self.me && self.roster.as_ref().is_some_and(|roster| roster.removed.contains(node))
    }

    /// [`EndpointRecord::as_of`] for a record of this node.
    pub(super) fn as_of(&self, record: &EndpointRecord) -> Fence {
        self.roster
            .as_ref()
            .filter(|roster| roster.has(record))
            .map(|roster| roster.as_of)
            .unwrap_or_default()
    }

    /// A datagram has arrived from the node itself.
    pub(super) fn met(&mut self, node: &NodeId) {
        let Some(peer) = self.peers.get_mut(node).filter(|peer| !peer.met) else { return };
        peer.met = true;
        if self.roster.as_ref().is_some_and(|roster| roster.down.contains(node)) {
            self.reconsider(node);
            self.revision += 1;
        }
    }

    /// Processes a decision of the failure detector.
    pub(super) fn set_alive(&mut self, node: &NodeId, alive: bool) {
        let Some(peer) = self.peers.get_mut(node) else { return };
        if peer.alive != alive {
            peer.alive = alive;
            if let Some(fact) = &mut peer.fact {
                Arc::make_mut(fact).alive = alive;
            }
            let networks: Vec<_> = peer.networks.keys().cloned().collect();
            self.reconsider(node);
            self.revision += 1;
            for network in &networks {
                self.touch(network);
            }
        }
    }

    /// Forgets a node that has been dead for long.
    pub(super) fn forget(&mut self, node: &NodeId) {
        if let Some(peer) = self.peers.remove(node) {
            self.reconsider(node);
            self.revision += 1;
            for network in peer.networks.keys() {
                self.touch(network);
            }
        }
    }

    /// This node has joined the network.
    pub(super) fn join(&mut self, network: &NetworkId) {
        self.joined.insert(network.clone());
    }

    /// This node has left the network.
    pub(super) fn leave(&mut self, network: &NetworkId) {
        if self.joined.remove(network) {
            self.reconsider_all();
            for peer in self.peers.values_mut() {
                peer.networks.remove(network);
            }
            self.listed.remove(network);
            self.touch(network);
        }
    }

    /// Whether a node has endpoints on one of this node's networks.
    pub(super) fn has_records(&self, node: &NodeId) -> bool {
        let networks = self.peers.get(node).into_iter().flat_map(|peer| peer.networks.values());
        networks.flat_map(|records| records.slots.values()).any(|slot| slot.record.is_some())
    }

    /// Facts about a node.
    pub(super) fn fact_of(&self, node: &NodeId) -> Option<&Arc<NodeFact>> {
        self.peers.get(node)?.fact.as_ref()
    }

    /// All other nodes that have not left the cluster.
    pub(super) fn others(&self) -> impl Iterator<Item = &Arc<NodeFact>> {
        self.peers.values().filter_map(|p| p.fact.as_ref()).filter(|f| f.node != self.me && !f.left)
    }

    /// Live members of a network, without this node.
    pub(super) fn members<'a>(&'a self, network: &'a NetworkId) -> impl Iterator<Item = &'a Arc<NodeFact>> {
        self.others().filter(|f| f.alive && f.networks.contains(network))
    }

    /// Members of a network that are silent but not forgotten yet.
    pub(super) fn silent<'a>(&'a self, network: &'a NetworkId) -> impl Iterator<Item = &'a Arc<NodeFact>> {
        self.others().filter(|f| !f.alive && f.networks.contains(network))
    }

    /// This node's own records on a network.
    pub(super) fn own(&self, network: &NetworkId) -> Vec<Arc<EndpointRecord>> {
        let records = self.peers.get(&self.me).and_then(|p| p.networks.get(network));
        records.into_iter().flat_map(|s| s.slots.values().filter_map(|slot| slot.record.clone())).collect()
    }
}

#[cfg(test)]
mod tests;
