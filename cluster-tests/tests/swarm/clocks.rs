//! Nodes whose clocks differ by minutes.

use std::{collections::BTreeSet, time::Instant};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, image::IMAGE, wait};
use nix::sys::signal::Signal;

/// Minutes by which the three managers' clocks are ahead.
const CLOCKS: [i64; 3] = [0, 10, -10];

/// A swarm of three managers with these clocks.
fn cluster() -> Result<Cluster> {
    let mut cluster = Cluster::daemons(3)?;
    for (host, minutes) in cluster.hosts.iter_mut().zip(CLOCKS) {
        host.stop(Signal::SIGTERM)?;
        host.clock = minutes * 60;
        host.start()?;
    }
    cluster.form(3)?;
    cluster.import()?;
    Ok(cluster)
}

/// Waits until the node's status says by how much its clock differs from the leader's.
fn wait_remark(cluster: &Cluster, host: usize) -> Result<()> {
    let node = &cluster.hosts[host].name;
    wait::until(&format!("what is said of {node}'s clock"), wait::LONG, || {
        let remark = match CLOCKS[host] - CLOCKS[cluster.leader()?] {
            0 => String::new(),
            ahead @ 1.. => format!("its clock is {ahead} minutes ahead of the leader's"),
            behind => format!("its clock is {} minutes behind the leader's", -behind),
        };
        let template = "{{with .Status.Message}}{{.}}{{end}}";
        let now = cluster.manager().rnctl(&["node", "inspect", "--format", template, node])?;
        ensure!(now == remark, "{now:?} instead of {remark:?}");
        Ok(())
    })
}

/// Each of the managers becomes leader in turn. Tasks, reported times and certificates remain correct.
#[test]
fn clocks_ten_minutes_apart_hurt_nobody() -> Result<()> {
    let mut cluster = cluster()?;
    (0..3).try_for_each(|host| wait_remark(&cluster, host))?;

    cluster.service(&["--name", "web", "--replicas", "6", "--publish", "8080:80"])?;
    cluster.wait_running("web", 6)?;
    cluster.wait_answers(8080)?;
    let (_, list) = cluster.running("web")?;
    ensure!(!list.contains("minutes"), "none of them has been running for ten minutes:\n{list}");

    let mut led = BTreeSet::from([cluster.leader()?]);
    let mut replicas = 6;
    for _ in 0..30 {
        let leader = cluster.leader()?;
        cluster.hosts[leader].stop(Signal::SIGKILL)?;
        cluster.ask((leader + 1) % 3);
        wait::until("another one leads", wait::LONG, || {
            ensure!(cluster.leader()? != leader);
            Ok(())
        })?;
        cluster.hosts[leader].start()?;
        cluster.wait_managers(3)?;
        if led.insert(cluster.leader()?) {
            replicas += 1;
            cluster.manager().rnctl(&["service", "scale", "-d", &format!("web={replicas}")])?;
            cluster.wait_running("web", replicas)?;
            cluster.wait_ready(3)?;
        }
        if led.len() == 3 {
            break;
        }
    }
    ensure!(led.len() == 3, "only these have led: {led:?}");
    wait_remark(&cluster, (cluster.leader()? + 1) % 3)?;

    // A root certificate created by one clock is valid for the others.
    cluster.manager().rnctl(&["swarm", "ca", "--rotate"])?;
    cluster.manager().rnctl(&["wait", "--converged"])?;
    cluster.wait_answers(8080)?;
    Ok(())
}

/// A restart delay lasts as long as requested, although the clocks of node and leader differ.
#[test]
fn delays_are_kept_whatever_a_nodes_clock_says() -> Result<()> {
    const DELAY: u64 = 2;
    let cluster = cluster()?;
    // The first service's tasks fail while running. The second's fail earlier, while they are prepared, and a new
    // attempt may overlap the delay. So the latter needs four tasks to show two delays.
    for (name, image, tasks) in [("exits", IMAGE, 3), ("lacks", "127.0.0.1:1/nosuch:1", 4)] {
        let began = Instant::now();
        let delay = format!("{DELAY}s");
        let mut args = vec!["service", "create", "-d", "--no-resolve-image", "--name", name];
        args.extend(["--mode", "global", "--restart-delay", &delay, image, "/bin/rn-testd", "not-a-port"]);
        cluster.manager().rnctl(&args)?;
        for host in &cluster.hosts {
            wait::until(
                &format!("{tasks} tasks of {name} have failed on {}", host.name),
                wait::LONG,
                || {
                    let format = "{{.Node}} {{.CurrentState}}";
                    let list = cluster.manager().rnctl(&["service", "ps", "--format", format, name])?;
                    let here = list.lines().filter(|line| line.starts_with(&host.name));
                    let failed = here.filter(|line| line.contains("Failed") || line.contains("Rejected"));
                    ensure!(failed.count() >= tasks, "{list}");
                    Ok(())
                },
            )?;
        }
        let took = began.elapsed().as_secs();
        ensure!(took >= 2 * DELAY, "{tasks} tasks of {name}, and two delays, in {took} s");
        cluster.manager().rnctl(&["service", "rm", name])?;
    }
    Ok(())
}
