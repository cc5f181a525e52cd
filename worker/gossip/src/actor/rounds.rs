//! What gossip does by the clock. At rest it wakes once a round, for work that does not grow with the cluster.

use std::time::Instant;

use proto::model::NodeId;

use super::Actor;
use crate::control::{Control, PROBES};

impl Actor {
    /// Carries out the failure detector's decisions, if any are due.
    pub(super) async fn tick(&mut self) {
        if Instant::now() < self.state.liveness.next() {
            return;
        }
        // An answer that waits here is no silence.
        for _ in 0..self.channels.incoming.len() {
            let Ok(incoming) = self.channels.incoming.try_recv() else { break };
            self.receive(incoming).await;
        }
        let verdicts = self.state.liveness.tick(Instant::now());
        for node in verdicts.died {
            tracing::warn!(%node, "node does not answer: no new connections to its endpoints");
            self.state.peers.set_alive(&node, false);
            self.protocol.died(&node);
        }
        let id = PROBES.saturating_add(u64::try_from(self.started.elapsed().as_millis()).unwrap_or_default());
        for node in &verdicts.ask {
            self.protocol.probe(&mut self.state, node, id).await;
        }
        if !verdicts.suspects.is_empty() {
            self.tell_all(&Control::Suspects { nodes: verdicts.suspects }).await;
        }
        if !verdicts.returned.is_empty() {
            self.tell_all(&Control::Returned { nodes: verdicts.returned }).await;
        }
        for node in &verdicts.expired {
            self.expire(node).await;
        }
        if verdicts.is_round {
            self.protocol.round(&mut self.state).await;
        }
    }

    async fn tell_all(&self, message: &Control) {
        for fact in self.state.peers.others().filter(|fact| fact.alive) {
            self.state.send(fact.gossip_addr, message).await;
        }
    }

    /// Forgets a node that has been dead for long, unless it is only this node that cannot reach it.
    async fn expire(&mut self, node: &NodeId) {
        if self.state.peers.roster().is_some_and(|r| r.members.contains_key(node) && !r.down.contains(node)) {
            return self.state.liveness.heard_of(node, Instant::now());
        }
        tracing::info!(%node, "node forgotten");
        self.forget(node).await;
    }

    pub(super) async fn forget(&mut self, node: &NodeId) {
        self.state.peers.forget(node);
        self.state.liveness.remove(node);
        self.protocol.forgotten(&mut self.state, node).await;
    }
}
