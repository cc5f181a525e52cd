//! Options of published ports, and restrictions of callers, tested with real packets.

use proto::model::{PortConfig, PortOptions};
use socket2::{Domain, Socket, Type};

use super::*;

fn publish(w: &mut World, name: &str, ports: impl Iterator<Item = (u16, u16)>, options: &str) {
    let options: PortOptions = options.parse().unwrap();
    let config = |(published, target)| PortConfig { published, target, ..PortConfig::default() };
    let made = ports.flat_map(|port| options.apply(&config(port)).unwrap());
    w.service_mut(name).ports.extend(made);
}

fn published(node: &str) -> World {
    let mut w = world(node);
    w.service("blue", &["10.0.1.4"], 0, &[]);
    w.task("blue", 1, "b", 14, EndpointState::Ready);
    publish(&mut w, "web", (7000..8000).map(|port| (port, port)), "");
    for (port, options) in [
        (9000, "host_ip=10.77.0.1,host_ip=fd77::1"),
        (9001, "affinity=client-ip"),
        (9002, "prefer=local"),
        (9003, "weight=3"),
    ] {
        publish(&mut w, "web", [(port, 80)].into_iter(), options);
    }
    publish(&mut w, "blue", [(9003, 80)].into_iter(), "weight=1");
    w
}

/// Two nodes whose tasks also serve the last port of a range.
fn nodes(test: &str) -> (Host, Host, Lan) {
    let (a, b, lan) = cluster_of(test, Way::Tables, published);
    serve(&a.task_ns("web1"), "web1", 7999);
    serve(&b.task_ns("web2"), "web2", 7999);
    (a, b, lan)
}

/// Counts the answers of each task.
fn answers(
    times: usize,
    ask: impl Fn(usize) -> io::Result<String>,
) -> std::collections::BTreeMap<String, usize> {
    let mut seen = std::collections::BTreeMap::new();
    for n in 0..times {
        let answer = ask(n).unwrap();
        *seen.entry(answer.split(' ').next().unwrap().to_owned()).or_default() += 1;
    }
    seen
}

/// Connects from this address, and returns the server's answer.
fn tcp_from(ns: &Ns, from: SocketAddr, to: &str) -> io::Result<String> {
    let to: SocketAddr = to.parse().unwrap();
    in_ns(ns, || {
        let socket = Socket::new(Domain::for_address(to), Type::STREAM, None)?;
        socket.bind(&from.into())?;
        socket.connect_timeout(&to.into(), WAIT)?;
        who(socket.into())
    })?
}

#[test]
fn ports_are_answered_as_is_said_of_them() {
    if !root() {
        return;
    }
    let (mut a, mut b, lan) = nodes("reach");
    serve(&b.task_ns("blue1"), "blue1", 80);
    let client = lan.ns("client");
    for (to, own) in [("10.77.0.1:7999", "10.77.0.4"), ("[fd77::2]:7999", "fd77::4")] {
        both(&format!("a port of a range, {to}"), own, || tcp(&client, to));
    }

    both("one address", "10.77.0.4", || tcp(&client, "10.77.0.1:9000"));
    both("one address, v6", "fd77::4", || tcp(&client, "[fd77::1]:9000"));
    for other in ["10.77.0.2:9000", "[fd77::2]:9000"] {
        let refused = tcp(&client, other).unwrap_err().kind();
        assert_eq!(refused, io::ErrorKind::ConnectionRefused, "{other} is not meant");
    }

    let affine = ["10.77.0.1:9001", "10.77.0.2:9001"];
    assert_eq!(answers(20, |n| tcp(&client, affine[n % 2])).len(), 1, "one client, one task, by either node");
    assert_eq!(answers(20, |n| tcp(&client, ["[fd77::1]:9001", "[fd77::2]:9001"][n % 2])).len(), 1, "v6");
    in_ns(&client, || (20..50).for_each(|n| sh(&format!("ip addr add 10.77.0.{n}/24 dev eth0")))).unwrap();
    let from = |n: usize| SocketAddr::from(([10, 77, 0, 20 + n as u8], 0));
    assert_eq!(answers(30, |n| tcp_from(&client, from(n), affine[0])).len(), 2, "clients are spread");

    assert_eq!(answers(20, |_| tcp(&client, "10.77.0.1:9002")), [("web1".into(), 20)].into());
    assert_eq!(answers(20, |_| tcp(&client, "10.77.0.2:9002")), [("web2".into(), 20)].into());

    // A quarter of the connections is expected. The limits are five standard deviations away.
    let shares = answers(200, |_| tcp(&client, "10.77.0.1:9003"));
    assert!(shares.len() == 3 && (20..=80).contains(&shares["blue1"]), "{shares:?}");

    a.has_nothing_to_do();
    b.has_nothing_to_do();
}

/// firewalld drops an IPv6 packet if, given its mark, the reply would leave through another interface.
#[test]
fn a_reverse_path_check_by_marks_lets_the_mesh_pass() {
    if !root() {
        return;
    }
    let (mut a, mut b, lan) = nodes("rpfilter");
    let check = "nft add table inet firewalld
        nft 'add chain inet firewalld filter_PREROUTING { type filter hook prerouting priority filter + 10; }'
        nft add rule inet firewalld filter_PREROUTING icmpv6 type '{ nd-router-advert, nd-neighbor-solicit }' accept
        nft add rule inet firewalld filter_PREROUTING meta nfproto ipv6 fib saddr . mark . iif oif missing drop";
    a.sh(check);
    b.sh(check);
    let client = lan.ns("client");
    for to in ["[fd77::1]:8080", "[fd77::2]:8080", "[fd77::1]:7999", "[fd77::1]:9000"] {
        both(&format!("behind firewalld, {to}"), "fd77::4", || tcp(&client, to));
    }
    both("behind firewalld, udp", "fd77::4", || udp(&client, "[fd77::1]:8080"));
    both("behind firewalld, v4", "10.77.0.4", || tcp(&client, "10.77.0.1:8080"));
}

#[test]
fn only_callers_that_are_meant_reach_a_task() {
    ways::each(only_callers_reach_a_task);
}

fn only_callers_reach_a_task(way: Way) {
    let with_other = |node: &str| {
        let mut w = world(node);
        w.service("other", &["10.0.1.5"], 0, &[]);
        w.task("other", 1, "b", 15, EndpointState::Ready);
        w
    };
    let (mut a, mut b, lan) = cluster_of("callers", way, with_other);
    let (cli, other, web2) = (a.task_ns("cli1"), b.task_ns("other1"), b.task_ns("web2"));
    let stream = in_ns(&other, || TcpStream::connect("10.0.1.11:80").unwrap());
    let mut open = stream.unwrap();
    for host in [&mut a, &mut b] {
        host.world.service_mut("web").endpoint.callers = Some(vec!["cli".parse().unwrap()]);
        host.pass(Depth::Changes);
    }
    both("a caller", "10.0.1.13", || tcp(&cli, "10.0.1.2:80"));
    both("a caller, v6", "fd00:2::d", || tcp(&cli, "[fd00:2::2]:80"));
    assert_eq!(tcp(&web2, "10.0.1.11:80").unwrap(), "web1 10.0.1.12", "the service's own");
    both("a published port", "10.77.0.4", || tcp(&lan.ns("client"), "10.77.0.1:8080"));
    for to in ["10.0.1.11:80", "10.0.1.2:80", "[fd00:2::b]:80"] {
        assert_eq!(tcp(&other, to).unwrap_err().kind(), io::ErrorKind::ConnectionRefused, "{to}");
    }
    open.set_read_timeout(Some(WAIT)).unwrap();
    _ = open.write_all(b"who\n");
    let ended = open.read(&mut [0; 10]).unwrap_err().kind();
    assert_eq!(ended, io::ErrorKind::ConnectionReset, "what was open is not any more");
    a.has_nothing_to_do();

    a.world.service_mut("web").endpoint.callers = None;
    a.pass(Depth::Changes);
    assert_eq!(tcp(&other, "10.0.1.11:80").unwrap(), "web1 10.0.1.15");
    a.has_nothing_to_do();
}
