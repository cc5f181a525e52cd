//! Slow and lossy lines, and network partitions. Requests and changes may take longer, but none may fail, and no task
//! may be replaced without need.

use std::{fs, time::Duration};

use anyhow::{Result, ensure};
use cluster_tests::{
    Cluster, Host, http_load, leaderships,
    updates::{Size, Updates, WEB},
    wait,
};
use skip::Need;

/// Delay and loss on the way to each host.
const LINE: &str = "delay 50ms 10ms loss 2%";
/// A small load, because this also runs on user-mode Linux, which is slow.
const SIZE: Size = Size { keep_alive: 12, think: Duration::from_millis(50), new_per_second: 24 };

/// Clients outside of the cluster and tasks on each host send requests to all hosts. All are answered, because TCP
/// retransmits what is lost.
fn all_is_answered(updates: &Updates, when: &str) -> Result<()> {
    let storm = updates.storm(&[0, 1, 2], SIZE)?;
    storm.wait_for(400);
    let report = storm.stop()?;
    println!(
        "{when}: {} requests, {} took over a second, slowest {:?}",
        report.done(),
        report.over_a_second,
        report.slowest
    );
    ensure!(report.failures.is_empty(), "{when}: {}", http_load::describe(&report.failures));
    ensure!(report.answered.len() == 8, "{when}: not by all addresses: {:?}", report.answered);
    Ok(())
}

/// Number of the service's tasks that run on a host, according to the host.
fn tasks(host: &Host) -> Result<usize> {
    Ok(host.containers()?.iter().filter(|name| name.starts_with("web.")).count())
}

/// Separates a host from the two others, but not from the client. Waits until tasks on each side resolve only the tasks
/// on their side.
fn part(cluster: &Cluster, alone: usize) -> Result<()> {
    let one = &cluster.hosts[alone].port;
    for other in cluster.hosts.iter().map(|host| &host.port).filter(|port| port.device != one.device) {
        cluster.lan.deafen(one, other)?;
        cluster.lan.deafen(other, one)?;
    }
    for (k, host) in cluster.hosts.iter().enumerate() {
        let caller = cluster.container(host, "caller")?;
        wait::until(&format!("{} is parted", host.name), wait::LONG, || {
            let side = cluster.hosts.iter().enumerate().filter(|(n, _)| (*n == alone) == (k == alone));
            let there = side.map(|(_, host)| tasks(host)).sum::<Result<usize>>()?;
            let answer = host.exec(&caller, &["nslookup", "-type=a", "tasks.web"])?;
            let found = answer.lines().filter(|l| l.starts_with("Address") && l.contains("10.0.")).count();
            ensure!(found == there, "{found} tasks are found, {there} are there");
            Ok(())
        })?;
    }
    Ok(())
}

/// Checks that all nodes are ready, have applied every change and run the right tasks.
fn is_whole(cluster: &Cluster) -> Result<()> {
    cluster.wait_ready(3)?;
    cluster.manager().rnctl(&["wait", "--converged", "--timeout", "60s"])?;
    cluster.wait_running(WEB, 3)
}

/// Both sides continue with their tasks. The manager replaces those of the worker, which end when it is back.
fn a_worker_is_parted_and_comes_back(updates: &Updates) -> Result<()> {
    let (cluster, worker) = (&updates.cluster, &updates.cluster.hosts[2]);
    part(cluster, 2)?;
    all_is_answered(updates, "a worker is parted")?;
    wait::until("its tasks run elsewhere", wait::LONG, || {
        let (running, list) = cluster.running(WEB)?;
        ensure!(running.iter().filter(|(_, node)| *node != worker.name).count() == 3, "{list}");
        Ok(())
    })?;
    ensure!(tasks(worker)? == 1, "cut off, it goes on");
    cluster.lan.hear()?;
    is_whole(cluster)?;
    wait::until("the surplus has ended", wait::LONG, || {
        ensure!(tasks(worker)? == 0, "not yet");
        Ok(())
    })
}

/// With three managers on such lines, no node is declared down, the leader stays, and no task is replaced.
fn delay_and_loss_change_nothing(updates: &Updates) -> Result<()> {
    let cluster = &updates.cluster;
    let (before, mark) = (cluster.running(WEB)?.0, leaderships::mark(&cluster.hosts)?);
    all_is_answered(updates, "delay and loss")?;
    is_whole(cluster)?;
    let (now, list) = cluster.running(WEB)?;
    ensure!(now == before, "a task was replaced:\n{list}");
    let reigns = leaderships::since(&cluster.hosts, mark)?;
    ensure!(reigns.began.is_empty(), "{reigns:?}");
    let log = fs::read_to_string(cluster.hosts[cluster.leader()?].log())?;
    let down = log.matches("the node is down").count();
    ensure!(down == 1, "{down} nodes were given up since the lines are bad, and one was parted");
    Ok(())
}

/// The other managers elect a leader and accept writes. The old leader notices that it no longer leads, answers reads
/// from its own state with a warning, and follows the new one once it is back.
fn the_leader_is_parted_and_comes_back(updates: &mut Updates) -> Result<()> {
    let lost = updates.cluster.leader()?;
    updates.cluster.ask((lost + 1) % 3);
    let cluster = &updates.cluster;
    let alone = &cluster.hosts[lost];
    part(cluster, lost)?;
    let mut attempt = 0;
    let written = wait::until("the others decide", wait::LONG, || {
        // A request that fails during the election may still have been carried out. So each attempt uses another name.
        attempt += 1;
        let name = format!("parted{attempt}");
        cluster.manager().rnctl(&["network", "create", "-d", "overlay", &name])?;
        Ok(name)
    })?;
    wait::until("the old leader knows", wait::LONG, || {
        alone.says(&["network", "create", "-d", "overlay", "alone"], &["The swarm does not have a leader"])
    })?;
    let old = alone.try_rnctl(&["network", "ls"])?;
    let warning = String::from_utf8_lossy(&old.stderr);
    ensure!(old.status.success() && warning.contains("does not have a leader"), "{warning}");
    all_is_answered(updates, "the leader is parted")?;

    cluster.lan.hear()?;
    cluster.wait_managers(3)?;
    is_whole(cluster)?;
    ensure!(cluster.leader()? != lost, "who returns does not take the leadership back");
    wait::until("the old leader has what the others decided", wait::LONG, || {
        let list = alone.rnctl(&["network", "ls", "--format", "{{.Name}}"])?;
        ensure!(list.lines().any(|name| name == written) && !list.contains("alone"), "{list}");
        Ok(())
    })
}

#[test]
fn lossy_links_delay_but_fail_nothing() -> Result<()> {
    if skip::unless(&[Need::Root, Need::Namespaces, Need::Netem]) {
        return Ok(());
    }
    let mut updates = Updates::with("stop-first", &[])?;
    for host in &updates.cluster.hosts {
        updates.cluster.lan.impair(&host.port, LINE)?;
    }
    a_worker_is_parted_and_comes_back(&updates)?;
    updates.cluster.manager().rnctl(&["node", "promote", "host2", "host3"])?;
    updates.cluster.wait_managers(3)?;
    delay_and_loss_change_nothing(&updates)?;
    the_leader_is_parted_and_comes_back(&mut updates)?;
    updates.replace()
}
