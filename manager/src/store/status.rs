//! Raft's status, as shown by `info` and `node ls`.

use std::net::SocketAddr;

use proto::model::{ManagerStatus, NodeId, Reachability};

use super::Leadership;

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
