//! Background gossip by chitchat: one instance for all nodes, and one for each network that this node is on. It finds nodes without
//! the managers, and relays what a node cannot tell another itself.
//!
//! Each of chitchat's messages lists all members, so there is no instance for more than [`Timing::threshold`](crate::Timing::threshold). Beyond that, nodes are found by
//! the roster, and each repairs by itself what others have missed of its records.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
};

use proto::model::{NetworkId, NodeId};
use rand::seq::IteratorRandom;
use tokio::sync::Notify;

use super::{
    channels::Channels,
    instance::{ChitchatInstance, Resume, open_instance},
};
use crate::{
    GossipConfig,
    change::Change,
    peer_table::PeerTable,
    record::{self, EndpointRecord, FACT_KEY, Generation, NodeFact, Seq, endpoint_key, first_seq},
    transport::Mux,
};

/// Key of the owner's last sequence number on a network. Always written after the records that it covers.
const SEQ_KEY: &str = "seq";
/// Seeds contacted per round.
const SEEDS_PER_ROUND: usize = 3;

/// What an instance spans: a network, or the cluster.
type Scope = Option<NetworkId>;

/// What background gossip has brought.
pub(super) enum Rumour {
    Fact(NodeFact),
    /// This start of a node has counted its heartbeat up.
    Heartbeat(NodeId, Generation),
    /// A node's complete state on a network, up to a change.
    Records {
        node: NodeId,
        generation: Generation,
        network: NetworkId,
        upto: Seq,
        records: Vec<EndpointRecord>,
    },
}

pub(super) struct Background {
    config: GossipConfig,
    pub(super) channels: Arc<Channels>,
    /// Notified when a record changes.
    pub(super) changed: Arc<Notify>,
    instances: BTreeMap<Scope, ChitchatInstance>,
    resume: Resume,
    next_seed: usize,
}

impl Background {
    pub(super) fn new(config: GossipConfig, mux: Arc<Mux>) -> Self {
        let (changed, instances, resume) = Default::default();
        Self { config, channels: Channels::new(mux), changed, instances, resume, next_seed: 0 }
    }

    /// Whether a network has an instance.
    pub(super) fn spans(&self, network: &NetworkId) -> bool {
        self.instances.contains_key(&Some(network.clone()))
    }

    /// Whether the task of an instance has ended. chitchat asserts things about its peers' messages, so a peer can make it panic.
    pub(super) fn has_failed(&self) -> bool {
        self.instances.values().any(ChitchatInstance::has_ended)
    }

    /// Opens and closes instances. `seq` is this node's last change.
    pub(super) async fn adjust(&mut self, own: &NodeFact, seq: Seq, peers: &PeerTable) {
        // Nodes of earlier releases depend on the instances, however many there are.
        let span = self.config.timing.threshold;
        let is_needed = peers.others().any(|fact| !fact.pings);
        let others = |scope: &Scope| match scope {
            None => peers.others().count().max(peers.members_listed().saturating_sub(1)),
            Some(network) => peers.others().filter(|fact| fact.networks.contains(network)).take(span).count(),
        };
        let scopes = own.networks.iter().cloned().map(Some).chain([None]);
        let wanted: BTreeSet<Scope> = scopes.filter(|scope| is_needed || others(scope) < span).collect();
        let over = self.instances.extract_if(.., |scope, chat| chat.has_ended() || !wanted.contains(scope));
        for (scope, chat) in over.collect::<Vec<_>>() {
            if chat.has_ended() {
                tracing::error!(network = ?scope, "background gossip has failed; starting it again");
            }
            chat.close(&mut self.resume).await;
        }
        for scope in wanted {
            if !self.instances.contains_key(&scope) {
                self.open(scope, own, seq, peers).await;
            }
        }
    }

    /// Starts an instance with this node's complete state there.
    async fn open(&mut self, scope: Scope, own: &NodeFact, seq: Seq, peers: &PeerTable) {
        let members =
            peers.others().filter(|fact| scope.as_ref().is_none_or(|id| fact.networks.contains(id)));
        let mut seeds: Vec<SocketAddr> = members.map(|fact| fact.gossip_addr).collect();
        let state = match &scope {
            None => {
                seeds.extend(&self.config.seeds);
                vec![(FACT_KEY.to_owned(), record::encode(own))]
            }
            Some(network) => {
                let records = peers.own(network);
                let records =
                    records.iter().map(|record| (endpoint_key(&record.task), record::encode(&**record)));
                records.chain([(SEQ_KEY.to_owned(), seq.to_string())]).collect()
            }
        };
        match open_instance(
            &self.config,
            &self.channels,
            &self.changed,
            scope.as_ref(),
            seeds,
            state,
            self.resume,
        )
        .await
        {
            Ok(chat) => drop(self.instances.insert(scope, chat)),
            Err(error) => tracing::error!(network = ?scope, %error, "no background gossip"),
        }
    }

    pub(super) async fn set_fact(&self, fact: &NodeFact) {
        let Some(chat) = self.instances.get(&None) else { return };
        let text = record::encode(fact);
        chat.handle.with_chitchat(|c| c.self_node_state().set(FACT_KEY, &text)).await;
    }

    pub(super) async fn set_record(&self, network: &NetworkId, change: &Change) {
        let Some(chat) = self.instances.get(&Some(network.clone())) else { return };
        let (key, value) = (endpoint_key(&change.task), change.record.as_ref().map(record::encode));
        let write = |c: &mut chitchat::Chitchat| {
            let state = c.self_node_state();
            match &value {
                Some(value) => state.set(&key, value),
                None => state.delete(&key),
            }
            // Written last, so that whoever reads this number also has all changes up to it.
            state.set(SEQ_KEY, change.seq);
        };
        chat.handle.with_chitchat(write).await;
    }

    /// Replaces the nodes through which to find all others, and contacts the new ones.
    pub(super) fn set_seeds(&mut self, seeds: Vec<SocketAddr>) {
        let before = std::mem::replace(&mut self.config.seeds, seeds);
        let Some(chat) = self.instances.get(&None) else { return };
        for seed in self.config.seeds.iter().filter(|seed| !before.contains(seed)) {
            let _ = chat.handle.gossip(*seed);
        }
    }

    /// The seeds that neither an instance nor the roster leads to.
    pub(super) fn unlisted_seeds(&self, peers: &PeerTable) -> Vec<SocketAddr> {
        if self.instances.contains_key(&None) {
            return Vec::new();
        }
        let listed = || peers.roster().into_iter().flat_map(|roster| roster.members.values());
        let known =
            || listed().chain(peers.others().map(|fact| &fact.gossip_addr)).chain([&self.config.advertise]);
        self.config.seeds.iter().filter(|seed| !known().any(|addr| addr == *seed)).copied().collect()
    }

    /// Contacts seeds that are not known to be alive.
    pub(super) fn contact_seeds(&mut self, peers: &PeerTable) {
        let Some(chat) = self.instances.get(&None) else { return };
        let met: BTreeSet<SocketAddr> = peers.others().filter(|f| f.alive).map(|f| f.gossip_addr).collect();
        let seeds =
            self.config.seeds.iter().filter(|seed| !met.contains(seed) && **seed != self.config.advertise);
        let unmet: Vec<&SocketAddr> = seeds.collect();
        for _ in 0..unmet.len().min(SEEDS_PER_ROUND) {
            self.next_seed = (self.next_seed + 1) % unmet.len();
            let _ = chat.handle.gossip(*unmet[self.next_seed]);
        }
    }

    /// An exchange beside chitchat's slow rounds, for when something has changed: with a member that an instance has not met, or
    /// else with any.
    pub(super) fn exchange(&self, peers: &PeerTable) {
        for (scope, chat) in &self.instances {
            let members = || {
                peers.others().filter(|f| f.alive && scope.as_ref().is_none_or(|id| f.networks.contains(id)))
            };
            let met: BTreeSet<_> = chat.read.keys().map(|id| (&*id.node_id, id.generation_id)).collect();
            let unmet = members().filter(|fact| !met.contains(&(fact.node.as_str(), fact.generation)));
            if let Some(fact) = unmet.choose(&mut rand::rng()).or_else(|| members().choose(&mut rand::rng()))
            {
                let _ = chat.handle.gossip(fact.gossip_addr);
            }
        }
    }

    /// What has arrived since the last call; facts first.
    pub(super) async fn rumours(&mut self) -> Vec<Rumour> {
        let mut rumours = Vec::new();
        for (scope, chat) in &mut self.instances {
            let read = |state: &chitchat::NodeState| rumour(scope, state);
            for (id, beats, state) in chat.news(&self.config.node, read).await {
                rumours.extend(state.flatten());
                let node = id.node_id.parse().ok().filter(|_| beats && scope.is_none());
                rumours.extend(node.map(|node| Rumour::Heartbeat(node, id.generation_id)));
            }
        }
        rumours
    }
}

/// What a node's state in an instance says.
fn rumour(scope: &Scope, state: &chitchat::NodeState) -> Option<Rumour> {
    let (node, generation) =
        (state.chitchat_id().node_id.parse::<NodeId>().ok()?, state.chitchat_id().generation_id);
    let Some(network) = scope.clone() else {
        let fact = record::decode::<NodeFact>(FACT_KEY, state.get(FACT_KEY)?).inspect_err(
            |error| tracing::warn!(%node, %error, "ignored an invalid gossip entry about a node"),
        );
        return fact.ok().filter(|fact| fact.node == node).map(Rumour::Fact);
    };
    let upto = state.get(SEQ_KEY).and_then(|seq| seq.parse().ok()).unwrap_or(first_seq(generation));
    let mut records = Vec::new();
    for (key, value) in state.key_values().filter(|(key, _)| record::task_of_key(key).is_some()) {
        match record::decode::<EndpointRecord>(key, value) {
            Ok(record) if endpoint_key(&record.task) == key => records.push(record),
            Ok(_) => tracing::warn!(%node, %key, "ignored an endpoint record with a wrong key"),
            Err(error) => tracing::warn!(%node, %error, "ignored an invalid endpoint record"),
        }
    }
    Some(Rumour::Records { node, generation, network, upto, records })
}
