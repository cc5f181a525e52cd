//! Finds the versions that this node lacks, pulls them, and hands what is new to the peer table.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Instant};

use proto::model::{NetworkId, NodeId};
use rand::seq::IteratorRandom;

use super::{
    Cells, is_in,
    message::{Entry, Message, Stamp},
    own_scopes, pace,
    pulls::{ANY_VERSION, Missing, REPLY_BYTES, Request, Urgency},
    send,
    shard::{CELLS, Scope, Shard},
    shared_scopes,
    store::{Store, Update},
};
use crate::{
    EndpointState, Roster,
    control::Summary,
    protocol::Protocol,
    record::{self, EndpointRecord, FACT_KEY, NodeFact, first_seq, task_of_key},
    state::State,
    transport::Origin,
};

/// How an update has arrived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Push,
    Pull,
}

impl Cells {
    pub(super) fn want(&mut self, state: &State, stamp: &Stamp, urgency: Urgency) {
        if stamp.owner != *state.me()
            && is_in(state, &stamp.scope)
            && !self.store.has(stamp)
            && let Some(addr) = state.addr_of(&stamp.owner)
        {
            let shard = Shard::of(&stamp.scope, &stamp.owner);
            let missing =
                Missing { shard, owner: stamp.owner.clone(), addr, version: stamp.version, urgency };
            self.pulls.want(missing, pace(state), Instant::now());
        }
    }

    /// Pulls whatever `source` has of a shard.
    pub(super) fn want_shard(&mut self, state: &State, shard: Shard, source: &NodeId, addr: SocketAddr) {
        let missing =
            Missing { shard, owner: source.clone(), addr, version: ANY_VERSION, urgency: Urgency::AtOnce };
        self.pulls.want(missing, pace(state), Instant::now());
    }

    pub(super) fn want_newer(&mut self, state: &State, scope: &Scope, owner: &NodeId, urgency: Urgency) {
        let held = self.store.stamp(scope, owner);
        self.want(state, &Stamp { version: held.version.saturating_add(1), ..held }, urgency);
    }

    /// Each member of a network has a state there. It is pushed with the fact, unless its owner did not know that this node is a member.
    pub(super) fn want_network(
        &mut self,
        state: &State,
        network: &NetworkId,
        fact: &NodeFact,
        source: Source,
    ) {
        let version = first_seq(fact.generation).saturating_add(1);
        let urgency = if source == Source::Push { Urgency::AfterPush } else { Urgency::AtOnce };
        self.want(
            state,
            &Stamp { scope: Scope::Network(network.clone()), owner: fact.node.clone(), version },
            urgency,
        );
    }

    pub(super) fn want_running_tasks(&mut self, state: &State, before: &Roster, roster: &Roster) {
        for network in state.fact.networks.iter().filter(|network| before.networks.contains_key(*network)) {
            for change in persistent::changes(before.holders(network), roster.holders(network)) {
                let Some(holder) = change.new.filter(|holder| holder.running) else { continue };
                let record = state.peers.record(&holder.node, network, change.key);
                if record.is_none_or(|record| record.state == EndpointState::Starting) {
                    self.want_newer(
                        state,
                        &Scope::Network(network.clone()),
                        &holder.node,
                        Urgency::AfterPush,
                    );
                }
            }
        }
    }

    /// Pulls without a reason: the cell of some node, and from that node the next cell in turn, in which it may know others.
    /// Dead nodes come first, since only a third one can say what they have changed.
    pub(super) fn want_any(&mut self, state: &State) {
        let (others, rng) = (|| state.peers.others(), &mut rand::rng());
        let Some(fact) = others().filter(|fact| !fact.alive).choose(rng).or_else(|| others().choose(rng))
        else {
            return;
        };
        self.sync_cell = (self.sync_cell + 1) % CELLS;
        let network = shared_scopes(state, &fact.node).skip(1).choose(rng);
        let shards = network.into_iter().chain([Scope::Cluster]).map(|scope| Shard::of(&scope, &fact.node));
        for shard in shards.chain([Shard { scope: Scope::Cluster, cell: self.sync_cell }]) {
            // All nodes choose the same few dead ones, which may only be slow.
            let other = if fact.alive { None } else { self.next_source(state, &shard, fact.gossip_addr) };
            self.want_sample(state, shard, other.unwrap_or(fact).gossip_addr);
        }
    }

    /// Pulls a shard once, from `first_source` or whoever answers. The want is in this node's own name, so no owner has to reply.
    pub(super) fn want_sample(&mut self, state: &State, shard: Shard, first_source: SocketAddr) {
        self.want_shard(state, shard, state.me(), first_source);
    }

    /// [`Summary::networks`] of an owner, as this node holds its states.
    pub(super) fn checksum(&self, state: &State, owner: &NodeId, peer: &NodeId) -> u64 {
        shared_scopes(state, peer)
            .skip(1)
            .map(|scope| self.store.version(&scope, owner))
            .fold(0, u64::wrapping_add)
    }

    pub(super) async fn compare(&mut self, state: &State, origin: &Origin, summary: Summary) {
        let node = &origin.node;
        if self.lacks_fact(node, summary) {
            let shard = Shard::of(&Scope::Cluster, node);
            let missing = Missing {
                shard,
                owner: node.clone(),
                addr: origin.addr,
                version: summary.fact,
                urgency: Urgency::AfterPush,
            };
            self.pulls.want(missing, pace(state), Instant::now());
            self.meet_seed(state, origin);
        } else if self.checksum(state, node, node) != summary.networks
            && !shared_scopes(state, node).any(|scope| self.pulls.is_wanted(&scope, node))
        {
            send(state, origin.addr, &Message::Poll).await;
        }
    }

    pub(super) async fn send_pulls(&mut self, state: &mut State) {
        for request in self.pulls.due(|node| is_live_peer(state, node), pace(state), Instant::now()) {
            match request {
                Request::More { at, from } => send(state, from, &Message::More { at }).await,
                Request::Begin { id, shard, owner, prefers_other } => {
                    let other = prefers_other.then(|| self.next_source(state, &shard, owner)).flatten();
                    let source = other.map_or(owner, |fact| fact.gossip_addr);
                    if let Some(bytes) = self.store.request(&shard).await {
                        let checksum = self.store.checksum(&shard);
                        send(state, source, &Message::Pull { id, shard, checksum, bytes }).await;
                    }
                }
            }
        }
    }

    /// The member whose turn it is to be asked in an owner's place.
    fn next_source<'a>(
        &mut self,
        state: &'a State,
        shard: &Shard,
        owner: SocketAddr,
    ) -> Option<&'a Arc<NodeFact>> {
        let is_member = |fact: &NodeFact| shard.scope.network().is_none_or(|id| fact.networks.contains(id));
        let mut others = state.peers.others_after(&self.last_source);
        let fact = others.find(|fact| fact.alive && fact.gossip_addr != owner && is_member(fact))?;
        self.last_source = fact.node.clone();
        Some(fact)
    }

    pub(super) async fn absorb(&mut self, state: &mut State, origin: &Origin, shard: Shard, reply: &[u8]) {
        if reply.is_empty() {
            return;
        }
        let is_wanted = |store: &Store, stamp: &Stamp| match stamp.scope {
            Scope::Cluster => {
                !state.peers.is_removed(&stamp.owner)
                    && self.forgotten.get(&stamp.owner).is_none_or(|last| *last < stamp.version)
            }
            Scope::Network(_) => is_of_use(state, store, stamp),
        };
        let updates = self.store.absorb(&shard, reply, is_wanted).await.unwrap_or_default();
        // chitchat does not say whether it has left something out. If nothing was taken, the next reply would be the same.
        if reply.len() > REPLY_BYTES / 2 && !updates.is_empty() {
            self.want_shard(state, shard, &origin.node, origin.addr);
        }
        for update in updates.into_iter().flatten() {
            self.apply(state, update, Source::Pull);
        }
    }

    pub(super) fn apply(&mut self, state: &mut State, update: Update, source: Source) {
        self.pulls.arrived(&update.to);
        let Stamp { scope, owner, .. } = &update.to;
        let Some(network) = scope.network() else {
            if let Some(fact) =
                update.entries.iter().find(|entry| entry.key == FACT_KEY).and_then(decode::<NodeFact>)
                && fact.node == *owner
            {
                self.learn(state, fact, source);
            }
            return;
        };
        if owner == state.me() {
            return;
        }
        for entry in &update.entries {
            if let Some(task) = task_of_key(&entry.key) {
                state.peers.put(owner, network, &task, decode::<EndpointRecord>(entry).map(Arc::new));
            }
        }
        // Until a node has settled, its records from before its start stay: their containers may still run.
        if let Some(tasks) = &update.tasks {
            state.peers.retain(owner, network, |task| tasks.contains(task));
            state.peers.unlist(owner, network, |_| true);
        }
    }

    fn learn(&mut self, state: &mut State, fact: NodeFact, source: Source) {
        let (node, now) = (fact.node.clone(), Instant::now());
        if node == *state.me() {
            return state.note_own_start(fact.generation);
        }
        let Some(changes) = state.learn(fact) else { return };
        let Some(fact) = state.peers.fact_of(&node).cloned().filter(|fact| !fact.left) else {
            return self.outbox.drop_node(&node);
        };
        if changes.new_start {
            // If it was dead, it is back. If the managers say that it is down, this may be old news.
            state.liveness.heard_directly(&node, now);
            if state.peers.roster().is_some_and(|roster| roster.down.contains(&node)) {
                state.liveness.doubt(&node, now);
            }
            self.meet(state, &node, source);
        }
        state.liveness.ask_again(&node, now);
        for network in &changes.joined {
            self.want_network(state, network, &fact, source);
        }
    }

    /// Removes the states that are of no use, or digests would grow with every node that ever was.
    pub(super) async fn purge(&mut self, state: &mut State) {
        for scope in own_scopes(state) {
            let is_useless =
                |owner: &&NodeId| !is_of_use(state, &self.store, &self.store.stamp(&scope, owner));
            let useless: BTreeSet<NodeId> = self.store.owners(&scope).filter(is_useless).cloned().collect();
            for owner in &useless {
                match scope.network() {
                    Some(network) if state.peers.fact_of(owner).is_some() => {
                        state.peers.retain(owner, network, |_| false)
                    }
                    _ => state.peers.forget(owner),
                }
            }
            if !useless.is_empty() {
                self.store.remove(&scope, &useless).await;
            }
        }
        self.purged_revision = state.peers.revision();
    }
}

pub(super) fn is_live_peer(state: &State, node: &NodeId) -> bool {
    node != state.me() && state.is_alive(node)
}

/// Not if its owner is unknown, or has left the scope since.
fn is_of_use(state: &State, store: &Store, stamp: &Stamp) -> bool {
    let Some(fact) = state.peers.fact_of(&stamp.owner) else { return false };
    let Some(network) = stamp.scope.network() else { return true };
    let is_newer_than_fact = || stamp.version > store.version(&Scope::Cluster, &stamp.owner);
    !fact.left && (!fact.settled || fact.networks.contains(network) || is_newer_than_fact())
}

/// None for a deletion, too.
fn decode<T: serde::de::DeserializeOwned>(entry: &Entry) -> Option<T> {
    let decoded = record::decode(&entry.key, entry.value.as_ref()?);
    decoded.inspect_err(|error| tracing::warn!(%error, "ignored an invalid gossip entry")).ok()
}
