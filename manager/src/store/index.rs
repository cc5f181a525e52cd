//! Look-up tables that are derived from the state: owners of addresses and ports, and tasks by service and node. Only
//! [`State::set`](super::state::State::set) updates them. A test compares them with tables that are built from scratch.

use std::{fmt, net::IpAddr};

use ipnet::IpNet;
use persistent::{OrdMap, OrdSet};
use proto::model::{
    IdempotencyKey, IdempotencyRecord, Network, NetworkId, Node, NodeId, Port, PortConfig, Protocol,
    Revision, Service, ServiceId, Task, TaskId,
};

use super::change::Edit;

/// The owner of an address on a network.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// The network's bridge.
    Gateway,
    /// Reserved by the user under this name (`--aux-address`).
    Auxiliary(String),
    /// A node, on the ingress network.
    Node(NodeId),
    /// A service: its VIP.
    Service(ServiceId),
    /// A task that has not ended.
    Task(TaskId),
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Owner::Gateway => f.write_str("the network's gateway"),
            Owner::Auxiliary(name) => write!(f, "auxiliary address {name:?}"),
            Owner::Node(id) => write!(f, "node {id}"),
            Owner::Service(id) => write!(f, "service {id}"),
            Owner::Task(id) => write!(f, "task {id}"),
        }
    }
}

type Claims = Vec<(PortConfig, ServiceId)>;

/// Look-up tables for a state.
#[derive(Clone, Default)]
pub struct Index {
    service_tasks: OrdMap<ServiceId, OrdSet<TaskId>>,
    node_tasks: OrdMap<NodeId, OrdSet<TaskId>>,
    addresses: OrdMap<(NetworkId, IpAddr), Owner>,
    ports: OrdMap<(Protocol, Port), Claims>,
    ingress: Option<NetworkId>,
    /// In the order in which the changes were applied.
    idempotency_keys: OrdSet<(Revision, IdempotencyKey)>,
}

impl Index {
    pub(super) fn tasks_by_service<'a>(
        &'a self,
        id: &ServiceId,
    ) -> impl Iterator<Item = &'a TaskId> + use<'a> {
        self.service_tasks.get(id).into_iter().flatten()
    }

    pub(super) fn tasks_by_node<'a>(&'a self, id: &NodeId) -> impl Iterator<Item = &'a TaskId> + use<'a> {
        self.node_tasks.get(id).into_iter().flatten()
    }

    pub(super) fn ingress(&self) -> Option<&NetworkId> {
        self.ingress.as_ref()
    }

    pub(super) fn oldest_idempotency_key(&self) -> Option<&IdempotencyKey> {
        self.idempotency_keys.get_min().map(|(_, key)| key)
    }

    pub(super) fn address_owner(&self, network: &NetworkId, addr: IpAddr) -> Option<&Owner> {
        self.addresses.get(&(network.clone(), addr))
    }

    pub(super) fn address_owners(&self, network: &NetworkId, subnet: IpNet) -> impl Iterator<Item = &Owner> {
        let range = (network.clone(), subnet.network())..=(network.clone(), subnet.broadcast());
        self.addresses.range(range).map(|(_, owner)| owner)
    }

    pub(super) fn port_holder(
        &self,
        port: &PortConfig,
        asking: Option<&ServiceId>,
    ) -> Option<(&ServiceId, &PortConfig)> {
        let claims = self.ports.get(&(port.protocol, port.published))?;
        let holder = claims.iter().find(|(theirs, id)| Some(id) != asking && theirs.excludes(port));
        holder.map(|(theirs, id)| (id, theirs))
    }

    pub(super) fn idempotency_record(&mut self, edit: &Edit<IdempotencyRecord>) {
        let key = |record: &IdempotencyRecord| (record.meta.created_in, record.id.clone());
        if let Some(old) = &edit.old {
            self.idempotency_keys.remove(&key(old));
        }
        if let Some(new) = &edit.new {
            self.idempotency_keys.insert(key(new));
        }
    }

    pub(super) fn node(&mut self, edit: &Edit<Node>) {
        let Some(network) = self.ingress.clone() else { return };
        let held = |n: &Node| {
            n.ingress_addrs.iter().map(|a| ((network.clone(), *a), Owner::Node(n.id.clone()))).collect()
        };
        self.hold(edit, held);
    }

    pub(super) fn network(&mut self, edit: &Edit<Network>) {
        if edit.old.as_ref().is_some_and(|old| old.spec.ingress) {
            self.ingress = None;
        }
        if let Some(new) = edit.new.as_ref().filter(|new| new.spec.ingress) {
            self.ingress = Some(new.id.clone());
        }
        self.hold(edit, |network| {
            let gateways =
                network.allocation.iter().flat_map(|a| &a.subnets).map(|s| (s.gateway, Owner::Gateway));
            let auxiliary = network.spec.ipam.iter().flat_map(|c| &c.aux_addresses);
            let auxiliary = auxiliary.map(|(name, addr)| (*addr, Owner::Auxiliary(name.clone())));
            gateways.chain(auxiliary).map(|(addr, owner)| ((network.id.clone(), addr), owner)).collect()
        });
    }

    pub(super) fn service(&mut self, edit: &Edit<Service>) {
        if let Some(old) = &edit.old {
            for port in published(old) {
                let key = (port.protocol, port.published);
                let left: Claims = self
                    .ports
                    .get(&key)
                    .into_iter()
                    .flatten()
                    .filter(|(_, id)| *id != old.id)
                    .cloned()
                    .collect();
                if left.is_empty() {
                    self.ports.remove(&key);
                } else {
                    self.ports.insert(key, left);
                }
            }
        }
        if let Some(new) = &edit.new {
            for port in published(new) {
                let claims = self.ports.entry((port.protocol, port.published)).or_default();
                if !claims.iter().any(|(held, id)| (held, id) == (port, &new.id)) {
                    claims.push((port.clone(), new.id.clone()));
                }
            }
        }
        self.hold(edit, |service| {
            let vips = service.allocation.iter().flat_map(|a| &a.vips);
            let vips = vips.flat_map(|v| v.addrs.iter().map(|a| (v.network.clone(), *a)));
            vips.map(|key| (key, Owner::Service(service.id.clone()))).collect()
        });
    }

    pub(super) fn task(&mut self, edit: &Edit<Task>) {
        fn belongs<K: Ord + Clone>(map: &mut OrdMap<K, OrdSet<TaskId>>, key: &K, id: &TaskId) {
            map.entry(key.clone()).or_default().insert(id.clone());
        }
        fn leaves<K: Ord + Clone>(map: &mut OrdMap<K, OrdSet<TaskId>>, key: &K, id: &TaskId) {
            let Some(set) = map.get_mut(key) else { return };
            set.remove(id);
            if set.is_empty() {
                map.remove(key);
            }
        }
        let service = |t: &Task| Some(t.service_id.clone());
        let node = |t: &Task| t.node_id.clone();
        let (old, new) = (edit.old.as_deref(), edit.new.as_deref());
        if old.and_then(service) != new.and_then(service) {
            if let Some(t) = old {
                leaves(&mut self.service_tasks, &t.service_id, &t.id);
            }
            if let Some(t) = new {
                belongs(&mut self.service_tasks, &t.service_id, &t.id);
            }
        }
        if old.and_then(node) != new.and_then(node) {
            if let Some((t, node)) = old.and_then(|t| Some((t, t.node_id.as_ref()?))) {
                leaves(&mut self.node_tasks, node, &t.id);
            }
            if let Some((t, node)) = new.and_then(|t| Some((t, t.node_id.as_ref()?))) {
                belongs(&mut self.node_tasks, node, &t.id);
            }
        }
        let ingress = self.ingress.clone();
        self.hold(edit, |task| {
            let Some(allocation) = task.allocation.as_ref().filter(|_| holds_resources(task)) else {
                return Vec::new();
            };
            let overlays = allocation.attachments.iter();
            let overlays = overlays.flat_map(|a| a.addrs.iter().map(|addr| (a.network.clone(), addr.addr)));
            let mesh = allocation.ingress_addrs.iter().filter_map(|a| Some((ingress.clone()?, *a)));
            overlays.chain(mesh).map(|key| (key, Owner::Task(task.id.clone()))).collect()
        });
    }

    /// Replaces an object's addresses from before the edit by those after it.
    fn hold<T>(&mut self, edit: &Edit<T>, held: impl Fn(&T) -> Vec<((NetworkId, IpAddr), Owner)>) {
        let before = edit.old.as_deref().map(&held).unwrap_or_default();
        let after = edit.new.as_deref().map(&held).unwrap_or_default();
        if before == after {
            return;
        }
        for (key, owner) in before {
            if self.addresses.get(&key) == Some(&owner) {
                self.addresses.remove(&key);
            }
        }
        for (key, owner) in after {
            self.addresses.insert(key, owner);
        }
    }
}

/// Whether a task still uses its addresses, ports and resources, which it does until it has ended.
pub fn holds_resources(task: &Task) -> bool {
    !task.status.state.is_terminal()
}

/// The ports that a service's spec names, and those that are allocated to it. They differ between a change of the spec
/// and its allocation.
fn published(service: &Service) -> impl Iterator<Item = &PortConfig> {
    let allocated = service.allocation.iter().flat_map(|a| &a.ports);
    service.spec.endpoint.ports.iter().chain(allocated).filter(|p| p.published != 0)
}
