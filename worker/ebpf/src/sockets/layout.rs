//! Keys and values of the maps as the programs see them, like in `bpf/maps.h`.

use std::net::SocketAddr;

use aya::Pod;

use super::entries::{Cookie, NetworkKey, Resolver, Sandbox, Target, Vip};
use crate::address::{RawAddr, raw, read};

/// Maximum number of networks per container.
pub const MAX_NETWORKS: usize = 32;
/// Maximum number of backends of all virtual IPs.
pub const MAX_BACKENDS: usize = 262_144;
/// Maximum number of published ports.
pub const MAX_PORTS: usize = 16_384;

#[repr(C)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RawSandbox {
    network: [u64; MAX_NETWORKS],
    networks: u32,
    udp: [u8; 2],
    tcp: [u8; 2],
}

#[repr(C)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RawVip {
    network: u64,
    address: RawAddr,
}

#[repr(C)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RawSlot {
    pub(super) vip: RawVip,
    pub(super) number: u32,
    unused: u32,
}

#[repr(C)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RawPublished {
    address: RawAddr,
    port: u32,
}

#[repr(C)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RawTarget {
    network: u64,
    to: RawPublished,
    unused: u32,
}

#[repr(C)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RawPeer {
    pub(super) netns: u64,
    pub(super) backend: RawAddr,
}

// SAFETY: only integers, without padding; a test compares the sizes with the sums of the fields.
unsafe impl Pod for RawSandbox {}
// SAFETY: as above.
unsafe impl Pod for RawVip {}
// SAFETY: as above.
unsafe impl Pod for RawSlot {}
// SAFETY: as above.
unsafe impl Pod for RawPublished {}
// SAFETY: as above.
unsafe impl Pod for RawTarget {}
// SAFETY: as above.
unsafe impl Pod for RawPeer {}

impl From<&Sandbox> for RawSandbox {
    /// Drops networks beyond the maximum. Containers with so many use nftables instead.
    fn from(sandbox: &Sandbox) -> Self {
        let mut network = [0; MAX_NETWORKS];
        for (place, key) in network.iter_mut().zip(&sandbox.networks) {
            *place = key.0;
        }
        let networks = u32::try_from(sandbox.networks.len().min(MAX_NETWORKS)).unwrap_or_default();
        let port = |of: fn(&Resolver) -> u16| sandbox.resolver.as_ref().map_or(0, of).to_be_bytes();
        Self { network, networks, udp: port(|r| r.udp), tcp: port(|r| r.tcp) }
    }
}

impl From<RawSandbox> for Sandbox {
    fn from(raw: RawSandbox) -> Self {
        let count = usize::try_from(raw.networks).unwrap_or(MAX_NETWORKS);
        let (udp, tcp) = (u16::from_be_bytes(raw.udp), u16::from_be_bytes(raw.tcp));
        Self {
            networks: raw.network.into_iter().take(count).map(NetworkKey).collect(),
            resolver: (udp != 0).then_some(Resolver { udp, tcp }),
        }
    }
}

impl From<Vip> for RawVip {
    fn from(vip: Vip) -> Self {
        Self { network: vip.network.0, address: raw(vip.addr) }
    }
}

impl From<RawVip> for Vip {
    fn from(raw: RawVip) -> Self {
        Self { network: NetworkKey(raw.network), addr: read(raw.address) }
    }
}

impl RawSlot {
    pub(super) fn new(vip: Vip, number: u32) -> Self {
        Self { vip: vip.into(), number, unused: 0 }
    }
}

impl From<SocketAddr> for RawPublished {
    /// The port in network byte order, as the low two bytes of a 32-bit number.
    fn from(at: SocketAddr) -> Self {
        Self { address: raw(at.ip()), port: at.port().to_be().into() }
    }
}

impl From<RawPublished> for SocketAddr {
    fn from(raw: RawPublished) -> Self {
        Self::new(read(raw.address), u16::from_be(u16::try_from(raw.port).unwrap_or_default()))
    }
}

impl From<Target> for RawTarget {
    fn from(target: Target) -> Self {
        Self { network: target.network.0, to: target.to.into(), unused: 0 }
    }
}

impl From<RawTarget> for Target {
    fn from(raw: RawTarget) -> Self {
        Self { network: NetworkKey(raw.network), to: raw.to.into() }
    }
}

impl RawPeer {
    pub(super) fn sandbox(&self) -> Cookie {
        Cookie(self.netns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_programs_have_the_same_limits() {
        for (name, limit) in [("NETWORKS", MAX_NETWORKS), ("BACKENDS", MAX_BACKENDS), ("PORTS", MAX_PORTS)] {
            let line = format!("#define {name} {limit} ");
            assert!(include_str!("../../bpf/maps.h").contains(&line), "{line}");
        }
    }

    #[test]
    fn there_is_no_padding() {
        assert_eq!(size_of::<RawSandbox>(), 8 * MAX_NETWORKS + 4 + 2 + 2);
        assert_eq!(size_of::<RawVip>(), 8 + 16);
        assert_eq!(size_of::<RawSlot>(), 24 + 4 + 4);
        assert_eq!(size_of::<RawPublished>(), 16 + 4);
        assert_eq!(size_of::<RawTarget>(), 8 + 20 + 4);
        assert_eq!(size_of::<RawPeer>(), 8 + 16);
    }

    #[test]
    fn what_is_written_is_read_back() {
        for resolver in [None, Some(Resolver { udp: 53, tcp: 50651 })] {
            let sandbox = Sandbox { networks: vec![NetworkKey(7), NetworkKey(u64::MAX)], resolver };
            assert_eq!(Sandbox::from(RawSandbox::from(&sandbox)), sandbox);
        }
        for addr in ["10.0.1.2", "fd00::2"] {
            let vip = Vip { network: NetworkKey(1), addr: addr.parse().unwrap() };
            assert_eq!(Vip::from(RawVip::from(vip)), vip);
            let target = Target { network: NetworkKey(1), to: SocketAddr::new(vip.addr, 8080) };
            assert_eq!(Target::from(RawTarget::from(target)), target);
        }
        assert_eq!(raw([10, 0, 1, 2].into())[10..], [255, 255, 10, 0, 1, 2]);
    }
}
