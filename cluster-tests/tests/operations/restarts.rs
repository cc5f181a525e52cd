//! Daemons, tasks and nodes are killed and restarted while clients send requests.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, bench::task::Task, probe::Load, wait, wire::Pings};
use nix::sys::signal::Signal;

#[test]
fn every_daemon_restarts_under_load_without_a_failed_request() -> Result<()> {
    let mut cluster = Cluster::with_image(3)?;
    cluster.manager().rnctl(&["network", "create", "-d", "overlay", "app"])?;
    cluster.service(&["--name", "web", "--network", "app", "--replicas", "3", "--publish", "8080:80"])?;
    cluster.wait_running("web", 3)?;
    cluster.wait_answers(8080)?;
    let load = Load::start(cluster.client.path(), cluster.everywhere(8080), 12, Duration::from_millis(10));
    load.wait_for(200);
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        for host in &mut cluster.hosts {
            host.stop(signal)?;
            load.wait_for(300);
            host.start()?;
            load.wait_for(300);
        }
        cluster.wait_ready(3)?;
        cluster.wait_running("web", 3)?;
    }
    let report = load.stop();
    println!("{} requests, {} failed", report.done, report.failures.len());
    ensure!(
        report.failures.is_empty(),
        "first failures: {:#?}",
        &report.failures[..report.failures.len().min(5)]
    );

    // No task was replaced.
    let (_, list) = cluster.running("web")?;
    ensure!(list.lines().count() == 3, "no task was replaced:\n{list}");
    Ok(())
}

#[test]
fn a_restarted_node_that_hears_nobody_still_reaches_their_tasks() -> Result<()> {
    let mut cluster = Cluster::with_image(2)?;
    cluster.manager().rnctl(&["network", "create", "-d", "overlay", "--attachable", "app"])?;
    cluster.service(&["--name", "web", "--network", "app", "--constraint", "node.hostname==host1"])?;
    cluster.wait_running("web", 1)?;
    let to = Task::of(&cluster, cluster.manager(), "web", "app")?.addrs[0].to_string();
    let pings = Pings::start(&cluster.hosts[1], "pings", "app", &to)?;
    cluster.manager().rnctl(&["wait", "--converged"])?;
    cluster.hosts.iter_mut().try_for_each(|host| host.stop(Signal::SIGTERM))?;
    cluster.hosts[1].start()?;
    // Twice as long as gossip usually has to fill the view.
    pings.wait_more(&cluster.hosts[1], 50)?;
    pings.lost_none(&cluster.hosts[1])
}

#[test]
fn a_manager_killed_during_creates_loses_nothing_acknowledged() -> Result<()> {
    let mut cluster = Cluster::with_image(1)?;
    let mut acknowledged = Vec::new();
    for round in 0..4 {
        // At least one write is acknowledged in each round, even on a slow machine.
        let first = format!("n{round}-first");
        cluster.manager().rnctl(&["network", "create", "-d", "overlay", &first])?;
        acknowledged.push(first);
        let killer = cluster.hosts[0].pid().unwrap();
        let delay = Duration::from_millis(40 + 35 * round);
        let kill = std::thread::spawn(move || {
            std::thread::sleep(delay);
            nix::sys::signal::kill(nix::unistd::Pid::from_raw(killer), Signal::SIGKILL)
        });
        for n in 0..200 {
            let name = format!("n{round}-{n}");
            match cluster.manager().try_rnctl(&["network", "create", "-d", "overlay", &name]) {
                Ok(output) if output.status.success() => acknowledged.push(name),
                _ => break,
            }
        }
        kill.join().unwrap()?;
        cluster.hosts[0].stop(Signal::SIGKILL)?;
        cluster.hosts[0].start()?;
        let list = cluster.manager().networks()?;
        for name in &acknowledged {
            ensure!(list.contains(name), "{name} was acknowledged and is lost");
        }
    }
    println!("{} creates acknowledged in 4 rounds, none lost", acknowledged.len());
    Ok(())
}

#[test]
fn a_worker_reboots_without_a_manager_and_serves() -> Result<()> {
    let mut cluster = Cluster::with_image(2)?;
    cluster.service(&["--name", "web", "--publish", "8080:80", "--constraint", "node.hostname==host2"])?;
    cluster.wait_running("web", 1)?;
    cluster.wait_answers(8080)?;
    cluster.hosts[0].stop(Signal::SIGKILL)?;
    cluster.hosts[1].reboot()?;
    let addr = SocketAddr::new(cluster.hosts[1].v4(), 8080);
    wait::until("the rebooted worker serves alone", wait::LONG, || {
        cluster_tests::probe::get_from(&cluster.client.path(), addr, "/")
    })?;
    cluster.hosts[0].start()?;
    cluster.wait_running("web", 1)?;
    Ok(())
}

#[test]
fn a_killed_task_is_replaced_and_the_others_do_not_notice() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    cluster.service(&[
        "--name",
        "web",
        "--replicas",
        "4",
        "--restart-delay",
        "15s",
        "--publish",
        "8080:80",
    ])?;
    cluster.wait_running("web", 4)?;
    cluster.wait_answers(8080)?;
    let (before, _) = cluster.running("web")?;
    let victim = cluster.container(&cluster.hosts[1], "web")?;
    let pid = cluster.hosts[1].rnctl(&["inspect", "--format", "{{.State.Pid}}", &victim])?;
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid.parse()?), Signal::SIGKILL)?;
    // Requests may fail until the task's node has noticed. After that, the other tasks answer all of them, long before
    // the replacement starts.
    cluster.wait_answers_all(8080)?;
    let (now, list) = cluster.running("web")?;
    ensure!(now.iter().all(|task| before.contains(task)), "it took until there was another one:\n{list}");
    let load = Load::start(cluster.client.path(), cluster.everywhere(8080), 0, Duration::from_millis(5));
    wait::until("the task is replaced", wait::LONG, || {
        let (now, list) = cluster.running("web")?;
        ensure!(now.len() == 4 && now != before, "{list}");
        Ok(())
    })?;
    load.wait_for(200);
    let report = load.stop();
    println!("{} requests, {} failed", report.done, report.failures.len());
    ensure!(report.failures.is_empty(), "{:#?}", &report.failures[..report.failures.len().min(5)]);
    Ok(())
}
