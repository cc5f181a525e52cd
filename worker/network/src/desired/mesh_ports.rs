//! The ports of the routing mesh on this node, and the tasks to which each leads.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use persistent::OrdMap;
use proto::model::{Port, Protocol, ServiceId, policy::Clients};

use super::{HostPort, LocalFacts, Mesh, RestrictedPort, RestrictedPorts, effective_clients};
use crate::{
    cursor::changed_keys,
    flows::End,
    plan::names::fnv1a,
    services::{
        Backend, PortRange, PublishedAt, PublishedPort, ServiceTable,
        published::{Published, Share},
        ready::serving_addrs,
    },
};

/// A service with more ports than this, a range counting as one, gives each only [`WINDOW`] of its tasks, and each port others.
/// With all of them, every port would take hundreds of elements, on every node.
const MANY_PORTS: usize = 256;
/// The number of tasks that need only one slot each.
const WINDOW: usize = 16;

/// A published port, at one address or at all.
pub type MeshPort = (PortRange, Option<IpAddr>);

pub type MeshPorts = OrdMap<MeshPort, Arc<MeshTargets>>;

/// The backends of a port.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MeshTargets {
    /// One entry per service that publishes the port and has ready tasks, with its weight; usually there is only one.
    pub shares: Vec<(u16, Vec<MeshBackend>)>,
    /// The client's address determines the backend.
    pub client_affinity: bool,
}

impl MeshTargets {
    /// Whether this port needs the interval maps.
    pub fn needs_ranges(&self, port: &MeshPort) -> bool {
        needs_ranges(port, self.client_affinity)
    }
}

fn needs_ranges((ports, addr): &MeshPort, client_affinity: bool) -> bool {
    !ports.is_one() || addr.is_some() || client_affinity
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

/// A port that this node answers.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Listener {
    published: Arc<PublishedPort>,
    /// The port's number, if its service has [`MANY_PORTS`].
    window: Option<Port>,
}

impl Listener {
    /// A client of a shared port may get a task of any of its services, so all of them have to allow it.
    fn restriction(&self, (ports, addr): MeshPort, default: Option<&Clients>) -> Option<RestrictedPort> {
        let shares = self.published.shares.iter();
        let restricting =
            shares.filter_map(|share| Some((share, effective_clients(share.from.as_ref(), default)?)));
        let restricting = Vec::from_iter(restricting);
        let (first, _) = restricting.iter().min_by_key(|(share, _)| share.mode)?;
        let counting = restricting.iter().filter(|(share, _)| share.mode == first.mode);
        let clients =
            counting.map(|(_, clients)| clients.clone()).reduce(|all, more| all.intersection(&more))?;
        Some(RestrictedPort {
            addr,
            ports,
            clients,
            mode: first.mode,
            server: End::Service(first.service_name.clone()),
        })
    }

    /// Its backends. Each counts once per family, and only if a packet for it would arrive.
    fn targets(&self, table: &ServiceTable, mesh: &Mesh) -> MeshTargets {
        let Self { published, window } = self;
        let share = |share: &Share| {
            let (mut here, mut there) = (Vec::new(), Vec::new());
            let all = &table.mesh_backends.get(&share.service)?.backends;
            let (first, count) = match window.filter(|_| all.len() > WINDOW && !published.prefer_local) {
                Some(port) => (usize::from(port) * WINDOW % all.len(), WINDOW),
                None => (0, all.len()),
            };
            for backend in all.iter().cycle().skip(first).take(count) {
                let replica_key = replica_key(backend);
                let at = |addr| MeshBackend { replica_key, addr, port: share.target };
                for addr in serving_addrs(backend) {
                    if let Some(gateway) = mesh.local_tasks.get(addr) {
                        here.push(at(*gateway));
                    } else if mesh.remote_tasks.contains_key(addr) {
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
}

/// All ports that this node answers. They do not depend on tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Listeners {
    all: BTreeMap<MeshPort, Listener>,
    by_service: BTreeMap<ServiceId, Vec<MeshPort>>,
    pub(super) needs_ranges: bool,
    pub(super) restricted: RestrictedPorts,
    /// What they were computed from.
    published: Arc<Published>,
    interfaces: BTreeMap<String, BTreeSet<IpAddr>>,
    conflicts: BTreeSet<HostPort>,
    default_clients: Option<Clients>,
}

impl Listeners {
    pub(super) fn following(earlier: &Arc<Self>, table: &ServiceTable, local: &LocalFacts) -> Arc<Self> {
        let is_current = earlier.published == table.published
            && earlier.interfaces == local.interfaces
            && earlier.conflicts == local.port_conflicts
            && earlier.default_clients == local.default_clients;
        if is_current {
            return Arc::clone(earlier);
        }
        let all = listeners(&table.published, local);
        let mut by_service = BTreeMap::<ServiceId, Vec<MeshPort>>::new();
        for (port, listener) in &all {
            for share in &listener.published.shares {
                by_service.entry(share.service.clone()).or_default().push(*port);
            }
        }
        let restricted = all
            .iter()
            .filter_map(|(port, listener)| listener.restriction(*port, local.default_clients.as_ref()));
        Arc::new(Self {
            restricted: Arc::new(restricted.collect()),
            default_clients: local.default_clients.clone(),
            needs_ranges: all
                .iter()
                .any(|(port, listener)| needs_ranges(port, listener.published.client_affinity)),
            all,
            by_service,
            published: Arc::clone(&table.published),
            interfaces: local.interfaces.clone(),
            conflicts: local.port_conflicts.clone(),
        })
    }

    pub(super) fn has(&self, service: &ServiceId, protocol: Protocol) -> bool {
        self.by_service.get(service).into_iter().flatten().any(|(ports, _)| ports.protocol == protocol)
    }
}

fn listeners(published: &Published, local: &LocalFacts) -> BTreeMap<MeshPort, Listener> {
    let mut counts: BTreeMap<&ServiceId, usize> = BTreeMap::new();
    for share in published.values().flat_map(|published| &published.shares) {
        *counts.entry(&share.service).or_default() += 1;
    }
    counts.retain(|_, ports| *ports > MANY_PORTS);
    let mut all = Vec::with_capacity(published.len());
    for ((range, at), published) in published {
        let has_many = published.shares.iter().any(|share| counts.contains_key(&share.service));
        let window = (has_many && range.is_one() && !published.client_affinity).then_some(range.first);
        let listener = Listener { published: Arc::clone(published), window };
        for addr in local.addrs(at) {
            let of_others =
                local.port_conflicts.iter().filter(|p| (p.protocol, p.addr) == (range.protocol, addr));
            let left = range.without(&of_others.map(|p| p.port).collect());
            all.extend(left.into_iter().map(|range| ((range, addr), listener.clone())));
        }
    }
    all.into_iter().collect()
}

/// The ports of a mesh that has all else. It still has those for the `earlier` listeners, and the tasks of the `touched` services
/// may have changed since.
pub(super) fn following(
    mesh: &Mesh,
    earlier: &Arc<Listeners>,
    touched: BTreeSet<&ServiceId>,
    table: &ServiceTable,
) -> MeshPorts {
    let Listeners { all, by_service, .. } = &*mesh.listeners;
    let mut outdated: BTreeSet<&MeshPort> =
        touched.into_iter().filter_map(|id| by_service.get(id)).flatten().collect();
    if !Arc::ptr_eq(earlier, &mesh.listeners) {
        outdated.extend(changed_keys(&earlier.all, all));
    }
    let mut ports = mesh.ports.clone();
    for port in outdated {
        persistent::assign(
            &mut ports,
            port,
            all.get(port).map(|listener| Arc::new(listener.targets(table, mesh))),
        );
    }
    ports
}
