//! Tests of drains and rebalancing.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use proptest::prelude::*;
use proto::model::{
    Availability::{Active, Drain},
    DRAIN_DEADLINE, Millis, NodeState, ServiceId, ServiceMode, TaskState, UpdateConfig,
    UpdateOrder::{self, StartFirst, StopFirst},
};

use super::{
    fixture::{self, add_nodes, edit_node, edit_service, report_node},
    world::World,
};
use crate::{scheduler::rebalance, store::command::Command};

/// All replicas on `n1`, and an empty `n2`.
fn crowded(replicas: u64, order: UpdateOrder, parallelism: u64) -> (World, ServiceId) {
    let mut world = World::new(&["n1"]);
    let update = UpdateConfig { order, parallelism, ..UpdateConfig::default() };
    let id = world.run_web(replicas, |spec| spec.update = Some(update));
    add_nodes(&mut world.state, &["n2"]);
    world.run();
    (world, id)
}

fn on(world: &World, id: &ServiceId, node: &str) -> usize {
    world.spread(id).get(node).copied().unwrap_or_default()
}

fn rebalance(world: &mut World, id: &ServiceId) -> usize {
    let moves = rebalance::plan(&world.state, world.service(id), world.now).unwrap();
    let (count, tasks) = (moves.len(), moves.iter().map(|one| one.task.id.clone()).collect());
    fixture::must(&mut world.state, vec![Command::SetEvictions { service: id.clone(), tasks }], world.now);
    count
}

#[test]
fn drain_follows_order_and_parallelism() {
    for (order, parallelism, fewest_and_most) in
        [(StartFirst, 1, (4, 5)), (StartFirst, 3, (4, 7)), (StopFirst, 1, (3, 5)), (StopFirst, 0, (0, 8))]
    {
        let (mut world, id) = crowded(4, order, parallelism);
        world.set_availability("n1", Drain);
        assert_eq!(world.run_watching(&id), fewest_and_most, "{order:?} {parallelism}");
        assert_eq!((on(&world, &id, "n2"), world.serving(&id)), (4, 4));
        assert_eq!(world.service(&id).update_status, None);
    }
}

#[test]
fn drain_without_another_node_ends_all_the_same() {
    for order in [StartFirst, StopFirst] {
        let (mut world, id) = crowded(3, order, 1);
        report_node(&mut world.state, "n2", NodeState::Unknown);
        world.set_availability("n1", Drain);
        world.run();
        assert_eq!(world.serving(&id), 3, "n2 is only looking for the new leader");
        report_node(&mut world.state, "n2", NodeState::Down);
        world.run();
        assert_eq!((world.serving(&id), world.live(&id).len()), (0, 3));
        world.set_availability("n1", Active);
        world.run();
        assert_eq!(world.serving(&id), 3);
    }
}

#[test]
fn drain_holds_for_failing_replacements_until_its_deadline() {
    for (order, fails, kept) in [
        (StartFirst, TaskState::Failed, 3),
        (StopFirst, TaskState::Rejected, 3),
        (StopFirst, TaskState::Failed, 2),
    ] {
        let (mut world, id) = crowded(3, order, 1);
        edit_node(&mut world.state, "n1", |spec| _ = spec.labels.insert(DRAIN_DEADLINE.into(), "2m".into()));
        world.set_availability("n1", Drain);
        if kept == 2 {
            // The image is there, so the first task stops.
            world.settle();
            world.agents();
        }
        for _ in 0..11 {
            world.settle();
            for task in world.live(&id).iter().filter(|task| !task.has_run()) {
                world.end(task, fails);
            }
            world.pass(Millis::secs(10));
        }
        world.settle();
        assert_eq!(world.serving(&id), kept, "{order:?} {fails}");
        world.pass(Millis::secs(10));
        world.settle();
        assert_eq!((world.serving(&id), on(&world, &id, "n2")), (0, 3));
    }
}

#[test]
fn drain_that_is_called_off_keeps_the_old_tasks() {
    for order in [StartFirst, StopFirst] {
        let (mut world, id) = crowded(2, order, 0);
        let before = world.live(&id);
        world.set_availability("n1", Drain);
        world.settle();
        world.set_availability("n1", Active);
        world.run();
        assert_eq!(world.live(&id), before);
    }
}

#[test]
fn global_tasks_leave_a_drained_node_last() {
    let (mut world, id) = crowded(2, StartFirst, 1);
    let mut agent = fixture::service(&world.state, "agent", 0, &[], &[]);
    agent.spec.mode = ServiceMode::Global;
    let agent = fixture::add_service(&mut world.state, agent, world.now);
    world.run();
    world.set_availability("n1", Drain);
    while on(&world, &id, "n1") > 0 {
        assert_eq!(on(&world, &agent, "n1"), 1);
        world.agents();
        world.settle();
    }
    world.run();
    assert_eq!(on(&world, &agent, "n1"), 0);
}

#[test]
fn drain_and_update_share_the_parallelism() {
    let (mut world, id) = crowded(4, StopFirst, 1);
    edit_service(&mut world.state, &id, world.now, |s| s.task.container.image = "image:2".into());
    world.settle();
    world.agents();
    world.set_availability("n1", Drain);
    assert_eq!(world.run_watching(&id).0, 3);
    world.run_out();
    assert!(world.live(&id).iter().all(|task| task.spec.container.image == "image:2"));
    assert_eq!(on(&world, &id, "n2"), 4);
}

#[test]
fn rebalance_keeps_the_delay_and_the_preferences() {
    let mut world = World::new(&["n1"]);
    let id = world.run_web(8, |spec| {
        spec.task.placement.preferences = vec!["spread=node.labels.zone".into()];
        spec.update =
            Some(UpdateConfig { delay: Millis::secs(10), order: StartFirst, ..UpdateConfig::default() });
    });
    add_nodes(&mut world.state, &["n2", "n3"]);
    for node in ["n2", "n3"] {
        edit_node(&mut world.state, node, |spec| _ = spec.labels.insert("zone".into(), "b".into()));
    }
    assert_eq!(rebalance(&mut world, &id), 4);
    assert_eq!((world.run_watching(&id), on(&world, &id, "n1")), ((8, 9), 7));
    assert_eq!(rebalance(&mut world, &id), 3, "asking again adds nothing");
    world.run_out();
    assert_eq!(["n1", "n2", "n3"].map(|node| on(&world, &id, node)), [4, 2, 2]);
}

#[test]
fn rebalance_is_called_off_when_a_replacement_fails_or_has_no_place() {
    for order in [StartFirst, StopFirst] {
        let (mut world, id) = crowded(4, order, 1);
        let ids = |world: &World| world.live(&id).iter().map(|task| task.id.clone()).collect::<Vec<_>>();
        let before = ids(&world);
        rebalance(&mut world, &id);
        world.settle();
        world.end(&world.newest(&id), TaskState::Rejected);
        world.run_out();
        assert_eq!(ids(&world), before);

        rebalance(&mut world, &id);
        world.set_availability("n1", proto::model::Availability::Pause);
        report_node(&mut world.state, "n2", NodeState::Down);
        world.run_out();
        assert_eq!(ids(&world), before);

        world.set_availability("n1", Active);
        report_node(&mut world.state, "n2", NodeState::Ready);
        rebalance(&mut world, &id);
        world.run_out();
        assert_eq!(on(&world, &id, "n2"), 2, "earlier failures do not count");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn rebalance_evens_any_spread_with_the_fewest_moves(
        counts in prop::collection::vec(0..6_usize, 2..5),
        start_first: bool,
        parallelism in 0..3_u64,
    ) {
        let names: Vec<String> = (0..counts.len()).map(|n| format!("n{n}")).collect();
        let mut world = World::new(&[]);
        let order = if start_first { StartFirst } else { StopFirst };
        let id = world.run_web(0, |spec| spec.update = Some(UpdateConfig { order, parallelism, ..UpdateConfig::default() }));
        let mut total = 0;
        for (name, count) in names.iter().zip(&counts) {
            add_nodes(&mut world.state, &[name]);
            total += count;
            edit_service(&mut world.state, &id, world.now, |s| s.mode = ServiceMode::Replicated(total as u64));
            world.run();
            world.set_availability(name, proto::model::Availability::Pause);
        }
        names.iter().for_each(|name| world.set_availability(name, Active));

        let mut sorted = counts.clone();
        sorted.sort_by(|a, b| b.cmp(a));
        let share = |rank: usize| total / counts.len() + usize::from(rank < total % counts.len());
        let fewest: usize = sorted.iter().enumerate().map(|(rank, n)| n.saturating_sub(share(rank))).sum();
        prop_assert_eq!(rebalance(&mut world, &id), fewest);
        world.run_out();
        let mut after: Vec<usize> = names.iter().map(|name| on(&world, &id, name)).collect();
        after.sort_by(|a, b| b.cmp(a));
        prop_assert_eq!(after, (0..counts.len()).map(share).collect::<Vec<_>>());
        prop_assert_eq!(world.tasks().len(), total + fewest);
    }
}
