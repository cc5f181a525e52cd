//! VXLAN devices, and whom they know.

use super::*;

#[test]
fn overlays_keep_their_socket_with_the_host() {
    both(|k| {
        let net = k.sandbox("net");
        let dst = "10.9.9.2".parse().unwrap();
        let at = |n| FdbEntry { mac: mac(n), dst };
        let flood = |dst: &str| FdbEntry { mac: Mac([0; 6]), dst: dst.parse().unwrap() };
        let on = |entry| Step::ReplaceFdb { ns: net.clone(), link: "vx0".into(), entry };
        let neigh = |a: &str, n| Neigh { addr: a.parse().unwrap(), mac: mac(n) };
        let know = |neigh| Step::ReplaceNeigh { ns: net.clone(), link: "vx0".into(), neigh };
        k.run(&[
            vxlan(&net, "vx0", 4097, "127.0.0.1"),
            bridge(&net, "br0", 1),
            Step::SetMaster { ns: net.clone(), link: "vx0".into(), master: Some("br0".into()) },
            up(&net, "vx0"),
            on(at(2)),
            on(at(3)),
            on(FdbEntry { dst: "10.9.9.3".parse().unwrap(), ..at(3) }),
            on(flood("10.9.9.2")),
            on(flood("10.9.9.3")),
            know(neigh("10.0.0.2", 2)),
            know(neigh("10.0.0.2", 3)),
            know(neigh("fd00::2", 2)),
        ]);
        let listening = |ns: &Ns| netns::in_ns(ns, || text("ss", &["-lunH", "sport", "=", ":4789"])).unwrap();
        assert!(!listening(&Ns::Host).is_empty());
        assert!(listening(&net).is_empty());
        k.run(&[
            Step::DelFdb { ns: net.clone(), link: "vx0".into(), entry: at(2) },
            Step::DelFdb { ns: net.clone(), link: "vx0".into(), entry: flood("10.9.9.3") },
            Step::DelNeigh { ns: net.clone(), link: "vx0".into(), addr: "10.0.0.2".parse().unwrap() },
            Step::DelNeigh { ns: net.clone(), link: "gone".into(), addr: "10.0.0.2".parse().unwrap() },
        ]);
        // The VNI is free again as soon as the namespace is gone, whoever still holds it open.
        let held = netns::open(net.path().unwrap()).unwrap();
        for _ in 0..5 {
            k.run(&[Step::DeleteNetns { path: net.path().unwrap().to_owned() }]);
            k.sandbox("net");
            k.run(&[vxlan(&net, "vx0", 4097, "127.0.0.1")]);
        }
        drop(held);
    });
}

#[test]
fn an_overlay_may_leave_its_source_address_to_the_routes() {
    both(|k| {
        let net = k.sandbox("net");
        for (name, vni, any, vtep) in [("vx4", 4097, "0.0.0.0", "10.9.9.2"), ("vx6", 4098, "::", "fd77::2")] {
            let entry = FdbEntry { mac: mac(2), dst: vtep.parse().unwrap() };
            k.run(&[
                vxlan(&net, name, vni, any),
                Step::ReplaceFdb { ns: net.clone(), link: name.into(), entry },
            ]);
        }
    });
}

#[test]
fn an_overlay_may_have_an_ipv6_underlay() {
    both(|k| {
        let net = k.sandbox("net");
        k.run(&[vxlan(&net, "vx0", 4097, "::1"), up(&net, "vx0")]);
        let entry = FdbEntry { mac: mac(2), dst: "fd77::2".parse().unwrap() };
        k.run(&[Step::ReplaceFdb { ns: net, link: "vx0".into(), entry }]);
    });
}
