//! Connection tracking: deletes entries, so that the connection's next packet goes through NAT again.

use std::{
    collections::{BTreeSet, HashSet},
    net::{IpAddr, SocketAddr},
};

use proto::model::policy::Clients;

use super::{
    error::{Cause, unless},
    linux::Namespace,
    netlink::{
        abi::*,
        wire::{Message, addr, attrs, be32},
    },
    routing,
    step::{ConntrackFilter, IpFamily},
};

/// With more filters, all connections are listed and matched here, because the kernel searches its whole table for each
/// request, which takes milliseconds.
const MOST_REQUESTS: usize = 4;

/// One direction of a connection; only the fields that a filter can name.
#[derive(Default)]
struct Tuple {
    src: Option<IpAddr>,
    dst: Option<IpAddr>,
    proto: Option<u8>,
    sport: Option<u16>,
    dport: Option<u16>,
}

impl Tuple {
    fn read(tuple: &[u8]) -> Self {
        let mut read = Self::default();
        for (part, inner) in attrs(tuple, 0) {
            for (kind, value) in attrs(inner, 0) {
                match (part, kind) {
                    (CTA_TUPLE_IP, CTA_IP_V4_SRC | CTA_IP_V6_SRC) => read.src = addr(value),
                    (CTA_TUPLE_IP, CTA_IP_V4_DST | CTA_IP_V6_DST) => read.dst = addr(value),
                    (CTA_TUPLE_PROTO, CTA_PROTO_NUM) => read.proto = value.first().copied(),
                    (CTA_TUPLE_PROTO, CTA_PROTO_SRC_PORT) => {
                        read.sport = value.try_into().ok().map(u16::from_be_bytes);
                    }
                    (CTA_TUPLE_PROTO, CTA_PROTO_DST_PORT) => {
                        read.dport = value.try_into().ok().map(u16::from_be_bytes);
                    }
                    _ => {}
                }
            }
        }
        read
    }
}

/// For the fuzzer: parses any input as a connection.
#[cfg(any(test, fuzzing))]
pub(super) fn read_any(payload: &[u8]) {
    let filter = ConntrackFilter::family(IpFamily::V4);
    let _ = matching(payload, &[&filter], &HashSet::new());
    let _ = udp_backend(payload);
    let _ = open_connection(payload);
}

/// Deletes all connections that match one of the filters.
pub(super) fn flush(ns: &Namespace, filters: &[ConntrackFilter]) -> Result<(), Cause> {
    if is_empty(ns)? {
        return Ok(());
    }
    let mut to_list = Vec::new();
    for filter in filters {
        if filters.len() > MOST_REQUESTS || !flush_by_kernel(ns, filter)? {
            to_list.push(filter);
        }
    }
    if to_list.is_empty() { Ok(()) } else { Listed::read(ns, &to_list)?.delete() }
}

/// The destinations of UDP flows after their translation.
pub(super) fn udp_backends(ns: &Namespace) -> Result<BTreeSet<IpAddr>, Cause> {
    if is_empty(ns)? {
        return Ok(BTreeSet::new());
    }
    let all = Message::new(IPCTNL_MSG_CT_GET, 0, &[0; 4]);
    Ok(ns.netfilter().dump(all, |m| Ok(udp_backend(m.payload)))?.into_iter().collect())
}

/// The destinations of these sources' connections that have not ended.
pub(super) fn connected_to(ns: &Namespace, sources: &BTreeSet<IpAddr>) -> Result<BTreeSet<IpAddr>, Cause> {
    let destination = |payload: &[u8]| {
        let orig = Tuple::read(attrs(payload, 4).find(|(kind, _)| *kind == CTA_TUPLE_ORIG)?.1);
        orig.dst.filter(|_| orig.src.is_some_and(|src| sources.contains(&src)) && !is_closed(payload))
    };
    let all = Message::new(IPCTNL_MSG_CT_GET, 0, &[0; 4]);
    Ok(ns.netfilter().dump(all, |m| Ok(destination(m.payload)))?.into_iter().collect())
}

fn udp_backend(payload: &[u8]) -> Option<IpAddr> {
    let tuple = |wanted| attrs(payload, 4).find(|(kind, _)| *kind == wanted).map(|(_, raw)| Tuple::read(raw));
    let (orig, reply) = (tuple(CTA_TUPLE_ORIG)?, tuple(CTA_TUPLE_REPLY)?);
    let is_udp = orig.proto.map(i32::from) == Some(libc::IPPROTO_UDP);
    reply.src.filter(|_| is_udp && reply.src != orig.dst)
}

/// Client and server of the open TCP connections to these ports of the machine.
pub(super) fn open_connections(
    ns: &Namespace,
    ports: &BTreeSet<u16>,
) -> Result<Vec<(SocketAddr, SocketAddr)>, Cause> {
    let own = own_addrs(ns)?;
    let is_wanted = |(_, to): &(_, SocketAddr)| ports.contains(&to.port()) && own.contains(&to.ip());
    let all = Message::new(IPCTNL_MSG_CT_GET, 0, &[0; 4]);
    ns.netfilter().dump(all, |m| Ok(open_connection(m.payload).filter(is_wanted)))
}

/// Whether a TCP connection to this address is open.
pub(super) fn has_connections_to(ns: &Namespace, addr: IpAddr) -> Result<bool, Cause> {
    let all = Message::new(IPCTNL_MSG_CT_GET, 0, &[IpFamily::of(addr).number(), 0, 0, 0]);
    let open =
        ns.netfilter().dump(all, |m| Ok(open_connection(m.payload).filter(|(_, to)| to.ip() == addr)))?;
    Ok(!open.is_empty())
}

fn tcp_state(payload: &[u8]) -> Option<u8> {
    let find =
        |within, offset, wanted| attrs(within, offset).find(|(kind, _)| *kind == wanted).map(|(_, v)| v);
    let tcp = find(find(payload, 4, CTA_PROTOINFO)?, 0, CTA_PROTOINFO_TCP)?;
    find(tcp, 0, CTA_PROTOINFO_TCP_STATE)?.first().copied()
}

fn is_closed(payload: &[u8]) -> bool {
    tcp_state(payload).is_some_and(|state| TCP_CONNTRACK_CLOSED.contains(&state))
}

fn open_connection(payload: &[u8]) -> Option<(SocketAddr, SocketAddr)> {
    tcp_state(payload).filter(|state| TCP_CONNTRACK_OPEN.contains(state))?;
    let orig = Tuple::read(attrs(payload, 4).find(|(kind, _)| *kind == CTA_TUPLE_ORIG)?.1);
    Some((SocketAddr::new(orig.src?, orig.sport?), SocketAddr::new(orig.dst?, orig.dport?)))
}

/// Whether a namespace has no connections. All namespaces share one table, so finding that out by a list takes milliseconds.
fn is_empty(ns: &Namespace) -> Result<bool, Cause> {
    let mut is_empty = false;
    ns.netfilter().get(Message::new(IPCTNL_MSG_CT_GET_STATS, 0, &[0; 4]), |m| {
        is_empty =
            attrs(m.payload, 4).any(|(kind, count)| kind == CTA_STATS_GLOBAL_ENTRIES && be32(count) == 0);
        Ok(())
    })?;
    Ok(is_empty)
}

/// Lets the kernel delete all matching connections; false if it cannot match them. By IPv6 address, it deletes exactly
/// those that do *not* match (`ctnetlink_filter_match_tuple`; seen on 6.18).
fn flush_by_kernel(ns: &Namespace, filter: &ConntrackFilter) -> Result<bool, Cause> {
    let ConntrackFilter {
        family,
        proto,
        orig_src,
        reply_src,
        ports_here,
        unanswered,
        closed_to,
        orig_dst,
        ref except_from,
    } = *filter;
    let has_addr = orig_src.is_some() || reply_src.is_some();
    let names_destination = closed_to.is_some() || ports_here.is_some() || orig_dst.is_some();
    if unanswered || names_destination || except_from.is_some() || family == IpFamily::V6 && has_addr {
        return Ok(false);
    }
    // The kernel respects the family only in messages with a version above 0.
    let mut m = Message::new(IPCTNL_MSG_CT_DELETE, 0, &[family.number(), 1, 0, 0]);
    let mut source = |tuple: u16, src: Option<IpAddr>, proto: Option<u8>| {
        if src.is_none() && proto.is_none() {
            return 0;
        }
        m.nest(tuple | NLA_F_NESTED, |m| {
            m.nest(CTA_TUPLE_IP | NLA_F_NESTED, |m| {
                if let Some(src) = src {
                    m.addr(CTA_IP_V4_SRC, src);
                }
            });
            if let Some(proto) = proto {
                m.nest(CTA_TUPLE_PROTO | NLA_F_NESTED, |m| _ = m.u8(CTA_PROTO_NUM, proto));
            }
        });
        let of_src = src.map_or(0, |_| CTA_FILTER_F_CTA_IP_SRC);
        of_src | proto.map_or(0, |_| CTA_FILTER_F_CTA_PROTO_NUM)
    };
    let (orig, reply) = (source(CTA_TUPLE_ORIG, orig_src, proto), source(CTA_TUPLE_REPLY, reply_src, None));
    if orig | reply != 0 {
        m.nest(CTA_FILTER | NLA_F_NESTED, |m| {
            m.u32(CTA_FILTER_ORIG_FLAGS, orig).u32(CTA_FILTER_REPLY_FLAGS, reply);
        });
    }
    match ns.netfilter().request(m) {
        // Older kernels, such as 6.1, can only delete all connections or a single one.
        Err(cause) if cause.errno() == Some(libc::EINVAL) => Ok(false),
        other => other.map(|()| true),
    }
}

fn own_addrs(ns: &Namespace) -> Result<HashSet<IpAddr>, Cause> {
    let addrs = ns.route().dump(routing::addrs_of(0), |m| Ok(routing::read_addr(m)))?;
    Ok(addrs.into_iter().map(|(_, addr)| addr.addr).collect())
}

/// Connections that have matched one of the filters when they were listed.
pub(super) struct Listed<'a> {
    ns: &'a Namespace,
    filters: &'a [&'a ConntrackFilter],
    own: HashSet<IpAddr>,
    connections: Vec<(u8, Vec<u8>)>,
}

impl<'a> Listed<'a> {
    pub(super) fn read(ns: &'a Namespace, filters: &'a [&'a ConntrackFilter]) -> Result<Self, Cause> {
        let needs_own =
            filters.iter().any(|filter| filter.ports_here.is_some() || filter.except_from.is_some());
        let own = if needs_own { own_addrs(ns)? } else { HashSet::new() };
        let mut families = filters.iter().map(|filter| filter.family);
        let one = families.next().filter(|first| families.all(|family| family == *first));
        let all = Message::new(IPCTNL_MSG_CT_GET, 0, &[one.map_or(0, IpFamily::number), 0, 0, 0]);
        let connections = ns.netfilter().dump(all, |m| Ok(matching(m.payload, filters, &own)))?;
        Ok(Self { ns, filters, own, connections })
    }

    /// Listing takes longer than a handshake, and the tasks of a node whose daemon has died still answer. Without its entry, an
    /// established connection is reset. So one that has to be unanswered is looked at again.
    pub(super) fn delete(self) -> Result<(), Cause> {
        let may_change = self.filters.iter().any(|filter| filter.unanswered || filter.closed_to.is_some());
        let mut socket = self.ns.netfilter();
        let mut delete = |family: u8, tuple: &[u8]| {
            let about = |kind| {
                let mut m = Message::new(kind, 0, &[family, 0, 0, 0]);
                m.bytes(CTA_TUPLE_ORIG | NLA_F_NESTED, tuple);
                m
            };
            let mut matches = true;
            if may_change {
                socket.get(about(IPCTNL_MSG_CT_GET), |m| {
                    matches = matching(m.payload, self.filters, &self.own).is_some();
                    Ok(())
                })?;
            }
            if matches { socket.request(about(IPCTNL_MSG_CT_DELETE)) } else { Ok(()) }
        };
        // A connection may have ended meanwhile.
        self.connections
            .iter()
            .try_for_each(|(family, tuple)| unless(delete(*family, tuple), &[libc::ENOENT]))
    }
}

/// The family and the original-direction tuple of a connection that matches a filter, as the message has them. `own`: this
/// machine's addresses.
fn matching(payload: &[u8], filters: &[&ConntrackFilter], own: &HashSet<IpAddr>) -> Option<(u8, Vec<u8>)> {
    let find = |wanted| attrs(payload, 4).find(|(kind, _)| *kind == wanted).map(|(_, value)| value);
    let (family, raw, reply) =
        (*payload.first()?, find(CTA_TUPLE_ORIG)?, Tuple::read(find(CTA_TUPLE_REPLY)?));
    let orig = Tuple::read(raw);
    let status = find(CTA_STATUS).and_then(|v| v.try_into().ok()).map_or(0, u32::from_be_bytes);
    fn fits<T: PartialEq>(wanted: Option<T>, found: Option<T>) -> bool {
        wanted.is_none() || wanted == found
    }
    let is_here = |addr: &IpAddr| {
        own.contains(addr) || matches!(addr, IpAddr::V6(addr) if addr.is_unicast_link_local())
    };
    let leads_to = |(first, last): (u16, u16)| {
        orig.dport.is_some_and(|port| (first..=last).contains(&port))
            && orig.dst.as_ref().is_some_and(is_here)
    };
    let is_stranger =
        |known: &Clients| orig.src.is_some_and(|src| !known.includes(src) && !own.contains(&src));
    let matches = |filter: &&ConntrackFilter| {
        filter.family.number() == family
            && (!filter.unanswered || status & IPS_SEEN_REPLY == 0)
            && fits(filter.proto, orig.proto)
            && filter.closed_to.is_none_or(|addr| orig.dst == Some(addr) && is_closed(payload))
            && fits(filter.orig_src, orig.src)
            && fits(filter.reply_src, reply.src)
            && fits(filter.orig_dst, orig.dst)
            && filter.ports_here.is_none_or(leads_to)
            && filter.except_from.as_ref().is_none_or(is_stranger)
    };
    filters.iter().any(matches).then(|| (family, raw.to_vec()))
}
