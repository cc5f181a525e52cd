//! A chitchat instance without a network: it is handed a message, and returns its reply.
//!
//! chitchat's digests list every member that an instance has heard of. So all instances call themselves [`READER`] and write nothing,
//! and a node's own state is a member like any other. Members have no heartbeats, and no address to which anything is sent.

use std::{
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    time::Duration,
};

use anyhow::Context;
use async_trait::async_trait;
use chitchat::{
    Chitchat, ChitchatConfig, ChitchatEnvelope, ChitchatHandle, ChitchatId, FailureDetectorConfig,
    ProtocolVersion, spawn_chitchat,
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

pub(super) fn is_reader(id: &ChitchatId) -> bool {
    *id.node_id == *READER
}

/// Its task ends when it is dropped.
pub(super) struct Instance {
    handle: ChitchatHandle,
    pipe: Pipe,
}

impl Instance {
    pub(super) async fn open() -> anyhow::Result<Self> {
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
        let handle = spawn_chitchat(config, Vec::new(), &theirs).await?;
        Ok(Self { handle, pipe: Pipe { sender: requests, receiver: replies } })
    }

    pub(super) async fn with<T>(&self, work: impl FnOnce(&mut Chitchat) -> T) -> T {
        work(&mut *self.handle.chitchat().lock().await)
    }

    /// chitchat asserts things about its peers' messages, so a peer can end its task.
    pub(super) fn has_failed(&self) -> bool {
        self.pipe.sender.is_closed()
    }

    pub(super) async fn syn(&mut self) -> Option<ChitchatEnvelope> {
        self.handle.gossip(CALLER).ok()?;
        self.pipe.receiver.recv().await.map(|reply| *reply)
    }

    /// Only a `Syn` and a `SynAck` have replies.
    pub(super) async fn call(&mut self, request: ChitchatEnvelope) -> Option<ChitchatEnvelope> {
        self.pipe.sender.send(Box::new(request)).ok()?;
        self.pipe.receiver.recv().await.map(|reply| *reply)
    }
}

/// The messages are boxed because an empty channel has room for 32, and a node may have hundreds of instances.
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
