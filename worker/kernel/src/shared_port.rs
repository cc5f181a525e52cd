//! Datagrams of our own on WireGuard's UDP port, by a raw socket. They pass the same firewalls and NAT mappings as its packets,
//! and WireGuard drops them because it does not know their first byte.

use std::{
    io::{self, IoSlice},
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    os::fd::AsRawFd,
};

use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrStorage, sendmsg};
use proto::model::Port;
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use super::IpFamily;

const UDP_HEADER_BYTES: usize = 8;
const UDP_CHECKSUM_OFFSET: libc::c_int = 6;
const MAX_PACKET_BYTES: usize = 512;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Datagram {
    pub remote: SocketAddr,
    /// NAT lets an answer in only from the address that was asked, of which a machine may have several.
    pub local: Option<Ipv4Addr>,
    pub payload: Vec<u8>,
}

pub struct SharedPort {
    socket: tokio::net::UdpSocket,
    port: Port,
}

impl SharedPort {
    /// Receives the datagrams to `port` that begin with `first_byte`.
    pub fn open(family: IpFamily, port: Port, first_byte: u8) -> io::Result<Self> {
        let domain = if family == IpFamily::V4 { Domain::IPV4 } else { Domain::IPV6 };
        let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(Protocol::UDP))?;
        socket.attach_filter(&filter(family, port, first_byte))?;
        if family == IpFamily::V6 {
            let (offset, len) = (UDP_CHECKSUM_OFFSET, size_of::<libc::c_int>() as libc::socklen_t);
            // SAFETY: the socket is open, and the pointer and the length describe `offset`, which outlives the call.
            let set = unsafe {
                libc::setsockopt(
                    socket.as_raw_fd(),
                    libc::IPPROTO_IPV6,
                    libc::IPV6_CHECKSUM,
                    (&raw const offset).cast(),
                    len,
                )
            };
            nix::errno::Errno::result(set)?;
        }
        Ok(Self { socket: tokio::net::UdpSocket::from_std(UdpSocket::from(socket))?, port })
    }

    /// Never waits. An error is the same to the caller as a loss on the way.
    pub fn send(&self, Datagram { remote, local, payload }: &Datagram) {
        let len = u16::try_from(UDP_HEADER_BYTES + payload.len()).unwrap_or_default();
        let header = [self.port, remote.port(), len, 0].map(u16::to_be_bytes);
        let source = local.map(|local| libc::in_pktinfo {
            ipi_ifindex: 0,
            ipi_spec_dst: libc::in_addr { s_addr: local.to_bits().to_be() },
            ipi_addr: libc::in_addr { s_addr: 0 },
        });
        let _ = sendmsg(
            self.socket.as_raw_fd(),
            &[IoSlice::new(header.as_flattened()), IoSlice::new(payload)],
            source.as_ref().map(ControlMessage::Ipv4PacketInfo).as_slice(),
            MsgFlags::empty(),
            Some(&SockaddrStorage::from(SocketAddr::new(remote.ip(), 0))),
        );
    }

    /// Cancel safe.
    pub async fn receive(&self) -> Datagram {
        let mut packet = [0; MAX_PACKET_BYTES];
        loop {
            if let Ok((len, from)) = self.socket.recv_from(&mut packet).await
                && let Some(datagram) = read(&packet[..len], from)
            {
                return datagram;
            }
        }
    }
}

/// A raw socket of IPv4 gets the IP header too, and one of IPv6 does not.
pub(super) fn read(packet: &[u8], from: SocketAddr) -> Option<Datagram> {
    let (local, udp) = match from {
        SocketAddr::V4(_) => (
            Some(Ipv4Addr::from(*packet.get(16..)?.first_chunk::<4>()?)),
            packet.get(4 * usize::from(packet.first()? & 0xf)..)?,
        ),
        SocketAddr::V6(_) => (None, packet),
    };
    let remote = SocketAddr::new(from.ip(), Port::from_be_bytes(*udp.first_chunk()?));
    Some(Datagram { remote, local, payload: udp.get(UDP_HEADER_BYTES..)?.to_vec() })
}

fn filter(family: IpFamily, port: Port, first_byte: u8) -> [SockFilter; 7] {
    use libc::{BPF_B, BPF_H, BPF_IMM, BPF_IND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET};

    let op = |code: u32, value: u32| SockFilter::new(code as u16, 0, 0, value);
    let skip_unless = |value: u32, skipped| SockFilter::new((BPF_JMP | BPF_JEQ) as u16, 0, skipped, value);
    let find_udp_header = if family == IpFamily::V4 { BPF_B | BPF_MSH } else { BPF_IMM };
    [
        op(BPF_LDX | find_udp_header, 0),
        op(BPF_LD | BPF_H | BPF_IND, 2),
        skip_unless(port.into(), 3),
        op(BPF_LD | BPF_B | BPF_IND, UDP_HEADER_BYTES as u32),
        skip_unless(first_byte.into(), 1),
        op(BPF_RET, u32::MAX),
        op(BPF_RET, 0),
    ]
}
