//! Sites: the kinds of network between hosts. `RN_TEST_SITE` (`make test SITE=…`) chooses one for all tests that name none.

mod homes;
mod vpn;
mod wiring;

use std::{
    fmt,
    net::{Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

use anyhow::{Context, Result};

pub(crate) use wiring::Equipment;

/// A kind of network between hosts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Site {
    /// One fast Ethernet with both families.
    #[default]
    Lan,
    /// Each host is behind 1:1 NAT and advertises its public address, which it cannot reach itself. Some have the same private one.
    Cloud,
    /// The hosts reach each other through TUN devices of `wireguard-go` with an MTU of 1280. Clients come over the Ethernet.
    Vpn,
    /// Each host has a line of 2 Mbit/s. Where the kernel has netem, a packet between two takes 150 ms, and 1 % are lost.
    Thin,
    /// The hosts are in 10.0.10.0/24. Clients are behind a router, in the subnet that a swarm gives its first overlay.
    Vpc,
    /// The hosts have a private network with an MTU of 1450 on `eth1`. On the public one, the swarm's ports are closed.
    TwoNics,
    /// One Ethernet without IPv4.
    Ipv6Only,
    /// One public host, and the others in two homes with the same private subnet. One of the routers draws its ports at random.
    /// The swarm is inside its own WireGuard.
    Homes,
    /// The LAN, with a floating address of each family.
    Front,
}

impl Site {
    /// All sites.
    pub const ALL: [Self; 9] = [
        Self::Lan,
        Self::Cloud,
        Self::Vpn,
        Self::Thin,
        Self::Vpc,
        Self::TwoNics,
        Self::Ipv6Only,
        Self::Homes,
        Self::Front,
    ];

    /// The site that the environment names, if any.
    pub fn named() -> Result<Option<Self>> {
        let name = std::env::var("RN_TEST_SITE").ok().filter(|name| !name.is_empty());
        name.map(|name| name.parse()).transpose()
    }

    /// The site of tests that name none.
    pub fn chosen() -> Result<Self> {
        Ok(Self::named()?.unwrap_or_default())
    }

    /// Whether hosts and clients have addresses of this family.
    pub fn has(self, v4: bool) -> bool {
        self != if v4 { Self::Ipv6Only } else { Self::Homes }
    }

    /// Whether overlays have this family unless somebody asks for it.
    pub fn overlays_have(self, v4: bool) -> bool {
        v4 || self != Self::Vpn
    }

    /// Whether clients reach the routing mesh over this family.
    pub fn mesh_has(self, v4: bool) -> bool {
        self.has(v4) && self.overlays_have(v4)
    }

    /// The addresses with this last byte on the hosts' segment.
    pub(crate) fn addrs(self, host: u8) -> (Ipv4Addr, Ipv6Addr) {
        let v4 = if self == Self::Vpc { [10, 0, 10, host] } else { [10, 77, 0, host] };
        (v4.into(), Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, host.into()))
    }

    fn name(self) -> &'static str {
        match self {
            Self::Lan => "lan",
            Self::Cloud => "cloud",
            Self::Vpn => "vpn",
            Self::Thin => "thin",
            Self::Vpc => "vpc",
            Self::TwoNics => "two-nics",
            Self::Ipv6Only => "ipv6-only",
            Self::Homes => "homes",
            Self::Front => "front",
        }
    }
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Site {
    type Err = anyhow::Error;

    fn from_str(name: &str) -> Result<Self> {
        let found = Self::ALL.into_iter().find(|site| site.name() == name);
        found.with_context(|| {
            format!("there is no site {name:?}: choose from {}", Self::ALL.map(Self::name).join(", "))
        })
    }
}
