//! The fast way of a change: from its owner, directly or through a relay, into each member's kernel, and the answers back.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    net::SocketAddr,
    time::{Duration, Instant},
};

use proto::model::{NetworkId, NodeId};
use tokio::sync::watch;

use super::{
    Cells, is_in,
    message::{Base, Delta, Entry, Message, Stamp, pushes},
    pace,
    pulls::Urgency,
    repair::Source,
    send,
    shard::Scope,
    store::SETTLED_KEY,
};
use crate::{
    EndpointState,
    change::{Change, ChangeHandle},
    record::{self, FACT_KEY, Seq, endpoint_key},
    sealed::Channel,
    state::State,
    transport::Origin,
};

/// No packet needs a starting task on `ingress`, which all nodes are on. Most are ready within this time, and then cost one push.
const STARTING_DELAY: Duration = Duration::from_secs(1);

/// An acknowledgement.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Owed {
    /// None if this node is the owner or the relay.
    to: Option<SocketAddr>,
    stamp: Stamp,
}

impl Cells {
    pub(super) async fn write_fact(&mut self, state: &mut State) -> ChangeHandle {
        let entry = Entry {
            key: FACT_KEY.into(),
            version: state.next_seq(),
            value: Some(record::encode(&state.fact)),
        };
        self.write(state, &Scope::Cluster, vec![entry], Duration::ZERO).await
    }

    pub(super) async fn write_record(
        &mut self,
        state: &State,
        network: &NetworkId,
        change: &Change,
    ) -> ChangeHandle {
        let value = change.record.as_ref().map(record::encode);
        let entry = Entry { key: endpoint_key(&change.task), version: change.seq, value };
        let is_ingress = state.peers.roster().is_some_and(|roster| roster.ingress.as_ref() == Some(network));
        let is_starting =
            change.record.as_ref().is_some_and(|record| record.state == EndpointState::Starting);
        let delay = if is_ingress && is_starting { STARTING_DELAY } else { Duration::ZERO };
        self.write(state, &Scope::Network(network.clone()), vec![entry], delay).await
    }

    /// Says whether this node has settled. On a network where it has no state yet, it writes all its records too.
    pub(super) async fn write_network(&mut self, state: &mut State, network: &NetworkId) {
        let (scope, value) = (Scope::Network(network.clone()), Some(self.is_settled.to_string()));
        let mut entries = vec![Entry { key: SETTLED_KEY.into(), version: state.next_seq(), value }];
        if self.store.version(&scope, state.me()) == 0 {
            entries.extend(state.peers.own(network).iter().map(|record| Entry {
                key: endpoint_key(&record.task),
                version: record.seq,
                value: Some(record::encode(&**record)),
            }));
        }
        self.write(state, &scope, entries, Duration::ZERO).await;
    }

    async fn write(
        &mut self,
        state: &State,
        scope: &Scope,
        entries: Vec<Entry>,
        delay: Duration,
    ) -> ChangeHandle {
        let (pace, now) = (pace(state), Instant::now());
        let from = self.store.version(scope, state.me());
        let to = Stamp { scope: scope.clone(), owner: state.me().clone(), version: state.seq };
        // The first write replaces what others hold from an earlier start, or from an earlier stay on the network.
        let base = if from == 0 { Base::Reset(to.version) } else { Base::Version(from) };
        self.store.import(&Delta { to: to.clone(), base, entries }).await;

        let audience = state.audience(scope.network());
        let awaited = audience.awaited.iter().chain([state.me()]).cloned();
        let (missing, handle) = watch::channel(awaited.collect::<BTreeSet<_>>());
        let members = [audience.awaited, self.discovery.presumed_in(state, scope)].concat();
        self.outbox.post(scope, from, to.version, members, now);
        self.outbox.post_to_dead(scope, from, audience.silent.into_iter().take(pace.fanout()));
        self.outbox.watch(scope, missing, now + delay + pace.timing.give_up);
        self.outbox.send_by(now + delay, pace);
        self.owe(state, Owed { to: None, stamp: to });
        ChangeHandle { missing: handle }
    }

    fn owe(&mut self, state: &State, owed: Owed) {
        match owed.stamp.scope.network().cloned() {
            Some(network) if is_in(state, &owed.stamp.scope) && !state.is_applied(&network) => {
                self.inbox.defer(&network, owed, state.peers.changed_at(&network));
            }
            _ => _ = self.acks.insert(owed),
        }
    }

    pub(super) async fn receive_push(
        &mut self,
        state: &mut State,
        origin: &Origin,
        deltas: Vec<Delta>,
        mut onward: Vec<NodeId>,
    ) {
        let is_relay = !onward.is_empty();
        onward.push(state.me().clone());
        for delta in deltas {
            let stamp = delta.to.clone();
            if stamp.owner == *state.me() || state.peers.is_removed(&stamp.owner) {
                continue;
            }
            let is_concerned = is_in(state, &stamp.scope);
            if is_concerned && let Some(update) = self.store.import(&delta).await {
                self.apply(state, update, Source::Push);
            }
            if is_relay {
                self.relay.accept(delta, &onward, origin.addr, pace(state), Instant::now());
            }
            if is_concerned && !self.store.has(&stamp) {
                // The owner's next try is acknowledged.
                self.want(state, &stamp, Urgency::AtOnce);
            } else {
                self.owe(state, Owed { to: (!is_relay).then_some(origin.addr), stamp });
            }
        }
    }

    pub(super) fn receive_ack(&mut self, state: &State, node: &NodeId, applied: &[Stamp], own: &[Stamp]) {
        for stamp in applied {
            let own = own.iter().find(|own| own.scope == stamp.scope);
            self.acked(state, stamp, node, own.map_or(0, |own| own.version));
        }
    }

    /// From now on the node sends its changes to this one too. What it has changed before, up to `own_version`, is for this one to get.
    pub(super) fn acked(&mut self, state: &State, stamp: &Stamp, node: &NodeId, own_version: Seq) {
        if stamp.owner != *state.me() {
            return self.relay.acked(stamp, node, own_version);
        }
        self.outbox.acked(&stamp.scope, node, stamp.version, Instant::now());
        self.want(
            state,
            &Stamp { scope: stamp.scope.clone(), owner: node.clone(), version: own_version },
            Urgency::AfterPush,
        );
    }

    pub(super) async fn send_pushes(&mut self, state: &mut State) {
        let now = Instant::now();
        if self.outbox.next().is_none_or(|at| at > now) {
            return;
        }
        let due = self.outbox.due(pace(state), now);
        // That finds a link that has failed between just two nodes.
        state.liveness.doubt_some(&due.overdue, now);
        for silent in due.overdue.iter().filter(|node| !state.is_alive(node)) {
            self.outbox.drop_node(silent);
            self.discovery.give_up(silent);
        }
        for (route, scopes) in due.pushes {
            let Some(addr) = state.addr_of(&route.to) else { continue };
            let mut deltas = Vec::new();
            for (scope, from) in scopes {
                deltas.extend(self.store.delta(&scope, state.me(), from).await);
            }
            for push in pushes(deltas, &route.onward) {
                send(state, addr, &push).await;
            }
        }
    }

    pub(super) async fn send_acks(&mut self, state: &State) {
        let mut acks = BTreeMap::<SocketAddr, Vec<Stamp>>::new();
        for Owed { to, stamp } in mem::take(&mut self.acks) {
            match to {
                Some(addr) => acks.entry(addr).or_default().push(stamp),
                None => self.acked(state, &stamp, state.me(), self.store.version(&stamp.scope, state.me())),
            }
        }
        for (addr, applied) in acks {
            let mut own: Vec<Stamp> =
                applied.iter().map(|stamp| self.store.stamp(&stamp.scope, state.me())).collect();
            own.dedup();
            send(state, addr, &Message::Ack { applied, own }).await;
        }
    }

    pub(super) async fn send_relayed(&mut self, state: &State) {
        for batch in self.relay.due(state.me(), Instant::now()) {
            for push in pushes(batch.deltas, &[]) {
                let bytes = push.encode();
                for addr in batch.receivers.iter().filter_map(|node| state.addr_of(node)) {
                    state.mux.send(addr, &Channel::Cells, push.kind(), &bytes).await;
                }
            }
        }
        for (owner, report) in self.relay.take_reports() {
            send(state, owner, &report).await;
        }
    }
}
