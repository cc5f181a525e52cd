//! chitchat's sockets: one encrypted channel for each instance.

use std::{collections::HashMap, net::SocketAddr, sync::Arc};

use anyhow::Error as AnyError;
use async_trait::async_trait;
use chitchat::{
    ChitchatEnvelope,
    transport::{RecvOutcome, SendOutcome, Socket, Transport},
};
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, mpsc};

use crate::{
    DatagramKind,
    sealed::Channel,
    transport::{Incoming, Mux},
    wire::Serialiser,
};

/// Messages buffered per instance. When full, they are dropped, which gossip tolerates.
const QUEUE: usize = 256;

pub(super) struct Channels {
    mux: Arc<Mux>,
    serialiser: AsyncMutex<Box<dyn Serialiser>>,
    receivers: Mutex<HashMap<Channel, mpsc::Sender<RecvOutcome>>>,
}

impl Channels {
    pub(super) fn new(mux: Arc<Mux>) -> Arc<Self> {
        Arc::new(Self { serialiser: AsyncMutex::new(mux.serialiser()), mux, receivers: Mutex::default() })
    }

    pub(super) fn transport(self: &Arc<Self>, channel: Channel) -> impl Transport {
        ChannelTransport { channels: self.clone(), channel }
    }

    pub(super) async fn deliver(&self, incoming: &Incoming) {
        // Without a receiver, it is for a network that this node is not on.
        let Some(target) = self.receivers.lock().get(&incoming.channel).cloned() else { return };
        if let Some(envelope) = self.serialiser.lock().await.decode(&incoming.bytes).await {
            let (from_addr, num_bytes_received) = (incoming.origin.addr, incoming.bytes.len());
            let _ = target.try_send(RecvOutcome { from_addr, envelope, num_bytes_received });
        }
    }
}

struct ChannelTransport {
    channels: Arc<Channels>,
    channel: Channel,
}

#[async_trait]
impl Transport for ChannelTransport {
    async fn open(&self, _: SocketAddr) -> Result<Box<dyn Socket>, AnyError> {
        let (tx, rx) = mpsc::channel(QUEUE);
        self.channels.receivers.lock().insert(self.channel.clone(), tx.clone());
        Ok(Box::new(ChannelSocket { channels: self.channels.clone(), channel: self.channel.clone(), tx, rx }))
    }
}

struct ChannelSocket {
    channels: Arc<Channels>,
    channel: Channel,
    tx: mpsc::Sender<RecvOutcome>,
    rx: mpsc::Receiver<RecvOutcome>,
}

#[async_trait]
impl Socket for ChannelSocket {
    fn local_addr(&self) -> Result<SocketAddr, AnyError> {
        Ok(self.channels.mux.local_addr())
    }

    async fn send(&mut self, to: SocketAddr, envelope: ChitchatEnvelope) -> Result<SendOutcome, AnyError> {
        let bytes = self.channels.serialiser.lock().await.encode(envelope).await;
        if let Some(bytes) = &bytes {
            self.channels.mux.send(to, &self.channel, DatagramKind::Background, bytes).await;
        }
        // Never an error, because that would end chitchat's task for good.
        Ok(SendOutcome { num_bytes_sent: bytes.map_or(0, |bytes| bytes.len()) })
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
        let mut receivers = self.channels.receivers.lock();
        // This node may have joined the network again already.
        if receivers.get(&self.channel).is_some_and(|tx| tx.same_channel(&self.tx)) {
            receivers.remove(&self.channel);
        }
    }
}
