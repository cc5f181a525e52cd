//! Nodes.

use std::{collections::BTreeMap, net::IpAddr, net::SocketAddr};

use ipnet::IpNet;

use super::{
    Condition, GenericResources, Grants, Level, LocalVolumes, Meta, Millis, NodeId, Revision, Timestamp,
};
use crate::parse::duration;

/// The addresses that a user has typed for a node; each is empty for its default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AddressFlags {
    /// Where other nodes reach it.
    pub advertise: String,
    pub listen: String,
    /// Where they send VXLAN.
    pub data_path: String,
}

/// Label of a node: how long after the start of a drain the tasks that are left are stopped at once.
pub const DRAIN_DEADLINE: &str = "rn.drain-deadline";

/// A node's role. It is also the organisational unit of the node's certificate.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Runs tasks.
    #[default]
    Worker,
    /// Runs tasks and takes part in Raft.
    Manager,
}

impl Role {
    /// `worker` or `manager`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Role::Worker => "worker",
            Role::Manager => "manager",
        }
    }
}

impl std::fmt::Display for Role {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.as_str())
    }
}

/// How the scheduler may use a node.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Availability {
    /// Gets tasks.
    #[default]
    Active,
    /// Keeps its tasks but gets no new ones.
    Pause,
    /// Its tasks are moved to other nodes.
    Drain,
}

/// Whether a node is available, according to its session with the dispatcher.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NodeState {
    /// Not heard of since the last change of leader.
    #[default]
    Unknown,
    /// Missed three heartbeats.
    Down,
    /// Has a session.
    Ready,
    /// Has left by itself.
    Disconnected,
}

/// Whether a manager can be reached by the leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reachability {
    /// Not known.
    #[default]
    Unknown,
    /// Does not answer.
    Unreachable,
    /// Answers.
    Reachable,
}

/// What users set on a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeSpec {
    /// Optional name; not unique.
    pub name: String,
    /// Labels (`node.labels.X` in constraints).
    pub labels: BTreeMap<String, String>,
    /// The desired role.
    pub role: Role,
    /// How the scheduler may use it.
    pub availability: Availability,
}

impl NodeSpec {
    /// The value of [`DRAIN_DEADLINE`], or its default.
    ///
    /// # Errors
    /// It is not a duration.
    pub fn drain_deadline(&self) -> Result<Millis, String> {
        self.labels.get(DRAIN_DEADLINE).map_or(Ok(Millis::secs(600)), |text| duration::millis(text))
    }
}

/// What a node reports about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeDescription {
    /// Host name.
    pub hostname: String,
    /// `linux`.
    pub os: String,
    /// As `uname -m`: `x86_64`, `aarch64`.
    pub arch: String,
    /// CPUs in billionths of a CPU.
    pub nano_cpus: u64,
    /// Memory in bytes.
    pub memory_bytes: u64,
    /// Version of the daemon.
    pub engine_version: String,
    /// Labels from the daemon's configuration (`engine.labels.X`).
    pub engine_labels: BTreeMap<String, String>,
    /// Its address for control traffic and gossip.
    pub advertise_addr: Option<IpAddr>,
    /// Its address for VXLAN.
    pub data_path_addr: Option<IpAddr>,
    /// MTU of the interface with the data-path address.
    pub underlay_mtu: u32,
    /// Missing kernel features, each with what does not work without it.
    pub missing_features: Vec<String>,
    /// UDP port of its gossip, if not the default.
    pub gossip_port: Option<u16>,
    /// Its generic resources (`node-generic-resources`).
    pub generic_resources: GenericResources,
    /// Subnets that it has routes to, except default routes. Address pools avoid them while other subnets are free.
    pub own_subnets: Vec<IpNet>,
    /// `local` and the names of its plugins, of whatever kind; none = unknown.
    pub drivers: Vec<String>,
    /// What its settings allow tasks.
    pub grants: Grants,
    /// Only in a swarm with WireGuard.
    pub vpn: Option<Box<super::VpnReport>>,
    /// The last step of a [`KeyRenewal`](super::KeyRenewal) whose keys its gossip and its overlays use.
    pub key_clock: u64,
}

/// The dispatcher's view of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeStatus {
    /// Whether it is available.
    pub state: NodeState,
    /// The reason, if it is not available.
    pub message: String,
    /// The address it was last seen from.
    pub addr: Option<IpAddr>,
}

/// A manager as seen by its peers. Computed when read, never stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManagerStatus {
    /// Its raft id.
    pub raft_id: u64,
    /// Where it listens.
    pub addr: Option<SocketAddr>,
    /// Whether it is the leader.
    pub leader: bool,
    /// Whether the leader can reach it.
    pub reachability: Reachability,
}

/// The public key of a node's certificate: an uncompressed point on P-256.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeKey(pub Vec<u8>);

/// A node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    /// Its id, which is also the common name of its certificate.
    pub id: NodeId,
    /// Creation and last change.
    pub meta: Meta,
    /// What the user set.
    pub spec: NodeSpec,
    /// What the node reported about itself; none before its first session.
    pub description: Option<NodeDescription>,
    /// Whether it is available.
    pub status: NodeStatus,
    /// Filled in for managers when the node is read.
    pub manager_status: Option<ManagerStatus>,
    /// The role in its current certificate.
    pub role: Role,
    /// Its addresses on the ingress network, at most one per family. Written by the allocator.
    pub ingress_addrs: Vec<IpAddr>,
    /// Raft id; 0 for a worker. Written when the Raft membership changes.
    pub raft_id: u64,
    /// Address of its Raft transport.
    pub raft_addr: Option<SocketAddr>,
    /// Problems of this node.
    pub conditions: Vec<Condition>,
    /// The version that last changed the spec; 0 = unchanged since the node joined.
    pub spec_version: Revision,
    /// The keys of its latest certificates, oldest first. Written by the CA, from [`Level::NODE_KEYS`] on.
    pub keys: Vec<NodeKey>,
    /// When it was drained, by the leader's clock; 0 = it is not, or was before [`Level::HANDOVER`].
    pub drained_at: Timestamp,
    /// Its volumes, as it has last reported them; none = unknown.
    pub volumes: Option<LocalVolumes>,
    /// Whose data they have. Written by the scheduler, from [`Level::VOLUME_CLAIMS`] on.
    pub claims: Vec<super::VolumeClaim>,
}

impl Node {
    /// A node that is not stored yet, and has reported nothing.
    pub fn new(id: NodeId, spec: NodeSpec) -> Self {
        Self {
            id,
            meta: Meta::default(),
            role: spec.role,
            spec,
            description: None,
            status: NodeStatus::default(),
            manager_status: None,
            ingress_addrs: Vec::new(),
            raft_id: 0,
            raft_addr: None,
            conditions: Vec::new(),
            spec_version: Revision::default(),
            keys: Vec::new(),
            drained_at: Timestamp::default(),
            volumes: None,
            claims: Vec::new(),
        }
    }

    /// Whether it has had a session, and has yet to find a new leader.
    pub fn is_reconnecting(&self) -> bool {
        self.status.state == NodeState::Unknown && self.description.is_some()
    }

    /// Host name, or the empty string before the first session.
    pub fn hostname(&self) -> &str {
        self.description.as_ref().map_or("", |d| d.hostname.as_str())
    }

    /// The highest level that it can do, if it has said so.
    pub fn level(&self) -> Option<Level> {
        Level::of_engine(&self.description.as_ref()?.engine_version)
    }

    /// Whether the holder of `key` may renew this node's certificate. Anybody may while no key is recorded.
    pub fn is_renewed_by(&self, key: &NodeKey) -> bool {
        self.keys.is_empty() || self.keys.contains(key)
    }
}
