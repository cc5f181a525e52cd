//! The desired state of the routing mesh on this node.

use gossip::{NodeFact, Nodes};
use persistent::{Change, OrdMap};
use proto::{
    model::{Protocol, ServiceId, VpnNumber},
    rules::network::V6_LEAST_MTU,
};

use super::{mesh_ports::Listeners, *};
use crate::{cursor::changed_keys, plan::egress_address, services::Backends};

/// Another node in the mesh.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeshPeer {
    /// MAC of its ingress device.
    pub mac: Mac,
    /// Its data-path address.
    pub vtep: IpAddr,
    /// Its addresses on `ingress`.
    pub addrs: Vec<IpAddr>,
    /// Addresses of its interfaces.
    pub host_addrs: Vec<IpAddr>,
    /// Connection mark of flows from this node.
    pub mark: u32,
    /// Conntrack zone of flows from this node.
    pub zone: u16,
}

pub type MeshPeers = OrdMap<NodeId, Arc<MeshPeer>>;

/// The routing mesh on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mesh {
    /// The `ingress` network.
    pub id: NetworkId,
    /// VNI.
    pub vni: Vni,
    /// MTU of the device.
    pub mtu: u32,
    /// MAC of the device.
    pub mac: Mac,
    /// This node's addresses on `ingress`.
    pub addrs: Vec<IpAddr>,
    /// The subnets of `ingress`.
    pub subnets: Vec<IpNet>,
    /// Other nodes.
    pub peers: MeshPeers,
    /// Ingress addresses of tasks on other nodes, with their nodes.
    pub remote_tasks: OrdMap<IpAddr, Arc<MeshPeer>>,
    /// Ingress addresses of tasks on this node, with their addresses on the gateway bridge.
    pub local_tasks: BTreeMap<IpAddr, IpAddr>,
    /// Published ports with their backends.
    pub ports: MeshPorts,
    /// The floating addresses from which other nodes' connections may leave here.
    pub egress_addrs: BTreeSet<IpAddr>,
    pub(super) listeners: Arc<Listeners>,
}

impl Mesh {
    /// Whether any port needs the interval maps.
    pub fn needs_ranges(&self) -> bool {
        self.listeners.needs_ranges
    }

    pub fn restricted(&self) -> &RestrictedPorts {
        &self.listeners.restricted
    }

    /// Whether this node answers a port of the service with this protocol.
    pub fn publishes(&self, service: &ServiceId, protocol: Protocol) -> bool {
        self.listeners.has(service, protocol)
    }
}

impl MeshPeer {
    /// None for a node that has no address on `ingress` yet.
    fn of(node: &NodeFact, marks: Marks, is_carried: impl Fn(&IpAddr) -> bool) -> Option<Self> {
        let mac = Mac::of_any(node.ingress_addrs.iter().copied())?;
        let inner = VpnNumber::of(node.vtep).map(|_| node.vtep);
        Some(Self {
            mac,
            vtep: node.vtep,
            addrs: node.ingress_addrs.iter().copied().filter(is_carried).collect(),
            host_addrs: node.host_addrs.iter().copied().chain(inner).collect(),
            mark: marks.from_node(mac),
            zone: Marks::zone(mac),
        })
    }
}

fn local_tasks(local: &LocalFacts, is_carried: impl Fn(&IpAddr) -> bool) -> BTreeMap<IpAddr, IpAddr> {
    let mut tasks = BTreeMap::new();
    for s in local.sandboxes.values() {
        for mesh_addr in s.workload.ingress_addrs.iter().filter(|addr| is_carried(addr)) {
            let to = local.gateway_addrs(s).find(|a| a.addr.is_ipv4() == mesh_addr.is_ipv4());
            tasks.extend(to.map(|to| (*mesh_addr, to.addr)));
        }
    }
    tasks
}

pub(super) fn following(
    earlier: Option<&NodeDesired>,
    Swarm { member: Member { me, underlay, marks, .. }, assigned, view }: Swarm<'_>,
    local: &LocalFacts,
    table: &ServiceTable,
    sources: &Sources,
) -> Option<Mesh> {
    let network = assigned.networks.values().find(|n| n.spec.ingress)?;
    let allocation = network.allocation.as_ref()?;
    let is_carried = |addr: &IpAddr| network.carries(*addr) && (addr.is_ipv4() || local.ipv6 == Ipv6::On);
    let own = &assigned.node.as_ref()?.ingress_addrs;
    let earlier =
        earlier.filter(|earlier| earlier.mesh.is_some() && earlier.sources.has_same(sources, &network.id));
    let before = earlier.and_then(|earlier| earlier.mesh.as_ref());
    let listeners_before = before.map(|before| Arc::clone(&before.listeners)).unwrap_or_default();
    let mut mesh = Mesh {
        id: network.id.clone(),
        vni: allocation.vni,
        // Whether the mesh has IPv6 is the managers' decision, since all nodes have to agree on it.
        mtu: allocation.mtu.min(underlay.inner_mtu().max(V6_LEAST_MTU)),
        mac: Mac::of_any(own.iter().copied())?,
        addrs: own.iter().copied().filter(is_carried).collect(),
        subnets: allocation.subnets.iter().map(|s| s.subnet).filter(|net| is_carried(&net.addr())).collect(),
        peers: before.map(|before| before.peers.clone()).unwrap_or_default(),
        remote_tasks: before.map(|before| before.remote_tasks.clone()).unwrap_or_default(),
        local_tasks: local_tasks(local, is_carried),
        ports: before.map(|before| before.ports.clone()).unwrap_or_default(),
        egress_addrs: egress_address::usable(&assigned.policy.egress_addrs),
        listeners: Listeners::following(&listeners_before, table, local),
    };

    let no_nodes = Nodes::new();
    let nodes_before = earlier.map_or(&no_nodes, |earlier| &earlier.sources.view.nodes);
    for Change { key: id, new, .. } in persistent::changes(nodes_before, &view.nodes) {
        let peer = new.filter(|_| id != me).and_then(|node| MeshPeer::of(node, *marks, is_carried));
        persistent::assign(&mut mesh.peers, id, peer.map(Arc::new));
    }

    let endpoints = view.endpoints.on(&network.id);
    let mut addrs = sources.touched_addrs(earlier.map(|earlier| &earlier.sources), &network.id);
    addrs.extend(before.into_iter().flat_map(|before| changed_keys(&before.local_tasks, &mesh.local_tasks)));
    for addr in &addrs {
        let peer = endpoints.at(*addr).iter().rev().find_map(|record| mesh.peers.get(&record.node));
        let is_remote = is_carried(addr) && !mesh.local_tasks.contains_key(addr);
        persistent::assign(&mut mesh.remote_tasks, addr, peer.filter(|_| is_remote).cloned());
    }

    let no_backends = Backends::new();
    let backends_before = earlier.map_or(&no_backends, |earlier| &earlier.table.mesh_backends);
    let with_other_backends =
        persistent::changes(backends_before, &table.mesh_backends).map(|change| change.key);
    let at_addrs = addrs.iter().flat_map(|addr| endpoints.at(*addr)).map(|record| &record.service);
    mesh.ports =
        mesh_ports::following(&mesh, &listeners_before, with_other_backends.chain(at_addrs).collect(), table);
    Some(mesh)
}
