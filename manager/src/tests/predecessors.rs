//! Tests of what a new task waits for.

use proto::model::{
    Availability, FOLLOW_VOLUMES, Millis, Mount, NodeState, NodeStatus, ReplicatedJob, ServiceId,
    ServiceMode, ServiceSpec, TaskState,
};

use super::{
    fixture::{self, edit_service, report_node},
    world::World,
};
use crate::{backup::stragglers, store::command::Command};

fn with_volume(spec: &mut ServiceSpec) {
    spec.task.container.mounts =
        vec![Mount { source: "db".into(), target: "/db".into(), ..Mount::default() }];
}

fn edit(world: &mut World, id: &ServiceId, edit: impl FnOnce(&mut ServiceSpec)) {
    edit_service(&mut world.state, id, world.now, edit);
    world.settle_with_images();
}

/// No agent has stopped a task since the change.
fn assert_waits(world: &mut World, id: &ServiceId) {
    world.pass(Millis::secs(3600));
    world.settle();
    let wanted = world.live(id);
    assert!(!wanted.is_empty() && wanted.iter().all(|task| task.desired < TaskState::Running), "{wanted:?}");
    world.run();
    assert_eq!(world.serving(id), wanted.len());
}

#[test]
fn update_waits_for_the_old_task_however_long() {
    let mut world = World::new(&["n1"]);
    let id = world.run_web(1, |_| {});
    edit(&mut world, &id, |spec| spec.task.force_update += 1);
    assert_waits(&mut world, &id);
}

#[test]
fn run_of_a_job_waits_for_the_one_before() {
    for mode in
        [ServiceMode::ReplicatedJob(ReplicatedJob { total: 3, concurrent: 1 }), ServiceMode::GlobalJob]
    {
        let mut world = World::new(&["n1"]);
        let id = world.run_web(0, |spec| spec.mode = mode);
        if !mode.is_global() {
            // The next run begins with another slot than the one that runs.
            world.end(&world.newest(&id), TaskState::Complete);
            world.run();
        }
        edit(&mut world, &id, |_| {});
        assert_waits(&mut world, &id);
    }
}

#[test]
fn slot_that_is_filled_again_waits_only_if_it_has_data() {
    for has_data in [true, false] {
        let mut world = World::new(&["n1"]);
        let id = world.run_web(1, if has_data { with_volume } else { |_: &mut ServiceSpec| {} });
        edit(&mut world, &id, |spec| spec.mode = ServiceMode::Replicated(0));
        edit(&mut world, &id, |spec| spec.mode = ServiceMode::Replicated(1));
        match has_data {
            true => assert_waits(&mut world, &id),
            false => assert_eq!(world.newest(&id).desired, TaskState::Running),
        }
    }
}

#[test]
fn service_that_is_created_again_waits_for_the_tasks_of_the_first() {
    let mut world = World::new(&["n1"]);
    let first = world.run_web(1, with_volume);
    let second = proto::model::Service::new(ServiceId::random(), world.service(&first).spec.clone());
    fixture::must(&mut world.state, vec![Command::RemoveService(first)], world.now);
    let second = fixture::add_service(&mut world.state, second, world.now);
    assert_waits(&mut world, &second);
}

#[test]
fn global_task_waits_when_its_node_is_drained_and_active_again() {
    let mut world = World::new(&["n1"]);
    let id = world.run_web(0, |spec| spec.mode = ServiceMode::Global);
    for availability in [Availability::Drain, Availability::Active] {
        world.set_availability("n1", availability);
        world.settle();
    }
    assert_waits(&mut world, &id);
}

#[test]
fn replacement_without_a_node_waits_when_the_old_tasks_node_returns() {
    let mut world = World::new(&["n1"]);
    let id = world.run_web(1, with_volume);
    for state in [NodeState::Down, NodeState::Ready] {
        report_node(&mut world.state, "n1", state);
        world.settle();
    }
    let next = world.newest(&id);
    assert_eq!((next.node_id.as_ref(), next.status.state), (None, TaskState::Pending));
    assert!(next.reason().starts_with("waiting for the previous task to stop"), "{}", next.reason());
    world.run();
    assert_eq!(world.serving(&id), 1);
}

/// A restore a second from now, which `n2` has not followed. The service's task turns out to have ended since the backup.
fn restore_without_n2(world: &mut World, id: &ServiceId) {
    restore_ahead_without_n2(world, id, 0);
}

fn restore_ahead_without_n2(world: &mut World, id: &ServiceId, seconds_ahead: u64) {
    world.pass(Millis::secs(1));
    fixture::must(&mut world.state, vec![Command::BeginEpoch(world.now.0 / 1000 + seconds_ahead)], world.now);
    report_n2(world, NodeState::Unknown, stragglers::AWAITED);
    world.end(&world.newest(id), TaskState::Shutdown);
    world.run();
    world.pass(Millis::secs(60));
    world.run();
}

fn report_n2(world: &mut World, state: NodeState, message: &str) {
    let status = Some(NodeStatus { state, message: message.into(), ..NodeStatus::default() });
    let report = Command::ReportNode { id: fixture::node_id("n2"), status, description: None };
    fixture::must(&mut world.state, vec![report], world.now);
}

#[test]
fn writer_waits_after_a_restore_until_all_nodes_have_had_its_grace_period() {
    let mut world = World::new(&["n1", "n2"]);
    let id = world.run_web(1, |spec| {
        with_volume(spec);
        spec.task.container.stop_grace_period = Some(Millis::secs(80));
    });
    restore_without_n2(&mut world, &id);
    assert!(world.newest(&id).reason().starts_with("waiting for all nodes to follow"));
    report_n2(&mut world, NodeState::Ready, "");
    world.pass(Millis::secs(80));
    let due = world.run().unwrap();
    assert_eq!(world.serving(&id), 0);
    world.now = due;
    world.run();
    assert_eq!(world.serving(&id), 1);
}

#[test]
fn writer_waits_after_a_restore_whose_epoch_is_ahead_of_the_clock() {
    let mut world = World::new(&["n1", "n2"]);
    let id = world.run_web(1, with_volume);
    restore_ahead_without_n2(&mut world, &id, 3600);
    report_n2(&mut world, NodeState::Ready, "");
    let due = world.run().unwrap();
    assert_eq!(world.serving(&id), 0);
    world.now = due;
    world.run();
    assert_eq!(world.serving(&id), 1);
}

#[test]
fn follower_of_a_volume_waits_after_a_restore_even_if_it_only_reads() {
    let mut world = World::new(&["n1", "n2"]);
    let id = world.run_web(1, |spec| {
        with_volume(spec);
        spec.task.container.mounts[0].read_only = true;
        spec.labels.insert(FOLLOW_VOLUMES.into(), "true".into());
    });
    restore_without_n2(&mut world, &id);
    assert!(world.newest(&id).reason().starts_with("waiting for all nodes to follow"));
}

#[test]
fn replacement_after_a_restore_starts_at_once_with_another_address() {
    let mut world = World::new(&["n1", "n2"]);
    let id = world.run_web(1, |_| {});
    let addrs = |world: &World| world.newest(&id).allocation.as_ref().unwrap().attachments[0].addrs.clone();
    let before = addrs(&world);
    restore_without_n2(&mut world, &id);
    assert_eq!(world.serving(&id), 1);
    assert!(addrs(&world).iter().all(|addr| !before.contains(addr)), "{before:?}");
}
