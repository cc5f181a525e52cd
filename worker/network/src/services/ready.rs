//! The tasks of one service that accept new connections.

use std::{net::IpAddr, sync::Arc};

use gossip::{EndpointRecord, EndpointState, PeerView};
use persistent::OrdMap;
use proto::model::{Network, NetworkDriver, NodeId, Preference, ServiceId};

use super::{names::Addresses, table::Sources};

/// A task that accepts new connections.
pub type Backend = Arc<EndpointRecord>;

/// The ready tasks of each service that has any.
pub type Backends = OrdMap<ServiceId, Arc<ReadyTasks>>;

/// The addresses at which a task is to be asked: without the IPv6 one if it listens on IPv4 only, and has such an address.
pub fn serving_addrs(task: &EndpointRecord) -> impl Iterator<Item = &IpAddr> {
    let only_v4 = task.ipv4_only && task.addrs.iter().any(IpAddr::is_ipv4);
    task.addrs.iter().filter(move |addr| addr.is_ipv4() || !only_v4)
}

/// The node whose tasks alone count on a network. A bridge connects containers of one machine, even if it exists on all nodes under
/// one name.
pub(super) fn only_node<'a>(network: &Network, me: &'a NodeId) -> Option<&'a NodeId> {
    matches!(network.spec.driver, NetworkDriver::Bridge(_)).then_some(me)
}

/// A service's ready tasks on one network. Both lists are ordered by id.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReadyTasks {
    /// Those that get this node's connections.
    pub backends: Vec<Backend>,
    /// Those that get none, because the service prefers nearer ones. They keep their names.
    pub farther: Vec<Backend>,
    /// What `tasks.<name>` stands for.
    pub(super) addresses: Addresses,
    /// Any of them can be asked over IPv6.
    pub(super) has_ipv6: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Distance {
    SameNode,
    SameZone,
    Elsewhere,
}

impl ReadyTasks {
    /// None if no task is ready.
    pub(super) fn of(service: &ServiceId, network: &Network, sources: Sources<'_>) -> Option<Self> {
        let Sources { view, me, .. } = sources;
        let is_reachable = |task: &&Backend| only_node(network, me).is_none_or(|node| task.node == *node);
        let all = view.endpoints.on(&network.id).of_service(service).iter().filter(is_reachable);
        let mut ready: Vec<Backend> =
            all.filter(|task| task.state == EndpointState::Ready).cloned().collect();
        for is_preferred in [PeerView::is_alive, PeerView::is_reliable] {
            let stays = |task: &Backend| task.node == *me || is_preferred(view, &task.node);
            if ready.iter().any(stays) {
                ready.retain(stays);
            }
        }
        if ready.is_empty() {
            return None;
        }
        if network.is_too_narrow_for_ipv6() && !network.spec.ingress {
            ready.iter_mut().for_each(|task| Arc::make_mut(task).ipv4_only = true);
        }
        // `getent hosts` gives only IPv6 addresses if there are any. So on a network that has them unasked, peers find a task at its
        // own only once it listens there.
        let is_ipv6_unasked = network.spec.ipv6_by_default && network.spec.ipv4;
        let for_peers = ready.iter().flat_map(|task| {
            serving_addrs(task).filter(|addr| addr.is_ipv4() || !(is_ipv6_unasked && task.is_silent))
        });
        let addresses = for_peers.collect();
        let has_ipv6 = ready.iter().flat_map(|task| serving_addrs(task)).any(IpAddr::is_ipv6);
        let farther = take_farther(&mut ready, service, sources);
        Some(Self { backends: ready, farther, addresses, has_ipv6 })
    }

    pub fn all(&self) -> impl Iterator<Item = &Backend> {
        self.backends.iter().chain(&self.farther)
    }

    pub(super) fn contains(&self, task: &Backend) -> bool {
        self.backends.binary_search(task).or_else(|_| self.farther.binary_search(task)).is_ok()
    }
}

/// Takes out the tasks that are no backends for this node while a nearer one is ready.
fn take_farther(tasks: &mut Vec<Backend>, service: &ServiceId, sources: Sources<'_>) -> Vec<Backend> {
    let Sources { assigned, view, me } = sources;
    let near_enough = match assigned.services.get(service).map(|service| Preference::of(&service.labels)) {
        Some(Ok(Preference::Nearest)) => Distance::SameNode,
        Some(Ok(Preference::Zone)) => Distance::SameZone,
        _ => return Vec::new(),
    };
    let zone = assigned.zone();
    let distance = |task: &Backend| match view.nodes.get(&task.node) {
        _ if task.node == *me => Distance::SameNode,
        Some(node) if !zone.is_empty() && node.zone == zone => Distance::SameZone,
        _ => Distance::Elsewhere,
    };
    // The service's name has an IPv6 address as long as any task listens on one, so such a task has to stay.
    let nearest = tasks.iter().map(|task| (task.ipv4_only, distance(task))).min();
    let limit = nearest.map_or(near_enough, |(_, distance)| distance.max(near_enough));
    tasks.extract_if(.., |task| distance(task) > limit).collect()
}
