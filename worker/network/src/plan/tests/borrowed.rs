//! Namespaces that belong to another container runtime, or have a daemon of their own: we only add, keep and remove our own objects there.

use proto::model::{ContainerId, Owner, SubnetAddr, Workload};

use super::*;

/// A container on a local bridge, started by another runtime.
fn world() -> (World, WorkloadId) {
    let mut w = World::seen_by("a");
    w.bridge("one", &["172.20.0.0/16", "fd20::/64"], BridgeOptions::default(), false);
    let id = w.container("web", &["one"], 2, 0);
    let container: ContainerId = id.as_str().parse().unwrap();
    let sandbox = w.local.sandboxes.get_mut(&id).unwrap();
    let mut workload = Workload::clone(&sandbox.workload);
    workload.owner = Owner::Runtime { container, netns: "/run/netns/pod".into(), attachment: None };
    workload.endpoints[0].interface.name = Some("net1".into());
    sandbox.workload = Arc::new(workload);
    (w, id)
}

#[test]
fn what_others_have_in_a_borrowed_namespace_is_not_touched() {
    let (mut w, id) = world();
    let (kernel, mut known) = (kernel(), Known::new());
    let d = desired(&w);
    let ns: Ns = d.sandboxes[&id].netns.clone().into();
    // The namespace already has an interface, a route and a table.
    kernel
        .execute(&Step::BindNetns { from: "/run/netns/pod".into(), path: ns.path().unwrap().into() })
        .unwrap();
    let theirs: SubnetAddr = "10.9.0.2/24".parse().unwrap();
    kernel.tamper(|all| {
        let place = all.get_mut(&ns).unwrap();
        place.links.extend(foreign().links);
        place.tables.insert((Family::Inet, "filter".into()), firewall_table());
        place.links.get_mut("docker0").unwrap().addrs = [theirs].into();
        place.routes.insert(Route::on_link("10.9.0.0/24".parse().unwrap(), "docker0"));
    });
    pass(&kernel, &d, &mut known, &Focus::All);
    assert_empty(&pass(&kernel, &d, &mut known, &Focus::All), "a second pass");
    let seen = kernel.observe(&Scope::of([ns.clone()])).unwrap();
    let seen = seen.ns(&ns).unwrap();
    assert!(seen.links["net1"].up && seen.links["docker0"].addrs.contains(&theirs));
    let defaults = seen.routes.iter().filter(|r| r.dst.prefix_len() == 0);
    assert!(defaults.clone().count() == 2 && defaults.clone().all(|r| r.metric > 1024), "others' go first");
    assert_eq!(seen.routes.iter().filter(|r| r.dev == "docker0").count(), 1);

    w.local.sandboxes.clear();
    let plan = pass(&kernel, &desired(&w), &mut known, &Focus::All);
    assert!(plan.steps().any(|s| matches!(s, Step::ReleaseNetns { .. })), "it is not ours to delete");
    assert!(!plan.steps().any(|s| matches!(s, Step::DeleteNetns { .. })));
}

#[test]
fn routes_and_rules_of_a_daemon_in_a_container_are_not_touched() {
    let mut w = World::seen_by("a");
    w.bridge("one", &["172.20.0.0/16"], BridgeOptions::default(), false);
    let id = w.container("node", &["one"], 2, 0);
    let (kernel, mut known, d) = (kernel(), Known::new(), desired(&w));
    pass(&kernel, &d, &mut known, &Focus::All);
    let (ns, table): (Ns, _) = (d.sandboxes[&id].netns.clone().into(), d.names.mesh_routes);
    let fwmark = Some(d.marks.rule());
    kernel.tamper(|all| {
        let place = all.get_mut(&ns).unwrap();
        place.links.extend(foreign().links);
        place.routes.insert(Route { table, ..Route::on_link("10.0.0.0/24".parse().unwrap(), "docker0") });
        let family = kernel::IpFamily::V4;
        place.rules.insert(kernel::Rule { fwmark, ..kernel::Rule::lookup(family, 90, table) });
    });
    assert_empty(&pass(&kernel, &d, &mut known, &Focus::All), "a pass beside another daemon");
}

#[test]
fn a_name_that_is_taken_there_is_an_obstacle() {
    let (w, id) = world();
    let (kernel, d) = (kernel(), desired(&w));
    let ns: Ns = d.sandboxes[&id].netns.clone().into();
    kernel
        .execute(&Step::BindNetns { from: "/run/netns/pod".into(), path: ns.path().unwrap().into() })
        .unwrap();
    let taken = Step::CreateBridge { ns, name: "net1".into(), mac: None, mtu: 1500, alias: None };
    kernel.execute(&taken).unwrap();
    let observed = kernel.observe(&scope(&d, &Known::new(), &Focus::All)).unwrap();
    let plan = plan(&d, &observed, &Known::new(), &Focus::All);
    let unit = plan.units.iter().find(|u| u.key == UnitKey::Sandbox(id.clone())).unwrap();
    assert_eq!(unit.obstacle, Some(Obstacle::Interface("net1".into())));
    assert!(unit.steps.is_empty());
}
