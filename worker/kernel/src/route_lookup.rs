//! Asks the kernel which way a packet would take, as `ip route get` does. That follows all routing rules, and costs the same
//! on a router with a million routes.

use std::{
    iter::successors,
    net::{IpAddr, Ipv6Addr},
};

use ipnet::IpNet;
use libc::{RTA_CACHEINFO, RTA_GATEWAY, RTA_METRICS, RTA_OIF, RTA_PREFSRC};
use rtnetlink::packet_route::{
    RouteNetlinkMessage::GetRoute,
    route::{RouteAttribute, RouteFlags, RouteMessage},
};

use super::{
    Route,
    netlink::{
        socket::Socket,
        wire::{self, Message, Received, value_of},
    },
    routing,
};

/// The size of `struct rtmsg`, which the attributes follow.
const HEADER_BYTES: usize = 12;
/// The attribute within `RTA_METRICS` (`linux/rtnetlink.h`).
const RTAX_MTU: u16 = 2;
/// The offset of `rta_expires` in `struct rta_cacheinfo`.
const EXPIRES_AT: usize = 8;

/// The kernel's answer.
pub(super) struct Way {
    pub(super) device: u32,
    pub(super) via: Option<IpAddr>,
    pub(super) source: Option<IpAddr>,
    /// The MTU that the administrator has given the route. One that the kernel has learnt, and will forget, does not count.
    pub(super) mtu: Option<u32>,
    pub(super) table: u32,
    prefix_len: u8,
}

fn read(m: Received<'_>) -> Way {
    let value = |kind| value_of(m.payload.get(HEADER_BYTES..).unwrap_or_default(), kind);
    let is_learnt = wire::u32_at(value(RTA_CACHEINFO), EXPIRES_AT) != 0;
    let mtu = wire::u32_at(value_of(value(RTA_METRICS), RTAX_MTU), 0);
    Way {
        device: wire::u32_at(value(RTA_OIF), 0),
        via: wire::addr(value(RTA_GATEWAY)),
        source: wire::addr(value(RTA_PREFSRC)),
        mtu: (mtu != 0 && !is_learnt).then_some(mtu),
        table: wire::u32_at(value(libc::RTA_TABLE), 0),
        prefix_len: m.payload.get(1).copied().unwrap_or_default(),
    }
}

fn ask(socket: &mut Socket, from: Option<IpAddr>, to: IpAddr, flags: RouteFlags) -> Option<Way> {
    let (mut m, length) = (RouteMessage::default(), IpNet::from(to).prefix_len());
    (m.header.address_family, m.header.flags) = (routing::family(to), flags);
    m.header.destination_prefix_length = length;
    m.attributes.push(RouteAttribute::Destination(to.into()));
    if let Some(from) = from {
        m.header.source_prefix_length = length;
        m.attributes.push(RouteAttribute::Source(from.into()));
    }
    let mut found = None;
    let keep = |m: Received<'_>| {
        found = Some(read(m));
        Ok(())
    };
    socket.get(Message::route(GetRoute(m), 0), keep).ok()?;
    found
}

/// The way of a packet that this machine sends; none if it would be refused.
pub(super) fn way(socket: &mut Socket, from: Option<IpAddr>, to: IpAddr) -> Option<Way> {
    ask(socket, from, to, RouteFlags::empty())
}

/// The same with the table that has the route. Without the flag, IPv4 always names the main one.
pub(super) fn way_with_table(socket: &mut Socket, to: IpAddr) -> Option<Way> {
    ask(socket, None, to, RouteFlags::LookupTable)
}

/// The device whose on-link prefix has this IPv6 address. If the machine has the address itself, one beside it tells.
pub(super) fn device_on_link(socket: &mut Socket, addr: IpAddr) -> Option<u32> {
    let IpAddr::V6(addr) = addr else { return None };
    let near = (0..4).map(|bits| Ipv6Addr::from(addr.to_bits() ^ bits));
    let mut ways = near.map_while(|near| ask(socket, None, near.into(), RouteFlags::FibMatch));
    let way = ways.find(|way| way.prefix_len < 128)?;
    (way.via.is_none() && way.prefix_len > 0).then_some(way.device)
}

/// The route that packets to `subnet` would take if it had none of its own. No request leaves a route out, so this asks for
/// addresses further and further away, until one is led by a route that is wide enough to include the subnet.
pub(super) fn hidden_by(
    socket: &mut Socket,
    subnet: IpNet,
    name: impl Fn(u32) -> Option<String>,
) -> Option<Route> {
    successors(Some(subnet), IpNet::supernet).find_map(|inner| {
        let outer = inner.supernet()?;
        let beside = outer.subnets(inner.prefix_len()).ok()?.find(|half| *half != inner)?.hosts().next()?;
        ask(socket, None, beside, RouteFlags::FibMatch).filter(|way| way.prefix_len <= outer.prefix_len())?;
        // The entry itself may have several next hops.
        let Way { device, via, .. } = way(socket, None, beside)?;
        Some(Route { via, ..Route::on_link(subnet, name(device)?) })
    })
}
