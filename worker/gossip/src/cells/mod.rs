//! The protocol from cluster level 7 on: chitchat holds the state, a push is a hint, and a pull is the only repair.
//!
//! * `store`: an `instance` of chitchat for each scope, which is pulled by `shard`. `message`: what travels. `pace`: how often.
//! * `push`: an owner's `outbox` sends changes, a `relay` merges them, and members acknowledge them.
//! * `repair`: finds what this node lacks, for its `pulls`. `discovery`: finds the nodes that it does not know.

mod discovery;
mod instance;
mod message;
mod outbox;
mod pace;
mod pulls;
mod push;
mod relay;
mod repair;
mod shard;
mod store;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Instant,
};

use async_trait::async_trait;
use proto::model::{NetworkId, NodeId};

pub(crate) use self::message::Message;
use self::{
    discovery::Discovery,
    outbox::Outbox,
    pace::Pace,
    pulls::{Pulls, Replies, Urgency},
    push::Owed,
    relay::Relay,
    repair::{Source, is_live_peer},
    shard::Scope,
    store::Store,
};
use crate::{
    Roster,
    change::{Change, ChangeHandle, OpenChange},
    control::{Control, Summary, UNNUMBERED},
    inbox::Inbox,
    protocol::Protocol,
    record::Seq,
    sealed::Channel,
    state::State,
    transport::{Incoming, Origin},
};

pub(crate) struct Cells {
    store: Store,
    outbox: Outbox,
    relay: Relay,
    inbox: Inbox<Owed>,
    /// The acknowledgements that are due.
    acks: BTreeSet<Owed>,
    pulls: Pulls,
    replies: Replies,
    discovery: Discovery,
    /// The last facts of nodes that were dead for long. Others may still have them, and must not bring those nodes back.
    forgotten: BTreeMap<NodeId, Seq>,
    /// What this node's states on its networks say.
    is_settled: bool,
    /// Who was last asked in an owner's place.
    last_source: NodeId,
    /// The time and the cell of the last pull without a reason.
    synced_at: Instant,
    sync_cell: u8,
    /// The peer table's revision at the last purge.
    purged_revision: u64,
}

impl Cells {
    pub(crate) async fn start(state: &mut State, open: Vec<OpenChange>) -> Self {
        let mut this = Self {
            store: Store::new(state.mux.serialiser()),
            outbox: Outbox::new(state.me()),
            relay: Relay::default(),
            inbox: Inbox::new(),
            acks: BTreeSet::new(),
            pulls: Pulls::default(),
            replies: Replies::default(),
            discovery: Discovery::default(),
            forgotten: BTreeMap::new(),
            is_settled: state.fact.settled,
            last_source: state.me().clone(),
            synced_at: Instant::now(),
            sync_cell: 0,
            purged_revision: 0,
        };
        this.write_fact(state).await;
        for network in state.fact.networks.clone() {
            this.write_network(state, &network).await;
        }
        for OpenChange { network, missing } in open {
            this.outbox.watch(
                &Scope::Network(network),
                missing,
                Instant::now() + state.config.timing.give_up,
            );
        }
        this.introduce(state);
        // Nodes that follow the level a moment later push their states, and those that have done so before are asked.
        for fact in state.peers.others() {
            for scope in shared_scopes(state, &fact.node) {
                this.want_newer(state, &scope, &fact.node, Urgency::AfterPush);
            }
        }
        this
    }
}

fn pace(state: &State) -> Pace {
    let round_trip = state.liveness.round_trip();
    Pace { timing: state.config.timing, nodes: state.peers.members_listed(), round_trip }
}

fn is_in(state: &State, scope: &Scope) -> bool {
    scope.network().is_none_or(|network| state.fact.networks.contains(network))
}

fn own_scopes(state: &State) -> Vec<Scope> {
    [Scope::Cluster].into_iter().chain(state.fact.networks.iter().cloned().map(Scope::Network)).collect()
}

/// The cluster first, then the networks that both nodes are on.
fn shared_scopes<'a>(state: &'a State, node: &NodeId) -> impl Iterator<Item = Scope> + use<'a> {
    let theirs = state.peers.fact_of(node).into_iter();
    let shared = theirs.flat_map(|fact| fact.networks.intersection(&state.fact.networks));
    [Scope::Cluster].into_iter().chain(shared.cloned().map(Scope::Network))
}

async fn send(state: &State, to: SocketAddr, message: &Message) {
    state.mux.send(to, &Channel::Cells, message.kind(), &message.encode()).await;
}

/// The node has answered a push. A dead one has to answer a probe, since only that tells whether its fact is still the same.
fn note_answer(state: &mut State, node: &NodeId) {
    if state.liveness.is_dead(node) {
        state.liveness.ask_again(node, Instant::now());
    } else {
        state.answered(node);
    }
}

#[async_trait]
impl Protocol for Cells {
    async fn publish_fact(&mut self, state: &mut State) -> ChangeHandle {
        let handle = self.write_fact(state).await;
        if self.is_settled != state.fact.settled {
            self.is_settled = state.fact.settled;
            for network in state.fact.networks.clone() {
                self.write_network(state, &network).await;
            }
        }
        handle
    }

    async fn publish(&mut self, state: &mut State, network: &NetworkId, change: Change) -> ChangeHandle {
        self.write_record(state, network, &change).await
    }

    async fn joined(&mut self, state: &mut State, network: &NetworkId) {
        self.write_network(state, network).await;
        for fact in state.peers.others().filter(|fact| fact.networks.contains(network)) {
            self.want_network(state, network, fact, Source::Pull);
        }
    }

    async fn left(&mut self, _: &mut State, network: &NetworkId) {
        self.acks.extend(self.inbox.take_all(network));
        let scope = Scope::Network(network.clone());
        self.store.close(&scope);
        self.outbox.close(&scope);
        self.pulls.close(&scope);
    }

    async fn applied(&mut self, state: &mut State) {
        self.acks.extend(self.inbox.take_due(&state.applied));
    }

    async fn receive(&mut self, state: &mut State, incoming: &Incoming) {
        let (origin, now) = (&incoming.origin, Instant::now());
        if incoming.channel != Channel::Cells {
            // The sender has not heard of the level yet. A summary tells it.
            let summary = self.summary(state, &origin.node);
            return state.send(origin.addr, &Control::Ack { id: UNNUMBERED, summary }).await;
        }
        self.forgotten.remove(&origin.node);
        let end = now + state.config.timing.give_up;
        match Message::decode(&incoming.bytes) {
            Some(Message::Push { deltas, onward }) => self.receive_push(state, origin, deltas, onward).await,
            Some(Message::Ack { applied, own }) => {
                note_answer(state, &origin.node);
                self.receive_ack(state, &origin.node, &applied, &own);
            }
            Some(Message::Report { applied, by }) => {
                note_answer(state, &origin.node);
                by.iter().for_each(|(node, own)| self.acked(state, &applied, node, *own));
            }
            Some(Message::Poll) => {
                let own =
                    shared_scopes(state, &origin.node).map(|scope| self.store.stamp(&scope, state.me()));
                send(state, origin.addr, &Message::Versions { own: own.collect() }).await;
            }
            Some(Message::Versions { own }) => {
                own.iter().for_each(|stamp| self.want(state, stamp, Urgency::AfterPush))
            }
            Some(Message::Pull { id, shard, checksum, bytes }) => {
                let is_same = checksum == self.store.checksum(&shard);
                let reply = if is_same { None } else { self.store.reply(&shard, &bytes).await };
                send(state, origin.addr, &self.replies.add(id, reply.unwrap_or_default(), end)).await;
            }
            Some(Message::More { at }) => {
                if let Some(piece) = self.replies.more(at, end) {
                    send(state, origin.addr, &piece).await;
                }
            }
            Some(piece @ Message::Piece { .. }) => {
                if let Some((shard, reply)) =
                    self.pulls.receive(origin, piece, |node| is_live_peer(state, node), pace(state), now)
                {
                    self.absorb(state, origin, shard, &reply).await;
                }
            }
            None => tracing::debug!(node = %origin.node, "message of an unknown kind"),
        }
    }

    async fn answer_removed(&mut self, state: &mut State, incoming: &Incoming) {
        let summary = serde_json::from_slice(&incoming.bytes).ok().and_then(|probe: Control| probe.summary());
        if summary.is_some_and(|theirs| Some(theirs.epoch) < state.fact.epoch) {
            self.send_fact(state, state.me(), incoming.origin.addr).await;
        }
    }

    async fn probe(&mut self, state: &mut State, node: &NodeId, id: u64) {
        let summary = self.summary(state, node);
        state.tell(node, &Control::Ping { id, summary }).await;
    }

    fn summary(&self, state: &State, node: &NodeId) -> Option<Summary> {
        Some(Summary {
            epoch: state.fact.epoch.unwrap_or_default(),
            fact: self.store.version(&Scope::Cluster, state.me()),
            networks: self.checksum(state, state.me(), node),
        })
    }

    fn lacks_fact(&self, node: &NodeId, summary: Summary) -> bool {
        self.store.version(&Scope::Cluster, node) < summary.fact
    }

    async fn probed(&mut self, state: &mut State, origin: &Origin, probe: &Control) {
        if let Some(summary) = probe.summary() {
            self.forgotten.remove(&origin.node);
            self.compare(state, origin, summary).await;
            self.refer_to_manager(state, origin, summary).await;
        }
    }

    fn died(&mut self, node: &NodeId) {
        self.outbox.drop_node(node);
        self.discovery.is_outdated = true;
    }

    async fn forgotten(&mut self, state: &mut State, node: &NodeId) {
        self.died(node);
        self.forgotten.insert(node.clone(), self.store.version(&Scope::Cluster, node));
        self.forgotten.retain(|node, _| !state.peers.is_removed(node));
        self.purge(state).await;
    }

    async fn roster_changed(&mut self, state: &mut State, before: &Roster) {
        let Some(roster) = state.peers.roster().cloned() else { return };
        self.discovery.is_outdated |= !std::sync::Arc::ptr_eq(&before.members, &roster.members);
        if before.members.is_empty() {
            self.introduce(state);
        }
        self.want_running_tasks(state, before, &roster);
    }

    fn seeds_changed(&mut self, _: &mut State) {
        self.discovery.is_outdated = true;
    }

    async fn keys_changed(&mut self, state: &mut State) {
        self.introduce(state);
    }

    async fn round(&mut self, state: &mut State) {
        let now = Instant::now();
        // The timeouts that are running follow the round trip.
        self.outbox.schedule(pace(state));
        self.pulls.schedule(pace(state));
        for (owner, report) in self.relay.expire(now) {
            send(state, owner, &report).await;
        }
        self.replies.expire(now);
        self.greet_strangers(state).await;
        self.look_again(state);
        if now >= self.synced_at + pace(state).sync_pause() {
            self.synced_at = now;
            self.want_any(state);
            if self.purged_revision != state.peers.revision() {
                self.purge(state).await;
            }
        }
    }

    fn next(&self) -> Option<Instant> {
        [self.outbox.next(), self.relay.next(), self.pulls.next()].into_iter().flatten().min()
    }

    async fn flush(&mut self, state: &mut State) {
        self.send_pushes(state).await;
        self.send_acks(state).await;
        self.send_relayed(state).await;
        self.send_pulls(state).await;
    }
}
