//! What this node hears of others: from themselves, and by background gossip.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use proto::model::NodeId;

use super::{
    Level6,
    background::Rumour,
    notice::{Message, Notice, NoticeId},
};
use crate::{record::NodeFact, state::State, transport::Origin};

/// How long records from before a node's restart stay valid, unless it reports earlier that it has settled. A busy
/// node may take many seconds to adopt its containers, which are unreachable once their records have expired.
const SETTLE: Duration = Duration::from_secs(60);

/// Asks an unknown node for all that it has.
pub(super) async fn greet(state: &State, at: SocketAddr) {
    Message::from(Notice { hello: true, ..Notice::of(&state.fact) }).send(state, at).await;
}

impl Level6 {
    pub(super) async fn receive_message(&mut self, state: &mut State, origin: &Origin, message: Message) {
        let node = &origin.node;
        match message {
            Message::Ack { id } => self.outbox.acked(node, id),
            Message::Seen { id } => self.outbox.seen(node, id),
            Message::Notice(notice) => return self.receive_notice(state, origin, *notice).await,
        }
        state.answered(node);
        if self.outbox.is_behind(node) {
            state.liveness.doubt_some([node], Instant::now());
        }
    }

    async fn receive_notice(&mut self, state: &mut State, origin: &Origin, notice: Notice) {
        let Notice { id, fact, network, changes, covers, hello } = notice;
        let (node, generation) = (&origin.node, origin.generation);
        // The seal identifies the sender, which may only report about itself.
        if fact.node != *node || fact.generation != generation {
            return;
        }
        let is_known = state.peers.fact_of(node).is_some_and(|known| known.generation == generation);
        self.learn(state, fact);
        if hello && is_known && !self.outbox.is_telling(node) {
            self.catch_up(state, node);
        }
        let Some(network) = network.filter(|network| state.fact.networks.contains(network)) else {
            return Message::Ack { id }.send(state, origin.addr).await;
        };
        if let Some(covers) = &covers {
            let present = changes.iter().map(|change| &change.task).collect();
            self.records.covered(&mut state.peers, (node, generation), &network, covers, &present);
        }
        for change in changes {
            self.records.change(&mut state.peers, node, &network, change);
        }
        if state.is_applied(&network) {
            return Message::Ack { id }.send(state, origin.addr).await;
        }
        let is_new = self.inbox.defer(&network, (node.clone(), id), state.peers.changed_at(&network));
        // A busy sender does not repeat its whole state, but takes silence for a loss, and begins again.
        if !is_new || covers.is_some() {
            Message::Seen { id }.send(state, origin.addr).await;
        }
    }

    /// Says that a notice is in the kernel.
    pub(super) async fn acknowledge(&mut self, state: &State, node: &NodeId, id: NoticeId) {
        if node == state.me() {
            self.outbox.acked(node, id);
        } else if let Some(fact) = state.peers.fact_of(node) {
            Message::Ack { id }.send(state, fact.gossip_addr).await;
        }
    }

    /// Processes a node fact, from whatever source.
    fn learn(&mut self, state: &mut State, fact: NodeFact) {
        if fact.node == *state.me() {
            return;
        }
        let (node, generation, left, settled) = (fact.node.clone(), fact.generation, fact.left, fact.settled);
        let Some(news) = state.learn(fact) else { return };
        self.rounds.members_changed = true;
        if left {
            return self.drop_node(&node);
        }
        if settled {
            self.settling.remove(&node);
            self.records.raise_min_seq(&mut state.peers, &node, generation);
        } else if news.new_start {
            self.settling.insert(node.clone(), (generation, Instant::now() + SETTLE));
        }
        if news.new_start {
            self.outbox.take_behind(&node);
            return self.catch_up(state, &node);
        }
        for network in &news.joined {
            if !state.peers.own(network).is_empty() {
                self.send_records(state, &node, network);
            }
        }
    }

    pub(super) fn drop_node(&mut self, node: &NodeId) {
        self.outbox.drop_node(node);
        self.outbox.take_behind(node);
        self.records.forget(node);
        self.settling.remove(node);
        self.rounds.members_changed = true;
    }

    pub(super) async fn read_background(&mut self, state: &mut State) {
        for rumour in self.background.rumours().await {
            match rumour {
                Rumour::Fact(fact) => self.learn(state, fact),
                Rumour::Heartbeat(node, generation) => {
                    if state.peers.fact_of(&node).is_some_and(|fact| fact.generation <= generation) {
                        state.liveness.heard_of(&node, Instant::now());
                    }
                }
                Rumour::Records { node, generation, network, upto, records } => {
                    self.records.synced(&mut state.peers, (&node, generation), &network, upto, records);
                }
            }
        }
    }
}
