//! Two nodes and a client in separate namespaces, which exchange real packets.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::{
    collections::BTreeSet,
    io::{self, Read, Write},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use ebpf::sockets::{BpfPaths, Sockets};
use gossip::EndpointState;
use kernel::{LinuxKernel, Ns, netns::in_ns};
use proto::model::TaskId;
use skip::group::Group;

use super::{state::Depth, state::State, *};
use crate::{
    desired::{DnsPorts, Member, Underlay},
    fixture::{World, id},
};

mod bridges;
mod encrypted;
mod firewalls;
mod lans;
mod leaving;
mod reach;
mod repair;
mod ways;

/// How virtual IPs are translated. Both methods must pass the same tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Tables,
    Sockets,
}

/// Time limit for connections that only need the kernel. Tests for dropped packets take this long.
const WAIT: Duration = Duration::from_secs(2);
/// Time limit for answers, because the server's thread may have to wait for the CPU.
const ANSWER: Duration = Duration::from_secs(20);

fn sh(line: &str) {
    let done = Command::new("sh").args(["-ec", line]).output().unwrap();
    assert!(done.status.success(), "{line}: {}", String::from_utf8_lossy(&done.stderr));
}

fn root() -> bool {
    !skip::unless(&[skip::Need::Root, skip::Need::Namespaces])
}

/// Without eBPF programs, so that it suits a fake kernel.
pub(super) fn plain_config(dir: &Path) -> Config {
    let local = World::new().local;
    Config {
        names: local.names,
        state_dir: dir.join("network"),
        netns_dir: dir.join("netns"),
        gateway: None,
        firewall_compat: false,
        bridge_settings: local.bridge_settings,
        pools: Vec::new(),
        vxlan_members_only: false,
        fast_path: None,
        connection_counter: None,
        networks: BTreeMap::new(),
        translator: Translator::Tables(None),
    }
}

/// A machine: a namespace on the test's segment.
struct Host {
    name: String,
    world: World,
    state: Option<State>,
    /// The cgroup of this process, so that its sockets are translated like those of tasks.
    group: Option<Arc<Group>>,
    dir: tempfile::TempDir,
}

struct Lan {
    prefix: String,
}

impl Lan {
    fn new(test: &str, hosts: &[&str]) -> Self {
        let prefix = format!("plan-{test}-{}", std::process::id());
        sh(&format!(
            "ip netns add {prefix}-lan; ip -n {prefix}-lan link add lan type bridge; ip -n {prefix}-lan link set lan up"
        ));
        for (n, host) in hosts.iter().enumerate() {
            let (ns, n) = (format!("{prefix}-{host}"), n + 1);
            sh(&format!(
                "ip netns add {ns}; ip -n {ns} link set lo up
                 nsenter --net=/run/netns/{ns} sysctl -qw net.ipv6.conf.default.accept_dad=0
                 ip -n {ns} link add eth0 type veth peer name p{n} netns {prefix}-lan
                 ip -n {prefix}-lan link set p{n} master lan up
                 ip -n {ns} addr add 10.77.0.{n}/24 dev eth0; ip -n {ns} addr add fd77::{n}/64 dev eth0 nodad
                 ip -n {ns} link set eth0 up"
            ));
        }
        Self { prefix }
    }

    fn ns(&self, host: &str) -> Ns {
        Ns::Path(format!("/run/netns/{}-{host}", self.prefix).into())
    }

    /// Makes `host` send its packets for 127.0.0.1 to the first host.
    fn send_loopback_to_first(&self, host: &str) {
        let line = "sysctl -qw net.ipv4.conf.all.route_localnet=1
                    ip addr del 127.0.0.1/8 dev lo; ip route add 127.0.0.1 via 10.77.0.1";
        in_ns(&self.ns(host), || sh(line)).unwrap();
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        // Keeps the namespaces for inspection after a failure.
        if let Some(seconds) = std::env::var("RN_TEST_HOLD").ok().and_then(|s| s.parse().ok()) {
            thread::sleep(Duration::from_secs(seconds));
        }
        let list = Command::new("ip").args(["netns", "list"]).output().unwrap();
        for line in String::from_utf8_lossy(&list.stdout).lines() {
            let name = line.split_whitespace().next().unwrap_or_default();
            if name.starts_with(&self.prefix) {
                _ = Command::new("ip").args(["netns", "del", name]).status();
            }
        }
    }
}

impl Host {
    fn new(lan: &Lan, name: &str, world: World) -> Self {
        Self::with(lan, name, world, Way::Tables)
    }

    fn with(lan: &Lan, name: &str, world: World, way: Way) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let name = format!("{}-{name}", lan.prefix);
        let mut host = Self { name, world, state: None, group: None, dir };
        host.start(way);
        host
    }

    /// Where eBPF programs are attached and pinned.
    fn bpf_paths(&self) -> Option<BpfPaths> {
        let group = self.group.as_ref()?.path().to_owned();
        Some(BpfPaths { group, pins: self.dir.path().join("bpf") })
    }

    /// Starts a reconciler, and replaces the previous one if there is one.
    fn start(&mut self, way: Way) {
        let host = self;
        let translator = match way {
            Way::Tables => Translator::Tables(host.bpf_paths()),
            Way::Sockets => {
                host.group = Some(Group::enter().unwrap());
                Translator::Sockets(Arc::new(Sockets::open(host.bpf_paths().unwrap()).unwrap()))
            }
        };
        let config = Config {
            names: host.world.local.names.clone(),
            state_dir: host.dir.path().join("network"),
            netns_dir: host.netns_dir(),
            gateway: None,
            firewall_compat: true,
            bridge_settings: host.world.local.bridge_settings.clone(),
            pools: Vec::new(),
            vxlan_members_only: true,
            fast_path: load_fast_path().ok(),
            connection_counter: None,
            networks: host.world.local.networks.clone(),
            translator,
        };
        host.state = host.within(|_| Some(State::new(config, Arc::new(LinuxKernel::new()))));
        let underlay =
            Underlay { addr: host.underlay(), local: host.underlay(), ..host.world.member.underlay.clone() };
        let member = Member { underlay, ..host.world.member.clone() };
        host.within(|host| {
            let state = host.state.as_mut().unwrap();
            state.enter(member, &[]).unwrap();
            for sandbox in host.world.local.sandboxes.values() {
                let request = SandboxRequest {
                    workload: Arc::clone(&sandbox.workload),
                    networks: sandbox.networks.clone(),
                    guest: None,
                };
                state.admit(request).unwrap();
            }
        });
    }

    fn underlay(&self) -> IpAddr {
        self.world.view.nodes[&self.world.member.me].vtep
    }

    fn netns_dir(&self) -> PathBuf {
        self.dir.path().join("netns")
    }

    fn task_ns(&self, task: &str) -> Ns {
        Ns::Path(self.netns_dir().join(task))
    }

    /// Runs `work` in a thread inside the machine's namespace.
    fn within<T: Send>(&mut self, work: impl FnOnce(&mut Self) -> T + Send) -> T {
        let ns = Ns::Path(format!("/run/netns/{}", self.name).into());
        in_ns(&ns, || work(self)).unwrap()
    }

    fn pass(&mut self, depth: Depth) {
        let (assigned, view) = (Arc::new(self.world.assigned.clone()), Arc::new(self.world.view.clone()));
        let (status, end) = self.within(|host| {
            let state = host.state.as_mut().unwrap();
            let end = state.pass(&assigned, &view, depth).wireguard;
            (state.status(), end)
        });
        // Publish the WireGuard key, as gossip does.
        let me = self.world.view.nodes.get_mut(&self.world.member.me).unwrap();
        Arc::make_mut(me).wireguard = end;
        assert_eq!((&status.failed, &status.port_conflicts), (&vec![], &vec![]), "{}", self.name);
    }

    fn sh(&mut self, line: &str) {
        self.within(|_| sh(line));
    }

    fn has_nothing_to_do(&mut self) {
        let plan = self.within(|host| host.state.as_ref().unwrap().dry_run());
        assert!(plan.is_empty(), "{}", plan.steps().map(|s| format!("{s}\n")).collect::<String>());
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.bpf_paths().iter().for_each(|paths| _ = paths.clear());
        let dir = self.netns_dir();
        for file in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            _ = Command::new("umount").arg("-l").arg(file.path()).status();
        }
    }
}

/// Answers each TCP connection and UDP datagram to the port with `name peer`.
fn serve(ns: &Ns, name: &str, port: u16) {
    let (tcp, udp) =
        in_ns(ns, || (TcpListener::bind(("::", port)).unwrap(), UdpSocket::bind(("::", port)).unwrap()))
            .unwrap();
    let answer = |name: &str, peer: SocketAddr| format!("{name} {}", peer.ip().to_canonical());
    let own = name.to_owned();
    thread::spawn(move || {
        for mut stream in tcp.incoming().flatten() {
            // Some clients send nothing for a while. They must not block the others.
            let own = own.clone();
            thread::spawn(move || {
                let peer = stream.peer_addr().unwrap();
                let mut line = [0u8; 4];
                if stream.read_exact(&mut line).is_ok() {
                    let body = if &line == b"big\n" { "x".repeat(3_000_000) } else { String::new() };
                    _ = stream.write_all((answer(&own, peer) + &body).as_bytes());
                }
            });
        }
    });
    let own = name.to_owned();
    thread::spawn(move || {
        let mut buffer = [0u8; 2048];
        while let Ok((_, peer)) = udp.recv_from(&mut buffer) {
            _ = udp.send_to(answer(&own, peer).as_bytes(), peer);
        }
    });
}

/// Asks the server at the other end for its name.
fn who(mut stream: TcpStream) -> io::Result<String> {
    stream.set_read_timeout(Some(ANSWER))?;
    stream.write_all(b"who\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}

fn tcp(ns: &Ns, to: &str) -> io::Result<String> {
    let to: SocketAddr = to.parse().unwrap();
    in_ns(ns, || who(TcpStream::connect_timeout(&to, WAIT)?))?
}

fn udp(ns: &Ns, to: &str) -> io::Result<String> {
    let to: SocketAddr = to.parse().unwrap();
    in_ns(ns, || {
        let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = UdpSocket::bind(any)?;
        socket.set_read_timeout(Some(ANSWER))?;
        socket.connect(to)?;
        socket.send(b"who")?;
        let mut buffer = [0u8; 200];
        let n = socket.recv(&mut buffer)?;
        Ok(String::from_utf8_lossy(&buffer[..n]).into_owned())
    })?
}

/// Asks until both `web1` and `web2` have answered, and checks the client's address each time.
fn both(what: &str, peer: &str, ask: impl Fn() -> io::Result<String>) {
    let mut seen = BTreeSet::new();
    for _ in 0..40 {
        let answer = ask().unwrap_or_else(|e| panic!("{what}: {e}"));
        let (name, from) = answer.split_once(' ').unwrap();
        assert_eq!(from, peer, "{what}, answered by {name}");
        seen.insert(name.to_owned());
        if seen.len() == 2 {
            println!("{what:<42} task saw {peer}");
            return;
        }
    }
    panic!("{what}: only {seen:?} answered");
}

fn world(node: &str) -> World {
    let mut w = World::seen_by(node);
    w.service("web", &["10.0.1.2", "fd00:2::2"], 8080, &[]);
    w.service("idle", &["10.0.1.3", "fd00:2::3"], 8081, &[]);
    w.service("cli", &[], 0, &[]);
    w.task("web", 1, "a", 11, EndpointState::Ready);
    w.task("web", 2, "b", 12, EndpointState::Ready);
    w.task("cli", 1, "a", 13, EndpointState::Ready);
    w
}

fn cluster(test: &str) -> (Host, Host, Lan) {
    cluster_with(test, Way::Tables)
}

fn cluster_with(test: &str, way: Way) -> (Host, Host, Lan) {
    cluster_of(test, way, world)
}

fn cluster_of(test: &str, way: Way, world: impl Fn(&str) -> World) -> (Host, Host, Lan) {
    let lan = Lan::new(&format!("{test}{}", way as u8), &["a", "b", "c", "client"]);
    let (mut a, mut b) = (Host::with(&lan, "a", world("a"), way), Host::with(&lan, "b", world("b"), way));
    a.pass(Depth::Changes);
    b.pass(Depth::Changes);
    serve(&a.task_ns("web1"), "web1", 80);
    serve(&b.task_ns("web2"), "web2", 80);
    (a, b, lan)
}

#[test]
fn the_mesh_keeps_the_clients_address() {
    if !root() {
        return;
    }
    let (a, _b, lan) = cluster("mesh");
    let client = lan.ns("client");
    for (to, own) in [
        ("10.77.0.1:8080", "10.77.0.4"),
        ("10.77.0.2:8080", "10.77.0.4"),
        ("[fd77::1]:8080", "fd77::4"),
        ("[fd77::2]:8080", "fd77::4"),
    ] {
        both(&format!("tcp outside client -> {to}"), own, || tcp(&client, to));
        both(&format!("udp outside client -> {to}"), own, || udp(&client, to));
    }
    let (node, task) = (lan.ns("a"), a.task_ns("cli1"));
    both("tcp the node itself -> its address", "10.77.0.1", || tcp(&node, "10.77.0.1:8080"));
    both("tcp the node itself -> its address, v6", "fd77::1", || tcp(&node, "[fd77::1]:8080"));
    both("udp the node itself -> its address", "10.77.0.1", || udp(&node, "10.77.0.1:8080"));
    both("tcp the node itself -> 127.0.0.1", "10.0.0.1", || tcp(&node, "127.0.0.1:8080"));
    both("udp the node itself -> 127.0.0.1", "10.0.0.1", || udp(&node, "127.0.0.1:8080"));
    both("tcp a task here -> its node", "10.0.0.1", || tcp(&task, "10.77.0.1:8080"));
    both("tcp a task here -> its node, v6", "fd00:1::1", || tcp(&task, "[fd77::1]:8080"));
    // If the connection is led back to its own node, its source is the ingress address of the node that was asked.
    // Otherwise, it is the client's own.
    let answers = |ns: &Ns| (0..40).map(|_| tcp(ns, "10.77.0.2:8080").unwrap()).collect::<BTreeSet<_>>();
    let expected = BTreeSet::from(["web1 10.0.0.2".to_owned(), "web2 10.77.0.1".to_owned()]);
    assert_eq!(answers(&task), expected, "a task here -> the other node");
    assert_eq!(answers(&node), expected, "the node itself -> the other node");

    // Connections are refused immediately, without a timeout.
    for (what, refused) in [
        ("::1", tcp(&node, "[::1]:8080")),
        ("no backend, tcp", tcp(&client, "10.77.0.1:8081")),
        ("no backend, tcp, v6", tcp(&client, "[fd77::2]:8081")),
        ("no backend, udp", udp(&client, "10.77.0.1:8081")),
    ] {
        assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::ConnectionRefused, "{what}");
    }

    let body = in_ns(&client, || {
        let mut stream = TcpStream::connect("10.77.0.1:8080").unwrap();
        stream.set_read_timeout(Some(ANSWER)).unwrap();
        stream.write_all(b"big\n").unwrap();
        let mut body = Vec::new();
        stream.read_to_end(&mut body).unwrap();
        body
    });
    assert!(body.unwrap().len() > 3_000_000, "a large reply");

    lan.send_loopback_to_first("client");
    assert!(tcp(&client, "127.0.0.1:8080").is_err(), "the node's 127.0.0.1 is not for others");
}

#[test]
fn tasks_reach_services_the_world_and_their_resolver_but_not_each_other() {
    ways::each(tasks_reach_services);
}

fn tasks_reach_services(way: Way) {
    let (mut a, _b, lan) = cluster_with("task", way);
    let task = a.task_ns("cli1");
    both("tcp virtual address", "10.0.1.13", || tcp(&task, "10.0.1.2:80"));
    both("udp virtual address", "10.0.1.13", || udp(&task, "10.0.1.2:80"));
    both("tcp virtual address, v6", "fd00:2::d", || tcp(&task, "[fd00:2::2]:80"));
    assert_eq!(tcp(&task, "10.0.1.12:80").unwrap(), "web2 10.0.1.13", "a task by its own address");
    assert_eq!(tcp(&task, "[fd00:2::c]:80").unwrap(), "web2 fd00:2::d");
    let itself = a.task_ns("web1");
    both("tcp a service's own task", "10.0.1.11", || tcp(&itself, "10.0.1.2:80"));

    // Connections are refused immediately, without a timeout.
    for to in ["10.0.1.3:80", "[fd00:2::3]:80"] {
        assert_eq!(tcp(&task, to).unwrap_err().kind(), io::ErrorKind::ConnectionRefused, "no backend");
    }
    // The send call itself fails, before a packet has left.
    let refused = match way {
        Way::Tables => io::ErrorKind::PermissionDenied,
        Way::Sockets => io::ErrorKind::ConnectionRefused,
    };
    assert_eq!(udp(&task, "10.0.1.3:80").unwrap_err().kind(), refused, "no backend");

    serve(&lan.ns("client"), "world", 90);
    assert_eq!(tcp(&task, "10.77.0.4:90").unwrap(), "world 10.77.0.1", "masqueraded");
    assert_eq!(tcp(&task, "[fd77::4]:90").unwrap(), "world fd77::1", "masqueraded");

    let web1: WorkloadId = id("web1");
    let sandbox = a.state.as_ref().unwrap().info(&web1).unwrap();
    for addr in sandbox.gateway_addrs {
        let to = SocketAddr::new(addr, 80).to_string();
        assert!(tcp(&task, &to).is_err(), "a task's gateway address is not for other tasks");
    }

    let cli1: WorkloadId = id("cli1");
    let resolver = in_ns(&task, || UdpSocket::bind("127.0.0.11:0").unwrap()).unwrap();
    let port = resolver.local_addr().unwrap().port();
    thread::spawn(move || {
        let mut buffer = [0u8; 100];
        while let Ok((_, peer)) = resolver.recv_from(&mut buffer) {
            _ = resolver.send_to(b"answer", peer);
        }
    });
    a.state.as_mut().unwrap().set_dns(&cli1, DnsPorts { udp: port, tcp: port });
    a.pass(Depth::Changes);
    assert_eq!(udp(&task, "127.0.0.11:53").unwrap(), "answer");
}
