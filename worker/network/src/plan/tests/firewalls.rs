//! Rules in other programs' firewalls.

use super::*;

#[test]
fn another_firewall_is_opened_again_for_a_bridge_with_a_new_name() {
    let kernel = kernel();
    for device in ["first", "second"] {
        let mut w = World::new();
        let options = BridgeOptions { device: Some(device.into()), ..BridgeOptions::default() };
        w.bridge("one", &["172.20.0.0/16"], options, false);
        let desired = desired(&w);
        let plan = pass(&kernel, &desired, &mut Known::new(), &Focus::All);
        let opened = plan.steps().find_map(|step| match step {
            Step::OpenChain { opening, .. } => Some(opening.links.clone()),
            _ => None,
        });
        assert_eq!(opened.unwrap(), ["rn_gwbridge", "rn-ingress", device]);
        assert_empty(&pass(&kernel, &desired, &mut Known::new(), &Focus::All), "a second time");
        kernel.tamper(|namespaces| {
            let chain = &namespaces[&Ns::Host].tables[&(Family::Inet, "filter".to_owned())].base_chains[0];
            let ours = chain.marks.iter().filter(|(mark, _)| mark.starts_with("rn:daemon-a:"));
            assert_eq!(ours.map(|(_, rules)| *rules).collect::<Vec<_>>(), [6], "the old ones are gone");
        });
    }
}
