//! Multiplexes encrypted channels over the one socket that a node has for gossip.

use std::{net::SocketAddr, panic::AssertUnwindSafe, sync::Arc, time::Instant};

use futures::FutureExt;
use parking_lot::Mutex;
use proto::model::NodeId;
use tokio::{
    sync::{mpsc, watch},
    task::JoinHandle,
};

use super::{
    RESTART,
    counts::{DatagramKind, GossipCounts},
    keyring::KeyRing,
    record::Generation,
    sealed::{Channel, DatagramOpener, Received, Sealer},
    wire::{Serialiser, Wire},
};

/// Messages that are buffered: an answer from each node of the largest cluster.
const QUEUE: usize = 8192;

/// Begins an announcement, which is not encrypted. No version of the encrypted datagrams is 0, so earlier releases drop it.
const ANNOUNCEMENT_PREFIX: &[u8] = b"\0rn summons\n";

/// Only the latest announcement is kept, since anybody can send them.
pub(super) type LastAnnouncement = watch::Sender<Vec<u8>>;

/// Who has sent a message.
#[derive(Debug)]
pub(super) struct Origin {
    pub(super) addr: SocketAddr,
    pub(super) node: NodeId,
    pub(super) generation: Generation,
}

#[derive(Debug)]
pub(super) struct Incoming {
    pub(super) origin: Origin,
    pub(super) channel: Channel,
    pub(super) bytes: Vec<u8>,
}

/// The socket and its channels. The receiving task ends with the last handle.
pub(super) struct Mux {
    socket: Arc<dyn Wire>,
    keys: watch::Receiver<KeyRing>,
    sealer: Mutex<Sealer>,
    pub(super) announcement: LastAnnouncement,
    pub(super) counts: Arc<GossipCounts>,
    /// Addresses on the other side of the swarm's WireGuard get nothing.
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
    ) -> (Arc<Self>, mpsc::Receiver<Incoming>) {
        let (incoming, receiver) = mpsc::channel(QUEUE);
        let announcement = LastAnnouncement::default();
        let reader = Reader {
            socket: socket.clone(),
            opener: DatagramOpener::new(node.clone()),
            keys: keys.clone(),
            incoming,
            announcement: announcement.clone(),
        };
        let mux = Self {
            socket,
            keys,
            sealer: Mutex::new(Sealer::new(node, generation)),
            announcement,
            counts: Arc::default(),
            only_side_of: Mutex::default(),
            _reader: ReaderTask(tokio::spawn(reader.run())),
        };
        (Arc::new(mux), receiver)
    }

    /// The local address, with the port that the kernel has chosen if none was given.
    pub(super) fn local_addr(&self) -> SocketAddr {
        self.socket.local_addr()
    }

    pub(super) fn serialiser(&self) -> Box<dyn Serialiser> {
        self.socket.serialiser()
    }

    /// The datagrams of a message.
    pub(super) fn seal(&self, channel: &Channel, message: &[u8]) -> Vec<Vec<u8>> {
        let keys = self.keys.borrow();
        self.sealer.lock().seal(&keys, channel, message)
    }

    /// Errors are ignored: what matters is repeated.
    pub(super) async fn send(&self, to: SocketAddr, channel: &Channel, kind: DatagramKind, message: &[u8]) {
        if self.only_side_of.lock().is_some_and(|own| !proto::model::VpnNumber::are_on_one_side(own, to.ip()))
        {
            return;
        }
        for datagram in self.seal(channel, message) {
            self.counts.add_datagram(kind);
            if let Err(error) = self.socket.send_to(&datagram, to).await {
                tracing::debug!(%error, %to, "cannot send a gossip datagram");
            }
        }
    }

    /// Sends an announcement. Errors are ignored, since it is repeated.
    pub(super) async fn announce(&self, to: SocketAddr, announcement: &[u8]) {
        if let Err(error) = self.socket.send_to(&[ANNOUNCEMENT_PREFIX, announcement].concat(), to).await {
            tracing::debug!(%error, %to, "cannot send an announcement");
        }
    }
}

struct Reader {
    // Dropped before `incoming`, whose end tells that the port is free.
    socket: Arc<dyn Wire>,
    opener: DatagramOpener,
    keys: watch::Receiver<KeyRing>,
    incoming: mpsc::Sender<Incoming>,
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
            if let Some(Received { node, generation, channel, message }) = received {
                let origin = Origin { addr: from, node, generation };
                // If the queue is full it is dropped, and the sender repeats it.
                let _ = self.incoming.try_send(Incoming { origin, channel, bytes: message });
            }
        }
    }
}
