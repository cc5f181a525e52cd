//! The protocol of cluster levels up to 6, which releases up to 1.0 speak. Only `actor::level` names it.
//!
//! * `notice`: a node sends each change to every member itself, and repeats it (`outbox`). `own`: what it sends. `peers`: what it
//!   receives. `records`: which version of an endpoint wins. `unknown_peers`: whom it greets. `rounds`: what it does by the clock.
//! * `background`, `instance`, `channels`: chitchat relays facts and records, in small clusters and networks only.

mod background;
mod channels;
#[cfg(test)]
mod frozen;
mod instance;
pub(crate) mod notice;
mod outbox;
mod own;
mod peers;
mod records;
mod rounds;
mod unknown_peers;

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use async_trait::async_trait;
use proto::model::{NetworkId, NodeId};

use self::{
    background::Background,
    notice::{Message, Notice, NoticeId},
    outbox::{Outbox, Retry},
    records::Records,
    rounds::Rounds,
    unknown_peers::UnknownPeers,
};
use crate::{
    Generation, Roster,
    change::{Change, ChangeHandle, OpenChange},
    control::{Control, PROBES, Summary},
    inbox::Inbox,
    protocol::Protocol,
    sealed::Channel,
    state::State,
    transport::{Incoming, Origin},
};

pub(crate) struct Level6 {
    background: Background,
    has_rumours: bool,
    records: Records,
    unknown_peers: UnknownPeers,
    outbox: Outbox,
    inbox: Inbox<(NodeId, NoticeId)>,
    rounds: Rounds,
    /// Restarted nodes, and when their records from before the restart expire if they do not settle earlier.
    settling: BTreeMap<NodeId, (Generation, Instant)>,
}

impl Level6 {
    pub(crate) async fn start(state: &mut State) -> Self {
        let timing = state.config.timing;
        let retry = Retry { first: timing.retry.0, max: timing.retry.1, give_up: timing.give_up };
        let mut this = Self {
            background: Background::new(state.config.clone(), state.mux.clone()),
            has_rumours: false,
            records: Records::of(&mut state.peers),
            unknown_peers: UnknownPeers::default(),
            outbox: Outbox::new(state.me().clone(), retry),
            inbox: Inbox::new(),
            rounds: Rounds::default(),
            settling: BTreeMap::new(),
        };
        this.rounds.members_changed = true;
        this.adjust_background(state).await;
        for fact in state.peers.others() {
            this.catch_up(state, &fact.node);
        }
        this
    }

    async fn adjust_background(&mut self, state: &State) {
        self.background.adjust(&state.fact, state.seq, &state.peers).await;
    }
}

#[async_trait]
impl Protocol for Level6 {
    async fn publish_fact(&mut self, state: &mut State) -> ChangeHandle {
        self.background.set_fact(&state.fact).await;
        let notice = Notice { id: self.outbox.number(), ..Notice::of(&state.fact) };
        self.post(notice, state.audience(None))
    }

    async fn publish(&mut self, state: &mut State, network: &NetworkId, change: Change) -> ChangeHandle {
        self.announce(state, network, change).await
    }

    async fn joined(&mut self, state: &mut State, _: &NetworkId) {
        self.adjust_background(state).await;
    }

    async fn left(&mut self, state: &mut State, network: &NetworkId) {
        self.records.leave(network);
        for (node, id) in self.inbox.take_all(network) {
            self.acknowledge(state, &node, id).await;
        }
        self.adjust_background(state).await;
    }

    async fn applied(&mut self, state: &mut State) {
        for (node, id) in self.inbox.take_due(&state.applied) {
            self.acknowledge(state, &node, id).await;
        }
    }

    async fn receive(&mut self, state: &mut State, incoming: &Incoming) {
        if incoming.channel != Channel::DirectMessage {
            return self.background.channels.deliver(incoming).await;
        }
        match Message::decode(&incoming.bytes) {
            Ok(message) => self.receive_message(state, &incoming.origin, message).await,
            Err(_) => tracing::debug!(node = %incoming.origin.node, "direct message of an unknown kind"),
        }
    }

    async fn answer_removed(&mut self, state: &mut State, incoming: &Incoming) {
        if let Ok(Message::Notice(notice)) = Message::decode(&incoming.bytes)
            && notice.fact.is_behind(&state.fact)
        {
            Message::from(Notice::of(&state.fact)).send(state, incoming.origin.addr).await;
        }
    }

    async fn probe(&mut self, state: &mut State, node: &NodeId, id: u64) {
        let Some(fact) = state.peers.fact_of(node) else { return };
        // Earlier releases only answer notices. A dead node may come back as one, or without knowing this node.
        if fact.pings && fact.alive {
            state.send(fact.gossip_addr, &Control::Ping { id, summary: None }).await;
        } else {
            Message::from(Notice { id, ..Notice::of(&state.fact) }).send(state, fact.gossip_addr).await;
        }
    }

    fn summary(&self, _: &State, _: &NodeId) -> Option<Summary> {
        None
    }

    async fn probed(&mut self, state: &mut State, origin: &Origin, probe: &Control) {
        let node = &origin.node;
        let is_unknown = state.peers.fact_of(node).is_none_or(|fact| fact.generation < origin.generation);
        match probe {
            Control::Ping { .. } if is_unknown => peers::greet(state, origin.addr).await,
            // By now it would have answered notices that were only slow.
            Control::Ack { id: PROBES.., .. } if self.outbox.take_behind(node) => self.catch_up(state, node),
            _ => {}
        }
    }

    fn died(&mut self, node: &NodeId) {
        self.outbox.drop_node(node);
    }

    async fn forgotten(&mut self, _: &mut State, node: &NodeId) {
        self.drop_node(node);
    }

    async fn roster_changed(&mut self, state: &mut State, before: &Roster) {
        let members = state.peers.roster().map(|roster| roster.members.clone()).unwrap_or_default();
        self.rounds.members_changed |= !Arc::ptr_eq(&before.members, &members);
        // Later members greet this node before the next round.
        if before.members.is_empty() && !members.is_empty() {
            self.meet_members(state).await;
        }
    }

    fn seeds_changed(&mut self, state: &mut State) {
        self.unknown_peers.seeds.retain(|seed| state.config.seeds.contains(seed));
        self.background.set_seeds(state.config.seeds.clone());
    }

    async fn keys_changed(&mut self, state: &mut State) {
        self.background.contact_seeds(&state.peers);
    }

    async fn round(&mut self, state: &mut State) {
        self.run_round(state).await;
    }

    fn next(&self) -> Option<Instant> {
        self.outbox.next()
    }

    async fn wait(&mut self) {
        self.background.changed.notified().await;
        self.has_rumours = true;
    }

    async fn flush(&mut self, state: &mut State) {
        if std::mem::take(&mut self.has_rumours) {
            self.read_background(state).await;
        }
        self.post_due(state).await;
    }

    fn take_open_changes(&mut self) -> Vec<OpenChange> {
        self.outbox.take_open_changes()
    }
}
