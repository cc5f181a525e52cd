//! Tests of the scheduler: which node it chooses, or why none.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use proto::model::{
    Availability, Cluster, Level, Millis, PortConfig, PublishMode, RestartPolicy, ServiceId, ServiceMode,
    ServiceSpec, TaskState,
};

use super::{
    fixture::{self, add_service, edit_node, edit_service, node_id, port, service},
    world::World,
};
use crate::{orchestrator::reap, store::command::Command};

fn serve_as(world: &mut World, name: &str, replicas: u64, edit: impl FnOnce(&mut ServiceSpec)) -> ServiceId {
    let mut service = service(&world.state, name, replicas, &["app"], &[]);
    edit(&mut service.spec);
    add_service(&mut world.state, service, world.now)
}

fn reasons(world: &World, id: &ServiceId) -> Vec<String> {
    world.live(id).iter().flat_map(|t| &t.conditions).map(|c| c.message.clone()).collect()
}

#[test]
fn a_service_spreads_and_the_next_one_fills_the_emptiest() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    let web = world.serve("web", 4);
    world.run();
    assert_eq!(world.spread(&web).values().copied().collect::<Vec<_>>(), [2, 1, 1]);
    let api = world.serve("api", 2);
    world.run();
    let spread = world.spread(&api);
    assert!(!spread.contains_key("n1"), "n1 has most tasks in total: {spread:?}");
}

#[test]
fn nodes_with_the_platform_come_first_and_the_others_remain() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    for (name, arch) in [("n1", "x86_64"), ("n2", "aarch64"), ("n3", "armv7l")] {
        world.redescribe(name, |d| (d.os, d.arch) = ("linux".into(), arch.into()));
    }
    for (name, platforms, most, expected) in [
        ("a", &["linux/amd64", "unknown/unknown"][..], 0, &["n1"][..]),
        ("b", &["linux/arm64", "linux/arm"], 0, &["n2", "n3"]),
        ("c", &["linux/"], 0, &["n1", "n2", "n3"]),
        ("d", &["windows/amd64"], 0, &["n1", "n2", "n3"]),
        ("e", &["linux/x86_64"], 1, &["n1", "n2", "n3"]),
    ] {
        let id = serve_as(&mut world, name, 3, |s| {
            s.task.placement.platforms = platforms.iter().map(ToString::to_string).collect();
            s.task.placement.max_replicas = most;
        });
        world.run();
        assert_eq!(world.spread(&id).keys().map(ToString::to_string).collect::<Vec<_>>(), expected, "{name}");
    }
}

#[test]
fn nodes_known_to_lack_a_volume_plugin_are_avoided() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    world.redescribe("n1", |d| d.drivers = vec!["local".into()]);
    world.redescribe("n2", |d| d.drivers = vec!["local".into(), "ebs".into()]);
    let mount =
        proto::model::Mount { driver: "rexray/ebs:latest".into(), target: "/d".into(), ..Default::default() };
    let id = serve_as(&mut world, "db", 4, |s| s.task.container.mounts = vec![mount]);
    world.run();
    assert_eq!(world.spread(&id).keys().map(ToString::to_string).collect::<Vec<_>>(), ["n2", "n3"]);
}

#[test]
fn what_administrators_name_is_given_to_one_task_each() {
    let mut world = World::new(&["n1", "n2"]);
    let has = |terms: &[&str]| proto::parse::generic::resources(terms).unwrap();
    world.redescribe("n1", |d| d.generic_resources = has(&["gpu=a", "gpu=b"]));
    world.redescribe("n2", |d| d.generic_resources = has(&["gpu=1", "ssd=4"]));
    let id = serve_as(&mut world, "web", 4, |s| {
        s.task.generic_resources = [("gpu".to_owned(), 1)].into();
    });
    world.run();
    let given = |world: &World| -> Vec<String> {
        let mut all: Vec<String> = world
            .live(&id)
            .iter()
            .flat_map(|t| t.generic_resources.environment().collect::<Vec<_>>())
            .collect();
        all.sort();
        all
    };
    assert_eq!(given(&world), ["DOCKER_RESOURCE_GPU=1", "DOCKER_RESOURCE_GPU=a", "DOCKER_RESOURCE_GPU=b"]);
    assert_eq!(reasons(&world, &id), ["no suitable node (insufficient resources (gpu) on 2 nodes)"]);
    // A resource that one task releases goes to another one.
    let holder =
        world.live(&id).into_iter().find(|t| t.generic_resources.environment().any(|e| e.ends_with("=a")));
    world.end(&holder.unwrap(), TaskState::Failed);
    world.run_out();
    assert_eq!(given(&world).len(), 3);
    let taken = Command::PlaceTask {
        id: world.live(&id).iter().find(|t| t.node_id.is_none()).unwrap().id.clone(),
        node: node_id("n1"),
        generic_resources: has(&["gpu=a"]),
    };
    let refused = fixture::apply(&mut world.state, vec![taken], world.now).remove(0).unwrap_err();
    assert!(refused.to_string().contains("not have enough gpu left"), "{refused}");
}

#[test]
fn reasons_are_counted_and_go_when_there_is_a_place() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    edit_node(&mut world.state, "n1", |n| n.availability = Availability::Pause);
    edit_node(&mut world.state, "n3", |n| drop(n.labels.insert("zone".into(), "a".into())));
    let id = serve_as(&mut world, "web", 1, |s| {
        s.task.placement.constraints = vec!["node.labels.zone==a".into()];
        s.task.reservations.memory_bytes = 9 << 30;
    });
    world.run();
    assert_eq!(
        reasons(&world, &id),
        [
            "no suitable node (not available for new tasks (paused) on 1 node; insufficient resources (memory) on 1 node; \
             scheduling constraint node.labels.zone==a not satisfied on 1 node)"
        ]
    );
    assert!(world.schedule().commands.is_empty(), "a reason that stands is not written again");
    world.redescribe("n3", |d| d.memory_bytes = 16 << 30);
    world.run();
    assert_eq!(world.spread(&id), [("n3".to_owned(), 1)].into());
    assert_eq!(reasons(&world, &id), Vec::<String>::new());
    assert!(fixture::state().nodes.is_empty());
}

#[test]
fn reservations_host_ports_and_replica_limits_bound_a_node() {
    let mut world = World::new(&["n1", "n2"]);
    let cpu = serve_as(&mut world, "cpu", 5, |s| s.task.reservations.nano_cpus = 2_000_000_000);
    let host = PortConfig { mode: PublishMode::Host, ..port(53, 53) };
    let dns = serve_as(&mut world, "dns", 3, |s| s.endpoint.ports = vec![host.clone()]);
    let most = serve_as(&mut world, "most", 5, |s| s.task.placement.max_replicas = 2);
    world.run();
    assert_eq!(world.spread(&cpu), [("n1".to_owned(), 2), ("n2".to_owned(), 2)].into());
    assert_eq!(reasons(&world, &cpu), ["no suitable node (insufficient resources (CPU) on 2 nodes)"]);
    assert_eq!(world.spread(&dns), [("n1".to_owned(), 1), ("n2".to_owned(), 1)].into());
    assert_eq!(reasons(&world, &dns), ["no suitable node (host-mode port 53/tcp already in use on 2 nodes)"]);
    assert_eq!(world.spread(&most).values().sum::<usize>(), 4);
    assert_eq!(reasons(&world, &most), ["no suitable node (max replicas per node limit exceed on 2 nodes)"]);
    // Another service's host port only conflicts on nodes where it is in use.
    let other = serve_as(&mut world, "other", 1, |s| s.endpoint.ports = vec![host]);
    world.run();
    assert_eq!(world.spread(&other).len(), 0);
    edit_service(&mut world.state, &dns, world.now, |s| s.mode = ServiceMode::Replicated(1));
    world.run();
    assert_eq!(world.spread(&other).len(), 1);
}

#[test]
fn two_global_services_with_one_host_port_do_not_block_each_other() {
    let mut world = World::new(&["n1"]);
    let host = PortConfig { mode: PublishMode::Host, ..port(53, 53) };
    let global = |s: &mut ServiceSpec| {
        s.mode = ServiceMode::Global;
        s.endpoint.ports = vec![host.clone()];
    };
    let a = serve_as(&mut world, "a", 0, global);
    let b = serve_as(&mut world, "b", 0, global);
    world.run();
    let running = [a, b].map(|id| world.live(&id)[0].status.state == TaskState::Running);
    assert_ne!(running[0], running[1], "one has the port, the other waits for it");
    assert!(world.schedule().commands.is_empty());
}

#[test]
fn a_global_service_without_a_node_says_why() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    edit_node(&mut world.state, "n3", |n| n.availability = Availability::Drain);
    let id = serve_as(&mut world, "agent", 0, |s| {
        s.mode = ServiceMode::Global;
        s.task.placement.constraints = vec!["node.platform.os==linux".into(), "node.labels.gpu==yes".into()];
    });
    world.run();
    let said = |world: &World| -> Vec<String> {
        world.service(&id).conditions.iter().map(|c| c.message.clone()).collect()
    };
    assert_eq!(
        said(&world),
        ["no suitable node (scheduling constraint node.labels.gpu==yes not satisfied on 2 nodes; \
             not available for new tasks (drained) on 1 node)"]
    );
    assert!(world.schedule().commands.is_empty(), "said once");
    edit_node(&mut world.state, "n2", |n| drop(n.labels.insert("gpu".into(), "yes".into())));
    world.run();
    assert_eq!(world.spread(&id), [("n2".to_owned(), 1)].into());
    assert_eq!(said(&world), Vec::<String>::new());
    // One suitable node is enough to clear the condition, even before its task is created.
    edit_node(&mut world.state, "n2", |n| n.labels.clear());
    world.run();
    assert_eq!(said(&world).len(), 1);
}

#[test]
fn preferences_even_out_label_values() {
    let mut world = World::new(&["a1", "a2", "a3", "b1", "x1"]);
    for (node, zone) in [("a1", "a"), ("a2", "a"), ("a3", "a"), ("b1", "b")] {
        edit_node(&mut world.state, node, |n| drop(n.labels.insert("zone".into(), zone.into())));
    }
    let id = serve_as(&mut world, "web", 9, |s| {
        s.task.placement.preferences = vec!["spread=node.labels.zone".into()];
    });
    world.run();
    let spread = world.spread(&id);
    assert_eq!((spread["b1"], spread["x1"]), (3, 3), "a missing label is a value of its own: {spread:?}");
    assert_eq!((spread["a1"], spread["a2"], spread["a3"]), (1, 1, 1));
}

#[test]
fn nodes_where_it_keeps_failing_come_last_for_a_while() {
    let mut world = World::new(&["n1", "n2"]);
    // n2 is busy, so n1 would be preferred.
    edit_node(&mut world.state, "n1", |n| n.availability = Availability::Pause);
    world.serve("ballast", 3);
    world.run();
    edit_node(&mut world.state, "n1", |n| n.availability = Availability::Active);
    let id = serve_as(&mut world, "web", 1, |s| {
        s.task.restart = Some(RestartPolicy { delay: Millis(0), ..RestartPolicy::default() });
    });
    world.run();
    for _ in 0..4 {
        assert_eq!(world.spread(&id), [("n1".to_owned(), 1)].into());
        world.pass(Millis::secs(1));
        let task = world.live(&id)[0].clone();
        world.end(&task, TaskState::Failed);
        // The history may be cut before the scheduler sees the new task.
        let replaced = world.orchestrate();
        world.apply(&replaced);
        let cut = reap::plan(&world.state, world.now);
        world.apply(&cut);
        world.run();
    }
    assert_eq!(world.spread(&id), [("n2".to_owned(), 1)].into());
}

#[test]
fn a_missing_feature_keeps_off_only_what_needs_it() {
    let mut world = World::new(&["n1"]);
    world.redescribe("n1", |d| {
        d.missing_features =
            vec!["netdev egress hook is missing: the routing mesh cannot return replies (x)".into()];
    });
    let mesh = serve_as(&mut world, "mesh", 1, |s| s.endpoint.ports = vec![port(80, 80)]);
    let quiet = world.serve("quiet", 1);
    world.run();
    assert_eq!(
        reasons(&world, &mesh),
        ["no suitable node (missing kernel feature: netdev egress hook on 1 node)"]
    );
    assert_eq!(world.spread(&quiet).len(), 1);
}

#[test]
fn a_node_that_cannot_carry_the_network_gets_none_of_its_tasks() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    world.state.put(Cluster { level: Level::HANDOVER, ..fixture::cluster() });
    world.redescribe("n1", |d| d.underlay_mtu = 1400);
    world.redescribe("n2", |d| {
        d.missing_features = vec![
            "nftables jhash expression is missing: services cannot have session affinity (no such file)"
                .into(),
            "VXLAN devices is missing: overlay networks and the routing mesh do not work (not supported)"
                .into(),
        ]
    });
    let id = serve_as(&mut world, "web", 3, |s| s.task.placement.max_replicas = 1);
    world.run();
    assert_eq!(world.spread(&id), [("n3".to_owned(), 1)].into());
    assert_eq!(
        reasons(&world, &id)[0],
        "no suitable node (max replicas per node limit exceed on 1 node; underlay MTU too small for network app \
         (until 'rnctl swarm raise-level') on 1 node; missing kernel feature: VXLAN devices on 1 node)"
    );
}
