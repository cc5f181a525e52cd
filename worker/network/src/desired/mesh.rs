//! The desired state of the routing mesh on this node.

use proto::{model::ServiceId, rules::network::V6_LEAST_MTU};

use super::*;
use crate::{
    plan::names::fnv1a,
    services::{
        Backend, PortRange, PublishedAt, PublishedPort,
        published::{Published, Share},
        table::{Backends, serving_addrs},
    },
};

/// A service with more ports than this, a range counting as one, gives each only [`WINDOW`] of its tasks, and each port others.
/// With all of them, every port would take hundreds of elements, on every node.
const MANY_PORTS: usize = 256;
/// The number of tasks that need only one slot each.
const WINDOW: usize = 16;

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

pub type MeshPeers = BTreeMap<NodeId, MeshPeer>;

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
    pub peers: Arc<MeshPeers>,
    /// Ingress addresses of tasks on other nodes, with the MAC of their node.
    pub remote_tasks: BTreeMap<IpAddr, Mac>,
    /// Ingress addresses of tasks on this node, with their addresses on the gateway bridge.
    pub local_tasks: BTreeMap<IpAddr, IpAddr>,
    /// Published ports with their backends.
    pub ports: Arc<MeshPorts>,
    sources: PortSources,
}

/// What the published ports were computed from, beside the tasks' addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PortSources {
    published: Arc<Published>,
    backends: Arc<Backends>,
    interfaces: BTreeMap<String, BTreeSet<IpAddr>>,
    conflicts: BTreeSet<HostPort>,
}

/// Published ports, each at one address or at all.
pub type MeshPorts = BTreeMap<(PortRange, Option<IpAddr>), MeshTargets>;

impl Mesh {
    /// Whether any port needs the interval maps.
    pub fn needs_ranges(&self) -> bool {
        self.ports.iter().any(|(port, to)| to.needs_ranges(port))
    }
}

/// The backends of a port.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MeshTargets {
    /// One entry per service that publishes the port and has ready tasks, with its weight; usually there is only one.
    pub shares: Vec<(u16, Vec<MeshBackend>)>,
    /// The client's address determines the backend.
    pub client_affinity: bool,
}

impl MeshTargets {
    /// Whether this port needs the interval maps. `addr`: where it is published.
    pub fn needs_ranges(&self, (ports, addr): &(PortRange, Option<IpAddr>)) -> bool {
        !ports.is_one() || addr.is_some() || self.client_affinity
    }
}

/// A task that accepts connections to a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MeshBackend {
    /// Identifies its slot, or its node for a global service. A replacement task gets the same number.
    pub replica_key: u64,
    /// Its address, as reachable from this node.
    pub addr: IpAddr,
    /// Its port; for a range, the first of the same ports at the task.
    pub port: Port,
}

impl LocalFacts {
    /// The addresses of this machine at which a port is published; none = all.
    fn addrs(&self, at: &PublishedAt) -> Vec<Option<IpAddr>> {
        match at {
            PublishedAt::Everywhere => vec![None],
            PublishedAt::Addr(addr) => vec![Some(*addr)],
            PublishedAt::Interface(name) => {
                self.interfaces.get(name).into_iter().flatten().copied().map(Some).collect()
            }
        }
    }

    /// All ports that have to be reserved for the mesh, each with the service's name and the length of its range.
    pub fn mesh_ports<'a>(
        &'a self,
        table: &'a ServiceTable,
    ) -> impl Iterator<Item = (HostPort, &'a str, usize)> {
        table.published.iter().flat_map(move |((ports, at), published)| {
            let PortRange { protocol, first, last } = *ports;
            let service = published.shares.first().map_or("", |share| share.service_name.as_str());
            let count = usize::from(last - first) + 1;
            self.addrs(at).into_iter().flat_map(move |addr| {
                (first..=last).map(move |port| (HostPort { protocol, port, addr }, service, count))
            })
        })
    }
}

fn replica_key(task: &Backend) -> u64 {
    match task.slot {
        0 => fnv1a(&[task.service.as_str(), task.node.as_str()]),
        slot => fnv1a(&[task.service.as_str(), &slot.to_string()]),
    }
}

/// The backends of a port. Each counts once per family, and only if a packet for it would arrive. `window`: the port's number, if
/// its service has [`MANY_PORTS`].
fn targets(
    published: &PublishedPort,
    window: Option<Port>,
    backends: &Backends,
    local_tasks: &BTreeMap<IpAddr, IpAddr>,
    remote_tasks: &BTreeMap<IpAddr, Mac>,
) -> MeshTargets {
    let share = |share: &Share| {
        let (mut here, mut there) = (Vec::new(), Vec::new());
        let all = backends.get(&share.service)?;
        let (first, count) = match window.filter(|_| all.len() > WINDOW && !published.prefer_local) {
            Some(port) => (usize::from(port) * WINDOW % all.len(), WINDOW),
            None => (0, all.len()),
        };
        for backend in all.iter().cycle().skip(first).take(count) {
            let replica_key = replica_key(backend);
            let at = |addr| MeshBackend { replica_key, addr, port: share.target };
            for addr in serving_addrs(backend) {
                if let Some(gateway) = local_tasks.get(addr) {
                    here.push(at(*gateway));
                } else if remote_tasks.contains_key(addr) {
                    there.push(at(*addr));
                }
            }
        }
        if !published.prefer_local || here.is_empty() {
            here.append(&mut there);
        }
        Some((share.weight, here))
    };
    let client_affinity = published.client_affinity;
    MeshTargets { shares: published.shares.iter().filter_map(share).collect(), client_affinity }
}

fn ports(
    table: &ServiceTable,
    local: &LocalFacts,
    local_tasks: &BTreeMap<IpAddr, IpAddr>,
    remote_tasks: &BTreeMap<IpAddr, Mac>,
) -> MeshPorts {
    let mut ports = Vec::with_capacity(table.published.len());
    let mut counts: BTreeMap<&ServiceId, usize> = BTreeMap::new();
    for share in table.published.values().flat_map(|published| &published.shares) {
        *counts.entry(&share.service).or_default() += 1;
    }
    counts.retain(|_, ports| *ports > MANY_PORTS);
    for ((range, at), published) in &*table.published {
        let has_many = published.shares.iter().any(|share| counts.contains_key(&share.service));
        let window = (has_many && range.is_one() && !published.client_affinity).then_some(range.first);
        let to = targets(published, window, &table.mesh_backends, local_tasks, remote_tasks);
        // The usual case, which needs no copies.
        if *at == PublishedAt::Everywhere && local.port_conflicts.is_empty() {
            ports.push(((*range, None), to));
            continue;
        }
        for addr in local.addrs(at) {
            let of_others =
                local.port_conflicts.iter().filter(|p| (p.protocol, p.addr) == (range.protocol, addr));
            let left = range.without(&of_others.map(|p| p.port).collect());
            ports.extend(left.into_iter().map(|range| ((range, addr), to.clone())));
        }
    }
    ports.into_iter().collect()
}

/// The mesh; shares the ports of an earlier one if they are the same.
pub(super) fn mesh(
    earlier: Option<&Mesh>,
    swarm: Swarm<'_>,
    local: &LocalFacts,
    table: &ServiceTable,
) -> Option<Mesh> {
    let Swarm { member: Member { me, underlay, marks, .. }, assigned, view } = swarm;
    let network = assigned.networks.values().find(|n| n.spec.ingress)?;
    let allocation = network.allocation.as_ref()?;
    let is_carried = |addr: &IpAddr| network.carries(*addr) && (addr.is_ipv4() || local.ipv6 == Ipv6::On);
    let carried = |addrs: &[IpAddr]| addrs.iter().copied().filter(is_carried).collect::<Vec<_>>();
    let own = &assigned.node.as_ref()?.ingress_addrs;
    let (addrs, mac) = (carried(own), Mac::of_any(own.iter().copied())?);

    let mut peers = Vec::new();
    for (id, node) in view.nodes.iter().filter(|(id, _)| *id != me) {
        let Some(mac) = Mac::of_any(node.ingress_addrs.iter().copied()) else { continue };
        let mark = marks.from_node(mac);
        let addrs = carried(&node.ingress_addrs);
        let inner = proto::model::VpnNumber::of(node.vtep).map(|_| node.vtep);
        let host_addrs = node.host_addrs.iter().copied().chain(inner).collect();
        let zone = Marks::zone(mac);
        peers.push((id.clone(), MeshPeer { mac, vtep: node.vtep, addrs, host_addrs, mark, zone }));
    }
    let peers = Arc::new(MeshPeers::from_iter(peers));

    let mut local_tasks = BTreeMap::new();
    for s in local.sandboxes.values() {
        for mesh_addr in s.workload.ingress_addrs.iter().filter(|addr| is_carried(addr)) {
            let to = local.gateway_addrs(s).find(|a| a.addr.is_ipv4() == mesh_addr.is_ipv4());
            local_tasks.extend(to.map(|to| (*mesh_addr, to.addr)));
        }
    }
    let mut remote_tasks = Vec::new();
    for record in view.endpoints_of(&network.id) {
        if let Some(peer) = peers.get(&record.node) {
            let here = record.addrs.iter().filter(|addr| is_carried(addr) && !local_tasks.contains_key(addr));
            remote_tasks.extend(here.map(|addr| (*addr, peer.mac)));
        }
    }
    let remote_tasks = BTreeMap::from_iter(remote_tasks);

    let sources = PortSources {
        published: Arc::clone(&table.published),
        backends: Arc::clone(&table.mesh_backends),
        interfaces: local.interfaces.clone(),
        conflicts: local.port_conflicts.clone(),
    };
    let same = earlier.filter(|earlier| {
        earlier.sources == sources
            && (&earlier.local_tasks, &earlier.remote_tasks) == (&local_tasks, &remote_tasks)
    });
    let ports = match same {
        Some(earlier) => Arc::clone(&earlier.ports),
        None => Arc::new(ports(table, local, &local_tasks, &remote_tasks)),
    };

    Some(Mesh {
        id: network.id.clone(),
        vni: allocation.vni,
        // Whether the mesh has IPv6 is the managers' decision, since all nodes have to agree on it.
        mtu: allocation.mtu.min(underlay.inner_mtu().max(V6_LEAST_MTU)),
        mac,
        addrs,
        subnets: allocation.subnets.iter().map(|s| s.subnet).filter(|net| is_carried(&net.addr())).collect(),
        peers,
        remote_tasks,
        local_tasks,
        ports,
        sources,
    })
}
