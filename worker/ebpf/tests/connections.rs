//! The program that counts connections, in the kernel: with sockets of this process, which has its own cgroup, in a namespace
//! whose loopback interface has whole subnets.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::{
    net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    process::Command,
    time::Duration,
};

use ebpf::{
    connections::{ConnectionCounter, Counted},
    sockets::Cookie,
};
use kernel::netns::Scratch;
use skip::{Need, group::Group};

/// 10.8.0.0/16 never answers.
const NETWORK: &str =
    "ip link set lo up && ip addr add 10.9.0.1/16 dev lo && ip addr add 10.7.0.1/32 dev lo &&
    ip addr add fd09::1/128 dev lo nodad && ip route add 10.8.0.0/16 dev lo &&
    nft 'table ip t { chain c { type filter hook prerouting priority 0; ip daddr 10.8.0.0/16 drop; }; }'";

#[test]
fn connections_are_counted_by_peer_and_outcome() {
    if skip::unless(&[Need::Root, Need::Namespaces, Need::Ipv6, Need::SocketPrograms]) {
        return;
    }
    let group = Group::enter().unwrap();
    let counter = ConnectionCounter::open(group.path().to_owned()).unwrap();
    counter.watch(&["10.8.0.0/15", "fd09::/64"].map(|net| net.parse().unwrap()).into()).unwrap();
    let test = || {
        assert!(Command::new("sh").args(["-c", NETWORK]).status().unwrap().success());
        outcomes_are_told_apart(&counter);
        pairs_beyond_the_limit_are_summed_up(&counter);
        listeners_are_reported_once(&counter);
    };
    Scratch::new().unwrap().run(test).unwrap();
}

fn outcomes_are_told_apart(counter: &ConnectionCounter) {
    let server = TcpListener::bind("[::]:80").unwrap();
    for to in
        ["10.9.0.1:80", "[::ffff:10.9.0.1]:80", "[fd09::1]:80", "10.7.0.1:80", "127.0.0.1:80", "[::1]:80"]
    {
        let _open = (TcpStream::connect(to).unwrap(), server.accept().unwrap());
    }
    TcpStream::connect("10.9.0.1:81").unwrap_err();
    TcpStream::connect_timeout(&"10.8.0.1:80".parse().unwrap(), Duration::from_millis(1)).unwrap_err();

    let with = |peer: &str| Counted {
        sandbox: Cookie::here().ok(),
        peer: peer.parse().ok(),
        peer_ports: [80, 0, 0, 0, 0, 0, 0, 0],
        own_port: 80,
        ..Counted::default()
    };
    let mut counted = counter.take().unwrap();
    counted.sort_by_key(|counted| counted.peer);
    let expected = [
        Counted { opened: 1, accepted: 1, ..with("outside") },
        Counted { failed: 1, own_port: 0, last_failed: "10.8.0.1:80".parse().ok(), ..with("10.8.0.1") },
        Counted {
            opened: 2,
            accepted: 2,
            refused: 1,
            peer_ports: [80, 81, 0, 0, 0, 0, 0, 0],
            last_failed: "10.9.0.1:81".parse().ok(),
            ..with("10.9.0.1")
        },
        Counted { opened: 2, accepted: 2, ..with("::1") },
        Counted { opened: 1, accepted: 1, ..with("fd09::1") },
    ];
    assert_eq!(counted, expected);
    assert_eq!(counter.take().unwrap(), []);
}

fn pairs_beyond_the_limit_are_summed_up(counter: &ConnectionCounter) {
    for host in 1..=9000 {
        let addr = Ipv4Addr::from_bits(Ipv4Addr::new(10, 9, 0, 0).to_bits() + host);
        TcpStream::connect(SocketAddr::from((addr, 81))).unwrap_err();
    }
    let counted = counter.take().unwrap();
    assert_eq!(counted.iter().filter(|counted| counted.sandbox.is_some()).count(), 8192);
    assert_eq!(counted.iter().map(|counted| counted.refused).sum::<u32>(), 9000);
    assert_eq!(counter.take().unwrap(), []);
}

fn listeners_are_reported_once(counter: &ConnectionCounter) {
    let (here, mut reports) = (Cookie::here().unwrap(), counter.take_listener_reports().unwrap());
    let mut is_reported = || {
        let reported: Vec<Cookie> = reports.by_ref().collect();
        assert!(counter.watch_listeners(here) && [vec![], vec![here]].contains(&reported));
        !reported.is_empty()
    };
    assert!(!is_reported());
    let servers = [TcpListener::bind("0.0.0.0:90").unwrap(), TcpListener::bind("[::]:91").unwrap()];
    assert!(is_reported());
    drop((TcpStream::connect("127.0.0.1:90").unwrap(), servers[0].accept().unwrap()));
    assert!(!is_reported(), "connections are no listeners");
    drop(servers);
    assert!(is_reported());
    for addr in ["0.0.0.0:53", "[::]:53"] {
        let server = UdpSocket::bind(addr).unwrap();
        assert!(is_reported());
        drop(server);
        assert!(is_reported());
    }
}
