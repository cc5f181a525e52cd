//! Clocks that are wrong by days or years for a while, and are then put right.

use std::{fs, path::PathBuf};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Host, wait};
use nix::sys::signal::Signal;

const DAY: i64 = 24 * 3600;
const YEAR: i64 = 365 * DAY;

fn certificate(host: &Host) -> Result<String> {
    Ok(fs::read_to_string(host.data_root().join("swarm/certificates/swarm-node.crt"))?)
}

fn wait_renewed(host: &Host, before: &str) -> Result<()> {
    wait::until(&format!("{} renews its certificate", host.name), wait::LONG, || {
        ensure!(certificate(host)? != before);
        Ok(())
    })
}

fn restart(host: &mut Host, clock: i64) -> Result<()> {
    host.stop(Signal::SIGTERM)?;
    host.clock = clock;
    host.start()
}

fn clock_file(host: &Host) -> PathBuf {
    host.dir().join("clock")
}

/// Daemons whose clocks are off by `clock` seconds, until [`step`] changes that.
fn daemons(n: usize, clock: i64) -> Result<Cluster> {
    let mut cluster = Cluster::daemons(n)?;
    for host in &mut cluster.hosts {
        fs::write(clock_file(host), format!("{clock:+}s"))?;
        // The file counts only without the variable.
        host.wrapper = ["env", "-u", "FAKETIME"].map(str::to_owned).into();
        host.env.push(("FAKETIME_TIMESTAMP_FILE", clock_file(host).display().to_string()));
        host.env.push(("FAKETIME_CACHE_DURATION", "1".into()));
        restart(host, 1)?;
    }
    Ok(cluster)
}

/// Sets the clock of a running daemon.
fn step(host: &Host, clock: i64) -> Result<()> {
    let draft = clock_file(host).with_extension("new");
    fs::write(&draft, format!("{clock:+}s"))?;
    Ok(fs::rename(draft, clock_file(host))?)
}

/// Checks that every node can get a new certificate, and has a session.
fn is_whole(cluster: &Cluster) -> Result<()> {
    let manager = cluster.manager();
    let before = wait::until("a leader answers", wait::LONG, || {
        let before = manager.rnctl(&["swarm", "ca"])?;
        manager.rnctl(&["swarm", "ca", "--rotate", "--detach"]).map(|_| before)
    })?;
    wait::until("all nodes have moved to the new root", wait::LONG, || {
        ensure!(manager.rnctl(&["swarm", "ca"])? != before, "{}", manager.rnctl(&["node", "ls"])?);
        Ok(())
    })?;
    cluster.wait_ready(cluster.hosts.len())
}

#[test]
fn sole_manager_recovers_from_a_start_with_a_wrong_clock() -> Result<()> {
    let mut cluster = Cluster::swarm(2)?;
    for clock in [80 * DAY, -3 * YEAR] {
        let before = certificate(cluster.manager())?;
        restart(&mut cluster.hosts[0], clock)?;
        wait_renewed(cluster.manager(), &before)?;
        restart(&mut cluster.hosts[0], 0)?;
        is_whole(&cluster)?;
    }
    Ok(())
}

#[test]
fn swarm_begun_with_wrong_clocks_goes_on_when_they_are_set() -> Result<()> {
    for clock in [-50 * YEAR, 5 * YEAR] {
        let cluster = daemons(2, clock)?;
        cluster.form(1)?;
        let before = certificate(&cluster.hosts[1])?;
        cluster.hosts.iter().try_for_each(|host| step(host, 0))?;
        wait_renewed(&cluster.hosts[1], &before)?;
        is_whole(&cluster)?;
    }
    Ok(())
}

#[test]
fn managers_and_workers_recover_from_steps_of_their_clocks() -> Result<()> {
    let cluster = daemons(4, 0)?;
    cluster.form(3)?;
    let leader = cluster.leader()?;
    let steps = [(3, 80 * DAY), ((leader + 1) % 3, -2 * YEAR), (leader, 3 * YEAR)];
    for (host, clock) in steps.map(|(host, clock)| (&cluster.hosts[host], clock)) {
        let before = certificate(host)?;
        step(host, clock)?;
        wait_renewed(host, &before)?;
    }
    cluster.hosts.iter().try_for_each(|host| step(host, 0))?;
    is_whole(&cluster)?;
    cluster.wait_managers(3)?;
    let renewals = fs::read_to_string(cluster.hosts[3].log())?.matches("certificate renewed").count();
    ensure!(renewals < 10, "the worker has renewed {renewals} times");
    Ok(())
}

#[test]
fn workers_follow_a_restore_after_an_epoch_of_the_future() -> Result<()> {
    let mut cluster = Cluster::daemons(3)?;
    let spare = cluster.hosts.remove(2);
    cluster.form(1)?;
    let file = spare.dir().join("swarm.backup").display().to_string();
    cluster.manager().rnctl(&["swarm", "backup", &file])?;
    restart(&mut cluster.hosts[0], 30 * DAY)?;
    cluster.manager().rnctl(&["swarm", "init", "--force-new-cluster"])?;
    wait::until("the worker is in the new epoch", wait::LONG, || {
        cluster.manager().rnctl(&["wait", "--converged", "--timeout", "30s"])
    })?;

    cluster.hosts[0].stop(Signal::SIGKILL)?;
    spare.rnctl(&["swarm", "restore", "--advertise-addr", &spare.advertised(), &file])?;
    cluster.hosts[0] = spare;
    cluster.wait_ready(2)?;
    cluster.manager().rnctl(&["wait", "--converged", "--timeout", "60s"]).map(drop)
}
