//! Selects the view from what is stored. Only the nodes for which something has changed are looked at again.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use proto::model::{NetworkId, NodeId};

use super::PeerTable;
use crate::{EndpointRecord, GOSSIP_PORT, NodeFact, PeerView, epochs};

type Record = Arc<EndpointRecord>;

#[derive(Debug, Default)]
pub(super) struct Selection {
    view: PeerView,
    /// The nodes whose part of the view may be outdated.
    pub(super) stale: BTreeSet<NodeId>,
    /// Believed records that give way to another one for the same task, or at the same address. There are seldom any.
    hidden: Vec<Record>,
    /// Believed records that are newer than the roster, by node.
    pub(super) ahead: BTreeMap<NodeId, Vec<Record>>,
}

impl Selection {
    /// Removes a node's records from the view, except for those that stay.
    fn withdraw(&mut self, node: &NodeId, staying: &[Record]) {
        let endpoints = &self.view.endpoints;
        let own = endpoints.networks().flat_map(|network| endpoints.on(network).of_node(node));
        let gone: Vec<Record> =
            own.filter(|record| staying.binary_search(record).is_err()).cloned().collect();
        for record in gone {
            self.view.endpoints.remove(&record.network, &record.task);
        }
    }

    /// Adds a record, unless one of higher `rank` has its task.
    fn offer<R: Ord>(&mut self, record: Record, rank: impl Fn(&Record) -> R) {
        match self.view.endpoints.on(&record.network).get(&record.task) {
            Some(rival) if *rival == record => {}
            Some(rival) if rank(rival) > rank(&record) => self.hidden.push(record),
            rival => {
                self.hidden.extend(rival.cloned());
                self.view.endpoints.insert(record);
            }
        }
    }

    /// Hides endpoints whose address a later roster than this node's has given to another task. A node that is cut off from the
    /// managers learns it this way.
    fn supersede(&mut self) {
        for later in self.ahead.values().flatten() {
            let endpoints = self.view.endpoints.on(&later.network);
            let rivals = later.addrs.iter().flat_map(|addr| endpoints.at(*addr));
            let earlier: Vec<Record> = rivals.filter(|rival| rival.as_of < later.as_of).cloned().collect();
            for record in earlier {
                self.hidden.extend(self.view.endpoints.remove(&record.network, &record.task));
            }
        }
    }
}

impl PeerTable {
    /// The current state as one value.
    pub(crate) fn view(&mut self) -> PeerView {
        let mut selection = mem::take(&mut self.selection);
        let stale = mem::take(&mut selection.stale);
        let mut offers = mem::take(&mut selection.hidden);
        offers.retain(|record| !stale.contains(&record.node));
        for node in &stale {
            let (reported, listed) = (self.reported_by(node), self.listed_for(node));
            self.select_fact(&mut selection.view, node, &listed);
            let is_ahead =
                |record: &&Record| self.roster.as_ref().is_some_and(|roster| record.as_of > roster.as_of);
            selection.ahead.insert(node.clone(), reported.iter().filter(is_ahead).cloned().collect());
            let mut believed = reported;
            believed.extend(listed.into_iter().map(|(record, _)| Arc::clone(record)));
            believed.sort();
            selection.withdraw(node, &believed);
            offers.extend(believed);
        }
        selection.ahead.retain(|_, records| !records.is_empty());
        for record in offers {
            selection.offer(record, |record| (!self.is_listed(record), record.node.clone()));
        }
        selection.supersede();
        selection.view.revision = self.revision;
        selection.view.down = self.roster.as_ref().map(|roster| roster.down.clone()).unwrap_or_default();
        self.selection = selection;
        self.selection.view.clone()
    }

    /// Makes the next view look at every node.
    pub(super) fn reconsider_all(&mut self) {
        let listed = self.listed.values().flat_map(BTreeMap::keys);
        self.selection.stale.extend(self.peers.keys().chain(listed).cloned());
    }

    fn admits(&self, record: &EndpointRecord) -> bool {
        self.roster.as_ref().is_none_or(|roster| roster.admits(record))
    }

    fn is_down(&self, node: &NodeId) -> bool {
        self.roster.as_ref().is_some_and(|roster| roster.down.contains(node))
    }

    fn is_listed(&self, record: &Record) -> bool {
        let of_node = self.listed.get(&record.network).and_then(|nodes| nodes.get(&record.node));
        of_node.and_then(|tasks| tasks.get(&record.task)).is_some_and(|(listed, _)| listed == record)
    }

    /// The node's own records that are believed.
    fn reported_by(&self, node: &NodeId) -> Vec<Record> {
        let peer = self.peers.get(node).filter(|peer| !peer.is_foreign);
        let slots =
            peer.into_iter().flat_map(|peer| peer.current()).flat_map(|(_, records)| records.values());
        slots.flatten().filter(|record| self.admits(record)).cloned().collect()
    }

    /// The managers' entries that stand in for the node's records.
    fn listed_for(&self, node: &NodeId) -> Vec<&super::ManagerListed> {
        let peer = self.peers.get(node);
        if self.is_down(node) || peer.is_some_and(|peer| peer.is_foreign) {
            return Vec::new();
        }
        let is_reported = |listed: &EndpointRecord| {
            let records =
                peer.and_then(|peer| peer.current().find(|(network, _)| **network == listed.network));
            let slot = records.and_then(|(_, records)| records.get(&listed.task));
            slot.is_some_and(|slot| slot.as_ref().is_none_or(|record| self.admits(record)))
        };
        let all = self.listed.values().filter_map(|nodes| nodes.get(node)).flat_map(BTreeMap::values);
        all.filter(|(record, _)| self.admits(record) && !is_reported(record)).collect()
    }

    fn select_fact(&self, view: &mut PeerView, node: &NodeId, listed: &[&super::ManagerListed]) {
        let Some(peer) = self.peers.get(node) else {
            // Gossip has never met this node, but its endpoints have to be reachable nevertheless.
            let located = || listed.iter().filter_map(|(record, vtep)| Some((&record.network, (*vtep)?)));
            let networks = located().map(|(network, _)| network.clone()).collect();
            let fact = located().next().map(|(_, vtep)| fact_from_managers(node, vtep, networks));
            persistent::assign(&mut view.nodes, node, fact);
            return persistent::assign(&mut view.foreign, node, None);
        };
        let mut fact = peer.fact.clone().filter(|fact| !fact.left);
        // Others keep speaking of a dead node, which makes it look alive to a newcomer.
        if let Some(fact) = fact.as_mut().filter(|fact| fact.alive && !peer.met)
            && *node != self.me
            && self.is_down(node)
        {
            Arc::make_mut(fact).alive = false;
        }
        if let Some(fact) = fact.as_mut()
            && self.roster.as_ref().is_some_and(|roster| epochs::is_orphaned(fact, roster))
        {
            Arc::make_mut(fact).orphaned = true;
        }
        persistent::assign(&mut view.nodes, node, fact.clone().filter(|_| !peer.is_foreign));
        persistent::assign(&mut view.foreign, node, fact.filter(|_| peer.is_foreign));
    }
}

/// Facts about a node that is only known from the managers' list.
fn fact_from_managers(node: &NodeId, vtep: IpAddr, networks: BTreeSet<NetworkId>) -> Arc<NodeFact> {
    Arc::new(NodeFact {
        host_addrs: vec![vtep],
        networks,
        settled: true,
        ..NodeFact::new(node.clone(), vtep, SocketAddr::new(vtep, GOSSIP_PORT))
    })
}
