//! A connection between two nodes that works in one direction only. No requests are sent to tasks that cannot answer,
//! and writes reach the leader by another way.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, leaderships, probe::Load, wait};

/// Waits until the host has logged, after this many lines, that it avoids the other node's endpoints.
fn noticed(cluster: &Cluster, host: usize, lines: usize) -> Result<()> {
    let host = &cluster.hosts[host];
    wait::until(&format!("{} has noticed", host.name), wait::SHORT, || {
        let log = std::fs::read_to_string(host.log())?;
        ensure!(
            log.lines().skip(lines).any(|l| l.contains("no new connections to its endpoints")),
            "not yet"
        );
        Ok(())
    })
}

#[test]
fn requests_avoid_a_one_way_link() -> Result<()> {
    let cluster = Cluster::with_image(3)?;
    cluster.service(&["--name", "web", "--replicas", "3", "--publish", "8080:80"])?;
    cluster.wait_running("web", 3)?;
    cluster.wait_answers(8080)?;
    // The connection fails in one direction, and then in the other.
    for (from, to) in [(1, 2), (2, 1)] {
        let lines = |n: usize| -> Result<usize> {
            Ok(std::fs::read_to_string(cluster.hosts[n].log())?.lines().count())
        };
        let (one, two) = (lines(1)?, lines(2)?);
        cluster.lan.deafen(&cluster.hosts[from].port, &cluster.hosts[to].port)?;
        // Both nodes must notice, although one of them still hears the other.
        noticed(&cluster, 1, one)?;
        noticed(&cluster, 2, two)?;
        // It takes another moment until their kernels are updated.
        cluster.wait_answers_all(8080)?;
        let load = Load::start(cluster.client.path(), cluster.everywhere(8080), 0, Duration::from_millis(5));
        load.wait_for(1500);
        let report = load.stop();
        println!("{from} -> {to} lost: {} requests, {} failed", report.done, report.failures.len());
        ensure!(report.failures.is_empty(), "{:#?}", &report.failures[..report.failures.len().min(5)]);
        cluster.lan.hear()?;
        wait::until("they are friends again", wait::SHORT, || {
            for n in [1, 2] {
                let log = std::fs::read_to_string(cluster.hosts[n].log())?;
                let last = log.lines().rfind(|l| {
                    l.contains("no new connections to its endpoints") || l.contains("node is alive")
                });
                ensure!(last.is_some_and(|l| l.contains("node is alive")), "{last:?}");
            }
            Ok(())
        })?;
    }
    cluster.wait_answers(8080)?;
    Ok(())
}

#[test]
fn a_manager_that_does_not_hear_the_leader_passes_writes_on() -> Result<()> {
    let mut cluster = Cluster::managed(3, 3)?;
    let leader = cluster.leader()?;
    let (deaf, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.ask(other);
    let mark = leaderships::mark(&cluster.hosts)?;
    for round in 0..2 {
        // The other two may have held an election.
        let leader = cluster.leader()?;
        let (from, to) = [(leader, deaf), (deaf, leader)][round];
        cluster.lan.deafen(&cluster.hosts[from].port, &cluster.hosts[to].port)?;
        // Nobody has noticed yet, so the connection to the leader fails and the request takes another way.
        cluster.hosts[deaf].rnctl(&["network", "create", "-d", "overlay", &format!("early{round}")])?;
        wait::until("the leader has lost it", wait::LONG, || {
            let statuses = cluster.statuses()?;
            ensure!(
                statuses.contains(&(cluster.hosts[deaf].name.clone(), "Unreachable".into())),
                "{statuses:?}"
            );
            Ok(())
        })?;
        for n in 0..5 {
            let name = format!("round{round}n{n}");
            cluster.hosts[deaf].rnctl(&["network", "create", "-d", "overlay", &name])?;
            let list = cluster.hosts[deaf].networks()?;
            ensure!(list.contains(&name), "it reads what it wrote: {list:?}");
        }
        cluster.lan.hear()?;
        cluster.wait_managers(3)?;
    }
    leaderships::since(&cluster.hosts, mark)?.undisturbed_by(&cluster.hosts[deaf])
}
