//! Managers that run out of disk space or file descriptors say so, and go on by themselves afterwards. What
//! would exhaust their memory is refused.

use std::{
    fs,
    io::{ErrorKind, Write},
    net::SocketAddr,
    process::Command,
};

use anyhow::{Context, Result, bail, ensure};
use cluster_tests::{Cluster, Host, host, lan::run, probe, wait};
use nix::sys::signal::Signal;

const MIB: u64 = 1 << 20;

/// Daemons whose data roots are file systems of 128 MiB. They are unmounted with their hosts.
fn on_small_disks(n: usize) -> Result<Cluster> {
    let mut cluster = Cluster::daemons_with(n, &["--metrics-addr", "0.0.0.0:9323"])?;
    for host in &mut cluster.hosts {
        host.stop(Signal::SIGTERM)?;
        let (root, before) = (host.data_root(), host.dir().join("before"));
        fs::rename(&root, &before)?;
        fs::create_dir(&root)?;
        run(Command::new("mount").args(["-t", "tmpfs", "-o", "size=128m", "small"]).arg(&root))?;
        run(Command::new("cp").arg("-aT").arg(&before).arg(&root))?;
        host.start()?;
    }
    Ok(cluster)
}

/// Takes all space that is left.
fn fill(host: &Host) -> Result<()> {
    let (mut filler, block) = (host::append(&host.data_root().join("filler"))?, vec![0; 1 << 16]);
    for _ in 0..4096 {
        match filler.write_all(&block) {
            Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(()),
            written => written?,
        }
    }
    bail!("the disk of {} is not a small one", host.name)
}

/// Returns this much of what [`fill`] has taken.
fn free(host: &Host, bytes: u64) -> Result<()> {
    let filler = host::append(&host.data_root().join("filler"))?;
    Ok(filler.set_len(filler.metadata()?.len().saturating_sub(bytes))?)
}

fn limit_descriptors(host: &Host, limit: u32) -> Result<()> {
    let pid = host.pid().context("no daemon")?.to_string();
    run(Command::new("prlimit").args(["--pid", &pid, &format!("--nofile={limit}:")])).map(drop)
}

fn has_stopped(host: &Host, cause: &str) -> Result<()> {
    let log = fs::read_to_string(host.log())?;
    ensure!(log.lines().any(|l| l.contains("has stopped") && l.contains(cause)), "it goes on");
    Ok(())
}

/// Large configs, which soon use up what the database has allocated ahead.
#[derive(Default)]
struct Writes {
    tried: usize,
    acknowledged: Vec<String>,
}

impl Writes {
    fn one(&mut self, host: &Host) -> Result<()> {
        let (name, file) = (format!("c{}", self.tried), host.dir().join("config"));
        self.tried += 1;
        fs::write(&file, vec![b'x'; 400_000])?;
        host.rnctl(&["config", "create", &name, &file.display().to_string()])?;
        self.acknowledged.push(name);
        Ok(())
    }

    fn are_all_on(&self, host: &Host) -> Result<()> {
        let listed = host.rnctl(&["config", "ls", "--format", "{{.Name}}"])?;
        let lost = self.acknowledged.iter().find(|name| !listed.lines().any(|line| line == *name));
        ensure!(lost.is_none(), "{lost:?} is lost:\n{listed}");
        Ok(())
    }
}

fn metrics(host: &Host) -> Result<String> {
    probe::get_from(&host.ns.path(), SocketAddr::new(host.v4(), 9323), "/metrics")
}

/// Whether `info` says that the manager has stopped for a full disk, without advice that destroys anything.
fn says_disk_full(host: &Host) -> Result<()> {
    let error = host.rnctl(&["info", "--format", "{{.Swarm.Error}}"])?;
    ensure!(error.starts_with("disk full") && !error.contains("--force"), "info says {error:?}");
    Ok(())
}

#[test]
fn the_only_manager_survives_a_full_disk_and_a_start_on_it() -> Result<()> {
    let mut cluster = on_small_disks(1)?;
    cluster.form(1)?;
    cluster.service(&["--name", "culprit", "--replicas", "0"])?;
    let (host, mut writes) = (&mut cluster.hosts[0], Writes::default());
    let reserve = host.data_root().join("swarm/raft/reserve");
    wait::until("it has a reserve", wait::SHORT, || Ok(fs::metadata(&reserve)?))?;

    fill(host)?;
    let refusal = (0..100).find_map(|_| writes.one(host).err()).context("every write succeeds")?;
    let refusal = format!("{refusal:#}");
    ensure!(refusal.contains("disk full") && !refusal.contains("--force"), "{refusal}");
    wait::until("a service can be removed", wait::SHORT, || host.rnctl(&["service", "rm", "culprit"]))?;

    wait::until("the reserve is spent too", wait::LONG, || {
        fill(host)?;
        ensure!(writes.one(host).is_err(), "it still writes");
        fill(host)?;
        says_disk_full(host)
    })?;
    host.stop(Signal::SIGKILL)?;
    fill(host)?;
    host.start()?;
    says_disk_full(host)?;
    host.says(&["service", "ls"], &["disk full", "goes on by itself"])?;
    ensure!(metrics(host)?.contains("rn_manager_running 0"));
    host.rnctl(&["system", "prune", "-f"])?;

    free(host, u64::MAX)?;
    wait::until("it writes again", wait::SHORT, || writes.one(host))?;
    writes.are_all_on(host)?;
    ensure!(host.rnctl(&["service", "ls", "-q"])?.is_empty());
    wait::until("it has a reserve again", wait::SHORT, || Ok(fs::metadata(&reserve)?))?;
    cluster.wait_ready(1)
}

#[test]
fn two_managers_that_run_short_in_turn_keep_the_quorum() -> Result<()> {
    let mut cluster = on_small_disks(3)?;
    cluster.form(3)?;
    let (first, mut writes) = (cluster.leader()?, Writes::default());
    let (second, third) = ((first + 1) % 3, (first + 2) % 3);
    let [full, starved, well] = [first, second, third].map(|k| &cluster.hosts[k]);

    wait::until("the leader's disk fails it", wait::LONG, || {
        fill(full)?;
        writes.one(well)?;
        has_stopped(full, "No space left")
    })?;
    free(full, u64::MAX)?;

    wait::until("the first is back", wait::LONG, || writes.one(full))?;
    limit_descriptors(starved, 3)?;
    wait::until("the next cannot open a file", wait::LONG, || {
        writes.one(well)?;
        has_stopped(starved, "Too many open files")
    })?;
    limit_descriptors(starved, 1024)?;

    cluster.hosts[third].stop(Signal::SIGKILL)?;
    for k in [first, second] {
        wait::until("the two are a majority", wait::LONG, || writes.one(&cluster.hosts[k]))?;
        writes.are_all_on(&cluster.hosts[k])?;
    }
    Ok(())
}

#[test]
fn leader_that_accepts_no_connections_gives_way() -> Result<()> {
    let mut cluster = Cluster::daemons_with(3, &[])?;
    cluster.form(3)?;
    let (leader, mut writes) = (cluster.leader()?, Writes::default());
    let follower = (leader + 1) % 3;
    limit_descriptors(&cluster.hosts[leader], 3)?;
    cluster.hosts[follower].stop(Signal::SIGKILL)?;
    cluster.hosts[follower].start()?;

    let (leader, follower) = (&cluster.hosts[leader], &cluster.hosts[follower]);
    wait::until("the leader stops", wait::LONG, || has_stopped(leader, "Too many open files"))?;
    wait::until("the others go on", wait::LONG, || writes.one(follower))?;
    limit_descriptors(leader, 1024)?;
    wait::until("it is back", wait::LONG, || writes.one(leader))?;
    writes.are_all_on(leader)
}

#[test]
fn a_node_warns_before_its_disk_is_full() -> Result<()> {
    let cluster = on_small_disks(1)?;
    cluster.form(1)?;
    let host = cluster.manager();
    let warns = |wanted: bool| {
        wait::until(&format!("the warning is there: {wanted}"), wait::SHORT, || {
            let info = host.rnctl(&["info", "--format", "{{json .Warnings}}"])?;
            ensure!(info.contains("disk almost full") == wanted, "{info}");
            let node = host.rnctl(&["node", "inspect", "self"])?;
            ensure!(node.contains("disk almost full") == wanted, "{node}");
            ensure!(metrics(host)?.contains(&format!("rn_disk_pressure {}", u8::from(wanted))));
            Ok(())
        })
    };
    warns(false)?;
    fill(host)?;
    free(host, 8 * MIB)?;
    warns(true)?;
    free(host, u64::MAX)?;
    warns(false)
}

#[test]
fn more_replicas_than_the_managers_can_hold_are_refused() -> Result<()> {
    let cluster = Cluster::swarm(1)?;
    cluster.service(&["--name", "web", "--replicas", "0"])?;
    for line in [
        "service create -d --name many --replicas 100000000 web",
        "service create -d --name many --mode replicated-job --replicas 100000000 --max-concurrent 1 web",
        "service update -d --replicas 100001 web",
        "service scale -d web=100000000",
    ] {
        cluster.manager().says(&line.split(' ').collect::<Vec<_>>(), &["more than the limit of 100000"])?;
    }
    let stack = cluster.manager().dir().join("stack.yml");
    fs::write(&stack, "version: '3.8'\nservices: {web: {image: web, deploy: {replicas: 100000000}}}")?;
    let deploy = ["stack", "deploy", "-c", &stack.display().to_string(), "shop"];
    cluster.manager().says(&deploy, &["shop_web", "more than the limit of 100000"])
}
