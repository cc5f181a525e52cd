//! The content of the eBPF maps for translation at sockets (virtual IPs, DNS port, published ports of the machine): the
//! networks of each namespace, and the services of each network, once for all its containers.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use ebpf::sockets::{self, Cookie, Entries, MAX_PORTS, NetworkKey, Resolver, Target, Vip};
use proto::model::{NetworkId, Protocol, ServiceId, WorkloadId};

use super::{balancer, names::fnv1a};
use crate::{
    desired::{DriverState, NodeDesired, Sandbox, Translation},
    services::{NetworkTable, ServiceEntry, ServiceTable},
};

fn key(network: &NetworkId) -> NetworkKey {
    NetworkKey(fnv1a(&[network.as_str()]))
}

/// Services on networks.
pub type ServiceKeys = BTreeSet<(NetworkId, ServiceId)>;

/// Computes the entries: those of all services, or only of some. `cookies`: the sandboxes' namespaces; `machine`: the
/// machine's own addresses.
pub fn entries(
    desired: &NodeDesired,
    cookies: &BTreeMap<WorkloadId, Cookie>,
    machine: impl IntoIterator<Item = IpAddr>,
    only: Option<&ServiceKeys>,
) -> Entries {
    let mut entries = Entries { ports: ports(desired, machine), ..Entries::default() };
    for (sandbox, cookie) in here(desired, cookies) {
        let resolver = sandbox.dns.map(|ports| Resolver { udp: ports.udp, tcp: ports.tcp });
        let networks = sandbox.networks().map(key).collect();
        entries.sandboxes.insert(*cookie, sockets::Sandbox { networks, resolver });
    }
    let mut add = |network: &NetworkId, table: &NetworkTable, id: &ServiceId, service: &ServiceEntry| {
        let vips = service.vips.iter().map(|addr| Vip { network: key(network), addr: *addr });
        entries.services.extend(vips.map(|vip| (vip, table.backend_addrs(id, vip.addr))));
    };
    let tables = &desired.table.networks;
    match only {
        Some(only) => {
            for (network, id) in only {
                let Some(table) = tables.get(network) else { continue };
                table.services.all.get(id).into_iter().for_each(|service| add(network, table, id, service));
            }
        }
        None => {
            for network in networks(desired, cookies) {
                let Some(table) = tables.get(network) else { continue };
                table.services.all.iter().for_each(|(id, service)| add(network, table, id, service));
            }
        }
    }
    entries
}

/// The sandboxes that translate at their sockets, with their namespaces. One without a namespace is left out for now.
fn here<'a>(
    desired: &'a NodeDesired,
    cookies: &'a BTreeMap<WorkloadId, Cookie>,
) -> impl Iterator<Item = (&'a Sandbox, &'a Cookie)> {
    let at_sockets = desired.sandboxes.values().filter(|s| s.translation == Translation::Sockets);
    at_sockets.filter_map(|s| Some((s, cookies.get(&s.workload)?)))
}

/// The networks whose services are needed.
pub fn networks<'a>(
    desired: &'a NodeDesired,
    cookies: &'a BTreeMap<WorkloadId, Cookie>,
) -> BTreeSet<&'a NetworkId> {
    here(desired, cookies).flat_map(|(sandbox, _)| sandbox.networks()).collect()
}

/// The marks by which UDP is left to the load balancers of these networks, for each family whose virtual IPs reach them.
pub fn datagram_marks<'a>(
    desired: &NodeDesired,
    networks: impl Iterator<Item = &'a NetworkId>,
) -> BTreeSet<Vip> {
    let mut marks = BTreeSet::new();
    for id in networks.filter(|id| desired.networks.get(*id).is_some_and(balancer::exists)) {
        let services = desired.table.networks.get(id).map(|table| &table.services);
        let answers_all = services.is_none_or(|all| all.answered.len() == all.vips.len());
        marks.insert(Vip::datagram_mark(key(id), Ipv4Addr::UNSPECIFIED.into()));
        marks.extend(answers_all.then(|| Vip::datagram_mark(key(id), Ipv6Addr::UNSPECIFIED.into())));
    }
    marks
}

/// The services whose tasks differ between two tables, on these networks; none if more than tasks has changed.
pub fn changed_tasks<'a>(
    (old, new): (&ServiceTable, &ServiceTable),
    networks: impl IntoIterator<Item = &'a NetworkId>,
) -> Option<ServiceKeys> {
    let mut changed = ServiceKeys::new();
    for network in networks {
        let (old, new) = match (old.networks.get(network), new.networks.get(network)) {
            (None, None) => continue,
            (old, new) => (old?, new?),
        };
        if !Arc::ptr_eq(&old.services, &new.services) {
            return None;
        }
        let services = persistent::changes(&old.backends, &new.backends);
        changed.extend(services.map(|service| (network.clone(), service.key.clone())));
    }
    Some(changed)
}

/// The unspecified address, which stands for all of a family.
fn all_like(addr: IpAddr) -> IpAddr {
    match addr {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

/// Published ports whose clients can reach the container directly. If there are too many for the map, the rest take the
/// normal path through the machine's rules. So do restricted ports, and all on the network of a restricted container.
fn ports(desired: &NodeDesired, machine: impl IntoIterator<Item = IpAddr>) -> BTreeMap<SocketAddr, Target> {
    let has_icc = |network: &NetworkId| {
        let state = desired.networks.get(network).map(|network| &network.state);
        matches!(state, Some(DriverState::Bridge(bridge)) if bridge.icc)
    };
    let interfaces = desired.sandboxes.values().flat_map(|sandbox| &sandbox.interfaces);
    let confined = desired.sandboxes.values().filter(|sandbox| sandbox.is_confined);
    let confined: BTreeSet<&NetworkId> = confined.flat_map(Sandbox::networks).collect();
    let is_open = |network: &&NetworkId| has_icc(network) && !confined.contains(network);
    let open = interfaces.filter_map(|i| Some((i.network.as_ref().filter(is_open)?, &i.addrs)));
    let open: BTreeMap<IpAddr, &NetworkId> =
        open.flat_map(|(network, addrs)| addrs.iter().map(move |a| (a.addr, network))).collect();
    let is_restricted =
        |port| desired.ports.restricted_bridges.iter().any(|rule| rule.ports.contains(Protocol::Tcp, port));
    let published = desired.ports.bridges.iter();
    let published = published.filter(|(port, _)| port.protocol == Protocol::Tcp && !is_restricted(port.port));
    let published = published.flat_map(|(port, to)| to.iter().map(move |(addr, at)| (port, *addr, *at)));
    let led = published.filter_map(|(port, addr, at)| {
        let on = port.addr.unwrap_or_else(|| all_like(addr));
        let target = Target { network: key(open.get(&addr)?), to: SocketAddr::new(addr, at) };
        (on.is_ipv4() == addr.is_ipv4()).then_some((SocketAddr::new(on, port.port), target))
    });
    let mut ports: BTreeMap<SocketAddr, Target> = led.take(MAX_PORTS).collect();
    if !ports.is_empty() {
        let nowhere = |addr| Target { network: NetworkKey(0), to: SocketAddr::new(all_like(addr), 0) };
        ports.extend(machine.into_iter().map(|addr| (SocketAddr::new(addr, 0), nowhere(addr))));
    }
    ports
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use gossip::EndpointState;
    use proto::model::BridgeOptions;

    use super::*;
    use crate::{
        desired::DnsPorts,
        fixture::{World, id},
    };

    fn desired(w: &World) -> NodeDesired {
        let table = Arc::new(ServiceTable::compute(&w.assigned, &w.view, &w.member.me));
        NodeDesired::compute(Some(w.swarm()), &w.local, table)
    }

    #[test]
    fn a_network_has_its_services_once_and_who_has_a_table_is_not_in_it() {
        let mut w = World::new();
        w.service("web", &["10.0.1.2", "fd00:2::2"], 0, &[]);
        w.service("idle", &["10.0.1.3"], 0, &[]);
        w.bridge("own", &["10.80.0.0/24"], BridgeOptions::default(), false);
        let tasks: Vec<WorkloadId> = [11, 12, 13]
            .map(|host| WorkloadId::from(&w.task("web", host.into(), "a", host, EndpointState::Ready)))
            .into();
        let alone = w.container("alone", &["own"], 2, 0);
        for sandbox in w.local.sandboxes.values_mut().filter(|s| s.workload.id != tasks[2]) {
            sandbox.translation = Translation::Sockets;
            sandbox.dns = Some(DnsPorts { udp: 7, tcp: 8 });
        }
        let all = tasks.iter().chain([&alone]);
        let mut cookies: BTreeMap<WorkloadId, Cookie> = all.cloned().zip((1..).map(Cookie)).collect();
        let known = entries(&desired(&w), &cookies, [], None);
        assert_eq!(known.sandboxes.keys().collect::<Vec<_>>(), [&Cookie(1), &Cookie(2), &Cookie(4)]);
        let (app, own) = (key(&id("app")), key(&id("own")));
        let resolver = Some(Resolver { udp: 7, tcp: 8 });
        assert_eq!(known.sandboxes[&Cookie(1)], sockets::Sandbox { networks: vec![app], resolver });
        assert_eq!(known.sandboxes[&Cookie(4)].networks, [own]);
        let at = |addr: &str| &known.services[&Vip { network: app, addr: addr.parse().unwrap() }];
        assert_eq!((at("10.0.1.2").len(), at("fd00:2::2").len(), at("10.0.1.3").len()), (3, 3, 0));
        assert!(at("fd00:2::2").iter().all(IpAddr::is_ipv6));
        assert_eq!(known.services.len(), 3);

        // A sandbox without a namespace is left out for now, and so are the services of its networks.
        cookies.retain(|workload, _| *workload == alone);
        let known = entries(&desired(&w), &cookies, [], None);
        assert_eq!((known.sandboxes.len(), known.services.len()), (1, 0));
    }

    #[test]
    fn a_change_of_tasks_concerns_only_their_services() {
        let mut w = World::new();
        w.service("web", &["10.0.1.2", "fd00:2::2"], 0, &[]);
        w.service("other", &["10.0.1.3"], 0, &[]);
        let task = WorkloadId::from(&w.task("web", 1, "a", 11, EndpointState::Ready));
        w.local.sandboxes.get_mut(&task).unwrap().translation = Translation::Sockets;
        let cookies = BTreeMap::from([(task, Cookie(1))]);
        let all = |desired: &NodeDesired| entries(desired, &cookies, [], None);

        let before = desired(&w);
        w.task("web", 2, "b", 12, EndpointState::Ready);
        let view = ServiceTable::following(
            None,
            &before
                .table
                .networks
                .iter()
                .map(|(id, table)| (id.clone(), Arc::clone(&table.services)))
                .collect(),
            &w.assigned,
            &w.view,
            &w.member.me,
        );
        let after = NodeDesired::compute(Some(w.swarm()), &w.local, Arc::new(view));
        let on = networks(&after, &cookies);
        let changed = changed_tasks((&before.table, &after.table), on.iter().copied()).unwrap();
        assert_eq!(changed, [(id("app"), id("web"))].into());
        let part = entries(&after, &cookies, [], Some(&changed));
        assert_eq!(part.services.len(), 2);
        let (_, others) = all(&before).split(&part);
        assert_eq!(part.joined(others), all(&after));

        w.service("new", &["10.0.1.4"], 0, &[]);
        assert_eq!(changed_tasks((&after.table, &desired(&w).table), on), None, "there are other services");
    }

    #[test]
    fn ports_of_the_machine_lead_to_neighbours_who_may_be_reached() {
        let mut w = World::new();
        let apart = BridgeOptions { icc: Some(false), ..BridgeOptions::default() };
        w.bridge("one", &["10.80.0.0/24", "fd80::/64"], BridgeOptions::default(), false);
        w.bridge("apart", &["10.81.0.0/24"], apart, false);
        let web = w.container("web", &["one"], 2, 8080);
        w.container("old", &["one"], 3, 8081);
        w.container("hid", &["apart"], 2, 8082);
        let machine: [IpAddr; 2] = ["10.77.0.1", "fd77::1"].map(|addr| addr.parse().unwrap());
        let shown = |w: &World| {
            let known = entries(&desired(w), &BTreeMap::new(), machine, None);
            known.ports.iter().map(|(at, target)| format!("{at} > {}", target.to)).collect::<Vec<_>>()
        };
        w.local.sandboxes.get_mut(&web).unwrap().host_ports[0].host_ip = Some(machine[0]);
        assert_eq!(
            shown(&w),
            [
                "0.0.0.0:8081 > 10.80.0.3:80",
                "10.77.0.1:0 > 0.0.0.0:0",
                "10.77.0.1:8080 > 10.80.0.2:80",
                "[::]:8081 > [fd80::3]:80",
                "[fd77::1]:0 > [::]:0",
            ]
        );
        w.local.sandboxes.retain(|_, sandbox| sandbox.workload.name == "hid");
        assert!(shown(&w).is_empty());
    }

    #[test]
    fn the_machine_answers_for_virtual_addresses_that_sandboxes_do_not_translate() {
        use kernel::{FakeKernel, Kernel, Observed};

        use crate::{
            desired::DriverState,
            plan::{Focus, Known, plan, scope},
        };

        let mut w = World::new();
        w.service("web", &["10.0.1.2", "fd00:2::2"], 0, &[]);
        let task = WorkloadId::from(&w.task("web", 1, "a", 11, EndpointState::Ready));
        let answered = |w: &World| match &desired(w).networks[&id::<NetworkId>("app")].state {
            DriverState::Overlay { answered, .. } => answered.len(),
            _ => panic!("no overlay"),
        };
        w.local.sandboxes.get_mut(&task).unwrap().translation = Translation::Sockets;
        assert_eq!(answered(&w), 2);

        let (kernel, desired) = (FakeKernel::new(), desired(&w));
        let look = || -> Observed { kernel.observe(&scope(&desired, &Known::new(), &Focus::All)).unwrap() };
        for step in plan(&desired, &look(), &Known::new(), &Focus::All).steps() {
            kernel.execute(step).unwrap();
        }
        let seen = look();
        let bridge = seen.link(&desired.networks[&id::<NetworkId>("app")].ns, "br0").unwrap();
        let addrs: Vec<String> = bridge.addrs.iter().map(ToString::to_string).collect();
        assert!(
            ["10.0.1.2/32", "fd00:2::2/128"].iter().all(|a| addrs.contains(&(*a).to_owned())),
            "{addrs:?}"
        );
        let sandbox = seen.ns(&desired.sandboxes[&task].netns.clone().into()).unwrap();
        assert!(sandbox.tables.is_empty(), "nothing of ours filters or tracks there");
    }
}
