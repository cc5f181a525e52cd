//! A chitchat instance without a network: it is handed a message, and returns its reply.
//!
//! chitchat's digests list every member that an instance has heard of. So all instances call themselves [`READER`] and write nothing,
//! and a node's own state is a member like any other. Members have no heartbeats, and no address to which anything is sent.

use std::{
    iter,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    time::Duration,
};

use anyhow::Context;
use async_trait::async_trait;
use chitchat::{
    Chitchat, ChitchatConfig, ChitchatEnvelope, ChitchatHandle, ChitchatId, FailureDetectorConfig, NodeState,
    ProtocolVersion, VersionedValue, spawn_chitchat,
    transport::{RecvOutcome, SendOutcome, Socket, Transport},
};
use parking_lot::Mutex;
use proto::model::NodeId;
use tokio::sync::mpsc;

/// No node has this id.
const READER: &str = "(reader)";
const NOWHERE: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0));
const CALLER: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 1));
/// A deletion is kept for this long, and up to twice as long. Who lags more gets the owner's whole state.
const TOMBSTONE_LIFE: Duration = Duration::from_secs(120);
/// To chitchat all members are dead, and it must not remove them.
const CENTURY: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

pub(super) fn member(node: &NodeId) -> ChitchatId {
    ChitchatId::new(node.as_str(), 0, NOWHERE)
}

/// None for [`READER`], and for whatever else a peer's digest has named.
pub(super) fn owner_of(state: &NodeState) -> Option<NodeId> {
    let owner = state.chitchat_id().node_id.parse().ok()?;
    (member(&owner) == *state.chitchat_id()).then_some(owner)
}

pub(super) fn values(state: &NodeState) -> impl Iterator<Item = (String, VersionedValue)> {
    state.key_values_including_deleted().map(|(key, stored)| (key.to_owned(), stored.clone()))
}

/// Takes a state of another instance, if it is newer.
pub(super) fn adopt(chitchat: &mut Chitchat, state: &NodeState) {
    let (collected, version) = state.monotonic_property();
    let held = chitchat.node_state(state.chitchat_id()).map(NodeState::monotonic_property);
    if held < Some((collected, version)) {
        chitchat.reset_node_state_if_update(state.chitchat_id(), values(state), version, collected);
    }
}

/// What a copy has of each state.
#[derive(Clone, Copy)]
pub(super) enum Depth {
    /// Enough for a digest.
    Versions,
    Values,
}

/// Its task ends when it is dropped.
pub(super) struct Instance {
    handle: ChitchatHandle,
    pipe: Pipe,
}

impl Instance {
    pub(super) async fn open() -> Option<Self> {
        let config = ChitchatConfig {
            chitchat_id: ChitchatId::new(READER, 0, NOWHERE),
            cluster_id: String::new(),
            gossip_interval: TOMBSTONE_LIFE,
            listen_addr: NOWHERE,
            seed_nodes: Vec::new(),
            failure_detector_config: FailureDetectorConfig {
                sampling_window_size: 1,
                dead_node_grace_period: CENTURY,
                ..FailureDetectorConfig::default()
            },
            marked_for_deletion_grace_period: TOMBSTONE_LIFE,
            catchup_callback: None,
            extra_liveness_predicate: None,
            // Compresses digests.
            protocol_version: ProtocolVersion::V1,
        };
        let (requests, their_receiver) = mpsc::unbounded_channel();
        let (their_sender, replies) = mpsc::unbounded_channel();
        let theirs = OnePipe(Mutex::new(Some(Pipe { sender: their_sender, receiver: their_receiver })));
        let spawned = spawn_chitchat(config, Vec::new(), &theirs).await;
        let handle = spawned.inspect_err(|error| tracing::error!(%error, "cannot start chitchat")).ok()?;
        Some(Self { handle, pipe: Pipe { sender: requests, receiver: replies } })
    }

    /// A new instance with the states of these owners.
    pub(super) async fn copy(&self, owners: impl Iterator<Item = &NodeId>, depth: Depth) -> Option<Self> {
        let copy = Self::open().await?;
        let source = self.handle.chitchat().lock_owned().await;
        let mut target = copy.handle.chitchat().lock_owned().await;
        for state in owners.filter_map(|owner| source.node_state(&member(owner))) {
            let (collected, version) = state.monotonic_property();
            match depth {
                Depth::Versions => {
                    target.reset_node_state_if_update(state.chitchat_id(), iter::empty(), version, collected)
                }
                Depth::Values => adopt(&mut target, state),
            }
        }
        Some(copy)
    }

    pub(super) async fn with<T>(&self, work: impl FnOnce(&mut Chitchat) -> T) -> T {
        work(&mut *self.handle.chitchat().lock().await)
    }

    /// Copies of the states that are not empty, and whose owners are chosen.
    pub(super) async fn states(&self, is_chosen: impl Fn(&NodeId, &NodeState) -> bool) -> Vec<NodeState> {
        let is_copied = |state: &&NodeState| {
            state.monotonic_property() > (0, 0)
                && owner_of(state).is_some_and(|owner| is_chosen(&owner, state))
        };
        self.with(|chitchat| chitchat.node_states().values().filter(is_copied).cloned().collect()).await
    }

    pub(super) async fn syn(&mut self) -> Option<ChitchatEnvelope> {
        self.handle.gossip(CALLER).ok()?;
        self.pipe.receiver.recv().await.map(|reply| *reply)
    }

    /// Only a `Syn` and a `SynAck` have replies. chitchat asserts things about them, so a peer can end the instance's task.
    pub(super) async fn call(&mut self, request: ChitchatEnvelope) -> Option<ChitchatEnvelope> {
        self.pipe.sender.send(Box::new(request)).ok()?;
        self.pipe.receiver.recv().await.map(|reply| *reply)
    }
}

/// The messages are boxed because an empty channel has room for 32, and a node has an instance for each network.
struct Pipe {
    sender: mpsc::UnboundedSender<Box<ChitchatEnvelope>>,
    receiver: mpsc::UnboundedReceiver<Box<ChitchatEnvelope>>,
}

struct OnePipe(Mutex<Option<Pipe>>);

#[async_trait]
impl Transport for OnePipe {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        Ok(Box::new(self.0.lock().take().context("the pipe is open already")?))
    }
}

#[async_trait]
impl Socket for Pipe {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        Ok(NOWHERE)
    }

    async fn send(&mut self, to: SocketAddr, envelope: ChitchatEnvelope) -> anyhow::Result<SendOutcome> {
        if to == CALLER {
            // Fails only if the instance was dropped.
            let _ = self.sender.send(Box::new(envelope));
        }
        Ok(SendOutcome { num_bytes_sent: 0 })
    }

    async fn recv(&mut self) -> anyhow::Result<RecvOutcome> {
        let Some(envelope) = self.receiver.recv().await else { return std::future::pending().await };
        Ok(RecvOutcome { from_addr: CALLER, envelope: *envelope, num_bytes_received: 0 })
    }
}
