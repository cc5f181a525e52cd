//! The [`ServiceTable`]: names, virtual IPs, published ports and their backends.
//!
//! Computed from the assignments and the gossip view; there are no counters or incremental updates. What does not depend on
//! tasks ([`NetworkServices`]) is shared with the table before.
//!
//! * A task is a backend while its record says ready. A draining task keeps its record (and PTR) but gets no new
//!   connections.
//! * Tasks on dead nodes are left out, unless a service would then have none. In that case all are kept, since it is more
//!   likely that this node is cut off.
//! * A task that listens on IPv4 only is no IPv6 backend, and its names have no IPv6 address. Nor has a service whose ready tasks
//!   are all like that. The same goes for all tasks on a network whose MTU is too small for IPv6.
//! * Names are per network, in lower case and without a trailing dot. `ingress` has no names. An alias `*.example` matches
//!   every name with that ending that has no better match.

use std::{borrow::Cow, collections::BTreeMap, net::IpAddr, sync::Arc};

use gossip::{EndpointRecord, EndpointState, NodeFact, PeerView};
use proto::model::{Network, NetworkDriver, NetworkId, NodeId, ServiceId};

use super::{
    locality::keep_nearest,
    names::{Addresses, NameIndex},
    of_network::{NetworkServices, ServiceEntry, ServicesByNetwork, has_same_services, services_by_network},
    published::{self, Published},
    task_names::{self, TaskNames},
};
use crate::assigned::Assigned;

/// A task that accepts new connections.
pub type Backend = Arc<EndpointRecord>;

/// The addresses at which a task is to be asked: without the IPv6 one if it listens on IPv4 only, and has such an address.
pub fn serving_addrs(task: &EndpointRecord) -> impl Iterator<Item = &IpAddr> {
    let only_v4 = task.ipv4_only && task.addrs.iter().any(IpAddr::is_ipv4);
    task.addrs.iter().filter(move |addr| addr.is_ipv4() || !only_v4)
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
    /// Ready tasks that are no backends here, because nearer ones are preferred. They keep their names.
    pub farther: Backends,
    /// Names of services that have tasks' addresses, and of containers on a local network. They precede those in `services`.
    pub names: NameIndex,
    /// Names of single tasks. They never hide a service's name, whatever host name the user has chosen.
    pub tasks: TaskNames,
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
        let alive = |(id, node): (&NodeId, &Arc<NodeFact>)| (id.clone(), node.alive, node.zone.clone());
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
        let endpoints = |id: &NetworkId| records.get(id).map_or(&[][..], Vec::as_slice);

        let mut table = Self::default();
        for (id, network) in &assigned.networks {
            let same = unchanged(id);
            if network.spec.ingress {
                let published = earlier.as_ref().map(|(earlier, _)| Arc::clone(&earlier.published));
                table.published = published.unwrap_or_else(|| {
                    let services = assigned.services.values().map(|service| &**service);
                    Arc::new(published::compute(services, assigned.node.as_deref()))
                });
                let same = same.map(|earlier| Arc::clone(&earlier.mesh_backends));
                table.mesh_backends = same.unwrap_or_else(|| {
                    let mut backends = backends(endpoints(id), view, me);
                    keep_nearest(&mut backends, assigned, view, me);
                    Arc::new(backends)
                });
            } else {
                let same = same.and_then(|earlier| earlier.networks.get(id)).cloned();
                let here = same.unwrap_or_else(|| {
                    let services = services.get(id).cloned().unwrap_or_default();
                    let mut backends = backends(endpoints(id), view, me);
                    if network.is_too_narrow_for_ipv6() {
                        backends.values_mut().flatten().for_each(|task| Arc::make_mut(task).ipv4_only = true);
                    }
                    let mut table = network_table(network, services, endpoints(id), backends);
                    table.farther = keep_nearest(&mut table.backends, assigned, view, me);
                    Arc::new(table)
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
    pub fn resolve(&self, networks: &[NetworkId], name: &str) -> Option<Cow<'_, Addresses>> {
        let exact = self.look_up(networks, name, NetworkTable::addresses);
        // Usually there are none, and this is called for every external name.
        let mut with_wildcards = self.tables(networks).filter(|t| t.has_wildcards());
        exact.or_else(|| with_wildcards.find_map(|t| t.by_wildcard(name)).map(Cow::Borrowed))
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
    pub fn reverse(&self, networks: &[NetworkId], addr: IpAddr) -> Option<String> {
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
        let all = self.backends_of(service).iter().flat_map(|backend| serving_addrs(backend));
        all.filter(|addr| addr.is_ipv4() == vip.is_ipv4()).copied().collect()
    }

    /// What a name (lower case) stands for, without wildcards.
    fn addresses(&self, name: &str) -> Option<Cow<'_, Addresses>> {
        let found = self.names.exact.get(name).or_else(|| self.services.names.exact.get(name));
        found.map(Cow::Borrowed).or_else(|| self.tasks.addresses(name).map(Cow::Owned))
    }

    /// The PTR name of an address.
    pub(super) fn reverse(&self, addr: IpAddr) -> Option<String> {
        if let Some(task) = self.tasks.at(addr) {
            return Some(format!("{}.{}", task.task_name, self.name));
        }
        let found = self.names.reverse.get(&addr).or_else(|| self.services.names.reverse.get(&addr));
        found.map(ToString::to_string)
    }

    fn has_wildcards(&self) -> bool {
        !self.names.wildcards.is_empty() || !self.services.names.wildcards.is_empty()
    }

    /// Adds those names of a service that depend on its tasks. `getent hosts` gives only IPv6 addresses if there are any, so
    /// on a network that has them `unasked`, peers find a task at its own only once it listens there.
    fn add_service(&mut self, service: &ServiceEntry, tasks: &[Backend], unasked: bool) {
        let mut of_peers = Addresses::default();
        for task in tasks {
            of_peers.add(serving_addrs(task).filter(|addr| addr.is_ipv4() || !(unasked && task.is_silent)));
        }
        let mut of_tasks = Addresses::default();
        of_tasks.add(tasks.iter().flat_map(|task| serving_addrs(task)));
        for called in service.called() {
            if let Some(name) = name_of_tasks(called) {
                self.entry(&name).join(&of_peers);
            }
            if service.vips.is_empty() {
                self.entry(called).join(&of_peers);
            } else if of_tasks.v6.is_empty() && service.vips.iter().any(IpAddr::is_ipv6) {
                self.entry(called).v6.retain(|vip| !service.vips.contains(&IpAddr::V6(*vip)));
            }
        }
    }

    /// The addresses of a name, to be changed. They begin with the virtual IPs of services that have this name or alias.
    fn entry(&mut self, name: &str) -> &mut Addresses {
        let of_services = self.services.names.get(name);
        self.names.entry(name).or_insert_with(|| of_services.cloned().unwrap_or_default())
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

fn name_of_tasks(called: &str) -> Option<String> {
    (!called.starts_with('*')).then(|| ["tasks.", called].concat())
}

/// Whether a client on `network` that asks for `host` would find somebody there who is `called` so.
pub fn would_resolve<'a>(host: &str, network: &str, called: impl IntoIterator<Item = &'a String>) -> bool {
    let mut table = NetworkTable { name: network.into(), ..NetworkTable::default() };
    for name in called.into_iter().flat_map(|name| name_of_tasks(name).into_iter().chain([name.clone()])) {
        table.entry(&name);
    }
    let id = NetworkId::random();
    let tables = ServiceTable { networks: [(id.clone(), Arc::new(table))].into(), ..ServiceTable::default() };
    tables.resolve(&[id], &host.trim_end_matches('.').to_ascii_lowercase()).is_some()
}

/// The backends among the endpoints of one network.
fn backends(endpoints: &[&Arc<EndpointRecord>], view: &PeerView, me: &NodeId) -> Backends {
    let mut ready: Vec<_> = endpoints.iter().copied().filter(|r| r.state == EndpointState::Ready).collect();
    ready.sort_by(|a, b| a.service.cmp(&b.service));
    let dead: Vec<&NodeId> = view.nodes.keys().filter(|node| *node != me && !view.is_alive(node)).collect();
    let is_alive = |task: &EndpointRecord| dead.binary_search(&&task.node).is_err();
    let of_service = |tasks: &[&Arc<EndpointRecord>]| {
        let are_all_dead = !tasks.iter().any(|task| is_alive(task));
        let kept = tasks.iter().copied().filter(|task| are_all_dead || is_alive(task));
        (tasks[0].service.clone(), kept.cloned().collect())
    };
    ready.chunk_by(|a, b| a.service == b.service).map(of_service).collect()
}

fn network_table(
    network: &Network,
    services: Arc<NetworkServices>,
    endpoints: &[&Arc<EndpointRecord>],
    mut backends: Backends,
) -> NetworkTable {
    let ready: Vec<Backend> = backends.values().flatten().cloned().collect();
    let mut table = NetworkTable {
        name: network.spec.name.clone(),
        internal: network.spec.internal,
        services: Arc::clone(&services),
        ..NetworkTable::default()
    };
    table.names.exact.reserve(backends.len());
    backends.retain(|id, tasks| {
        let service = services.all.get(id);
        service
            .inspect(|service| {
                table.add_service(service, tasks, network.spec.ipv6_by_default && network.spec.ipv4)
            })
            .is_some()
    });
    for task in &ready {
        let wildcards = task_names::names(task).filter(|alias| alias.starts_with("*."));
        for alias in wildcards.filter(|alias| services.names.get(alias).is_none()) {
            table.names.entry(alias).or_default().add(serving_addrs(task));
        }
    }
    let tasks = TaskNames::new(ready, endpoints.iter().copied().cloned().collect());
    NetworkTable { backends, tasks, ..table }
}

#[cfg(test)]
mod tests;
