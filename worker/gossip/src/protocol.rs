//! How facts and records get from node to node. The cluster level decides which protocol a swarm speaks.

use std::time::Instant;

use async_trait::async_trait;
use proto::model::{NetworkId, NodeId};

use crate::{
    Roster,
    change::{Change, ChangeHandle, OpenChange},
    control::{Control, Summary},
    state::State,
    transport::{Incoming, Origin},
};

/// Each call comes after the [`State`] has changed accordingly.
#[async_trait]
pub(crate) trait Protocol: Send + Sync {
    async fn publish_fact(&mut self, state: &mut State) -> ChangeHandle;
    async fn publish(&mut self, state: &mut State, network: &NetworkId, change: Change) -> ChangeHandle;
    async fn joined(&mut self, state: &mut State, network: &NetworkId);
    async fn left(&mut self, state: &mut State, network: &NetworkId);
    /// More of the view is in the kernel.
    async fn applied(&mut self, state: &mut State);

    /// Takes what is not a [`Control`] message.
    async fn receive(&mut self, state: &mut State, incoming: &Incoming);
    /// A removed node hears nothing, unless it is in an earlier epoch. It would take the silence for a firewall.
    async fn answer_removed(&mut self, state: &mut State, incoming: &Incoming);
    /// Sends the failure detector's question.
    async fn probe(&mut self, state: &mut State, node: &NodeId, id: u64);
    /// What goes with the answer to one.
    fn summary(&self, state: &State, node: &NodeId) -> Option<Summary>;
    /// Whether the node has a newer fact than the one that is known here.
    fn lacks_fact(&self, _node: &NodeId, _summary: Summary) -> bool {
        false
    }
    /// Such a question has arrived, or its answer.
    async fn probed(&mut self, state: &mut State, origin: &Origin, probe: &Control);

    fn died(&mut self, node: &NodeId);
    /// The node was removed, or has been dead for long.
    async fn forgotten(&mut self, state: &mut State, node: &NodeId);
    async fn roster_changed(&mut self, state: &mut State, before: &Roster);
    fn seeds_changed(&mut self, state: &mut State);
    async fn keys_changed(&mut self, state: &mut State);

    /// Called in each round of the failure detector.
    async fn round(&mut self, state: &mut State);
    /// When [`Protocol::flush`] has work.
    fn next(&self) -> Option<Instant>;
    /// Waits for work that has no time. Cancel safe.
    async fn wait(&mut self) {
        std::future::pending().await
    }
    /// Sends what is due.
    async fn flush(&mut self, state: &mut State);
    /// Gives up the waits that its successor is to continue.
    fn take_open_changes(&mut self) -> Vec<OpenChange> {
        Vec::new()
    }
}
