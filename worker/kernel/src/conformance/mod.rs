//! Executes the same steps on Linux and on the model (`FakeKernel`), and checks that the observed state is the same.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::{collections::BTreeSet, path::Path, process::Command};

use proto::model::{Mac, Vni};

use super::{
    Cause, ConntrackFilter, Element, ElementChange, FakeKernel, Family, FdbEntry, IpFamily, Kernel,
    KernelError, LinkKind, LinuxKernel, NamespaceScope, Neigh, Ns, Observed, Part, PortFlags, Route, Rule,
    Ruleset, Scope, Step, Verdict, VethEnd, Vxlan, alias,
    netns::{self, Scratch},
};

mod conntrack;
mod esp;
mod namespace;
mod nft;
mod overlay;
mod routing;
mod sub_interface;
mod wireguard;

use nft::{change, goto, update};

const DAEMON: &str = "d1";

/// Two kernels in the same state: Linux in fresh namespaces, and the model.
struct Both {
    dir: tempfile::TempDir,
    linux: LinuxKernel,
    fake: FakeKernel,
}

/// Runs a scenario in a new namespace. Skips it if this process may not create one.
fn both(scenario: impl FnOnce(&Both) + Send) {
    if skip::unless(&[skip::Need::Root, skip::Need::Namespaces]) {
        return;
    }
    let host = Scratch::new().unwrap();
    host.run(|| {
        let dir = tempfile::tempdir().unwrap();
        let both = Both { dir, linux: LinuxKernel::new(), fake: FakeKernel::new() };
        both.run(&[up(&Ns::Host, "lo")]);
        scenario(&both);
        for path in both.scope().namespaces.keys().filter_map(Ns::path) {
            both.linux.execute(&Step::DeleteNetns { path: path.to_owned() }).unwrap();
        }
    })
    .unwrap();
}

impl Both {
    fn ns(&self, name: &str) -> Ns {
        Ns::Path(self.dir.path().join(name))
    }

    /// Creates a namespace.
    fn sandbox(&self, name: &str) -> Ns {
        let path = self.dir.path().join(name);
        self.run(&[Step::CreateNetns { path: path.clone() }]);
        Ns::Path(path)
    }

    fn scope(&self) -> Scope {
        let mut scope = Scope::host();
        for entry in std::fs::read_dir(self.dir.path()).unwrap() {
            scope.namespaces.insert(Ns::Path(entry.unwrap().path()), NamespaceScope::default());
        }
        for wanted in scope.namespaces.values_mut() {
            wanted.elements =
                BTreeSet::from([(Family::Inet, "t".to_owned()), (Family::Netdev, "t".to_owned())]);
            wanted.sysctls =
                BTreeSet::from(["net/ipv4/ip_forward".to_owned(), "net/ipv4/conf/lo/route_localnet".into()]);
        }
        scope.namespaces.entry(Ns::Host).or_default().esp = Some(esp::OURS);
        scope.netns_dir = Some(self.dir.path().into());
        scope
    }

    /// Executes each step twice on both, to check that it is idempotent, and compares the results.
    fn run(&self, steps: &[Step]) {
        for step in steps {
            for _ in 0..2 {
                self.linux.execute(step).unwrap();
                self.fake.execute(step).unwrap();
            }
        }
        self.compare();
    }

    fn compare(&self) {
        let scope = self.scope();
        let (linux, fake) = (self.linux.observe(&scope).unwrap(), self.fake.observe(&scope).unwrap());
        assert_same(&normal(linux, &fake), &normal(fake.clone(), &fake));
    }

    fn seen(&self) -> Observed {
        self.linux.observe(&self.scope()).unwrap()
    }

    /// Checks that both refuse a step, and returns Linux's error.
    fn refused(&self, step: &Step) -> KernelError {
        assert!(self.fake.execute(step).is_err(), "the model does {step}");
        self.linux.execute(step).unwrap_err()
    }
}

fn assert_same(linux: &Observed, fake: &Observed) {
    assert!(linux == fake, "Linux has\n{linux:#?}\nthe model has\n{fake:#?}");
}

/// Removes everything that the kernel chooses by itself, and that the model does not know.
fn normal(mut seen: Observed, fake: &Observed) -> Observed {
    for (place, ns) in &mut seen.namespaces {
        for link in ns.links.values_mut() {
            link.index = 0;
            if let LinkKind::SubInterface(_, parent) = &mut link.kind {
                *parent = 0;
            }
        }
        for table in ns.tables.values_mut() {
            table.base_chains.clear();
        }
        ns.foreign_rules.clear();
        // The model has no sysctls at first.
        ns.sysctls.retain(|key, _| fake.ns(place).is_some_and(|f| f.sysctls.contains_key(key)));
    }
    seen
}

fn up(ns: &Ns, link: &str) -> Step {
    Step::SetUp { ns: ns.clone(), link: link.into(), up: true }
}

fn mac(n: u8) -> Mac {
    Mac([2, 0x42, 10, 0, 0, n])
}

fn veth(a: &Ns, name_a: &str, b: &Ns, name_b: &str, n: u8) -> Step {
    let end = |ns: &Ns, name: &str, n| VethEnd {
        ns: ns.clone(),
        name: name.into(),
        mac: Some(mac(n)),
        alias: Some(alias(DAEMON, "task1")),
    };
    Step::CreateVeth { a: end(a, name_a, n), b: end(b, name_b, n + 1), mtu: 1450 }
}

fn bridge(ns: &Ns, name: &str, n: u8) -> Step {
    let alias = Some(alias(DAEMON, "net1"));
    Step::CreateBridge { ns: ns.clone(), name: name.into(), mac: Some(mac(n)), mtu: 1450, alias }
}

fn vxlan(ns: &Ns, name: &str, vni: u32, local: &str) -> Step {
    Step::CreateVxlan {
        ns: ns.clone(),
        name: name.into(),
        socket: Ns::Host,
        vxlan: Vxlan {
            vni: Vni(vni),
            port: 4789,
            local: local.parse().unwrap(),
            proxy: true,
            checksums: true,
        },
        mac: Some(mac(99)),
        mtu: 1450,
        alias: Some(alias(DAEMON, "net1")),
    }
}

fn addr(ns: &Ns, link: &str, text: &str) -> Step {
    Step::AddAddr { ns: ns.clone(), link: link.into(), addr: text.parse().unwrap() }
}

fn text(command: &str, args: &[&str]) -> String {
    let out = Command::new(command).args(args).output().unwrap();
    assert!(out.status.success(), "{command} {args:?}: {}", String::from_utf8_lossy(&out.stderr));
    String::from_utf8(out.stdout).unwrap()
}

#[test]
fn a_sandbox_is_wired() {
    both(|k| {
        let (net, task) = (k.sandbox("net"), k.sandbox("task"));
        k.run(&[
            bridge(&net, "br0", 1),
            up(&net, "br0"),
            addr(&net, "br0", "10.0.0.1/24"),
            addr(&net, "br0", "fd00:1::1/64"),
            veth(&task, "eth0", &net, "rnv1", 10),
            Step::SetMaster { ns: net.clone(), link: "rnv1".into(), master: Some("br0".into()) },
            Step::SetPort {
                ns: net.clone(),
                link: "rnv1".into(),
                flags: PortFlags { isolated: true, hairpin: true, learning: false, ..PortFlags::default() },
            },
            up(&net, "rnv1"),
            addr(&task, "eth0", "10.0.0.5/24"),
            addr(&task, "eth0", "fd00:1::5/64"),
            up(&task, "eth0"),
            Step::SetMtu { ns: task.clone(), link: "eth0".into(), mtu: 1400 },
            Step::SetMac { ns: task.clone(), link: "eth0".into(), mac: mac(50) },
            Step::SetAlias { ns: task.clone(), link: "eth0".into(), alias: alias(DAEMON, "task2") },
        ]);
        let seen = k.seen();
        let interface = seen.link(&task, "eth0").unwrap();
        assert_eq!((interface.mtu, interface.mac, interface.up), (1400, Some(mac(50)), true));
        assert_eq!(interface.owned_by(DAEMON), Some("task2"));
        assert_eq!(interface.owned_by("d"), None);
        assert_eq!(seen.link(&net, "rnv1").unwrap().master.as_deref(), Some("br0"));
        // Check with a packet that the two ends are connected.
        netns::in_ns(&task, || text("ping", &["-c1", "-W9", "10.0.0.1"])).unwrap();
        netns::in_ns(&task, || text("ping", &["-c1", "-W9", "fd00:1::1"])).unwrap();
        k.run(&[
            Step::DelAddr { ns: task.clone(), link: "eth0".into(), addr: "fd00:1::5/64".parse().unwrap() },
            Step::SetMaster { ns: net.clone(), link: "rnv1".into(), master: None },
            Step::DeleteLink { ns: net.clone(), link: "rnv1".into() },
        ]);
        assert!(k.seen().link(&task, "eth0").is_none(), "the peer goes too");
        k.run(&[Step::DelAddr { ns: task, link: "eth0".into(), addr: "10.0.0.5/24".parse().unwrap() }]);
    });
}

#[test]
fn links_can_be_looked_at_alone() {
    both(|k| {
        k.run(&[
            bridge(&Ns::Host, "br0", 1),
            up(&Ns::Host, "br0"),
            addr(&Ns::Host, "br0", "10.0.0.1/24"),
            addr(&Ns::Host, "br0", "fd00:1::1/64"),
            bridge(&Ns::Host, "br1", 2),
            addr(&Ns::Host, "br1", "10.0.1.1/24"),
            veth(&Ns::Host, "port0", &Ns::Host, "port1", 10),
            Step::SetMaster { ns: Ns::Host, link: "port0".into(), master: Some("br0".into()) },
        ]);
        let scope = Scope::links(["br0", "port0", "none", "a-name-that-is-too-long"].map(String::from));
        let (linux, fake) = (k.linux.observe(&scope).unwrap(), k.fake.observe(&scope).unwrap());
        assert_same(&normal(linux, &fake), &normal(fake.clone(), &fake));
        let host = fake.ns(&Ns::Host).unwrap();
        assert_eq!(host.links.keys().collect::<Vec<_>>(), ["br0", "port0"]);
        assert_eq!(host.links["br0"].addrs.len(), 2);
    });
}

#[test]
fn a_link_moves_and_comes_back() {
    both(|k| {
        let task = k.sandbox("task");
        let to_eth0 = |link: &str, alias: Option<String>| Step::MoveLink {
            from: Ns::Host,
            link: link.into(),
            to: task.clone(),
            name: "eth0".into(),
            alias,
        };
        k.run(&[
            veth(&Ns::Host, "dev0", &Ns::Host, "dev1", 10),
            up(&Ns::Host, "dev0"),
            addr(&Ns::Host, "dev0", "10.3.0.1/24"),
            to_eth0("dev0", Some(alias(DAEMON, "given/dev0"))),
            addr(&task, "eth0", "10.3.0.5/24"),
            up(&task, "eth0"),
        ]);
        assert!(k.refused(&to_eth0("dev1", None)).to_string().contains("eth0"), "the name is taken");
        k.refused(&to_eth0("none", None));
        let back = Step::MoveLink {
            from: task.clone(),
            link: "eth0".into(),
            to: Ns::Host,
            name: "dev0".into(),
            alias: None,
        };
        k.run(&[back]);
        assert!(k.seen().link(&Ns::Host, "dev0").unwrap().addrs.is_empty());
    });
}

#[test]
fn names_that_both_ends_have_do_not_collide() {
    both(|k| {
        let task = k.sandbox("task");
        k.run(&[veth(&Ns::Host, "eth0", &task, "eth0", 10), veth(&task, "eth1", &Ns::Host, "rn1", 20)]);
        k.run(&[vxlan(&task, "vx0", 77, "127.0.0.1"), vxlan(&Ns::Host, "vx0", 78, "127.0.0.1")]);
    });
}

#[test]
fn creating_something_else_under_a_name_is_refused() {
    both(|k| {
        k.run(&[bridge(&Ns::Host, "x", 1), vxlan(&Ns::Host, "vx0", 5, "127.0.0.1")]);
        let other = vxlan(&Ns::Host, "x", 9, "127.0.0.1");
        let e = k.refused(&other);
        assert!(matches!(e.cause, Cause::Differs { .. }), "{e}");
        assert!(e.to_string().starts_with("ip link add x address 02:42:0a:00:00:63 mtu 1450"), "{e}");
        assert!(e.to_string().contains("x already exists as Bridge"), "{e}");
        // The error contains the kernel's own message.
        let e = k.refused(&vxlan(&Ns::Host, "vx1", 5, "127.0.0.1"));
        assert!(e.to_string().contains("VNI"), "{e}");
        k.refused(&vxlan(&Ns::Host, "vx0", 6, "127.0.0.1"));
        k.refused(&up(&Ns::Host, "nothing"));
        k.refused(&Step::SetMaster { ns: Ns::Host, link: "vx0".into(), master: Some("nothing".into()) });
    });
}

#[test]
fn sysctls_are_those_of_the_namespace() {
    both(|k| {
        let task = k.sandbox("task");
        let set = |ns: &Ns, key: &str, value: &str| Step::SetSysctl {
            ns: ns.clone(),
            key: key.into(),
            value: value.into(),
        };
        k.run(&[
            set(&task, "net/ipv4/ip_forward", "1"),
            set(&task, "net/ipv4/conf/lo/route_localnet", "1"),
            set(&Ns::Host, "net/ipv4/ip_forward", "0"),
        ]);
        let seen = k.seen();
        assert_eq!(seen.ns(&task).unwrap().sysctls["net/ipv4/ip_forward"], "1");
        assert_eq!(seen.ns(&Ns::Host).unwrap().sysctls["net/ipv4/ip_forward"], "0");
        let bad = k.linux.execute(&set(&task, "../../etc/passwd", "x")).unwrap_err();
        assert!(matches!(bad.cause, Cause::Invalid(_)));
        assert!(
            k.linux
                .execute(&set(&task, "net/ipv4/nothing", "1"))
                .unwrap_err()
                .to_string()
                .contains("nsenter")
        );
    });
}

#[test]
fn a_step_in_a_place_that_is_gone_fails_unless_it_removes() {
    both(|k| {
        let gone = k.ns("gone");
        k.refused(&bridge(&gone, "br0", 1));
        k.refused(&veth(&Ns::Host, "rn1", &gone, "eth0", 1));
        k.run(&[
            Step::DeleteLink { ns: gone.clone(), link: "x".into() },
            Step::DeleteTable { ns: gone.clone(), family: Family::Inet, table: "t".into() },
            Step::DeleteLink { ns: Ns::Host, link: "x".into() },
            Step::DeleteTable { ns: Ns::Host, family: Family::Inet, table: "t".into() },
            Step::DelRoute { ns: Ns::Host, route: Route::on_link("10.0.0.0/8".parse().unwrap(), "x") },
            Step::DelRule { ns: Ns::Host, rule: Rule::lookup(IpFamily::V4, 5, 5) },
        ]);
        let long = k.linux.execute(&bridge(&Ns::Host, "a-name-that-is-too-long", 1)).unwrap_err();
        assert!(matches!(long.cause, Cause::Invalid(_)));
    });
}

#[test]
fn a_veth_whose_other_end_is_gone_is_not_taken_for_done() {
    both(|k| {
        let task = k.sandbox("task");
        k.run(&[bridge(&task, "eth0", 3)]);
        k.refused(&veth(&Ns::Host, "rn1", &task, "eth0", 1));
        assert!(k.seen().link(&Ns::Host, "rn1").is_none());
    });
}

#[tokio::test]
async fn changes_of_the_firewall_are_told_but_for_elements() {
    if skip::unless(&[skip::Need::Root, skip::Need::Namespaces]) {
        return;
    }
    let host = Scratch::new().unwrap();
    let mut events = super::events::Events::of_firewall(&host.ns()).unwrap();
    let kernel = LinuxKernel::new();
    let sets = "table inet t { set s { type inet_service; }; chain c { accept; }; }";
    for (script, told) in [
        (sets, true),
        ("add element inet t s { 80 }", false),
        ("delete element inet t s { 80 }", false),
        ("flush chain inet t c", true),
        ("flush ruleset", true),
    ] {
        kernel.execute(&Step::RunNft { ns: host.ns(), script: format!("{script}\n") }).unwrap();
        // The kernel sends the event before the script ends.
        let heard = tokio::time::timeout(std::time::Duration::from_millis(50), events.changed()).await;
        assert_eq!(heard.is_ok(), told, "{script}");
    }
}

#[test]
fn who_accepts_router_advertisements_does_so_in_spite_of_forwarding() {
    both(|k| {
        let key = |interface: &str| format!("net/ipv6/conf/{interface}/accept_ra");
        let set = |interface, value: &str| Step::SetSysctl {
            ns: Ns::Host,
            key: key(interface),
            value: value.into(),
        };
        k.run(&[
            veth(&Ns::Host, "yes", &Ns::Host, "no", 1),
            set("yes", "1"),
            set("no", "0"),
            set("default", "1"),
            Step::KeepRouterAdvertisements { ns: Ns::Host },
        ]);
        let value = |interface| std::fs::read_to_string(Path::new("/proc/sys").join(key(interface))).unwrap();
        assert_eq!(["yes", "no", "default"].map(value), ["2\n", "0\n", "2\n"]);
    });
}

#[test]
fn steps_print_as_the_commands_they_stand_for() {
    let task = Ns::Path(Path::new("/run/rn/netns/t1").into());
    let line = |step: Step| step.to_string();
    assert_eq!(
        line(veth(&task, "eth0", &Ns::Host, "rn1", 1)),
        "ip -n /run/rn/netns/t1 link add eth0 address 02:42:0a:00:00:01 mtu 1450 type veth \
         peer name rn1 address 02:42:0a:00:00:02 mtu 1450 netns host"
    );
    assert_eq!(
        line(update(vec![change("vips", vec![goto("10.0.0.9", "one")], vec![goto("10.0.0.8", "two")])])),
        "nft 'delete element inet t vips { 10.0.0.9 : goto one }; add element inet t vips { 10.0.0.8 : goto two }'"
    );
    let route = Route {
        table: 100,
        onlink: true,
        via: Some("169.254.1.1".parse().unwrap()),
        ..Route::on_link("0.0.0.0/0".parse().unwrap(), "rn-ingress")
    };
    assert_eq!(
        line(Step::AddRoute { ns: Ns::Host, route }),
        "ip route replace 0.0.0.0/0 via 169.254.1.1 dev rn-ingress table 100 onlink"
    );
    assert_eq!(
        line(Step::SetSysctl { ns: task, key: "net/ipv4/ip_forward".into(), value: "1".into() }),
        "nsenter --net=/run/rn/netns/t1 sysctl -w net/ipv4/ip_forward=\"1\""
    );
}
