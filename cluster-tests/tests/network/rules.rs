//! What rn says about the rules of a border, and their limits. `borders` judges the packets.

use std::{
    fs::{self, File},
    io::ErrorKind,
    net::{SocketAddr, TcpListener, TcpStream, UdpSocket},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster, Host,
    bench::{running::Running, task::Task},
    borders::{outside, upstream::Upstream},
    image::IMAGE,
    lan, probe,
    site::Site,
    wait,
};
use nix::{
    mount::{MntFlags, umount2},
    sched::{CloneFlags, setns},
    sys::signal::{Signal, kill},
    unistd::Pid,
};

/// A swarm with an overlay `app`, and servers outside at the ports 443 and 8000.
struct Scene {
    _servers: [Running; 2],
    upstream: Upstream,
    cluster: Cluster,
}

impl Scene {
    fn new(hosts: usize) -> Result<Self> {
        let mut cluster = Cluster::at(Site::default(), hosts, Host::new)?;
        outside::set_up(&cluster)?;
        let upstream = Upstream::start(&mut cluster)?;
        cluster.hosts.iter_mut().try_for_each(Host::start)?;
        cluster.form(1)?;
        cluster.import()?;
        let serve = |port| Running::web(&cluster.client.path(), (outside::address(10, true), port).into());
        let scene = Self { _servers: [serve(443)?, serve(8000)?], upstream, cluster };
        scene.rnctl("network create -d overlay --attachable app")?;
        Ok(scene)
    }

    fn rnctl(&self, line: &str) -> Result<String> {
        self.cluster.manager().rnctl(&words(line))
    }

    fn change(&self, line: &str) -> Result<()> {
        self.rnctl(line)?;
        self.rnctl("wait --converged --timeout 120s").map(drop)
    }

    fn create(&self, flags: &str) -> Result<()> {
        self.cluster.service(&words(&format!("--network app --name {flags}")))?;
        self.rnctl("wait --converged --timeout 120s").map(drop)
    }

    fn get(&self, service: &str, target: &str) -> Result<String> {
        self.rnctl(&format!("service exec {service} rn-testd get {target}"))
    }

    /// Waits until the command prints all of these, whatever its exit code and the width of its columns.
    fn shows(&self, line: &str, expected: &[&str]) -> Result<String> {
        wait::until(line, wait::SHORT, || {
            let output = self.cluster.manager().try_rnctl(&words(line))?;
            let text = String::from_utf8([output.stdout, output.stderr].concat())?;
            let squeezed = words(&text).join(" ");
            for part in expected {
                ensure!(squeezed.contains(part), "no {part:?} in:\n{text}");
            }
            Ok(text)
        })
    }
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

#[test]
fn audit_counts_what_enforcement_then_refuses() -> Result<()> {
    let scene = Scene::new(2)?;
    scene.create("web --constraint node.role==worker --policy audit --allow-to one.example:443")?;
    scene.create("db --policy audit --isolate --publish published=8080,target=80,from=192.0.2.0/24")?;
    let published = scene.cluster.hosts[1].first_at(8080);
    let client = scene.cluster.client_addr(published.ip());
    let calls = || {
        let from_outside = probe::get_from(&scene.cluster.client.path(), published, "/");
        [scene.get("web", "wild.example:8000"), scene.get("web", "db:80"), from_outside]
            .map(|call| call.is_ok())
    };
    scene.get("web", "one.example:443")?;
    ensure!(calls() == [true; 3]);
    scene.shows(
        "flows",
        &[
            "web one.example 443/tcp allowed 1",
            "web wild.example 8000/tcp audited 1",
            "web db 80/tcp audited 1",
            &format!("{client} db 8080/tcp audited 1"),
            "rnctl service update --allow-to-add wild.example:8000 web",
        ],
    )?;
    scene.shows("doctor", &["refused-by-rule", "only audited"])?;
    scene.shows("policy suggest web", &[r#"rn.allow-to: "one.example:443,wild.example:8000""#])?;
    scene.shows("policy suggest db", &[r#"rn.allow-from: "web:80""#, &format!("would refuse: {client}")])?;
    scene.shows(
        "service update --dry-run --policy enforce web",
        &["refuse its connections to wild.example"],
    )?;
    scene.shows(
        "service update --dry-run --policy enforce db",
        &["from web:80", &format!("client {client}")],
    )?;

    let tasks = scene.rnctl("service ps -q web db")?;
    scene.rnctl("service update -d --policy enforce web")?;
    scene.change("service update -d --policy enforce db")?;
    scene.upstream.take_questions();
    ensure!(calls() == [false; 3]);
    ensure!(scene.upstream.take_questions().is_empty());
    scene.get("web", "one.example:443")?;
    ensure!(scene.get("web", "one.example:8000").is_err());
    scene.shows(
        "flows",
        &[
            "web one.example 8000/tcp refused",
            "web wild.example not-allowed",
            "host2 destination-not-allowed",
            "host2 client-not-allowed",
        ],
    )?;
    scene.shows("trace db one.example:8000", &["✓ connection"])?;
    scene.shows(&format!("trace web {}", scene.cluster.hosts[0].first_at(8080)), &["✗ policy"])?;

    let advice =
        scene.shows("doctor", &["--allow-to-add one.example:8000 web", "--allow-from-add web:80 db"])?;
    for command in advice.lines().filter_map(|line| line.split_once("rnctl service update ")) {
        scene.change(&format!("service update -d {}", command.1))?;
    }
    scene.get("web", "one.example:8000")?;
    scene.get("web", "db:80")?;
    ensure!(scene.rnctl("service ps -q web db")? == tasks);
    Ok(())
}

#[test]
fn name_with_ever_new_addresses_reaches_the_limit_and_spares_other_names() -> Result<()> {
    let scene = Scene::new(1)?;
    scene.create("web --allow-to cdn.example:443 --allow-to one.example:443")?;
    scene.get("web", "one.example:443")?;
    let host = scene.cluster.manager();
    let pid = host.rnctl(&["inspect", "-f", "{{.State.Pid}}", &scene.cluster.container(host, "web")?])?;
    let query = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x03cdn\x07example\0\0\x01\0\x01";
    let answers =
        cluster_tests::lan::enter(format!("/proc/{pid}/ns/net").as_ref(), || -> Result<Vec<_>> {
            let socket = probe::udp_from(0, "127.0.0.11:53".parse()?)?;
            let ask = |_| {
                let mut reply = [0; 512];
                socket.send(query)?;
                let length = socket.recv(&mut reply)?;
                Ok(SocketAddr::from((<[u8; 4]>::try_from(&reply[length - 4..length])?, 443)))
            };
            (0..4200).map(ask).collect()
        })??;
    scene.shows("doctor", &["too-many-addresses", "cdn.example"])?;
    ensure!(scene.get("web", &answers[0].to_string()).is_err());
    for kept in [answers[1000], answers[4199], (outside::address(10, true), 443).into()] {
        scene.get("web", &kept.to_string())?;
    }
    Ok(())
}

#[test]
fn rules_that_cannot_hold_are_refused_by_name() -> Result<()> {
    let scene = Scene::new(1)?;
    scene.rnctl(&format!("run -d --name free {IMAGE} rn-testd"))?;
    for (flags, cause) in [
        ("service create -d --name a --network host --allow-to none", "host"),
        ("service create -d --name a --container-label rn.allow-to=none", "rn.allow-to"),
        ("service create -d --name a --egress-address 192.0.2.80", "192.0.2.80"),
        ("run -d --network host --allow-to none", "host"),
        ("run -d --network container:free --allow-to none", "free"),
        ("run -d --label rn.allow-to=10.0.0.1/8", "10.0.0.0/8"),
    ] {
        let (_, error) = scene.cluster.manager().rnctl_fails(&words(&format!("{flags} {IMAGE}")))?;
        ensure!(error.contains(cause), "{flags}: {error}");
    }
    ensure!(scene.rnctl("service ls -q")?.is_empty());
    ensure!(scene.rnctl("ps -aq")?.lines().count() == 1);
    Ok(())
}

/// A process in a container that may reach the UDP port 515 outside, but not port 514. It outlives the container's own processes, as a
/// task does that a node has lost track of.
struct Sender {
    netns: File,
    socket: UdpSocket,
    forbidden: UdpSocket,
    forbidden_tcp: TcpListener,
    allowed: UdpSocket,
}

impl Sender {
    fn open(scene: &Scene, container: &str) -> Result<Self> {
        let bind = |port| scene.cluster.client.enter(|| UdpSocket::bind((outside::address(10, true), port)));
        let pid = scene.rnctl(&format!("inspect -f {{{{.State.Pid}}}} {container}"))?;
        let netns = format!("/proc/{pid}/ns/net");
        let sender = Self {
            socket: lan::enter(netns.as_ref(), || UdpSocket::bind("0.0.0.0:0"))??,
            netns: File::open(netns)?,
            forbidden: bind(514)??,
            forbidden_tcp: scene
                .cluster
                .client
                .enter(|| TcpListener::bind((outside::address(10, true), 514)))??,
            allowed: bind(515)??,
        };
        sender.forbidden_tcp.set_nonblocking(true)?;
        sender.forbidden.set_nonblocking(true)?;
        sender.allowed.set_nonblocking(true)?;
        sender.wait_until_open()?;
        Ok(sender)
    }

    fn wait_until_open(&self) -> Result<()> {
        while self.allowed.recv(&mut [0; 8]).is_ok() {}
        wait::until("the allowed datagram arrives", wait::LONG, || {
            self.socket.send_to(b"line", self.allowed.local_addr()?)?;
            self.allowed.recv(&mut [0; 8])?;
            Ok(())
        })
    }

    /// Calls the forbidden port without a pause. TCP may take another path than UDP.
    fn leaks_nothing_during(&self, what: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let forbidden = self.forbidden.local_addr()?;
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            let caller = scope.spawn(|| {
                setns(&self.netns, CloneFlags::CLONE_NEWNET)?;
                while !is_over.load(Ordering::Relaxed) {
                    // They are refused, or fail once the interface is gone.
                    let _ = self.socket.send_to(b"line", forbidden);
                    let _ = TcpStream::connect_timeout(&forbidden, Duration::from_millis(1));
                }
                anyhow::Ok(())
            });
            let outcome = work();
            is_over.store(true, Ordering::Relaxed);
            outcome.and(caller.join().unwrap())
        })?;
        ensure!(self.forbidden_tcp.accept().is_err(), "a forbidden connection has arrived during {what}");
        ensure!(self.forbidden.recv(&mut [0; 8]).is_err(), "a forbidden datagram has arrived during {what}");
        Ok(())
    }
}

/// Goes on until `command` has taken the container's interface.
fn sends_nothing_during(scene: &Scene, container: &str, command: &str) -> Result<()> {
    let sender = Sender::open(scene, container)?;
    sender.leaks_nothing_during(command, || {
        scene.rnctl(command)?;
        wait::until(command, wait::LONG, || {
            let sent = sender.socket.send_to(b"line", sender.forbidden.local_addr()?);
            ensure!(sent.is_err_and(|error| error.kind() == ErrorKind::NetworkUnreachable), "it has a route");
            Ok(())
        })
    })
}

#[test]
fn destinations_hold_for_a_task_whose_namespace_has_lost_its_file() -> Result<()> {
    let mut scene = Scene::new(1)?;
    scene.create("web --allow-to any:515/udp")?;
    let sender = Sender::open(&scene, &scene.cluster.container(scene.cluster.manager(), "web")?)?;
    let task = scene.rnctl("service ps -q --no-trunc web")?;
    let host = &mut scene.cluster.hosts[0];
    host.stop(Signal::SIGKILL)?;
    let file = host.exec_root().join("netns").join(task);
    umount2(&file, MntFlags::MNT_DETACH)?;
    fs::remove_file(&file)?;
    sender.leaks_nothing_during("the daemon's start", || {
        host.start()?;
        wait::until("the file is back", wait::LONG, || Ok(fs::metadata(&file)?))?;
        sender.wait_until_open()
    })
}

#[test]
fn destinations_hold_until_the_interface_is_gone() -> Result<()> {
    let scene = Scene::new(1)?;
    let host = scene.cluster.manager();
    let rule = "--allow-to any:515/udp";
    scene.rnctl("network create local")?;
    // A published port puts a task on the mesh's fast path.
    for (name, port) in [("removed", 8081), ("left", 8082)] {
        scene.create(&format!("{name} --publish {port}:80 {rule}"))?;
    }
    for name in ["stopped", "disconnected"] {
        scene.rnctl(&format!("run -d --name {name} --network local {rule} {IMAGE} rn-testd"))?;
    }

    sends_nothing_during(&scene, "stopped", "stop stopped")?;
    sends_nothing_during(&scene, "disconnected", "network disconnect local disconnected")?;
    // Their ports have the same names as before.
    scene.rnctl("start stopped")?;
    scene.rnctl("network connect local disconnected")?;
    for name in ["stopped", "disconnected"] {
        sends_nothing_during(&scene, name, &format!("rm -f {name}"))?;
    }
    sends_nothing_during(&scene, &scene.cluster.container(host, "removed")?, "service rm removed")?;
    sends_nothing_during(&scene, &scene.cluster.container(host, "left")?, "swarm leave --force")?;
    wait::until("the tables are gone", wait::SHORT, || host.ns.shell("! nft list tables | grep rn-egress"))
}

/// The daemon is suspended, so that the flush lasts. Connections that conntrack knows are still translated then.
fn while_flushed<T>(host: &Host, work: impl FnOnce() -> T) -> Result<T> {
    let daemon = Pid::from_raw(host.pid().context("no daemon")?);
    kill(daemon, Signal::SIGSTOP)?;
    let done = host.ns.shell("nft flush ruleset").map(|()| work());
    kill(daemon, Signal::SIGCONT)?;
    done
}

#[test]
fn sender_that_began_during_a_flush_is_masqueraded_after_the_repair() -> Result<()> {
    let scene = Scene::new(1)?;
    scene.create("web")?;
    let host = scene.cluster.manager();
    let to = SocketAddr::new(outside::address(10, true), 514);
    let receiver = scene.cluster.client.enter(|| UdpSocket::bind(to))??;
    receiver.set_read_timeout(Some(wait::SHORT))?;
    let task = Task::of(&scene.cluster, host, "web", "app")?;
    let sender = lan::enter(&task.netns, || probe::udp_from(0, to))??;
    let source = || {
        sender.send(b"line")?;
        anyhow::Ok(receiver.recv_from(&mut [0; 8])?.1.ip())
    };
    ensure!(while_flushed(host, source)?? != host.v4(), "the flush has had no effect");
    wait::until("it has the host's address", wait::SHORT, || {
        let seen = source()?;
        ensure!(seen == host.v4(), "{seen}");
        Ok(())
    })
}

#[test]
fn client_that_is_no_longer_admitted_stays_out_after_a_flush() -> Result<()> {
    let scene = Scene::new(1)?;
    scene.create("web --publish published=8080,target=80,protocol=udp,mode=host")?;
    let host = scene.cluster.manager();
    let open = |addr| scene.cluster.client.enter(|| probe::udp_from(0, addr))?;
    let [refused, admitted] = host.at(8080).map(open);
    let (refused, admitted) = (refused?, admitted?);
    for socket in [&refused, &admitted] {
        wait::until("the port answers", wait::SHORT, || probe::ask(socket))?;
    }
    scene.change("swarm update --publish-from ::/0")?;

    let answers = while_flushed(host, || [&refused, &admitted].map(probe::ask))?;
    ensure!(matches!(answers, [Err(_), Ok(_)]), "{answers:?}");
    Ok(())
}
