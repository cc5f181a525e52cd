//! Packets that belong to a connection but are far outside of its window, as after a fault on the way. Connection tracking
//! rejects them, so they are not translated.

use std::net::{IpAddr, SocketAddr, TcpStream};

use anyhow::{Context, Result};
use nix::{
    getsockopt_impl,
    libc::{self, c_int},
    setsockopt_impl, sockopt_impl,
    sys::socket::{GetSockOpt, SetSockOpt},
};
use socket2::{Domain, Protocol, Socket, Type};

sockopt_impl!(
    /// Stops and resumes the connection.
    Repair,
    SetOnly,
    libc::IPPROTO_TCP,
    libc::TCP_REPAIR,
    c_int
);
sockopt_impl!(
    /// Selects a queue.
    RepairQueue,
    SetOnly,
    libc::IPPROTO_TCP,
    libc::TCP_REPAIR_QUEUE,
    c_int
);
sockopt_impl!(
    /// The next sequence number of that queue.
    QueueSeq,
    GetOnly,
    libc::IPPROTO_TCP,
    libc::TCP_QUEUE_SEQ,
    u32
);

/// `linux/tcp.h`, like [`SEND_QUEUE`].
const RECV_QUEUE: c_int = 1;
const SEND_QUEUE: c_int = 2;
/// Farther ahead than the largest window.
const FAR: u32 = 1 << 30;
const ACK: u8 = 0x10;

/// Sends such a packet to the connection's peer, from the calling thread's namespace. Needs root.
pub fn send(connection: &TcpStream) -> Result<()> {
    Repair.set(connection, &1).context("TCP_REPAIR")?;
    let next = |queue| RepairQueue.set(connection, &queue).and_then(|()| QueueSeq.get(connection));
    let (received, sent) = (next(RECV_QUEUE), next(SEND_QUEUE));
    Repair.set(connection, &0).context("TCP_REPAIR")?;
    let (received, sent) = (received?, sent?);

    let (from, to) = (connection.local_addr()?, connection.peer_addr()?);
    let mut packet = [from.port().to_be_bytes(), to.port().to_be_bytes()].concat();
    packet.extend(sent.wrapping_add(FAR).to_be_bytes());
    packet.extend(received.to_be_bytes());
    // Header of five words, acknowledgement, a window; then checksum, no urgent data, and one byte.
    packet.extend([5 << 4, ACK, 1, 0, 0, 0, 0, 0, b'x']);
    let sum = checksum(from.ip(), to.ip(), &packet)?;
    packet[16..18].copy_from_slice(&sum.to_be_bytes());

    let socket = Socket::new(Domain::for_address(to), Type::RAW, Some(Protocol::TCP))?;
    socket.bind(&SocketAddr::new(from.ip(), 0).into())?;
    socket.send_to(&packet, &SocketAddr::new(to.ip(), 0).into())?;
    Ok(())
}

/// The checksum of a TCP segment whose own field for it is zero (RFC 9293, section 3.1).
fn checksum(from: IpAddr, to: IpAddr, segment: &[u8]) -> Result<u16> {
    let octets = |addr: IpAddr| match addr {
        IpAddr::V4(addr) => addr.octets().to_vec(),
        IpAddr::V6(addr) => addr.octets().to_vec(),
    };
    let length = u16::try_from(segment.len())?.to_be_bytes();
    let all = [octets(from), octets(to), vec![0, 6], length.to_vec(), segment.to_vec()].concat();
    let word = |pair: &[u8]| u32::from(pair[0]) << 8 | u32::from(pair.get(1).copied().unwrap_or_default());
    let mut sum: u32 = all.chunks(2).map(word).sum();
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    Ok(!u16::try_from(sum)?)
}
