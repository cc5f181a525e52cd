//! Encrypted overlays: after no step is anything sent unencrypted, and no packet arrives without a key.

use super::*;

/// Nodes a, b and c have a task on the encrypted network `app`. c only has an IPv6 address, which a cannot reach.
fn world() -> World {
    let mut w = World::new();
    w.encrypt("app", OverlayEncryption::Esp);
    w.service("web", &["10.0.1.2", "fd00:2::2"], 0, &[]);
    w.node("c", "fd77::3", &["10.0.0.3"]);
    for (slot, node) in [(1, "a"), (2, "b"), (3, "c")] {
        w.task("web", slot, node, 10 + slot as u32, EndpointState::Ready);
    }
    w
}

/// All states and policies, except for another program's.
fn esp(kernel: &FakeKernel) -> EspObserved {
    let mut seen = kernel.tamper(|namespaces| namespaces[&Ns::Host].esp.clone().unwrap_or_default());
    seen.states.retain(|_, counts| counts.reqid != 1);
    seen.policies.retain(|policy| policy.reqid != 1);
    seen
}

fn position(steps: &[&Step], what: impl Fn(&Step) -> bool) -> usize {
    steps.iter().position(|step| what(step)).unwrap()
}

#[test]
fn no_device_is_up_before_all_that_keeps_it_from_speaking_in_the_clear() {
    let (kernel, desired) = (kernel(), desired(&world()));
    let plan = pass(&kernel, &desired, &mut Known::new(), &Focus::All);
    let steps: Vec<&Step> = plan.steps().collect();
    let closed = position(
        &steps,
        |s| matches!(s, Step::UpdateElements { table, changes, .. } if table == "rn-clear" && !changes[0].add.is_empty()),
    );
    let device = position(&steps, |s| matches!(s, Step::CreateVxlan { name, .. } if name == "vxlan0"));
    let marked = position(
        &steps,
        |s| matches!(s, Step::ApplyRuleset { ruleset, .. } if ruleset.family == Family::Netdev && ruleset.table == "rn"),
    );
    let up = position(&steps, |s| matches!(s, Step::SetUp { link, .. } if link == "vxlan0"));
    assert!(closed < device && device < marked && marked < up, "{closed} {device} {marked} {up}");
    let unit = plan.units.iter().find(|u| u.key == UnitKey::Network(id("app"))).unwrap();
    assert_eq!(unit.after, Some(UnitKey::ClearText), "without the table there is no device");
    // Three keys in two directions, for the only node that can be reached.
    let seen = esp(&kernel);
    assert_eq!((seen.states.len(), seen.policies.len()), (6, 1));
    assert_eq!(seen.policies.first().unwrap().dst, "10.77.0.2".parse::<IpAddr>().unwrap());
}

#[test]
fn a_rotation_leaves_no_packet_without_its_key() {
    let (mut w, kernel, mut known) = (world(), kernel(), Known::new());
    let (own, other): (IpAddr, IpAddr) = ("10.77.0.1".parse().unwrap(), "10.77.0.2".parse().unwrap());
    let mut before = desired(&w);
    pass(&kernel, &before, &mut known, &Focus::All);
    for first in 2..6u64 {
        let (old, new) =
            (data_keys(&[first - 1, first, first + 1]), data_keys(&[first, first + 1, first + 2]));
        // The other node may learn of the rotation earlier or later than this one.
        let sent_with: Vec<EspId> = [old, new.clone()]
            .iter()
            .map(|ring| DataKeys::primary(&ring.states(other, own, w.local.names.esp)).unwrap().id)
            .collect();
        w.member.keys = new;
        let after = desired(&w);
        let focus = Focus::between(&before, &after);
        assert_eq!(focus, Focus::Units([UnitKey::Pair(other)].into()), "nothing else is looked at");
        let observed = kernel.observe(&scope(&after, &known, &focus)).unwrap();
        let plan = plan(&after, &observed, &known, &focus);
        assert_eq!(plan.steps().count(), 5, "two states come, the policy changes, two go");
        for step in plan.steps() {
            kernel.execute(step).unwrap();
            let seen = esp(&kernel);
            let policy = seen.policies.first().unwrap();
            assert!(seen.states.contains_key(&EspId { src: own, dst: other, spi: policy.spi }), "{step}");
            assert!(sent_with.iter().all(|id| seen.states.contains_key(id)), "{step}");
        }
        assert_empty(&pass(&kernel, &after, &mut Known::new(), &Focus::All), "after it");
        before = after;
    }
}

#[test]
fn what_somebody_flushes_comes_back_and_what_nobody_needs_goes() {
    let (mut w, kernel) = (world(), kernel());
    let desired_before = desired(&w);
    pass(&kernel, &desired_before, &mut Known::new(), &Focus::All);
    let whole = esp(&kernel);
    kernel.tamper(|namespaces| namespaces.get_mut(&Ns::Host).unwrap().esp = None);
    pass(
        &kernel,
        &desired_before,
        &mut Known::new(),
        &Focus::Units([UnitKey::Pair("10.77.0.2".parse().unwrap())].into()),
    );
    assert_eq!(esp(&kernel), whole);

    // A node that has just started does not know the others yet, and must not remove their keys.
    let endpoints = std::mem::take(&mut w.view.endpoints);
    let alone = desired(&w);
    let focus = Focus::between(&desired_before, &alone);
    let observed = kernel.observe(&scope(&alone, &Known::new(), &focus)).unwrap();
    let careful =
        plan(&alone, &observed, &Known::new(), &focus).without_removals(&observed, &mut Default::default());
    assert!(!careful.steps().any(|s| matches!(s, Step::DelEspState { .. } | Step::DelEspPolicy { .. })));
    pass(&kernel, &alone, &mut Known::new(), &focus);
    assert_eq!(esp(&kernel), EspObserved::default());

    w.view.endpoints = endpoints;
    pass(&kernel, &desired(&w), &mut Known::new(), &Focus::All);
    assert_eq!(esp(&kernel), whole);
    w.local.sandboxes.clear();
    let none = desired(&w);
    pass(&kernel, &none, &mut Known::new(), &Focus::between(&desired(&world()), &none));
    assert_eq!(esp(&kernel), EspObserved::default());
    let table = (Family::Inet, "rn-clear".to_owned());
    kernel.tamper(|namespaces| assert!(!namespaces[&Ns::Host].tables.contains_key(&table)));
}

#[test]
fn two_daemons_in_one_namespace_leave_each_other_alone() {
    let kernel = kernel();
    let (one, mut two) = (world(), world());
    two.local.names = Names::shared("daemon-two");
    two.local.netns_dir = "/run/rn-two/netns".into();
    two.member.keys = data_keys(&[7, 8, 9]);
    // The second daemon is in another swarm, with other VNIs.
    let network = two.assigned.networks.get_mut(&id::<NetworkId>("app")).unwrap();
    Arc::make_mut(network).allocation.as_mut().unwrap().vni = proto::model::Vni(5000);
    let (one, two) = (desired(&one), desired(&two));
    let units = [UnitKey::Leftovers, UnitKey::ClearText, UnitKey::Pair("10.77.0.2".parse().unwrap())];
    let focus = Focus::Units(units.into());
    for desired in [&one, &two] {
        pass(&kernel, desired, &mut Known::new(), &focus);
    }
    for desired in [&one, &two] {
        assert_empty(&pass(&kernel, desired, &mut Known::new(), &focus), "beside the other one");
    }
    assert_eq!((esp(&kernel).states.len(), esp(&kernel).policies.len()), (12, 2));
}

proptest! {
    /// Frames are only sent to nodes for which there is a policy, and all VNIs are in the table that drops clear text.
    #[test]
    fn whoever_is_sent_frames_of_an_encrypted_network_has_a_policy(world in any_world()) {
        let kernel = kernel();
        let desired = desired(&world);
        pass(&kernel, &desired, &mut Known::new(), &Focus::All);
        let policies = esp(&kernel).policies;
        let closed: BTreeSet<_> = desired.encryption.iter().flat_map(|e| e.segments.clone()).collect();
        kernel.tamper(|namespaces| {
            for link in namespaces.values().flat_map(|ns| ns.links.values()) {
                let LinkKind::Vxlan(vxlan) = &link.kind else { continue };
                if closed.contains(&vxlan.vni) {
                    assert!(link.fdb.iter().all(|entry| policies.iter().any(|p| p.dst == entry.dst)));
                }
            }
        });
        prop_assert_eq!(closed.is_empty(), desired.encryption.is_none());
    }
}
