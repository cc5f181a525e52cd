//! Connections.

use std::net::UdpSocket;

use super::*;
use crate::conntrack::Listed;

/// Two namespaces on one link, of which the first tracks connections.
fn tracking_pair(k: &Both) -> (Ns, Ns) {
    let (a, b) = (k.sandbox("a"), k.sandbox("b"));
    k.run(&[
        veth(&a, "eth0", &b, "eth0", 10),
        addr(&a, "eth0", "10.0.0.1/24"),
        addr(&b, "eth0", "10.0.0.2/24"),
        addr(&a, "eth0", "fd00::1/64"),
        addr(&b, "eth0", "fd00::2/64"),
        up(&a, "lo"),
        up(&a, "eth0"),
        up(&b, "eth0"),
        Step::RunNft {
            ns: a.clone(),
            // Some are in a zone, as what comes through the mesh is.
            script: "table inet tracked {
                    chain zones { type filter hook output priority raw; udp dport 53 ct original zone set 7; }
                    chain c { type filter hook output priority 0; ct state new accept; }
                }\n"
            .into(),
        },
    ]);
    (a, b)
}

#[test]
fn connections_are_forgotten_by_what_they_are() {
    both(|k| {
        let (a, _) = tracking_pair(k);
        let send = || {
            netns::in_ns(&a, || {
                for (to, from) in [
                    ("10.0.0.2:53", "0.0.0.0:0"),
                    ("10.0.0.2:54", "0.0.0.0:0"),
                    ("[fd00::2]:53", "[::]:0"),
                    ("[fd00::3]:53", "[::]:0"),
                    ("10.0.0.1:55", "0.0.0.0:0"),
                    ("[fd00::1]:55", "[::]:0"),
                ] {
                    UdpSocket::bind(from).unwrap().send_to(b"x", to).unwrap();
                }
            })
            .unwrap();
        };
        // /proc/net/nf_conntrack need not exist; the tool asks by netlink.
        let count = |what: &[&str]| {
            let args = [&["-L"], what].concat();
            netns::in_ns(&a, || text("conntrack", &args).lines().filter(|l| l.contains("udp")).count())
                .unwrap()
        };
        let all = || count(&["-f", "ipv4"]) + count(&["-f", "ipv6"]);
        let (v4, v6) = (|| ConntrackFilter::family(IpFamily::V4), || ConntrackFilter::family(IpFamily::V6));
        let to = Some("10.0.0.2".parse().unwrap());
        let udp = || ConntrackFilter { proto: Some(17), ..v4() };
        let cases = [
            (v4(), 3),
            (v6(), 3),
            (udp(), 3),
            (ConntrackFilter { proto: Some(6), ..v4() }, 6),
            (ConntrackFilter { reply_src: to, ..v4() }, 4),
            (ConntrackFilter { reply_src: to, ..udp() }, 4),
            (ConntrackFilter { reply_src: to, unanswered: true, ..udp() }, 4),
            (ConntrackFilter { reply_src: Some("fd00::2".parse().unwrap()), ..v6() }, 5),
            (ConntrackFilter { orig_src: Some("10.0.0.1".parse().unwrap()), ..v4() }, 3),
            (ConntrackFilter { orig_src: to, ..v4() }, 6),
            (ConntrackFilter { ports_here: Some((53, 54)), ..udp() }, 6),
            (ConntrackFilter { ports_here: Some((53, 60)), ..udp() }, 5),
            (ConntrackFilter { ports_here: Some((55, 55)), ..v6() }, 5),
            (ConntrackFilter { orig_dst: to, ..v4() }, 4),
            (ConntrackFilter { except_from: Some(Default::default()), orig_dst: to, ..v4() }, 6),
        ];
        let everything = vec![v4(), v6()];
        for (filter, left) in cases {
            // Many filters are matched in another way than one.
            for filters in [vec![filter.clone()], vec![filter.clone(); 10]] {
                k.run(&[Step::FlushConntrack { ns: a.clone(), filters: everything.clone() }]);
                assert_eq!(all(), 0);
                send();
                assert_eq!(all(), 6);
                k.linux.execute(&Step::FlushConntrack { ns: a.clone(), filters }).unwrap();
                assert_eq!(all(), left, "{filter}");
            }
        }
    });
}

#[test]
fn connection_that_is_answered_after_the_listing_keeps_its_entry() {
    both(|k| {
        let (a, b) = tracking_pair(k);
        let bind = |ns, addr| netns::in_ns(ns, || UdpSocket::bind(addr).unwrap()).unwrap();
        let (client, server) = (bind(&a, "10.0.0.1:7000"), bind(&b, "10.0.0.2:53"));
        let _silent = bind(&b, "10.0.0.2:54");
        for to in ["10.0.0.2:54", "10.0.0.2:53"] {
            client.send_to(b"x", to).unwrap();
        }
        let (_, from) = server.recv_from(&mut [0]).unwrap();

        let unanswered = ConntrackFilter { unanswered: true, ..ConntrackFilter::family(IpFamily::V4) };
        let (ns, filters) = (k.linux.namespace(&a).unwrap(), [&unanswered]);
        let listed = Listed::read(&ns, &filters).unwrap();
        server.send_to(b"y", from).unwrap();
        client.recv(&mut [0]).unwrap();
        listed.delete().unwrap();

        let left = netns::in_ns(&a, || text("conntrack", &["-L"])).unwrap();
        assert!(left.contains("dport=53") && !left.contains("dport=54"), "{left}");
    });
}
