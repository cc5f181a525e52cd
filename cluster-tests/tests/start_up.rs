//! A daemon that starts does not wait for what has nothing to do with its API.

#![allow(clippy::unwrap_used, clippy::expect_used)]

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, image::IMAGE, lan::run, wait};
use nix::sys::signal::Signal;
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
    let log = std::fs::read_to_string(host.log())?;
    ensure!(!log.contains("cannot remove all"), "{log}");
    Ok(())
}
