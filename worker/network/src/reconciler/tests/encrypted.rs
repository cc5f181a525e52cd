//! Encrypted overlays, tested with real packets that are counted at the switch.

use proto::model::OverlayEncryption::{self, Esp, Wireguard};

use super::*;
use crate::{error::NetworkError, fixture::data_keys};

fn world(node: &str, by: OverlayEncryption) -> World {
    let mut w = World::seen_by(node);
    w.encrypt("app", by);
    w.service("web", &["10.0.1.2", "fd00:2::2"], 0, &[]);
    w.task("web", 1, "a", 11, EndpointState::Ready);
    w.task("web", 2, "b", 12, EndpointState::Ready);
    w
}

fn need(by: OverlayEncryption) -> skip::Need<'static> {
    match by {
        Esp => skip::Need::Esp,
        Wireguard => skip::Need::Device("wireguard"),
    }
}

#[test]
fn a_kernel_that_cannot_encrypt_gets_no_device() {
    if !root() {
        return;
    }
    for by in [Esp, Wireguard] {
        let lan = Lan::new("refused", &["a"]);
        let mut a = Host::new(&lan, "a", World::seen_by("a"));
        let sandbox = world("a", by).local.sandboxes.into_values().next().unwrap();
        let request = SandboxRequest { workload: sandbox.workload, networks: sandbox.networks, guest: None };
        let admitted = a.within(|host| host.state.as_mut().unwrap().admit(request));
        let has_program = std::process::Command::new("wireguard-go").arg("--version").output().is_ok();
        if need(by).met() || (by == Wireguard && has_program) {
            assert_eq!(admitted, Ok(()));
            continue;
        }
        let Err(NetworkError::Encrypted { network, cause }) = admitted else { panic!("{admitted:?}") };
        assert!(network == "app" && cause.contains("modprobe"), "{network}: {cause}");
        a.pass(Depth::Changes);
        assert!(!a.netns_dir().join("ov-app").exists());
    }
}

/// Lets the switch count unencrypted packets of VNI 4097, encrypted packets, and fragments.
fn listen(lan: &Lan) {
    let script = "table bridge wire {
 counter clear { }
 counter encrypted { }
 counter pieces { }
 chain forward {
  type filter hook forward priority 10
  udp dport 4789 @th,96,24 4097 counter name clear
  meta l4proto esp counter name encrypted
  udp dport 51820 counter name encrypted
  ip frag-off & 0x3fff != 0 counter name pieces
 }
}";
    in_ns(&lan.ns("lan"), || sh(&format!("nft '{script}'"))).unwrap();
}

fn heard(lan: &Lan) -> [u64; 3] {
    ["clear", "encrypted", "pieces"].map(|name| {
        let list = || Command::new("nft").args(["list", "counter", "bridge", "wire", name]).output().unwrap();
        let text = String::from_utf8(in_ns(&lan.ns("lan"), list).unwrap().stdout).unwrap();
        text.split_whitespace().skip_while(|word| *word != "packets").nth(1).unwrap().parse().unwrap()
    })
}

/// Tells each node how to reach the other one, as gossip does.
fn introduce(a: &mut Host, b: &mut Host) {
    let facts = [&*a, &*b].map(|host| Arc::clone(&host.world.view.nodes[&host.world.member.me]));
    for host in [a, b] {
        host.world.view.nodes.extend(facts.iter().map(|fact| (fact.node.clone(), Arc::clone(fact))));
        host.pass(Depth::Changes);
    }
}

#[test]
fn frames_leave_as_esp_or_not_at_all() {
    frames_leave_encrypted_or_not_at_all(Esp);
}

#[test]
fn frames_leave_through_wireguard_or_not_at_all() {
    frames_leave_encrypted_or_not_at_all(Wireguard);
}

fn frames_leave_encrypted_or_not_at_all(by: OverlayEncryption) {
    if !root() || skip::unless(&[need(by)]) {
        return;
    }
    let lan = Lan::new("encrypted", &["a", "b"]);
    let (mut a, mut b) = (Host::new(&lan, "a", world("a", by)), Host::new(&lan, "b", world("b", by)));
    listen(&lan);
    a.pass(Depth::Changes);
    b.pass(Depth::Changes);
    introduce(&mut a, &mut b);
    serve(&b.task_ns("web2"), "web2", 80);
    let task = a.task_ns("web1");
    let reaches = || tcp(&task, "10.0.1.12:80").is_ok() && tcp(&task, "[fd00:2::c]:80").is_ok();
    assert!(reaches());
    let large = in_ns(&task, || {
        let mut stream = TcpStream::connect("10.0.1.12:80").unwrap();
        stream.set_read_timeout(Some(ANSWER)).unwrap();
        stream.write_all(b"big\n").unwrap();
        let mut body = Vec::new();
        stream.read_to_end(&mut body).unwrap();
        body.len()
    });
    assert!(large.unwrap() > 3_000_000);

    // The keys change on one node first, and then on the other.
    for host in [&mut a, &mut b] {
        host.state.as_mut().unwrap().set_data_keys(data_keys(&[2, 3, 4]));
        host.pass(Depth::Changes);
        assert!(reaches());
    }
    // Without its rules or keys, a node may fall silent, but must not send anything unencrypted.
    a.sh("nft flush ruleset");
    assert!(reaches(), "what leads to encryption is in namespaces of its own");
    a.pass(Depth::Light);
    a.sh(&match by {
        Esp => "ip xfrm state flush; ip xfrm policy flush".to_owned(),
        Wireguard => {
            format!("nsenter --net={} ip link del wg0", a.netns_dir().join("wireguard").display())
        }
    });
    assert!(!reaches());
    a.pass(Depth::Light);
    introduce(&mut a, &mut b);
    assert!(reaches());
    a.has_nothing_to_do();

    // Each node has received the other one's probes and frames.
    for host in [&mut a, &mut b] {
        host.pass(Depth::Light);
        let status = host.state.as_ref().unwrap().status();
        assert!(status.pairs.len() == 1 && status.pairs.values().all(Option::is_some), "{:?}", status.pairs);
    }
    let [clear, encrypted, pieces] = heard(&lan);
    assert!(clear == 0 && pieces == 0 && encrypted > 2000, "{clear} {encrypted} {pieces}");
}

#[test]
fn wireguard_recovers_from_clocks_that_were_ahead() {
    if !root() || skip::unless(&[need(Wireguard), skip::Need::OwnClock]) {
        return;
    }
    let lan = Lan::new("ahead", &["a", "b"]);
    let [mut a, mut b] = ["a", "b"].map(|node| Host::new(&lan, node, world(node, Wireguard)));
    a.pass(Depth::Changes);
    b.pass(Depth::Changes);
    introduce(&mut a, &mut b);
    serve(&a.task_ns("web1"), "web1", 80);
    serve(&b.task_ns("web2"), "web2", 80);
    let calls = [(a.task_ns("web1"), "10.0.1.12:80"), (b.task_ns("web2"), "10.0.1.11:80")];
    let reaches = |n: usize| tcp(&calls[n].0, calls[n].1).is_ok();
    // Sessions end after three minutes anyway.
    let end_sessions = |hosts: [&mut Host; 2]| {
        for host in hosts {
            let ip = format!("nsenter --net={} ip", host.netns_dir().join("wireguard").display());
            host.sh(&format!("{ip} link set wg0 down; {ip} link set wg0 up; {ip} route add default dev wg0"));
        }
    };

    sh("date --set '+60 days'");
    for caller in [0, 1] {
        end_sessions([&mut a, &mut b]);
        assert!((0..10).any(|_| reaches(caller)));
    }
    sh("date --set '-60 days'");
    end_sessions([&mut a, &mut b]);
    assert!(!reaches(0) && !reaches(1), "each takes the other's handshakes for replays");

    let deadline = std::time::Instant::now() + Duration::from_secs(180);
    while !(reaches(0) && reaches(1)) {
        assert!(std::time::Instant::now() < deadline, "the nodes stay apart");
        a.pass(Depth::Light);
        b.pass(Depth::Light);
    }
}
