#![allow(clippy::unwrap_used, clippy::expect_used)]
use gossip::EndpointState;
use proto::model::{BridgeOptions, PortOptions, Protocol};

use super::*;
use crate::{
    fixture::{World, id},
    services::PortRange,
};

fn desired(w: &World) -> NodeDesired {
    let table = Arc::new(ServiceTable::compute(&w.assigned, &w.view, &w.member.me));
    NodeDesired::compute(Some(w.swarm()), &w.local, table)
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// The destinations of new connections to a port of the routing mesh.
fn to(mesh: &Mesh, protocol: Protocol, port: Port) -> Vec<(IpAddr, Port)> {
    let targets = &mesh.ports[&(PortRange::one(protocol, port), None)];
    let mut to: Vec<_> = targets.shares.iter().flat_map(|(_, to)| to).map(|b| (b.addr, b.port)).collect();
    to.sort();
    to
}

fn world() -> World {
    let mut w = World::new();
    w.service("web", &["10.0.1.2", "fd00:2::2"], 8080, &[]);
    w.task("web", 1, "a", 11, EndpointState::Ready);
    w.task("web", 2, "b", 12, EndpointState::Ready);
    w
}

#[test]
fn an_overlay_is_there_while_a_task_here_uses_it() {
    let mut w = world();
    let d = desired(&w);
    let app = &d.networks[&id::<NetworkId>("app")];
    let DriverState::Overlay { peers, .. } = &app.state else { panic!("no overlay") };
    assert_eq!(peers.len(), 2, "the other node's task, both families: {peers:?}");
    let peer = peers[&ip("fd00:2::c")];
    assert_eq!((peer.mac.to_string().as_str(), peer.vtep), ("02:42:0a:00:01:0c", ip("10.77.0.2")));
    w.local.sandboxes.clear();
    assert!(desired(&w).networks.is_empty());
    // The node still forwards connections to the port.
    assert_eq!(
        to(&desired(&w).mesh.unwrap(), Protocol::Tcp, 8080),
        [(ip("10.0.0.12"), 80), (ip("fd00:1::c"), 80)]
    );
}

#[test]
fn mesh_backends_here_are_reached_by_their_gateway_address() {
    let mesh = desired(&world()).mesh.unwrap();
    assert_eq!(
        to(&mesh, Protocol::Udp, 8080),
        [(ip("10.0.0.12"), 80), (ip("172.18.0.11"), 80), (ip("fd00:1::c"), 80), (ip("fd18::b"), 80)]
    );
    assert_eq!(mesh.remote_tasks[&ip("10.0.0.12")].mac.to_string(), "02:42:0a:00:00:02");
    assert_eq!(mesh.peers.len(), 2);
}

#[test]
fn a_port_that_somebody_else_holds_is_left_alone() {
    let mut w = world();
    w.local.port_conflicts.insert(HostPort { protocol: Protocol::Tcp, port: 8080, addr: None });
    let mesh = desired(&w).mesh.unwrap();
    assert_eq!(mesh.ports.keys().collect::<Vec<_>>(), [&(PortRange::one(Protocol::Udp, 8080), None)]);
}

#[test]
fn published_ports_are_shared_while_nothing_changes_them() {
    let mut before = world();
    before.local.interfaces = [("eth1".to_owned(), [ip("10.78.0.1")].into())].into();
    let options: PortOptions = "interface=eth1".parse().unwrap();
    let port = PortConfig { target: 80, published: 80, ..PortConfig::default() };
    before.service_mut("web").ports.extend(options.apply(&port).unwrap());
    let earlier = desired(&before);
    let is_shared = |change: &dyn Fn(&mut World)| {
        let mut w = before.clone();
        change(&mut w);
        let table = match w.view == before.view && w.assigned == before.assigned {
            true => Arc::clone(&earlier.table),
            false => Arc::new(ServiceTable::compute(&w.assigned, &w.view, &w.member.me)),
        };
        let next = NodeDesired::following(Some(&earlier), Some(w.swarm()), &w.local, Arc::clone(&table));
        assert_eq!(next, NodeDesired::compute(Some(w.swarm()), &w.local, table));
        next.mesh.unwrap().ports.ptr_eq(&earlier.mesh.as_ref().unwrap().ports)
    };
    assert!(is_shared(&|_| ()));
    assert!(is_shared(&|w| w.local.settled = !w.local.settled));
    let conflict = HostPort { protocol: Protocol::Tcp, port: 8080, addr: None };
    assert!(!is_shared(&|w| _ = w.local.port_conflicts.insert(conflict)));
    assert!(!is_shared(&|w| w.local.interfaces.clear()));
    assert!(!is_shared(&|w| w.local.sandboxes.clear()));
    assert!(!is_shared(&|w| _ = w.task("web", 3, "b", 13, EndpointState::Ready)));
}

#[test]
fn a_port_is_where_and_by_whom_its_options_say() {
    let with = |options: &str| {
        let mut w = world();
        w.local.interfaces = [("eth1".to_owned(), [ip("10.78.0.1"), ip("fd78::1")].into())].into();
        let service = w.service_mut("web");
        let options: PortOptions = options.parse().unwrap();
        let port = PortConfig { target: 80, published: 80, ..PortConfig::default() };
        service.ports = options.apply(&port).unwrap();
        desired(&w).mesh.unwrap()
    };
    let places = |mesh: &Mesh| mesh.ports.keys().map(|(_, addr)| *addr).collect::<Vec<_>>();
    assert_eq!(places(&with("")), [None]);
    assert_eq!(places(&with("host_ip=10.77.0.1")), [Some(ip("10.77.0.1"))]);
    assert_eq!(places(&with("interface=eth1")), [Some(ip("10.78.0.1")), Some(ip("fd78::1"))]);
    assert_eq!(places(&with("interface=eth2")), [], "this node has none of that name");
    assert!(!with("").needs_ranges() && with("affinity=client-ip").needs_ranges());
    let local = with("prefer=local");
    assert_eq!(to(&local, Protocol::Tcp, 80), [(ip("172.18.0.11"), 80), (ip("fd18::b"), 80)]);
    assert_eq!(to(&with(""), Protocol::Tcp, 80).len(), 4);
}

#[test]
fn a_dead_node_keeps_its_addresses_but_gets_no_new_connections() {
    let mut w = world();
    w.set_alive("b", false);
    let d = desired(&w);
    let DriverState::Overlay { peers, .. } = &d.networks[&id::<NetworkId>("app")].state else {
        panic!("no overlay")
    };
    assert_eq!(peers.len(), 2);
    assert_eq!(to(&d.mesh.unwrap(), Protocol::Tcp, 8080).len(), 2);
}

#[test]
fn answers_leave_by_the_gateway_bridge_where_another_network_leads_out() {
    let mut w = world();
    w.bridge("own", &["10.80.0.0/24"], BridgeOptions::default(), false);
    let web = w.container("web", &["own"], 2, 0);
    w.local.sandboxes.get_mut(&web).unwrap().gateway_host = Some(7);
    let d = desired(&w);
    let gateway = d.sandboxes[&web].gateway.as_ref().unwrap();
    let [v4, v6] = w.local.gateway.host(1).map(|a| a.addr);
    assert_eq!(
        (&gateway.answers_via, &gateway.default_via),
        (&vec![v4], &vec![v6]),
        "the bridge has no IPv6"
    );
    assert_eq!(d.sandboxes[&web].interfaces[0].default_via, [ip("10.80.0.1")]);
}

#[test]
fn an_address_is_where_it_is_served_while_another_task_is_still_leaving_it() {
    for (old, new, vtep) in [("b", "c", "10.77.0.3"), ("c", "b", "10.77.0.2")] {
        let mut w = world();
        w.task("web", 2, old, 12, EndpointState::Draining);
        w.task("web", 3, new, 12, EndpointState::Starting);
        let d = desired(&w);
        let DriverState::Overlay { peers, .. } = &d.networks[&id::<NetworkId>("app")].state else {
            panic!("no overlay")
        };
        assert_eq!(peers[&ip("10.0.1.12")].vtep, ip(vtep), "{old} -> {new}");
    }
}

#[test]
fn a_subnet_that_comes_later_is_reached_by_who_is_there() {
    let mut w = world();
    let subnets = ["10.0.1.0/24", "fd00:2::/64", "10.0.9.0/24"];
    w.network("app", 4097, &subnets, false);
    let d = desired(&w);
    let gateways = &d.networks[&id::<NetworkId>("app")].gateways;
    assert!(gateways.contains(&"10.0.9.1/24".parse().unwrap()), "{gateways:?}");
    let interface = &d.sandboxes.values().next().unwrap().interfaces[0];
    assert_eq!(interface.routes, ["10.0.9.0/24".parse::<IpNet>().unwrap()]);
}

#[test]
fn thousands_of_single_ports_share_the_tasks_of_a_large_service() {
    let mut w = World::new();
    w.service("web", &["10.0.1.2"], 8080, &[]);
    let port = |n: u16| PortConfig { published: 20_000 + n, target: 30_000 + n, ..PortConfig::default() };
    w.service_mut("web").ports.extend((0..2000).map(port));
    for slot in 1..=40 {
        w.task("web", slot.into(), "b", 10 + slot, EndpointState::Ready);
    }
    let mesh = desired(&w).mesh.unwrap();
    let tasks = |to: &Arc<MeshTargets>| to.shares[0].1.iter().map(|b| b.replica_key).collect::<BTreeSet<_>>();
    assert!(mesh.ports.values().all(|to| tasks(to).len() == 16));
    assert_eq!(mesh.ports.values().flat_map(tasks).collect::<BTreeSet<_>>().len(), 40);
}
