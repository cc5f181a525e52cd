//! Messages to other managers. A [`PeerTransport`] carries them, so that tests need no network.

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use async_trait::async_trait;
use certs::transport::Progress;
use parking_lot::Mutex;
use prost::Message;
use proto::{
    model::{ClusterId, NodeId},
    pb,
};
use tokio::sync::watch;

use super::{
    LogId, Member, PeerServer,
    peer_addresses::PeerAddresses,
    reachability::{Failure, PeerReachability},
    replication::Transfers,
    timing::RaftTiming,
    wire::Wire,
};

/// Largest message in bytes. If an append is larger, openraft sends fewer entries at once.
pub const MAX_MESSAGE: usize = 16 << 20;

/// A manager to which messages are sent.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Peer {
    /// Its Raft id.
    pub raft_id: u64,
    /// Its node.
    pub node_id: NodeId,
    /// The address to use.
    pub addr: SocketAddr,
}

/// Types of messages: the methods of the service `rn.v1.Raft`, and heartbeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PeerCall {
    /// Replicates entries.
    AppendEntries,
    /// Only tells that the leader is alive. Also calls `rn.v1.Raft/AppendEntries`.
    Heartbeat,
    /// Requests a vote or a pre-vote.
    Vote,
    /// Sends a part of a snapshot.
    InstallSnapshot,
}

/// Why a message got no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The peer cannot be reached.
    #[error("{0}")]
    Unreachable(String),
    /// The other side refused the message, or its reply is malformed.
    #[error("{0}")]
    Refused(String),
    /// The cluster was recreated with `--force-new-cluster`, without this manager.
    #[error("the managers have formed a new cluster without this one")]
    Superseded,
}

/// Transports messages to peers.
#[async_trait]
pub trait PeerTransport: Send + Sync + 'static {
    /// Sends a message and waits for the reply. There is no timeout: the caller drops the future instead. A message that is lost
    /// must fail within seconds, since a peer that answers others is given any time for entries and snapshots.
    ///
    /// # Errors
    /// See [`PeerError`].
    async fn call(
        &self,
        to: &Peer,
        call: PeerCall,
        message: pb::RaftMessage,
    ) -> Result<pb::RaftMessage, PeerError>;

    /// Closes the idle connections to some peers.
    fn forget(&self, _is_stale: &dyn Fn(&Peer) -> bool) {}

    /// Sets the server that answers incoming messages. Only for transports that also receive; others have a separate
    /// listener.
    fn answered_by(&self, server: PeerServer) {
        drop(server);
    }
}

/// A transport without peers, for a manager that will always be the only one.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoPeers;

#[async_trait]
impl PeerTransport for NoPeers {
    async fn call(&self, to: &Peer, _: PeerCall, _: pb::RaftMessage) -> Result<pb::RaftMessage, PeerError> {
        Err(PeerError::Unreachable(format!("cannot reach manager {}", to.node_id)))
    }
}

/// When each peer last replied.
#[derive(Debug, Clone, Default)]
pub(crate) struct LastReplies(Arc<Mutex<HashMap<u64, Instant>>>);

impl LastReplies {
    fn now(&self, raft_id: u64) {
        self.0.lock().insert(raft_id, Instant::now());
    }

    /// The time since the peer last replied.
    pub(crate) fn age(&self, raft_id: u64) -> Option<Duration> {
        self.0.lock().get(&raft_id).map(Instant::elapsed)
    }

    /// Whether the peer replied within the last `window`.
    pub(crate) fn within(&self, raft_id: u64, window: Duration) -> bool {
        self.age(raft_id).is_some_and(|age| age <= window)
    }
}

/// Sends messages to peers, and creates openraft's clients.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) transport: Arc<dyn PeerTransport>,
    pub(crate) own_id: u64,
    /// Where this manager listens. Sent along with each message.
    pub(crate) own_addr: SocketAddr,
    pub(crate) heard: LastReplies,
    /// Of the entries and snapshots on their way to or from this manager.
    pub(crate) progress: Progress,
    pub(crate) transfers: Transfers,
    pub(crate) reach: PeerReachability,
    /// Timeouts for replies.
    pub(crate) pace: RaftTiming,
    pub(crate) peer_addresses: PeerAddresses,
    /// The last commit that may be acted upon, because this manager's disk has its entries: see `log_store`.
    pub(crate) settled: watch::Receiver<Option<LogId>>,
    /// Set when a peer says that there is a new cluster without this manager.
    pub(crate) superseded: Arc<AtomicBool>,
    /// The cluster's id, once it is known. Sent along, so that managers of another cluster refuse the message.
    pub(crate) cluster: Arc<dyn Fn() -> Option<ClusterId> + Send + Sync>,
}

impl Network {
    pub(crate) fn is_superseded(&self) -> bool {
        self.superseded.load(Ordering::Relaxed)
    }

    /// Sends a request to a member and decodes the reply.
    pub(crate) async fn ask<Q: Wire, A: Wire>(
        &self,
        raft_id: u64,
        member: &Member,
        call: PeerCall,
        request: &Q,
    ) -> Result<A, PeerError> {
        let message = request.to_message();
        self.send(raft_id, member, call, message.encode_to_vec()).await
    }

    async fn send<A: Wire>(
        &self,
        raft_id: u64,
        member: &Member,
        call: PeerCall,
        body: Vec<u8>,
    ) -> Result<A, PeerError> {
        let (Some(node_id), Some(addr)) = (member.node_id.clone(), self.peer_addresses.of(raft_id, member))
        else {
            return Err(PeerError::Unreachable(format!("no address is known for raft member {raft_id:x}")));
        };
        let cluster_id = (self.cluster)().map(|id| id.to_string()).unwrap_or_default();
        let addr_of_own = self.own_addr.to_string();
        let message =
            pb::RaftMessage { from: self.own_id, target: raft_id, body, cluster_id, addr: addr_of_own };
        let peer = Peer { raft_id, node_id, addr };
        // If the caller gives up and drops this future, that counts as a timeout.
        let mut unanswered = InFlight { network: self, peer: &peer, failure: Some(Failure::Timeout) };
        let reply = self.transport.call(&peer, call, message).await;
        let reply = match reply {
            Ok(reply) => reply,
            Err(error) => {
                unanswered.failed(&error);
                return Err(error);
            }
        };
        unanswered.failure = None;
        self.peer_addresses.answered(raft_id);
        let reply = A::from_bytes(&reply.body).map_err(|e| PeerError::Refused(e.to_string()))?;
        self.heard.now(raft_id);
        self.reach.answered(&peer);
        Ok(reply)
    }
}

/// A message in flight. If it is dropped without a reply, it counts as timed out.
struct InFlight<'a> {
    network: &'a Network,
    peer: &'a Peer,
    /// `None` after a reply, or after the failure was counted.
    failure: Option<Failure>,
}

impl InFlight<'_> {
    fn failed(&mut self, error: &PeerError) {
        self.failure = None;
        self.network.peer_addresses.silent(self.peer.raft_id);
        let failure = match error {
            PeerError::Unreachable(_) => Failure::Unreachable,
            PeerError::Refused(_) => Failure::Refused,
            PeerError::Superseded => {
                self.network.superseded.store(true, Ordering::Relaxed);
                Failure::Refused
            }
        };
        self.network.reach.failed(self.peer, failure, &error.to_string());
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if let Some(failure) = self.failure {
            self.network.peer_addresses.silent(self.peer.raft_id);
            self.network.reach.failed(self.peer, failure, "no answer in time");
        }
    }
}
