//! Asks who has an address, and announces one: by ARP (RFC 826, RFC 5227) and by IPv6's neighbour discovery (RFC 4861).

use std::{
    io::{self, Read},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::AsRawFd,
};

use proto::model::Mac;
use socket2::{Domain, SockFilter, Socket, Type};

use super::lease::Interface;

const ARP: u16 = 0x0806;
const IPV6: u16 = 0x86dd;
const ARP_REQUEST: u8 = 1;
const ARP_REPLY: u8 = 2;
const ICMPV6: u8 = 58;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);

const SOURCE_MAC_OFFSET: usize = 6;
const ETHER_TYPE_OFFSET: usize = 12;
const ARP_SENDER_OFFSET: usize = 28;
const ARP_TARGET_MAC_OFFSET: usize = 32;
const ARP_TARGET_OFFSET: usize = 38;
const NEXT_HEADER_OFFSET: usize = 20;
const ICMP_TYPE_OFFSET: usize = 54;
const TARGET_OFFSET: usize = 62;
const NONCE_OFFSET: usize = 88;
const BID_MARK: [u8; 2] = *b"rn";
/// What is kept of a frame.
const SNAP_BYTES: usize = 96;
/// A LAN that never falls silent must not keep the reader for ever.
const MAX_FRAMES_PER_READ: usize = 4096;

/// A frame from a neighbour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heard {
    pub from: Mac,
    /// The address that it says it has.
    pub addr: Option<IpAddr>,
    pub bid: Option<Bid>,
}

/// Another node wants an address that somebody has. It travels in a field of its probe that other machines ignore: ARP's
/// target MAC, or the nonce of a solicitation (RFC 3971).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bid {
    pub addr: IpAddr,
    pub fitness: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Message {
    /// Asks a neighbour for its MAC, as the kernel would.
    Solicit(IpAddr),
    /// Asks whether anybody has an address. Routers with proxy ARP do not answer this form.
    Probe(IpAddr),
    /// The same, with a word for the one that has it.
    Bid(Bid),
    /// Tells all neighbours that this interface has an address.
    Announce(IpAddr),
}

/// A socket on one interface, for the family of its address. It never blocks.
#[derive(Debug)]
pub struct NeighbourSocket {
    socket: Socket,
    interface: Interface,
}

impl NeighbourSocket {
    pub fn open(interface: &Interface) -> io::Result<Self> {
        let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), None)?;
        if interface.addr.is_ipv6() {
            socket.attach_filter(&discovery_filter())?;
        }
        let at = libc::sockaddr_ll {
            sll_family: libc::AF_PACKET as u16,
            sll_protocol: if interface.addr.is_ipv4() { ARP } else { IPV6 }.to_be(),
            sll_ifindex: interface.index.cast_signed(),
            sll_hatype: 0,
            sll_pkttype: 0,
            sll_halen: 0,
            sll_addr: [0; 8],
        };
        // SAFETY: the socket is open, and the pointer and the length describe `at`, which outlives the call.
        let bound = unsafe {
            libc::bind(socket.as_raw_fd(), (&raw const at).cast(), size_of_val(&at) as libc::socklen_t)
        };
        nix::errno::Errno::result(bound)?;
        Ok(Self { socket, interface: interface.clone() })
    }

    pub fn send(&self, message: Message) {
        for frame in frames(&self.interface, message) {
            // The LAN may lose it too, so everything is sent several times.
            let _ = self.socket.send(&frame);
        }
    }

    /// What has arrived since the last call.
    pub fn receive(&self) -> Vec<Heard> {
        let mut frame = [0; SNAP_BYTES];
        let frames =
            std::iter::from_fn(|| (&self.socket).read(&mut frame).ok().map(|len| read(&frame[..len])));
        frames.take(MAX_FRAMES_PER_READ).flatten().filter(|heard| heard.from != self.interface.mac).collect()
    }
}

fn frames(&Interface { mac, addr: own, .. }: &Interface, message: Message) -> Vec<Vec<u8>> {
    let (addr, mark) = match message {
        Message::Solicit(addr) | Message::Probe(addr) | Message::Announce(addr) => (addr, None),
        Message::Bid(Bid { addr, fitness }) => {
            let ([r, n], [a, b, c, d]) = (BID_MARK, fitness.to_be_bytes());
            (addr, Some([r, n, a, b, c, d]))
        }
    };
    match (message, own, addr) {
        // Some neighbours heed only one of the two.
        (Message::Announce(_), _, IpAddr::V4(addr)) => {
            vec![arp(mac, ARP_REQUEST, addr, addr, [0; 6]), arp(mac, ARP_REPLY, addr, addr, mac.0)]
        }
        (Message::Announce(_), _, IpAddr::V6(addr)) => vec![discovery(mac, ADVERTISEMENT, addr, addr, None)],
        (Message::Solicit(_), IpAddr::V4(own), IpAddr::V4(addr)) => {
            vec![arp(mac, ARP_REQUEST, own, addr, [0; 6])]
        }
        (_, IpAddr::V4(_), IpAddr::V4(addr)) => {
            vec![arp(mac, ARP_REQUEST, Ipv4Addr::UNSPECIFIED, addr, mark.unwrap_or_default())]
        }
        (_, IpAddr::V6(own), IpAddr::V6(addr)) => vec![discovery(mac, SOLICITATION, own, addr, mark)],
        _ => Vec::new(),
    }
}

/// Keeps all other IPv6 out of the socket.
fn discovery_filter() -> [SockFilter; 7] {
    use libc::{BPF_ABS, BPF_B, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET};

    let load = |offset: usize| SockFilter::new((BPF_LD | BPF_B | BPF_ABS) as u16, 0, 0, offset as u32);
    let skip = |value: u8, if_equal, otherwise| {
        SockFilter::new((BPF_JMP | BPF_JEQ) as u16, if_equal, otherwise, value.into())
    };
    let keep = |bytes: usize| SockFilter::new(BPF_RET as u16, 0, 0, bytes as u32);
    [
        load(NEXT_HEADER_OFFSET),
        skip(ICMPV6, 0, 4),
        load(ICMP_TYPE_OFFSET),
        skip(SOLICITATION, 1, 0),
        skip(ADVERTISEMENT, 0, 1),
        keep(SNAP_BYTES),
        keep(0),
    ]
}

fn arp(Mac(mac): Mac, operation: u8, sender: Ipv4Addr, target: Ipv4Addr, target_mac: [u8; 6]) -> Vec<u8> {
    let ethernet_and_ipv4 = [0, 1, 8, 0, 6, 4];
    [
        &[0xff; 6][..],
        &mac,
        &ARP.to_be_bytes(),
        &ethernet_and_ipv4,
        &[0, operation],
        &mac,
        &sender.octets(),
        &target_mac,
        &target.octets(),
    ]
    .concat()
}

fn discovery(Mac(mac): Mac, kind: u8, from: Ipv6Addr, target: Ipv6Addr, nonce: Option<[u8; 6]>) -> Vec<u8> {
    const OVERRIDE: u8 = 0x20;
    const SOURCE_MAC: u8 = 1;
    const TARGET_MAC: u8 = 2;
    const NONCE: u8 = 14;

    let (to, flags, option) = match kind {
        SOLICITATION => (SOLICITED_NODES | Ipv6Addr::from(target.to_bits() & 0xff_ffff), 0, SOURCE_MAC),
        _ => (ALL_NODES, OVERRIDE, TARGET_MAC),
    };
    let ends = [from.octets(), to.octets()].concat();
    let mut message = [&[kind, 0, 0, 0, flags, 0, 0, 0][..], &target.octets(), &[option, 1], &mac].concat();
    message.extend(nonce.into_iter().flat_map(|nonce| [NONCE, 1].into_iter().chain(nonce)));
    let length = message.len() as u8;
    let sum = checksum(&[&ends[..], &[0, length, 0, ICMPV6], &message].concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    let header = [0x60, 0, 0, 0, 0, length, ICMPV6, u8::MAX];
    [&[0x33, 0x33][..], &to.octets()[12..], &mac, &IPV6.to_be_bytes(), &header, &ends, &message].concat()
}

/// The Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.as_chunks().0.iter().map(|word| u16::from_be_bytes(*word));
    !words.fold(0, |sum: u16, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    })
}

pub(super) fn read(frame: &[u8]) -> Option<Heard> {
    fn field<const N: usize>(frame: &[u8], offset: usize) -> Option<[u8; N]> {
        frame.get(offset..)?.first_chunk().copied()
    }
    let bid = |offset, addr: Option<IpAddr>| {
        let [r, n, fitness @ ..] = field::<6>(frame, offset)?;
        ([r, n] == BID_MARK).then_some(Bid { addr: addr?, fitness: u32::from_be_bytes(fitness) })
    };
    let mut heard = Heard { from: Mac(field(frame, SOURCE_MAC_OFFSET)?), addr: None, bid: None };
    if u16::from_be_bytes(field(frame, ETHER_TYPE_OFFSET)?) == ARP {
        let sender = Ipv4Addr::from(field::<4>(frame, ARP_SENDER_OFFSET)?);
        heard.addr = Some(sender.into());
        let target = field::<4>(frame, ARP_TARGET_OFFSET).filter(|_| sender.is_unspecified());
        heard.bid = bid(ARP_TARGET_MAC_OFFSET, target.map(IpAddr::from));
    } else if field(frame, ICMP_TYPE_OFFSET)? == [ADVERTISEMENT] {
        heard.addr = Some(field::<16>(frame, TARGET_OFFSET)?.into());
    } else {
        heard.bid = bid(NONCE_OFFSET, field::<16>(frame, TARGET_OFFSET).map(IpAddr::from));
    }
    Some(heard)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn bid_is_read_from_its_probe_and_from_nothing_else() {
        for (own, addr) in [("192.0.2.1", "192.0.2.80"), ("2001:db8::1", "2001:db8::80")] {
            let interface =
                Interface { name: "eth0".into(), index: 2, mac: Mac(*b"rn1234"), addr: own.parse().unwrap() };
            let bid = Bid { addr: addr.parse().unwrap(), fitness: 0x0102_0304 };
            let bids = |message| {
                Vec::from_iter(frames(&interface, message).iter().filter_map(|frame| read(frame)?.bid))
            };
            assert_eq!(bids(Message::Bid(bid)), [bid]);
            for other in [Message::Solicit, Message::Probe, Message::Announce] {
                assert_eq!(bids(other(bid.addr)), []);
            }
        }
    }
}
