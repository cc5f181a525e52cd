//! Tests of networks that grow and shrink.

use proto::model::{ConditionCode, ServiceId, ServiceMode};

use super::{
    fixture::{edit_node, edit_service, port},
    world::World,
};

fn subnets(world: &World) -> [usize; 2] {
    ["ingress", "app"].map(|name| {
        let subnets = &world.state.networks.named(name).unwrap().allocation.as_ref().unwrap().subnets;
        subnets.iter().filter(|subnet| subnet.subnet.addr().is_ipv4()).count()
    })
}

fn scale(world: &mut World, id: &ServiceId, replicas: u64) {
    edit_service(&mut world.state, id, world.now, |spec| spec.mode = ServiceMode::Replicated(replicas));
    world.run();
}

#[test]
fn network_grows_for_tasks_that_get_a_node_and_shrinks_with_room_to_spare() {
    let mut world = World::new(&["n1"]);
    let id = world.run_web(300, |spec| {
        spec.endpoint.ports = vec![port(8080, 80)];
        spec.task.placement.constraints = vec!["node.labels.zone==a".into()];
    });
    assert_eq!(subnets(&world), [1, 1]);
    assert!(
        world.live(&id).iter().all(|t| t.obstacle().unwrap().kind.code() == ConditionCode::NoSuitableNode)
    );

    edit_node(&mut world.state, "n1", |spec| _ = spec.labels.insert("zone".into(), "a".into()));
    world.run();
    assert_eq!((subnets(&world), world.serving(&id)), ([2, 2], 300));
    scale(&mut world, &id, 230);
    assert_eq!(subnets(&world), [2, 2]);
    scale(&mut world, &id, 10);
    assert_eq!((subnets(&world), world.serving(&id)), ([1, 1], 10));
}

#[test]
fn tasks_beyond_the_nodes_resources_take_no_addresses_from_others() {
    let mut world = World::new(&["n1"]);
    let large = world.run_web(300, |spec| spec.task.reservations.nano_cpus = 1_000_000_000);
    let small = world.serve("small", 3);
    world.run();
    assert_eq!((subnets(&world), world.serving(&large), world.serving(&small)), ([1, 1], 4, 3));
}
