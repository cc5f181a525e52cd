//! The [`ServiceTable`]: names, virtual IPs, published ports and their backends.
//!
//! Computed from the assignments and the gossip view; there are no counters or incremental updates. What does not depend on
//! tasks ([`NetworkServices`]) is shared with the table before.
//!
//! * A task is a backend while its record says ready. A draining task keeps its record (and PTR) but gets no new
//!   connections.
//! * Tasks on dead nodes are left out, unless a service would then have none. In that case all are kept, since it is more
//!   likely that this node is cut off.
//! * Names are per network, in lower case and without a trailing dot. `ingress` has no names. An alias `*.example` matches
//!   every name with that ending that has no better match.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use gossip::{EndpointRecord, EndpointState, NodeFact, PeerView};
use proto::model::{Network, NetworkDriver, NetworkId, NodeId, ServiceId, TaskId};

use super::{
    names::{Addresses, NameIndex},
    of_network::{NetworkServices, ServicesByNetwork, has_same_services, services_by_network},
    published::{self, Published},
};
use crate::{assigned::Assigned, plan::names::fnv1a};

/// A task that accepts new connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backend {
    /// The task.
    pub task: TaskId,
    /// Its node.
    pub node: NodeId,
    /// Identifies its slot, or its node for a global service. A replacement task gets the same number.
    pub replica_key: u64,
    /// Its addresses on this network, at most one per family.
    pub addrs: Vec<IpAddr>,
}

/// The ready tasks of each service that has any, ordered by id.
pub type Backends = BTreeMap<ServiceId, Vec<Backend>>;

/// The services and names of one network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkTable {
    /// Its name.
    pub name: String,
    /// Internal network: if a sandbox has only such networks, unanswered queries are not forwarded.
    pub internal: bool,
    /// Its services without their tasks.
    pub services: Arc<NetworkServices>,
    /// Its services' ready tasks.
    pub backends: Backends,
    /// Names of tasks and containers, and of services that have tasks' addresses. They precede those in `services`.
    pub names: NameIndex,
}

/// Everything that load balancing and DNS need.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceTable {
    /// All networks except `ingress`.
    pub networks: BTreeMap<NetworkId, Arc<NetworkTable>>,
    /// Mesh ports that this node answers.
    pub published: Arc<Published>,
    /// The ready tasks of services that publish such ports, with their addresses on `ingress`.
    pub mesh_backends: Arc<Backends>,
}

/// An earlier table of this node, and what it was computed from.
pub struct Earlier<'a> {
    /// The table.
    pub table: &'a ServiceTable,
    /// Its assignments.
    pub assigned: &'a Assigned,
    /// Its gossip view.
    pub view: &'a PeerView,
}

impl Earlier<'_> {
    /// Whether only endpoints may have changed since.
    fn resembles(&self, assigned: &Assigned, view: &PeerView) -> bool {
        let alive = |(id, node): (&NodeId, &Arc<NodeFact>)| (id.clone(), node.alive);
        has_same_services(self.assigned, assigned)
            && self.assigned.node == assigned.node
            && self.view.nodes.iter().map(alive).eq(view.nodes.iter().map(alive))
    }
}

/// The records of each network that this node needs.
type Records<'a> = BTreeMap<&'a NetworkId, Vec<&'a Arc<EndpointRecord>>>;

fn records<'a>(assigned: &Assigned, view: &'a PeerView, me: &NodeId) -> Records<'a> {
    let mut records = Records::new();
    // A bridge network connects containers of one machine, even if it exists on all nodes under one name.
    let is_bridge = |n: &Arc<Network>| matches!(n.spec.driver, NetworkDriver::Bridge(_));
    let all: Vec<_> = view.endpoints.iter().map(|((network, _), record)| (network, record)).collect();
    for same in all.chunk_by(|a, b| a.0 == b.0) {
        let network = same[0].0;
        let only_own = assigned.networks.get(network).is_some_and(is_bridge);
        let needed = same.iter().map(|(_, record)| *record).filter(|record| !only_own || record.node == *me);
        records.insert(network, needed.collect());
    }
    records
}

impl ServiceTable {
    /// Computes the table for node `me`.
    pub fn compute(assigned: &Assigned, view: &PeerView, me: &NodeId) -> Self {
        Self::following(None, &services_by_network(assigned), assigned, view, me)
    }

    /// The same, if [`services_by_network`] of these assignments is known. Shares the parts of an earlier table that are the
    /// same.
    pub fn following(
        earlier: Option<Earlier<'_>>,
        services: &ServicesByNetwork,
        assigned: &Assigned,
        view: &PeerView,
        me: &NodeId,
    ) -> Self {
        let earlier = earlier.filter(|earlier| earlier.resembles(assigned, view));
        let earlier = earlier.map(|earlier| (earlier.table, records(earlier.assigned, earlier.view, me)));
        let records = records(assigned, view, me);
        let of = |records: &Records<'_>, id: &NetworkId| -> Vec<*const EndpointRecord> {
            records.get(id).into_iter().flatten().map(|record| Arc::as_ptr(record)).collect()
        };
        let unchanged = |id: &NetworkId| {
            let (table, before) = earlier.as_ref()?;
            (of(before, id) == of(&records, id)).then_some(*table)
        };
        let endpoints = |id: &NetworkId| {
            let here = records.get(id).into_iter().flatten().map(|record| &***record);
            Endpoints::new(here.collect(), view, me)
        };

        let mut table = Self::default();
        for (id, network) in &assigned.networks {
            let same = unchanged(id);
            if network.spec.ingress {
                let published = earlier.as_ref().map(|(earlier, _)| Arc::clone(&earlier.published));
                table.published = published.unwrap_or_else(|| {
                    let services = assigned.services.values().map(|service| &**service);
                    Arc::new(published::compute(services, assigned.node.as_deref()))
                });
                let backends = same.map(|earlier| Arc::clone(&earlier.mesh_backends));
                table.mesh_backends = backends.unwrap_or_else(|| Arc::new(endpoints(id).backends(|_| true)));
            } else {
                let same = same.and_then(|earlier| earlier.networks.get(id)).cloned();
                let here = same.unwrap_or_else(|| {
                    let services = services.get(id).cloned().unwrap_or_default();
                    Arc::new(network_table(network, services, &endpoints(id)))
                });
                table.networks.insert(id.clone(), here);
            }
        }
        table
    }

    /// The tables of these networks, in order.
    fn tables<'t>(&'t self, networks: &[NetworkId]) -> impl Iterator<Item = &'t NetworkTable> {
        networks.iter().filter_map(move |id| self.networks.get(id)).map(|table| &**table)
    }

    /// Looks up a name on these networks with `find`: first the full name on each, in order, then `name.network`, split at
    /// every dot.
    pub(super) fn look_up<'t, T>(
        &'t self,
        networks: &[NetworkId],
        name: &str,
        find: impl Fn(&'t NetworkTable, &str) -> Option<T>,
    ) -> Option<T> {
        self.tables(networks).find_map(|table| find(table, name)).or_else(|| {
            name.match_indices('.').find_map(|(dot, _)| {
                let (host, network) = (name.get(..dot)?, name.get(dot + 1..)?);
                let mut named = self.tables(networks).filter(|t| t.name.eq_ignore_ascii_case(network));
                named.find_map(|table| find(table, host))
            })
        })
    }

    /// Resolves `name` (lower case, without a trailing dot) as seen from `networks`; wildcard aliases come last.
    pub fn resolve(&self, networks: &[NetworkId], name: &str) -> Option<&Addresses> {
        let exact = self.look_up(networks, name, NetworkTable::addresses);
        // Usually there are none, and this is called for every external name.
        let mut with_wildcards = self.tables(networks).filter(|t| t.has_wildcards());
        exact.or_else(|| with_wildcards.find_map(|t| t.by_wildcard(name)))
    }

    /// The backend at `addr`, as seen from `networks`. For a virtual IP it is one of the tasks behind it, a different one
    /// for each `turn`.
    pub fn backend_for(&self, networks: &[NetworkId], addr: IpAddr, turn: usize) -> IpAddr {
        let mut known = self.tables(networks).filter(|table| table.services.vips.contains(&addr));
        let same = known.find_map(|table| {
            let (id, _) = table.services.all.iter().find(|(_, service)| service.vips.contains(&addr))?;
            Some(table.backend_addrs(id, addr))
        });
        let same = same.unwrap_or_default();
        same.get(turn % same.len().max(1)).copied().unwrap_or(addr)
    }

    /// The PTR name of `addr`, as seen from `networks`.
    pub fn reverse(&self, networks: &[NetworkId], addr: IpAddr) -> Option<&str> {
        self.tables(networks).find_map(|table| table.reverse(addr))
    }
}

impl NetworkTable {
    /// The ready tasks of a service, ordered by id.
    pub fn backends_of(&self, service: &ServiceId) -> &[Backend] {
        self.backends.get(service).map_or(&[], Vec::as_slice)
    }

    /// The addresses of a service's ready tasks, in the family of `vip`.
    pub fn backend_addrs(&self, service: &ServiceId, vip: IpAddr) -> Vec<IpAddr> {
        let all = self.backends_of(service).iter().flat_map(|backend| &backend.addrs);
        all.filter(|addr| addr.is_ipv4() == vip.is_ipv4()).copied().collect()
    }

    /// What a name (lower case) stands for, without wildcards.
    fn addresses(&self, name: &str) -> Option<&Addresses> {
        self.names.exact.get(name).or_else(|| self.services.names.exact.get(name))
    }

    /// The PTR name of an address.
    pub(super) fn reverse(&self, addr: IpAddr) -> Option<&str> {
        let found = self.names.reverse.get(&addr).or_else(|| self.services.names.reverse.get(&addr));
        found.map(|name| &**name)
    }

    fn has_wildcards(&self) -> bool {
        !self.names.wildcards.is_empty() || !self.services.names.wildcards.is_empty()
    }

    /// Adds addresses of tasks to a name, which may stand for a virtual IP too.
    fn add(&mut self, name: &str, addrs: &[&[IpAddr]]) {
        let of_services = self.services.names.get(name);
        let entry = self.names.entry(name).or_insert_with(|| of_services.cloned().unwrap_or_default());
        addrs.iter().for_each(|addrs| entry.add(addrs));
    }

    /// Matches wildcard aliases, longest first, also with the network's name appended.
    fn by_wildcard<'n>(&self, name: &'n str) -> Option<&Addresses> {
        let without =
            |(host, network): (&'n str, &str)| network.eq_ignore_ascii_case(&self.name).then_some(host);
        let short = name.rsplit_once('.').and_then(without);
        std::iter::once(name).chain(short).find_map(|name| {
            name.match_indices('.').find_map(|(dot, _)| {
                let suffix = name.get(dot + 1..)?;
                self.names.wildcards.get(suffix).or_else(|| self.services.names.wildcards.get(suffix))
            })
        })
    }
}

/// The endpoint records of one network, by service.
struct Endpoints<'a> {
    all: Vec<&'a EndpointRecord>,
    live: BTreeMap<&'a ServiceId, Vec<&'a EndpointRecord>>,
}

impl<'a> Endpoints<'a> {
    fn new(all: Vec<&'a EndpointRecord>, view: &PeerView, me: &NodeId) -> Self {
        let mut live: BTreeMap<&ServiceId, Vec<&EndpointRecord>> = BTreeMap::new();
        for record in all.iter().filter(|r| r.state == EndpointState::Ready) {
            live.entry(&record.service).or_default().push(record);
        }
        for ready in live.values_mut() {
            let alive = |r: &&EndpointRecord| r.node == *me || view.is_alive(&r.node);
            if ready.iter().any(alive) {
                ready.retain(alive);
            }
        }
        Self { all, live }
    }

    /// The backends of services for which `counts` is true.
    fn backends(&self, counts: impl Fn(&ServiceId) -> bool) -> Backends {
        let backend = |r: &&EndpointRecord| Backend {
            task: r.task.clone(),
            node: r.node.clone(),
            replica_key: match r.slot {
                0 => fnv1a(&[r.service.as_str(), r.node.as_str()]),
                slot => fnv1a(&[r.service.as_str(), &slot.to_string()]),
            },
            addrs: r.addrs.clone(),
        };
        let live = self.live.iter().filter(|(id, _)| counts(id));
        live.map(|(id, live)| ((*id).clone(), live.iter().map(backend).collect())).collect()
    }
}

fn network_table(
    network: &Network,
    services: Arc<NetworkServices>,
    endpoints: &Endpoints<'_>,
) -> NetworkTable {
    let mut table = NetworkTable {
        name: network.spec.name.clone(),
        internal: network.spec.internal,
        services: Arc::clone(&services),
        backends: endpoints.backends(|id| services.all.contains_key(id)),
        ..NetworkTable::default()
    };
    table.names.exact.reserve(endpoints.live.len() + 2 * endpoints.all.len());
    table.names.reverse.reserve(2 * endpoints.all.len());
    for (id, live) in &endpoints.live {
        let Some(service) = services.all.get(*id) else { continue };
        let tasks: Vec<&[IpAddr]> = live.iter().map(|r| r.addrs.as_slice()).collect();
        for called in service.called() {
            if !called.starts_with('*') {
                table.add(&format!("tasks.{called}"), &tasks);
            }
            if service.vips.is_empty() {
                table.add(called, &tasks);
            }
        }
    }

    // Names of single tasks. They never hide a service's name, whatever host name the user has chosen.
    for record in endpoints.live.values().flatten() {
        let aliases = std::iter::once(&record.task_name).chain(&record.task_aliases);
        for alias in aliases.filter(|alias| !alias.is_empty() && services.names.get(alias).is_none()) {
            table.names.entry(alias).or_default().add(&record.addrs);
        }
    }
    for record in endpoints.all.iter().filter(|r| !r.task_name.is_empty()) {
        let full: Box<str> = format!("{}.{}", record.task_name, table.name).into();
        table.names.reverse.extend(record.addrs.iter().map(|addr| (*addr, full.clone())));
    }
    table
}

#[cfg(test)]
mod tests;
