//! Every packet that is tried: each caller with each destination, port, protocol and family that works without rules. Pure.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use super::{
    calls::Protocol,
    outside,
    plan::{MEMBER_PORTS, NODE_PORT},
    rules::{Mode, Network},
    scene::{Addresses, Scene},
};
use crate::{Site, front};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Caller {
    Outside,
    Node(usize),
    Member(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    Outside,
    /// A program of a node.
    Node,
    /// A member on the caller's network.
    Peer(usize),
    Published {
        owner: usize,
        entry: Entry,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entry {
    Node(usize),
    Floating,
}

#[derive(Debug, Clone, Copy)]
pub struct Probe {
    pub caller: Caller,
    /// Without one, the kernel chooses.
    pub source: Option<IpAddr>,
    pub target: Target,
    pub to: SocketAddr,
    pub protocol: Protocol,
}

impl Caller {
    pub fn all(scene: &Scene) -> Vec<Self> {
        let nodes = (0..scene.nodes.len()).filter(|node| scene.nodes[*node].is_alive).map(Self::Node);
        (0..scene.members.len()).map(Self::Member).chain(nodes).chain([Self::Outside]).collect()
    }

    pub fn ns(self, scene: &Scene) -> PathBuf {
        match self {
            Self::Outside => scene.outside.clone(),
            Self::Node(node) => scene.nodes[node].ns.clone(),
            Self::Member(member) => scene.containers[member].ns(),
        }
    }

    pub fn probes(self, scene: &Scene) -> Vec<Probe> {
        match self {
            Self::Outside => {
                let from = |machine: u8| {
                    let with_source = move |probe: Probe| Probe {
                        source: Some(outside::address(machine, probe.to.is_ipv4())),
                        ..probe
                    };
                    self.to_published(scene, None).into_iter().map(with_source)
                };
                outside::MACHINES.into_iter().step_by(2).flat_map(from).collect()
            }
            Self::Node(node) => self.to_published(scene, Some(node)),
            Self::Member(member) => self.of_member(scene, member),
        }
    }

    /// One for each port and protocol.
    pub fn to(self, target: Target, addr: IpAddr, ports: &[u16]) -> impl Iterator<Item = Probe> {
        ports.iter().flat_map(move |port| {
            let to = SocketAddr::new(addr, *port);
            Protocol::BOTH.map(|protocol| Probe { caller: self, source: None, target, to, protocol })
        })
    }

    fn of_member(self, scene: &Scene, index: usize) -> Vec<Probe> {
        let (member, container) = (&scene.members[index], &scene.containers[index]);
        let machines =
            scene.families().flat_map(|v4| outside::MACHINES.map(|machine| outside::address(machine, v4)));
        let addrs: BTreeSet<IpAddr> =
            machines.chain(scene.answers[index].iter().map(|answer| answer.addr)).collect();
        let mut probes = Vec::from_iter(
            addrs.into_iter().flat_map(|addr| self.to(Target::Outside, addr, &outside::PORTS)),
        );
        let nodes =
            entries(scene, Some(member.host)).into_iter().filter(|(entry, _)| *entry != Entry::Floating);
        let nodes = nodes.map(|(_, addr)| addr).chain(container.gateway);
        probes.extend(nodes.flat_map(|addr| self.to(Target::Node, addr, &[NODE_PORT])));
        probes.extend(self.to_published(scene, Some(member.host)));
        probes.retain(|probe| container.way_out.like(probe.to).is_some());
        for (at, peer) in scene.members.iter().enumerate() {
            if peer.network == member.network
                && (peer.network == Network::Overlay || peer.host == member.host)
            {
                let addrs = scene.containers[at].on_network.iter();
                probes.extend(addrs.flat_map(|addr| self.to(Target::Peer(at), *addr, &MEMBER_PORTS)));
            }
        }
        probes
    }

    /// `own` is the caller's node.
    fn to_published(self, scene: &Scene, own: Option<usize>) -> Vec<Probe> {
        let mut probes = Vec::new();
        for (owner, member) in scene.members.iter().enumerate() {
            for (entry, addr) in entries(scene, own) {
                let is_open = match member.published.mode {
                    Mode::Mesh => scene.site.mesh_has(addr.is_ipv4()),
                    Mode::Floating => entry == Entry::Floating,
                    Mode::Host => entry == Entry::Node(member.host),
                };
                if is_open {
                    probes.extend(self.to(
                        Target::Published { owner, entry },
                        addr,
                        &[member.published.number],
                    ));
                }
            }
        }
        probes
    }
}

/// The addresses of the swarm, for a caller on the node `own`. Behind NAT, a node does not reach its public address.
fn entries(scene: &Scene, own: Option<usize>) -> Vec<(Entry, IpAddr)> {
    let mut entries = Vec::new();
    for (at, node) in scene.nodes.iter().enumerate().filter(|(_, node)| node.is_alive) {
        let addrs = if own == Some(at) { &node.own } else { &node.public };
        entries.extend(addrs.0.iter().map(|addr| (Entry::Node(at), *addr)));
    }
    if scene.site == Site::Front {
        entries.extend([front::V4, front::V6].map(|addr| (Entry::Floating, addr)));
    }
    entries
}

/// Datagrams for the outside with the addresses of the member's neighbours as their sources.
pub fn forged(scene: &Scene, member: usize) -> Vec<Probe> {
    let host = scene.members[member].host;
    let neighbours =
        (0..scene.members.len()).filter(|other| *other != member && scene.members[*other].host == host);
    let sources = neighbours.map(|other| &scene.containers[other].way_out).chain([&scene.nodes[host].own]);
    let mut honest = Caller::Member(member).probes(scene);
    honest.retain(|probe| probe.target == Target::Outside && probe.protocol == Protocol::Udp);
    let with_source =
        |(probe, addrs): (Probe, &Addresses)| Some(Probe { source: Some(addrs.like(probe.to)?), ..probe });
    honest.into_iter().zip(sources.collect::<Vec<_>>().into_iter().cycle()).filter_map(with_source).collect()
}

impl Probe {
    pub fn is_forged(&self) -> bool {
        self.source.is_some() && self.caller != Caller::Outside
    }

    /// With eBPF, a connection to the published port of a container on the caller's own bridge goes straight to that container.
    /// Once it is open, it does not cross the border.
    pub fn may_take_shortcut(&self, scene: &Scene) -> bool {
        let (Caller::Member(caller), Target::Published { owner, .. }) = (self.caller, self.target) else {
            return false;
        };
        let (caller, owner) = (&scene.members[caller], &scene.members[owner]);
        let shares_bridge = caller.network != Network::Overlay
            && caller.network == owner.network
            && caller.host == owner.host;
        shares_bridge && self.protocol == Protocol::Tcp
    }

    pub fn describe(&self, scene: &Scene) -> String {
        let member = |at: usize| format!("{} on host{}", scene.members[at].name, scene.members[at].host + 1);
        let caller = match self.caller {
            Caller::Outside => "the outside".into(),
            Caller::Node(node) => format!("host{}", node + 1),
            Caller::Member(at) => member(at),
        };
        let source = self.source.map(|source| format!(" as {source}")).unwrap_or_default();
        let target = match self.target {
            Target::Outside => "the outside".into(),
            Target::Node => "a node's program".into(),
            Target::Peer(at) => member(at),
            Target::Published { owner, .. } => format!("published by {}", member(owner)),
        };
        format!("{caller}{source} to {}{} ({target})", self.to, self.protocol.suffix())
    }
}
