//! What rest and changes cost a node, in counts that must not grow with the swarm. The simulation has larger swarms.

use std::{fs, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster, Host,
    image::IMAGE,
    wait,
    work::{FLAGS, STRACE, SystemCalls, Work},
};
use nix::sys::signal::Signal;

/// The time over which rest is counted. It has one of the reconciler's rounds.
const REST: Duration = Duration::from_secs(30);
/// The first hosts run the tasks of a replicated service; the others are bystanders.
const REPLICAS: usize = 3;

/// Each limit has room for a regular heartbeat, a round of the reconciler, and the datagrams that a busy machine repeats.
const UNCONCERNED: Work =
    Work { passes: 1, full_passes: 0, elements: 0, datagrams: 0, messages: 0, heartbeats: 1, fsyncs: 0 };
const JOIN: Work =
    Work { passes: 8, full_passes: 0, elements: 8, datagrams: 14, messages: 3, heartbeats: 6, fsyncs: 10 };
/// The service takes a pass. So does each task when it starts and when it is ready, unless these come together.
const PUBLISHED: Work =
    Work { passes: 11, full_passes: 0, elements: 40, datagrams: 14, messages: 5, heartbeats: 6, fsyncs: 4 };

fn converge(cluster: &Cluster) -> Result<()> {
    cluster.manager().rnctl(&["wait", "--converged", "--quiet", "--timeout", "120s"]).map(drop)
}

/// The median of three runs, because a heartbeat or a round may fall into one.
fn median_of_runs(mut run: impl FnMut() -> Result<Work>) -> Result<Work> {
    Ok(Work::median(&[run()?, run()?, run()?]))
}

fn replicated_service(cluster: &Cluster, bystanders: &[Host], flags: &[&str]) -> Result<Work> {
    let placed = ["--name", "few", "--replicas", "3", "--constraint", "node.labels.runs==true"];
    median_of_runs(|| {
        let work = Work::during(bystanders, || {
            cluster.service(&[&placed, flags].concat())?;
            converge(cluster)
        })?;
        cluster.manager().rnctl(&["service", "rm", "few"])?;
        converge(cluster)?;
        Ok(work)
    })
}

fn global_service(cluster: &Cluster, workers: &[Host]) -> Result<Work> {
    let work = Work::during(workers, || {
        cluster.service(&["--name", "all", "--mode", "global", "--publish", "8080:80"])?;
        converge(cluster)
    })?;
    cluster.manager().rnctl(&["service", "rm", "all"])?;
    converge(cluster)?;
    Ok(work)
}

#[test]
fn change_costs_a_node_the_same_at_4_8_and_12_nodes() -> Result<()> {
    let cluster = Cluster::daemons_with(12, &FLAGS)?;
    cluster.import()?;
    let manager = cluster.manager();
    manager.rnctl(&["swarm", "init", "--advertise-addr", &manager.advertised()])?;
    for host in &cluster.hosts[1..REPLICAS] {
        cluster.join(host, "worker")?;
    }
    cluster.wait_ready(REPLICAS)?;
    for host in &cluster.hosts[..REPLICAS] {
        manager.rnctl(&["node", "update", "--label-add", "runs=true", &host.name])?;
    }
    cluster.service(&["--name", "web", "--publish", "8000:80"])?;
    converge(&cluster)?;
    let mut joins = Vec::new();
    for nodes in REPLICAS + 1..=cluster.hosts.len() {
        joins.push(Work::during(&cluster.hosts[1..nodes - 1], || {
            cluster.join(&cluster.hosts[nodes - 1], "worker")?;
            cluster.wait_ready(nodes)?;
            converge(&cluster)
        })?);
        if nodes % 4 != 0 {
            continue;
        }
        let bystanders = &cluster.hosts[REPLICAS..nodes];
        let join = Work::median(&std::mem::take(&mut joins));
        let private = replicated_service(&cluster, bystanders, &[])?;
        let published = replicated_service(&cluster, bystanders, &["--publish", "8081:80"])?;
        let global = global_service(&cluster, &cluster.hosts[1..nodes])?;
        println!(
            "{nodes} nodes:\njoin {join:?}\nprivate {private:?}\npublished {published:?}\nglobal {global:?}"
        );
        ensure!(join.is_within(&JOIN), "a join at {nodes} nodes: {join:?}");
        ensure!(private.is_within(&UNCONCERNED), "a service at {nodes} nodes: {private:?}");
        ensure!(published.is_within(&PUBLISHED), "a service with a port at {nodes} nodes: {published:?}");
        // In each family, a backend brings a slot and a hairpin, and may replace the verdict.
        let is_linear = global.elements <= 10 * (nodes as u64 + 1) && global.full_passes == 0;
        ensure!(is_linear, "a global service at {nodes} nodes: {global:?}");
    }
    Ok(())
}

#[test]
fn restart_reads_the_kernel_twice_at_most() -> Result<()> {
    let mut cluster = Cluster::managed_with(1, 4, &FLAGS)?;
    cluster.import()?;
    cluster.service(&["--name", "web", "--mode", "global", "--publish", "8080:80"])?;
    converge(&cluster)?;
    let (tasks, _) = cluster.running("web")?;
    cluster.hosts.iter_mut().try_for_each(|host| host.stop(Signal::SIGKILL))?;
    cluster.hosts.iter_mut().try_for_each(Host::launch)?;
    wait::until("the swarm has converged", wait::LONG, || converge(&cluster))?;
    let work = Work::median(&cluster.hosts.iter().map(Work::of).collect::<Result<Vec<_>>>()?);
    println!("{work:?}");
    ensure!((1..=2).contains(&work.full_passes), "{work:?}");
    ensure!(cluster.running("web")?.0 == tasks);
    Ok(())
}

/// The daemon and the shims of its containers.
fn processes(host: &Host) -> Result<Vec<i32>> {
    let mut pids = vec![host.pid().context("a daemon")?];
    for container in host.containers()? {
        let pid = host.rnctl(&["inspect", "--format", "{{.State.Pid}}", &container])?;
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:")).context("a parent")?;
        pids.push(parent.trim().parse()?);
    }
    Ok(pids)
}

/// The system calls of a host's processes per second.
fn at_rest(host: &Host) -> Result<f64> {
    let rest = || {
        thread::sleep(REST);
        Ok(())
    };
    let calls = SystemCalls::during(&processes(host)?, rest)?;
    println!("{}:\n{}", host.name, calls.summary);
    // Other tests mount and unmount all the time. After each change of the mounts, a daemon checks those of its namespaces.
    Ok(calls.per_second("total") - calls.per_second("statfs"))
}

#[test]
fn idle_task_costs_hardly_a_system_call() -> Result<()> {
    const TASKS: usize = 40;
    if skip::unless(&[STRACE]) {
        return Ok(());
    }
    let cluster = Cluster::with_image(3)?;
    let (with_one, with_many) = (&cluster.hosts[1], &cluster.hosts[2]);
    cluster.manager().rnctl(&["network", "create", "-d", "overlay", "app"])?;
    cluster.service(&["--name", "web", "--network", "app", "--mode", "global", "--publish", "8080:80"])?;
    let (replicas, place) = (TASKS.to_string(), format!("node.hostname=={}", with_many.name));
    cluster.service(&[
        "--name",
        "idle",
        "--network",
        "app",
        "--replicas",
        &replicas,
        "--constraint",
        &place,
    ])?;
    converge(&cluster)?;
    // What follows a change ends by itself.
    wait::until("both workers rest", 7 * REST, || {
        let (one, many) = thread::scope(|scope| {
            let many = scope.spawn(|| at_rest(with_many));
            (at_rest(with_one), many.join().unwrap())
        });
        let (one, many) = (one?, many?);
        ensure!(one <= 220.0, "a worker makes {one:.1} calls a second");
        ensure!(many - one <= 0.3 * TASKS as f64, "{TASKS} tasks make {:.1} calls a second", many - one);
        Ok(())
    })
}

#[test]
fn container_that_removes_itself_waits_for_the_disk_twice_at_most() -> Result<()> {
    if skip::unless(&[STRACE]) {
        return Ok(());
    }
    let cluster = Cluster::without_swarm(1)?;
    let host = &cluster.hosts[0];
    let run = || host.rnctl(&["run", "--rm", IMAGE, "true"]).map(drop);
    // The first container sets up the bridge.
    run()?;
    let calls = SystemCalls::during(&processes(host)?, run)?;
    let fsyncs = calls.count("fsync") + calls.count("fdatasync") + calls.count("syncfs");
    println!("{}", calls.summary);
    ensure!(calls.count("execve") > 0 && fsyncs <= 2, "{}", calls.summary);
    Ok(())
}
