//! Addresses as the programs see them.

use std::net::{IpAddr, Ipv6Addr};

/// An address in network byte order; IPv4 as `::ffff:a.b.c.d`.
pub(crate) type RawAddr = [u8; 16];

pub(crate) fn raw(addr: IpAddr) -> RawAddr {
    match addr {
        IpAddr::V4(addr) => addr.to_ipv6_mapped().octets(),
        IpAddr::V6(addr) => addr.octets(),
    }
}

pub(crate) fn read(addr: RawAddr) -> IpAddr {
    Ipv6Addr::from(addr).to_canonical()
}
