//! Devices and privileges for services, on the nodes that allow them.

use std::fs;

use anyhow::{Context, Result, ensure};
use cluster_tests::{Client, Cluster, Host, image::IMAGE, wait};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::json;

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

#[test]
fn cdi_gives_containers_the_cards_they_name_and_each_task_its_own() -> Result<()> {
    let mut cluster = Cluster::without_swarm(1)?;
    let host = &mut cluster.hosts[0];
    let (dir, driver, mark) = (host.dir().join("cdi"), host.dir().join("driver"), host.dir().join("mark"));
    let card = |name: &str, nodes: &[u8]| {
        let nodes = Vec::from_iter(
            nodes.iter().map(|n| json!({"path": format!("/dev/card{n}"), "hostPath": "/dev/zero"})),
        );
        json!({"name": name, "containerEdits": {"deviceNodes": nodes}})
    };
    let spec = json!({
        "cdiVersion": "0.6.0",
        "kind": "nvidia.com/gpu",
        "devices": [card("0", &[0]), card("1", &[1]), card("GPU-aa11", &[0]), card("GPU-bb22", &[1]), card("all", &[0, 1])],
        "containerEdits": {
            "env": ["DRIVER=/opt/driver"],
            "mounts": [{"hostPath": driver, "containerPath": "/opt/driver", "options": ["ro", "bind"]}],
            "hooks": [{"hookName": "createContainer", "path": "/usr/bin/touch", "args": ["touch", mark]}],
        },
    });
    fs::create_dir(&dir)?;
    fs::write(&driver, "v1")?;
    fs::write(dir.join("nvidia.json"), spec.to_string())?;
    let settings = json!({"cdi-spec-dirs": [dir], "default-runtime": "nvidia", "node-generic-resources": ["NVIDIA-GPU=GPU-aa", "NVIDIA-GPU=GPU-bb"]});
    fs::write(dir.join("settings"), settings.to_string())?;
    host.stop(Signal::SIGTERM)?;
    host.flags.push(format!("--config-file={}", dir.join("settings").display()));
    host.start()?;

    let script = "cd /dev; head -c1 card* >/dev/null && echo card* $(cat $DRIVER)";
    for (flag, cards) in [
        ("--gpus=all", "card0 card1 v1"),
        ("--gpus=1", "card0 v1"),
        ("--device=nvidia.com/gpu=1", "card1 v1"),
    ] {
        ensure!(
            host.rnctl(&["run", "--rm", "--network=none", flag, IMAGE, "sh", "-c", script])? == cards,
            "{flag}"
        );
    }
    ensure!(mark.exists(), "the hook has not run");
    ensure!(host.rnctl(&["info", "--format", "{{json .DiscoveredDevices}}"])?.contains("nvidia.com/gpu=1"));
    host.says(&["run", "--rm", "--device=nvidia.com/gpu=7", IMAGE, "true"], &["nvidia.com/gpu=7"])?;
    for stage in ["createRuntime", "createContainer"] {
        let hook = json!({"hookName": stage, "path": "/bin/sh", "args": ["sh", "-c", "echo old $0; exit 1", "driver"]});
        let devices = json!([{"name": "0", "containerEdits": {"hooks": [hook]}}]);
        fs::write(
            dir.join("broken.json"),
            json!({"cdiVersion": "0.6.0", "kind": "example.com/gpu", "devices": devices}).to_string(),
        )?;
        host.says(
            &["run", "--rm", "--device=example.com/gpu=0", IMAGE, "true"],
            &["/bin/sh -c", "old driver"],
        )?;
    }

    cluster.form(1)?;
    cluster.service(&words("--name train --replicas 2 --generic-resource NVIDIA-GPU=1"))?;
    cluster.wait_running("train", 2)?;
    let host = cluster.manager();
    let mut cards: Vec<_> = host
        .containers()?
        .iter()
        .map(|task| host.exec(task, &["sh", "-c", script]))
        .collect::<Result<_>>()?;
    cards.sort();
    ensure!(cards == ["card0 v1", "card1 v1"], "{cards:?}");
    Ok(())
}
