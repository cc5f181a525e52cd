//! What is right is left alone, what is broken is repaired, and what is gone is removed.

use super::*;

#[test]
fn only_broken_objects_are_repaired() {
    ways::each(check_repair);
}

fn check_repair(way: Way) {
    let (mut a, mut b, lan) = cluster_with("repair", way);
    let client = lan.ns("client");
    let nothing_to_do = |host: &mut Host| {
        host.has_nothing_to_do();
        let repairs = |host: &Host| host.state.as_ref().unwrap().status().repairs;
        let before = repairs(host);
        host.pass(Depth::All);
        assert_eq!(repairs(host), before, "in tables and at sockets");
    };
    nothing_to_do(&mut a);
    nothing_to_do(&mut b);

    let began = Instant::now();
    for _ in 0..20 {
        a.pass(Depth::Light);
    }
    println!("a light pass: {:?}", began.elapsed() / 20);

    a.sh("nft flush ruleset; ip link del rn-ingress; ip rule del table 29294");
    assert!(tcp(&client, "10.77.0.1:8080").is_err());
    a.pass(Depth::Light);
    nothing_to_do(&mut a);
    both("after the host's tables were flushed", "10.77.0.4", || tcp(&client, "10.77.0.1:8080"));

    let overlay = a.netns_dir().join("ov-app");
    let inside = format!("nsenter --net={}", overlay.display());
    a.sh(&format!(
        "{inside} bridge fdb del 02:42:0a:00:01:0c dev vxlan0; {inside} ip neigh del 10.0.1.12 dev vxlan0"
    ));
    let task = a.task_ns("cli1");
    a.pass(Depth::Light);
    assert_eq!(tcp(&task, "10.0.1.12:80").unwrap(), "web2 10.0.1.13");

    // A task that drains gets no new connections, and its slot is released when it ends.
    for host in [&mut a, &mut b] {
        host.world.task("web", 1, "a", 11, EndpointState::Draining);
        host.pass(Depth::Changes);
    }
    for _ in 0..12 {
        assert_eq!(tcp(&client, "10.77.0.1:8080").unwrap(), "web2 10.77.0.4");
        assert_eq!(udp(&task, "10.0.1.2:80").unwrap(), "web2 10.0.1.13");
    }
    let (web1, app, ingress) = (id::<TaskId>("web1"), id("app"), id("ingress"));
    a.world.view.endpoints.remove(&app, &web1);
    a.world.view.endpoints.remove(&ingress, &web1);
    let web1 = WorkloadId::Task(web1);
    a.world.local.sandboxes.remove(&web1);
    a.state.as_mut().unwrap().dismiss(&web1);
    a.pass(Depth::Changes);
    assert!(!a.netns_dir().join("web1").exists());
    nothing_to_do(&mut a);

    // The overlay is removed with its last task. The node still serves the published port.
    let cli1: WorkloadId = id("cli1");
    a.state.as_mut().unwrap().dismiss(&cli1);
    a.pass(Depth::Changes);
    assert!(!overlay.exists());
    assert_eq!(tcp(&client, "10.77.0.1:8080").unwrap(), "web2 10.77.0.4");
    nothing_to_do(&mut a);
}
