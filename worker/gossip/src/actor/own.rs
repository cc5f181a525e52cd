//! What this node publishes: its fact, and its endpoints.

use std::sync::Arc;

use proto::model::{NetworkId, TaskId};

use super::Actor;
use crate::{
    change::{Change, ChangeHandle},
    record::{EndpointRecord, NodeFact},
};

impl Actor {
    pub(super) async fn join(&mut self, network: &NetworkId) {
        if !self.state.fact.networks.contains(network) {
            self.state.peers.join(network);
            self.change_fact(|fact| _ = fact.networks.insert(network.clone())).await;
            self.protocol.joined(&mut self.state, network).await;
        }
    }

    /// Leaves a network once it is not wanted and this node's last endpoint there is withdrawn.
    pub(super) async fn release(&mut self, network: &NetworkId) {
        let is_used = self.wanted.contains(network) || !self.state.peers.own(network).is_empty();
        if is_used || !self.state.fact.networks.contains(network) {
            return;
        }
        self.state.peers.leave(network);
        self.change_fact(|fact| _ = fact.networks.remove(network)).await;
        self.protocol.left(&mut self.state, network).await;
    }

    pub(super) async fn publish(&mut self, record: EndpointRecord) -> ChangeHandle {
        let (network, task) = (record.network.clone(), record.task.clone());
        self.join(&network).await;
        let (me, seq) = (self.state.me().clone(), self.state.next_seq());
        let record = EndpointRecord { node: me.clone(), seq, ..record };
        let record = EndpointRecord { as_of: self.state.peers.as_of(&record), ..record };
        self.state.peers.put(&me, &network, &task, Some(Arc::new(record.clone())));
        self.protocol.publish(&mut self.state, &network, Change { task, seq, record: Some(record) }).await
    }

    pub(super) async fn withdraw(&mut self, network: &NetworkId, task: TaskId) -> ChangeHandle {
        let me = self.state.me().clone();
        if self.state.peers.record(&me, network, &task).is_none() {
            return ChangeHandle::nothing();
        }
        self.state.peers.retain(&me, network, |other| *other != task);
        let seq = self.state.next_seq();
        self.protocol.publish(&mut self.state, network, Change { task, seq, record: None }).await
    }

    /// Changes this node's fact, and publishes it if that makes a difference.
    pub(super) async fn change_fact(&mut self, change: impl FnOnce(&mut NodeFact)) {
        let before = self.state.fact.clone();
        change(&mut self.state.fact);
        if self.state.fact != before {
            self.publish_fact().await;
        }
    }

    async fn publish_fact(&mut self) -> ChangeHandle {
        self.state.fact.version += 1;
        self.state.peers.fact(self.state.fact.clone());
        self.protocol.publish_fact(&mut self.state).await
    }

    pub(super) async fn announce_departure(&mut self) -> ChangeHandle {
        self.state.fact.left = true;
        self.state.fact.networks.clear();
        self.publish_fact().await
    }
}
