//! Tests of tasks that have their data on a node.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use proto::model::{
    Availability::{Active, Drain},
    Cluster, ClusterSpec, FOLLOW_VOLUMES, Mount, NodeState, ServiceId, ServiceMode, ServiceSpec, TaskState,
};

use super::{
    fixture::{self, edit_service, node_id, report_node},
    world::World,
};
use crate::{scheduler::volumes::left_behind, store::command::Command};

fn with_volume(source: &str, follows: Option<&str>) -> impl FnOnce(&mut ServiceSpec) {
    move |spec| {
        spec.task.container.mounts =
            vec![Mount { source: source.into(), target: "/data".into(), ..Mount::default() }];
        spec.labels.extend(follows.map(|value| (FOLLOW_VOLUMES.into(), value.into())));
    }
}

fn has(world: &mut World, node: &str, names: &[&str]) {
    let volumes = names.iter().map(ToString::to_string).collect();
    fixture::must(&mut world.state, vec![Command::ReportVolumes { id: node_id(node), volumes }], world.now);
}

fn nodes(world: &World, id: &ServiceId) -> Vec<String> {
    world.live(id).iter().map(|task| task.node_id.as_ref().map_or("-".into(), ToString::to_string)).collect()
}

fn scale(world: &mut World, id: &ServiceId, replicas: u64) {
    edit_service(&mut world.state, id, world.now, |spec| spec.mode = ServiceMode::Replicated(replicas));
    world.run();
}

#[test]
fn slot_that_follows_waits_for_its_node_until_that_is_removed() {
    let mut world = World::new(&["n1", "n2"]);
    let cluster = Cluster::clone(world.state.cluster.as_ref().unwrap());
    world
        .state
        .put(Cluster { spec: ClusterSpec { task_history_limit: 1, ..ClusterSpec::default() }, ..cluster });
    let id = world.run_web(1, with_volume("db", Some("true")));
    // An empty one of the same name, from an earlier move.
    has(&mut world, "n2", &["db"]);
    has(&mut world, "n1", &["db"]);
    world.set_availability("n1", Drain);
    world.run_out();
    assert_eq!(nodes(&world, &id), ["-"]);
    let reason = "volume db is on n1: no suitable node (not available for new tasks (drained) on 1 node)";
    assert_eq!(world.newest(&id).reason(), reason);
    world.set_availability("n1", Active);
    world.run();
    world.end(&world.newest(&id), TaskState::Failed);
    world.run_out();
    assert_eq!(nodes(&world, &id), ["n1"]);

    report_node(&mut world.state, "n1", NodeState::Down);
    world.run_out();
    assert_eq!(nodes(&world, &id), ["-"]);
    fixture::must(&mut world.state, vec![Command::RemoveNode(node_id("n1"))], world.now);
    world.run_out();
    assert_eq!(nodes(&world, &id), ["n2"]);
}

/// The service `web`, whose first task `n1` got just before it went down. No history is kept.
fn with_unreported_first_task() -> (World, ServiceId) {
    let mut world = World::new(&["n1", "n2"]);
    let cluster = Cluster::clone(world.state.cluster.as_ref().unwrap());
    world
        .state
        .put(Cluster { spec: ClusterSpec { task_history_limit: 1, ..ClusterSpec::default() }, ..cluster });
    has(&mut world, "n1", &[]);
    let mut service = fixture::service(&world.state, "web", 1, &["app"], &[]);
    with_volume("db", Some("true"))(&mut service.spec);
    let id = fixture::add_service(&mut world.state, service, world.now);
    world.settle();
    assert_eq!(nodes(&world, &id), ["n1"]);
    report_node(&mut world.state, "n1", NodeState::Down);
    world.run_out();
    (world, id)
}

#[test]
fn slot_waits_for_the_node_that_may_have_run_its_first_task() {
    let (mut world, id) = with_unreported_first_task();
    assert_eq!(nodes(&world, &id), ["-"]);
    let reason = world.newest(&id).reason().to_owned();
    assert!(reason.starts_with("volume db may be on n1: "), "{reason}");

    // The task's end is reported before the volume.
    world.set_availability("n1", Drain);
    report_node(&mut world.state, "n1", NodeState::Ready);
    world.run();
    assert_eq!(nodes(&world, &id), ["-"]);
    has(&mut world, "n1", &["db"]);
    world.run_out();
    assert_eq!(nodes(&world, &id), ["-"]);
    world.set_availability("n1", Active);
    world.run_out();
    assert_eq!(nodes(&world, &id), ["n1"]);
}

#[test]
fn slot_moves_on_if_that_node_has_no_volume_or_is_removed() {
    let (mut world, id) = with_unreported_first_task();
    world.set_availability("n1", Drain);
    report_node(&mut world.state, "n1", NodeState::Ready);
    world.run_out();
    assert_eq!(nodes(&world, &id), ["n2"]);

    let (mut world, id) = with_unreported_first_task();
    fixture::must(&mut world.state, vec![Command::RemoveNode(node_id("n1"))], world.now);
    world.run_out();
    assert_eq!(nodes(&world, &id), ["n2"]);
}

#[test]
fn slots_without_a_past_find_their_volumes() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    has(&mut world, "n3", &["data-1", "data-2"]);
    has(&mut world, "n2", &["data-3"]);
    let id = world.run_web(4, with_volume("data-{{.Task.Slot}}", Some("true")));
    assert_eq!(nodes(&world, &id), ["n3", "n3", "n2", "n1"]);

    let mut world = World::new(&["n1", "n2", "n3"]);
    has(&mut world, "n3", &["data"]);
    let id = world.run_web(2, with_volume("data", Some("true")));
    assert_eq!(nodes(&world, &id), ["n3", "n1"], "a volume is one slot's");
    has(&mut world, "n1", &["data"]);
    report_node(&mut world.state, "n3", NodeState::Down);
    scale(&mut world, &id, 3);
    assert_eq!(nodes(&world, &id), ["-", "n1", "n2"], "also while that waits");
}

#[test]
fn slot_follows_a_volume_that_was_moved_by_hand() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    let id = world.run_web(1, with_volume("db", Some("true")));
    has(&mut world, "n1", &["db"]);
    world.set_availability("n1", Drain);
    world.run_out();
    has(&mut world, "n3", &["db"]);
    has(&mut world, "n1", &[]);
    world.run_out();
    assert_eq!(nodes(&world, &id), ["n3"]);
    assert_eq!(left_behind(&world.state, world.service(&id)), None);
}

#[test]
fn move_away_from_data_is_a_condition_unless_that_is_intended() {
    let moved = "web.1 has moved to n2, and the data of volume db is on n1";
    for (source, follows, expected) in [
        ("db", None, Some(moved)),
        ("db", Some("false"), None),
        ("db-{{.Task.ID}}", None, None),
        ("", None, None),
    ] {
        let mut world = World::new(&["n1", "n2"]);
        let id = world.run_web(1, with_volume(source, follows));
        world.set_availability("n1", Drain);
        world.run_out();
        assert_eq!((nodes(&world, &id), world.serving(&id)), (vec!["n2".to_owned()], 1));
        let condition = left_behind(&world.state, world.service(&id));
        assert_eq!(condition.as_ref().map(|c| c.message.as_str()), expected, "{source} {follows:?}");
    }
}

/// The service `web` with its data on `n2`, and an empty volume of that name on the node that the scheduler likes better.
fn with_data_on_n2(follows: Option<&str>) -> (World, ServiceId) {
    let mut world = World::new(&["n1", "n2"]);
    world.set_availability("n1", Drain);
    let id = world.run_web(1, with_volume("db", follows));
    has(&mut world, "n1", &["db"]);
    has(&mut world, "n2", &["db"]);
    world.set_availability("n1", Active);
    world.run();
    (world, id)
}

#[test]
fn place_of_the_data_outlives_tasks_and_service() {
    let (mut world, id) = with_data_on_n2(Some("true"));
    scale(&mut world, &id, 0);
    assert_eq!(world.tasks(), []);
    scale(&mut world, &id, 1);
    assert_eq!(nodes(&world, &id), ["n2"]);

    fixture::must(&mut world.state, vec![Command::RemoveService(id)], world.now);
    world.run();
    let id = world.run_web(1, with_volume("db", Some("true")));
    assert_eq!(nodes(&world, &id), ["n2"]);
}

#[test]
fn data_that_was_left_is_reported_until_the_task_returns_or_it_is_given_up() {
    let follow = |value: &'static str| {
        move |world: &mut World, id: &ServiceId| {
            edit_service(&mut world.state, id, world.now, |s| {
                _ = s.labels.insert(FOLLOW_VOLUMES.into(), value.into())
            });
            world.run_out();
        }
    };
    let remove = |world: &mut World, _: &ServiceId| has(world, "n2", &[]);
    let ways: [(&dyn Fn(&mut World, &ServiceId), &str); 3] =
        [(&follow("true"), "n2"), (&follow("false"), "n1"), (&remove, "n1")];
    for (way, home) in ways {
        let (mut world, id) = with_data_on_n2(None);
        world.set_availability("n2", Drain);
        world.run_out();
        // Longer than the history of a slot.
        for _ in 0..7 {
            world.end(&world.newest(&id), TaskState::Failed);
            world.run_out();
        }
        world.pass(proto::model::Millis::secs(3600));
        world.set_availability("n2", Active);
        let message = left_behind(&world.state, world.service(&id)).unwrap().message;
        assert_eq!(message, "web.1 has moved to n1, and the data of volume db is on n2");

        way(&mut world, &id);
        follow("true")(&mut world, &id);
        edit_service(&mut world.state, &id, world.now, |spec| spec.task.force_update += 1);
        world.run_out();
        assert_eq!(nodes(&world, &id), [home]);
        assert_eq!(left_behind(&world.state, world.service(&id)), None);
    }
}
