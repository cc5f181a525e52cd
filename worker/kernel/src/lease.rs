//! Floating addresses on the host's own devices. They expire unless they are renewed, so a machine whose daemon stays away
//! gives them up by itself.

use std::{net::IpAddr, time::Duration};

use proto::model::{Mac, SubnetAddr};
use rtnetlink::packet_route::{
    RouteNetlinkMessage::NewAddress,
    address::{AddressAttribute, AddressCacheInfo, AddressFlags},
};

use super::{
    KernelError, Ns, conntrack,
    error::Cause,
    link,
    linux::Namespace,
    netlink::{
        abi::{NLM_F_CREATE, NLM_F_REPLACE},
        wire::{Received, attrs},
    },
    route_lookup, routing,
};

/// Marks these addresses. It is the metric of a route that they do not have, and spells "rn". Labels are for IPv4 only, and
/// addresses have no protocol number before Linux 5.18.
const METRIC: u32 = 0x726e;
const IFA_RT_PRIORITY: u16 = 9;
const ADDRESS_HEADER_BYTES: usize = 8;

/// The host's interface on a subnet.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Interface {
    pub name: String,
    pub index: u32,
    pub mac: Mac,
    /// Its own address there.
    pub addr: IpAddr,
}

/// What the host has to do with a floating address.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Location {
    /// The Ethernet interface whose subnet has the address.
    pub interface: Option<Interface>,
    pub has_carrier: bool,
    /// The device on which it is leased.
    pub leased_on: Option<String>,
    /// Somebody else has given it to the host.
    pub is_foreign: bool,
}

pub(super) fn is_leased(m: Received<'_>) -> bool {
    attrs(m.payload, ADDRESS_HEADER_BYTES)
        .any(|(kind, value)| kind == IFA_RT_PRIORITY && value == METRIC.to_ne_bytes())
}

fn on_host<T>(
    command: impl ToString,
    work: impl FnOnce(&Namespace) -> Result<T, Cause>,
) -> Result<T, KernelError> {
    Namespace::open(&Ns::Host).and_then(|host| work(&host)).map_err(|cause| cause.of(command))
}

/// Whether a machine on the subnet of `own` can have `addr`.
fn is_neighbour(own: SubnetAddr, addr: IpAddr) -> bool {
    let subnet = own.subnet();
    subnet.contains(&addr) && addr != subnet.network() && addr != subnet.broadcast()
}

pub fn locate(addr: IpAddr) -> Result<Location, KernelError> {
    on_host("ip address show", |host| {
        let all = host
            .route()
            .dump(routing::addrs_of(0), |m| Ok(routing::read_addr(m).map(|read| (read, is_leased(m)))))?;
        // An IPv6 address implies no prefix (RFC 5942): DHCPv6 gives single addresses, and routers say what is on the link.
        let device = route_lookup::device_on_link(&mut host.route(), addr);
        let is_on_link =
            |index, own: SubnetAddr| is_neighbour(own, addr) || (device == Some(index) && own.addr.is_ipv6());
        let (mut location, mut interfaces) = (Location::default(), Vec::new());
        for ((index, own), is_leased) in all {
            if own.addr == addr && is_leased {
                location.leased_on = link::name(host, index)?;
            } else if own.addr == addr {
                location.is_foreign = true;
            } else if !is_leased
                && is_on_link(index, own)
                && let Some(name) = link::name(host, index)?
                && let Some(link) = link::find(host, &name)?
                && let Some(mac) = link.mac.filter(|_| link.group != link::GROUP)
            {
                interfaces.push((link.has_carrier, Interface { name, index, mac, addr: own.addr }));
            }
        }
        // Temporary IPv6 addresses come and go, so the choice must not depend on the order.
        if let Some((has_carrier, interface)) =
            interfaces.into_iter().min_by_key(|(has_carrier, on)| (!has_carrier, on.index, on.addr))
        {
            (location.has_carrier, location.interface) = (has_carrier, Some(interface));
        }
        Ok(location)
    })
}

/// Adds or renews an address. It has no subnet and is deprecated, so the kernel never chooses it as a source.
pub fn renew(device: &str, addr: IpAddr, lifetime: Duration) -> Result<(), KernelError> {
    on_host(format_args!("ip address replace {addr} dev {device}"), |host| {
        let mut lifetimes = AddressCacheInfo::default();
        lifetimes.ifa_valid = u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX);
        let mut m = routing::addr_message(link::index(host, device)?, SubnetAddr::single(addr));
        m.attributes.extend([
            AddressAttribute::Flags(AddressFlags::NoDad | AddressFlags::NoPrefixRoute),
            AddressAttribute::CacheInfo(lifetimes),
            AddressAttribute::RoutePriority(METRIC),
        ]);
        host.request(NewAddress(m), NLM_F_CREATE | NLM_F_REPLACE)
    })
}

pub fn release(device: &str, addr: IpAddr) -> Result<(), KernelError> {
    on_host(format_args!("ip address del {addr} dev {device}"), |host| {
        routing::del_addr(host, device, SubnetAddr::single(addr))
    })
}

/// Whether the host tracks an open TCP connection to this address.
pub fn has_connections(addr: IpAddr) -> Result<bool, KernelError> {
    on_host(format_args!("conntrack -L -d {addr}"), |host| conntrack::has_connections_to(host, addr))
}

/// Whether one of the host's devices has this MAC. Two of them on one LAN both answer for its addresses.
pub fn is_own_mac(mac: Mac) -> bool {
    on_host("ip link show", link::all).is_ok_and(|links| links.iter().any(|link| link.mac == Some(mac)))
}
