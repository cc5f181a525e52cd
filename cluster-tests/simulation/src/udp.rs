//! Datagrams, which may be lost or overtake each other.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use async_trait::async_trait;
use chitchat::{ChitchatEnvelope, ChitchatMessage, Serializable};
use gossip::wire::{Serialiser, Wire};
use proto::model::Port;
use tokio::sync::{Mutex, mpsc};

use crate::{
    net::{Event, Net},
    site::Arrival,
};

/// Datagrams that a socket holds while its process does not read.
const BUFFER: usize = 512;
/// Of each member in a compressed digest of chitchat, and of its largest message.
const MEMBER_BYTES: usize = 35;
const MESSAGE_BYTES: usize = 65_507;

/// A datagram with its source.
pub type Datagram = (SocketAddr, Vec<u8>);

/// A host's socket for gossip.
pub struct Socket {
    net: Net,
    host: usize,
    addr: SocketAddr,
    arrived: Mutex<mpsc::Receiver<Datagram>>,
}

impl Socket {
    pub fn bind(net: Net, host: usize, addr: SocketAddr) -> Self {
        Self { arrived: Mutex::new(net.bind(host, addr.port())), net, host, addr }
    }
}

impl Net {
    pub fn bind(&self, host: usize, port: Port) -> mpsc::Receiver<Datagram> {
        let (tx, rx) = mpsc::channel(BUFFER);
        self.inner().hosts[host].udp.insert(port, tx);
        rx
    }

    pub fn send_datagram(&self, from: usize, port: Port, to: SocketAddr, bytes: Vec<u8>) {
        let mut inner = self.inner();
        if let Some(Arrival { host, source }) = inner.carry(from, port, to) {
            let addr = inner.hosts[host].place.addr.into();
            // Whatever NAT has made of the destination port, each protocol has the same one on all hosts.
            inner.send(from, host, Event::Datagram { to: host, addr, port, source, bytes });
        }
    }

    /// A datagram has crossed the network. A kernel drops it if it has lost the address meanwhile.
    pub(crate) fn datagram(&self, to: usize, addr: IpAddr, port: Port, datagram: Datagram) {
        let inner = self.inner();
        if inner.hosts[to].place.addr != addr {
            return;
        }
        if inner.hosts[to].udp.get(&port).is_some_and(|socket| socket.try_send(datagram).is_ok()) {
            inner.trace.count("datagrams delivered", 1);
        }
    }
}

#[async_trait]
impl Wire for Socket {
    fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    async fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<usize> {
        self.net.send_datagram(self.host, self.addr.port(), to, datagram.to_vec());
        Ok(datagram.len())
    }

    async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        let Some((from, bytes)) = self.arrived.lock().await.recv().await else {
            return std::future::pending().await;
        };
        buffer[..bytes.len()].copy_from_slice(&bytes);
        Ok((bytes.len(), from))
    }

    fn serialiser(&self) -> Box<dyn Serialiser> {
        Box::new(Tickets(self.net.clone()))
    }
}

/// chitchat serialises only into real sockets. So its messages stay in the network's memory, and their numbers travel,
/// padded to about the real size.
struct Tickets(Net);

#[async_trait]
impl Serialiser for Tickets {
    async fn encode(&mut self, envelope: ChitchatEnvelope) -> Option<Vec<u8>> {
        let (mut inner, size) = (self.0.inner(), size_of_message(&envelope));
        let mut ticket = inner.envelopes.len().to_be_bytes().to_vec();
        ticket.resize(size.max(ticket.len()), 0);
        inner.envelopes.push(Some(envelope));
        Some(ticket)
    }

    async fn decode(&mut self, bytes: &[u8]) -> Option<ChitchatEnvelope> {
        self.0.inner().envelopes.get_mut(usize::from_be_bytes(*bytes.first_chunk()?))?.take()
    }
}

fn size_of_message(envelope: &ChitchatEnvelope) -> usize {
    // A digest shows its members only to `Debug`.
    let of_digest =
        |digest: &dyn std::fmt::Debug| format!("{digest:?}").matches("NodeDigest").count() * MEMBER_BYTES;
    let size = match &envelope.message {
        ChitchatMessage::Syn { digest, .. } => of_digest(digest),
        ChitchatMessage::SynAck { digest, delta } => of_digest(digest) + delta.serialized_len(),
        ChitchatMessage::Ack { delta } => delta.serialized_len(),
        ChitchatMessage::BadCluster => 0,
    };
    size.min(MESSAGE_BYTES)
}
