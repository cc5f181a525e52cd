//! All that a plan depends on.

use std::path::Path;

use proto::{
    error::ApiError,
    model::{Level, Node, NodeId, Port, Role, VpnTable},
    pb,
};

use crate::{Addresses, Claim, Home, Machine, MemberSpec, VpnSpec};

/// What the data root has of a swarm.
#[derive(Debug)]
pub enum Stored<N> {
    Nothing,
    /// A join that no manager has accepted yet, with the error of its last attempt.
    Join(ApiError),
    /// A change has failed half way, and is not repeated: each further attempt of a join would leave another node behind.
    Abandoned(ApiError),
    Locked(ApiError),
    Unreadable(ApiError),
    Node(N),
}

#[derive(Debug, Clone)]
pub struct StoredNode {
    pub addresses: Addresses,
    /// None if it was not recorded, as by earlier releases.
    pub home: Option<Home>,
    pub table: Option<VpnTable>,
}

#[derive(Debug, Clone)]
pub struct Observed<'a> {
    pub stored: &'a StoredNode,
    /// For messages.
    pub home_file: &'a Path,
    pub wireguard_port: Port,
    pub machine: &'a Machine,
    pub claim: &'a Claim,
    pub certificate: Certificate,
    pub vpn: Option<&'a VpnSpec>,
    /// What manager and worker were started with.
    pub running: Option<MemberSpec>,
    pub manager: ManagerStatus,
    pub worker: WorkerStatus,
}

#[derive(Debug, Clone)]
pub struct Certificate {
    pub node: NodeId,
    pub role: Role,
    /// A random number that changes with the certificate.
    pub fingerprint: u64,
    /// It is on the disk, and that is locked as the swarm requires.
    pub is_stored: bool,
    /// The time for its renewal has come.
    pub is_old: bool,
    /// It is not valid now. A manager may be able to sign its own then.
    pub is_invalid: bool,
    pub is_of_old_root: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ManagerStatus {
    Stopped {
        has_state: bool,
    },
    Running {
        raft_id: u64,
    },
    /// `--force-new-cluster` has gone on without it.
    Superseded,
}

#[derive(Debug, Clone)]
pub enum WorkerStatus {
    Stopped,
    Failed(ApiError),
    Disconnected,
    /// The managers have said that another machine runs as this node.
    Refused(ApiError),
    Connected(Session),
}

/// What the managers say in the present session.
#[derive(Debug, Clone)]
pub struct Session {
    pub role: Role,
    pub raft_id: u64,
    pub table: Option<VpnTable>,
    /// They record keys, but have none of this node. Until it has renewed its certificate once, a forged one could be renewed
    /// in its name.
    pub lacks_key: bool,
    /// Other nodes have heard a later start of this node, and drop its gossip.
    pub is_outranked: bool,
}

impl Session {
    /// None if the message is malformed.
    pub fn new(message: &pb::SessionMessage, is_outranked: bool) -> Option<Self> {
        let node = Node::try_from(message.node.clone()?).ok()?;
        Some(Self {
            role: node.spec.role,
            raft_id: node.raft_id,
            table: message.vpn.clone().map(VpnTable::try_from).transpose().ok()?,
            lacks_key: Level(message.level) >= Level::NODE_KEYS && node.keys.is_empty(),
            is_outranked,
        })
    }
}
