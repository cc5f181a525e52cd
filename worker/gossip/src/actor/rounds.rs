//! What gossip does by the clock. At rest it wakes once a round, for work that does not grow with the cluster.

use std::time::Instant;

use proto::model::NodeId;

use super::Actor;
use crate::{
    DatagramKind,
    notice::{Message, Notice, PROBES},
    record,
};

/// For so many rounds after a change, background gossip has an exchange in each.
const ROUNDS_AFTER_CHANGE: u8 = 5;
/// In one of so many rounds, chitchat is read for changes that it does not announce.
const READ_EVERY: u64 = 10;
/// Withdrawn endpoints are remembered for at least so many rounds: far longer than a notice is on its way.
const TOMBSTONE_ROUNDS: u64 = 60;

#[derive(Debug, Default)]
pub(super) struct Rounds {
    count: u64,
    /// The revision of the view in the last round.
    revision: u64,
    /// How many lively rounds are left.
    lively: u8,
    /// Nodes, or the networks that they are on, have changed since the last round.
    pub(super) members_changed: bool,
}

impl Actor {
    /// Carries out the failure detector's decisions, if any are due.
    pub(super) async fn tick(&mut self) {
        if Instant::now() < self.liveness.next() {
            return;
        }
        // An answer that waits here is no silence.
        for _ in 0..self.direct.len() {
            let Ok(direct) = self.direct.try_recv() else { break };
            self.receive(direct).await;
        }
        let verdicts = self.liveness.tick(Instant::now());
        for node in verdicts.died {
            tracing::warn!(%node, "node does not answer: no new connections to its endpoints");
            self.peers.set_alive(&node, false);
            self.outbox.drop_node(&node);
        }
        for node in &verdicts.ask {
            self.ping(node).await;
        }
        if !verdicts.suspects.is_empty() {
            let message = record::encode(&Message::Suspects { nodes: verdicts.suspects });
            for fact in self.peers.others().filter(|fact| fact.alive) {
                self.mux.send_direct(fact.gossip_addr, DatagramKind::Liveness, message.as_bytes()).await;
            }
        }
        verdicts.expired.iter().for_each(|node| self.expire(node));
        if verdicts.is_round {
            self.round().await;
        }
    }

    async fn ping(&self, node: &NodeId) {
        let id = PROBES.saturating_add(u64::try_from(self.started.elapsed().as_millis()).unwrap_or_default());
        // Earlier releases only answer notices. A dead node may come back as one, or without knowing this node.
        match self.peers.fact_of(node).is_some_and(|fact| fact.pings && fact.alive) {
            true => self.tell(node, &Message::Ping { id }).await,
            false => {
                self.tell(node, &Message::Notice(Box::new(Notice { id, ..Notice::of(&self.fact) }))).await
            }
        }
    }

    /// Forgets a node that has been dead for long, unless it is only this node that cannot reach it.
    fn expire(&mut self, node: &NodeId) {
        if self.peers.roster().is_some_and(|r| r.members.contains_key(node) && !r.down.contains(node)) {
            return self.liveness.heard_of(node, Instant::now());
        }
        tracing::info!(%node, "node forgotten");
        self.peers.forget(node);
        self.drop_node(node);
    }

    async fn round(&mut self) {
        let rounds = &mut self.rounds;
        rounds.count += 1;
        let is_changed = std::mem::replace(&mut rounds.revision, self.peers.revision()) != rounds.revision;
        rounds.lively = if is_changed { ROUNDS_AFTER_CHANGE } else { rounds.lively.saturating_sub(1) };
        let (count, is_lively) = (rounds.count, rounds.lively > 0);
        self.meet_members().await;
        self.background.contact_seeds(&self.peers);
        if is_lively {
            self.background.exchange(&self.peers);
        }
        if is_lively || count.is_multiple_of(READ_EVERY) {
            self.read_background().await;
            if self.background.has_failed() {
                self.adjust_background().await;
            }
            tracing::trace!(dropped = ?self.mux.dropped(), "gossip datagrams rejected so far");
        }
        if count.is_multiple_of(TOMBSTONE_ROUNDS) {
            self.peers.sweep_tombstones(|network| self.background.spans(network));
        }
        let now = Instant::now();
        self.liveness.doubt_some(self.outbox.behind(), now);
        for (node, (generation, _)) in self.settling.extract_if(.., |_, (_, at)| *at <= now) {
            self.peers.raise_min_seq(&node, generation);
        }
    }

    /// Follows changes of the members, and greets those that are unknown.
    pub(super) async fn meet_members(&mut self) {
        if std::mem::take(&mut self.rounds.members_changed) {
            self.adjust_background().await;
            let members = self.peers.roster().map(|roster| roster.members.clone()).unwrap_or_default();
            self.unknown_peers.seeds = self.background.unlisted_seeds(&self.peers);
            self.unknown_peers.find(&members, |node| self.peers.fact_of(node).is_some());
        }
        for addr in self.unknown_peers.due(|node| self.peers.fact_of(node).is_some()) {
            self.greet(addr).await;
        }
    }
}
