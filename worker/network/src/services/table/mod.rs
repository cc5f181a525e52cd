//! The [`ServiceTable`]: names, virtual IPs, published ports and their backends.
//!
//! A pure function of the assignments and the gossip view. It follows an earlier table: only services whose records have changed are
//! computed again, and all else is shared. Without an earlier table, it follows an empty one.
//!
//! * A task is a backend while its record says ready. A draining task keeps its record (and PTR) but gets no new
//!   connections.
//! * Tasks on dead nodes are left out, unless a service would then have none. In that case all are kept, since it is more
//!   likely that this node is cut off.
//! * A task that listens on IPv4 only is no IPv6 backend, and its names have no IPv6 address. Nor has a service whose ready tasks
//!   are all like that. The same goes for all tasks on a network whose MTU is too small for IPv6.
//! * Names are per network, in lower case and without a trailing dot. `ingress` has no names. An alias `*.example` matches
//!   every name with that ending that has no better match.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use gossip::PeerView;
use proto::model::{Network, NetworkId, NodeId, ServiceId};

use super::{
    names::{Addresses, NameIndex},
    of_network::{NetworkServices, ServicesByNetwork, name_of_tasks, services_by_network},
    published::{self, Published},
    ready::{Backend, Backends, ReadyTasks, only_node, serving_addrs},
    task_names::TaskNames,
};
use crate::{assigned::Assigned, cursor::changed_keys};

/// The services and names of one network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkTable {
    /// Its name.
    pub name: String,
    /// Internal network: if a sandbox has only such networks, unanswered queries are not forwarded.
    pub internal: bool,
    /// Its services without their tasks.
    pub services: Arc<NetworkServices>,
    /// The ready tasks, also those of containers that are no service.
    pub backends: Backends,
    /// Names of containers on a local network.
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
    pub mesh_backends: Backends,
}

/// An earlier table of this node, and what it was computed from.
#[derive(Clone, Copy)]
pub struct Earlier<'a> {
    /// The table.
    pub table: &'a ServiceTable,
    /// Its assignments.
    pub assigned: &'a Assigned,
    /// Its gossip view.
    pub view: &'a PeerView,
}

/// What a table is computed from.
#[derive(Clone, Copy)]
pub(super) struct Sources<'a> {
    pub assigned: &'a Assigned,
    pub view: &'a PeerView,
    pub me: &'a NodeId,
}

impl Sources<'_> {
    /// The ready tasks on a network, if they were `before` in the `earlier` view. `edited`: services whose specs have changed.
    fn backends(
        self,
        network: &Network,
        before: &Backends,
        earlier: &PeerView,
        edited: &BTreeSet<&ServiceId>,
    ) -> Backends {
        let mut touched = edited.clone();
        touched.extend(self.view.touched_since(earlier, &network.id).map(|record| &record.service));
        let mut backends = before.clone();
        for service in touched {
            persistent::assign(&mut backends, service, ReadyTasks::of(service, network, self).map(Arc::new));
        }
        backends
    }
}

impl ServiceTable {
    /// Computes the table for node `me`.
    pub fn compute(assigned: &Assigned, view: &PeerView, me: &NodeId) -> Self {
        Self::following(None, &services_by_network(assigned), assigned, view, me)
    }

    /// The same, if [`services_by_network`] of these assignments is known. Follows an earlier table.
    pub fn following(
        earlier: Option<Earlier<'_>>,
        services: &ServicesByNetwork,
        assigned: &Assigned,
        view: &PeerView,
        me: &NodeId,
    ) -> Self {
        let (no_table, no_assignments, no_view) = Default::default();
        let nothing = Earlier { table: &no_table, assigned: &no_assignments, view: &no_view };
        let earlier = earlier.filter(|earlier| earlier.assigned.node == assigned.node).unwrap_or(nothing);
        let has_same_services = Arc::ptr_eq(&earlier.assigned.services, &assigned.services);
        let mut edited = BTreeSet::new();
        if !has_same_services {
            edited.extend(changed_keys(&earlier.assigned.services, &assigned.services));
        }
        let sources = Sources { assigned, view, me };

        let mut table = Self::default();
        for (id, network) in &assigned.networks {
            let is_known = earlier.assigned.networks.get(id) == Some(network);
            let earlier = if is_known { earlier } else { nothing };
            if network.spec.ingress {
                table.published = if is_known && has_same_services {
                    Arc::clone(&earlier.table.published)
                } else {
                    let services = assigned.services.values().map(|service| &**service);
                    Arc::new(published::compute(services, assigned.node.as_deref()))
                };
                table.mesh_backends =
                    sources.backends(network, &earlier.table.mesh_backends, earlier.view, &edited);
            } else {
                let before = earlier.table.networks.get(id).cloned().unwrap_or_default();
                let backends = sources.backends(network, &before.backends, earlier.view, &edited);
                let endpoints = view.endpoints.on(id);
                let tasks =
                    before.tasks.following(&before.backends, &backends, endpoints, only_node(network, me));
                let here = NetworkTable {
                    name: network.spec.name.clone(),
                    internal: network.spec.internal,
                    services: services.get(id).cloned().unwrap_or_default(),
                    backends,
                    names: NameIndex::default(),
                    tasks,
                };
                table.networks.insert(id.clone(), Arc::new(here));
            }
        }
        table
    }

    /// The tasks to which this node leads a service's published ports.
    pub fn mesh_backends_of(&self, service: &ServiceId) -> &[Backend] {
        self.mesh_backends.get(service).map_or(&[], |tasks| &tasks.backends)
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
    pub fn reverse(&self, networks: &[NetworkId], addr: IpAddr) -> Option<String> {
        self.tables(networks).find_map(|table| table.reverse(addr))
    }
}

impl NetworkTable {
    /// The ready tasks of a service, ordered by id.
    pub fn backends_of(&self, service: &ServiceId) -> &[Backend] {
        self.backends.get(service).map_or(&[], |tasks| &tasks.backends)
    }

    /// The addresses of a service's ready tasks, in the family of `vip`.
    pub fn backend_addrs(&self, service: &ServiceId, vip: IpAddr) -> Vec<IpAddr> {
        let all = self.backends_of(service).iter().flat_map(|backend| serving_addrs(backend));
        all.filter(|addr| addr.is_ipv4() == vip.is_ipv4()).copied().collect()
    }

    /// What a name (lower case) stands for, without wildcards.
    fn addresses(&self, name: &str) -> Option<Cow<'_, Addresses>> {
        let of_services = || Some(self.services.names.exact.get(name)?.addresses(&self.backends));
        self.names
            .exact
            .get(name)
            .map(Cow::Borrowed)
            .or_else(of_services)
            .or_else(|| self.tasks.addresses(name).map(Cow::Owned))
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
        !self.names.wildcards.is_empty()
            || !self.services.names.wildcards.is_empty()
            || self.tasks.has_wildcards()
    }

    /// Matches wildcard aliases, longest first, also with the network's name appended.
    fn by_wildcard<'n>(&self, name: &'n str) -> Option<Cow<'_, Addresses>> {
        let without =
            |(host, network): (&'n str, &str)| network.eq_ignore_ascii_case(&self.name).then_some(host);
        let short = name.rsplit_once('.').and_then(without);
        std::iter::once(name).chain(short).find_map(|name| {
            name.match_indices('.').find_map(|(dot, _)| {
                let suffix = name.get(dot + 1..)?;
                let of_services =
                    || Some(self.services.names.wildcards.get(suffix)?.addresses(&self.backends));
                let of_tasks = || self.tasks.addresses(&format!("*.{suffix}")).map(Cow::Owned);
                self.names.wildcards.get(suffix).map(Cow::Borrowed).or_else(of_services).or_else(of_tasks)
            })
        })
    }
}

/// Whether a client on `network` that asks for `host` would find somebody there who is `called` so.
pub fn would_resolve<'a>(host: &str, network: &str, called: impl IntoIterator<Item = &'a String>) -> bool {
    let mut table = NetworkTable { name: network.into(), ..NetworkTable::default() };
    for name in called.into_iter().flat_map(|name| name_of_tasks(name).into_iter().chain([name.clone()])) {
        table.names.entry(&name);
    }
    let id = NetworkId::random();
    let tables = ServiceTable { networks: [(id.clone(), Arc::new(table))].into(), ..ServiceTable::default() };
    tables.resolve(&[id], &host.trim_end_matches('.').to_ascii_lowercase()).is_some()
}

#[cfg(test)]
mod tests;
