//! How long a swarm of three managers with default settings accepts no writes after its leader was killed
//! (kill -9) or told to stop, as seen by a user of another manager. Compared with a swarm of Debian's `dockerd`.
//!
//! `make bench BENCHES=failover`

use std::{process::ExitCode, sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use cluster_tests::{
    Cluster, Lan, Namespace,
    bench::{
        self,
        dockerd::Dockerd,
        failover::{next_write, outage},
        table::{Aim, Samples, Table, Unit},
    },
    wait,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

const ROUNDS: usize = 15;
/// Docker's rounds take much longer, so it has one for this many of ours.
const BASELINE_EVERY: usize = 5;

fn main() -> ExitCode {
    bench::run("Failover", run)
}

fn run() -> Result<()> {
    let mut cluster = Cluster::managed(3, 3)?;
    let (mut ours, mut dockers) = (Samples::new(Unit::Time), Samples::new(Unit::Time));
    let mut handovers = Samples::new(Unit::Time);
    for round in 0..ROUNDS {
        ours.push_time(outage(&mut cluster, Signal::SIGKILL)?);
        handovers.push_time(outage(&mut cluster, Signal::SIGTERM)?);
        if round % BASELINE_EVERY == 0 {
            dockers.push_time(docker_failover()?);
        }
    }
    let mut table = Table::new();
    table.beside("leader killed -> next write", &ours, "dockerd", &dockers, Aim::None);
    table.figure("leader told to stop -> next write", &handovers, Aim::Below(0.1));
    table.end();
    Ok(())
}

fn docker_failover() -> Result<Duration> {
    let lan = Lan::new()?;
    let start = || -> Result<(String, Dockerd)> {
        let ns = Arc::new(Namespace::new("dockerd")?);
        Ok((lan.plug(&ns)?.v4.to_string(), Dockerd::within(ns, &[])?))
    };
    let ((at, leader), followers) = (start()?, [start()?, start()?]);
    leader.docker(&["swarm", "init", "--advertise-addr", &at])?;
    let token = leader.docker(&["swarm", "join-token", "-q", "manager"])?;
    for (own, follower) in &followers {
        follower.docker(&["swarm", "join", "--token", &token, "--advertise-addr", own, &at])?;
    }
    let client = |args: &[&str]| followers[0].1.docker(args);
    wait::until("both follow", wait::LONG, || {
        let nodes = client(&["node", "ls"])?;
        ensure!(nodes.matches("Reachable").count() == 2, "{nodes}");
        Ok(())
    })?;
    kill(Pid::from_raw(leader.pid()?), Signal::SIGKILL)?;
    next_write(client)
}
