//! The MTU of overlays follows the nodes' underlays.
#![allow(clippy::unwrap_used)]

use proto::model::{Availability, Cluster, IpamConfig, Level, NetworkDriver, NetworkSpec, OverlayOptions};

use super::{fixture, world::World};
use crate::store::command::Command;

fn mtus<const N: usize>(world: &mut World, names: [&str; N]) -> [u32; N] {
    world.run();
    names.map(|name| world.state.networks.named(name).unwrap().allocation.as_ref().unwrap().mtu)
}

fn create(world: &mut World, name: &str, edit: impl FnOnce(&mut NetworkSpec)) {
    let network = Box::new(fixture::network(name, edit));
    fixture::must(&mut world.state, vec![Command::CreateNetwork(network)], world.now);
}

#[test]
fn overlay_shrinks_when_a_narrow_node_takes_part_and_grows_when_none_is_left() {
    let mut world = World::new(&["wide", "narrow"]);
    world.set_availability("narrow", Availability::Drain);
    world.serve("web", 1);
    world.redescribe("narrow", |d| d.underlay_mtu = 1280);
    assert_eq!(mtus(&mut world, ["ingress", "app"]), [1230, 1450]);

    world.set_availability("narrow", Availability::Active);
    let api = world.serve("api", 2);
    assert_eq!(mtus(&mut world, ["ingress", "app"]), [1230, 1230]);
    assert_eq!(world.spread(&api).len(), 2);

    world.set_availability("narrow", Availability::Drain);
    assert_eq!(mtus(&mut world, ["app"]), [1230], "its tasks may return");
    world.redescribe("narrow", |d| d.underlay_mtu = 9000);
    assert_eq!(mtus(&mut world, ["ingress", "app"]), [1450, 1450]);
}

#[test]
fn chosen_mtu_is_an_upper_limit_and_chosen_ipv6_a_lower_one() {
    let mut world = World::new(&["n1"]);
    world.redescribe("n1", |d| d.underlay_mtu = 1280);
    for (name, mtu) in [("small", 1000), ("usual", 1400)] {
        let options = OverlayOptions { mtu: Some(mtu), ..OverlayOptions::default() };
        create(&mut world, name, |spec| spec.driver = NetworkDriver::Overlay(options));
    }
    let subnet = IpamConfig { subnet: Some("fd12::/64".parse().unwrap()), ..IpamConfig::default() };
    create(&mut world, "both", |spec| spec.ipam = vec![subnet]);
    create(&mut world, "six", |spec| spec.ipv4 = false);
    let names = ["small", "usual", "both", "six"];
    assert_eq!(mtus(&mut world, names), [1000, 1230, 1280, 1280]);
    world.redescribe("n1", |d| d.underlay_mtu = 1500);
    assert_eq!(mtus(&mut world, names), [1000, 1400, 1450, 1450]);
    world.redescribe("n1", |d| d.underlay_mtu = 68);
    assert_eq!(mtus(&mut world, ["ingress"]), [576]);
}

#[test]
fn overlay_keeps_its_mtu_while_nodes_of_earlier_releases_may_be_on_it() {
    let mut world = World::new(&["n1"]);
    world.state.put(Cluster { level: Level::HANDOVER, ..fixture::cluster() });
    world.redescribe("n1", |d| d.underlay_mtu = 1280);
    assert_eq!(mtus(&mut world, ["ingress"]), [1450]);
}
