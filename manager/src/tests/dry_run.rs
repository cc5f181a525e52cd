//! Dry runs.

use proto::model::{Availability, Millis, Mount, NodeSpec, ServiceId, ServiceSpec, UpdateConfig};

use super::{fixture, world::World};
use crate::{
    dry_run::{DryRun, Forecast},
    store::command::Command,
};

type Change = (String, Command);

fn forecast(world: &World, change: Change) -> Forecast {
    let mut run = DryRun::new(&world.state, world.now, &|| true);
    run.change(|_| Ok(change));
    run.finish()
}

fn update(world: &World, id: &ServiceId, edit: impl FnOnce(&mut ServiceSpec)) -> Change {
    let service = world.service(id);
    let mut spec = Box::new(service.spec.clone());
    edit(&mut spec);
    (id.to_string(), Command::SetServiceSpec { id: id.clone(), expect: service.meta.version, spec })
}

fn drain(world: &World, name: &str) -> Change {
    let node = world.state.nodes.get(name).unwrap();
    let spec = NodeSpec { availability: Availability::Drain, ..node.spec.clone() };
    (name.into(), Command::SetNodeSpec { id: node.id.clone(), expect: node.meta.version, spec })
}

fn codes(forecast: &Forecast) -> Vec<&str> {
    forecast.problems.iter().map(|problem| problem.code.as_str()).collect()
}

#[test]
fn rolling_update_is_followed_through_its_delays() {
    let mut world = World::new(&["a", "b", "c"]);
    let web = world.serve("web", 5);
    world.run_out();
    let change = update(&world, &web, |spec| {
        spec.task.container.image = "image:2".into();
        spec.update = Some(UpdateConfig { delay: Millis::secs(3600), ..UpdateConfig::default() });
    });
    let foretold = forecast(&world, change.clone());
    assert_eq!(foretold.problems, []);

    fixture::must(&mut world.state, vec![change.1], world.now);
    world.run_out();
    let nodes: Vec<String> =
        world.live(&web).iter().map(|t| t.node_id.as_ref().unwrap().to_string()).collect();
    assert_eq!(foretold.tasks.into_iter().map(|task| task.to).collect::<Vec<_>>(), nodes);
}

#[test]
fn what_happens_anyway_is_left_out() {
    let mut world = World::new(&["a", "b"]);
    let (web, busy, stuck) = (world.serve("web", 1), world.serve("busy", 4), world.serve("stuck", 1));
    world.run_out();
    fixture::edit_service(&mut world.state, &busy, world.now, |spec| spec.task.force_update += 1);
    world.settle();
    fixture::edit_service(&mut world.state, &stuck, world.now, |spec| {
        spec.task.reservations.memory_bytes = 1 << 50
    });
    let foretold =
        forecast(&world, update(&world, &web, |spec| _ = spec.labels.insert("a".into(), "b".into())));
    assert_eq!((foretold.tasks, foretold.problems), (vec![], vec![]));
}

#[test]
fn update_without_a_suitable_node_stalls() {
    let mut world = World::new(&["a"]);
    let web = world.serve("web", 3);
    world.run_out();
    let foretold =
        forecast(&world, update(&world, &web, |spec| spec.task.reservations.memory_bytes = 1 << 50));
    assert_eq!((foretold.tasks.len(), codes(&foretold)), (1, vec!["no-suitable-node"]));
    assert!(foretold.problems[0].message.ends_with("leave 2 tasks as before"));
    assert_eq!(codes(&forecast(&world, drain(&world, "a"))), ["no-suitable-node"]);
}

#[test]
fn only_local_named_volumes_are_left_behind() {
    let named = |source: &str| Mount { source: source.into(), target: "/data".into(), ..Mount::default() };
    let nfs = [("device".to_owned(), ":/export".to_owned())].into();
    for (mount, is_left) in [
        (named("data"), true),
        (named("data-{{.Task.Slot}}"), true),
        (named("data-{{.Task.ID}}"), false),
        (named(""), false),
        (Mount { driver: "ceph".into(), ..named("data") }, false),
        (Mount { driver_options: nfs, ..named("data") }, false),
    ] {
        let mut world = World::new(&["a", "b"]);
        let db = world.serve("db", 1);
        fixture::edit_service(&mut world.state, &db, world.now, |spec| {
            spec.task.container.mounts.push(mount.clone())
        });
        world.run_out();
        let foretold = forecast(&world, drain(&world, "a"));
        assert_eq!(foretold.tasks[0].to, "b");
        assert_eq!(codes(&foretold) == ["volume-left-behind"], is_left, "{mount:?}");
    }
}

#[test]
fn run_without_time_says_so() {
    let world = World::new(&["a"]);
    let mut run = DryRun::new(&world.state, world.now, &|| false);
    run.change(|_| Ok(drain(&world, "a")));
    assert_eq!(codes(&run.finish()), ["not-checked"]);
}

#[test]
fn drain_into_a_failed_update_is_foretold() {
    let mut world = World::new(&["a", "b"]);
    let web = world.run_web(1, |_| {});
    fixture::edit_service(&mut world.state, &web, world.now, |spec| {
        spec.task.container.image = "imgae:2".into()
    });
    world.settle();
    world.end(&world.newest(&web), proto::model::TaskState::Rejected);
    world.run_out();
    assert_eq!(codes(&forecast(&world, drain(&world, "a"))), ["update-stalled"]);
    assert!(forecast(&world, drain(&world, "b")).problems.is_empty());
}

#[test]
fn drain_into_an_update_that_keeps_trying_is_foretold() {
    let mut world = World::new(&["a", "b"]);
    let failure_action = proto::model::FailureAction::Continue;
    let update = proto::model::UpdateConfig { failure_action, ..Default::default() };
    let web = world.run_web(1, |spec| spec.update = Some(update));
    fixture::edit_service(&mut world.state, &web, world.now, |spec| {
        spec.task.container.image = "imgae:2".into()
    });
    world.settle();
    world.end(&world.newest(&web), proto::model::TaskState::Rejected);
    for _ in 0..3 {
        world.settle();
        assert_eq!(codes(&forecast(&world, drain(&world, "a"))), ["update-stalled"]);
        world.pass(proto::model::Millis::secs(3));
    }
}
