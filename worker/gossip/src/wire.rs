//! What gossip needs of the machine: a UDP socket, and chitchat's serialisation, which only works through sockets (`codec`). The
//! simulation brings its own.

use std::{
    io,
    net::{IpAddr, Ipv6Addr, SocketAddr},
};

use async_trait::async_trait;
pub use chitchat::ChitchatEnvelope;
use nix::sys::socket::{
    setsockopt,
    sockopt::{RcvBufForce, SndBufForce},
};
use tokio::net::UdpSocket;

use super::codec::Codec;

/// Room for a datagram to, or from, each of five thousand nodes. Memory is only taken while they wait.
const BUFFER: usize = 8 << 20;

/// Carries datagrams between nodes. They may be lost, or overtake each other.
#[async_trait]
pub trait Wire: Send + Sync {
    /// The local address.
    fn local_addr(&self) -> SocketAddr;
    /// Sends a datagram, and returns its length.
    async fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<usize>;
    /// Waits for a datagram, and returns its length and its sender.
    async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)>;
    /// A serialiser whose bytes the other nodes on this wire can read.
    fn serialiser(&self) -> Box<dyn Serialiser>;
}

/// Converts chitchat's messages to bytes and back.
#[async_trait]
pub trait Serialiser: Send + Sync {
    /// Serialises a message.
    async fn encode(&mut self, envelope: ChitchatEnvelope) -> Option<Vec<u8>>;
    /// Parses a message; none if the bytes are invalid.
    async fn decode(&mut self, bytes: &[u8]) -> Option<ChitchatEnvelope>;
}

/// The kernel's UDP.
pub struct Udp {
    socket: UdpSocket,
    local: SocketAddr,
}

impl Udp {
    /// Binds the socket. `0.0.0.0` includes IPv6 if the machine supports it.
    ///
    /// # Errors
    /// The address is in use, or not this machine's.
    pub fn bind(bind: SocketAddr) -> io::Result<Self> {
        let socket = match bind.ip() {
            IpAddr::V4(ip) if ip.is_unspecified() => {
                open(SocketAddr::from((Ipv6Addr::UNSPECIFIED, bind.port()))).or_else(|_| open(bind))
            }
            _ => open(bind),
        }?;
        Ok(Self { local: socket.local_addr()?, socket })
    }
}

fn open(addr: SocketAddr) -> io::Result<UdpSocket> {
    let domain = socket2::Domain::for_address(addr);
    let socket = socket2::Socket::new(domain, socket2::Type::DGRAM, Some(socket2::Protocol::UDP))?;
    if addr.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    // Without the privilege, net.core.rmem_max and wmem_max limit them.
    setsockopt(&socket, RcvBufForce, &BUFFER).or_else(|_| socket.set_recv_buffer_size(BUFFER))?;
    setsockopt(&socket, SndBufForce, &BUFFER).or_else(|_| socket.set_send_buffer_size(BUFFER))?;
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    UdpSocket::from_std(socket.into())
}

#[async_trait]
impl Wire for Udp {
    fn local_addr(&self) -> SocketAddr {
        self.local
    }

    async fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<usize> {
        let to = match (self.local, to) {
            (SocketAddr::V6(_), SocketAddr::V4(v4)) => {
                SocketAddr::from((v4.ip().to_ipv6_mapped(), v4.port()))
            }
            _ => to,
        };
        // Never waits: datagrams for dead machines stay in the buffer for seconds, and must not hold up answers to the living.
        socket2::SockRef::from(&self.socket).send_to(datagram, &to.into())
    }

    async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        let (n, from) = self.socket.recv_from(buffer).await?;
        Ok((n, SocketAddr::new(from.ip().to_canonical(), from.port())))
    }

    fn serialiser(&self) -> Box<dyn Serialiser> {
        Box::new(Codec::default())
    }
}
