//! Names the ends of what the kernel has counted. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use ebpf::{connections::Counted, sockets::Cookie};
use ipnet::IpNet;
use proto::model::{NetworkId, Port, Protocol, WorkloadId};

use super::{End, Flow, Outcomes};
use crate::{
    desired::{DriverState, LocalFacts, NodeDesired},
    services::ServiceTable,
};

/// Who has which namespace and which address, as of one pass.
#[derive(Default)]
pub(super) struct Directory {
    sandboxes: BTreeMap<Cookie, Resident>,
    /// The addresses of these sandboxes. The table lacks those on the default bridge.
    local: BTreeMap<(NetworkId, IpAddr), Cookie>,
    table: Arc<ServiceTable>,
    /// The names of the networks on which only containers have addresses.
    overlays: BTreeSet<String>,
}

struct Resident {
    end: End,
    subnets: Vec<(IpNet, NetworkId)>,
}

impl Directory {
    pub fn new(desired: &NodeDesired, facts: &LocalFacts, cookies: &BTreeMap<WorkloadId, Cookie>) -> Self {
        let mut directory = Self { table: Arc::clone(&desired.table), ..Self::default() };
        let overlays =
            desired.networks.values().filter(|network| matches!(network.state, DriverState::Overlay { .. }));
        directory.overlays = overlays
            .filter_map(|network| Some(desired.table.networks.get(&network.id)?.name.clone()))
            .collect();
        for (id, cookie) in cookies {
            let Some((sandbox, wanted)) = desired.sandboxes.get(id).zip(facts.sandboxes.get(id)) else {
                continue;
            };
            let mut subnets = Vec::new();
            for interface in &sandbox.interfaces {
                let Some(network) = &interface.network else { continue };
                let own = interface.addrs.iter().map(|a| a.subnet());
                let all = own.chain(interface.routes.iter().copied());
                subnets.extend(all.map(|subnet| (subnet.trunc(), network.clone())));
                directory.local.extend(interface.addrs.iter().map(|a| ((network.clone(), a.addr), *cookie)));
            }
            directory.sandboxes.insert(*cookie, Resident { end: End::of(&wanted.workload), subnets });
        }
        directory
    }

    pub fn has_sandboxes(&self) -> bool {
        !self.sandboxes.is_empty()
    }

    /// The subnets in which addresses can have names.
    pub fn subnets(&self) -> BTreeSet<IpNet> {
        self.sandboxes.values().flat_map(|resident| &resident.subnets).map(|(subnet, _)| *subnet).collect()
    }

    /// The service that publishes a TCP port in the mesh; of several, the first.
    pub fn publisher(&self, port: Port) -> Option<End> {
        let mut tcp = self.table.published.iter().filter(|((ports, _), _)| ports.protocol == Protocol::Tcp);
        let (_, published) = tcp.find(|((ports, _), _)| (ports.first..=ports.last).contains(&port))?;
        Some(End::Service(published.shares.first()?.service_name.clone()))
    }

    /// The network on which a sandbox reaches an address. Different networks may have the same subnet.
    fn network(&self, sandbox: Cookie, addr: IpAddr) -> Option<&NetworkId> {
        let subnets = &self.sandboxes.get(&sandbox)?.subnets;
        subnets.iter().find(|(subnet, _)| subnet.contains(&addr)).map(|(_, network)| network)
    }

    fn owner(&self, network: &NetworkId, addr: IpAddr) -> Option<End> {
        if let Some(cookie) = self.local.get(&(network.clone(), addr)) {
            return Some(self.sandboxes.get(cookie)?.end.clone());
        }
        owner(&self.table, network, addr)
    }
}

/// The service or container that has an address on a network with names.
pub(super) fn owner(table: &ServiceTable, network: &NetworkId, addr: IpAddr) -> Option<End> {
    let table = table.networks.get(network)?;
    match table.tasks.at(addr) {
        // A container that was started by hand is announced as a service of its own name.
        Some(task) if task.task_name == task.service_name => Some(End::Container(task.task_name.clone())),
        Some(task) => Some(End::Service(task.service_name.clone())),
        None => {
            let full = table.services.names.reverse.get(&addr)?;
            Some(End::Service(full.strip_suffix(&table.name)?.strip_suffix('.')?.to_owned()))
        }
    }
}

/// The flows in what was counted between two passes. The earlier directory comes first, and knows those who have gone since.
pub(super) fn flows(directories: [&Directory; 2], counted: &Counted) -> Vec<Flow> {
    let Some((own, peer)) = ends(directories, counted) else { return Vec::new() };
    let mut flows = Vec::new();
    // Services and containers have counted theirs when they opened them, also those of which gossip has not told yet.
    let is_from_outside = match &peer {
        End::Network(name) => directories.iter().all(|directory| !directory.overlays.contains(name)),
        peer => *peer == End::Outside,
    };
    let known = |ports: &[Port]| ports.iter().copied().filter(|port| *port != 0).collect();
    if counted.accepted > 0 && is_from_outside {
        let outcomes = Outcomes { opened: counted.accepted.into(), ..Outcomes::default() };
        flows.push(Flow {
            ports: known(&[counted.own_port]),
            ..Flow::new(End::Outside, own.clone(), outcomes)
        });
    }
    let outcomes = Outcomes {
        opened: counted.opened.into(),
        refused: counted.refused.into(),
        failed: counted.failed.into(),
    };
    if outcomes != Outcomes::default() {
        flows.push(Flow {
            ports: known(&counted.peer_ports),
            last_failed: counted.last_failed,
            ..Flow::new(own, peer, outcomes)
        });
    }
    flows
}

/// The container and its peer; none for a namespace that is no sandbox, such as the host's.
fn ends(directories: [&Directory; 2], counted: &Counted) -> Option<(End, End)> {
    let Some(sandbox) = counted.sandbox else { return Some((End::Other, End::Other)) };
    let own = directories.iter().find_map(|d| d.sandboxes.get(&sandbox))?.end.clone();
    if counted.peer.is_some_and(|peer| peer.is_loopback()) {
        return Some((own, End::Loopback));
    }
    let peer = counted.peer.and_then(|addr| {
        let network = directories.iter().find_map(|d| d.network(sandbox, addr))?;
        directories.iter().find_map(|d| d.owner(network, addr)).or_else(|| {
            let table = directories.iter().find_map(|d| d.table.networks.get(network))?;
            Some(End::Network(table.name.clone()))
        })
    });
    Some((own, peer.unwrap_or(End::Outside)))
}

#[cfg(test)]
mod tests {
    use gossip::EndpointState::Ready;

    use super::*;
    use crate::fixture::World;

    /// `web` runs here with cookie 1, `db` on another node.
    fn directory() -> Directory {
        let mut w = World::new();
        w.service("db", &["10.0.1.2", "fd00:2::2"], 0, &[]);
        w.task("db", 1, "b", 11, Ready);
        let cookies = [(WorkloadId::from(&w.task("web", 1, "a", 10, Ready)), Cookie(1))].into();
        let table = Arc::new(ServiceTable::compute(&w.assigned, &w.view, &w.member.me));
        Directory::new(&NodeDesired::compute(Some(w.swarm()), &w.local, table), &w.local, &cookies)
    }

    fn with(peer: &str) -> Counted {
        Counted { sandbox: Some(Cookie(1)), peer: peer.parse().ok(), ..Counted::default() }
    }

    #[test]
    fn ends_are_named_even_if_they_have_just_come_or_gone() {
        let (known, empty, service) =
            (directory(), Directory::default(), |name: &str| End::Service(name.into()));
        let peers = [
            ("10.0.1.2", service("db")),
            ("fd00:2::b", service("db")),
            ("10.0.1.10", service("web")),
            ("10.0.1.99", End::Network("app".into())),
            ("10.0.2.11", End::Outside),
        ];
        for (addr, peer) in peers {
            for directories in [[&known, &empty], [&empty, &known]] {
                assert_eq!(ends(directories, &with(addr)), Some((service("web"), peer.clone())));
            }
        }
        assert_eq!(ends([&empty; 2], &with("10.0.1.2")), None);
    }

    #[test]
    fn accepted_connections_count_only_from_outside() {
        let known = directory();
        let from = |peer| flows([&known; 2], &Counted { accepted: 3, ..with(peer) });
        assert_eq!(from("10.0.1.11"), []);
        assert_eq!(from("10.0.1.99"), [], "a task that gossip has yet to announce");
        let outcomes = Outcomes { opened: 3, ..Outcomes::default() };
        assert_eq!(from("anywhere"), [Flow::new(End::Outside, End::Service("web".into()), outcomes)]);
    }
}
