//! What this node hears of others: from themselves, by background gossip, and from the managers.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use proto::model::NodeId;

use super::Actor;
use crate::{
    Mapping, Roster,
    background::Rumour,
    inbox::Receipt,
    notice::{Message, Notice, NoticeId, PROBES, UNNUMBERED},
    record::{GENERATION_LIMIT, Generation, NodeFact},
    sealed::OUTDATED,
    transport::DirectMessage,
};

impl Actor {
    pub(super) async fn receive(&mut self, direct: DirectMessage) {
        let DirectMessage { from, node, generation, message } = direct;
        if self.peers.is_removed(&node) {
            return self.answer_removed(from, &message).await;
        }
        if message == OUTDATED {
            return self.send(from, &Message::Outranked { generation }).await;
        }
        let Ok(message) = Message::decode(&message) else {
            tracing::debug!(%node, "direct message of an unknown kind");
            return;
        };
        match message {
            Message::Probe { body } => {
                if let Some(prober) = &self.prober {
                    // If its queue is full, the sender asks again.
                    let _ = prober.try_send((node.clone(), body));
                }
            }
            Message::Ack { id: id @ PROBES.. } => {
                let took = self.started.elapsed().saturating_sub(Duration::from_millis(id - PROBES));
                self.liveness.timed(&node, took);
                // By now it would have answered notices that were only slow.
                if self.outbox.take_behind(&node) {
                    self.catch_up(&node);
                }
                self.answered(&node);
            }
            Message::Ack { id: UNNUMBERED } => self.answered(&node),
            Message::Ack { id } => {
                self.outbox.acked(&node, id);
                self.answered(&node);
            }
            Message::Seen { id } => {
                self.outbox.seen(&node, id);
                self.answered(&node);
            }
            Message::Ping { id } => {
                self.send(from, &Message::Ack { id }).await;
                if self.peers.fact_of(&node).is_none_or(|fact| fact.generation < generation) {
                    self.greet(from).await;
                }
            }
            Message::Outranked { generation: later }
                if later > self.config.generation && later < GENERATION_LIMIT =>
            {
                self.outranked_by.send_modify(|known| *known = Some(later).max(*known));
            }
            // It answers a datagram from before this start.
            Message::Outranked { .. } => {}
            Message::Binding { id } => self.answer_binding(&node, from, id).await,
            Message::Mapped { id, source, reply } => {
                self.note_mapping(id, Mapping { source, is_reachable: !reply })
            }
            Message::Suspects { nodes } => {
                nodes.iter().for_each(|node| self.liveness.suspected(node, Instant::now()))
            }
            // The seal identifies the sender, which may only report about itself.
            Message::Notice(notice) if notice.fact.node != node || notice.fact.generation != generation => {
                return;
            }
            Message::Notice(notice) => self.receive_notice(*notice, from).await,
        }
        self.heard_directly(&node, generation);
    }

    /// A removed node hears nothing, unless it is in an earlier epoch. It would take the silence for a firewall.
    async fn answer_removed(&self, from: SocketAddr, message: &[u8]) {
        if let Ok(Message::Notice(notice)) = Message::decode(message)
            && notice.fact.is_behind(&self.fact)
        {
            self.send(from, &Message::Notice(Box::new(Notice::of(&self.fact)))).await;
        }
    }

    async fn receive_notice(&mut self, notice: Notice, from: SocketAddr) {
        let Notice { id, fact, network, changes, covers, hello } = notice;
        let (node, generation) = (fact.node.clone(), fact.generation);
        let is_known = self.peers.fact_of(&node).is_some_and(|known| known.generation == generation);
        self.learn(fact);
        if hello && is_known && !self.outbox.is_telling(&node) {
            self.catch_up(&node);
        }
        let Some(network) = network.filter(|network| self.fact.networks.contains(network)) else {
            return self.send(from, &Message::Ack { id }).await;
        };
        if let Some(covers) = &covers {
            let present = changes.iter().map(|change| &change.task).collect();
            self.peers.covered((&node, generation), &network, covers, &present);
        }
        for change in changes {
            self.peers.change(&node, &network, &change.task, change.seq, change.record);
        }
        match self.inbox.defer_ack(&network, &node, id, self.peers.changed_at(&network)) {
            Receipt::Applied => self.send(from, &Message::Ack { id }).await,
            Receipt::Repeated => self.send(from, &Message::Seen { id }).await,
            // A busy sender does not repeat its whole state, but takes silence for a loss, and begins again.
            Receipt::Deferred if covers.is_some() => self.send(from, &Message::Seen { id }).await,
            Receipt::Deferred => {}
        }
    }

    /// Says that a notice is in the kernel.
    pub(super) async fn acknowledge(&mut self, node: &NodeId, id: NoticeId) {
        match *node == self.config.node {
            true => self.outbox.acked(node, id),
            false => self.tell(node, &Message::Ack { id }).await,
        }
    }

    /// Asks an unknown node for all that it has.
    pub(super) async fn greet(&self, at: SocketAddr) {
        self.send(at, &Message::Notice(Box::new(Notice { hello: true, ..Notice::of(&self.fact) }))).await;
    }

    /// The node has answered, so both directions work.
    fn answered(&mut self, node: &NodeId) {
        if self.liveness.answered(node, Instant::now()) {
            tracing::info!(%node, "node is alive, and hears this one");
            self.peers.set_alive(node, true);
        }
        if self.outbox.is_behind(node) {
            self.liveness.doubt_some([node], Instant::now());
        }
    }

    fn heard_directly(&mut self, node: &NodeId, generation: Generation) {
        if self.counts(node, generation) {
            self.peers.met(node);
            self.liveness.heard_directly(node, Instant::now());
        }
    }

    /// Whether a sign of life counts. It does not if the node has left the cluster, or if it is from before the node's last
    /// restart.
    fn counts(&self, node: &NodeId, generation: Generation) -> bool {
        self.peers.fact_of(node).is_some_and(|f| f.generation <= generation && !f.left)
    }

    /// Processes a node fact, from whatever source.
    fn learn(&mut self, fact: NodeFact) {
        if fact.node == self.config.node {
            return;
        }
        let (node, generation, left, settled) = (fact.node.clone(), fact.generation, fact.left, fact.settled);
        let news = self.peers.fact(fact);
        if !news.newer {
            return;
        }
        self.rounds.members_changed = true;
        if left {
            tracing::info!(%node, "node has left the cluster");
            return self.drop_node(&node);
        }
        if settled {
            self.settling.remove(&node);
        } else if news.new_start {
            self.settling.insert(node.clone(), (generation, Instant::now() + self.config.timing.settle));
        }
        if news.new_start {
            self.liveness.add(&node, Instant::now());
            self.outbox.take_behind(&node);
            return self.catch_up(&node);
        }
        for network in &news.joined {
            if !self.peers.own(network).is_empty() {
                self.send_records(&node, network);
            }
        }
    }

    /// Neither waits for a node nor probes it any more.
    pub(super) fn drop_node(&mut self, node: &NodeId) {
        self.outbox.drop_node(node);
        self.outbox.take_behind(node);
        self.liveness.remove(node);
        self.settling.remove(node);
        self.rounds.members_changed = true;
    }

    pub(super) async fn read_background(&mut self) {
        for rumour in self.background.rumours().await {
            match rumour {
                Rumour::Fact(fact) => self.learn(fact),
                Rumour::Heartbeat(node, generation) if self.counts(&node, generation) => {
                    self.liveness.heard_of(&node, Instant::now());
                }
                Rumour::Heartbeat(..) => {}
                Rumour::Records { node, generation, network, upto, records } => {
                    self.peers.synced(&node, generation, &network, upto, records);
                }
            }
        }
    }

    pub(super) async fn set_roster(&mut self, roster: Option<Roster>) {
        let (before, after) =
            (self.peers.roster().cloned().unwrap_or_default(), roster.clone().unwrap_or_default());
        let epoch = roster.as_ref().map(|roster| roster.as_of.epoch);
        for node in self.peers.set_roster(roster) {
            tracing::info!(%node, "node was removed from the swarm");
            self.drop_node(&node);
        }
        if epoch != self.fact.epoch {
            self.change_fact(|fact| (fact.epoch, fact.superseded) = (epoch, false)).await;
        }
        // In case nobody has told of them. Nodes without endpoints get no traffic, and can wait for their turn.
        let down = after.down.difference(&before.down).filter(|node| self.peers.has_records(node));
        down.for_each(|node| self.liveness.doubt(node, Instant::now()));
        self.rounds.members_changed |= !Arc::ptr_eq(&before.members, &after.members);
        // Later members greet this node before the next round.
        if before.members.is_empty() && !after.members.is_empty() {
            self.meet_members().await;
        }
    }
}
