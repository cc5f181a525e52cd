//! `make demo`: three hosts, one service, and every node answers. It runs the commands that a user would type and shows
//! their output. Each host is a network namespace with a real daemon; `SITE` says what lies between them.

use std::{
    fs,
    io::{IsTerminal, Write},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use cluster_tests::{
    Cluster, Host, Namespace, Site,
    doctor::{self, Healthy},
    front, image, lan, probe, wait,
};
use serde::{Deserialize, Serialize};

const STATE: &str = "/run/rn-demo.json";
const IMAGE: &str = "hello:1";

/// What `--down` has to remove.
#[derive(Serialize, Deserialize)]
struct Left {
    dir: PathBuf,
    namespaces: Vec<String>,
    daemons: Vec<u32>,
}

fn main() -> Result<()> {
    let mode = std::env::args().nth(1);
    match mode.as_deref() {
        None => demo(false),
        Some("--keep") => demo(true),
        Some("--down") => down(),
        Some(other) => {
            bail!("unknown option {other:?}: --keep leaves the hosts up, --down removes what was left")
        }
    }
}

fn title(text: &str) {
    if std::io::stdout().is_terminal() {
        println!("\n\x1b[1m# {text}\x1b[0m");
    } else {
        println!("\n# {text}");
    }
}

/// Prints a command with a host's prompt, and runs it with its output shown.
fn typed(host: &Host, args: &[&str]) -> Result<()> {
    let shown: Vec<String> = args
        .iter()
        .map(|a| if a.contains([' ', '{']) { format!("'{a}'") } else { (*a).to_owned() })
        .collect();
    println!("{}$ rnctl {}", host.name, shown.join(" "));
    std::io::stdout().flush()?;
    let status = host.rnctl_command(args)?.stdout(Stdio::inherit()).stderr(Stdio::inherit()).status()?;
    ensure!(status.success(), "rnctl {} failed with {status}", args.join(" "));
    Ok(())
}

fn demo(keep: bool) -> Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "the demo makes namespaces and containers: run it as root");
    ensure!(!Path::new(STATE).exists(), "a demo is still up: make demo-down");
    let start = Instant::now();

    let site = Site::chosen()?;
    title(&format!("Three hosts, each with its own rnd, on the site {site}"));
    let cluster = Healthy::daemons(3, &[])?;
    let hosts = &cluster.hosts;
    for host in hosts {
        println!("{}  {}; other nodes reach it at {}", host.name, addresses(&host.ns)?, host.advertised());
    }
    println!("client {} (a machine outside the cluster)", addresses(&cluster.client)?);

    title("Host 1 starts a swarm, the others join");
    let wireguard = (site == Site::Homes).then_some("--wireguard");
    typed(
        &hosts[0],
        &[&["swarm", "init", "--advertise-addr", &hosts[0].advertised()], wireguard.as_slice()].concat(),
    )?;
    let token = hosts[0].rnctl(&["swarm", "join-token", "-q", "worker"])?;
    for host in &hosts[1..] {
        let (addr, manager) = (host.advertised(), hosts[0].manager_addr());
        typed(host, &["swarm", "join", "--token", &token, "--advertise-addr", &addr, &manager])?;
    }
    cluster.wait_ready(3)?;
    typed(&hosts[0], &["node", "ls"])?;

    title("An image, made from Debian's busybox, on every host");
    let archive = hosts[0].dir().join("hello.tar");
    image::build(&archive, false)?;
    for host in hosts {
        typed(host, &["import", &archive.display().to_string(), IMAGE])?;
    }

    title("One network, one service, three tasks, one published port");
    typed(&hosts[0], &["network", "create", "-d", "overlay", "app"])?;
    let server = ["/bin/httpd", "-f", "-p", "[::]:80", "-h", "/www"];
    let mut create = vec![
        "service",
        "create",
        "--name",
        "web",
        "--network",
        "app",
        "--replicas",
        "3",
        "--publish",
        "8080:80",
        IMAGE,
    ];
    create.extend_from_slice(&server);
    typed(&hosts[0], &create)?;
    typed(&hosts[0], &["service", "ls"])?;
    typed(&hosts[0], &["service", "ps", "web"])?;

    title("Every node answers; the task sees the client's own address, unless its overlay has that too");
    for addr in cluster.everywhere(8080) {
        answers(&cluster, addr)?;
    }

    title("Inside a task: the service's name is one address, tasks.web are three");
    let (host, container) = hosts
        .iter()
        .find_map(|h| cluster.container(h, "web").ok().map(|c| (h, c)))
        .context("no running task of web")?;
    typed(host, &["exec", &container, "nslookup", "web"])?;
    typed(host, &["exec", &container, "nslookup", "tasks.web"])?;
    typed(host, &["exec", &container, "wget", "-q", "-O", "-", "http://web/"])?;

    title("Ten tasks");
    typed(&hosts[0], &["service", "scale", "web=10"])?;
    typed(&hosts[0], &["service", "ps", "web"])?;
    let tally = spread(&cluster, SocketAddr::new(hosts[1].port.first_addr(), 8080), 60)?;
    println!("60 requests to host2 were answered by {tally} different tasks");

    title("The manager's daemon is killed; traffic does not notice");
    println!("host1$ kill -9 $(pidof rnd)   # with a request every 10 ms to every node");
    let mut cluster = cluster;
    kill_under_load(&mut cluster)?;
    let hosts = &cluster.hosts;

    title("A firewall closes the VXLAN port of host3; rn notices, and says what to do");
    close_and_repair(&cluster)?;

    if matches!(site, Site::Lan | Site::Front) {
        title("One address in front of all nodes; it survives its holder");
        fail_over(&cluster)?;
    }

    if keep {
        return leave_up(cluster);
    }
    title("And away");
    typed(&hosts[0], &["service", "rm", "web"])?;
    typed(&hosts[0], &["network", "rm", "app"])?;
    for host in hosts.iter().rev() {
        typed(host, &["swarm", "leave", "--force"])?;
    }
    drop(cluster);
    println!(
        "\nThe demo took {:.1} s; everything it made is gone. KEEP=1 leaves it up to play with.",
        start.elapsed().as_secs_f64()
    );
    Ok(())
}

/// The addresses of a machine's interfaces.
fn addresses(ns: &Namespace) -> Result<String> {
    let list = lan::run(ns.command("ip").args(["-o", "addr", "show", "scope", "global"]))?.stdout;
    let list = String::from_utf8_lossy(&list);
    let addrs = list.lines().filter_map(|line| line.split_whitespace().nth(3)?.split('/').next());
    Ok(addrs.collect::<Vec<_>>().join("  "))
}

fn answers(cluster: &Cluster, addr: SocketAddr) -> Result<()> {
    let body = wait::until(&format!("{addr} answers"), wait::SHORT, || {
        probe::get_from(&cluster.client.path(), addr, "/")
    })?;
    println!("client$ curl http://{addr}/\n{}", body.trim_end());
    let want = cluster.client_addr(addr.ip()).to_string();
    let is_on_overlay = cluster.lan.site() == Site::Vpc && addr.is_ipv4();
    ensure!(is_on_overlay || body.contains(&want), "the task should have seen {want}");
    Ok(())
}

fn spread(cluster: &Cluster, addr: SocketAddr, n: usize) -> Result<usize> {
    let mut tasks = std::collections::BTreeSet::new();
    for _ in 0..n {
        let body = probe::get_from(&cluster.client.path(), addr, "/")?;
        tasks.insert(body.split_whitespace().nth(1).unwrap_or_default().to_owned());
    }
    Ok(tasks.len())
}

fn kill_under_load(cluster: &mut Cluster) -> Result<()> {
    let targets = cluster.everywhere(8080);
    let ns = cluster.client.path();
    let stop = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let flag = stop.clone();
    let worker = std::thread::spawn(move || -> Result<(u32, Vec<String>)> {
        let (mut done, mut failed) = (0, Vec::new());
        for addr in targets.iter().cycle() {
            if flag.load(std::sync::atomic::Ordering::Relaxed) {
                break;
            }
            match probe::get_from(&ns, *addr, "/") {
                Ok(_) => done += 1,
                Err(e) => failed.push(format!("{addr}: {e:#}")),
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok((done, failed))
    });
    let manager = &mut cluster.hosts[0];
    manager.stop(nix::sys::signal::Signal::SIGKILL)?;
    std::thread::sleep(Duration::from_secs(1));
    manager.start()?;
    cluster.wait_running("web", 10)?;
    stop.store(true, std::sync::atomic::Ordering::Relaxed);
    let (done, failed) = worker.join().unwrap_or_else(|p| std::panic::resume_unwind(p))?;
    println!("{done} requests answered, {} failed", failed.len());
    ensure!(failed.is_empty(), "first failure: {}", failed[0]);
    Ok(())
}

fn close_and_repair(cluster: &Cluster) -> Result<()> {
    let manager = cluster.manager();
    let shell = |host: &Host, command: &str| {
        println!("{}$ {command}", host.name);
        doctor::shell(&host.ns, command)
    };
    manager.rnctl(&["wait", "--converged", "--timeout", "60s"])?;
    let chain = "chain input { type filter hook input priority 0; udp dport 4789 drop; }";
    shell(&cluster.hosts[2], &format!("nft 'table inet filter {{ {chain}; }}'"))?;
    wait::until("the node has a condition", wait::LONG, || {
        ensure!(manager.rnctl(&["node", "ls"])?.contains("vxlan-blocked"), "not yet");
        Ok(())
    })?;
    typed(manager, &["node", "ls"])?;
    for (node, command) in doctor::repairs(&doctor::finds(manager, "vxlan-blocked", &[])?)? {
        shell(cluster.host(node)?, command)?;
    }
    typed(manager, &["doctor"])?;
    shell(&cluster.hosts[2], "nft delete table inet filter")
}

fn fail_over(cluster: &Cluster) -> Result<()> {
    let (manager, at) = (cluster.manager(), SocketAddr::new(front::V4, 8080));
    typed(manager, &["address", "create", "--constraint", "node.role==worker", &at.ip().to_string()])?;
    typed(manager, &["address", "ls"])?;
    answers(cluster, at)?;
    let holder = &cluster.hosts[front::holder(cluster, at.ip())?];
    println!("The cable of {} is pulled.", holder.name);
    cluster.lan.cut(&holder.port)?;
    answers(cluster, at)?;
    typed(manager, &["address", "ls"])?;
    cluster.lan.heal(&holder.port)?;
    manager.rnctl(&["wait", "--converged", "--timeout", "60s"]).map(drop)
}

fn leave_up(cluster: Healthy) -> Result<()> {
    let left = Left {
        dir: cluster.hosts[0].dir().parent().context("directory")?.to_owned(),
        namespaces: cluster
            .hosts
            .iter()
            .map(|h| h.ns.name())
            .chain([cluster.client.name()])
            .map(str::to_owned)
            .chain(cluster.lan.namespaces())
            .collect(),
        daemons: cluster
            .hosts
            .iter()
            .filter_map(|h| u32::try_from(h.pid()?).ok())
            .chain([cluster.name_server()])
            .collect(),
    };
    fs::write(STATE, serde_json::to_vec_pretty(&left)?)?;
    title("Left up. Try");
    let rnctl = cluster_tests::host::binary("rnctl")?;
    for host in &cluster.hosts {
        println!(
            "  alias {}='nsenter --net={} {} -H {}'",
            host.name,
            host.ns.path().display(),
            rnctl.display(),
            host.socket()
        );
    }
    println!("  host1 service ps web; host1 service scale web=5; host1 service logs web");
    println!(
        "  nsenter --net={} curl http://{}/",
        cluster.client.path().display(),
        SocketAddr::new(cluster.hosts[1].port.first_addr(), 8080)
    );
    println!("and then: make demo-down");
    std::mem::forget(cluster);
    Ok(())
}

fn down() -> Result<()> {
    let Ok(text) = fs::read(STATE) else {
        println!("no demo is up");
        return Ok(());
    };
    let left: Left = serde_json::from_slice(&text)?;
    // A pid may belong to another process by now. Ours have our directory in their command line.
    let is_running = |pid: &&u32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&line).contains(&left.dir.display().to_string())
    };
    for pid in left.daemons.iter().filter(is_running) {
        let pid = nix::unistd::Pid::from_raw(i32::try_from(*pid)?);
        nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM)?;
    }
    // A daemon that still runs would restore the mounts and containers that are removed next.
    wait::until("the daemons have stopped", wait::LONG, || {
        let running: Vec<_> = left.daemons.iter().filter(is_running).collect();
        ensure!(running.is_empty(), "processes {running:?} still run");
        Ok(())
    })?;
    cluster_tests::host::sweep(&left.dir);
    for name in &left.namespaces {
        // A site's VPN would keep the namespace alive, and ends with its device.
        lan::ip(&format!("-n {name} -o link show type tun")).iter().try_for_each(|found| {
            let list = String::from_utf8_lossy(&found.stdout);
            let mut devices = list.lines().filter_map(|line| line.split(": ").nth(1));
            devices.try_for_each(|device| lan::ip(&format!("-n {name} link del {device}")).map(drop))
        })?;
        Command::new("ip").args(["netns", "del", name]).status()?;
    }
    match fs::remove_dir_all(&left.dir) {
        // Somebody has already deleted it.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        removed => removed.with_context(|| format!("{}", left.dir.display()))?,
    }
    fs::remove_file(STATE)?;
    println!("the demo's hosts are gone");
    Ok(())
}
