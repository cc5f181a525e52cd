//! Hosts that the tests with packets cannot have: without IPv6 in the kernel, with a small neighbour table.

use kernel::facts::Ipv6;

use super::*;

#[test]
fn a_kernel_without_ipv6_gets_everything_else() {
    let mut w = World::new();
    w.service("web", &["10.0.1.2", "fd00:2::2"], 8080, &[]);
    w.task("web", 1, "a", 20, EndpointState::Ready);
    w.task("web", 2, "b", 21, EndpointState::Ready);
    w.local.ipv6 = Ipv6::Absent;
    let (kernel, desired) = (kernel(), desired(&w));
    let plan = pass(&kernel, &desired, &mut Known::new(), &Focus::All);
    let steps =
        plan.steps().filter(|s| !matches!(s, Step::UpdateElements { .. } | Step::ApplyRuleset { .. }));
    let steps = steps.map(ToString::to_string).collect::<Vec<_>>().join("\n");
    assert!(steps.contains("addr add 10.0.1.20/24"), "{steps}");
    assert!(!["::", "ipv6", " -6 "].iter().any(|six| steps.contains(six)), "{steps}");
    assert_empty(&pass(&kernel, &desired, &mut Known::new(), &Focus::All), "the second pass");
}

#[test]
fn the_neighbour_table_grows_and_never_shrinks() {
    let keys = ["ipv4", "ipv6"].map(|family| format!("net/{family}/neigh/default/gc_thresh3"));
    let kernel = kernel();
    kernel.tamper(|all| {
        all.get_mut(&Ns::Host)
            .unwrap()
            .sysctls
            .extend(keys.clone().into_iter().zip(["1024".into(), "262144".into()]));
    });
    pass(&kernel, &desired(&World::new()), &mut Known::new(), &Focus::All);
    kernel
        .tamper(|all| assert_eq!(keys.map(|key| all[&Ns::Host].sysctls[&key].clone()), ["65536", "262144"]));
}
