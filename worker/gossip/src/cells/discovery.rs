//! Strangers: nodes that the managers list, or seeds, of which gossip has no fact.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Instant,
};

use proto::model::NodeId;
use rand::seq::IteratorRandom;

use super::{
    Cells, Message, own_scopes, pace,
    pulls::Urgency,
    repair::Source,
    send,
    shard::{CELLS, Scope, Shard},
    shared_scopes,
};
use crate::{
    control::{Control, Summary, UNNUMBERED},
    protocol::Protocol,
    state::State,
    transport::Origin,
};

const GREETINGS_PER_ROUND: usize = 4;

pub(super) struct Discovery {
    /// After a start, strangers get this node's changes as if they were known, until they have failed to answer.
    presumed: BTreeSet<NodeId>,
    /// Those that have failed, and so may lack some.
    given_up: BTreeSet<NodeId>,
    /// Two nodes that join at once may be in neither's roster. Each pulls again when all have its fact, so one finds the other.
    owes_second_look: bool,
    greeted_at: Option<Instant>,
    /// There may be strangers.
    pub(super) is_outdated: bool,
}

impl Default for Discovery {
    fn default() -> Self {
        Self {
            presumed: BTreeSet::new(),
            given_up: BTreeSet::new(),
            owes_second_look: false,
            greeted_at: None,
            is_outdated: true,
        }
    }
}

impl Discovery {
    /// The nodes that the roster has in a scope, although no fact says so yet. Nodes often join an overlay at the same moment.
    pub(super) fn presumed_in(&self, state: &State, scope: &Scope) -> Vec<NodeId> {
        let Some(roster) = state.peers.roster() else { return Vec::new() };
        let Some(overlay) = scope.network().filter(|network| roster.ingress.as_ref() != Some(network)) else {
            return self.presumed.iter().cloned().collect();
        };
        let is_presumed = |node: &&NodeId| match state.peers.fact_of(node) {
            Some(fact) => state.is_alive(node) && !fact.networks.contains(overlay),
            None => self.presumed.contains(*node),
        };
        let nodes: BTreeSet<&NodeId> = roster.holders(overlay).values().map(|holder| &holder.node).collect();
        nodes.into_iter().filter(is_presumed).cloned().collect()
    }

    pub(super) fn give_up(&mut self, node: &NodeId) {
        self.given_up.extend(self.presumed.take(node));
    }
}

/// With a dead node at another address than the managers say, it may be the fact that is old.
fn strangers(state: &State) -> BTreeMap<&NodeId, SocketAddr> {
    let members = state.peers.roster().into_iter().flat_map(|roster| roster.members.iter());
    let is_stranger =
        |node, addr| state.peers.fact_of(node).is_none_or(|f| !f.alive && f.gossip_addr != addr);
    members.map(|(node, addr)| (node, *addr)).filter(|(node, addr)| is_stranger(node, *addr)).collect()
}

fn shards_of_facts() -> impl Iterator<Item = Shard> {
    (0..CELLS).map(|cell| Shard { scope: Scope::Cluster, cell })
}

impl Cells {
    /// Pulls the strangers' facts, and pushes this node's states to them.
    pub(super) fn introduce(&mut self, state: &State) {
        let Some(roster) = state.peers.roster() else { return };
        for node in strangers(state).into_keys() {
            self.want_newer(state, &Scope::Cluster, node, Urgency::AtOnce);
            if !roster.down.contains(node) {
                self.discovery.presumed.insert(node.clone());
            }
        }
        self.discovery.owes_second_look |= !self.discovery.presumed.is_empty();
        for scope in own_scopes(state) {
            self.push_whole(state, &scope, self.discovery.presumed_in(state, &scope));
        }
    }

    fn push_whole(&mut self, state: &State, scope: &Scope, nodes: Vec<NodeId>) {
        if !nodes.is_empty() {
            let (pace, now) = (pace(state), Instant::now());
            self.outbox.post(scope, 0, self.store.version(scope, state.me()), nodes, now);
            // More of them, and more changes, usually follow at once.
            self.outbox.send_by(now + pace.owner_pause(), pace);
        }
    }

    /// A node that only a pull has told of may never have heard of this one. One that pushes learns from the acknowledgement what it lacks.
    pub(super) fn meet(&mut self, state: &State, node: &NodeId, source: Source) {
        let was_presumed = self.discovery.presumed.remove(node);
        if self.discovery.given_up.remove(node) || (!was_presumed && source == Source::Pull) {
            for scope in shared_scopes(state, node) {
                self.push_whole(state, &scope, vec![node.clone()]);
            }
        }
    }

    /// A seed that no roster lists is the only one who knows the others.
    pub(super) fn meet_seed(&mut self, state: &State, origin: &Origin) {
        let is_listed = state.peers.roster().is_some_and(|roster| roster.members.contains_key(&origin.node));
        if !is_listed && state.config.seeds.contains(&origin.addr) {
            for shard in shards_of_facts() {
                self.want_shard(state, shard, &origin.node, origin.addr);
            }
        }
    }

    /// A restored manager does not know the nodes that have joined after its backup, so it cannot tell them of the restore until they
    /// probe it. The seeds begin with the managers.
    pub(super) async fn refer_to_manager(&mut self, state: &State, origin: &Origin, summary: Summary) {
        let Some(roster) = state.peers.roster() else { return };
        if summary.epoch >= roster.as_of.epoch || roster.members.contains_key(&origin.node) {
            return;
        }
        let live_at =
            |addr: &SocketAddr| state.peers.others().find(|fact| fact.alive && fact.gossip_addr == *addr);
        if let Some(manager) = state.config.seeds.iter().find_map(live_at) {
            self.send_fact(state, &manager.node, origin.addr).await;
        }
    }

    /// Sends it once, and awaits no acknowledgement.
    pub(super) async fn send_fact(&mut self, state: &State, owner: &NodeId, to: SocketAddr) {
        let deltas = self.store.delta(&Scope::Cluster, owner, 0).await.into_iter().collect();
        send(state, to, &Message::Push { deltas, onward: Vec::new() }).await;
    }

    pub(super) fn look_again(&mut self, state: &State) {
        if self.discovery.owes_second_look
            && self.outbox.has_delivered(&Scope::Cluster)
            && let Some(fact) = state.peers.others().filter(|fact| fact.alive).choose(&mut rand::rng())
        {
            self.discovery.owes_second_look = false;
            for shard in shards_of_facts() {
                self.want_sample(state, shard, fact.gossip_addr);
            }
        }
    }

    /// The summaries in the probe and in its answer make both sides pull.
    pub(super) async fn greet_strangers(&mut self, state: &State) {
        let (pace, now) = (pace(state), Instant::now());
        if self.discovery.greeted_at.is_some_and(|at| now < at + pace.greeting_pause()) {
            return;
        }
        // The turns go on without strangers, or all nodes would greet a new one in the same second.
        self.discovery.greeted_at = Some(now);
        if !self.discovery.is_outdated {
            return;
        }
        let most = GREETINGS_PER_ROUND * pace.greeting_rounds().max(1) as usize;
        let is_known = |seed: &SocketAddr| {
            *seed == state.fact.gossip_addr || state.peers.others().any(|f| f.gossip_addr == *seed)
        };
        let seeds = state.config.seeds.iter().copied().filter(|seed| !is_known(seed));
        let mut chosen: BTreeSet<_> = seeds.sample(&mut rand::rng(), most).into_iter().collect();
        chosen.extend(strangers(state).into_values().sample(&mut rand::rng(), most));
        self.discovery.is_outdated = !chosen.is_empty();
        let greeting = Control::Ping { id: UNNUMBERED, summary: self.summary(state, state.me()) };
        for addr in chosen {
            state.send(addr, &greeting).await;
        }
    }
}
