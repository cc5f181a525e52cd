//! VLAN devices of macvlan networks: when they are created, shared and removed.

use kernel::SubInterface;
use proto::model::{MacvlanOptions, NetworkDriver};

use super::*;

/// A node with these networks on VLAN 10 of `eth0`.
fn world(me: &str, networks: &[&str]) -> World {
    let mut w = World::seen_by(me);
    // There is another daemon on the same machine.
    w.local.names = Names::shared(&w.local.names.daemon);
    w.local.netns_dir = format!("/run/rn-{me}/netns").into();
    w.local.gateway = Default::default();
    for (n, name) in networks.iter().enumerate() {
        let options = MacvlanOptions { parent: Some("eth0.10".into()), ..MacvlanOptions::default() };
        w.of_machine(name, &[&format!("10.8{n}.0.0/24")], NetworkDriver::Macvlan(options), false);
    }
    if let Some(name) = networks.first() {
        w.container(&format!("{me}1"), &[name], 2, 0);
    }
    w
}

/// The desired state of a daemon that is not in a swarm.
fn alone(w: &World) -> NodeDesired {
    NodeDesired::compute(None, &w.local, Arc::default())
}

fn machine() -> FakeKernel {
    let kernel = kernel();
    kernel.tamper(|namespaces| {
        let host = namespaces.get_mut(&Ns::Host).unwrap();
        let eth0 =
            Link { index: 1000, kind: LinkKind::Other(String::new()), ..host.links["docker0"].clone() };
        host.links.insert("eth0".into(), eth0);
    });
    kernel
}

fn alias_of(kernel: &FakeKernel, link: &str) -> Option<String> {
    kernel.tamper(|namespaces| {
        namespaces[&Ns::Host].links.get(link).map(|l| l.alias.clone().unwrap_or_default())
    })
}

fn settle(kernel: &FakeKernel, world: &World) {
    let desired = alone(world);
    pass(kernel, &desired, &mut Known::new(), &Focus::All);
    assert_empty(&pass(kernel, &desired, &mut Known::new(), &Focus::All), "the second pass");
}

#[test]
fn a_vlan_comes_with_its_first_network_and_goes_with_the_last_of_all_daemons() {
    let kernel = machine();
    settle(&kernel, &world("a", &["one", "two"]));
    kernel.tamper(|namespaces| {
        let vlan = &namespaces[&Ns::Host].links["eth0.10"];
        assert_eq!((&vlan.kind, vlan.up), (&LinkKind::SubInterface(SubInterface::Vlan(10), 1000), true));
    });
    settle(&kernel, &world("b", &["one"]));
    assert_eq!(
        alias_of(&kernel, "eth0.10").unwrap(),
        "rn:daemon-a:vlan/eth0.10 rn:daemon-b:vlan/eth0.10",
        "each says that it needs it"
    );
    settle(&kernel, &world("a", &["two"]));
    settle(&kernel, &world("a", &[]));
    assert_eq!(alias_of(&kernel, "eth0.10").unwrap(), "rn:daemon-b:vlan/eth0.10");
    settle(&kernel, &world("b", &[]));
    assert_eq!(alias_of(&kernel, "eth0.10"), None);
    assert!(alias_of(&kernel, "eth0").is_some());
}

#[test]
fn what_is_there_already_is_used_and_left_alone() {
    let kernel = machine();
    kernel.tamper(|namespaces| {
        let host = namespaces.get_mut(&Ns::Host).unwrap();
        let kind = LinkKind::SubInterface(SubInterface::Vlan(10), 1000);
        let theirs = Link { index: 1001, kind, ..host.links["eth0"].clone() };
        host.links.insert("eth0.10".into(), theirs);
    });
    let before = alias_of(&kernel, "eth0.10");
    settle(&kernel, &world("a", &["one"]));
    settle(&kernel, &world("a", &[]));
    assert_eq!(alias_of(&kernel, "eth0.10"), before);
}

#[test]
fn without_a_parent_it_is_said_what_is_missing() {
    let kernel = kernel();
    let desired = alone(&world("a", &["one"]));
    let observed = kernel.observe(&scope(&desired, &Known::new(), &Focus::All)).unwrap();
    let plan = plan(&desired, &observed, &Known::new(), &Focus::All);
    let unit = plan.units.iter().find(|u| matches!(&u.key, UnitKey::Network(id) if id.as_str() == "one"));
    let said = unit.unwrap().obstacle.as_ref().unwrap().to_string();
    assert!(said.contains("no network interface eth0.10"), "{said}");
}
