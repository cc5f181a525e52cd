#![allow(clippy::unwrap_used, clippy::expect_used)]
use std::net::Ipv6Addr;

use gossip::EndpointState;
use proto::model::{NetworkDriver, Protocol};

use super::*;
use crate::{
    fixture::{World, id},
    services::{PortRange, PublishedAt},
};

fn table(world: &World) -> ServiceTable {
    ServiceTable::compute(&world.assigned, &world.view, &world.member.me)
}

fn v4(table: &ServiceTable, name: &str) -> Option<Vec<String>> {
    let addrs = table.resolve(&[id("app")], name)?;
    Some(addrs.v4.iter().map(ToString::to_string).collect())
}

fn world() -> World {
    let mut w = World::new();
    w.service("web", &["10.0.1.2", "fd00:2::2"], 8080, &["www"]);
    w.service("db", &[], 0, &[]);
    w.task("web", 1, "a", 11, EndpointState::Ready);
    w.task("web", 2, "b", 12, EndpointState::Ready);
    w.task("db", 1, "c", 21, EndpointState::Ready);
    w
}

#[test]
fn names_are_those_of_swarm() {
    let t = table(&world());
    for (name, addrs) in [
        ("web", vec!["10.0.1.2"]),
        ("www", vec!["10.0.1.2"]),
        ("tasks.web", vec!["10.0.1.11", "10.0.1.12"]),
        ("tasks.www", vec!["10.0.1.11", "10.0.1.12"]),
        ("web.app", vec!["10.0.1.2"]),
        ("tasks.web.app", vec!["10.0.1.11", "10.0.1.12"]),
        ("web.1.web1", vec!["10.0.1.11"]),
        ("web.1.web1.app", vec!["10.0.1.11"]),
        ("shortweb2", vec!["10.0.1.12"]),
        ("db", vec!["10.0.1.21"]),
    ] {
        assert_eq!(v4(&t, name), Some(addrs.into_iter().map(String::from).collect()), "{name}");
    }
    for unknown in ["nobody", "web.ingress", "app", "tasks.app", "web.other", ""] {
        assert_eq!(v4(&t, unknown), None, "{unknown}");
    }
    assert_eq!(t.resolve(&[id("app")], "web").unwrap().v6, ["fd00:2::2".parse::<Ipv6Addr>().unwrap()]);
}

#[test]
fn behind_a_virtual_address_is_each_task_in_turn() {
    let t = table(&world());
    let behind = |networks: &[&str], addr: &str, turn| {
        let networks: Vec<NetworkId> = networks.iter().map(|n| id(n)).collect();
        t.backend_for(&networks, addr.parse().unwrap(), turn).to_string()
    };
    assert_eq!(
        [0, 1, 2].map(|turn| behind(&["app"], "10.0.1.2", turn)),
        ["10.0.1.11", "10.0.1.12", "10.0.1.11"]
    );
    assert_eq!(behind(&["app"], "fd00:2::2", 1), "fd00:2::c");
    assert_eq!(behind(&["other"], "10.0.1.2", 0), "10.0.1.2", "somebody else's");
    assert_eq!(behind(&["app"], "10.0.1.11", 0), "10.0.1.11", "a task's own");
}

#[test]
fn one_name_may_stand_for_all_that_end_so() {
    let mut w = world();
    w.service("api", &["10.0.1.3"], 0, &["*.shop.example", "*.www"]);
    let t = table(&w);
    for (name, addr) in [
        ("one.shop.example", "10.0.1.3"),
        ("a.b.shop.example", "10.0.1.3"),
        ("one.shop.example.app", "10.0.1.3"),
        ("x.www", "10.0.1.3"),
        // Exact names have priority.
        ("www", "10.0.1.2"),
        ("www.app", "10.0.1.2"),
        ("tasks.www", "10.0.1.11"),
    ] {
        assert_eq!(v4(&t, name).unwrap_or_default().first().map(String::as_str), Some(addr), "{name}");
    }
    for unknown in ["shop.example", "example", "shop.example.com", "*.shop.other"] {
        assert_eq!(v4(&t, unknown), None, "{unknown}");
    }
}

#[test]
fn a_name_means_another_service_on_each_network() {
    let mut w = world();
    w.network("back", 4098, &["10.0.2.0/24"], false);
    // `stack deploy` creates these for a service `web` in two stacks.
    for (name, network, vip) in [("oneweb", "app", "10.0.1.5"), ("twoweb", "back", "10.0.2.5")] {
        w.service(name, &[vip], 0, &["store"]);
        let service = w.service_mut(name);
        service.networks[0].target = network.into();
        service.vips[0].network = id(network);
    }
    let t = table(&w);
    let resolve = |networks: &[&str], name: &str| {
        let networks: Vec<NetworkId> = networks.iter().map(|n| id(n)).collect();
        t.resolve(&networks, name).map(|found| found.v4[0].to_string())
    };
    assert_eq!(resolve(&["app"], "store").as_deref(), Some("10.0.1.5"));
    assert_eq!(resolve(&["back"], "store").as_deref(), Some("10.0.2.5"));
    // A task on both networks gets the answer of the first one, unless it names the network.
    assert_eq!(resolve(&["back", "app"], "store").as_deref(), Some("10.0.2.5"));
    assert_eq!(resolve(&["back", "app"], "store.app").as_deref(), Some("10.0.1.5"));
}

#[test]
fn a_name_is_seen_on_its_own_networks_only() {
    let t = table(&world());
    assert_eq!(t.resolve(&[id("ingress"), id("other")], "web"), None);
    assert_eq!(t.reverse(&[id("other")], "10.0.1.11".parse().unwrap()), None);
    assert_eq!(t.reverse(&[id("app")], "10.0.1.11".parse().unwrap()), Some("web.1.web1.app".into()));
    assert_eq!(t.reverse(&[id("app")], "fd00:2::2".parse().unwrap()), Some("web.app".into()));
}

#[test]
fn a_bridge_that_all_nodes_have_joins_those_of_one() {
    let mut w = world();
    let made_by_nodes = |w: &mut World, driver: &str| {
        let network = Arc::make_mut(w.assigned.networks.get_mut(&id::<NetworkId>("app")).unwrap());
        network.spec.driver = NetworkDriver::parse(driver, &Default::default()).unwrap();
        network.spec.swarm_scoped = true;
    };
    made_by_nodes(&mut w, "macvlan");
    assert_eq!(v4(&table(&w), "tasks.web"), Some(vec!["10.0.1.11".into(), "10.0.1.12".into()]));
    made_by_nodes(&mut w, "bridge");
    assert_eq!(v4(&table(&w), "tasks.web"), Some(vec!["10.0.1.11".into()]));
    assert_eq!(v4(&table(&w), "shortweb2"), None, "it is behind another machine");
}

#[test]
fn a_service_without_ready_tasks_is_known() {
    let mut w = world();
    w.task("db", 1, "c", 21, EndpointState::Draining);
    w.task("web", 1, "a", 11, EndpointState::Starting);
    let t = table(&w);
    assert_eq!(v4(&t, "db"), Some(vec![]));
    assert_eq!(v4(&t, "tasks.web"), Some(vec!["10.0.1.12".into()]));
    assert_eq!(v4(&t, "shortdb1"), None);
    assert!(t.reverse(&[id("app")], "10.0.1.21".parse().unwrap()).is_some());
    let web = (PortRange::one(Protocol::Tcp, 8080), PublishedAt::Everywhere);
    assert_eq!(t.mesh_backends_of(&t.published[&web].shares[0].service).len(), 1);
}

#[test]
fn dead_nodes_lose_their_tasks_unless_none_would_be_left() {
    let mut w = world();
    w.set_alive("b", false);
    assert_eq!(v4(&table(&w), "tasks.web"), Some(vec!["10.0.1.11".into()]));
    w.set_alive("c", false);
    assert_eq!(v4(&table(&w), "db"), Some(vec!["10.0.1.21".into()]), "fail static");
    w.task("web", 1, "a", 11, EndpointState::Draining);
    assert_eq!(v4(&table(&w), "tasks.web"), Some(vec!["10.0.1.12".into()]), "fail static");
    // A node never considers itself dead.
    w.task("web", 1, "a", 11, EndpointState::Ready);
    w.set_alive("a", false);
    assert_eq!(v4(&table(&w), "tasks.web"), Some(vec!["10.0.1.11".into()]));
}

#[test]
fn orphaned_nodes_come_after_the_others_and_before_dead_ones() {
    let mut w = world();
    Arc::make_mut(w.view.nodes.get_mut(&id::<NodeId>("b")).unwrap()).orphaned = true;
    assert_eq!(v4(&table(&w), "tasks.web"), Some(vec!["10.0.1.11".into()]));
    w.task("web", 1, "a", 11, EndpointState::Draining);
    w.task("web", 9, "c", 19, EndpointState::Ready);
    w.set_alive("c", false);
    assert_eq!(v4(&table(&w), "tasks.web"), Some(vec!["10.0.1.12".into()]));
}

fn set_aliases(w: &mut World, task: &str, aliases: [&str; 2]) {
    w.edit_endpoints(|record| {
        if record.task.as_str() == task {
            record.task_aliases = aliases.map(String::from).into();
        }
    });
}

#[test]
fn a_task_cannot_take_the_name_of_a_service() {
    let mut w = world();
    set_aliases(&mut w, "db1", ["WEB", "Mixed"]);
    let t = table(&w);
    assert_eq!(v4(&t, "web"), Some(vec!["10.0.1.2".into()]));
    assert_eq!(v4(&t, "mixed"), Some(vec!["10.0.1.21".into()]));
}

#[test]
fn tasks_may_share_an_alias_and_have_wildcards() {
    let mut w = world();
    for (task, aliases) in [("web1", ["Cache", "*.cache"]), ("db1", ["cache", "CACHE"])] {
        set_aliases(&mut w, task, aliases);
    }
    let t = table(&w);
    assert_eq!(v4(&t, "cache.app"), Some(vec!["10.0.1.21".into(), "10.0.1.11".into()]));
    assert_eq!(v4(&t, "one.cache"), Some(vec!["10.0.1.11".into()]));
}
