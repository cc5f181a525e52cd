//! Rules in other programs' firewalls.

use kernel::observed::{POSTROUTING, PREROUTING};

use super::*;
use crate::plan::flowtable::{Unlisted, Unwanted, wanted};

#[test]
fn another_firewall_is_opened_again_for_a_bridge_with_a_new_name() {
    let kernel = kernel();
    for device in ["first", "second"] {
        let mut w = World::new();
        let options = BridgeOptions { device: Some(device.into()), ..BridgeOptions::default() };
        w.bridge("one", &["172.20.0.0/16"], options, false);
        let desired = desired(&w);
        let plan = pass(&kernel, &desired, &mut Known::new(), &Focus::All(true));
        let opened = plan.steps().find_map(|step| match step {
            Step::OpenChain { opening, .. } => Some(opening.links.clone()),
            _ => None,
        });
        assert_eq!(opened.unwrap(), ["rn_gwbridge", "rn-ingress", device]);
        assert_empty(&pass(&kernel, &desired, &mut Known::new(), &Focus::All(true)), "a second time");
        kernel.tamper(|namespaces| {
            let chain = &namespaces[&Ns::Host].tables[&(Family::Inet, "filter".to_owned())].base_chains[0];
            let ours = chain.marks.iter().filter(|(mark, _)| mark.starts_with("rn:daemon-a:"));
            assert_eq!(ours.map(|(_, rules)| *rules).collect::<Vec<_>>(), [6], "the old ones are gone");
        });
    }
}

#[test]
fn a_flowtable_is_only_wanted_where_it_bypasses_nobody() {
    const INPUT: u32 = 1;
    let mut world = World::new();
    world.service("published", &["10.0.1.99"], 8099, &[]);
    let desired = desired(&world);
    let beside = |family, kind: &str, hook, is_idle| {
        let (name, kind, marks) = ("c".into(), kind.into(), BTreeMap::new());
        let chain = BaseChain { name, kind, hook, priority: 0, drops: false, is_idle, marks };
        let table = Table { base_chains: vec![chain], ..Table::default() };
        let host = NsObserved { tables: [((family, "t".into()), table)].into(), ..NsObserved::default() };
        wanted(&desired, &host, Unlisted::default()).is_ok()
    };
    for hook in [PREROUTING, FORWARD, POSTROUTING] {
        assert!(!beside(Family::Ip6, "filter", hook, false));
        assert!(beside(Family::Ip6, "nat", hook, false));
    }
    assert!(beside(Family::Inet, "filter", FORWARD, true));
    assert!(beside(Family::Inet, "filter", INPUT, false));
    assert!(!beside(Family::Bridge, "filter", INPUT, false));
    assert!(beside(Family::Netdev, "filter", 0, false));
    let legacy = Unlisted { legacy_iptables: true, ..Unlisted::default() };
    assert_eq!(wanted(&desired, &NsObserved::default(), legacy), Err(Unwanted::LegacyIptables));
}
