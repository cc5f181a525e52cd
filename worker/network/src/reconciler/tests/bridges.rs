//! Local bridge networks, tested with real packets.

use proto::model::BridgeOptions;

use super::*;

/// A machine with two bridges, an internal network, and a published port on the first one.
fn machine() -> World {
    let mut w = World::seen_by("a");
    w.bridge("one", &["172.20.0.0/16", "fd20::/64"], BridgeOptions::default(), false);
    w.bridge("two", &["172.21.0.0/16", "fd21::/64"], BridgeOptions::default(), false);
    w.bridge("inner", &["172.22.0.0/16", "fd22::/64"], BridgeOptions::default(), true);
    w.container("web", &["one"], 2, 8080);
    w.container("near", &["one"], 3, 0);
    w.container("far", &["two"], 2, 0);
    w.container("hid", &["inner"], 2, 0);
    w
}

#[test]
fn bridges_are_worlds_of_their_own_with_a_way_out_and_ports() {
    if !root() {
        return;
    }
    let lan = Lan::new("bridge", &["a", "b", "c", "client"]);
    let mut a = Host::new(&lan, "a", machine());
    a.pass(Depth::Changes);
    let ns = |name: &str| a.task_ns(&format!("{name:0<64}"));
    let (web, near, far, hid) = (ns("web"), ns("near"), ns("far"), ns("hid"));
    let (node, client) = (lan.ns("a"), lan.ns("client"));
    serve(&web, "web", 80);
    serve(&near, "near", 80);
    serve(&client, "world", 90);

    // Containers on the same bridge reach each other by address.
    assert_eq!(tcp(&near, "172.20.0.2:80").unwrap(), "web 172.20.0.3");
    assert_eq!(tcp(&near, "[fd20::2]:80").unwrap(), "web fd20::3");
    // Others cannot reach them.
    for (who, from) in [("two", &far), ("inner", &hid), ("client", &client)] {
        let routed = |to: &str| tcp(from, to).is_err();
        assert!(routed("172.20.0.2:80") && routed("[fd20::2]:80"), "{who}");
    }
    // The machine itself can reach them, as with Docker.
    assert_eq!(tcp(&node, "172.20.0.2:80").unwrap(), "web 172.20.0.1");

    // Connections to the outside have the machine's address.
    assert_eq!(tcp(&web, "10.77.0.4:90").unwrap(), "world 10.77.0.1");
    assert_eq!(tcp(&far, "[fd77::4]:90").unwrap(), "world fd77::1");
    assert_eq!(udp(&web, "10.77.0.4:90").unwrap(), "world 10.77.0.1");
    assert!(tcp(&hid, "10.77.0.4:90").is_err(), "internal");

    // The published port answers everywhere. Clients from outside keep their address.
    for (what, from, to, seen) in [
        ("outside", &client, "10.77.0.1:8080", "10.77.0.4"),
        ("outside, v6", &client, "[fd77::1]:8080", "fd77::4"),
        ("the machine, 127.0.0.1", &node, "127.0.0.1:8080", "172.20.0.1"),
        ("the machine, its address", &node, "10.77.0.1:8080", "10.77.0.1"),
        ("the machine, its address, v6", &node, "[fd77::1]:8080", "fd77::1"),
        ("another bridge", &far, "10.77.0.1:8080", "172.20.0.1"),
        ("the same bridge", &near, "10.77.0.1:8080", "172.20.0.1"),
        ("itself", &web, "10.77.0.1:8080", "172.20.0.1"),
        ("itself, v6", &web, "[fd77::1]:8080", "fd20::1"),
    ] {
        assert_eq!(tcp(from, to).unwrap_or_else(|e| panic!("{what}: {e}")), format!("web {seen}"), "{what}");
        println!("{what:<30} web saw {seen}");
    }
    assert_eq!(tcp(&node, "[::1]:8080").unwrap_err().kind(), io::ErrorKind::ConnectionRefused);

    // A neighbour with a route to the bridge only reaches published ports.
    lan_sh(&lan, "client", "ip route add 172.20.0.0/16 via 10.77.0.1");
    assert!(tcp(&client, "172.20.0.3:80").is_err() && tcp(&client, "172.20.0.2:80").is_err());

    a.has_nothing_to_do();
    a.sh("nft flush ruleset; ip link del br-two");
    a.pass(Depth::Light);
    assert_eq!(tcp(&client, "10.77.0.1:8080").unwrap(), "web 10.77.0.4", "after the rules were flushed");

    lan.send_loopback_to_first("client");
    assert!(tcp(&client, "127.0.0.1:8080").is_err(), "the machine's 127.0.0.1 is not for others");
}

#[test]
fn a_neighbour_is_led_to_a_published_port_at_its_socket() {
    if !root() || skip::unless(&[skip::Need::SocketPrograms]) {
        return;
    }
    let lan = Lan::new("neighbour", &["a"]);
    let mut a = Host::with(&lan, "a", machine(), Way::Sockets);
    a.pass(Depth::Changes);
    let [web, near, far] = ["web", "near", "far"].map(|name| a.task_ns(&format!("{name:0<64}")));
    serve(&web, "web", 80);
    for (from, to, seen) in [
        (&near, "10.77.0.1:8080", "172.20.0.3"),
        (&near, "[fd77::1]:8080", "fd20::3"),
        (&near, "172.20.0.1:8080", "172.20.0.3"),
        (&near, "172.21.0.1:8080", "172.20.0.3"),
        (&web, "10.77.0.1:8080", "172.20.0.2"),
        (&far, "10.77.0.1:8080", "172.20.0.1"),
    ] {
        assert_eq!(tcp(from, to).unwrap_or_else(|e| panic!("{to}: {e}")), format!("web {seen}"), "{to}");
    }
}

/// Unless `accept_ra` is 2, the kernel deletes advertised default routes when forwarding is enabled.
#[test]
fn a_machine_that_begins_to_forward_still_listens_to_its_router() {
    if !root() {
        return;
    }
    let lan = Lan::new("router", &["a"]);
    let mut a = Host::new(&lan, "a", machine());
    a.sh("ip link add other type veth peer name end
          sysctl -qw net.ipv6.conf.all.forwarding=0 net.ipv6.conf.eth0.accept_ra=1 net.ipv6.conf.other.accept_ra=0");
    a.pass(Depth::Changes);
    a.sh("test $(sysctl -n net.ipv6.conf.all.forwarding) = 2
          test $(sysctl -n net.ipv6.conf.eth0.accept_ra) = 2
          test $(sysctl -n net.ipv6.conf.other.accept_ra) = 0
          test $(sysctl -n net.ipv6.conf.br-one.accept_ra) = 0");
    a.has_nothing_to_do();
}

fn lan_sh(lan: &Lan, host: &str, line: &str) {
    in_ns(&lan.ns(host), || sh(line)).unwrap();
}
