//! A daemon that starts does not wait for what has nothing to do with its API, and does not give up on what passes.

use std::{fs, net::UdpSocket, time::Duration};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, image::IMAGE, lan::run, wait};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use skip::Need;

#[test]
fn a_network_that_cannot_work_does_not_delay_the_start() -> Result<()> {
    if skip::unless(&[Need::Root, Need::Namespaces, Need::Device("macvlan")]) {
        return Ok(());
    }
    let mut cluster = Cluster::without_swarm(1)?;
    let host = &mut cluster.hosts[0];
    run(host.ns.command("ip").args(["link", "add", "lan0", "type", "bridge"]))?;
    host.rnctl(&[
        "network",
        "create",
        "-d",
        "macvlan",
        "--subnet=172.16.86.0/24",
        "-o",
        "parent=lan0",
        "lan",
    ])?;
    host.rnctl(&["run", "-d", "--network", "lan", IMAGE, "sleep", "1000"])?;
    host.stop(Signal::SIGTERM)?;
    run(host.ns.command("ip").args(["link", "del", "lan0"]))?;
    host.start()?;
    wait::until("the network's fault is shown", wait::SHORT, || {
        let warnings = host.rnctl(&["info", "--format", "{{json .Warnings}}"])?;
        ensure!(warnings.contains("lan0"), "{warnings}");
        Ok(())
    })?;
    // What a daemon says that has waited for the network and given up.
    let log = fs::read_to_string(host.log())?;
    ensure!(!log.contains("cannot remove all"), "{log}");
    Ok(())
}

#[test]
fn a_shim_that_does_not_answer_does_not_delay_the_start() -> Result<()> {
    let mut cluster = Cluster::without_swarm(1)?;
    let host = &mut cluster.hosts[0];
    host.rnctl(&["run", "-d", "--name", "idle", IMAGE, "sleep", "1000"])?;
    let pid = host.rnctl(&["inspect", "--format", "{{.State.Pid}}", "idle"])?;
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let shim = status.lines().find_map(|line| line.strip_prefix("PPid:")).context("no parent")?;
    let shim = Pid::from_raw(shim.trim().parse()?);
    host.stop(Signal::SIGTERM)?;
    kill(shim, Signal::SIGSTOP)?;
    host.launch()?;
    // Requests to a shim are given ten seconds.
    let (waited, listed) =
        cluster_tests::host::timed(|| wait::until("it answers", wait::LONG, || host.containers()))?;
    ensure!(waited < Duration::from_secs(10) * wait::patience(), "it has waited for the shim: {waited:?}");
    ensure!(listed == ["idle"], "{listed:?}");
    kill(shim, Signal::SIGCONT)?;
    host.exec("idle", &["true"]).map(drop)
}

#[test]
fn a_node_returns_to_its_swarm_when_its_gossip_port_is_free_again() -> Result<()> {
    let mut cluster = Cluster::swarm(1)?;
    let host = &mut cluster.hosts[0];
    host.stop(Signal::SIGTERM)?;
    let taken = host.ns.enter(|| UdpSocket::bind("0.0.0.0:7946"))??;
    host.start()?;
    wait::until("it names the cause", wait::SHORT, || {
        let error = host.rnctl(&["info", "--format", "{{.Swarm.Error}}"])?;
        ensure!(error.contains("in use"), "{error}");
        Ok(())
    })?;
    drop(taken);
    cluster.wait_ready(1)
}
