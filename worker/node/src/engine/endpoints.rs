//! Who is on a network, as far as this machine knows.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use gossip::{NodeFact, PeerView};
use proto::model::{
    BridgeOptions, ContainerId, GATEWAY_NETWORK, Mac, Meta, Network, NetworkAllocation, NetworkDriver,
    NetworkId, NetworkMember, NetworkScope, NetworkSpec, NodeId, Subnet, SubnetAddr, TaskId, Timestamp, Vni,
    WorkloadId,
};
use runtime::Runtime;

use super::Engine;
use crate::plugins::endpoint_id;

/// Joins what the engine's parts know about the endpoints of networks.
pub struct Endpoints<'a>(pub(super) &'a Engine);

impl Endpoints<'_> {
    /// The containers on a local network.
    pub fn on_local(&self, network: &Network) -> Vec<NetworkMember> {
        let (containers, networks) = (self.0.containers(), self.0.networks());
        let addresses = networks.addresses(&network.id);
        let members = addresses.iter().filter_map(|(workload, addrs)| {
            let WorkloadId::Container(id) = workload else { return None };
            let mut addrs = addrs.clone();
            let (name, chosen) = if let Some(status) = containers.watch(id) {
                let status = status.borrow().clone();
                let workload = status.workload.as_ref().map(|workload| networks.with_addresses(workload));
                let endpoint = workload.iter().flat_map(|w| &w.endpoints).find(|e| e.network == network.id);
                // A plugin may have chosen them.
                if let Some(endpoint) = endpoint.filter(|_| addrs.is_empty()) {
                    addrs.clone_from(&endpoint.addrs);
                }
                (status.definition.name.clone(), endpoint.and_then(|e| e.mac))
            } else if let Some(foreign) = containers.cni().get(id) {
                let interface = foreign.interfaces.iter().find(|i| i.network == network.id);
                (foreign.name.clone(), interface.and_then(|i| i.settings.mac))
            } else {
                Default::default()
            };
            Some(NetworkMember {
                container: id.to_string(),
                name,
                endpoint: endpoint_id(&network.id, id.as_str()),
                mac: chosen.or_else(|| derived_mac(network, &addrs)),
                addrs,
            })
        });
        members.collect()
    }

    /// The gateway bridge with its containers, whether a user has created it or the first task.
    pub fn gateway(&self) -> Option<(Arc<Network>, Vec<NetworkMember>)> {
        let (inner, status) = (&self.0.0, self.0.network_status());
        let network = inner.networks.gateway().or_else(|| {
            // Checked in this daemon's network namespace, which /sys may not show.
            nix::net::if_::if_nametoindex(inner.gateway_bridge.as_str()).ok()?;
            // A stable id of 64 hexadecimal digits.
            let id = format!("{:0<16.16}", inner.daemon_id).repeat(4).parse().ok()?;
            let subnets = status.gateway.host(1).into_iter().zip(status.gateway.nets());
            // Placeholder subnets if it has not been needed since this start.
            let subnets = subnets.filter(|(_, net)| net.prefix_len() > 0);
            let subnets = subnets.map(|(own, subnet)| Subnet { subnet, gateway: own.addr, ip_range: None });
            Some(Arc::new(automatic(id, inner.started_at, &inner.gateway_bridge, subnets.collect())))
        })?;
        let of_tasks = self.containers_of_tasks();
        let members = status.gateway_places.iter().map(|(workload, addrs)| {
            let container = match workload {
                WorkloadId::Task(task) => of_tasks.get(task).map_or(task.as_str(), ContainerId::as_str),
                WorkloadId::Container(container) => container.as_str(),
            };
            NetworkMember {
                container: container.to_owned(),
                name: format!("gateway_{container:.12}"),
                endpoint: endpoint_id(&network.id, workload.as_str()),
                mac: derived_mac(&network, addrs),
                addrs: addrs.to_vec(),
            }
        });
        Some((network.clone(), members.collect()))
    }

    /// This node's containers on a network of the swarm, and the nodes that take part in it. None unless it is
    /// in use here.
    pub fn on_swarm(
        &self,
        id: &NetworkId,
        me: &NodeId,
        view: &PeerView,
    ) -> Option<(Vec<NetworkMember>, Vec<Arc<NodeFact>>)> {
        let assigned = self.0.assigned().networks.get(id).cloned()?;
        let network = self.0.networks().get(id).unwrap_or(assigned);
        let with_prefix = |&addr: &IpAddr| {
            let subnet = network.subnet_of(addr).filter(|_| network.carries(addr))?;
            Some(SubnetAddr { addr, prefix: subnet.subnet.prefix_len() })
        };
        let (mut members, mut peers) = (Vec::new(), BTreeMap::new());
        if network.spec.ingress {
            // Every node answers on published ports, with or without tasks.
            peers.extend(view.nodes.iter().filter(|(_, node)| node.alive && node.networks.contains(id)));
            let own = view.nodes.get(me).filter(|node| !node.ingress_addrs.is_empty());
            members.extend(own.map(|node| NetworkMember {
                container: "ingress-sbox".into(),
                name: "ingress-endpoint".into(),
                endpoint: endpoint_id(id, me.as_str()),
                mac: Mac::of_any(node.ingress_addrs.iter().copied()),
                addrs: node.ingress_addrs.iter().filter_map(with_prefix).collect(),
            }));
        }
        let of_tasks = self.containers_of_tasks();
        for endpoint in view.endpoints.on(id).iter() {
            if network.spec.driver.scope() == NetworkScope::Swarm {
                peers.extend(view.nodes.get_key_value(&endpoint.node));
            }
            let Some(container) = of_tasks.get(&endpoint.task).filter(|_| endpoint.node == *me) else {
                continue;
            };
            // A plugin knows a task by its own id, any other container by the container's.
            let workloads = [WorkloadId::from(&endpoint.task), WorkloadId::from(container)];
            let chosen = workloads
                .iter()
                .find_map(|workload| Some(self.0.plugins().interface(id, workload)?.mac))
                .or_else(|| {
                    let workload = self.0.containers().watch(container)?.borrow().workload.clone()?;
                    workload.endpoints.iter().find(|e| e.network == *id)?.mac
                });
            let addrs: Vec<_> = endpoint.addrs.iter().filter_map(with_prefix).collect();
            members.push(NetworkMember {
                container: container.to_string(),
                name: endpoint.task_name.clone(),
                endpoint: endpoint.task.to_string(),
                mac: chosen.or_else(|| derived_mac(&network, &addrs)),
                addrs,
            });
        }
        Some((members, peers.into_values().cloned().collect()))
    }

    /// Containers of this node that are on the swarm's networks, by task.
    fn containers_of_tasks(&self) -> BTreeMap<TaskId, ContainerId> {
        let of_services = self.0.0.runtime.list().into_iter();
        let of_services = of_services.filter_map(|c| Some((c.record.task?.task, c.record.id)));
        let by_hand = self.0.containers().statuses().into_iter();
        let by_hand = by_hand.filter_map(|s| Some((s.definition.task.clone()?, s.definition.id.clone())));
        let others = self.0.containers().cni().list().into_iter();
        let others = others.filter_map(|c| Some((c.task.clone()?, c.id.clone())));
        of_services.chain(by_hand).chain(others).collect()
    }
}

/// None for drivers whose containers share their parent's MAC.
fn derived_mac(network: &Network, addrs: &[SubnetAddr]) -> Option<Mac> {
    Mac::of_any(addrs.iter().map(|a| a.addr)).filter(|_| network.spec.driver.has_own_macs())
}

/// Describes the automatic bridge as if a user had created it.
fn automatic(id: NetworkId, since: Timestamp, device: &str, subnets: Vec<Subnet>) -> Network {
    let options = BridgeOptions {
        device: Some(device.to_owned()),
        icc: Some(false),
        masquerade: Some(true),
        ..BridgeOptions::default()
    };
    let allocation = NetworkAllocation { vni: Vni(0), mtu: 0, subnets, driver_options: Default::default() };
    Network {
        id,
        meta: Meta { created_at: since, ..Meta::default() },
        spec: NetworkSpec {
            name: GATEWAY_NETWORK.into(),
            driver: NetworkDriver::Bridge(options),
            ..NetworkSpec::default()
        },
        allocation: Some(allocation),
        conditions: Vec::new(),
    }
}
