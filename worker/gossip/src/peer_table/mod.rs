//! The latest facts and records of all nodes, decoded. Pure.
//!
//! Whether a record is believed is decided anew after each change (`selection`): by its owner's latest fact and by the roster, in
//! whatever order the three have arrived. The managers' list stands in for an endpoint until its owner reports about it.

mod selection;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    ops::Bound::{Excluded, Unbounded},
    sync::Arc,
};

use proto::model::{NetworkId, NodeId, TaskId};

use self::selection::Selection;
use super::{
    ListedEndpoint, epochs,
    record::{EndpointRecord, NodeFact},
    roster::{Fence, Roster},
};

/// A node's records on one network; none for a task that it has lately withdrawn.
type NetworkRecords = BTreeMap<TaskId, Option<Arc<EndpointRecord>>>;

#[derive(Debug, Default)]
struct Peer {
    fact: Option<Arc<NodeFact>>,
    alive: bool,
    /// A datagram of its own has arrived, not only word of it from others.
    met: bool,
    is_foreign: bool,
    networks: BTreeMap<NetworkId, NetworkRecords>,
}

impl Peer {
    /// Its records on the networks that it is on. After a restart, until it has settled, it may still join the others again.
    fn current(&self) -> impl Iterator<Item = (&NetworkId, &NetworkRecords)> {
        let is_on = |network| self.fact.as_ref().is_none_or(|f| !f.settled || f.networks.contains(network));
        self.networks.iter().filter(move |(network, _)| is_on(*network))
    }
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
    selection: Selection,
}

/// An endpoint in the managers' list, with its node's data-path address.
type ManagerListed = (Arc<EndpointRecord>, Option<IpAddr>);

/// Changes caused by a node fact.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct FactChanges {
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

    /// Processes a node's facts about itself; none if they are not new.
    pub(super) fn fact(&mut self, mut fact: NodeFact) -> Option<FactChanges> {
        let node = fact.node.clone();
        if self.is_removed(&node) {
            return None;
        }
        let peer = self.peers.entry(node.clone()).or_default();
        let known = peer.fact.as_deref().map(|f| (f.generation, f.version));
        if known.is_some_and(|known| known >= (fact.generation, fact.version)) {
            return None;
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
        if fact.left {
            peer.networks.clear();
        }
        peer.fact = Some(Arc::new(fact));
        self.revision += 1;
        self.reconsider(&node);
        self.find_foreign(Some(&node).filter(|node| **node != self.me));
        Some(FactChanges { new_start, joined })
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

    /// Whether this node's records on that network are of any use here.
    pub(super) fn accepts(&self, owner: &NodeId, network: &NetworkId) -> bool {
        let has_left = self.fact_of(owner).is_some_and(|fact| fact.left);
        self.joined.contains(network) && !self.is_removed(owner) && !has_left
    }

    /// Stores the owner's latest word on an endpoint.
    pub(super) fn put(
        &mut self,
        owner: &NodeId,
        network: &NetworkId,
        task: &TaskId,
        record: Option<Arc<EndpointRecord>>,
    ) {
        // A record only counts for its owner, and for the network and task under which it was sent.
        let is_sane =
            record.as_ref().is_none_or(|r| r.node == *owner && r.network == *network && r.task == *task);
        if !is_sane || !self.accepts(owner, network) {
            return;
        }
        let peer = self.peers.entry(owner.clone()).or_default();
        let before = peer.networks.entry(network.clone()).or_default().insert(task.clone(), record.clone());
        self.unlist(owner, network, |listed| listed == task);
        if before != Some(record) {
            self.reconsider(owner);
            self.touch(network);
        }
    }

    /// Forgets the owner's other records and withdrawals on a network.
    pub(super) fn retain(&mut self, owner: &NodeId, network: &NetworkId, keeps: impl Fn(&TaskId) -> bool) {
        let Some(records) = self.peers.get_mut(owner).and_then(|peer| peer.networks.get_mut(network)) else {
            return;
        };
        let gone: Vec<_> = records.extract_if(.., |task, _| !keeps(task)).collect();
        if !gone.is_empty() {
            self.reconsider(owner);
        }
        if gone.iter().any(|(_, record)| record.is_some()) {
            self.touch(network);
        }
    }

    /// Deletes entries of this owner from the managers' list.
    pub(super) fn unlist(&mut self, owner: &NodeId, network: &NetworkId, what: impl Fn(&TaskId) -> bool) {
        let listed = self.listed.get_mut(network).and_then(|nodes| nodes.get_mut(owner));
        if listed.is_some_and(|listed| listed.extract_if(.., |task, _| what(task)).count() > 0) {
            self.reconsider(owner);
            self.touch(network);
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
            (Some(old), Some(new)) if old.as_of.epoch == new.as_of.epoch && old.as_of <= new.as_of => {
                let changes =
                    self.joined.iter().flat_map(|id| persistent::changes(old.holders(id), new.holders(id)));
                let holders = changes.flat_map(|change| change.values()).map(|holder| &holder.node);
                let listed = self.listed.values().flat_map(BTreeMap::keys);
                let flipped = old.down.symmetric_difference(&new.down);
                let concerned = holders.chain(self.selection.ahead.keys()).chain(listed).chain(flipped);
                self.selection.stale.extend(concerned.cloned());
            }
            _ => self.reconsider_all(),
        }
        // Most rosters confirm what gossip has said already, and a new view would cost the data plane a pass.
        let view = self.view();
        let nodes_differ = view.down != earlier.down || view.nodes != earlier.nodes;
        let differs = |id: &&NetworkId| nodes_differ || view.endpoints.on(id) != earlier.endpoints.on(id);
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
        networks.flat_map(BTreeMap::values).any(Option::is_some)
    }

    /// Facts about a node.
    pub(super) fn fact_of(&self, node: &NodeId) -> Option<&Arc<NodeFact>> {
        self.peers.get(node)?.fact.as_ref()
    }

    /// All other nodes that have not left the cluster.
    pub(super) fn others(&self) -> impl Iterator<Item = &Arc<NodeFact>> {
        self.peers.values().filter_map(|peer| self.fact_of_other(peer))
    }

    /// [`Self::others`], beginning with the one that follows `node` by id.
    pub(super) fn others_after(&self, node: &NodeId) -> impl Iterator<Item = &Arc<NodeFact>> + use<'_> {
        let later = self.peers.range::<NodeId, _>((Excluded(node), Unbounded));
        let ring = later.chain(self.peers.range::<NodeId, _>(..=node));
        ring.filter_map(|(_, peer)| self.fact_of_other(peer))
    }

    fn fact_of_other<'a>(&self, peer: &'a Peer) -> Option<&'a Arc<NodeFact>> {
        peer.fact.as_ref().filter(|fact| fact.node != self.me && !fact.left)
    }

    pub(super) fn record(
        &self,
        owner: &NodeId,
        network: &NetworkId,
        task: &TaskId,
    ) -> Option<&Arc<EndpointRecord>> {
        self.peers.get(owner)?.networks.get(network)?.get(task)?.as_ref()
    }

    /// This node's own records on a network.
    pub(super) fn own(&self, network: &NetworkId) -> Vec<Arc<EndpointRecord>> {
        let records = self.peers.get(&self.me).and_then(|p| p.networks.get(network));
        records.into_iter().flat_map(BTreeMap::values).flatten().cloned().collect()
    }
}

#[cfg(test)]
pub(crate) mod tests;
