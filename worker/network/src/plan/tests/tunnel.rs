//! Overlays through WireGuard: no VXLAN device exists before the tunnel, and a peer's key is only what its node has published.

use kernel::WireguardObserved;
use proto::model::{WireguardEnd, WireguardKey};

use super::*;

/// Nodes a, b and c have a task on the network `app`. c only has an IPv6 address, which a cannot reach.
fn world() -> World {
    let mut w = World::new();
    w.encrypt("app", OverlayEncryption::Wireguard);
    w.service("web", &["10.0.1.2", "fd00:2::2"], 0, &[]);
    w.node("c", "fd77::3", &["10.0.0.3"]);
    for (slot, node) in [(1, "a"), (2, "b"), (3, "c")] {
        w.task("web", slot, node, 10 + slot as u32, EndpointState::Ready);
    }
    w
}

fn tunnel(desired: &NodeDesired) -> Ns {
    desired.tunnel.as_ref().unwrap().ns.clone()
}

fn device(kernel: &FakeKernel, desired: &NodeDesired) -> WireguardObserved {
    kernel.tamper(|namespaces| namespaces[&tunnel(desired)].wireguard.clone().unwrap())
}

fn say(w: &mut World, node: &str, end: Option<WireguardEnd>) {
    Arc::make_mut(w.view.nodes.get_mut(&id::<NodeId>(node)).unwrap()).wireguard = end;
}

#[test]
fn no_device_is_there_before_its_only_way_out() {
    let (kernel, desired) = (kernel(), desired(&world()));
    let plan = pass(&kernel, &desired, &mut Known::new(), &Focus::All);
    let steps: Vec<&Step> = plan.steps().collect();
    let made = steps.iter().position(|s| matches!(s, Step::CreateWireguard { .. })).unwrap();
    let behind = tunnel(&desired);
    let is_behind = |s: &&Step| matches!(s, Step::CreateVxlan { socket, .. } if *socket == behind);
    assert!(steps[made..].iter().any(is_behind));
    let unit = plan.units.iter().find(|u| u.key == UnitKey::Network(id("app"))).unwrap();
    assert_eq!(unit.after, Some(UnitKey::Tunnel), "without the tunnel there is no device");
    // Only the node that can be reached is a peer. Forwarding entries are the same as in other overlays.
    let other: IpAddr = "10.77.0.2".parse().unwrap();
    let peers = device(&kernel, &desired).peers;
    assert_eq!(peers.values().flat_map(|peer| &peer.addrs).collect::<Vec<_>>(), [&other]);
    kernel.tamper(|namespaces| {
        let overlay = namespaces.iter().find(|(ns, _)| ns.to_string().ends_with("ov-app")).unwrap().1;
        assert!(overlay.links["vxlan0"].fdb.iter().all(|entry| entry.dst == other));
        assert!(!overlay.tables.contains_key(&(Family::Netdev, "rn".to_owned())), "nothing to mark");
    });
}

#[test]
fn a_key_holds_until_its_node_has_said_another_one() {
    let (mut w, kernel) = (world(), kernel());
    let before = desired(&w);
    pass(&kernel, &before, &mut Known::new(), &Focus::All);
    let old = device(&kernel, &before);

    // The other daemon has restarted and has not read its key yet.
    say(&mut w, "b", None);
    let silent = desired(&w);
    let focus = Focus::between(&before, &silent);
    assert_eq!(focus, Focus::Units([UnitKey::Tunnel].into()), "nothing else is looked at");
    assert_empty(&pass(&kernel, &silent, &mut Known::new(), &focus), "it may still have its key");

    // The other machine has rebooted, so its device has a new key.
    let end = WireguardEnd { key: WireguardKey([9; 32]), port: 51821 };
    say(&mut w, "b", Some(end));
    let after = desired(&w);
    let observed = kernel.observe(&scope(&after, &Known::new(), &focus)).unwrap();
    let careful =
        plan(&after, &observed, &Known::new(), &focus).without_removals(&observed, &mut Default::default());
    let steps: Vec<&Step> = careful.steps().collect();
    let [Step::SetWireguardPeer { peer, .. }] = steps.as_slice() else { panic!("{steps:?}") };
    assert_eq!(peer.endpoint, "10.77.0.2:51821".parse().ok());
    pass(&kernel, &after, &mut Known::new(), &focus);
    let new = device(&kernel, &after);
    assert_eq!((new.key, new.peers.keys().collect::<Vec<_>>()), (old.key, vec![&end.key]));

    // When the node's address or port changes, it keeps its key.
    for (addr, port) in [("10.77.0.9", 51821), ("10.77.0.9", 51822)] {
        w.node("b", addr, &["10.0.0.2"]);
        say(&mut w, "b", Some(WireguardEnd { port, ..end }));
        pass(&kernel, &desired(&w), &mut Known::new(), &Focus::All);
        let moved = device(&kernel, &after).peers[&end.key].clone();
        let addr: IpAddr = addr.parse().unwrap();
        assert_eq!((moved.addrs, moved.endpoint), ([addr].into(), Some((addr, port).into())));
    }
    assert_empty(&pass(&kernel, &desired(&w), &mut Known::new(), &Focus::All), "after it");
}

#[test]
fn with_the_last_task_all_of_it_goes() {
    let (mut w, kernel) = (world(), kernel());
    let before = desired(&w);
    pass(&kernel, &before, &mut Known::new(), &Focus::All);
    w.local.sandboxes.clear();
    let none = desired(&w);
    pass(&kernel, &none, &mut Known::new(), &Focus::between(&before, &none));
    kernel.tamper(|namespaces| assert!(!namespaces.contains_key(&tunnel(&before))));
}

proptest! {
    /// Frames are only sent to nodes that can decrypt them.
    #[test]
    fn whoever_is_sent_frames_through_the_tunnel_has_a_key(world in any_world()) {
        let kernel = kernel();
        let desired = desired(&world);
        pass(&kernel, &desired, &mut Known::new(), &Focus::All);
        if desired.tunnel.is_some() {
            let peers = device(&kernel, &desired).peers;
            kernel.tamper(|namespaces| {
                let overlay = namespaces.iter().find(|(ns, _)| ns.to_string().ends_with("ov-app")).unwrap().1;
                let fdb = &overlay.links["vxlan0"].fdb;
                assert!(fdb.iter().all(|entry| peers.values().any(|peer| peer.addrs.contains(&entry.dst))));
            });
        }
    }
}
