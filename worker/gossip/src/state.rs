//! What gossip knows, whichever [`Protocol`](crate::protocol::Protocol) has brought it.

use std::{net::SocketAddr, sync::Arc, time::Instant};

use proto::model::{NetworkId, NodeId};
use tokio::sync::watch;

use crate::{
    GossipConfig,
    change::Audience,
    control::Control,
    inbox::Applied,
    liveness::{Limits, Liveness},
    peer_table::{FactChanges, PeerTable},
    record::{self, GENERATION_LIMIT, Generation, NodeFact, Seq, first_seq},
    sealed::Channel,
    transport::Mux,
};

pub(crate) struct State {
    pub(crate) config: GossipConfig,
    pub(crate) mux: Arc<Mux>,
    pub(crate) fact: NodeFact,
    /// The number of this node's last change.
    pub(crate) seq: Seq,
    pub(crate) peers: PeerTable,
    pub(crate) liveness: Liveness,
    pub(crate) applied: Applied,
    pub(crate) outranked_by: watch::Sender<Option<Generation>>,
}

impl State {
    pub(crate) fn new(config: GossipConfig, mux: Arc<Mux>) -> Self {
        let me = config.node.clone();
        let fact = NodeFact {
            hostname: config.hostname.clone(),
            ingress_addrs: config.ingress_addrs.clone(),
            host_addrs: config.host_addrs.clone(),
            claims: config.claims.clone(),
            generation: config.generation,
            version: 1,
            probes: true,
            pings: true,
            paces_probes: true,
            ..NodeFact::new(me.clone(), config.vtep, config.advertise)
        };
        let mut peers = PeerTable::new(me.clone());
        peers.fact(fact.clone());
        Self {
            seq: first_seq(config.generation),
            liveness: Liveness::new(me, Arc::default(), Limits::from(config.timing), Instant::now()),
            applied: Applied::default(),
            outranked_by: watch::Sender::new(None),
            config,
            mux,
            fact,
            peers,
        }
    }

    pub(crate) fn me(&self) -> &NodeId {
        &self.config.node
    }

    pub(crate) fn next_seq(&mut self) -> Seq {
        self.seq += 1;
        self.seq
    }

    /// False for an unknown node.
    pub(crate) fn is_alive(&self, node: &NodeId) -> bool {
        self.peers.fact_of(node).is_some_and(|fact| fact.alive && !fact.left)
    }

    /// The address that a node advertises, or else the one that the managers know.
    pub(crate) fn addr_of(&self, node: &NodeId) -> Option<SocketAddr> {
        let listed = || self.peers.roster()?.members.get(node).copied();
        self.peers.fact_of(node).map(|fact| fact.gossip_addr).or_else(listed)
    }

    pub(crate) async fn send(&self, to: SocketAddr, message: &Control) {
        self.mux.send(to, &Channel::DirectMessage, message.kind(), record::encode(message).as_bytes()).await;
    }

    pub(crate) async fn tell(&self, node: &NodeId, message: &Control) {
        if let Some(fact) = self.peers.fact_of(node) {
            self.send(fact.gossip_addr, message).await;
        }
    }

    /// Who has to hear of a change on a network, or of this node's fact.
    pub(crate) fn audience(&self, network: Option<&NetworkId>) -> Audience {
        let (mut audience, now) = (Audience::default(), Instant::now());
        for fact in self.peers.others().filter(|fact| network.is_none_or(|id| fact.networks.contains(id))) {
            // A returning node may open connections to us before its answer has arrived here.
            if fact.alive || self.liveness.is_returning(&fact.node, now) {
                audience.awaited.push(fact.node.clone());
            } else {
                audience.silent.push(fact.node.clone());
            }
        }
        // If all others are silent, this node is probably the one that is cut off. They may hear it again before it hears them.
        if audience.awaited.is_empty() && network.is_some() {
            audience.awaited.append(&mut audience.silent);
        }
        audience
    }

    /// Whether all that is known of a network is in the kernel.
    pub(crate) fn is_applied(&self, network: &NetworkId) -> bool {
        self.applied.of(network) >= self.peers.changed_at(network)
    }

    /// The node has answered, so both directions work.
    pub(crate) fn answered(&mut self, node: &NodeId) {
        if self.liveness.answered(node, Instant::now()) {
            tracing::info!(%node, "node is alive, and hears this one");
            self.peers.set_alive(node, true);
        }
    }

    /// Takes another node's fact; none if it is not new.
    pub(crate) fn learn(&mut self, fact: NodeFact) -> Option<FactChanges> {
        let (node, has_left) = (fact.node.clone(), fact.left);
        let changes = self.peers.fact(fact)?;
        if has_left {
            tracing::info!(%node, "node has left the cluster");
            self.liveness.remove(&node);
        } else if changes.new_start {
            self.liveness.add(&node, Instant::now());
        }
        Some(changes)
    }

    /// Others have heard this start of this node. An earlier one comes with the answer to a datagram from before.
    pub(crate) fn note_own_start(&self, generation: Generation) {
        if generation > self.config.generation && generation < GENERATION_LIMIT {
            self.outranked_by.send_modify(|known| *known = Some(generation).max(*known));
        }
    }
}
