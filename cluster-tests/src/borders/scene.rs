//! Who has which address, and who has been told which. The model and the probes need nothing else of a running swarm.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use super::rules::Member;
use crate::Site;

pub struct Scene {
    pub site: Site,
    pub members: Vec<Member>,
    pub nodes: Vec<Node>,
    /// In the order of the members, like the answers.
    pub containers: Vec<Container>,
    pub answers: Vec<Vec<Answer>>,
    /// The outside's network namespace.
    pub outside: PathBuf,
    /// A host's ruleset may have been flushed, and not be repaired yet.
    pub may_lack_tables: bool,
}

pub struct Node {
    pub ns: PathBuf,
    /// The addresses of its own interface.
    pub own: Addresses,
    /// Where others reach it.
    pub public: Addresses,
    /// The source of its connections, as others see it.
    pub seen_as: Addresses,
    pub is_alive: bool,
}

#[derive(Default)]
pub struct Container {
    pub name: String,
    /// Its directory in `/proc`.
    pub process: PathBuf,
    /// Its addresses on its network, and its service's virtual IPs.
    pub on_network: Vec<IpAddr>,
    /// The source of its packets for the outside, in the families for which it has a route.
    pub way_out: Addresses,
    /// The node's IPv4 address on its bridge.
    pub gateway: Option<IpAddr>,
}

impl Container {
    pub fn ns(&self) -> PathBuf {
        self.process.join("ns/net")
    }
}

/// An address that a container has got for a name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Answer {
    pub name: &'static str,
    pub addr: IpAddr,
    /// Its daemon has restarted while no rule depended on it.
    pub may_be_forgotten: bool,
}

/// At most one of each family.
#[derive(Default)]
pub struct Addresses(pub Vec<IpAddr>);

impl Addresses {
    pub fn like(&self, other: SocketAddr) -> Option<IpAddr> {
        self.0.iter().copied().find(|addr| addr.is_ipv4() == other.is_ipv4())
    }
}

impl Scene {
    /// Each family of the site, as whether it is IPv4.
    pub fn families(&self) -> impl Iterator<Item = bool> {
        [true, false].into_iter().filter(|v4| self.site.has(*v4))
    }
}
