//! What running containers hold of a daemon, they get from the next one too.

use std::{
    fs,
    net::SocketAddr,
    os::unix::{fs::symlink, net::UnixStream},
    time::Duration,
};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, Host, http, image::IMAGE, probe, wait};
use nix::{
    mount::{MntFlags, umount2},
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use super::stock::{asking, rnctl, rnctl_with};

const INSIDE: &str = "/var/run/docker.sock";

fn pid(host: &Host, container: &str) -> Result<i32> {
    Ok(host.rnctl(&["inspect", "--format", "{{.State.Pid}}", container])?.parse()?)
}

/// Asks the daemon through the file that the container sees.
fn ping(host: &Host, container: &str) -> Result<()> {
    let socket = UnixStream::connect(format!("/proc/{}/root{INSIDE}", pid(host, container)?))?;
    let answer = http::exchange(socket, http::request("GET", "/_ping", None).as_bytes())?;
    ensure!(answer.status == 200, "{answer:?}");
    Ok(())
}

#[test]
fn a_mounted_api_socket_leads_to_the_next_daemon() -> Result<()> {
    let mut cluster = Cluster::with_image(1)?;
    let (socket, link) = (cluster.hosts[0].dir().join("rn.sock"), cluster.hosts[0].dir().join("docker.sock"));
    symlink(&socket, &link)?;
    cluster.service(&[
        "--name",
        "proxy",
        "--mount",
        &format!("type=bind,src={},dst={INSIDE}", socket.display()),
    ])?;
    cluster.wait_running("proxy", 1)?;
    let task = cluster.container(&cluster.hosts[0], "proxy")?;
    let host = &mut cluster.hosts[0];
    rnctl(
        host,
        &format!("run -d --name reader --read-only -v {}:{INSIDE}:ro {IMAGE} rn-testd", link.display()),
    )?;

    // After SIGKILL the socket's file stays, as after `systemctl stop`.
    for signal in [Signal::SIGTERM, Signal::SIGKILL, Signal::SIGTERM] {
        host.stop(signal)?;
        host.start()?;
        for container in [task.as_str(), "reader"] {
            wait::until(&format!("{container} reaches the daemon"), wait::SHORT, || ping(host, container))?;
        }
    }
    let mounts = host.exec("reader", &["grep", INSIDE, "/proc/self/mounts"])?;
    ensure!(mounts.lines().count() == 1 && mounts.contains(" ro,"), "one mount, still read-only: {mounts}");
    Ok(())
}

#[test]
fn a_container_that_starts_with_the_daemon_finds_the_api_socket() -> Result<()> {
    let mut cluster = Cluster::with_image(1)?;
    let host = &mut cluster.hosts[0];
    let socket = host.dir().join("rn.sock");
    let mount = format!("-v {}:{INSIDE}", socket.display());
    rnctl(host, &format!("run -d --name proxy --network host --restart always {mount} {IMAGE} rn-testd"))?;
    let before = pid(host, "proxy")?;
    host.stop(Signal::SIGTERM)?;
    kill(Pid::from_raw(before), Signal::SIGKILL)?;
    wait::until("it has ended", wait::SHORT, || {
        ensure!(kill(Pid::from_raw(before), None).is_err());
        Ok(())
    })?;
    host.start()?;
    wait::until("it reaches the daemon", wait::SHORT, || ping(host, "proxy"))
}

#[test]
fn a_container_whose_sandbox_has_lost_its_file_keeps_its_network() -> Result<()> {
    let mut cluster = Cluster::with_image(1)?;
    rnctl(cluster.manager(), "network create -d overlay --attachable app")?;
    cluster.service(&["--name", "web", "--network", "app", "--publish", "8080:80"])?;
    cluster.wait_running("web", 1)?;
    let task = cluster.container(&cluster.hosts[0], "web")?;
    let host = &mut cluster.hosts[0];
    rnctl(host, &format!("run -d --name overlaid --network app -p 8081:80 {IMAGE} rn-testd"))?;
    rnctl(host, &format!("run -d --name bridged -p 8082:80 {IMAGE} rn-testd"))?;
    let file = |name| host.rnctl(&["inspect", "--format", "{{.NetworkSettings.SandboxKey}}", name]);
    let files = [file(task.as_str())?, file("overlaid")?, file("bridged")?];

    host.stop(Signal::SIGTERM)?;
    for file in files {
        umount2(file.as_str(), MntFlags::MNT_DETACH)?;
        fs::remove_file(file)?;
    }
    host.start()?;
    rnctl(host, "wait --converged --timeout 60s")?;
    for port in 8080..=8082 {
        let addr = SocketAddr::new(cluster.hosts[0].v4(), port);
        wait::until(&format!("{addr} answers"), wait::SHORT, || {
            probe::get_from(&cluster.client.path(), addr, "/")
        })?;
    }
    let host = &cluster.hosts[0];
    wait::until("names lead to tasks", wait::SHORT, || {
        host.exec("overlaid", &["rn-testd", "get", "web:80"])
    })?;
    ensure!(cluster.container(host, "web")? == task, "the task was replaced");
    Ok(())
}

#[test]
fn no_name_is_unknown_while_a_daemon_starts() -> Result<()> {
    let mut cluster = Cluster::with_image(2)?;
    rnctl(cluster.manager(), "network create -d overlay --attachable app")?;
    rnctl(cluster.manager(), &format!("run -d --name far --network app {IMAGE} rn-testd"))?;
    let host = &mut cluster.hosts[1];
    rnctl(host, "network create lan")?;
    rnctl(host, &format!("run -d --name near --network app {IMAGE} rn-testd"))?;
    rnctl(host, &format!("run -d --name beside --network lan {IMAGE} rn-testd"))?;
    wait::until("they answer", wait::SHORT, || {
        host.exec("near", &["rn-testd", "get", "far:80"]).and(host.wait_served("near"))?;
        host.wait_served("beside")
    })?;
    rnctl_with(host, &format!("run -d --name overlaid --network app {IMAGE} sh -c"), &asking("far near"))?;
    rnctl_with(host, &format!("run -d --name bridged --network lan {IMAGE} sh -c"), &asking("beside"))?;
    let answers = |host: &Host, client: &str, more_than: usize| {
        wait::until(&format!("{client} goes on"), wait::LONG, || {
            let log = host.rnctl(&["logs", client])?;
            ensure!(log.lines().count() > more_than, "{log}");
            Ok(log)
        })
    };
    let before = [answers(host, "overlaid", 1)?, answers(host, "bridged", 0)?];

    host.stop(Signal::SIGTERM)?;
    // Every client asks in this time, and its question waits for the next daemon.
    std::thread::sleep(Duration::from_secs(1));
    host.start()?;
    for (client, before) in ["overlaid", "bridged"].into_iter().zip(before) {
        let log = answers(host, client, before.lines().count() + 3)?;
        // On a busy machine, the daemon may be away for longer than a resolver waits.
        let is_wrong = |line: &str| line.contains("failed") && !line.contains("Temporary failure");
        ensure!(!log[before.len()..].lines().any(is_wrong), "{client}: {log}");
    }
    Ok(())
}

#[test]
fn a_bridges_table_with_other_rules_is_replaced() -> Result<()> {
    let mut cluster = Cluster::with_image(1)?;
    let host = &mut cluster.hosts[0];
    rnctl(host, "network create lan")?;
    rnctl(host, &format!("run -d --name web --network lan -p 8080:80 {IMAGE} rn-testd"))?;
    host.stop(Signal::SIGTERM)?;
    cluster_tests::lan::run(host.ns.command("nft").args(["flush", "table", "inet", "rn-bridge"]))?;
    host.start()?;
    rnctl(host, "wait --converged --timeout 60s")?;
    let addr = SocketAddr::new(host.v4(), 8080);
    wait::until("it answers", wait::SHORT, || probe::get_from(&cluster.client.path(), addr, "/").map(drop))
}
