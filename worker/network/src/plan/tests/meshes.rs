//! The routing mesh with a user's ingress network, and after an upgrade.

use super::*;

/// With a small MTU, the kernel has no IPv6 settings and routes for the device.
#[test]
fn a_mesh_without_ipv6_asks_nothing_of_it() {
    let mut w = World::new();
    w.network("ingress", 4096, &["10.11.0.0/16"], true);
    for (n, node) in (1..).zip(["a", "b", "c"]) {
        w.node(node, &format!("10.77.0.{n}"), &[&format!("10.11.0.{}", n + 2)]);
    }
    w.service("web", &["10.0.1.2", "fd00:2::2"], 8080, &[]);
    let (kernel, desired) = (kernel(), desired(&w));
    let plan = pass(&kernel, &desired, &mut Known::new(), &Focus::All);
    let of_mesh = plan.units.iter().filter(|unit| unit.key == UnitKey::Mesh).flat_map(|unit| &unit.steps);
    for step in of_mesh {
        let asks = match step {
            Step::SetSysctl { key, .. } => key.contains("ipv6"),
            Step::AddRoute { route, .. } => !route.dst.addr().is_ipv4() && route.dev == "rn-ingress",
            Step::ReplaceNeigh { neigh, .. } => neigh.addr.is_ipv6(),
            Step::AddAddr { addr, .. } => addr.addr.is_ipv6(),
            _ => false,
        };
        assert!(!asks, "{step}");
    }
    assert_empty(&pass(&kernel, &desired, &mut Known::new(), &Focus::All), "the second pass");
}

#[test]
fn a_daemon_that_has_just_started_keeps_older_tables_and_creates_missing_ones() {
    let (kernel, desired, all) = (kernel(), desired(&World::new()), Focus::All);
    pass(&kernel, &desired, &mut Known::new(), &all);
    kernel.tamper(|namespaces| {
        let tables = &mut namespaces.get_mut(&Ns::Host).unwrap().tables;
        tables.get_mut(&(Family::Inet, desired.names.mesh_table.clone())).unwrap().digest =
            Some("older".into());
        tables.remove(&(Family::Netdev, desired.names.mesh_table.clone()));
    });
    let observed = kernel.observe(&scope(&desired, &Known::new(), &all)).unwrap();
    let applied = |plan: &Plan| -> Vec<Family> {
        let family = |step: &Step| match step {
            Step::ApplyRuleset { ruleset, .. } => Some(ruleset.family),
            _ => None,
        };
        plan.steps().filter_map(family).collect()
    };
    let plan = plan(&desired, &observed, &Known::new(), &all);
    assert_eq!(applied(&plan), [Family::Netdev, Family::Inet]);
    assert_eq!(applied(&plan.without_removals(&observed, &mut Default::default())), [Family::Netdev]);
}

#[test]
fn a_daemon_that_has_just_started_keeps_an_older_table_of_a_sandbox() {
    let mut w = World::seen_by("a");
    w.bridge("one", &["172.20.0.0/16"], BridgeOptions::default(), false);
    let id = w.container("web", &["one"], 2, 0);
    w.local.sandboxes.get_mut(&id).unwrap().translation = crate::desired::Translation::Table;
    let (kernel, desired, all) = (kernel(), desired(&w), Focus::All);
    pass(&kernel, &desired, &mut Known::new(), &all);
    let (ns, family, table) = crate::plan::sandbox::table_key(&desired.sandboxes[&id]);
    kernel.tamper(|namespaces| {
        let tables = &mut namespaces.get_mut(&ns).unwrap().tables;
        tables.get_mut(&(family, table.clone())).unwrap().digest = Some("older".into());
    });
    let observed = kernel.observe(&scope(&desired, &Known::new(), &all)).unwrap();
    let plan = plan(&desired, &observed, &Known::new(), &all);
    assert!(plan.steps().any(|step| matches!(step, Step::ApplyRuleset { .. })));
    assert_empty(&plan.without_removals(&observed, &mut Default::default()), "the first pass");
}

#[test]
fn inherited_sandbox_keeps_its_table_until_the_resolvers_ports_are_known() {
    let mut w = World::seen_by("a");
    w.bridge("one", &["172.20.0.0/16"], BridgeOptions::default(), false);
    let id = w.container("web", &["one"], 2, 0);
    let mut with = |dns: Option<u16>| {
        let sandbox = w.local.sandboxes.get_mut(&id).unwrap();
        sandbox.translation = crate::desired::Translation::Table;
        sandbox.dns = dns.map(|port| crate::desired::DnsPorts { udp: port, tcp: port });
        sandbox.is_inherited = dns.is_none();
        desired(&w)
    };
    let (before, inherited, served) = (with(Some(7)), with(None), with(Some(8)));
    let (kernel, all) = (kernel(), Focus::All);
    pass(&kernel, &before, &mut Known::new(), &all);
    let planned = |desired, focus: &Focus| {
        let observed = kernel.observe(&scope(desired, &Known::new(), focus)).unwrap();
        plan(desired, &observed, &Known::new(), focus)
    };
    assert_empty(&planned(&inherited, &all), "the first pass");
    let next = planned(&served, &Focus::between(&inherited, &served));
    assert!(next.steps().next().is_some(), "the table must follow the new ports");
}

#[test]
fn nodes_join_move_and_leave_without_a_look_at_the_kernel() {
    let (mut w, kernel, mut known) = (World::seen_by("a"), kernel(), Known::new());
    let mut before = desired(&w);
    pass(&kernel, &before, &mut known, &Focus::All);
    for vtep in [Some("10.77.0.9"), Some("10.77.0.10"), None] {
        match vtep {
            Some(vtep) => w.node("z", vtep, &["10.0.0.99"]),
            None => drop(w.view.nodes.remove("z")),
        }
        let after = desired(&w);
        let focus = Focus::between(&before, &after);
        assert!(focus.is_empty(), "{focus:?}");
        assert!(!pass(&kernel, &after, &mut known, &focus).is_empty());
        assert_empty(&pass(&kernel, &after, &mut Known::new(), &Focus::All), "a complete pass");
        before = after;
    }
}
