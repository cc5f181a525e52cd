//! Raft's status, as shown by `info` and `node ls`, and adding and removing managers.

use std::{net::SocketAddr, time::Duration};

use openraft::error::{ClientWriteError, RaftError};
use proto::{
    error::ApiError,
    model::{ManagerStatus, NodeId, Reachability},
};

use super::{Leadership, Store, command::Command, error::ProposeError};
use crate::raft::{Failure, Member};

/// Raft's status on this manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftStatus {
    /// This manager's Raft id.
    pub raft_id: u64,
    /// The current term.
    pub term: u64,
    /// Who leads.
    pub leadership: Leadership,
    /// Index of the last entry in the log.
    pub last_log: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Index of the last entry in the latest snapshot; 0 = none.
    pub snapshot: u64,
    /// Index of the last purged entry; 0 = none.
    pub purged: u64,
    /// The leader's Raft id.
    pub leader: Option<u64>,
    /// All members.
    pub members: Vec<MemberStatus>,
}

impl RaftStatus {
    /// The member with this Raft id.
    pub fn member(&self, raft_id: u64) -> Option<&MemberStatus> {
        self.members.iter().find(|m| m.raft_id == raft_id)
    }

    /// Whether the member with this Raft id can be reached; `None` if unknown.
    pub fn reachable(&self, raft_id: u64) -> Option<bool> {
        match self.member(raft_id)?.reachability {
            Reachability::Reachable => Some(true),
            Reachability::Unreachable => Some(false),
            Reachability::Unknown => None,
        }
    }
}

/// A member of the Raft cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    /// Its Raft id.
    pub raft_id: u64,
    /// Its node.
    pub node_id: Option<NodeId>,
    /// Its last known address.
    pub addr: Option<SocketAddr>,
    /// Whether it is a voter. A new manager becomes one when it has caught up.
    pub voter: bool,
    /// Whether it is the leader.
    pub leader: bool,
    /// Whether it can be reached. A follower only knows this of itself and of the leader.
    pub reachability: Reachability,
    /// Index of the last entry that it has, if this manager leads.
    pub matched: Option<u64>,
}

impl From<&MemberStatus> for ManagerStatus {
    fn from(m: &MemberStatus) -> Self {
        Self { raft_id: m.raft_id, addr: m.addr, leader: m.leader, reachability: m.reachability }
    }
}

impl Store {
    /// Why this store has stopped, if it has: after a failed write, for example. It takes no further changes until it is
    /// opened again, which recovers what the disk has.
    pub fn failure(&self) -> Option<ProposeError> {
        let metrics = self.inner.raft.metrics();
        let has_ended = metrics.has_changed().is_err() || self.inner.stop.is_cancelled();
        let why = metrics.borrow().running_state.as_ref().err().map(ToString::to_string);
        why.or_else(|| has_ended.then(|| "one of its tasks has ended".into())).map(ProposeError::Fatal)
    }

    /// Waits until there is a [failure](Self::failure).
    pub async fn stopped(&self) {
        // These change rarely, unlike the other metrics, and their channel closes when Raft's core ends.
        let mut metrics = self.inner.raft.server_metrics();
        self.inner.stop.run_until_cancelled(async { while metrics.changed().await.is_ok() {} }).await;
    }

    /// Term of the last applied entry.
    pub fn applied_term(&self) -> u64 {
        self.inner.raft.metrics().borrow().last_applied.map_or(0, |id| id.leader_id.term)
    }

    /// Raft's current status.
    pub fn metrics(&self) -> RaftStatus {
        let leadership = self.inner.leadership.borrow().clone();
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow();
        let leader = metrics.current_leader.filter(|_| leadership != Leadership::None);
        let membership = metrics.membership_config.membership();
        let window = self.inner.network.pace.patience();
        let members = membership.nodes().map(|(id, member)| {
            let own = *id == self.inner.raft_id;
            let voter = membership.voter_ids().any(|v| v == *id);
            let reachability = match leadership {
                // A learner is still catching up and does not count yet.
                _ if !voter => Reachability::Unknown,
                _ if own => Reachability::Reachable,
                Leadership::Leader { .. } if self.inner.network.heard.within(*id, window) => {
                    Reachability::Reachable
                }
                Leadership::Leader { .. } => Reachability::Unreachable,
                Leadership::Follower { .. } if leader == Some(*id) => Reachability::Reachable,
                Leadership::Follower { .. } | Leadership::None => Reachability::Unknown,
            };
            let matched = metrics.replication.as_ref().and_then(|r| (*r.get(id)?)?.index.into());
            MemberStatus {
                raft_id: *id,
                node_id: member.node_id.clone(),
                addr: member.addr,
                voter,
                leader: leader == Some(*id),
                reachability,
                matched,
            }
        });
        RaftStatus {
            raft_id: self.inner.raft_id,
            term: metrics.current_term,
            last_log: metrics.last_log_index.unwrap_or(0),
            applied: metrics.last_applied.map_or(0, |id| id.index),
            snapshot: metrics.snapshot.map_or(0, |id| id.index),
            purged: metrics.purged.map_or(0, |id| id.index),
            leader,
            members: members.collect(),
            leadership,
        }
    }

    /// Whether a node is a Raft member, as far as this manager knows.
    pub fn counts_on(&self, node: &NodeId) -> bool {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow();
        metrics.membership_config.membership().nodes().any(|(_, m)| m.node_id.as_ref() == Some(node))
    }

    /// Failed messages to the other managers since this one started: how many, and why.
    pub fn message_failures(&self) -> Vec<(NodeId, Failure, u64)> {
        self.inner.network.reach.counts()
    }

    /// The current election timeout.
    pub fn election_time(&self) -> Duration {
        self.inner.network.pace.election()
    }

    /// Waits until this manager is a voter, which it becomes when it has caught up. Gives up after `limit`.
    pub(crate) async fn wait_voter(&self, limit: Duration) -> bool {
        let own = self.inner.raft_id;
        let wait = self.inner.raft.wait(Some(limit));
        let votes = wait.metrics(
            |m| m.membership_config.membership().voter_ids().any(|v| v == own),
            "this manager votes",
        );
        votes.await.is_ok()
    }

    /// Adds a manager as a learner, which becomes a voter when it has caught up. Returns the Raft id to open its store
    /// with. A manager that joins again keeps its Raft id, and its address is replaced.
    ///
    /// # Errors
    /// This manager does not lead, there is no such node, or there is no majority.
    pub async fn add_member(&self, node_id: &NodeId, addr: SocketAddr) -> Result<u64, ApiError> {
        let state = self.read();
        let Some(node) = state.nodes.get(node_id) else {
            return Err(ApiError::not_found(format!("node {node_id} not found")));
        };
        let raft_id = if node.raft_id != 0 { node.raft_id } else { rand::random_range(1..=u64::MAX >> 1) };
        let command = Command::SetNodeRaft { id: node_id.clone(), raft_id, raft_addr: Some(addr) };
        self.propose_one(command).await?;
        let known = {
            let metrics = self.inner.raft.metrics();
            let metrics = metrics.borrow();
            metrics.membership_config.membership().get_node(&raft_id).is_some()
        };
        if !known {
            let member = Member { node_id: Some(node_id.clone()), addr: Some(addr) };
            self.change("add a manager", self.inner.raft.add_learner(raft_id, member, false)).await?;
        }
        Ok(raft_id)
    }

    /// Removes a manager, and returns when it is no longer a Raft member.
    ///
    /// # Errors
    /// This manager does not lead, the remaining managers would have no majority, or there is none now.
    pub async fn remove_member(&self, node_id: &NodeId) -> Result<(), ApiError> {
        let status = self.metrics();
        let Some(leaving) = status.members.iter().find(|m| m.node_id.as_ref() == Some(node_id)) else {
            // It was given a Raft id, but went away before it became a member.
            if self.read().nodes.get(node_id).is_some_and(|n| n.raft_id != 0) {
                let none = Command::SetNodeRaft { id: node_id.clone(), raft_id: 0, raft_addr: None };
                self.propose_one(none).await?;
            }
            return Ok(());
        };
        let stay: Vec<_> =
            status.members.iter().filter(|m| m.voter && m.raft_id != leaving.raft_id).collect();
        let reachable = stay.iter().filter(|m| m.reachability == Reachability::Reachable).count();
        if leaving.voter && (stay.is_empty() || reachable * 2 <= stay.len()) {
            return Err(ApiError::precondition(format!(
                "node {node_id} cannot be removed from the managers: of the {} others, {reachable} can be \
                 reached, and more than half must be",
                stay.len()
            ))
            .help("First promote another node to manager, or start the missing managers again."));
        }
        self.propose_one(Command::SetNodeRaft { id: node_id.clone(), raft_id: 0, raft_addr: None }).await?;
        let raft_id = leaving.raft_id;
        let wait = self.inner.raft.wait(Some(Duration::from_secs(25)));
        let gone = wait
            .metrics(|m| m.membership_config.membership().get_node(&raft_id).is_none(), "a manager leaves")
            .await;
        gone.map(|_| ()).map_err(|e| {
            ApiError::timeout(format!("node {node_id} has not been removed from the managers yet: {e}"))
        })
    }

    async fn change<T>(
        &self,
        what: &str,
        change: impl Future<Output = Result<T, RaftError<u64, ClientWriteError<u64, Member>>>>,
    ) -> Result<T, ApiError> {
        match change.await {
            Ok(done) => Ok(done),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                let leader = forward.leader_node.and_then(|m| Some((m.node_id?, m.addr?)));
                Err(ProposeError::NotLeader { leader }.into())
            }
            Err(RaftError::APIError(e)) => Err(ApiError::unavailable(format!("cannot {what} now: {e}"))),
            Err(RaftError::Fatal(e)) => Err(ProposeError::Fatal(e.to_string()).into()),
        }
    }
}
