//! Containers of other runtimes on rn's networks: with podman, and with a caller that uses the CNI plugin in every wrong way.

use std::{
    io::Write,
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Client, Cluster, Host, Namespace,
    host::binary,
    image::IMAGE,
    lan::run,
    podman::{PODMAN, Podman},
    probe, wait,
};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(30);

fn server(host: &Host, name: &str, network: &str) -> Result<()> {
    Client::Rnctl.serve(host, name, &format!("--hostname {name} --network {network}"))
}

#[test]
fn a_container_of_podman_is_on_a_bridge_of_ours() -> Result<()> {
    if skip::unless(&PODMAN) {
        return Ok(());
    }
    let cluster = Cluster::without_swarm(1)?;
    let outside = cluster.client.path();
    let host = cluster.manager();
    host.rnctl(&["network", "create", "--subnet", "10.44.0.0/24", "--subnet", "fd44::/64", "app"])?;
    server(host, "ours", "app")?;
    {
        let podman = Podman::new(host)?;
        podman.network("app")?;
        let id = podman.serve("theirs", &["--network", "app:ip=10.44.0.9,alias=db", "-p", "8080:80"])?;
        // Both containers know each other by name and by address.
        ensure!(podman.get("theirs", "ours:80")?.starts_with("ours "));
        for name in ["theirs", "db", &id[..12], "10.44.0.9"] {
            let answer = host.exec("ours", &["rn-testd", "get", &format!("{name}:80")])?;
            ensure!(answer.starts_with("theirs "), "{name}: {answer}");
        }
        let published = probe::get_from(&outside, (host.v4(), 8080).into(), "/")?;
        ensure!(
            published.contains(&cluster.client_port.v4.to_string()),
            "the client keeps its address: {published}"
        );
        ensure!(probe::get_from(&outside, (host.v6(), 8080).into(), "/")?.starts_with("theirs "));

        let there = host.rnctl(&["network", "inspect", "--format", "{{json .Containers}}", "app"])?;
        ensure!(
            there.contains(&id) && there.contains("\"theirs\"") && there.contains("10.44.0.9/24"),
            "{there}"
        );
        host.says(&["network", "rm", "app"], &["active endpoints"])?;
        host.says(&["run", "--network", "app", "--ip", "10.44.0.9", IMAGE, "true"], &["10.44.0.9"])?;
        host.says(&["run", "-p", "8080:80", IMAGE, "true"], &["8080"])?;
    }
    // Everything was removed with the container, so its address and port can be used again.
    let there = host.rnctl(&["network", "inspect", "--format", "{{json .Containers}}", "app"])?;
    ensure!(!there.contains("theirs"), "{there}");
    host.rnctl(&["run", "--rm", "--network", "app", "--ip", "10.44.0.9", "-p", "8080:80", IMAGE, "true"])?;
    host.rnctl(&["rm", "-f", "ours"])?;
    host.rnctl(&["network", "rm", "app"])?;
    let links = host.ns.command("ip").args(["-br", "link"]).output()?;
    let links = String::from_utf8_lossy(&links.stdout).into_owned();
    ensure!(!links.contains("br-") && !links.contains("rnb"), "something is left: {links}");
    Ok(())
}

#[test]
fn a_container_of_podman_is_on_an_overlay_and_outlives_the_daemon() -> Result<()> {
    if skip::unless(&PODMAN) {
        return Ok(());
    }
    let mut cluster = Cluster::with_image(2)?;
    cluster.manager().rnctl(&["network", "create", "-d", "overlay", "--attachable", "ovnet"])?;
    cluster.service(&["--name", "web", "--network", "ovnet", "--replicas", "2"])?;
    cluster.wait_running("web", 2)?;
    server(&cluster.hosts[1], "ours", "ovnet")?;
    let socket = cluster.hosts[0].socket();
    let beside = cluster.hosts[0].beside("podman")?;
    let podman = Podman::new(&beside)?;
    podman.network_at("ovnet", &socket)?;
    podman.serve("theirs", &["--network", "ovnet", "-p", "8085:80"])?;
    let known = |cluster: &Cluster, when: &str| {
        wait::until(when, LIMIT, || {
            ensure!(podman.get("theirs", "ours:80")?.starts_with("ours "));
            podman.get("theirs", "web:80")?;
            ensure!(cluster.hosts[1].exec("ours", &["rn-testd", "get", "theirs:80"])?.starts_with("theirs "));
            let port = (cluster.hosts[0].v4(), 8085).into();
            ensure!(probe::get_from(&cluster.client.path(), port, "/")?.starts_with("theirs "));
            Ok(())
        })
    };
    known(&cluster, "at first")?;
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        cluster.hosts[0].stop(signal)?;
        let addr = cluster.hosts[1].exec("ours", &["nslookup", "theirs"])?;
        ensure!(
            cluster.hosts[1].exec("ours", &["rn-testd", "get", "theirs:80"]).is_ok(),
            "while it is away: {addr}"
        );
        cluster.hosts[0].start()?;
        known(&cluster, "after a restart of the daemon")?;
    }
    let shown =
        cluster.hosts[0].rnctl(&["network", "inspect", "--format", "{{json .Containers}}", "ovnet"])?;
    ensure!(shown.contains("\"theirs\""), "{shown}");
    drop(podman);
    wait::until("nobody knows it any more", LIMIT, || {
        ensure!(cluster.hosts[1].exec("ours", &["nslookup", "theirs"]).is_err());
        Ok(())
    })?;
    cluster.hosts[1].rnctl(&["rm", "-f", "ours"])?;
    cluster.manager().rnctl(&["service", "rm", "web"])?;
    cluster.manager().rnctl(&["network", "rm", "ovnet"])?;
    Ok(())
}

/// A container runtime that calls the plugin.
struct Caller<'a> {
    host: &'a Host,
    container: &'a str,
    netns: String,
}

impl Caller<'_> {
    /// Calls the plugin. Returns whether it succeeded, and its answer.
    fn ask(&self, command: &str, ifname: &str, config: &Value) -> Result<(bool, Value)> {
        let mut config = config.clone();
        config["type"] = "rn-cni".into();
        config["host"] = self.host.socket().into();
        let mut child = Command::new(binary("rn-cni")?)
            .env_clear()
            .env("CNI_COMMAND", command)
            .env("CNI_CONTAINERID", self.container)
            .env("CNI_NETNS", &self.netns)
            .env("CNI_IFNAME", ifname)
            .env("CNI_PATH", "/opt/cni/bin")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        child.stdin.take().context("stdin")?.write_all(config.to_string().as_bytes())?;
        let output = child.wait_with_output()?;
        let said =
            if output.stdout.is_empty() { Value::Null } else { serde_json::from_slice(&output.stdout)? };
        println!("{command} {} {ifname}: {said}", self.container);
        Ok((output.status.success(), said))
    }

    fn done(&self, command: &str, ifname: &str, config: &Value) -> Result<Value> {
        let (ok, said) = self.ask(command, ifname, config)?;
        ensure!(ok, "{command} {ifname}: {said}");
        Ok(said)
    }

    fn refused(&self, command: &str, ifname: &str, config: &Value, code: u64, words: &str) -> Result<()> {
        let (ok, said) = self.ask(command, ifname, config)?;
        let told = said["msg"].as_str().unwrap_or_default();
        ensure!(
            !ok && said["code"] == code && told.contains(words),
            "{command} {ifname}: {code} {words:?}: {said}"
        );
        Ok(())
    }
}

fn on(version: &str, network: &str) -> Value {
    json!({"cniVersion": version, "name": network})
}

#[test]
fn del_tells_when_it_cannot_be_stored_and_the_rest_can_still_be_removed() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let pod = Namespace::new("pod")?;
    let caller = Caller { host, container: "pod", netns: pod.path().display().to_string() };
    for (ifname, network) in [("eth0", "one"), ("eth1", "two")] {
        host.rnctl(&["network", "create", network])?;
        caller.done("ADD", ifname, &on("1.0.0", network))?;
    }
    let records = host.exec_root().join("cni");
    run(Command::new("mount").args(["--bind", "-o", "ro"]).args([&records, &records]))?;
    let answer = caller.ask("DEL", "eth1", &on("1.0.0", "two"));
    run(Command::new("umount").arg(&records))?;
    let (ok, said) = answer?;
    ensure!(!ok && said.to_string().contains("cannot be stored"), "{said}");
    caller.done("DEL", "eth1", &on("1.0.0", "two"))?;
    caller.done("DEL", "eth0", &on("1.0.0", "one"))?;
    ensure!(std::fs::read_dir(&records)?.next().is_none(), "a record is left");
    host.rnctl(&["network", "rm", "one", "two"]).map(drop)
}

/// A runtime that uses the plugin wrongly gets an error that says why, and leaves nothing behind.
#[test]
fn cni_errors_name_their_cause_and_leak_nothing() -> Result<()> {
    let cluster = Cluster::daemons(1)?;
    let host = cluster.manager();
    host.rnctl(&["network", "create", "--subnet", "10.44.0.0/24", "app"])?;
    host.rnctl(&["network", "create", "--subnet", "10.45.0.0/24", "back"])?;
    let namespace = Namespace::new("pod")?;
    let pod = Caller { host, container: "pod.1", netns: namespace.path().display().to_string() };
    let ip = |words: &str| {
        let output = namespace.command("ip").args(words.split(' ')).output()?;
        anyhow::Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    };

    let added = pod.done("ADD", "eth0", &on("0.4.0", "app"))?;
    ensure!(added["ips"][0]["address"] == "10.44.0.2/24" && added["ips"][0]["version"] == "4", "{added}");
    ensure!(
        added["interfaces"][0]["sandbox"] == pod.netns.as_str()
            && added["dns"]["nameservers"][0] == "127.0.0.11"
    );
    ensure!(ip("route")?.contains("default via 10.44.0.1 dev eth0"), "{}", ip("route")?);
    pod.refused("ADD", "eth0", &on("1.0.0", "app"), 100, "already has an interface eth0")?;
    pod.refused("ADD", "eth1", &on("1.0.0", "app"), 100, "already connected to network app")?;
    pod.refused("ADD", "eth1", &on("1.0.0", "nowhere"), 7, "nowhere not found")?;
    pod.refused("ADD", "eth1", &on("1.0.0", "host"), 7, "host")?;
    pod.refused("ADD", "a/b", &on("1.0.0", "back"), 4, "CNI_IFNAME")?;
    pod.refused("ADD", "eth1", &on("7.0.0", "back"), 1, "7.0.0")?;
    let mut config = on("1.0.0", "back");
    config["runtimeConfig"] = json!({"ips": ["10.99.0.1"]});
    pod.refused("ADD", "eth1", &config, 7, "10.99.0.1")?;
    let nowhere = Caller { host, container: "pod2", netns: "/run/netns/none".into() };
    nowhere.refused("ADD", "eth0", &on("1.0.0", "app"), 7, "/run/netns/none")?;
    let machine = Caller { host, container: "pod3", netns: host.ns.path().display().to_string() };
    machine.refused("ADD", "eth0", &on("1.0.0", "app"), 7, "uses the host's network")?;
    // Interfaces that somebody else has created there are not touched.
    ip("link add eth1 type bridge")?;
    pod.refused("ADD", "eth1", &on("1.0.0", "back"), 100, "an interface eth1, which rn did not create")?;
    ensure!(ip("-d link show eth1")?.contains("bridge"));

    // A second network. As with Docker, the default route is on the network whose name comes first.
    let back = pod.done("ADD", "net1", &on("1.1.0", "back"))?;
    let addr = back["ips"][0]["address"].as_str().unwrap_or_default();
    ensure!(back["interfaces"][0]["mtu"] == 1500 && addr.starts_with("10.45.0."), "{back}");
    let check = |ifname: &str, network: &str, told: &Value| {
        let mut config = on("1.1.0", network);
        config["prevResult"] = told.clone();
        pod.ask("CHECK", ifname, &config)
    };
    ensure!(check("net1", "back", &back)?.0 && check("eth0", "app", &added)?.0);
    ensure!(!check("net1", "back", &added)?.0, "the runtime was told something else");
    // The daemon repairs this by itself, so it may take several attempts to see the error.
    wait::until("what is wrong is told", LIMIT, || {
        ip("link set net1 down")?;
        let (_, said) = check("net1", "back", &back)?;
        ensure!(said["msg"].as_str().is_some_and(|told| told.contains("net1 is down")), "{said}");
        Ok(())
    })?;
    wait::until("it is put right", LIMIT, || {
        ensure!(check("net1", "back", &back)?.0);
        Ok(())
    })?;

    pod.done("STATUS", "", &on("1.1.0", "app"))?;
    pod.refused("STATUS", "", &on("1.1.0", "nowhere"), 50, "nowhere")?;
    let mut collect = on("1.1.0", "back");
    collect["cni.dev/valid-attachments"] = json!([{"containerID": "pod.1", "ifname": "net1"}]);
    pod.done("GC", "", &collect)?;
    ensure!(ip("-br link")?.contains("net1"), "it is valid");
    collect["cni.dev/valid-attachments"] = json!([]);
    pod.done("GC", "", &collect)?;
    let links = ip("-br link")?;
    ensure!(!links.contains("net1") && links.contains("eth0"), "only of that configuration: {links}");

    for _ in 0..2 {
        pod.done("DEL", "eth0", &on("1.0.0", "app"))?;
    }
    let links = ip("-br link")?;
    ensure!(!links.contains("eth0") && links.contains("eth1"), "{links}");
    let rules = namespace.command("nft").args(["list", "tables"]).output()?;
    ensure!(rules.stdout.is_empty(), "{}", String::from_utf8_lossy(&rules.stdout));
    pod.refused(
        "CHECK",
        "eth0",
        &json!({"cniVersion": "1.0.0", "name": "app", "prevResult": added}),
        3,
        "no interface",
    )?;

    // The runtime dies and never reports the end of its container.
    pod.done("ADD", "eth0", &on("1.0.0", "app"))?;
    drop(namespace);
    wait::until("the network is free", LIMIT, || host.rnctl(&["network", "rm", "app"]).map(drop))?;
    host.rnctl(&["network", "rm", "back"])?;
    Ok(())
}
