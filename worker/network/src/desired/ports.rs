//! Published ports of workloads on this machine.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use ipnet::IpNet;
use proto::model::{
    GatewayMode, NetworkDriver, Port, PortConfig, Protocol, Side, WorkloadId,
    policy::{Clients, PolicyMode, PortRange},
};

use super::{
    GatewaySubnets, LocalFacts, LocalSandbox, RestrictedPort, RestrictedPorts, effective_clients,
    links::OpenLink, way_out,
};
use crate::flows::End;

/// A port of this machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    /// The transport.
    pub protocol: Protocol,
    /// The port.
    pub port: Port,
    /// The address at which it is published; none = all, unspecified = all of that family.
    pub addr: Option<IpAddr>,
}

/// Ports, each with address and port of its workload, at most one per family.
pub type PortTargets = BTreeMap<HostPort, Vec<(IpAddr, Port)>>;

/// A published port at an address where no rule translates it, so that the daemon has to carry its traffic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Relayed {
    /// The port as it is published.
    pub port: HostPort,
    /// Where the daemon listens.
    pub at: SocketAddr,
    /// The workload's addresses, IPv4 first, on which most programs listen.
    pub to: Vec<SocketAddr>,
    /// Rules translate at the same addresses, and leave only `::1` and link-local clients to the daemon.
    pub is_beside_rules: bool,
    /// None = everybody.
    pub clients: Option<RelayedClients>,
}

/// The relay goes by the same rule as the tables, since it goes on listening when they are flushed, or are not ours to make.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RelayedClients {
    allowed: Clients,
    /// The subnets of the machine's own containers.
    containers: Vec<IpNet>,
}

impl RelayedClients {
    /// Whether a client may connect to this address of the machine.
    pub fn admit(&self, client: IpAddr, called: IpAddr) -> bool {
        let is_machine = client.is_loopback() || client == called;
        let is_container = self.containers.iter().any(|subnet| subnet.contains(&client));
        is_machine || self.allowed.includes(client) || (is_container && self.allowed.includes(called))
    }
}

/// All published ports of workloads, except those of the routing mesh.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PublishedPorts {
    /// Ports that lead over the gateway bridge.
    pub gateway: PortTargets,
    /// Ports that lead to local bridges.
    pub bridges: PortTargets,
    /// Ports that are reachable at the containers' own addresses, without translation.
    pub routed: BTreeSet<(IpAddr, Protocol, Port)>,
    /// The same, but only from one interface of the machine.
    pub trusted: BTreeSet<(String, IpAddr, Protocol, Port)>,
    /// The same, but only from the address of a container that has a link.
    pub linked: BTreeSet<(IpAddr, IpAddr, Protocol, Port)>,
    /// What the daemon carries itself.
    pub relayed: BTreeMap<WorkloadId, Vec<Relayed>>,
    /// Those over the gateway bridge that not everybody may connect to.
    pub restricted_gateway: RestrictedPorts,
    /// The same on local bridges.
    pub restricted_bridges: RestrictedPorts,
}

impl PublishedPorts {
    pub(super) fn of(local: &LocalFacts, links: &[OpenLink<'_>]) -> Self {
        let mut all = Self::default();
        for OpenLink { from: (_, from), to: (_, to), ports, .. } in links {
            all.linked.extend(ports.iter().map(|port| (*from, *to, port.protocol, port.target)));
        }
        for s in local.sandboxes.values() {
            let is_dockers =
                |port: &PortConfig| local.handover.side(port.protocol, port.published) == Some(Side::Docker);
            for port in s.host_ports.iter().filter(|port| !is_dockers(port)) {
                let key = HostPort { protocol: port.protocol, port: port.published, addr: port.host_ip };
                let restricted = restriction(local, s, port);
                let enforced = restricted.as_ref().filter(|port| port.mode == PolicyMode::Enforce);
                for relayed in relayed(local, s, key, port.target, enforced.map(|port| &port.clients)) {
                    all.relayed.entry(s.workload.id.clone()).or_default().push(relayed);
                }
                if let Some(restricted) = restricted {
                    all.restrict(local, s, port.target, restricted);
                }
                all.open_on_routed_networks(local, s, port);
                if s.gateway_host.is_some() {
                    let to = local.gateway_addrs(s).map(|a| (a.addr, port.target));
                    let to = to.filter(|(addr, _)| listens(local, s, addr));
                    all.gateway.entry(key).or_default().extend(to);
                } else {
                    for v4 in [true, false] {
                        all.publish_on_bridge(local, s, port, key, v4);
                    }
                }
            }
        }
        all
    }

    /// Restricts a port at the machine's addresses, and at those of the container where others can reach these.
    fn restrict(&mut self, local: &LocalFacts, s: &LocalSandbox, target: Port, port: RestrictedPort) {
        for endpoint in &s.workload.endpoints {
            let network = s.networks.iter().find(|network| network.id == endpoint.network);
            let Some(NetworkDriver::Bridge(options)) = network.map(|network| &network.spec.driver) else {
                continue;
            };
            let is_routed = local.bridge_settings.direct_routing || !options.trusted.is_empty();
            let reached = endpoint
                .addrs
                .iter()
                .filter(|own| is_routed || options.mode(own.addr.is_ipv4()) != GatewayMode::Nat);
            Arc::make_mut(&mut self.restricted_bridges).extend(reached.map(|own| RestrictedPort {
                addr: Some(own.addr),
                ports: PortRange::one(port.ports.protocol, target),
                clients: port.clients.subnets().chain([own.subnet()]).collect(),
                ..port.clone()
            }));
        }
        let is_at_machine = [true, false].into_iter().any(|v4| behind(local, s, v4).is_some());
        if is_at_machine {
            let list = if s.gateway_host.is_some() {
                &mut self.restricted_gateway
            } else {
                &mut self.restricted_bridges
            };
            port.append_to(Arc::make_mut(list));
        }
    }

    /// Also on those that are not its way out.
    fn open_on_routed_networks(&mut self, local: &LocalFacts, s: &LocalSandbox, port: &PortConfig) {
        for endpoint in &s.workload.endpoints {
            let network =
                s.networks.iter().find(|network| network.id == endpoint.network && !network.spec.internal);
            let Some(NetworkDriver::Bridge(options)) = network.map(|network| &network.spec.driver) else {
                continue;
            };
            let is_routed = |addr: &IpAddr| {
                !options.mode(addr.is_ipv4()).translates() && local.bridge_settings.filters(addr.is_ipv4())
            };
            let addrs = endpoint.addrs.iter().map(|addr| addr.addr).filter(is_routed);
            self.routed.extend(addrs.map(|addr| (addr, port.protocol, port.target)));
        }
    }

    fn publish_on_bridge(
        &mut self,
        local: &LocalFacts,
        s: &LocalSandbox,
        port: &PortConfig,
        key: HostPort,
        v4: bool,
    ) {
        let Some((endpoint, network)) = way_out(&s.workload, &s.networks, v4) else { return };
        let Some(addr) = endpoint.addrs.iter().map(|a| a.addr).find(|a| a.is_ipv4() == v4) else { return };
        if !local.bridge_settings.filters(v4) {
            // Publishing ports is up to the administrator.
            return;
        }
        // Ports published at 127.0.0.1 must not become reachable from outside.
        let for_others = key.addr.is_none_or(|addr| !addr.is_loopback());
        if local.bridge_settings.direct_routing && for_others {
            self.routed.insert((addr, port.protocol, port.target));
        }
        if let (NetworkDriver::Bridge(options), true) = (&network.spec.driver, for_others) {
            let from = |interface: &String| (interface.clone(), addr, port.protocol, port.target);
            self.trusted.extend(options.trusted.iter().map(from));
        }
        match &network.spec.driver {
            NetworkDriver::Bridge(options) if !options.mode(v4).translates() => {}
            // Their driver handles published ports, if at all.
            NetworkDriver::Macvlan(_) | NetworkDriver::Ipvlan(_) | NetworkDriver::Plugin(_) => {}
            _ if !listens(local, s, &addr) => {}
            _ => self.bridges.entry(key).or_default().push((addr, port.target)),
        }
    }
}

fn restriction(local: &LocalFacts, s: &LocalSandbox, port: &PortConfig) -> Option<RestrictedPort> {
    Some(RestrictedPort {
        clients: effective_clients(port.from.as_ref(), local.default_clients.as_ref())?,
        addr: port.host_ip,
        ports: PortRange::one(port.protocol, port.published),
        mode: local.policies.get(&s.workload.id).map(|policy| policy.mode).unwrap_or_default(),
        server: End::of(&s.workload),
    })
}

fn container_subnets(local: &LocalFacts) -> Vec<IpNet> {
    let bridges =
        local.networks.values().filter(|network| matches!(network.spec.driver, NetworkDriver::Bridge(_)));
    let subnets = bridges.flat_map(|network| &network.allocation).flat_map(|allocation| &allocation.subnets);
    let gateway = local.gateway.nets().into_iter().filter(|_| local.gateway != GatewaySubnets::default());
    subnets.map(|subnet| subnet.subnet).chain(gateway).collect()
}

/// Whether the workload may be listening on this address of its own.
fn listens(local: &LocalFacts, s: &LocalSandbox, addr: &IpAddr) -> bool {
    addr.is_ipv4() || !local.ipv4_only.contains(&s.workload.id)
}

/// The workload's address of a family to which the machine's ports lead.
fn behind(local: &LocalFacts, s: &LocalSandbox, v4: bool) -> Option<IpAddr> {
    let of_family = |addr: &IpAddr| addr.is_ipv4() == v4;
    if s.gateway_host.is_some() {
        return local.gateway_addrs(s).map(|a| a.addr).find(of_family);
    }
    let (endpoint, network) = way_out(&s.workload, &s.networks, v4)?;
    let translates =
        matches!(&network.spec.driver, NetworkDriver::Bridge(options) if options.mode(v4).translates());
    endpoint.addrs.iter().map(|a| a.addr).find(of_family).filter(|_| translates)
}

/// Where the daemon has to answer on a published port.
fn relayed(
    local: &LocalFacts,
    s: &LocalSandbox,
    port: HostPort,
    target: Port,
    clients: Option<&Clients>,
) -> Vec<Relayed> {
    let [four, six] = [true, false].map(|v4| behind(local, s, v4));
    let has_rules = |v4| s.gateway_host.is_some() || local.bridge_settings.filters(v4);
    let published = |all: IpAddr| Some(port.addr.unwrap_or(all)).filter(|on| on.is_ipv4() == all.is_ipv4());
    let on_four = published(Ipv4Addr::UNSPECIFIED.into()).filter(|_| four.is_some() && !has_rules(true));
    let translates_six = six.is_some_and(|own| has_rules(false) && listens(local, s, &own));
    let on_six = published(Ipv6Addr::UNSPECIFIED.into()).filter(|on| match six {
        // Packets to ::1 cannot leave the loopback device, nor those of a link-local client their link, translated or not.
        Some(_) if translates_six => on.is_unspecified() || on.is_loopback(),
        Some(_) => true,
        None => four.is_some() && way_out(&s.workload, &s.networks, false).is_none(),
    });
    let to = || four.into_iter().chain(six).map(|addr| SocketAddr::new(addr, target)).collect();
    let places = on_four.into_iter().chain(on_six).filter(|_| port.protocol != Protocol::Sctp);
    let relay = |on: IpAddr| Relayed {
        port,
        at: SocketAddr::new(on, port.port),
        to: to(),
        is_beside_rules: translates_six && on.is_ipv6(),
        clients: clients
            .map(|allowed| RelayedClients { allowed: allowed.clone(), containers: container_subnets(local) }),
    };
    places.map(relay).collect()
}
