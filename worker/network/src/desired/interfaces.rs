//! The interfaces of a workload, and which of its networks has the default route.

use std::{borrow::Cow, cmp::Reverse, net::IpAddr, sync::Arc};

use ipnet::IpNet;
use kernel::IpFamily;
use proto::model::{
    Endpoint, InterfaceSettings, Mac, Network, NetworkDriver, NetworkScope, Owner, Routing, SubnetAddr,
    Workload,
};

use super::{BORROWED_GATEWAY, Callers, Interface, LocalFacts, LocalSandbox, Sandbox, Swarm, netns_file};
use crate::plan::{driver, gateway};

/// The next hop of an endpoint's default route. Plugins choose it for their interfaces.
fn hop(network: &Network, endpoint: &Endpoint, addr: IpAddr) -> Option<IpAddr> {
    match &endpoint.device {
        None => network.gateway_of(addr),
        Some(device) => device.gateways.iter().find(|via| via.is_ipv4() == addr.is_ipv4()).copied(),
    }
}

/// Whether a network is known to have a router for a family. On a parent device's segment one is only assumed, unless the
/// user has named it.
fn has_default(network: &Network, endpoint: &Endpoint, v4: bool) -> bool {
    let addr = endpoint.addrs.iter().map(|a| a.addr).find(|a| a.is_ipv4() == v4);
    match network.spec.driver.routing() {
        Routing::Interface => true,
        Routing::Router => {
            addr.and_then(|a| network.spec.chosen_gateway(&network.subnet_of(a)?.subnet)).is_some()
        }
        Routing::Segment => addr.is_some_and(|a| hop(network, endpoint, a).is_some()),
    }
}

/// The local network, with the workload's endpoint, that provides the default route of a family. In this order: the highest
/// priority, a network with a router, one with both families, the first by name (libnetwork `sandbox.go`). Published ports
/// also lead there.
pub fn way_out<'a>(
    workload: &'a Workload,
    networks: &'a [Arc<Network>],
    v4: bool,
) -> Option<(&'a Endpoint, &'a Network)> {
    let leads_out = |endpoint: &'a Endpoint| {
        let network: &'a Network = networks.iter().find(|n| n.id == endpoint.network)?;
        let has_family = endpoint.addrs.iter().any(|a| a.addr.is_ipv4() == v4);
        let leads = match &endpoint.device {
            None => network.spec.driver.scope() == NetworkScope::Local,
            Some(device) => device.gateways.iter().any(|via| via.is_ipv4() == v4),
        };
        (leads && !network.spec.internal && has_family).then_some((endpoint, network))
    };
    workload.endpoints.iter().filter_map(leads_out).min_by_key(|(endpoint, network)| {
        let knows_none = !has_default(network, endpoint, v4);
        let both = Reverse(endpoint.addrs.len());
        (Reverse(endpoint.gateway_priority), knows_none, both, network.spec.name.as_str())
    })
}

/// Whether a workload needs the gateway bridge for its traffic with the outside: tasks, and containers whose networks are
/// all overlays or plugins' networks without a default route.
pub fn needs_gateway_bridge(workload: &Workload, networks: &[Arc<Network>]) -> bool {
    if networks.is_empty() {
        return workload.task().is_some();
    }
    if !workload.ingress_addrs.is_empty() {
        return true;
    }
    let publishes = !workload.ports.is_empty();
    // Nothing can be published on a parent device's segment. For a container the user is told so; a service's ports go over
    // the gateway bridge.
    let needs_segment = publishes && workload.task().is_some();
    let mut ways = [true, false].into_iter().filter_map(|v4| way_out(workload, networks, v4));
    let has_other =
        ways.any(|(_, network)| !needs_segment || network.spec.driver.routing() == Routing::Segment);
    let is_beyond = |n: &Network| {
        n.spec.scope() == NetworkScope::Swarm || matches!(n.spec.driver, NetworkDriver::Plugin(_))
    };
    // A plugin can forbid any other default route.
    let is_alone = |n: &Network| {
        let device = workload.endpoints.iter().find(|e| e.network == n.id).and_then(|e| e.device.as_ref());
        device.is_some_and(|device| device.no_gateway_bridge)
    };
    !has_other && networks.iter().any(|n| is_beyond(n) && !is_alone(n) && (publishes || !n.spec.internal))
}

/// Prefix of the names of a container's interfaces on a network.
fn prefix(network: &Network) -> &str {
    match &network.spec.driver {
        NetworkDriver::Bridge(options) => options.interface_prefix.as_deref().unwrap_or("eth"),
        _ => "eth",
    }
}

/// Further on-link subnets of an endpoint's interface. `leads_out`: whether the interface has the default route for an
/// address's family.
fn on_link(network: &Network, endpoint: &Endpoint, leads_out: impl Fn(&SubnetAddr) -> bool) -> Vec<IpNet> {
    let routing = network.spec.driver.routing();
    let subnets = network.allocation.iter().flat_map(|a| &a.subnets).map(|s| s.subnet);
    let others = subnets
        .filter(|_| routing != Routing::Router)
        .filter(|net| !endpoint.addrs.iter().any(|a| a.subnet() == *net))
        // A subnet is useless without an address of its family.
        .filter(|net| endpoint.addrs.iter().any(|a| a.addr.is_ipv4() == net.addr().is_ipv4()));
    let out = endpoint.addrs.iter().filter(|addr| routing == Routing::Interface && leads_out(addr));
    let everything = out.map(|addr| IpFamily::of(addr.addr).all());
    others.chain(everything).collect()
}

/// The sandbox with the current version of its overlays, which may have got further subnets or another MTU since it was created.
pub(super) fn with_all_subnets<'a>(s: &'a LocalSandbox, swarm: Option<Swarm<'_>>) -> Cow<'a, LocalSandbox> {
    let newer = |network: &Arc<Network>| {
        let now = swarm?.assigned.networks.get(&network.id).filter(|now| !Arc::ptr_eq(now, network))?;
        let has_more = matches!(network.spec.driver, NetworkDriver::Overlay(_))
            && now.allocation.is_some()
            && now.allocation != network.allocation;
        has_more.then(|| Arc::clone(now))
    };
    if s.networks.iter().all(|network| newer(network).is_none()) {
        return Cow::Borrowed(s);
    }
    let networks = s.networks.iter().map(|network| newer(network).unwrap_or_else(|| Arc::clone(network)));
    Cow::Owned(LocalSandbox { networks: networks.collect(), ..s.clone() })
}

/// Whether a workload may change its own addresses, routes and firewall.
fn administers(workload: &Workload) -> bool {
    let allows = |name: &String| matches!(&*name.to_ascii_uppercase(), "ALL" | "NET_ADMIN" | "CAP_NET_ADMIN");
    workload.spec.machine.privileged || workload.spec.cap_add.iter().any(allows)
}

/// Whether a network has IPv6 even if nobody asks for it, and its user has named no such subnet.
fn has_ipv6_by_default(network: &Network) -> bool {
    let by_default = match &network.spec.driver {
        NetworkDriver::Overlay(_) => true,
        NetworkDriver::Bridge(options) => options.is_default,
        _ => false,
    };
    by_default && !network.spec.names_ipv6_subnet()
}

/// The IPv6 addresses that nobody has asked for: unique local ones beside IPv4, on the gateway bridge and on such networks.
fn unasked_for<'a>(
    interfaces: impl Iterator<Item = &'a Interface>,
    networks: &[Arc<Network>],
) -> Vec<IpAddr> {
    let by_default = |i: &&Interface| {
        let network = networks.iter().find(|network| i.network.as_ref() == Some(&network.id));
        i.addrs.iter().any(|a| a.addr.is_ipv4()) && network.is_none_or(|network| has_ipv6_by_default(network))
    };
    let addrs = interfaces.filter(by_default).flat_map(|i| &i.addrs).map(|a| a.addr);
    addrs.filter(|addr| matches!(addr, IpAddr::V6(addr) if addr.is_unique_local())).collect()
}

/// The ingress addresses for the mesh's fast path. Its replies follow the default route, so that has to lead to the gateway
/// bridge. A task that can change its own routes and firewall, such as a VPN's client, expects its interface's address.
fn fast_path(workload: &Workload, gateway: &Interface) -> Vec<IpAddr> {
    if administers(workload) {
        return Vec::new();
    }
    let has_default = |addr: &IpAddr| gateway.default_via.iter().any(|via| via.is_ipv4() == addr.is_ipv4());
    workload.ingress_addrs.iter().copied().filter(has_default).collect()
}

/// The subnets to which a workload has other routes than through the gateway bridge's own address, in the families whose
/// default route leads there. In the others, routing rules bring its replies back.
fn shadowed(s: &LocalSandbox, interfaces: &[Interface], gateway: &Interface) -> Vec<IpNet> {
    if s.workload.ingress_addrs.is_empty() && s.workload.ports.is_empty() {
        return Vec::new();
    }
    let subnets = interfaces.iter().chain([gateway]).flat_map(|interface| {
        let routed = interface.routed.iter().map(|(subnet, _)| *subnet);
        interface.addrs.iter().map(|a| a.subnet()).chain(interface.routes.iter().copied()).chain(routed)
    });
    let has_default =
        |subnet: &IpNet| gateway.default_via.iter().any(|via| via.is_ipv4() == subnet.addr().is_ipv4());
    IpNet::aggregate(&subnets.filter(has_default).collect())
}

/// The endpoint without what its network does not carry.
fn carried<'a>(endpoint: &'a Endpoint, network: &Network) -> Cow<'a, Endpoint> {
    if !network.is_too_narrow_for_ipv6() {
        return Cow::Borrowed(endpoint);
    }
    let mut endpoint = endpoint.clone();
    endpoint.addrs.retain(|a| a.addr.is_ipv4());
    endpoint.interface.addrs.retain(|a| a.addr.is_ipv4());
    endpoint.interface.sysctls.retain(|sysctl| !sysctl.group.starts_with("net/ipv6/"));
    Cow::Owned(endpoint)
}

pub(super) fn sandbox(s: &LocalSandbox, local: &LocalFacts, gateway_mtu: u32) -> Sandbox {
    let ways = [true, false].map(|v4| way_out(&s.workload, &s.networks, v4).map(|(_, network)| &network.id));
    let mut interfaces = Vec::new();
    for endpoint in &s.workload.endpoints {
        let network = s.networks.iter().find(|n| n.id == endpoint.network);
        let Some((network, allocation)) = network.and_then(|n| Some((n, n.allocation.as_ref()?))) else {
            continue;
        };
        let Some(derived) = endpoint.mac() else { continue };
        let endpoint = &*carried(endpoint, network);
        let leads_out = |addr: &SubnetAddr| ways[usize::from(addr.addr.is_ipv6())] == Some(&network.id);
        let gateways =
            endpoint.addrs.iter().filter(|a| leads_out(a)).filter_map(|a| hop(network, endpoint, a.addr));
        let of_device = endpoint.device.iter().flat_map(|device| device.routes.clone());
        let (beside, routed): (Vec<_>, Vec<_>) = of_device.partition(|(_, via)| via.is_none());
        let mut routes = on_link(network, endpoint, leads_out);
        routes.extend(beside.into_iter().map(|(net, _)| net));
        let InterfaceSettings { name, addrs, sysctls } = &endpoint.interface;
        let ifname = name.clone().unwrap_or_else(|| format!("{}{}", prefix(network), endpoint.number));
        interfaces.push(Interface {
            network: Some(network.id.clone()),
            sysctls: sysctls.iter().map(|s| (s.key(&ifname), s.value.clone())).collect(),
            ifname,
            mac: if network.spec.driver.has_own_macs() { Some(derived) } else { endpoint.mac },
            mtu: Some(allocation.mtu).filter(|mtu| *mtu != 0),
            addrs: endpoint.addrs.iter().chain(addrs).copied().collect(),
            routes,
            routed: routed.into_iter().filter_map(|(net, via)| Some((net, via?))).collect(),
            default_via: gateways.collect(),
            answers_via: Vec::new(),
            link: (driver::of(&network.spec.driver).link)(network, &s.workload.id, local),
        });
    }
    let gateway_addrs: Vec<SubnetAddr> = local.gateway_addrs(s).collect();
    // The lowest number that no other interface has.
    let has = |e: &Endpoint, n: u32| e.number == n || e.interface.name == Some(format!("eth{n}"));
    let number = (0..).find(|n| !s.workload.endpoints.iter().any(|e| has(e, *n))).unwrap_or_default();
    let netns = local.netns_dir.join(netns_file(&s.workload));
    let borrowed = match &s.workload.owner {
        Owner::Task(_) | Owner::User { .. } => None,
        Owner::Runtime { netns, .. } => Some(netns.clone()),
    };
    let hops = local.gateway.host(local.gateway_settings.own).map(|a| a.addr).into_iter();
    let hops = hops.filter(|hop| gateway_addrs.iter().any(|a| a.addr.is_ipv4() == hop.is_ipv4()));
    let (answers_via, default_via): (Vec<_>, Vec<_>) =
        hops.partition(|hop| ways[usize::from(hop.is_ipv6())].is_some());
    let gateway = Mac::of_any(gateway_addrs.iter().map(|a| a.addr)).map(|mac| Interface {
        network: None,
        ifname: if borrowed.is_some() { BORROWED_GATEWAY.to_owned() } else { format!("eth{number}") },
        mac: Some(mac),
        mtu: Some(local.gateway_settings.mtu.unwrap_or(gateway_mtu)),
        addrs: gateway_addrs,
        routes: Vec::new(),
        routed: Vec::new(),
        default_via,
        answers_via,
        sysctls: Vec::new(),
        link: gateway::link(&s.workload.id, local),
    });
    Sandbox {
        workload: s.workload.id.clone(),
        netns,
        borrowed,
        deprecated: unasked_for(interfaces.iter().chain(&gateway), &s.networks),
        administers: administers(&s.workload),
        shadowed: gateway.as_ref().map_or_else(Vec::new, |gateway| shadowed(s, &interfaces, gateway)),
        interfaces,
        fast_path: gateway
            .as_ref()
            .filter(|_| local.fast_path)
            .map_or_else(Vec::new, |gateway| fast_path(&s.workload, gateway)),
        gateway,
        translation: s.translation,
        dns: s.dns,
        is_inherited: s.is_inherited,
        guest: s.guest,
        callers: Callers::default(),
        is_confined: local.policies.get(&s.workload.id).is_some_and(|policy| {
            policy.enforced_destinations().is_some() || !policy.egress_addrs.is_empty()
        }),
    }
}
