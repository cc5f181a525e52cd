//! Addresses, routes and routing policy rules.

use std::net::IpAddr;

use ipnet::IpNet;
use libc::{RTA_DST, RTA_GATEWAY, RTA_OIF, RTA_PREFSRC, RTA_PRIORITY, RTA_TABLE};
use netlink_packet_core::ParseableParametrized;
use proto::model::SubnetAddr;
use rtnetlink::packet_route::{
    AddressFamily,
    RouteNetlinkMessage::{
        DelAddress, DelRoute, DelRule, GetAddress, GetRoute, GetRule, NewAddress, NewRoute, NewRule,
    },
    address::{
        AddressAttribute, AddressCacheInfo, AddressFlags, AddressHeader, AddressHeaderFlags, AddressMessage,
    },
    route::{
        RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteLwEncapType, RouteMessage, RouteProtocol,
        RouteScope, RouteType,
    },
    rule::{RuleAction, RuleAttribute, RuleFlags, RuleHeader, RuleMessage},
};

use super::{
    error::{Cause, unless},
    link,
    linux::Namespace,
    netlink::{
        abi::*,
        wire::{Message, Received, nlas, parsed},
    },
    observed::{ForeignRule, TransportSelector},
    step::{HOST_TABLES, IpFamily, LOCAL_TABLE, ROUTE_PROTOCOL, Route, Rule},
};

const OURS: RouteProtocol = RouteProtocol::Other(ROUTE_PROTOCOL);
/// The metric of IPv6 routes that are added without one.
const IP6_RT_PRIO_USER: u32 = 1024;

impl IpFamily {
    /// `AF_INET` or `AF_INET6`.
    pub(super) fn number(self) -> u8 {
        match self {
            IpFamily::V4 => AF_INET,
            IpFamily::V6 => AF_INET6,
        }
    }
}

pub(super) fn family(addr: IpAddr) -> AddressFamily {
    IpFamily::of(addr).number().into()
}

/// `AddressMessageBuilder` would add a broadcast address.
pub(super) fn addr_message(index: u32, SubnetAddr { addr, prefix }: SubnetAddr) -> AddressMessage {
    let mut m = AddressMessage::default();
    m.header.family = family(addr);
    m.header.prefix_len = prefix;
    m.header.index = index;
    m.attributes = vec![AddressAttribute::Local(addr), AddressAttribute::Address(addr)];
    m
}

pub(super) fn add_addr(ns: &Namespace, link: &str, addr: SubnetAddr) -> Result<(), Cause> {
    let mut m = addr_message(link::index(ns, link)?, addr);
    m.attributes.push(AddressAttribute::Flags(AddressFlags::NoDad));
    unless(ns.request(NewAddress(m), NLM_F_CREATE | NLM_F_EXCL), &[libc::EEXIST])
}

pub(super) fn deprecate_addr(ns: &Namespace, link: &str, addr: SubnetAddr) -> Result<(), Cause> {
    let mut lifetime = AddressCacheInfo::default();
    (lifetime.ifa_preferred, lifetime.ifa_valid) = (0, u32::MAX);
    let mut m = addr_message(link::index(ns, link)?, addr);
    m.attributes
        .extend([AddressAttribute::Flags(AddressFlags::NoDad), AddressAttribute::CacheInfo(lifetime)]);
    ns.request(NewAddress(m), NLM_F_CREATE | NLM_F_REPLACE)
}

pub(super) fn del_addr(ns: &Namespace, link: &str, addr: SubnetAddr) -> Result<(), Cause> {
    let Some(link) = link::find(ns, link)? else { return Ok(()) };
    // A link whose MTU was lowered may have lost IPv6 altogether.
    unless(ns.request(DelAddress(addr_message(link.index, addr)), 0), &[libc::EADDRNOTAVAIL, libc::ENXIO])
}

/// The request for all addresses of a link; 0 means all links.
pub(super) fn addrs_of(link: u32) -> Message {
    let mut m = AddressMessage::default();
    m.header.index = link;
    Message::route(GetAddress(m), 0)
}

/// Reads an address and the index of its link; `None` for link-local IPv6 addresses.
pub(super) fn read_addr(m: Received<'_>) -> Option<(u32, SubnetAddr)> {
    let header = AddressHeader::parse(m.payload).ok()?;
    let (mut local, mut peer) = (None, None);
    for nla in nlas(m.after(&header)) {
        match AddressAttribute::parse_with_param(&nla, header.family) {
            Ok(AddressAttribute::Local(addr)) => local = Some(addr),
            Ok(AddressAttribute::Address(addr)) => peer = Some(addr),
            _ => {}
        }
    }
    let addr = local.or(peer)?;
    let link_local = matches!(addr, IpAddr::V6(a) if a.is_unicast_link_local());
    (!link_local).then_some((header.index, SubnetAddr { addr, prefix: header.prefix_len }))
}

/// The same, but `None` for a floating address too: nothing may take that for the machine's own.
pub(super) fn read_own_addr(m: Received<'_>) -> Option<(u32, SubnetAddr)> {
    read_addr(m).filter(|_| !super::lease::is_leased(m))
}

pub(super) fn is_deprecated(m: Received<'_>) -> bool {
    AddressHeader::parse(m.payload).is_ok_and(|header| header.flags.contains(AddressHeaderFlags::Deprecated))
}

fn route_message(route: &Route, oif: u32) -> RouteMessage {
    let Route { dst, via, src, table, metric, .. } = *route;
    let mut m = RouteMessage::default();
    m.header.address_family = family(dst.addr());
    m.header.destination_prefix_length = dst.prefix_len();
    m.header.protocol = OURS;
    m.attributes = vec![RouteAttribute::Table(table), RouteAttribute::Oif(oif)];
    m.attributes.extend((dst.prefix_len() > 0).then(|| RouteAttribute::Destination(dst.network().into())));
    m.attributes.extend(via.map(|via| RouteAttribute::Gateway(via.into())));
    m.attributes.extend((metric > 0).then_some(RouteAttribute::Priority(metric)));
    m.attributes.extend(src.map(|src| RouteAttribute::PrefSource(src.into())));
    m
}

pub(super) fn add_route(ns: &Namespace, route: &Route) -> Result<(), Cause> {
    let mut m = route_message(route, link::index(ns, &route.dev)?);
    (m.header.kind, m.header.scope) = match route {
        Route { table: LOCAL_TABLE, .. } => (RouteType::Local, RouteScope::Host),
        Route { via: None, dst: IpNet::V4(_), .. } => (RouteType::Unicast, RouteScope::Link),
        _ => (RouteType::Unicast, RouteScope::Universe),
    };
    m.header.flags.set(RouteFlags::OnLink, route.onlink);
    ns.request(NewRoute(m), NLM_F_CREATE | NLM_F_REPLACE)
}

pub(super) fn del_route(ns: &Namespace, route: &Route) -> Result<(), Cause> {
    let Some(link) = link::find(ns, &route.dev)? else { return Ok(()) };
    let mut m = route_message(route, link.index);
    // Matches any scope.
    m.header.scope = RouteScope::Nowhere;
    unless(ns.request(DelRoute(m), 0), &[libc::ESRCH])
}

/// The request for routes. The kernel filters them, unless told `Unspec`.
fn routes(family: IpFamily, protocol: RouteProtocol, kind: RouteType) -> Message {
    let mut m = RouteMessage::default();
    m.header.address_family = family.number().into();
    m.header.protocol = protocol;
    m.header.kind = kind;
    Message::route(GetRoute(m), 0)
}

pub(super) fn all_routes(family: IpFamily) -> Message {
    routes(family, RouteProtocol::Unspec, RouteType::Unspec)
}

pub(super) fn our_routes(family: IpFamily) -> Message {
    routes(family, OURS, RouteType::Unspec)
}

/// The request for the routes that the kernel adds for the subnets of addresses.
pub(super) fn subnet_routes(family: IpFamily) -> Message {
    routes(family, RouteProtocol::Kernel, RouteType::Unicast)
}

/// Reads a route if it is ours; `name` returns a link's name for its index.
pub(super) fn read_route(m: Received<'_>, name: impl Fn(u32) -> Option<String>) -> Option<Route> {
    (RouteHeader::parse(m.payload).ok()?.protocol == OURS).then(|| read_any_route(m, name))?
}

/// Reads a route unless it is ours.
pub(super) fn read_foreign_route(m: Received<'_>, name: impl Fn(u32) -> Option<String>) -> Option<Route> {
    (RouteHeader::parse(m.payload).ok()?.protocol != OURS).then(|| read_any_route(m, name))?
}

/// The destination of another program's IPv4 route of any kind, with the index of its device if it has just one.
pub(super) fn read_foreign_destination(m: Received<'_>) -> Option<(IpNet, Option<u32>)> {
    let header = RouteHeader::parse(m.payload).ok().filter(|header| header.protocol != OURS)?;
    let value = |kind| -> Option<[u8; 4]> {
        nlas(m.after(&header)).find(|nla| nla.kind_bare() == kind)?.value().try_into().ok()
    };
    let dst = IpNet::new(IpAddr::from(value(RTA_DST)?), header.destination_prefix_length).ok()?;
    Some((dst, value(RTA_OIF).map(u32::from_ne_bytes)))
}

/// Reads a unicast route with a single next hop, or a local one of ours.
pub(super) fn read_any_route(m: Received<'_>, name: impl Fn(u32) -> Option<String>) -> Option<Route> {
    const WANTED: [u16; 6] = [RTA_DST, RTA_GATEWAY, RTA_OIF, RTA_PREFSRC, RTA_TABLE, RTA_PRIORITY];
    let header = RouteHeader::parse(m.payload).ok()?;
    let RouteHeader { address_family: family, destination_prefix_length: prefix, kind, flags, .. } = header;
    if !matches!((kind, header.protocol), (RouteType::Unicast, _) | (RouteType::Local, OURS))
        || flags.contains(RouteFlags::Cloned)
    {
        return None;
    }
    let ip = |addr| match addr {
        RouteAddress::Inet(addr) => Some(IpAddr::V4(addr)),
        RouteAddress::Inet6(addr) => Some(IpAddr::V6(addr)),
        _ => None,
    };
    let any = if family == AddressFamily::Inet { IpAddr::from([0; 4]) } else { IpAddr::from([0; 16]) };
    let mut route = Route::on_link(IpNet::new(any, prefix).ok()?, "");
    (route.table, route.onlink) = (header.table.into(), flags.contains(RouteFlags::OnLink));
    for nla in nlas(m.after(&header)).filter(|nla| WANTED.contains(&nla.kind_bare())) {
        match RouteAttribute::parse_with_param(&nla, (family, RouteLwEncapType::None)) {
            Ok(RouteAttribute::Destination(dst)) => route.dst = IpNet::new(ip(dst)?, prefix).ok()?,
            Ok(RouteAttribute::Gateway(via)) => route.via = ip(via),
            Ok(RouteAttribute::Oif(index)) => route.dev = name(index)?,
            Ok(RouteAttribute::PrefSource(src)) => route.src = ip(src),
            Ok(RouteAttribute::Table(table)) => route.table = table,
            Ok(RouteAttribute::Priority(IP6_RT_PRIO_USER)) if family == AddressFamily::Inet6 => {}
            Ok(RouteAttribute::Priority(metric)) => route.metric = metric,
            _ => {}
        }
    }
    (!route.dev.is_empty()).then_some(route)
}

fn rule_message(rule: &Rule) -> RuleMessage {
    let mut m = RuleMessage::default();
    (m.header.family, m.header.action) = (rule.family.number().into(), RuleAction::ToTable);
    m.attributes = vec![RuleAttribute::Priority(rule.pref), RuleAttribute::Table(rule.table)];
    m.attributes.push(RuleAttribute::Protocol(if rule.protected { RouteProtocol::Kernel } else { OURS }));
    m.attributes.extend(rule.skips_default.then_some(RuleAttribute::SuppressPrefixLen(0)));
    if let Some((mark, mask)) = rule.fwmark {
        m.attributes.extend([RuleAttribute::FwMark(mark), RuleAttribute::FwMask(mask)]);
    }
    if let Some(to) = rule.to.filter(|to| to.prefix_len() > 0) {
        m.header.dst_len = to.prefix_len();
        m.attributes.push(RuleAttribute::Destination(to.network()));
    }
    if let Some(from) = rule.from.filter(|from| from.prefix_len() > 0) {
        m.header.src_len = from.prefix_len();
        m.attributes.push(RuleAttribute::Source(from.network()));
    }
    m
}

pub(super) fn add_rule(ns: &Namespace, rule: &Rule) -> Result<(), Cause> {
    unless(ns.request(NewRule(rule_message(rule)), NLM_F_CREATE | NLM_F_EXCL), &[libc::EEXIST])
}

pub(super) fn del_rule(ns: &Namespace, rule: &Rule) -> Result<(), Cause> {
    unless(ns.request(DelRule(rule_message(rule)), 0), &[libc::ENOENT])
}

pub(super) fn all_rules(family: IpFamily) -> Message {
    let mut m = RuleMessage::default();
    m.header.family = family.number().into();
    Message::route(GetRule(m), 0)
}

pub(super) enum AnyRule {
    Ours(Rule),
    Foreign(ForeignRule),
}

/// Reads a rule, unless it does nothing or leads to the namespace itself.
pub(super) fn read_rule(m: Received<'_>) -> Option<AnyRule> {
    let header = RuleHeader::parse(m.payload).ok().filter(|header| header.action != RuleAction::Nop)?;
    let family = if header.family == AddressFamily::Inet { IpFamily::V4 } else { IpFamily::V6 };
    let mut rule = Rule::lookup(family, 0, header.table.into());
    let (mut protocol, mut mark, mut mask, mut is_narrow) =
        (RouteProtocol::Unspec, None, u32::MAX, header.tos != 0);
    let (mut is_for_host_only, mut skips_more) = (false, false);
    let mut is_by_transport = false;
    let mut source_ports = None;
    for attribute in parsed(m.after(&header)) {
        match attribute {
            RuleAttribute::IpProtocol(_) | RuleAttribute::DestinationPortRange(_) => is_by_transport = true,
            RuleAttribute::SourcePortRange(range) => source_ports = Some(range.start..=range.end),
            // Since Linux 6.15 a single port comes with a mask.
            RuleAttribute::SourcePortMask(_) | RuleAttribute::DestinationPortMask(_) => {}
            RuleAttribute::Priority(pref) => rule.pref = pref,
            RuleAttribute::FwMark(bits) => mark = Some(bits),
            RuleAttribute::FwMask(bits) => mask = bits,
            RuleAttribute::Table(table) => rule.table = table,
            RuleAttribute::Destination(to) => rule.to = IpNet::new(to, header.dst_len).ok(),
            RuleAttribute::Source(from) => rule.from = IpNet::new(from, header.src_len).ok(),
            RuleAttribute::SuppressPrefixLen(u32::MAX) => {}
            RuleAttribute::SuppressPrefixLen(length) => (rule.skips_default, skips_more) = (true, length > 0),
            RuleAttribute::IifName(name) if name == "lo" => is_for_host_only = true,
            // It only concerns the devices of a VRF.
            RuleAttribute::L3MDev => return None,
            RuleAttribute::Protocol(number) => protocol = number,
            _ => is_narrow = true,
        }
    }
    rule.fwmark = mark.map(|mark| (mark, mask));
    rule.protected = protocol == RouteProtocol::Kernel
        && [rule.table, rule.table >> 16].iter().any(|t| HOST_TABLES.contains(t));
    if header.action == RuleAction::ToTable && (protocol == OURS || rule.protected) {
        return Some(AnyRule::Ours(rule));
    }
    let Rule { pref, fwmark, from, to, table, skips_default, .. } = rule;
    let is_inverted = header.flags.contains(RuleFlags::Invert);
    let is_by_transport = is_by_transport || source_ports.is_some();
    let is_plain = !(is_narrow || is_inverted || skips_more) && fwmark.is_none();
    let is_lookup = header.action == RuleAction::ToTable && is_plain;
    let (first_port, last_port) = source_ports.unwrap_or(0..=u16::MAX).into_inner();
    let foreign = ForeignRule {
        family,
        pref,
        fwmark: fwmark.filter(|_| !is_inverted),
        is_narrow: is_narrow || is_by_transport || is_for_host_only || skips_default || from.or(to).is_some(),
        is_for_host_only,
        lookup: (is_lookup && !is_by_transport).then_some(rule),
        by_transport: (is_lookup && is_by_transport).then_some(TransportSelector {
            from,
            first_port,
            last_port,
        }),
    };
    (table != LOCAL_TABLE).then_some(AnyRule::Foreign(foreign))
}
