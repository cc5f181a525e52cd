#![allow(clippy::unwrap_used, clippy::expect_used)]
use std::collections::BTreeMap;

use gossip::EndpointState;
use kernel::{
    EspId, EspObserved, EspPolicy, FakeKernel, Kernel, Link, LinkKind, NsObserved, Route,
    esp::EspCounts,
    observed::{BaseChain, FORWARD, Table},
};
use proptest::prelude::*;
use proto::model::{BridgeOptions, GatewayMode, NodeId, OverlayEncryption, PortConfig};

use super::{names::Names, *};
use crate::{
    desired::{DnsPorts, Translation},
    fixture::{World, data_keys, id},
    keys::DataKeys,
    services::ServiceTable,
};

mod borrowed;
mod cost;
mod counters;
mod encryption;
mod firewalls;
mod following;
mod hosts;
mod lans;
mod meshes;
mod tunnel;

fn desired(w: &World) -> NodeDesired {
    let table = Arc::new(ServiceTable::compute(&w.assigned, &w.view, &w.member.me));
    NodeDesired::compute(Some(w.swarm()), &w.local, table)
}

/// Observes, plans and executes. Returns the plan.
fn pass(kernel: &dyn Kernel, desired: &NodeDesired, known: &mut Known, focus: &Focus) -> Plan {
    let observed = kernel.observe(&scope(desired, known, focus)).unwrap();
    let plan = plan(desired, &observed, known, focus);
    for unit in &plan.units {
        assert_eq!(unit.obstacle, None);
        if let Err(error) = kernel.execute_all(&unit.steps) {
            let steps: Vec<String> = unit.steps.iter().map(ToString::to_string).collect();
            panic!("{}: {error}\n{}", unit.key, steps.join("\n"));
        }
        known.extend(unit.known.clone());
    }
    let sandboxes = desired.sandboxes.values().map(|s| s.netns.as_path());
    let kept: BTreeSet<&Path> =
        sandboxes.chain(desired.networks.values().filter_map(|n| n.ns.path())).collect();
    known.retain(|path| kept.contains(path));
    plan
}

fn assert_empty(plan: &Plan, what: &str) {
    let steps: Vec<String> = plan.steps().map(ToString::to_string).collect();
    assert!(plan.is_empty(), "{what}:\n{}", steps.join("\n"));
}

/// Links and tables of other programs in the host's namespace.
fn foreign() -> NsObserved {
    let link = |name: &str, kind| {
        let link = Link {
            index: 77,
            kind,
            mtu: 1500,
            mac: None,
            master: None,
            port: None,
            up: true,
            alias: (name == "rng000000000000").then(|| "rn:another-daemon:gw/task".to_owned()),
            addrs: ["192.168.7.1/24".parse().unwrap()].into(),
            deprecated: BTreeSet::new(),
            unrouted: BTreeSet::new(),
            fdb: BTreeSet::new(),
            neigh: BTreeMap::new(),
        };
        (name.to_owned(), link)
    };
    let links = [
        link("docker0", LinkKind::Bridge),
        link("rng000000000000", LinkKind::Veth),
        link("vxlan.calico", LinkKind::Other("vxlan".into())),
    ];
    NsObserved {
        links: links.into(),
        tables: [((Family::Inet, "filter".to_owned()), firewall_table())].into(),
        ..NsObserved::default()
    }
}

/// Another program's encryption with a node that is also ours.
fn foreign_esp() -> EspObserved {
    let (src, dst): (IpAddr, IpAddr) = ("10.77.0.1".parse().unwrap(), "10.77.0.2".parse().unwrap());
    let policy = EspPolicy { src, dst, mark: 0, spi: 999, reqid: 1 };
    let state = (EspId { src, dst, spi: 999 }, EspCounts { reqid: 1, packets: 7 });
    EspObserved { states: [state].into(), policies: [policy].into() }
}

/// A firewall that drops forwarded packets by default.
fn firewall_table() -> Table {
    let chain = BaseChain {
        name: "FORWARD".into(),
        kind: "filter".into(),
        hook: FORWARD,
        priority: 0,
        drops: true,
        marks: [("rn:another-daemon:forward".to_owned(), 4)].into(),
    };
    Table { chains: ["FORWARD".to_owned()].into(), base_chains: vec![chain], ..Table::default() }
}

fn kernel() -> FakeKernel {
    let kernel = FakeKernel::new();
    kernel.tamper(|namespaces| {
        let host = namespaces.get_mut(&Ns::Host).unwrap();
        host.links.extend(foreign().links);
        host.tables.extend(foreign().tables);
        host.esp = Some(foreign_esp());
    });
    kernel
}

fn foreign_is_untouched(kernel: &FakeKernel) {
    kernel.tamper(|namespaces| {
        let host = &namespaces[&Ns::Host];
        for (name, link) in foreign().links {
            assert_eq!(host.links.get(&name), Some(&link));
        }
        let mut wall = host.tables[&(Family::Inet, "filter".to_owned())].clone();
        wall.base_chains[0].marks.retain(|mark, rules| {
            let ours = mark.starts_with("rn:daemon-a:forward");
            assert!(!ours || *rules >= 4 && *rules % 2 == 0, "two rules for each of our devices");
            !ours
        });
        assert_eq!(wall, firewall_table());
        let esp = host.esp.as_ref().unwrap();
        assert!(foreign_esp().states.iter().all(|(id, counts)| esp.states.get(id) == Some(counts)));
        assert!(foreign_esp().policies.is_subset(&esp.policies));
    });
}

#[derive(Debug, Clone)]
struct AnyTask {
    service: usize,
    slot: u64,
    node: usize,
    state: EndpointState,
    dns: Option<u16>,
    translation: Translation,
}

fn any_world() -> impl Strategy<Value = World> {
    let state = prop_oneof![
        1 => Just(EndpointState::Starting),
        3 => Just(EndpointState::Ready),
        1 => Just(EndpointState::Draining),
    ];
    let dns = proptest::option::of(1024u16..2000);
    let translation = prop_oneof![Just(Translation::Table), Just(Translation::Sockets)];
    let task = (0usize..3, 1u64..9, 0usize..3, state, dns, translation).prop_map(
        |(service, slot, node, state, dns, translation)| AnyTask {
            service,
            slot,
            node,
            state,
            dns,
            translation,
        },
    );
    let tasks = proptest::collection::vec(task, 0..24);
    let encryption = prop_oneof![
        Just(None),
        Just(Some(OverlayEncryption::Esp)),
        Just(Some(OverlayEncryption::Wireguard)),
    ];
    let flags = (any::<[bool; 4]>(), encryption);
    (tasks, any::<[bool; 3]>(), flags, 0u16..40, any_machine(), 1u64..4).prop_map(
        |(tasks, alive, ([with_mesh, members_only, moved, guarded], encryption), range, machine, key)| {
            let mut w = World::new();
            machine.into_world(&mut w);
            w.member.keys = data_keys(&[key, key + 1, key + 2]);
            if let Some(by) = encryption {
                w.encrypt("app", by);
            }
            w.local.vxlan_members_only = members_only;
            if moved {
                w.node("b", "10.78.0.2", &["10.0.0.2", "fd00:1::2"]);
            }
            let services = ["web", "api", "db"];
            w.service("web", &["10.0.1.2", "fd00:2::2"], 8080, &["www"]);
            w.service("api", &["10.0.1.3", "fd00:2::3"], 9090, &[]);
            w.service("db", &[], 0, &[]);
            let web = w.service_mut("web");
            web.endpoint.callers = guarded.then(|| vec!["api".parse().unwrap()]);
            let port = |port| PortConfig { published: port, target: port, ..PortConfig::default() };
            web.ports.extend((7000..7000 + range).map(port));
            for t in tasks {
                let host = 20 + t.service as u32 * 10 + t.slot as u32;
                let task = w.task(services[t.service], t.slot, ["a", "b", "c"][t.node], host, t.state);
                if let Some(sandbox) = w.local.sandboxes.get_mut(&WorkloadId::from(&task)) {
                    sandbox.dns = t.dns.map(|udp| DnsPorts { udp, tcp: udp + 1 });
                    sandbox.translation = t.translation;
                }
            }
            for (node, alive) in ["a", "b", "c"].into_iter().zip(alive) {
                w.set_alive(node, alive);
            }
            if !with_mesh {
                w.assigned.networks.remove(&id::<NetworkId>("ingress"));
            }
            w
        },
    )
}

/// Local networks and their containers.
#[derive(Debug, Clone)]
struct Machine {
    /// For each network: ICC, internal, open, masquerade.
    networks: Vec<[bool; 4]>,
    /// For each container: its networks, and whether it publishes a port.
    containers: Vec<([bool; 3], bool)>,
}

fn any_machine() -> impl Strategy<Value = Machine> {
    let networks = proptest::collection::vec(any::<[bool; 4]>(), 0..4);
    let containers = proptest::collection::vec(any::<([bool; 3], bool)>(), 0..6);
    (networks, containers).prop_map(|(networks, containers)| Machine { networks, containers })
}

impl Machine {
    fn into_world(self, w: &mut World) {
        let names = ["bridge0", "bridge1", "bridge2"];
        for (n, (name, [icc, internal, open, masquerade])) in names.iter().zip(&self.networks).enumerate() {
            let mode = open.then_some(GatewayMode::NatUnprotected);
            let options = BridgeOptions {
                icc: Some(*icc),
                masquerade: Some(*masquerade),
                modes: [mode, None],
                ..BridgeOptions::default()
            };
            w.bridge(name, &[&format!("172.2{n}.0.0/16"), &format!("fd2{n}::/64")], options, *internal);
        }
        for (n, (on, published)) in (0u16..).zip(self.containers) {
            let there = names.iter().zip(on).take(self.networks.len());
            let networks: Vec<&str> = there.filter(|(_, on)| *on).map(|(name, _)| *name).collect();
            if !networks.is_empty() {
                let port = if published { 9000 + n } else { 0 };
                w.container(&format!("c{n}"), &networks, u32::from(n) + 2, port);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    /// From any state to any other, a single plan is sufficient.
    #[test]
    fn a_plan_carried_out_leaves_nothing_to_do(worlds in proptest::collection::vec(any_world(), 1..4)) {
        let kernel = kernel();
        for world in &worlds {
            let desired = desired(world);
            pass(&kernel, &desired, &mut Known::new(), &Focus::All);
            assert_empty(&pass(&kernel, &desired, &mut Known::new(), &Focus::All), "the second pass");
            foreign_is_untouched(&kernel);
        }
    }

    /// Planning only the units that differ between two desired states has the same result as planning everything.
    #[test]
    fn looking_where_answers_differ_is_enough(worlds in proptest::collection::vec(any_world(), 2..5)) {
        let kernel = kernel();
        let mut known = Known::new();
        let mut last: Option<NodeDesired> = None;
        for world in &worlds {
            let desired = desired(world);
            let focus = last.as_ref().map_or(Focus::All, |last| Focus::between(last, &desired));
            pass(&kernel, &desired, &mut known, &focus);
            let again = pass(&kernel, &desired, &mut Known::new(), &Focus::All);
            // Except for the administrator's table, which is only checked periodically.
            assert_empty(&again, "a full pass after one that looked at differences");
            last = Some(desired);
        }
        foreign_is_untouched(&kernel);
    }
}

/// Tables of an earlier version have other chains, and so another digest. Each is replaced together with its elements
/// in one transaction, so that no packet meets an empty table.
#[test]
fn tables_of_an_earlier_version_are_replaced_whole() {
    let mut w = World::new();
    w.service("web", &["10.0.1.2", "fd00:2::2"], 8080, &[]);
    w.task("web", 1, "a", 20, EndpointState::Ready);
    w.local.vxlan_members_only = true;
    let (kernel, desired) = (kernel(), desired(&w));
    pass(&kernel, &desired, &mut Known::new(), &Focus::All);
    let mut earlier = 0;
    kernel.tamper(|namespaces| {
        for table in namespaces.values_mut().flat_map(|ns| ns.tables.values_mut()) {
            if let Some(digest) = &mut table.digest {
                "0123456789abcdef".clone_into(digest);
                earlier += 1;
            }
        }
    });
    let plan = pass(&kernel, &desired, &mut Known::new(), &Focus::All);
    let replaced: Vec<_> = plan.steps().collect();
    assert!(earlier >= 5 && replaced.len() == earlier, "{earlier}: {replaced:?}");
    for step in replaced {
        let Step::ApplyRuleset { ns, ruleset } = step else { panic!("{step}") };
        let filled = !ruleset.elements.is_empty();
        assert!(filled || ruleset.table == desired.names.gateway_table, "{} in {ns} is empty", ruleset.table);
    }
    assert_empty(&pass(&kernel, &desired, &mut Known::new(), &Focus::All), "the second pass");
}

proptest! {
    /// Nodes only send frames to nodes whose frames they accept.
    #[test]
    fn who_is_sent_frames_may_send_some(world in any_world()) {
        let kernel = kernel();
        let desired = desired(&world);
        pass(&kernel, &desired, &mut Known::new(), &Focus::All);
        let observed = kernel.observe(&scope(&desired, &Known::new(), &Focus::All)).unwrap();
        let targets: BTreeSet<_> = observed
            .namespaces
            .values()
            .flat_map(|ns| ns.links.values())
            .flat_map(|link| link.fdb.iter().map(|entry| entry.dst))
            .collect();
        let host = observed.ns(&Ns::Host).unwrap();
        let table = host.tables.get(&(Family::Inet, "rn-vxlan".to_owned()));
        prop_assert_eq!(table.is_some(), desired.senders.is_some());
        let Some(table) = table else { return Ok(()) };
        let senders = targets.into_iter().flat_map(elements::member);
        let in_table = table.elements.clone().unwrap_or_default();
        for (set, elements) in senders {
            prop_assert!(elements.is_subset(&in_table[&set]), "{:?} of {:?}", elements, in_table);
        }
    }
}

#[test]
fn members_come_and_go_as_elements() {
    let mut w = World::new();
    let (kernel, mut known, first) = (kernel(), Known::new(), desired(&w));
    pass(&kernel, &first, &mut known, &Focus::All);
    w.node("d", "10.77.0.4", &[]);
    w.view.nodes.remove(&id::<NodeId>("c"));
    let second = desired(&w);
    let focus = Focus::between(&first, &second);
    let plan = pass(&kernel, &second, &mut known, &focus);
    let unit = plan.units.iter().find(|u| u.key == UnitKey::Underlay).unwrap();
    let [Step::UpdateElements { table, changes, .. }] = unit.steps.as_slice() else { panic!("{unit:?}") };
    assert_eq!(table, "rn-vxlan");
    let [change] = changes.as_slice() else { panic!("{changes:?}") };
    assert_eq!((change.set.as_str(), change.add.len(), change.del.len()), ("member4", 1, 1));
}

#[test]
fn containers_bridges_send_no_vxlan_but_the_data_paths_own_does() {
    let refused = |kernel: &FakeKernel| {
        kernel.tamper(|namespaces| {
            let table = &namespaces[&Ns::Host].tables[&(Family::Inet, "rn-vxlan".to_owned())];
            let bridges = &table.elements.as_ref().unwrap()["bridges"];
            bridges.iter().map(ToString::to_string).collect::<Vec<_>>()
        })
    };
    let mut w = World::new();
    let (kernel, mut known, first) = (kernel(), Known::new(), desired(&w));
    pass(&kernel, &first, &mut known, &Focus::All);
    assert_eq!(refused(&kernel), ["\"rn_gwbridge\""]);
    w.bridge("one", &["172.20.0.0/16"], BridgeOptions::default(), false);
    let second = desired(&w);
    pass(&kernel, &second, &mut known, &Focus::between(&first, &second));
    assert_eq!(refused(&kernel), ["\"br-one\"", "\"rn_gwbridge\""]);

    let options = BridgeOptions { device: Some("docker0".into()), ..BridgeOptions::default() };
    w.bridge("given", &["192.168.7.0/24"], options, false);
    w.local.bridge_settings.existing = Some("docker0".into());
    w.member.underlay.dev = Some("docker0".into());
    let kernel = self::kernel();
    pass(&kernel, &desired(&w), &mut Known::new(), &Focus::All);
    assert_eq!(refused(&kernel), ["\"br-one\"", "\"rn_gwbridge\""]);
}

fn ready(world: &mut World, tasks: u64) {
    for slot in 1..=tasks {
        let node = ["a", "b"][slot as usize % 2];
        world.task("web", slot, node, 10 + slot as u32, EndpointState::Ready);
    }
}

#[test]
fn a_change_of_backends_is_a_change_of_elements_only() {
    let mut w = World::new();
    w.service("web", &["10.0.1.2", "fd00:2::2"], 8080, &[]);
    ready(&mut w, 3);
    let (kernel, mut known, first) = (kernel(), Known::new(), desired(&w));
    pass(&kernel, &first, &mut known, &Focus::All);
    w.task("web", 2, "a", 12, EndpointState::Draining);
    let second = desired(&w);
    let focus = Focus::between(&first, &second);
    assert_eq!(focus, Focus::Units(BTreeSet::new()), "nothing needs to be looked at");
    let plan = pass(&kernel, &second, &mut known, &focus);
    assert!(plan.steps().count() > 0);
    for step in plan.steps() {
        assert!(matches!(step, Step::UpdateElements { .. }), "{step}");
    }
}

#[test]
fn a_node_that_just_started_takes_nothing_away() {
    let mut w = World::new();
    w.service("web", &["10.0.1.2", "fd00:2::2"], 8080, &[]);
    ready(&mut w, 3);
    let kernel = kernel();
    pass(&kernel, &desired(&w), &mut Known::new(), &Focus::All);
    // After a restart, gossip only contains this node.
    w.view.endpoints.retain(|record| record.node == w.member.me);
    let desired = desired(&w);
    let observed = kernel.observe(&scope(&desired, &Known::new(), &Focus::All)).unwrap();
    let plan = plan(&desired, &observed, &Known::new(), &Focus::All)
        .without_removals(&observed, &mut Default::default());
    for step in plan.steps() {
        match step {
            Step::UpdateElements { changes, .. } => {
                for change in changes {
                    assert!(change.del.iter().all(|d| change.add.iter().any(|a| a.key == d.key)));
                }
            }
            other => panic!("{other}"),
        }
    }
}

#[test]
fn a_node_that_just_started_restores_altered_rules_around_the_elements_that_it_finds() {
    let mut w = World::new();
    w.service("web", &["10.0.1.2", "fd00:2::2"], 8080, &[]);
    w.task("web", 1, "b", 11, EndpointState::Ready);
    let kernel = kernel();
    pass(&kernel, &desired(&w), &mut Known::new(), &Focus::All);
    let key = (Family::Inet, "rn-mesh".to_owned());
    let mesh = || kernel.tamper(|namespaces| namespaces[&Ns::Host].tables[&key].clone());
    let whole = mesh();
    kernel.tamper(|all| all.get_mut(&Ns::Host).unwrap().tables.get_mut(&key).unwrap().altered = true);
    w.view.endpoints = Default::default();
    let desired = desired(&w);
    let observed = kernel.observe(&scope(&desired, &Known::new(), &Focus::All)).unwrap();
    let plan = plan(&desired, &observed, &Known::new(), &Focus::All);
    plan.without_removals(&observed, &mut Default::default())
        .steps()
        .for_each(|s| kernel.execute(s).unwrap());
    let backends = |table: &Table| table.elements.as_ref().unwrap()["backend4"].clone();
    assert!(!mesh().altered && !backends(&whole).is_empty());
    assert_eq!(backends(&mesh()), backends(&whole));
}

#[test]
fn a_foreign_bridge_of_our_name_is_refused_not_taken() {
    let kernel = kernel();
    kernel.tamper(|namespaces| {
        let host = namespaces.get_mut(&Ns::Host).unwrap();
        let docker = host.links["docker0"].clone();
        host.links.insert("rn_gwbridge".into(), docker);
    });
    let desired = desired(&World::new());
    let observed = kernel.observe(&scope(&desired, &Known::new(), &Focus::All)).unwrap();
    let plan = plan(&desired, &observed, &Known::new(), &Focus::All);
    let gateway = plan.units.iter().find(|u| u.key == UnitKey::Gateway).unwrap();
    assert!(gateway.steps.is_empty() && gateway.obstacle.is_some());
}

#[test]
fn settings_of_bridges_say_what_is_ruled_and_whose_bridges_are_made() {
    let mut w = World::new();
    w.bridge("one", &["172.20.0.0/16", "fd20::/64"], BridgeOptions::default(), false);
    w.container("web", &["one"], 2, 8080);
    let kernel = kernel();
    let table = (Family::Inet, "rn-bridge".to_owned());
    let localnet = "net/ipv4/conf/br-one/route_localnet";
    let opened_by = |seen: &NsObserved| {
        let marks = &seen.tables[&(Family::Inet, "filter".to_owned())].base_chains[0].marks;
        let ours = marks.iter().filter(|(mark, _)| mark.starts_with("rn:daemon-a:forward"));
        ours.map(|(_, rules)| *rules).collect::<Vec<_>>()
    };
    for (filtered, rules, local, opened) in
        [([true, true], true, "1", 6), ([false, true], true, "0", 6), ([false, false], false, "0", 4)]
    {
        w.local.bridge_settings.filtered = filtered;
        let desired = desired(&w);
        assert_eq!(desired.ports.bridges.values().flatten().count(), filtered.iter().filter(|f| **f).count());
        pass(&kernel, &desired, &mut Known::new(), &Focus::All);
        assert_empty(&pass(&kernel, &desired, &mut Known::new(), &Focus::All), "a second time");
        kernel.tamper(|namespaces| {
            let host = &namespaces[&Ns::Host];
            assert_eq!(host.tables.contains_key(&table), rules, "{filtered:?}");
            assert_eq!(host.sysctls.get(localnet).map(String::as_str), Some(local), "{filtered:?}");
            assert_eq!(opened_by(host), [opened], "{filtered:?}");
        });
    }

    // An administrator's bridge is used without changes, and must exist.
    let options = BridgeOptions { device: Some("docker0".into()), ..BridgeOptions::default() };
    w.bridge("given", &["192.168.7.0/24"], options, false);
    w.local.bridge_settings.existing = Some("docker0".into());
    pass(&kernel, &desired(&w), &mut Known::new(), &Focus::All);
    foreign_is_untouched(&kernel);
    kernel.tamper(|namespaces| _ = namespaces.get_mut(&Ns::Host).unwrap().links.remove("docker0"));
    let desired = desired(&w);
    let observed = kernel.observe(&scope(&desired, &Known::new(), &Focus::All)).unwrap();
    let plan = plan(&desired, &observed, &Known::new(), &Focus::All);
    let given = plan.units.iter().find(|u| u.key == UnitKey::Network(id("given"))).unwrap();
    assert_eq!(given.obstacle, Some(Obstacle::NoBridge { name: "docker0".into() }));
}

#[test]
fn slots_are_exact_for_few_and_even_for_many() {
    for n in 1..=1000usize {
        let slots = rulesets::slots_for(n).unwrap();
        assert!(rulesets::SLOTS.contains(&slots));
        // The share of the connections that no rule has translated yet, and that of each backend.
        let (mut left, mut shares) = (1.0, vec![0.0; n]);
        for modulus in rulesets::moduli(slots) {
            let each = left / f64::from(modulus);
            shares.iter_mut().take(modulus as usize).for_each(|share| *share += each);
            left = 1.0 - shares.iter().sum::<f64>();
        }
        let spread = shares[0] / shares[n - 1];
        assert!(
            left.abs() < 1e-9 && spread <= if n <= 16 { 1.0 } else { 1.07 },
            "{n} backends in {slots} slots"
        );
    }
    assert_eq!(rulesets::slots_for(0), None);
}
