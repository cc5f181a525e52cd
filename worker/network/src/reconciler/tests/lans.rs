//! macvlan networks, tested with real packets.

use proto::model::{MacvlanMode, MacvlanOptions, NetworkDriver};

use super::*;

fn macvlan(parent: &str, mode: MacvlanMode) -> NetworkDriver {
    let parent = Some(parent.to_owned()).filter(|p| !p.is_empty());
    NetworkDriver::Macvlan(MacvlanOptions { parent, mode: Some(mode), mtu: None })
}

/// Subnets of the LAN. Each container has an address from both, by its number.
const LAN: [&str; 2] = ["10.77.0.0/24", "fd77::/64"];

#[test]
fn containers_are_on_the_lan_and_come_back_with_their_parent() {
    if !root() || skip::unless(&[skip::Need::Device("macvlan")]) {
        return;
    }
    let lan = Lan::new("macvlan", &["a", "client"]);
    let mut w = World::seen_by("a");
    w.of_machine("lan", &LAN, macvlan("eth0", MacvlanMode::Bridge), false);
    w.of_machine("alone", &["10.79.0.0/24"], macvlan("", MacvlanMode::Bridge), true);
    w.container("web", &["lan"], 31, 8080);
    w.container("near", &["lan"], 32, 0);
    for (name, host) in [("in1", 2), ("in2", 3)] {
        w.container(name, &["alone"], host, 0);
    }
    let mut a = Host::new(&lan, "a", w);
    a.pass(Depth::Changes);
    let ns = |name: &str| a.task_ns(&format!("{name:0<64}"));
    let (web, near, first, second) = (ns("web"), ns("near"), ns("in1"), ns("in2"));
    let (node, client) = (lan.ns("a"), lan.ns("client"));
    serve(&web, "web", 80);
    serve(&client, "client", 80);
    serve(&second, "in2", 80);

    for (what, from, to, seen) in [
        ("a neighbour", &client, "10.77.0.31:80", "web 10.77.0.2"),
        ("a neighbour, v6", &client, "[fd77::1f]:80", "web fd77::2"),
        ("the same network", &near, "10.77.0.31:80", "web 10.77.0.32"),
        ("the way out", &near, "10.77.0.2:80", "client 10.77.0.32"),
        ("a segment of its own", &first, "10.79.0.3:80", "in2 10.79.0.2"),
    ] {
        assert_eq!(tcp(from, to).unwrap_or_else(|e| panic!("{what}: {e}")), seen, "{what}");
    }
    assert!(tcp(&node, "10.77.0.31:80").is_err(), "not by the machine itself, whose device it is");
    assert!(tcp(&client, "10.77.0.1:8080").is_err(), "ports are not published");
    let routes = in_ns(&web, || Command::new("ip").arg("route").output().unwrap()).unwrap();
    let routes = String::from_utf8_lossy(&routes.stdout).into_owned();
    assert!(routes.contains("default via 10.77.0.1 dev eth0"), "{routes}");

    a.has_nothing_to_do();

    // The parent device disappears and comes back, for example when its driver is reloaded.
    a.sh("ip link del eth0");
    let (assigned, view) = (Arc::new(a.world.assigned.clone()), Arc::new(a.world.view.clone()));
    let failed = a.within(|host| {
        let state = host.state.as_mut().unwrap();
        state.pass(&assigned, &view, Depth::Light);
        state.status().failed
    });
    assert!(failed.iter().any(|f| f.to_string().contains("no network interface eth0")), "{failed:?}");
    let segment = format!("{}-lan", lan.prefix);
    a.sh(&format!(
        "ip link add eth0 type veth peer name again netns {segment}; ip link set eth0 up
         ip -n {segment} link set again master lan up"
    ));
    a.pass(Depth::Light);
    assert_eq!(tcp(&client, "10.77.0.31:80").unwrap(), "web 10.77.0.2");
}
