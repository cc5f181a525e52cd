//! The start of a session, and what the holder of a session says of its node.
//!
//! A registration writes only what differs from the state, so those of one node take turns. Otherwise the later one would compare
//! with a state that the earlier one is about to change, and the node would keep the address of a machine that has lost the session.

use std::net::IpAddr;

use proto::{
    error::ApiError,
    model::{NodeDescription, NodeId, NodeState, NodeStatus, SessionId},
};
use tokio::{sync::OwnedMutexGuard, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{
    GRACE_PERIODS, Nodes, grace,
    holder::{Claimant, Holder},
    service::gone,
};
use crate::store::command::Command;

impl Nodes {
    /// Gives the caller the node's session, and stores what it says of the node.
    pub(super) async fn register(
        &self,
        node: &NodeId,
        claimant: Claimant,
        remote: Option<IpAddr>,
        description: Option<NodeDescription>,
    ) -> Result<(SessionId, CancellationToken), ApiError> {
        let lock = self.keeping_alive(node, self.registrations.lock(node)).await;
        // Includes every acknowledged write, so that a node admitted by an earlier leader is known.
        let state = self.keeping_alive(node, self.store.read_index()).await?;
        let Some(known) = state.nodes.get(node) else { return Err(gone(node)) };
        self.challenge(known, claimant, remote, description.as_ref().map_or("", |d| &d.hostname)).await?;
        let description = description.map(|d| with_address(d, remote));
        let addr = description.as_ref().and_then(|d| d.advertise_addr).or(remote);
        let status = NodeStatus { state: NodeState::Ready, message: String::new(), addr };
        let news = known.status != status || (description.is_some() && known.description != description);
        let (now, grace) = (Instant::now(), grace(&state, GRACE_PERIODS));
        let begun = {
            let mut sessions = self.sessions();
            sessions.hear(node, now, grace);
            let begun = sessions.register(node, now + grace);
            sessions.hold(node, Holder::new(claimant, now));
            begun
        };
        self.deadlines.notify_one();
        if news || self.undecided.lock().contains(node) {
            let description = description.map(Box::new);
            let report = Command::ReportNode { id: node.clone(), status: Some(status), description };
            if let Err(error) = self.keeping_alive(node, self.report(node, report, lock)).await {
                self.sessions().withdraw(node, &begun.0);
                return Err(error);
            }
        }
        tracing::info!(%node, remote = ?remote, "node registered");
        Ok(begun)
    }

    /// Stores a description that has changed during a session.
    pub(super) async fn describe(
        &self,
        node: &NodeId,
        session: &str,
        remote: Option<IpAddr>,
        description: Option<NodeDescription>,
    ) -> Result<(), ApiError> {
        let lock = self.registrations.lock(node).await;
        self.sessions().check(node, session)?;
        let description = description.map(|d| Box::new(with_address(d, remote)));
        self.report(node, Command::ReportNode { id: node.clone(), status: None, description }, lock).await
    }

    /// Keeps `lock` until raft has decided, since the entry is applied even if the caller disconnects.
    async fn report(
        &self,
        node: &NodeId,
        report: Command,
        lock: OwnedMutexGuard<()>,
    ) -> Result<(), ApiError> {
        self.undecided.lock().insert(node.clone());
        let store = self.store.clone();
        let undecided = self.undecided.clone();
        let node = node.clone();
        let proposal = tokio::spawn(async move {
            let outcome = store.propose_one(report).await;
            if outcome.is_ok() {
                undecided.lock().remove(&node);
            }
            drop(lock);
            outcome
        });
        Ok(proposal.await.map_err(|error| ApiError::internal(error.to_string()))??)
    }

    /// Waits for raft on behalf of a node that registers. It sends no heartbeats until it has an answer, which may be behind large entries
    /// on a thin line, so this time does not count as its silence.
    async fn keeping_alive<T>(&self, node: &NodeId, raft: impl Future<Output = T>) -> T {
        tokio::pin!(raft);
        loop {
            let interval = grace(&self.store.read(), 1) / 4;
            if let Ok(done) = tokio::time::timeout(interval, &mut raft).await {
                return done;
            }
            let deadline = Instant::now() + grace(&self.store.read(), GRACE_PERIODS);
            self.sessions().postpone(node, deadline);
        }
    }
}

/// Adds the address that the manager sees, for a node that does not report its own.
fn with_address(description: NodeDescription, remote: Option<IpAddr>) -> NodeDescription {
    NodeDescription { advertise_addr: description.advertise_addr.or(remote), ..description }
}
