//! What this node publishes: its facts, and its endpoints.

use std::time::{Duration, Instant};

use proto::model::{NetworkId, NodeId, TaskId};
use tokio::time::sleep_until;

use super::Actor;
use crate::{
    DatagramKind,
    inbox::Receipt,
    notice::{Change, Coverage, Message, Notice},
    outbox::ChangeHandle,
    record::{self, EndpointRecord, NodeFact},
};

/// Timeout for saying goodbye.
const GOODBYE: Duration = Duration::from_secs(1);
/// Changes per notice, which is about eight datagrams.
const CHANGES_PER_NOTICE: usize = 30;

impl Actor {
    pub(super) async fn join(&mut self, network: NetworkId) {
        if !self.fact.networks.contains(&network) {
            self.peers.join(&network);
            self.change_fact(|fact| _ = fact.networks.insert(network)).await;
            self.adjust_background().await;
        }
    }

    /// Leaves a network once it is not wanted and this node's last endpoint there is withdrawn.
    pub(super) async fn release(&mut self, network: &NetworkId) {
        let is_used = self.wanted.contains(network) || !self.peers.own(network).is_empty();
        if is_used || !self.fact.networks.contains(network) {
            return;
        }
        self.peers.leave(network);
        for (node, id) in self.inbox.left(network) {
            self.acknowledge(&node, id).await;
        }
        self.change_fact(|fact| _ = fact.networks.remove(network)).await;
        self.adjust_background().await;
    }

    pub(super) async fn publish(&mut self, record: EndpointRecord) -> ChangeHandle {
        self.seq += 1;
        let record = EndpointRecord { node: self.config.node.clone(), seq: self.seq, ..record };
        let record = EndpointRecord { as_of: self.peers.as_of(&record), ..record };
        let (network, task) = (record.network.clone(), record.task.clone());
        self.announce(&network, Change { task, seq: self.seq, record: Some(record) }).await
    }

    pub(super) async fn withdraw(&mut self, network: &NetworkId, task: TaskId) -> ChangeHandle {
        if !self.peers.own(network).iter().any(|r| r.task == task) {
            return ChangeHandle::nothing();
        }
        self.seq += 1;
        self.announce(network, Change { task, seq: self.seq, record: None }).await
    }

    /// Publishes a change of this node's endpoints.
    async fn announce(&mut self, network: &NetworkId, change: Change) -> ChangeHandle {
        let (me, now) = (self.config.node.clone(), Instant::now());
        self.background.set_record(network, &change).await;
        self.peers.change(&me, network, &change.task, change.seq, change.record.clone());
        let mut awaited: Vec<NodeId> = self.peers.members(network).map(|f| f.node.clone()).collect();
        let silent = self.peers.silent(network).map(|f| f.node.clone());
        let (back, mut silent): (Vec<_>, Vec<_>) = silent.partition(|n| self.liveness.is_returning(n, now));
        // A returning node may open connections to us before its answer has arrived here.
        awaited.extend(back);
        // If all others are silent, this node is probably the one that is cut off. They may hear it again before it hears
        // them, so it waits for all of them. Otherwise silent nodes are notified too, but not waited for.
        if awaited.is_empty() {
            awaited.append(&mut silent);
        }
        // The change also has to be in this node's own kernel.
        awaited.push(me.clone());
        let (id, changes) = (self.outbox.number(), vec![change]);
        let notice = Notice { id, network: Some(network.clone()), changes, ..Notice::of(&self.fact) };
        let handle = self.post(notice, awaited, silent);
        if self.inbox.defer_ack(network, &me, id, self.peers.changed_at(network)) == Receipt::Applied {
            self.outbox.acked(&me, id);
        }
        handle
    }

    fn post(&mut self, notice: Notice, awaited: Vec<NodeId>, others: Vec<NodeId>) -> ChangeHandle {
        let about = (notice.id, notice.network.clone());
        let message = record::encode(&Message::Notice(Box::new(notice))).into_bytes();
        self.outbox.post(about, message, (awaited, others), Instant::now())
    }

    /// Changes this node's facts, and publishes them if that makes a difference.
    pub(super) async fn change_fact(&mut self, change: impl FnOnce(&mut NodeFact)) {
        let before = self.fact.clone();
        change(&mut self.fact);
        if self.fact != before {
            self.publish_fact().await;
        }
    }

    async fn publish_fact(&mut self) -> ChangeHandle {
        self.fact.version += 1;
        self.peers.fact(self.fact.clone());
        self.background.set_fact(&self.fact).await;
        let nodes =
            |alive| self.peers.others().filter(move |f| f.alive == alive).map(|f| f.node.clone()).collect();
        let (alive, dead) = (nodes(true), nodes(false));
        let notice = Notice { id: self.outbox.number(), ..Notice::of(&self.fact) };
        self.post(notice, alive, dead)
    }

    /// Tells a node this one's facts, and all its records on the networks that they share.
    pub(super) fn catch_up(&mut self, node: &NodeId) {
        let Some(theirs) = self.peers.fact_of(node) else { return };
        let shared: Vec<NetworkId> = theirs.networks.intersection(&self.fact.networks).cloned().collect();
        if shared.is_empty() {
            let notice = Notice { id: self.outbox.number(), ..Notice::of(&self.fact) };
            self.post(notice, Vec::new(), vec![node.clone()]);
        }
        shared.iter().for_each(|network| self.send_records(node, network));
    }

    /// Sends all of this node's records on a network, in notices that may arrive in any order.
    pub(super) fn send_records(&mut self, node: &NodeId, network: &NetworkId) {
        let own = self.peers.own(network);
        let (mut rest, mut after) = (own.as_slice(), None);
        loop {
            let records = rest.split_off(..CHANGES_PER_NOTICE.min(rest.len())).unwrap_or_default();
            let through = records.last().filter(|_| !rest.is_empty()).map(|last| last.task.clone());
            let changes = records.iter().map(|record| Change {
                task: record.task.clone(),
                seq: record.seq,
                record: Some(EndpointRecord::clone(record)),
            });
            let notice = Notice {
                id: self.outbox.number(),
                network: Some(network.clone()),
                changes: changes.collect(),
                covers: Some(Coverage { after, through: through.clone(), upto: self.seq }),
                ..Notice::of(&self.fact)
            };
            self.post(notice, Vec::new(), vec![node.clone()]);
            if through.is_none() {
                return;
            }
            after = through;
        }
    }

    pub(super) async fn announce_departure(&mut self) {
        self.fact.left = true;
        self.fact.networks.clear();
        let handle = self.publish_fact().await;
        self.post_due().await;
        let end = tokio::time::Instant::now() + GOODBYE;
        while !handle.acknowledged(Duration::ZERO).await.all && tokio::time::Instant::now() < end {
            let next = self.outbox.next().map_or(end, |n| end.min(n.into()));
            tokio::select! {
                Some(direct) = self.direct.recv() => self.receive(direct).await,
                () = sleep_until(next) => self.post_due().await,
            }
        }
    }

    /// Sends notices that are due, for the first time or again.
    pub(super) async fn post_due(&mut self) {
        let now = Instant::now();
        let due = self.outbox.due(now);
        self.liveness.doubt_some(&due.silent, now);
        for (node, message) in due.messages {
            if let Some(to) = self.peers.fact_of(&node).map(|f| f.gossip_addr) {
                self.mux.send_direct(to, DatagramKind::Notice, &message).await;
            }
        }
    }
}
