//! Raft between the managers: openraft on top of the store's database and our own transport.
//!
//! * [`TypeConfig`]: openraft's type parameters. `runtime`: the async runtime that openraft runs on.
//! * `wire`: encoding of log entries, votes and peer messages (prost; append-only, tested with frozen bytes).
//! * `log_store`: the log on disk. `entry_cache`: its most recent entries in memory. `compaction`: snapshots and purging.
//! * `peer`, [`PeerTransport`]: messages to peers. `server`, [`PeerServer`]: messages from peers.
//! * `replication`: which entries and parts of snapshots a peer is sent, and how long they may take.
//! * `heartbeat`: the leader's heartbeats, separate from replication. `contact`: when a leader was last heard.
//! * `election`: pre-vote and elections. `timing`: election timeout and lease. `threads`: the threads for all this.
//! * `resignation`: how a leader that stops hands over.
//! * `membership`: adds and removes members. `peer_addresses`: where each member is reached.
//! * `reachability`: counts failed messages, and logs when a peer becomes unreachable.

pub(crate) mod compaction;
pub(crate) mod contact;
pub(crate) mod election;
mod entry_cache;
pub(crate) mod heartbeat;
pub(crate) mod log_store;
pub(crate) mod membership;
pub(crate) mod peer;
pub(crate) mod peer_addresses;
pub(crate) mod reachability;
pub(crate) mod replication;
pub(crate) mod resignation;
mod runtime;
pub(crate) mod server;
pub(crate) mod threads;
pub(crate) mod timing;
pub(crate) mod wire;

use std::{io::Cursor, net::SocketAddr};

use proto::model::NodeId;

pub(crate) use peer::Network;
pub use peer::{MAX_MESSAGE, NoPeers, Peer, PeerCall, PeerError, PeerTransport};
pub use peer_addresses::{AddressLookup, no_hints};
pub use reachability::Failure;
pub use server::PeerServer;
pub(crate) use threads::Runtimes;
pub use threads::Threads;

use crate::store::command::Outcome;

openraft::declare_raft_types!(
    /// Openraft's type parameters.
    pub TypeConfig:
        D = Encoded,
        R = Reply,
        NodeId = u64,
        Node = Member,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = runtime::RaftRuntime,
);

/// A proposal as it is replicated and stored: an encoded `rn.v1.Proposal`. The proposer encodes it once.
#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Encoded(pub Vec<u8>);

impl std::fmt::Debug for Encoded {
    // Proposals may contain keys and tokens: do not log them.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Encoded({} bytes)", self.0.len())
    }
}

/// The result of applying an entry: one outcome per command; empty for Raft's own entries.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Reply(pub Vec<Outcome>);

/// A member in Raft's configuration. The address is only a hint; members are identified by their certificates.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Member {
    /// The node. Always set in practice; optional because openraft requires `Default`.
    pub node_id: Option<NodeId>,
    /// The last known address of its manager.
    pub addr: Option<SocketAddr>,
}

pub(crate) type Raft = openraft::Raft<TypeConfig>;
pub(crate) type Entry = openraft::Entry<TypeConfig>;
pub(crate) type LogId = openraft::LogId<u64>;
pub(crate) type Vote = openraft::Vote<u64>;
pub(crate) type Membership = openraft::Membership<u64, Member>;
pub(crate) type StoredMembership = openraft::StoredMembership<u64, Member>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<u64, Member>;
pub(crate) type Snapshot = openraft::Snapshot<TypeConfig>;
pub(crate) type StorageError = openraft::StorageError<u64>;
