//! Devices and privileges for services, on the nodes that allow them.

use std::fs;

use anyhow::{Context, Result, ensure};
use cluster_tests::{Client, Cluster, Host, image::IMAGE, wait};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn wait_said(cluster: &Cluster, service: &str, text: &str) -> Result<()> {
    wait::until(text, wait::SHORT, || {
        let listed = cluster.manager().rnctl(&["service", "ps", "--no-trunc", service])?;
        ensure!(listed.contains(text), "{listed}");
        Ok(())
    })
}

/// Whether the service's task on this host can do that.
fn can(cluster: &Cluster, host: &Host, service: &str, script: &str) -> Result<bool> {
    Ok(host.exec(&cluster.container(host, service)?, &["sh", "-c", script]).is_ok())
}

#[test]
fn tasks_get_what_their_node_allows_and_say_what_it_does_not() -> Result<()> {
    const READ: &str = "test $(head -c 4 /dev/sensor | wc -c) = 4";
    const MOUNT: &str = "mkdir -p /m && mount -t tmpfs none /m";
    let mut cluster = Cluster::without_swarm(2)?;
    let settings = cluster.hosts[1].dir().join("grants.json");
    fs::write(&settings, "{}")?;
    cluster.hosts[1].stop(Signal::SIGTERM)?;
    cluster.hosts[1].flags.push(format!("--config-file={}", settings.display()));
    cluster.hosts[1].start()?;
    cluster.form(1)?;
    let (manager, worker) = (cluster.manager(), &cluster.hosts[1]);
    let allow = |json: &str| {
        fs::write(&settings, json)?;
        anyhow::Ok(kill(Pid::from_raw(worker.pid().context("a daemon")?), Signal::SIGHUP)?)
    };
    let create = |flags: &str| {
        manager.rnctl(&words(&format!("service create -d --no-resolve-image {flags} {IMAGE} rn-testd")))
    };

    create("--name sensor --update-monitor 200ms --device /dev/zero:/dev/sensor:r")?;
    wait_said(
        &cluster,
        "sensor",
        "device /dev/zero not allowed by setting allow-service-devices on 2 nodes",
    )?;
    for (n, client) in Client::all().into_iter().enumerate() {
        let line = format!(
            "service create -d --no-resolve-image --name root{n} -l rn.privileged=true {IMAGE} rn-testd"
        );
        client.run(manager, &line)?;
    }
    wait_said(&cluster, "root0", "allow-privileged-services")?;

    allow(r#"{"allow-service-devices": ["/dev/zero"]}"#)?;
    cluster.wait_running("sensor", 1)?;
    ensure!(can(&cluster, worker, "sensor", READ)? && !can(&cluster, worker, "sensor", MOUNT)?);
    ensure!(cluster.running("root0")?.0.is_empty());

    allow(r#"{"allow-privileged-services": true}"#)?;
    for n in 0..Client::all().len() {
        cluster.wait_running(&format!("root{n}"), 1)?;
        ensure!(can(&cluster, worker, &format!("root{n}"), MOUNT)?);
    }
    cluster.update(&words("--device-rm /dev/sensor --privileged sensor"))?;
    ensure!(!can(&cluster, worker, "sensor", READ)? && can(&cluster, worker, "sensor", MOUNT)?);

    create("--name either --mode global --privileged -l rn.host-access=preferred")?;
    cluster.wait_running("either", 2)?;
    ensure!(can(&cluster, worker, "either", MOUNT)? && !can(&cluster, manager, "either", MOUNT)?);
    wait_said(&cluster, "either", "runs without: privileged mode not allowed")?;
    manager.says(&words("service update --label-add rn.devices=sda sensor"), &["rn.devices", "absolute"])
}
