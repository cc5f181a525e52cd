//! Follows packets through the host's firewalls, as `nft monitor trace` does.
//!
//! A table marks the datagrams before any other chain sees them, and has another chain behind all others. It is owned by a
//! socket, so it cannot stay behind.

use std::{
    collections::{BTreeSet, HashMap},
    io,
    net::{IpAddr, SocketAddr},
};

use nix::sys::socket::{setsockopt, sockopt};
use proto::model::{Port, Protocol};

use super::{
    Family, KernelError,
    error::Cause,
    netlink::{
        abi::*,
        socket::{Socket, nfgen, read_queued},
        wire::{Message, addr, be32, messages, text, value_of},
    },
    nft,
};

/// Events wait here until the trace ends; later ones are lost.
const RECEIVE_BUFFER: usize = 4 << 20;
/// Our chains with their hooks and priorities. Those that come first mark.
const CHAINS: [(&str, i32, i32, Stage); 5] = [
    ("ingress", NF_INET_INGRESS, i32::MIN, Stage::Arrived),
    ("prerouting", libc::NF_INET_PRE_ROUTING, i32::MIN, Stage::Arrived),
    ("input", libc::NF_INET_LOCAL_IN, i32::MAX, Stage::Delivered),
    ("output", libc::NF_INET_LOCAL_OUT, i32::MIN, Stage::Sent),
    ("postrouting", libc::NF_INET_POST_ROUTING, i32::MAX, Stage::Left),
];

/// How far a datagram has come.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// From the network to the firewalls.
    Arrived,
    /// Through them, to this machine's sockets.
    Delivered,
    /// From a socket to the firewalls.
    Sent,
    /// Through them, to a device.
    Left,
    /// To this family, table and chain, which has dropped it.
    Dropped(Family, String, String),
    /// This chain has given it the destination that it has now.
    Translated(Family, String, String),
}

/// What the headers say.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Datagram {
    pub from: IpAddr,
    pub from_port: Port,
    pub to: SocketAddr,
    /// With UDP's header.
    pub length: u16,
}

/// Which datagrams to follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Selector {
    pub protocol: Protocol,
    pub port: Port,
    /// The port is that of the source, not of the destination.
    pub is_source: bool,
    /// Only those of this length, with UDP's header.
    pub length: Option<u16>,
    /// Only those that begin with these bytes.
    pub prefix: Option<[u8; 8]>,
}

impl Selector {
    pub fn udp_to(port: Port) -> Self {
        Self { protocol: Protocol::Udp, port, is_source: false, length: None, prefix: None }
    }

    /// Both directions of the connections that have this port at one end.
    pub fn tcp_with(port: Port) -> [Self; 2] {
        [true, false].map(|is_source| Self { protocol: Protocol::Tcp, is_source, ..Self::udp_to(port) })
    }
}

/// A running trace in the namespace in which it was begun.
#[derive(Debug)]
pub struct PacketTrace {
    table: String,
    owner: Socket,
    events: netlink_sys::Socket,
}

impl PacketTrace {
    /// Begins. `table` is a free name. On `device`, datagrams are seen before chains of the family `netdev` too.
    pub fn begin(table: String, device: Option<&str>, selectors: &[Selector]) -> Result<Self, KernelError> {
        let begin = || -> Result<Self, Cause> {
            let events = subscribe().map_err(Cause::system("subscribe to traces"))?;
            let mut owner =
                Socket::open(libc::NETLINK_NETFILTER).map_err(Cause::system("open a netlink socket"))?;
            let mut all = vec![nft::owned_table(Family::Inet, &table)];
            for (name, hook, priority, _) in CHAINS {
                let device = device.filter(|_| hook == NF_INET_INGRESS);
                if hook == NF_INET_INGRESS && device.is_none() {
                    continue;
                }
                all.push(chain(&table, name, (hook, priority), device));
                all.extend(selectors.iter().filter(|_| priority < 0).map(|s| marking(&table, name, s)));
            }
            owner.transaction(all)?;
            Ok(Self { table, owner, events })
        };
        begin().map_err(|cause| cause.of("nft monitor trace"))
    }

    /// Ends, and returns what was seen. That includes datagrams which others have traced meanwhile.
    pub fn end(self) -> BTreeSet<(Datagram, Stage)> {
        drop(self.owner);
        let _ = self.events.drop_membership(NFNLGRP_NFTRACE);
        let (mut seen, mut room) = (Sightings::default(), Vec::with_capacity(64 << 10));
        loop {
            match read_queued(&self.events, &mut room) {
                Ok(()) => messages(&room).for_each(|m| _ = seen.read(&self.table, m.payload)),
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => {}
                Err(_) => return seen.all,
            }
        }
    }
}

fn subscribe() -> io::Result<netlink_sys::Socket> {
    let socket = netlink_sys::Socket::new(libc::NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    let _ = setsockopt(&socket, sockopt::RcvBufForce, &RECEIVE_BUFFER);
    socket.add_membership(NFNLGRP_NFTRACE)?;
    Ok(socket)
}

fn chain(table: &str, name: &str, (hook, priority): (i32, i32), device: Option<&str>) -> Message {
    let mut m = Message::new(NFT_MSG_NEWCHAIN, NLM_F_CREATE, &nfgen(Family::Inet.number(), 0));
    m.text(NFTA_CHAIN_TABLE, table).text(NFTA_CHAIN_NAME, name).text(NFTA_CHAIN_TYPE, "filter");
    m.nest(NFTA_CHAIN_HOOK | NLA_F_NESTED, |m| {
        m.be32(NFTA_HOOK_HOOKNUM, hook as u32).be32(NFTA_HOOK_PRIORITY, priority as u32);
        if let Some(device) = device {
            m.text(NFTA_HOOK_DEV, device);
        }
    });
    m
}

/// `udp dport PORT udp length LENGTH @th,64,64 PREFIX meta nftrace set 1`. Written here because only its owner can fill an owned
/// table.
fn marking(table: &str, chain: &str, selector: &Selector) -> Message {
    const REGISTER: i32 = libc::NFT_REG_1;
    let mut m = Message::new(NFT_MSG_NEWRULE, NLM_F_CREATE, &nfgen(Family::Inet.number(), 0));
    m.text(NFTA_RULE_TABLE, table).text(NFTA_RULE_CHAIN, chain);
    m.nest(NFTA_RULE_EXPRESSIONS | NLA_F_NESTED, |m| {
        let equals =
            |m: &mut Message, value: &[u8]| expression(m, "cmp", 1, &[REGISTER, libc::NFT_CMP_EQ], value);
        expression(m, "meta", 1, &[REGISTER, libc::NFT_META_L4PROTO], &[]);
        let protocol = if selector.protocol == Protocol::Tcp { libc::IPPROTO_TCP } else { libc::IPPROTO_UDP };
        equals(m, &[protocol as u8]);
        let mut field = |offset: i32, value: &[u8]| {
            let load = [REGISTER, libc::NFT_PAYLOAD_TRANSPORT_HEADER, offset, value.len() as i32];
            expression(m, "payload", 1, &load, &[]);
            equals(m, value);
        };
        field(if selector.is_source { 0 } else { 2 }, &selector.port.to_be_bytes());
        selector.length.inspect(|length| field(4, &length.to_be_bytes()));
        selector.prefix.inspect(|prefix| field(8, prefix));
        expression(m, "immediate", 1, &[REGISTER], &[1]);
        expression(m, "meta", 2, &[libc::NFT_META_NFTRACE, REGISTER], &[]);
    });
    m
}

/// An expression whose attributes, numbered from `first` on, are these numbers and then a value, if any.
fn expression(list: &mut Message, name: &str, first: u16, numbers: &[i32], value: &[u8]) {
    list.nest(NFTA_LIST_ELEM | NLA_F_NESTED, |m| {
        m.text(NFTA_EXPR_NAME, name).nest(NFTA_EXPR_DATA | NLA_F_NESTED, |m| {
            let mut kind = first;
            for number in numbers {
                m.be32(kind, *number as u32);
                kind += 1;
            }
            if !value.is_empty() {
                m.nest(kind | NLA_F_NESTED, |m| _ = m.bytes(NFTA_DATA_VALUE, value));
            }
        });
    });
}

/// Collects events. Only the first of a packet in each chain has its headers.
#[derive(Default)]
pub(super) struct Sightings {
    by_id: HashMap<u32, Option<Datagram>>,
    /// For each source: its last destination, and the chain that has seen that.
    last: HashMap<(IpAddr, Port), (SocketAddr, Stage)>,
    all: BTreeSet<(Datagram, Stage)>,
}

impl Sightings {
    pub(super) fn read(&mut self, own_table: &str, event: &[u8]) -> Option<()> {
        let (family, attributes) = (Family::from_number(*event.first()?)?, event.get(4..)?);
        let value = |kind| value_of(attributes, kind);
        let (id, ip) = (be32(value(NFTA_TRACE_ID)), value(NFTA_TRACE_NETWORK_HEADER));
        if !ip.is_empty() {
            self.by_id.insert(id, datagram(ip, value(NFTA_TRACE_TRANSPORT_HEADER)));
        }
        let (table, chain) = (text(value(NFTA_TRACE_TABLE)), text(value(NFTA_TRACE_CHAIN)));
        let packet = (*self.by_id.get(&id)?)?;
        // A chain only decides on a translation. The next one sees the new destination.
        let here = (packet.to, Stage::Translated(family, table.clone(), chain.clone()));
        if let Some((before, stage)) = self.last.insert((packet.from, packet.from_port), here)
            && before != packet.to
            && !(table == own_table && ["ingress", "prerouting", "output"].contains(&chain.as_str()))
        {
            self.all.insert((packet, stage));
        }
        let verdicts = [value_of(value(NFTA_TRACE_VERDICT), NFTA_VERDICT_CODE), value(NFTA_TRACE_POLICY)];
        // The upper bytes of a drop may hold an error number.
        let stage = if verdicts.iter().any(|code| code.last() == Some(&(NFT_DROP as u8))) {
            Stage::Dropped(family, table, chain)
        } else {
            CHAINS.into_iter().find(|(name, ..)| table == own_table && chain == *name)?.3
        };
        self.all.insert((packet, stage));
        Some(())
    }
}

fn datagram(ip: &[u8], udp: &[u8]) -> Option<Datagram> {
    let (from, to) = if ip.first()? >> 4 == 4 { (12..16, 16..20) } else { (8..24, 24..40) };
    let number = |at: usize| Some(u16::from_be_bytes(*udp.get(at..)?.first_chunk()?));
    let to = SocketAddr::new(addr(ip.get(to)?)?, number(2)?);
    Some(Datagram { from: addr(ip.get(from)?)?, from_port: number(0)?, to, length: number(4)? })
}
