//! Walks the tables from which this node programs its kernel.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use gossip::{EndpointRecord, EndpointState, PeerView};
use ipnet::IpNet;
use network::{
    assigned::Assigned,
    desired::admission,
    egress::{self, Lookups},
    reconciler::Status,
    services::{PublishedAt, ServiceTable},
};
use proto::model::{
    Caller, ContainerView, NO_NETWORK, Network, NetworkDriver, NetworkId, NodeId, Port, Protocol, ServiceId,
    Task, TaskId, WorkloadId,
    policy::{Policy, PolicyMode},
};

use super::facts::{Backend, CallerRule, ClientRule, DestinationRule, Exit, Route};
use crate::{
    Subject,
    parties::{Membership, Party},
    remedy::{self, Remedy},
};

/// What a node knows at one moment.
pub struct Snapshot {
    pub me: Option<NodeId>,
    pub table: Arc<ServiceTable>,
    pub assigned: Arc<Assigned>,
    pub view: Arc<PeerView>,
    pub status: Arc<Status>,
    /// Local ones, and the swarm's.
    pub networks: BTreeMap<NetworkId, Arc<Network>>,
    pub containers: Vec<ContainerView>,
}

/// `web.2` for the task `web.2.ID`.
pub fn short_name(name: &str, task: Option<&TaskId>) -> String {
    task.and_then(|id| name.strip_suffix(id.as_str())?.strip_suffix('.')).unwrap_or(name).to_owned()
}

fn addrs_of(container: &ContainerView) -> impl Iterator<Item = IpAddr> {
    container.networks.iter().flat_map(|network| &network.addrs).map(|a| a.addr)
}

fn backend(record: &EndpointRecord, addr: Option<IpAddr>, port: Option<Port>) -> Backend {
    Backend {
        name: short_name(&record.task_name, Some(&record.task)),
        workload: (&record.task).into(),
        node: Some(record.node.clone()),
        addr,
        port,
        is_ready: record.state == EndpointState::Ready,
    }
}

impl Snapshot {
    /// The way from a container to `host`, which has resolved to `addrs`.
    pub fn route_of_container(&self, source: &ContainerView, host: &str, addrs: &[IpAddr]) -> Route {
        let own = source.networks.iter().filter_map(|n| self.networks.get(n.id.as_ref()?));
        let mut route = Route {
            source: Some(self.party(source)),
            addrs: addrs.to_vec(),
            is_confined: source.networks.iter().any(|n| n.name == NO_NETWORK)
                || own.clone().map(|n| n.spec.internal).reduce(|a, b| a && b) == Some(true),
            owners: self.owners(host),
            ..self.empty_route()
        };
        for &addr in addrs {
            if addr.is_loopback() && source.run.netns.is_some() {
                route.backends.push(self.local_backend(source, Some(addr), None));
            } else if let Some(network) = own.clone().find(|network| network.subnet_of(addr).is_some()) {
                self.follow(source, network, addr, &mut route);
            } else {
                let subnet = IpNet::V4(self.status.gateway.v4);
                let is_container =
                    self.status.gateway_places.values().flatten().any(|place| place.addr == addr);
                let is_hidden =
                    subnet.contains(&addr) && subnet.hosts().next() != Some(addr) && !is_container;
                route.hidden_by = route
                    .hidden_by
                    .or((is_hidden && !self.status.gateway_places.is_empty()).then_some(subnet));
            }
        }
        route
    }

    /// Adds what is behind an address on one of the source's networks.
    fn follow(&self, source: &ContainerView, network: &Network, addr: IpAddr, route: &mut Route) {
        route.network = Some(network.spec.name.clone());
        let Some(table) = self.table.networks.get(&network.id) else { return };
        let is_there = |container: &&ContainerView| {
            container
                .networks
                .iter()
                .any(|n| n.id.as_ref() == Some(&network.id) && n.addrs.iter().any(|a| a.addr == addr))
        };
        let records = self.view.endpoints.on(&network.id).at(addr).iter();
        if let Some((service, _)) = table.services.all.iter().find(|(_, s)| s.vips.contains(&addr)) {
            route.is_virtual = true;
            self.add_service(source, service, route);
            for record in self.or_starting(table.backends_of(service), &network.id, service) {
                let own = record.addrs.iter().copied().find(|own| own.is_ipv4() == addr.is_ipv4());
                route.backends.push(backend(&record, own, None));
            }
        } else if let Some(record) = records.max_by_key(|record| record.state == EndpointState::Ready) {
            self.add_service(source, &record.service, route);
            self.add_container(source, addr, route);
            // Its own address leads to a task whether it is ready or not.
            route.backends.push(Backend { is_ready: true, ..backend(record, Some(addr), None) });
        } else if let Some(container) = self.containers.iter().find(is_there) {
            route.is_isolating =
                matches!(&network.spec.driver, NetworkDriver::Bridge(b) if b.icc == Some(false));
            route.backends.push(self.local_backend(container, Some(addr), None));
        } else {
            // Other drivers share their subnets with machines that we do not know.
            route.is_vacant =
                matches!(network.spec.driver, NetworkDriver::Overlay(_) | NetworkDriver::Bridge(_))
                    && network.gateway_of(addr) != Some(addr)
                    && !table.names.reverse.contains_key(&addr);
        }
    }

    fn add_service(&self, source: &ContainerView, id: &ServiceId, route: &mut Route) {
        let Some(service) = self.assigned.services.get(id).filter(|s| !route.services.contains(&s.name))
        else {
            return;
        };
        route.services.push(service.name.clone());
        let Some(callers) = &service.endpoint.callers else { return };
        let ports = self.task_of(source).map(|task| admission(callers, id, &task.service_id, &self.assigned));
        let (ports, mode) = (ports.unwrap_or_default(), PolicyMode::of(&service.labels));
        if ports.is_empty() && mode == PolicyMode::Enforce {
            route.denied_by.push(service.name.clone());
        }
        route.caller_rules.push(CallerRule { server: Subject::Service(service.name.clone()), ports, mode });
    }

    /// Only its own machine knows the rules of a container that was started by hand.
    fn add_container(&self, source: &ContainerView, addr: IpAddr, route: &mut Route) {
        let has_addr = |container: &&ContainerView| {
            container.task.is_none() && addrs_of(container).any(|own| own == addr)
        };
        let Some(server) = self.containers.iter().find(has_addr).map(|container| &container.definition)
        else {
            return;
        };
        let Ok(Policy { callers: Some(callers), mode, .. }) = Policy::of_container(&server.spec.labels)
        else {
            return;
        };
        let service = self.task_of(source).and_then(|task| self.assigned.services.get(&task.service_id));
        let ports = service.map(|service| Caller::ports_among(&callers, &service.name, &service.labels));
        if server.id != source.definition.id {
            let server = Subject::Container(server.name.clone());
            route.caller_rules.push(CallerRule { server, ports: ports.unwrap_or_default(), mode });
        }
    }

    /// Adds the source's rules for its way out, if the route leads there.
    pub fn with_egress(&self, mut route: Route, lookups: &Lookups) -> Route {
        // The gateway of a local bridge is the machine.
        let is_machine = |addr: &IpAddr| {
            let mut bridges =
                self.networks.values().filter(|n| matches!(n.spec.driver, NetworkDriver::Bridge(_)));
            bridges.any(|network| network.gateway_of(*addr) == Some(*addr))
        };
        let stays = route.network.is_some() || !route.backends.is_empty();
        let Some(policy) = lookups.policy().filter(|_| !stays || route.addrs.iter().any(is_machine)) else {
            return route;
        };
        route.destination_rule = policy.destinations.clone().map(|destinations| DestinationRule {
            destinations,
            names: route.addrs.iter().map(|addr| (*addr, lookups.names(*addr))).collect(),
            mode: policy.mode,
        });
        let inside = egress::inside(&self.view, &self.assigned);
        let is_gateway =
            |addr: &IpAddr| self.status.gateway.nets().iter().any(|subnet| subnet.contains(addr));
        if route.addrs.iter().any(|addr| !inside.contains(addr) && !is_machine(addr) && !is_gateway(addr)) {
            let holder = |addr| egress::holding_node(addr, &self.view).map(|node| node.node.clone());
            route.exits =
                policy.egress_addrs.iter().map(|addr| Exit { addr: *addr, holder: holder(*addr) }).collect();
        }
        route
    }

    /// Adds the rule of a published port. `client`: the one that the user has asked about.
    pub fn with_clients(&self, route: Route, port: (Protocol, Port), client: Option<IpAddr>) -> Route {
        let rule = self.status.restriction(route.addrs.first().copied(), port.0, port.1).map(|rule| {
            let both = remedy::subject(&rule.server).zip(client);
            let remedy = both.map(|(server, client)| {
                Remedy::for_client(server, port, &rule.clients, client, &self.assigned)
            });
            ClientRule { clients: rule.clients.clone(), mode: rule.mode, remedy }
        });
        Route { client_rule: rule, ..route }
    }

    /// The way from a port of this machine. `addr_of` gives the address of an interface.
    pub fn route_of_port(
        &self,
        port: Port,
        protocol: Protocol,
        addr_of: impl Fn(&str) -> Option<IpAddr>,
    ) -> Route {
        let mut route = self.empty_route();
        let conflict = self.status.port_conflicts.iter().find(|c| (c.port, c.protocol) == (port, protocol));
        let ingress = self.assigned.networks.values().find(|network| network.spec.ingress);
        let in_mesh = self.table.published.iter().find(|((range, _), _)| range.contains(protocol, port));
        let mut of_containers = self.containers.iter().flat_map(|c| c.run.ports.iter().map(move |p| (c, p)));
        if let Some(conflict) = conflict {
            route.dead_end = Some(conflict.to_string());
        } else if let Some((((range, at), published), ingress)) = in_mesh.zip(ingress) {
            route.addrs.extend(match at {
                PublishedAt::Everywhere => None,
                PublishedAt::Addr(addr) => Some(*addr),
                PublishedAt::Interface(name) => addr_of(name),
            });
            for share in &published.shares {
                route.services.push(share.service_name.clone());
                let ready = self.table.mesh_backends_of(&share.service);
                let target = share.target.checked_add(port - range.first);
                let tasks = self.or_starting(ready, &ingress.id, &share.service);
                route.backends.extend(tasks.iter().map(|task| backend(task, None, target)));
            }
        } else if let Some((container, config)) =
            of_containers.find(|(_, p)| (p.published, p.protocol) == (port, protocol))
        {
            route.addrs.extend(config.host_ip);
            route.is_disconnected = container.task.is_none() && addrs_of(container).next().is_none();
            route.services.extend(self.task_of(container).map(|task| task.service_name.clone()));
            route.backends.push(self.local_backend(container, None, Some(config.target)));
        } else {
            route.dead_end = Some(format!("nothing publishes port {port}/{protocol}"));
        }
        route.addrs.retain(|addr| !addr.is_unspecified());
        route
    }

    /// The ready tasks or, if there are none, those that are starting: their sockets may tell why.
    fn or_starting(
        &self,
        ready: &[Arc<EndpointRecord>],
        network: &NetworkId,
        service: &ServiceId,
    ) -> Vec<Arc<EndpointRecord>> {
        if !ready.is_empty() {
            return ready.to_vec();
        }
        let all = self.view.endpoints.on(network).iter();
        all.filter(|record| record.service == *service && record.state == EndpointState::Starting)
            .cloned()
            .collect()
    }

    fn empty_route(&self) -> Route {
        let closed = self.status.dropping.iter().filter(|chain| !chain.is_opened());
        Route { firewalls: closed.map(ToString::to_string).collect(), ..Route::default() }
    }

    fn task_of(&self, container: &ContainerView) -> Option<&Arc<Task>> {
        self.assigned.tasks.get(container.task.as_ref()?)
    }

    fn local_backend(&self, container: &ContainerView, addr: Option<IpAddr>, port: Option<Port>) -> Backend {
        let name = short_name(&container.definition.name, container.task.as_ref());
        let workload = WorkloadId::from(&container.definition.id);
        Backend { name, workload, node: self.me.clone(), addr, port, is_ready: true }
    }

    fn party(&self, container: &ContainerView) -> Party {
        let task = self.task_of(container);
        let network = |name: &str| self.networks.values().map(|n| &**n).find(|n| n.spec.name == name);
        Party {
            name: task.map_or(&container.definition.name, |task| &task.service_name).clone(),
            is_service: task.is_some(),
            is_stopped: container.run.pid.is_none(),
            networks: container.networks.iter().map(|n| Membership::of(&n.name, network(&n.name))).collect(),
        }
    }

    fn owners(&self, host: &str) -> Vec<Party> {
        let network = |id: &str| self.networks.get(id).map(|network| &**network);
        let services = self.assigned.services.values().filter_map(|s| Party::of_service(s, host, network));
        let containers = self.containers.iter().filter(|c| c.task.is_none()).filter_map(|c| {
            self.party(c).if_meant(host, c.networks.iter().flat_map(|n| &n.settings.aliases), addrs_of(c))
        });
        services.chain(containers).collect()
    }
}
