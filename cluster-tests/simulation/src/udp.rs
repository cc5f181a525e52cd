//! Gossip's datagrams, which may be lost or overtake each other.

use std::{io, net::SocketAddr};

use async_trait::async_trait;
use gossip::{
    GOSSIP_PORT,
    wire::{ChitchatEnvelope, Serialiser, Wire},
};
use tokio::sync::{Mutex, mpsc};

use crate::net::{self, Event, Net};

/// Datagrams that a socket holds while its process does not read.
const BUFFER: usize = 512;

/// A datagram, and the host that has sent it.
pub type Datagram = (usize, Vec<u8>);

/// The address of a host's gossip.
pub fn addr(host: usize) -> SocketAddr {
    SocketAddr::new(net::addr(host).ip(), GOSSIP_PORT)
}

/// A host's socket for gossip.
pub struct Socket {
    net: Net,
    host: usize,
    arrived: Mutex<mpsc::Receiver<Datagram>>,
}

impl Socket {
    /// Binds the socket of `host`.
    pub fn bind(net: Net, host: usize) -> Self {
        let (tx, rx) = mpsc::channel(BUFFER);
        if let Some(place) = net.inner().places.get_mut(host) {
            place.udp = Some(tx);
        }
        Self { net, host, arrived: Mutex::new(rx) }
    }
}

impl Net {
    /// A datagram has crossed the network.
    pub(crate) fn datagram(&self, from: usize, to: usize, bytes: Vec<u8>) {
        let inner = self.inner();
        let socket = inner.places.get(to).and_then(|place| place.udp.as_ref());
        if socket.filter(|_| !inner.is_cut(from, to)).is_some_and(|s| s.try_send((from, bytes)).is_ok()) {
            inner.trace.count("datagrams delivered", 1);
        }
    }
}

#[async_trait]
impl Wire for Socket {
    fn local_addr(&self) -> SocketAddr {
        addr(self.host)
    }

    async fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<usize> {
        let (from, to) = (self.host, net::host(to));
        self.net.inner().send(from, to, Event::Datagram { from, to, bytes: datagram.to_vec() });
        Ok(datagram.len())
    }

    async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        let Some((from, bytes)) = self.arrived.lock().await.recv().await else {
            return std::future::pending().await;
        };
        buffer[..bytes.len()].copy_from_slice(&bytes);
        Ok((bytes.len(), addr(from)))
    }

    fn serialiser(&self) -> Box<dyn Serialiser> {
        Box::new(Tickets(self.net.clone()))
    }
}

/// chitchat serialises only into real sockets. So its messages stay in the network's memory, and their numbers travel.
struct Tickets(Net);

#[async_trait]
impl Serialiser for Tickets {
    async fn encode(&mut self, envelope: ChitchatEnvelope) -> Option<Vec<u8>> {
        let mut inner = self.0.inner();
        inner.envelopes.push(Some(envelope));
        Some((inner.envelopes.len() - 1).to_be_bytes().to_vec())
    }

    async fn decode(&mut self, bytes: &[u8]) -> Option<ChitchatEnvelope> {
        self.0.inner().envelopes.get_mut(usize::from_be_bytes(bytes.try_into().ok()?))?.take()
    }
}
