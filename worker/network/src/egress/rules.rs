//! A container's rules for its way out, with all that the tables need to know about it. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use gossip::{NodeFact, PeerView};
use ipnet::IpNet;
use kernel::Ns;
use proto::model::policy::{Destinations, Policy};
use serde::{Deserialize, Serialize};

use crate::{
    assigned::Assigned,
    desired::{InterfaceLink, Mesh, Sandbox, Swarm},
    plan::egress_address::transit_addr,
};

/// One address of a container on one of the host's bridges.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Attachment {
    pub bridge: String,
    pub port: String,
    pub addr: IpAddr,
    /// The subnets of that network. The gateway bridge is no network of the container's, and has none.
    pub neighbours: Vec<IpNet>,
}

/// The node that has a floating address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Holder {
    Here,
    /// With the mark that leads a packet there.
    Node {
        mark: u32,
    },
}

/// The default is that of a container without such rules.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EgressRules {
    pub attachments: BTreeSet<Attachment>,
    /// None unless they are enforced.
    pub destinations: Option<Arc<Destinations>>,
    /// Its egress addresses, and their holders if any are known.
    pub exits: BTreeMap<IpAddr, Option<Holder>>,
}

pub fn attachments(sandbox: &Sandbox) -> impl Iterator<Item = Attachment> {
    let on_host =
        sandbox.interfaces.iter().chain(&sandbox.gateway).filter_map(|interface| match &interface.link {
            InterfaceLink::Veth(port) if port.ns == Ns::Host => Some((interface, port)),
            _ => None,
        });
    on_host.flat_map(|(interface, port)| {
        interface.addrs.iter().map(|own| {
            let subnets = [own.subnet()].into_iter().chain(interface.routes.iter().copied());
            let is_neighbour =
                |subnet: &IpNet| interface.network.is_some() && subnet.addr().is_ipv4() == own.addr.is_ipv4();
            let neighbours = subnets.filter(is_neighbour).collect();
            Attachment { bridge: port.bridge.clone(), port: port.name.clone(), addr: own.addr, neighbours }
        })
    })
}

/// The node that clients reach at an address. A holder whose daemon is away is dead to gossip, but its kernel goes on serving.
pub fn holding_node(addr: IpAddr, view: &PeerView) -> Option<&NodeFact> {
    let claims = view.nodes.values().filter_map(|node| Some((node, node.claims.get(&addr)?)));
    let holders = claims.filter(|(_, claim)| claim.holds());
    holders.max_by_key(|(node, claim)| (node.alive, claim.rank(&node.node))).map(|(node, _)| &**node)
}

pub fn holder(addr: IpAddr, swarm: Swarm<'_>, mesh: &Mesh) -> Option<Holder> {
    if !mesh.egress_addrs.contains(&addr) {
        return None;
    }
    let node = holding_node(addr, swarm.view)?;
    if node.node == swarm.member.me {
        return Some(Holder::Here);
    }
    mesh.peers.get(&node.node).map(|peer| Holder::Node { mark: peer.mark })
}

/// The addresses of the swarm's nodes, and its floating ones.
pub fn inside(view: &PeerView, assigned: &Assigned) -> BTreeSet<IpAddr> {
    let nodes = view.nodes.values();
    let of_nodes =
        nodes.flat_map(|node| node.host_addrs.iter().copied().chain([node.vtep, node.gossip_addr.ip()]));
    of_nodes.chain(assigned.policy.egress_addrs.iter().copied()).collect()
}

impl EgressRules {
    /// The rules after these. An address keeps its last holder until it has another, so that connections wait for that one.
    pub fn following(
        &self,
        policy: &Policy,
        attachments: impl Iterator<Item = Attachment>,
        mut holder: impl FnMut(IpAddr) -> Option<Holder>,
    ) -> Self {
        let destinations = policy.enforced_destinations().cloned();
        if destinations.is_none() && policy.egress_addrs.is_empty() {
            return Self::default();
        }
        let exit = |addr: &IpAddr| (*addr, holder(*addr).or_else(|| *self.exits.get(addr)?));
        Self {
            attachments: attachments.collect(),
            destinations,
            exits: policy.egress_addrs.iter().map(exit).collect(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.destinations.is_none() && self.exits.is_empty()
    }

    pub fn addrs(&self) -> impl Iterator<Item = IpAddr> {
        self.attachments.iter().map(|attachment| attachment.addr)
    }

    pub fn ports(&self) -> BTreeSet<String> {
        self.attachments.iter().map(|attachment| attachment.port.clone()).collect()
    }

    /// The source with which connections from one of its addresses leave this node, and where they go.
    pub fn source(&self, own: IpAddr) -> Option<(IpAddr, Holder)> {
        let (addr, holder) = self.exits.iter().find(|(addr, _)| addr.is_ipv4() == own.is_ipv4())?;
        let holder = (*holder)?;
        Some((if holder == Holder::Here { *addr } else { transit_addr(*addr) }, holder))
    }

    /// Its addresses whose connections conntrack has given a source that no longer holds.
    pub fn with_other_source(&self, before: &Self) -> BTreeSet<IpAddr> {
        let source =
            |rules: &Self, own| (rules.exits.is_empty(), rules.source(own).map(|(source, _)| source));
        self.addrs().chain(before.addrs()).filter(|own| source(self, *own) != source(before, *own)).collect()
    }
}
