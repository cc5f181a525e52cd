//! Nodes that do not get along with their swarm, and swarms in which only ordinary things happen.

use std::{
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use cluster_tests::{
    doctor::{Healthy, finds, finds_nothing, shell},
    host::binary,
    wait,
};
use nix::sys::signal::Signal;

use super::{converges, heal_lan, on_lan};

#[test]
fn unreachable_address_explains_the_failed_gossip() -> Result<()> {
    let cluster = Healthy::daemons(2, &[])?;
    let (manager, worker) = (cluster.manager(), &cluster.hosts[1]);
    manager.rnctl(&["swarm", "init", "--advertise-addr", "10.77.0.1"])?;
    let token = manager.rnctl(&["swarm", "join-token", "-q", "worker"])?;
    shell(&worker.ns, "ip addr add 10.78.0.2/32 dev eth0")?;
    worker.rnctl(&["swarm", "join", "--token", &token, "--advertise-addr", "10.78.0.2", "10.77.0.1:2377"])?;
    finds(
        manager,
        "address-unreachable",
        &["host2: it advertises 10.78.0.2", "10.77.0.2", "causes:  gossip-blocked"],
    )?;
    shell(&manager.ns, "ip route add 10.78.0.2 dev eth0")?;
    finds_nothing(manager)
}

#[test]
fn closed_port_stopped_node_and_lost_quorum_are_told_apart() -> Result<()> {
    let mut cluster = Healthy::daemons(3, &[])?;
    cluster.form(2)?;
    on_lan(&cluster, "iifname p3 tcp dport 2377 drop")?;
    finds(&cluster.hosts[2], "manager-unreachable", &["host3 -> host1, host2", "10.77.0.1:2377: no answer"])?;
    finds(cluster.manager(), "manager-unreachable", &["host3: it runs, but does not reach the managers"])?;
    cluster.hosts[2].stop(Signal::SIGKILL)?;
    finds(cluster.manager(), "node-down", &["host3"])?;
    cluster.hosts[2].start()?;
    heal_lan(&cluster)?;

    cluster.hosts[1].stop(Signal::SIGKILL)?;
    finds(
        cluster.manager(),
        "no-leader",
        &["causes:  manager-unreachable (host1 -> host2)", "not checked on host3"],
    )
    .map(drop)
}

#[test]
fn updates_elections_and_restarts_give_no_finding() -> Result<()> {
    churn(Duration::ZERO, 0)
}

#[test]
#[ignore = "takes ten minutes and all processors"]
fn ten_busy_minutes_give_no_finding() -> Result<()> {
    churn(Duration::from_secs(600), 4)
}

/// Updates a service and restarts the leader and a worker, once or for this long, while `doctor` runs on one manager after another.
fn churn(duration: Duration, busy_loops: usize) -> Result<()> {
    let mut cluster = Healthy::swarm(3, 4, &[])?;
    let sockets: Vec<_> = cluster.hosts[..3].iter().map(|host| host.socket()).collect();
    let (is_over, began) = (AtomicBool::new(false), Instant::now());
    let goes_on = || !is_over.load(Ordering::Relaxed);
    let examine = || -> Result<_> {
        let mut printed = Vec::new();
        for socket in sockets.iter().cycle().take_while(|_| goes_on()) {
            let output = Command::new(binary("rnctl")?)
                .args(["-H", socket, "doctor"])
                .stderr(Stdio::null())
                .output()?;
            printed.extend(Some(String::from_utf8(output.stdout)?).filter(|text| !text.is_empty()));
            thread::sleep(Duration::from_millis(500));
        }
        Ok(printed)
    };
    let mut disturb = || -> Result<usize> {
        let signals = [Signal::SIGKILL, Signal::SIGTERM];
        let mut rounds = 0;
        while rounds == 0 || began.elapsed() < duration {
            wait::until("the update is taken", wait::LONG, || cluster.update(&["-d", "--force", "web"]))?;
            for host in [cluster.leader()?, 3] {
                cluster.hosts[host].stop(signals[rounds % 2])?;
                cluster.hosts[host].start()?;
                cluster.wait_managers(3)?;
            }
            wait::until("it converges", wait::LONG, || converges(&cluster))?;
            rounds += 1;
        }
        Ok(rounds)
    };
    let (rounds, printed) = thread::scope(|scope| {
        (0..busy_loops).for_each(|_| _ = scope.spawn(|| while goes_on() {}));
        let (printed, rounds) = (scope.spawn(examine), disturb());
        is_over.store(true, Ordering::Relaxed);
        (rounds, printed.join().unwrap())
    });
    let (rounds, mut found) = (rounds?, printed?);
    println!("{rounds} rounds, {} examinations", found.len());
    ensure!(!found.is_empty());
    found.retain(|text| text.lines().any(|line| line.starts_with(['✗', '!'])));
    for host in &cluster.hosts {
        let log = std::fs::read_to_string(host.log())?;
        let is_alarm =
            |line: &&str| line.contains("a condition has begun") || line.contains("repaired what another");
        found.extend(log.lines().filter(is_alarm).map(|line| format!("{}: {line}", host.name)));
    }
    ensure!(found.is_empty(), "{}", found.join("\n"));
    Ok(())
}
