//! WireGuard devices, and what goes through them.

use std::{net::UdpSocket, sync::mpsc, time::Duration};

use proto::model::WireguardKey;

use super::*;
use crate::{WireguardObserved, WireguardPeer, features};

const PORT: u16 = 51820;

fn observe(kernel: &dyn Kernel, ns: &Ns) -> WireguardObserved {
    let wanted = NamespaceScope { wireguard: Some("wg0".into()), ..NamespaceScope::default() };
    let scope = Scope { namespaces: [(ns.clone(), wanted)].into(), ..Scope::default() };
    kernel.observe(&scope).unwrap().ns(ns).unwrap().wireguard.clone().unwrap()
}

/// What the device of a namespace knows, to Linux and to the model.
fn seen(k: &Both, ns: &Ns) -> WireguardObserved {
    let (linux, fake) = (observe(&k.linux, ns), observe(&k.fake, ns));
    assert_eq!(WireguardObserved { key: fake.key, ..linux.clone() }, fake);
    linux
}

fn device(ns: &Ns, port: u16) -> Step {
    Step::CreateWireguard { ns: ns.clone(), name: "wg0".into(), port, mtu: 1440 }
}

fn peer(ns: &Ns, key: WireguardKey, to: &str) -> Step {
    let (endpoint, addr) = (format!("{to}:{PORT}").parse().unwrap(), to.parse().unwrap());
    Step::SetWireguardPeer {
        ns: ns.clone(),
        link: "wg0".into(),
        peer: WireguardPeer::at(key, endpoint, addr),
    }
}

#[test]
fn a_device_keeps_its_key_and_an_address_has_one_peer() {
    let need = skip::Need::Device("wireguard");
    if !need.met()
        && skip::Need::Root.met()
        && skip::Need::Namespaces.met()
        && crate::wireguard::userspace::check().is_err()
    {
        // What is missing is named, with the way to get it.
        let missing = features::wireguard().unwrap_err().to_string();
        assert!(missing.contains("modprobe wireguard"), "{missing}");
    }
    if skip::unless(&[skip::Need::Root, skip::Need::Namespaces, need]) {
        return;
    }
    features::wireguard().unwrap();
    both(|k| {
        let tunnel = k.sandbox("tunnel");
        k.run(&[device(&tunnel, PORT)]);
        let key = seen(k, &tunnel).key.unwrap();
        let sockets = |ns: &Ns| {
            let list = || text("ss", &["-lunH", "sport", "=", &format!(":{PORT}")]);
            netns::in_ns(ns, list).unwrap()
        };
        assert!(!sockets(&Ns::Host).is_empty() && sockets(&tunnel).is_empty());
        let (one, two) = (WireguardKey([1; 32]), WireguardKey([2; 32]));
        k.run(&[peer(&tunnel, one, "10.0.0.2"), peer(&tunnel, two, "10.0.0.3")]);
        assert_eq!(seen(k, &tunnel).peers.len(), 2);
        // One that has been replaced has nothing left.
        k.run(&[peer(&tunnel, two, "10.0.0.2")]);
        assert_eq!(seen(k, &tunnel).peers[&one].addrs, [].into());
        let forget = Step::DelWireguardPeer { ns: tunnel.clone(), link: "wg0".into(), key: one };
        k.run(&[forget, device(&tunnel, PORT + 1)]);
        let after = seen(k, &tunnel);
        assert_eq!((after.key, after.port, after.peers.len()), (Some(key), PORT + 1, 1));

        let other = k.sandbox("other");
        let taken = k.linux.execute(&device(&other, PORT + 1)).unwrap_err().to_string();
        assert!(taken.contains("--wireguard-port"), "{taken}");
    });
}

/// Two tunnels on one machine, each of which has the other one's address behind it.
#[test]
fn what_has_its_socket_behind_a_device_goes_through_it_alone() {
    if skip::unless(&[skip::Need::Root, skip::Need::Namespaces, skip::Need::Device("wireguard")]) {
        return;
    }
    both(|k| {
        let ends = [("left", "127.0.0.2", 1), ("right", "127.0.0.3", 2)];
        let keys = ends.map(|(name, own, n)| {
            let ns = k.sandbox(name);
            let net = k.sandbox(&format!("{name}-net"));
            k.run(&[device(&ns, PORT + n)]);
            let all = Route::on_link("0.0.0.0/0".parse().unwrap(), "wg0");
            // Addresses of the loopback are taken nowhere else.
            let inside = own.replace("127", "10");
            k.run(&[
                addr(&ns, "wg0", &format!("{inside}/32")),
                Step::AddRoute { ns: ns.clone(), route: all },
                Step::CreateVxlan {
                    ns: net.clone(),
                    name: "vx0".into(),
                    socket: ns.clone(),
                    vxlan: Vxlan {
                        vni: Vni(77 + u32::from(n)),
                        port: 4789,
                        local: inside.parse().unwrap(),
                        proxy: false,
                        checksums: true,
                    },
                    mac: Some(mac(n as u8)),
                    mtu: 1390,
                    alias: None,
                },
                // The kernel opens the socket only then.
                up(&net, "vx0"),
            ]);
            let listening = || text("ss", &["-lunH", "sport", "=", ":4789"]);
            assert!(!netns::in_ns(&ns, listening).unwrap().is_empty());
            assert!(netns::in_ns(&Ns::Host, listening).unwrap().is_empty());
            seen(k, &ns).key.unwrap()
        });
        for (k1, (name, ..)) in ends.iter().enumerate() {
            let (_, other, n) = ends[1 - k1];
            let endpoint = format!("{other}:{}", PORT + n).parse().unwrap();
            let peer = WireguardPeer::at(keys[1 - k1], endpoint, other.replace("127", "10").parse().unwrap());
            let step = Step::SetWireguardPeer { ns: k.ns(name), link: "wg0".into(), peer };
            k.linux.execute(&step).unwrap();
        }
        netns::in_ns(&k.ns("left"), || text("ping", &["-c1", "-W6", "10.0.0.3"])).unwrap();
    });
}

#[test]
fn peer_that_changes_loses_no_packet_of_the_addresses_that_it_keeps() {
    let in_userspace = skip::Need::Tool { program: "wireguard-go", package: "wireguard-go" };
    if !skip::Need::Device("wireguard").met() && skip::unless(&[in_userspace]) {
        return;
    }
    both(|k| {
        let ends = [(k.sandbox("left"), "10.0.0.2", PORT), (k.sandbox("right"), "10.0.0.3", PORT + 1)];
        let [(sender, left), (receiver, right)] = ends.each_ref().map(|(ns, own, port)| {
            let route = Route::on_link("0.0.0.0/0".parse().unwrap(), "wg0");
            let steps = [
                device(ns, *port),
                addr(ns, "wg0", &format!("{own}/32")),
                Step::AddRoute { ns: ns.clone(), route },
            ];
            k.linux.execute_all(&steps).unwrap();
            let socket = netns::in_ns(ns, || UdpSocket::bind((*own, 7))).unwrap().unwrap();
            let key = observe(&k.linux, ns).key.unwrap();
            (socket, WireguardPeer::at(key, ([127, 0, 0, 1], *port).into(), own.parse().unwrap()))
        });
        let set = |ns: &Ns, peer: &WireguardPeer| {
            let step = Step::SetWireguardPeer { ns: ns.clone(), link: "wg0".into(), peer: peer.clone() };
            k.linux.execute(&step).unwrap();
            let peers = observe(&k.linux, ns).peers.into_iter().map(|(key, seen)| (key, seen.addrs));
            assert_eq!(Vec::from_iter(peers), [(peer.key, peer.addrs.clone())]);
        };
        set(&ends[0].0, &right);
        set(&ends[1].0, &left);
        sender.connect(receiver.local_addr().unwrap()).unwrap();
        receiver.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let deliver = || sender.send(&[0]).and_then(|_| receiver.recv(&mut [0])).expect("a datagram is lost");
        deliver();

        let mut wider = right.clone();
        wider.addrs.insert("10.0.0.4".parse().unwrap());
        std::thread::scope(|scope| {
            let (_running, ended) = mpsc::channel::<()>();
            scope.spawn(move || {
                while ended.try_recv() == Err(mpsc::TryRecvError::Empty) {
                    deliver();
                }
            });
            [&wider, &right].repeat(200).into_iter().for_each(|peer| set(&ends[0].0, peer));
        });
    });
}
