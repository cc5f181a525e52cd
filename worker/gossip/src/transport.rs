//! Multiplexes encrypted channels over the one socket that a node has for gossip.

use std::{
    collections::{BTreeMap, HashMap},
    net::SocketAddr,
    panic::AssertUnwindSafe,
    sync::Arc,
    time::Instant,
};

use anyhow::Error as AnyError;
use async_trait::async_trait;
use chitchat::{
    ChitchatEnvelope,
    transport::{RecvOutcome, SendOutcome, Socket, Transport},
};
use futures::FutureExt;
use parking_lot::Mutex;
use proto::model::NodeId;
use tokio::{
    sync::{Mutex as AsyncMutex, mpsc, watch},
    task::JoinHandle,
};

use super::{
    RESTART,
    counts::{DatagramKind, GossipCounts},
    keyring::KeyRing,
    record::Generation,
    sealed::{Channel, DatagramOpener, DropReason, Sealer},
    wire::{Serialiser, Wire},
};

/// Messages buffered per chitchat instance. When full, they are dropped, which gossip tolerates.
const QUEUE: usize = 256;
/// Direct messages that are buffered: an answer from each node of the largest cluster.
const DIRECT_QUEUE: usize = 8192;

/// Begins an announcement, which is not encrypted. No version of the encrypted datagrams is 0, so earlier releases drop it.
const ANNOUNCEMENT_PREFIX: &[u8] = b"\0rn summons\n";

/// Only the latest announcement is kept, since anybody can send them.
pub(super) type LastAnnouncement = watch::Sender<Vec<u8>>;

/// A message for the node itself rather than for a chitchat instance.
#[derive(Debug)]
pub(super) struct DirectMessage {
    pub(super) from: SocketAddr,
    pub(super) node: NodeId,
    pub(super) generation: Generation,
    pub(super) message: Vec<u8>,
}

type Channels = Mutex<HashMap<Channel, mpsc::Sender<RecvOutcome>>>;

/// The socket and its channels. The receiving task ends with the last handle.
pub(super) struct Mux {
    socket: Arc<dyn Wire>,
    keys: watch::Receiver<KeyRing>,
    sealer: Mutex<Sealer>,
    encoder: AsyncMutex<Box<dyn Serialiser>>,
    channels: Arc<Channels>,
    dropped: Arc<Mutex<BTreeMap<DropReason, u64>>>,
    pub(super) announcement: LastAnnouncement,
    pub(super) counts: Arc<GossipCounts>,
    /// Addresses on the other side of the swarm's WireGuard get nothing. chitchat would keep calling the seeds that it began with.
    pub(super) only_side_of: Mutex<Option<std::net::IpAddr>>,
    // Dropped last: the reading task is then the only one that still has the socket.
    _reader: ReaderTask,
}

/// Ends when dropped.
struct ReaderTask(JoinHandle<()>);

impl Drop for ReaderTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Mux {
    /// Begins to read from the socket.
    pub(super) fn start(
        socket: Arc<dyn Wire>,
        node: NodeId,
        generation: Generation,
        keys: watch::Receiver<KeyRing>,
    ) -> (Arc<Self>, mpsc::Receiver<DirectMessage>) {
        let (direct, direct_rx) = mpsc::channel(DIRECT_QUEUE);
        let channels = Arc::new(Channels::default());
        let dropped = Arc::new(Mutex::default());
        let announcement = LastAnnouncement::default();
        let reader = Reader {
            socket: socket.clone(),
            opener: DatagramOpener::new(node.clone()),
            keys: keys.clone(),
            channels: channels.clone(),
            direct,
            dropped: Arc::clone(&dropped),
            announcement: announcement.clone(),
        };
        let mux = Self {
            encoder: AsyncMutex::new(socket.serialiser()),
            socket,
            keys,
            sealer: Mutex::new(Sealer::new(node, generation)),
            channels,
            dropped,
            announcement,
            counts: Arc::default(),
            only_side_of: Mutex::default(),
            _reader: ReaderTask(tokio::spawn(reader.run())),
        };
        (Arc::new(mux), direct_rx)
    }

    /// The local address, with the port that the kernel has chosen if none was given.
    pub(super) fn local_addr(&self) -> SocketAddr {
        self.socket.local_addr()
    }

    /// Number of dropped datagrams by reason.
    pub(super) fn dropped(&self) -> BTreeMap<DropReason, u64> {
        self.dropped.lock().clone()
    }

    /// The datagrams of a message.
    pub(super) fn seal(&self, channel: &Channel, message: &[u8]) -> Vec<Vec<u8>> {
        let keys = self.keys.borrow();
        self.sealer.lock().seal(&keys, channel, message)
    }

    /// Sends a message to another node itself.
    pub(super) async fn send_direct(&self, to: SocketAddr, kind: DatagramKind, message: &[u8]) {
        self.send(to, &Channel::DirectMessage, kind, message).await;
    }

    /// Errors are ignored: gossip tolerates loss, and notices are repeated.
    async fn send(&self, to: SocketAddr, channel: &Channel, kind: DatagramKind, message: &[u8]) -> usize {
        if self.only_side_of.lock().is_some_and(|own| !proto::model::VpnNumber::are_on_one_side(own, to.ip()))
        {
            return 0;
        }
        let datagrams = self.seal(channel, message);
        let mut sent = 0;
        for datagram in datagrams {
            self.counts.add_datagram(kind);
            match self.socket.send_to(&datagram, to).await {
                Ok(n) => sent += n,
                Err(error) => tracing::debug!(%error, %to, "cannot send a gossip datagram"),
            }
        }
        sent
    }

    /// Sends an announcement. Errors are ignored, since it is repeated.
    pub(super) async fn announce(&self, to: SocketAddr, announcement: &[u8]) {
        if let Err(error) = self.socket.send_to(&[ANNOUNCEMENT_PREFIX, announcement].concat(), to).await {
            tracing::debug!(%error, %to, "cannot send an announcement");
        }
    }

    /// A transport for chitchat on one channel.
    pub(super) fn transport(self: &Arc<Self>, channel: Channel) -> ChannelTransport {
        ChannelTransport { mux: self.clone(), channel }
    }
}

struct Reader {
    // Dropped before `direct`, whose end tells that the port is free.
    socket: Arc<dyn Wire>,
    opener: DatagramOpener,
    keys: watch::Receiver<KeyRing>,
    channels: Arc<Channels>,
    direct: mpsc::Sender<DirectMessage>,
    dropped: Arc<Mutex<BTreeMap<DropReason, u64>>>,
    announcement: LastAnnouncement,
}

impl Reader {
    async fn run(mut self) {
        while AssertUnwindSafe(self.read()).catch_unwind().await.is_err() {
            tracing::error!("reading gossip has failed; starting it again");
            tokio::time::sleep(RESTART).await;
        }
    }

    async fn read(&mut self) {
        let mut decoder = self.socket.serialiser();
        let mut buffer = vec![0; 65_536];
        loop {
            let (n, from) = match self.socket.recv_from(&mut buffer).await {
                Ok(received) => received,
                Err(error) => {
                    // An ICMP error caused by an earlier send, or memory pressure. Neither is a reason to stop.
                    tracing::debug!(%error, "cannot receive gossip datagrams");
                    tokio::task::yield_now().await;
                    continue;
                }
            };
            if let Some(announcement) = buffer[..n].strip_prefix(ANNOUNCEMENT_PREFIX) {
                self.announcement.send_replace(announcement.to_vec());
                continue;
            }
            let received = {
                let keys = self.keys.borrow();
                self.opener.open(&keys, &mut buffer[..n], Instant::now())
            };
            let Some(received) = received else {
                self.dropped.lock().clone_from(&self.opener.dropped);
                continue;
            };
            if received.channel == Channel::DirectMessage {
                let direct = DirectMessage {
                    from,
                    node: received.node,
                    generation: received.generation,
                    message: received.message,
                };
                // If the queue is full it is dropped, and the sender repeats it.
                let _ = self.direct.try_send(direct);
                continue;
            }
            let target = self.channels.lock().get(&received.channel).cloned();
            // Without a receiver, it is for a network that this node is not on.
            if let Some(target) = target
                && let Some(envelope) = decoder.decode(&received.message).await
            {
                let _ = target.try_send(RecvOutcome { from_addr: from, envelope, num_bytes_received: n });
            }
        }
    }
}

/// A channel in chitchat's transport interface.
pub(super) struct ChannelTransport {
    mux: Arc<Mux>,
    channel: Channel,
}

#[async_trait]
impl Transport for ChannelTransport {
    async fn open(&self, _: SocketAddr) -> Result<Box<dyn Socket>, AnyError> {
        let (tx, rx) = mpsc::channel(QUEUE);
        self.mux.channels.lock().insert(self.channel.clone(), tx.clone());
        Ok(Box::new(ChannelSocket { mux: self.mux.clone(), channel: self.channel.clone(), tx, rx }))
    }
}

struct ChannelSocket {
    mux: Arc<Mux>,
    channel: Channel,
    tx: mpsc::Sender<RecvOutcome>,
    rx: mpsc::Receiver<RecvOutcome>,
}

#[async_trait]
impl Socket for ChannelSocket {
    fn local_addr(&self) -> Result<SocketAddr, AnyError> {
        Ok(self.mux.local_addr())
    }

    async fn send(&mut self, to: SocketAddr, envelope: ChitchatEnvelope) -> Result<SendOutcome, AnyError> {
        let bytes = self.mux.encoder.lock().await.encode(envelope).await;
        let num_bytes_sent = match bytes {
            Some(bytes) => self.mux.send(to, &self.channel, DatagramKind::Background, &bytes).await,
            None => 0,
        };
        // Never an error, because that would end chitchat's task for good.
        Ok(SendOutcome { num_bytes_sent })
    }

    async fn recv(&mut self) -> Result<RecvOutcome, AnyError> {
        match self.rx.recv().await {
            Some(received) => Ok(received),
            // Cannot happen while `tx` exists, which lives as long as this socket.
            None => std::future::pending().await,
        }
    }
}

impl Drop for ChannelSocket {
    fn drop(&mut self) {
        let mut channels = self.mux.channels.lock();
        // This node may have joined the network again already.
        if channels.get(&self.channel).is_some_and(|tx| tx.same_channel(&self.tx)) {
            channels.remove(&self.channel);
        }
    }
}
