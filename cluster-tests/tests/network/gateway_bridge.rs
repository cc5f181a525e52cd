//! A gateway bridge (`rn_gwbridge`) that the user has created, with custom settings.

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Host, lan::run, wait};
use nix::sys::signal::Signal;
use serde_json::Value;

const ICC: &str = "com.docker.network.bridge.enable_icc";
const MASQUERADE: &str = "com.docker.network.bridge.enable_ip_masquerade";

fn bridge(host: &Host) -> Result<Value> {
    let text = host.rnctl(&["network", "inspect", "rn_gwbridge"])?;
    let all: Value = serde_json::from_str(&text)?;
    Ok(all[0].clone())
}

/// The address of a task on the gateway bridge.
fn place(host: &Host, container: &str) -> Result<String> {
    let id = host.rnctl(&["inspect", "--format", "{{.Id}}", container])?;
    let shown = bridge(host)?;
    let addr =
        shown["Containers"][&id]["IPv4Address"].as_str().with_context(|| format!("{id}: {shown:#}"))?;
    Ok(addr.split('/').next().unwrap_or_default().to_owned())
}

fn reaches(host: &Host, container: &str, addr: &str) -> bool {
    host.exec(container, &["ping", "-c", "1", "-W", "3", addr]).is_ok()
}

/// The swarm's tasks use a gateway bridge that the user has created, and it is kept afterwards.
#[test]
fn a_bridge_made_by_hand_is_the_swarms_and_is_kept() -> Result<()> {
    let mut cluster = Cluster::daemons(2)?;
    let create = ["network", "create", "--subnet", "10.11.0.0/16", "--gateway", "10.11.0.7"];
    for (host, icc) in cluster.hosts.iter().zip(["true", "false"]) {
        let icc = format!("{ICC}={icc}");
        let options = ["--opt", &icc, "--opt", "com.docker.network.bridge.name=way_out", "rn_gwbridge"];
        host.rnctl(&[&create[..], &options].concat())?;
        host.says(&[&create[..], &["rn_gwbridge"]].concat(), &["rn_gwbridge already exists"])?;
        host.says(&[&create[..], &["docker_gwbridge"]].concat(), &["rn_gwbridge already exists"])?;
    }
    cluster.form(1)?;
    cluster.import()?;
    let manager = cluster.manager();
    manager.rnctl(&["network", "create", "-d", "overlay", "app"])?;
    for name in ["a", "b"] {
        cluster.service(&["--name", name, "--network", "app", "--mode", "global", "--publish", "80"])?;
        cluster.wait_running(name, 2)?;
    }
    for (host, icc) in cluster.hosts.iter().zip([true, false]) {
        let shown = bridge(host)?;
        ensure!(shown["IPAM"]["Config"][0]["Subnet"] == "10.11.0.0/16", "{shown:#}");
        ensure!(shown["Options"][ICC].as_str() == Some(if icc { "true" } else { "false" }), "{shown:#}");
        let device = run(host.ns.command("ip").args(["-o", "addr", "show", "dev", "way_out"]))?;
        let device = String::from_utf8_lossy(&device.stdout).into_owned();
        ensure!(device.contains("10.11.0.7/16"), "{device}");
        let [a, b] = ["a", "b"].map(|name| cluster.container(host, name));
        let (a, b) = (a?, b?);
        let other = place(host, &b)?;
        let routes = host.exec(&a, &["ip", "route"])?;
        ensure!(other.starts_with("10.11.") && routes.contains("default via 10.11.0.7"), "{other}: {routes}");
        ensure!(reaches(host, &a, &other) == icc, "{a} reaches {other}: {}", !icc);
        host.says(&["network", "rm", "rn_gwbridge"], &["rn_gwbridge has active endpoints", "swarm"])?;
    }
    // The network belongs to the machine, so it survives a restart of the daemon and the end of the swarm.
    cluster.hosts[1].stop(Signal::SIGKILL)?;
    cluster.hosts[1].start()?;
    let second = &cluster.hosts[1];
    let id = bridge(second)?["Id"].clone();
    wait::until("the tasks are where they were", wait::LONG, || {
        let b = cluster.container(second, "b")?;
        ensure!(place(second, &b)?.starts_with("10.11."));
        Ok(())
    })?;
    second.rnctl(&["swarm", "leave"])?;
    ensure!(bridge(second)?["Id"] == id);
    wait::until("it can be removed", wait::SHORT, || {
        second.rnctl(&["network", "rm", "rn_gwbridge"]).map(drop)
    })?;
    ensure!(
        run(second.ns.command("ip").args(["link", "show", "dev", "way_out"])).is_err(),
        "the device stays"
    );
    ensure!(!second.rnctl(&["network", "ls"])?.contains("rn_gwbridge"));
    Ok(())
}

#[test]
fn without_masquerade_tasks_are_seen_by_their_own_addresses() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let plain = format!("{MASQUERADE}=false");
    host.rnctl(&["network", "create", "--subnet", "10.11.0.0/16", "--opt", &plain, "rn_gwbridge"])?;
    for (more, words) in [
        (&["--internal"][..], &["cannot be internal"][..]),
        (&["--opt", "com.docker.network.bridge.host_binding_ipv4=127.0.0.1"], &["host_binding_ipv4"]),
    ] {
        host.rnctl(&["network", "rm", "rn_gwbridge"])?;
        host.says(&[&["network", "create"][..], more, &["rn_gwbridge"]].concat(), words)?;
        host.rnctl(&["network", "create", "--subnet", "10.11.0.0/16", "--opt", &plain, "rn_gwbridge"])?;
    }
    // Docker's name does as well.
    host.rnctl(&["network", "rm", "docker_gwbridge"])?;
    host.rnctl(&["network", "create", "--subnet", "10.11.0.0/16", "--opt", &plain, "docker_gwbridge"])?;
    cluster.form(1)?;
    host.rnctl(&["network", "create", "-d", "overlay", "app"])?;
    cluster.service(&["--name", "web", "--network", "app"])?;
    cluster.wait_running("web", 1)?;
    let web = cluster.container(host, "web")?;
    let own = place(host, &web)?;
    // Without masquerading, the client needs a route to the bridge.
    run(cluster.client.command("ip").args(["route", "add", "10.11.0.0/16", "via", &host.v4().to_string()]))?;
    let outside = cluster.client_port.v4;
    let server = cluster.client.enter(|| std::net::TcpListener::bind((outside, 7000)))??;
    server.set_nonblocking(true)?;
    let target = format!("{outside}:7000");
    std::thread::scope(|scope| {
        // The request gets no answer and fails. Only its source address matters.
        scope.spawn(|| host.exec(&web, &["rn-testd", "get", &target]));
        let (_, from) = wait::until("somebody asks", wait::SHORT, || Ok(server.accept()?))?;
        ensure!(from.ip().to_string() == own, "{from} asks, not {own}");
        Ok(())
    })
}
