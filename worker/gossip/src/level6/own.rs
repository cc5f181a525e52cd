//! The notices that this node sends.

use std::time::Instant;

use proto::model::{NetworkId, NodeId};

use super::{
    Level6,
    notice::{Coverage, Message, Notice},
};
use crate::{
    DatagramKind,
    change::{Audience, Change, ChangeHandle},
    record::{self, EndpointRecord},
    sealed::Channel,
    state::State,
};

/// Changes per notice, which is about eight datagrams.
const CHANGES_PER_NOTICE: usize = 30;

impl Level6 {
    /// Publishes a change of this node's endpoints.
    pub(super) async fn announce(
        &mut self,
        state: &State,
        network: &NetworkId,
        change: Change,
    ) -> ChangeHandle {
        self.background.set_record(network, &change).await;
        let mut audience = state.audience(Some(network));
        // The change also has to be in this node's own kernel.
        audience.awaited.push(state.me().clone());
        let (id, changes) = (self.outbox.number(), vec![change]);
        let notice = Notice { id, network: Some(network.clone()), changes, ..Notice::of(&state.fact) };
        let handle = self.post(notice, audience);
        if state.is_applied(network) {
            self.outbox.acked(state.me(), id);
        } else {
            self.inbox.defer(network, (state.me().clone(), id), state.peers.changed_at(network));
        }
        handle
    }

    pub(super) fn post(&mut self, notice: Notice, audience: Audience) -> ChangeHandle {
        let about = (notice.id, notice.network.clone());
        let message = record::encode(&Message::from(notice)).into_bytes();
        self.outbox.post(about, message, (audience.awaited, audience.silent), Instant::now())
    }

    fn post_to(&mut self, node: &NodeId, notice: Notice) {
        let notice = Notice { id: self.outbox.number(), ..notice };
        self.post(notice, Audience { awaited: Vec::new(), silent: vec![node.clone()] });
    }

    /// Tells a node this one's facts, and all its records on the networks that they share.
    pub(super) fn catch_up(&mut self, state: &State, node: &NodeId) {
        let Some(theirs) = state.peers.fact_of(node) else { return };
        if theirs.networks.is_disjoint(&state.fact.networks) {
            self.post_to(node, Notice::of(&state.fact));
        }
        for network in theirs.networks.intersection(&state.fact.networks) {
            self.send_records(state, node, network);
        }
    }

    /// Sends all of this node's records on a network, in notices that may arrive in any order.
    pub(super) fn send_records(&mut self, state: &State, node: &NodeId, network: &NetworkId) {
        let own = state.peers.own(network);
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
                network: Some(network.clone()),
                changes: changes.collect(),
                covers: Some(Coverage { after, through: through.clone(), upto: state.seq }),
                ..Notice::of(&state.fact)
            };
            self.post_to(node, notice);
            if through.is_none() {
                return;
            }
            after = through;
        }
    }

    /// Sends notices that are due, for the first time or again.
    pub(super) async fn post_due(&mut self, state: &mut State) {
        let now = Instant::now();
        let due = self.outbox.due(now);
        state.liveness.doubt_some(&due.silent, now);
        for (node, message) in due.messages {
            if let Some(to) = state.peers.fact_of(&node).map(|f| f.gossip_addr) {
                state.mux.send(to, &Channel::DirectMessage, DatagramKind::Notice, &message).await;
            }
        }
    }
}
