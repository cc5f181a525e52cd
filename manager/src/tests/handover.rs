//! Tests of stop-first updates, whose old task runs until the new one's node has the image.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use proto::model::{
    Cluster, GenericResource, GenericResources, Level, Millis, PortConfig, PublishMode, ServiceId,
    ServiceMode, ServiceSpec, TaskState, UpdateState,
};

use super::{
    fixture::{self, edit_service, port},
    world::World,
};
use crate::store::command::Command;

fn to_image(world: &mut World, id: &ServiceId, image: &str) {
    edit_service(&mut world.state, id, world.now, |s| s.task.container.image = image.into());
    world.settle();
}

/// Ways to leave no room for a second task on the only node.
const TIGHT: [fn(&mut ServiceSpec); 6] = [
    |_| {},
    |spec| spec.endpoint.ports = vec![PortConfig { mode: PublishMode::Host, ..port(80, 80) }],
    |spec| {
        spec.mode = ServiceMode::Global;
        spec.endpoint.ports = vec![PortConfig { mode: PublishMode::Host, ..port(80, 80) }];
    },
    |spec| spec.task.reservations.nano_cpus = 3_000_000_000,
    |spec| spec.task.placement.max_replicas = 1,
    |spec| _ = spec.task.generic_resources.insert("gpu".into(), 1),
];

#[test]
fn mistyped_image_costs_nothing_even_on_a_full_node() {
    for (n, tighten) in TIGHT.into_iter().enumerate() {
        let mut world = World::new(&["n1"]);
        let mut description = fixture::node("n1").description.unwrap();
        description.generic_resources = GenericResources([("gpu".into(), GenericResource::Count(1))].into());
        let described = Command::ReportNode {
            id: fixture::node_id("n1"),
            status: None,
            description: Some(description.into()),
        };
        fixture::must(&mut world.state, vec![described], world.now);
        let id = world.run_web(1, tighten);
        let old = world.newest(&id);

        to_image(&mut world, &id, "imgae:2");
        let next = world.newest(&id);
        assert_eq!((next.is_successor(), next.status.state), (true, TaskState::Assigned), "{n}: {next:?}");
        world.end(&next, TaskState::Rejected);
        world.run_out();
        assert_eq!(world.service(&id).update_status.as_ref().unwrap().state, UpdateState::Paused);
        assert_eq!(world.live(&id), [old.clone()], "{n}");

        to_image(&mut world, &id, "image:2");
        world.agents();
        world.settle();
        assert!(
            world.newest(&id).desired < TaskState::Running,
            "{n}: it starts only after the old one has ended"
        );
        assert_eq!(world.state.tasks.get(&old.id).unwrap().desired, TaskState::Shutdown);
        world.run_out();
        assert_eq!(
            (world.serving(&id), world.newest(&id).spec.container.image.as_str()),
            (1, "image:2"),
            "{n}"
        );
    }
}

#[test]
fn successor_with_a_host_port_outwaits_a_long_grace_period() {
    let mut world = World::new(&["n1"]);
    let id = world.run_web(1, |spec| {
        TIGHT[1](spec);
        spec.task.container.stop_grace_period = Some(Millis::secs(300));
    });
    to_image(&mut world, &id, "image:2");
    world.pass(Millis::secs(1000));
    world.agents();
    world.settle();
    world.pass(Millis::secs(299));
    world.settle();
    assert!(world.newest(&id).is_successor());
}

#[test]
fn successors_stay_on_their_nodes_and_take_over_from_a_crash() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    let id = world.run_web(5, |spec| spec.update.get_or_insert_default().parallelism = 0);
    let before = world.live(&id);
    to_image(&mut world, &id, "image:2");
    world.end(&before[0], TaskState::Failed);
    world.run_out();
    let after = world.live(&id);
    assert_eq!((after.len(), world.tasks().len()), (5, 10));
    assert!(before.iter().zip(&after).all(|(old, new)| old.node_id == new.node_id && old.id != new.id));
}

#[test]
fn swarm_of_an_earlier_level_stops_first_at_once() {
    let mut world = World::new(&["n1"]);
    let cluster = Cluster::clone(world.state.cluster.as_ref().unwrap());
    world.state.put(Cluster { level: Level::NODE_KEYS, ..cluster });
    let id = world.run_web(1, |_| {});
    to_image(&mut world, &id, "image:2");
    assert_eq!((world.serving(&id), world.newest(&id).desired), (0, TaskState::Ready));
}
