//! Third-party network and IPAM drivers that speak Docker's plugin protocol, with `rnctl` and with `docker`.

use std::{
    fs::{self, OpenOptions},
    process::{Child, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Client, Cluster, Host, host::binary, image::IMAGE, probe, wait};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(30);

/// A plugin that runs on a host.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts the plugin `third`. `scope` is `local` or `global`.
fn start(host: &Host, scope: &str) -> Result<Running> {
    let sockets = host.exec_root().join("plugins");
    fs::create_dir_all(&sockets)?;
    let socket = sockets.join("third.sock");
    let _ = fs::remove_file(&socket);
    let log = OpenOptions::new().create(true).append(true).open(host.dir().join("plugin.log"))?;
    let mut command = host.ns.command(binary("rn-test-plugin")?);
    let child =
        command.arg(&socket).arg(scope).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
    let running = Running(child);
    wait::until("the plugin listens", LIMIT, || {
        std::os::unix::net::UnixStream::connect(&socket).map(drop).context("it does not")
    })?;
    Ok(running)
}

fn links(host: &Host) -> Result<String> {
    let output = host.ns.command("ip").args(["-br", "link"]).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Networks of a plugin support names, published ports, restarts of the daemon and restarts of the plugin.
#[test]
fn plugin_network_works_like_a_built_in_one() -> Result<()> {
    let mut cluster = Cluster::without_swarm(1)?;
    let outside = cluster.client.path();
    let host = &mut cluster.hosts[0];
    let mut plugin = start(host, "local")?;
    for client in Client::all() {
        let run = |line: &str| client.run(host, line);
        run("network create -d third --ipam-driver third --opt colour=red net3")?;
        let shown = run("network inspect net3")?;
        for words in ["\"Driver\": \"third\"", "10.66.0.0/24", "\"colour\": \"red\"", "\"Scope\": \"local\""]
        {
            ensure!(shown.contains(words), "{words}: {shown}");
        }
        ensure!(run("info")?.contains(" third"), "it is among the drivers");
        client.serve(host, "one", "--hostname one --network net3 -p 8080:80 -p 80")?;
        client.serve(host, "two", "--hostname two --network net3 --ip 10.66.0.9")?;
        client.serve(host, "other", "--hostname other")?;
        ensure!(run("exec one rn-testd get two:80")?.starts_with("two "), "by name");
        let inside = run("exec two ip addr")?;
        ensure!(inside.contains("10.66.0.9/24") && inside.contains("eth0"), "{inside}");
        ensure!(run("exec two ip route")?.contains("default via 10.66.0.1"), "the driver's gateway");
        ensure!(run("exec two ip route")?.contains("10.123.0.0/16"), "the driver's route");
        // The driver publishes the ports, and reports the number that it has chosen.
        ensure!(probe::get_from(&outside, (host.v4(), 8080).into(), "/")?.starts_with("one "));
        let ports = run("port one 80")?;
        let chosen = ports.lines().filter_map(|l| l.rsplit(':').next()?.parse().ok()).find(|p| *p != 8080);
        let chosen: u16 = chosen.with_context(|| format!("a second port: {ports}"))?;
        ensure!(probe::get_from(&outside, (host.v4(), chosen).into(), "/")?.starts_with("one "));

        run("network connect net3 other")?;
        ensure!(run("exec other rn-testd get two:80")?.starts_with("two "), "connected while it runs");
        run("network disconnect net3 other")?;
        let inside = run("exec other ip addr")?;
        ensure!(!inside.contains("10.66.0."), "its interface has gone back: {inside}");
        client.fails(host, "network rm net3", "active endpoints")?;
        run("restart -t 0 two")?;
        host.wait_served("two")?;
        ensure!(run("exec one rn-testd get two:80")?.starts_with("two "), "after a restart");
        run("rm -f one two other")?;
        run("network rm net3")?;
        let left = links(host)?;
        ensure!(!left.contains("tp"), "the driver has everything back: {left}");
    }

    // The network works after a restart of the daemon.
    host.rnctl(&["network", "create", "-d", "third", "--ipam-driver", "third", "net3"])?;
    for name in ["one", "two"] {
        Client::Rnctl.serve(host, name, &format!("--hostname {name} --network net3"))?;
    }
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        host.stop(signal)?;
        host.start()?;
        wait::until("they still know each other", LIMIT, || {
            ensure!(host.exec("one", &["rn-testd", "get", "two:80"])?.starts_with("two "));
            Ok(())
        })?;
    }
    // The plugin is stopped while a container is removed. What it could not release then, it is asked to release after
    // the daemon's next start.
    drop(plugin);
    host.rnctl(&["rm", "-f", "one"])?;
    ensure!(links(host)?.contains("tpp"));
    plugin = start(host, "local")?;
    host.stop(Signal::SIGTERM)?;
    host.start()?;
    host.rnctl(&["rm", "-f", "two"])?;
    wait::until("all has been given back", LIMIT, || {
        let left = links(host)?;
        ensure!(!left.contains("tpp"), "{left}");
        Ok(())
    })?;
    drop(plugin);
    Ok(())
}

#[test]
fn ipam_plugin_reserves_addresses_fills_subnets_in_turn_and_learns_again_what_it_forgot() -> Result<()> {
    let mut cluster = Cluster::without_swarm(1)?;
    let (host, client) = (&mut cluster.hosts[0], Client::Rnctl);
    let mut plugin = start(host, "local")?;
    let served = |host: &Host, name: &str, network: &str| -> Result<String> {
        client.serve(host, name, &format!("--network {network}"))?;
        Ok(client.address(host, name, true)?.to_string())
    };
    let first = "--subnet 10.66.8.0/24 --ip-range 10.66.8.0/30 --aux-address printer=10.66.8.2";
    client.run(
        host,
        &format!("network create -d third --ipam-driver third {first} --subnet 10.66.9.0/24 two"),
    )?;
    ensure!(served(host, "last", "two")? == "10.66.8.3" && served(host, "next", "two")? == "10.66.9.2");
    ensure!(client.pings(host, "last", "next"));
    client.run(host, "rm -f last next")?;
    client.run(host, "network rm two")?;

    client.run(
        host,
        "network create --ipam-driver third --subnet 10.66.7.0/24 --aux-address a=10.66.7.2 kept",
    )?;
    ensure!(served(host, "c3", "kept")? == "10.66.7.3");
    // First the plugin outlives the daemon, then neither remembers the other.
    for (forgets, name, addr) in [(false, "c4", "10.66.7.4"), (true, "c5", "10.66.7.5")] {
        host.stop(Signal::SIGTERM)?;
        if forgets {
            drop(plugin);
            plugin = start(host, "local")?;
        }
        host.start()?;
        ensure!(served(host, name, "kept")? == addr && client.pings(host, name, "c3"));
    }
    client.run(host, "rm -f c3 c4 c5")?;
    client.run(host, "network rm kept").map(drop)
}

/// A host with the container `fixed`, at an address of its choice on the network `slow`.
fn with_slow_plugin(options: &str) -> Result<(Cluster, Running)> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let plugin = start(host, "local")?;
    Client::Rnctl.run(host, &format!("network create {options} --subnet 10.66.0.0/24 slow"))?;
    Client::Rnctl.serve(host, "fixed", "--network slow --ip 10.66.0.9 --restart unless-stopped")?;
    Ok((cluster, plugin))
}

const SLOW_IPAM: &str = "--ipam-driver third --ipam-opt lie=slow";

/// The calls that the plugin has answered, in that order.
fn calls(host: &Host) -> Result<Vec<String>> {
    Ok(fs::read_to_string(host.dir().join("plugin.log"))?.lines().map(str::to_owned).collect())
}

fn wait_reachable(host: &Host) -> Result<()> {
    wait::until("it runs at its address", LIMIT, || {
        Client::Rnctl.run(host, &format!("run --rm --network slow {IMAGE} rn-testd get 10.66.0.9:80"))
    })
    .map(drop)
}

/// Kills `fixed` while no daemon runs.
fn end_unseen(host: &mut Host) -> Result<()> {
    let pid = host.rnctl(&["inspect", "--format", "{{.State.Pid}}", "fixed"])?;
    host.stop(Signal::SIGKILL)?;
    kill(Pid::from_raw(pid.parse()?), Signal::SIGKILL)?;
    wait::until("it has ended", LIMIT, || {
        ensure!(!fs::exists(format!("/proc/{pid}"))?);
        Ok(())
    })?;
    host.start()
}

#[test]
fn slow_release_precedes_the_next_request_for_the_address() -> Result<()> {
    let (cluster, _plugin) = with_slow_plugin(SLOW_IPAM)?;
    Client::Rnctl.run(cluster.manager(), "restart -t 0 fixed")?;
    wait_reachable(cluster.manager())
}

#[test]
fn slow_release_precedes_that_of_the_pool() -> Result<()> {
    let (cluster, _plugin) = with_slow_plugin(SLOW_IPAM)?;
    let host = cluster.manager();
    Client::Rnctl.run(host, "rm -f fixed")?;
    Client::Rnctl.run(host, "network rm slow")?;
    let calls = calls(host)?;
    let mut earlier = calls.iter().take_while(|call| !call.contains("ReleasePool"));
    ensure!(earlier.any(|call| call.contains("ReleaseAddress") && call.contains("10.66.0.9")), "{calls:#?}");
    Ok(())
}

#[test]
fn slow_release_precedes_the_daemons_end() -> Result<()> {
    let (mut cluster, _plugin) = with_slow_plugin(SLOW_IPAM)?;
    let host = &mut cluster.hosts[0];
    Client::Rnctl.run(host, "stop -t 0 fixed")?;
    host.stop(Signal::SIGTERM)?;
    let calls = calls(host)?;
    ensure!(calls.iter().any(|call| call.contains("ReleaseAddress")), "{calls:#?}");
    Ok(())
}

#[test]
fn container_that_ended_without_a_daemon_gets_its_address_from_the_plugin_again() -> Result<()> {
    let (mut cluster, _plugin) = with_slow_plugin(SLOW_IPAM)?;
    end_unseen(&mut cluster.hosts[0])?;
    wait_reachable(cluster.manager())
}

#[test]
fn container_that_ended_without_a_daemon_releases_its_address_once() -> Result<()> {
    let (mut cluster, _plugin) = with_slow_plugin(SLOW_IPAM)?;
    let host = &mut cluster.hosts[0];
    Client::Rnctl.run(host, "update --restart no fixed")?;
    end_unseen(host)?;
    // A command to the container waits until the daemon has looked at it.
    Client::Rnctl.run(host, "stop fixed")?;
    host.stop(Signal::SIGTERM)?;
    host.start()?;
    host.stop(Signal::SIGTERM)?;
    let calls = calls(host)?;
    ensure!(calls.iter().filter(|call| call.contains("ReleaseAddress")).count() == 1, "{calls:#?}");
    Ok(())
}

#[test]
fn container_that_ended_without_a_daemon_gets_its_endpoint_from_the_plugin_again() -> Result<()> {
    let (mut cluster, _plugin) = with_slow_plugin("-d third --opt lie=slow")?;
    let host = &mut cluster.hosts[0];
    Client::Rnctl.run(host, "update --restart no fixed")?;
    end_unseen(host)?;
    Client::Rnctl.run(host, "start fixed")?;
    let of_endpoints = wait::until("the old endpoint is gone", LIMIT, || {
        let mut calls = calls(host)?;
        calls.retain(|call| call.contains("CreateEndpoint") || call.contains("DeleteEndpoint"));
        ensure!(calls.len() >= 3, "{calls:#?}");
        Ok(calls)
    })?;
    ensure!(of_endpoints[1].contains("DeleteEndpoint"), "{of_endpoints:#?}");
    wait_reachable(host)
}

#[test]
fn null_ipam_leaves_addresses_to_the_networks_plugin() -> Result<()> {
    let mut cluster = Cluster::without_swarm(1)?;
    let (host, client) = (&mut cluster.hosts[0], Client::Rnctl);
    let _plugin = start(host, "local")?;
    client.fails(host, "network create --ipam-driver null own", "ipv4 pool is empty")?;
    client.run(host, "network create -d third --ipam-driver null own")?;
    client.run(host, "network create -d third --ipam-driver null -o addresses=none bare")?;
    for (name, addr) in [("one", "10.99.0.1/24"), ("two", "10.99.0.2/24")] {
        client.serve(host, name, "--cap-add NET_ADMIN --network own --network bare")?;
        client.run(host, &format!("exec {name} ip addr add {addr} dev eth1"))?;
    }
    for restarts in [false, true] {
        if restarts {
            host.stop(Signal::SIGTERM)?;
            host.start()?;
        }
        wait::until("it is found by its name", LIMIT, || host.exec("one", &["rn-testd", "get", "two:80"]))?;
        ensure!(client.pings(host, "one", "10.99.0.2"), "at an address of its own choice");
        ensure!(client.run(host, "exec two ip route")?.contains("default via 10.67.0.1"));
        for (line, words) in [("inspect two", "\"10.67.0.4\""), ("network inspect own", "10.67.0.4/24")] {
            let shown = client.run(host, line)?;
            ensure!(shown.contains(words), "{shown}");
        }
    }
    client.run(host, "rm -f one two")?;
    client.run(host, "network rm own bare")?;
    ensure!(!links(host)?.contains("tp"), "{}", links(host)?);
    Ok(())
}

#[test]
fn plugin_over_tls_checks_and_is_checked() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let (host, client) = (cluster.manager(), Client::Rnctl);
    let dir = host.data_root().join("plugins");
    fs::create_dir_all(&dir)?;
    let file = dir.join("third.json");
    let mut command = host.ns.command(binary("rn-test-plugin")?);
    let _plugin = Running(command.arg(&file).arg("tls").stdout(Stdio::null()).spawn()?);
    let described: Value =
        wait::until("it listens", LIMIT, || Ok(serde_json::from_slice(&fs::read(&file)?)?))?;
    client.run(host, "network create -d third net3")?;
    client.run(host, &format!("run --rm --network net3 {IMAGE} true"))?;

    let create_with = |member: &str, value: Value| {
        let mut changed = described.clone();
        changed["TLSConfig"][member] = value;
        fs::write(&file, changed.to_string())?;
        client.run(host, "network create -d third more")
    };
    let stranger = dir.join("stranger.crt");
    fs::write(&stranger, rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?.cert.pem())?;
    ensure!(create_with("CAFile", json!(stranger)).is_err_and(|e| format!("{e:#}").contains("certificate")));
    ensure!(create_with("CertFile", json!("")).is_err(), "the plugin knows its clients");
    create_with("CAFile", json!("")).map(drop).context("without a CA, any server will do")
}

/// If a plugin returns nonsense, hangs or dies, the error names it, and other networks are not affected.
#[test]
fn a_plugin_that_lies_hangs_or_dies_is_named_and_keeps_nobody_else() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    host.says(
        &["network", "create", "-d", "third", "net3"],
        &["could not find plugin third", "/run/docker/plugins"],
    )?;
    host.says(&["network", "create", "--ipam-driver", "third", "net3"], &["could not find plugin third"])?;
    let plugin = start(host, "local")?;
    let create =
        |name: &str, opt: &str| host.rnctl(&["network", "create", "-d", "third", "--opt", opt, name]);
    host.says(
        &["network", "create", "-d", "third", "--opt", "lie=refuse", "x"],
        &["plugin third", "no room for it"],
    )?;
    host.says(&["network", "create", "-d", "third", "--scope", "swarm", "x"], &["scope"])?;
    ensure!(!host.rnctl(&["network", "ls"])?.contains(" x "), "nothing of it is left");
    let run = |name: &str| ["run", "--rm", "--network", name, IMAGE, "true"].map(str::to_owned);
    for (lie, words) in [
        ("address", "it has changed the address"),
        ("device", "does not exist on this machine"),
        ("uplink", "which the machine itself"),
        ("gateway", "its gateway 10.99.99.1 is in no subnet"),
        ("json", "NetworkDriver.Join: its answer cannot be used"),
    ] {
        create(lie, &format!("lie={lie}"))?;
        let args = run(lie);
        host.says(&args.each_ref().map(String::as_str), &["plugin third", words])?;
        host.rnctl(&["network", "rm", lie])?;
        ensure!(!links(host)?.contains("tp"), "{lie}: {}", links(host)?);
    }
    host.rnctl(&["network", "create", "--ipam-driver", "third", "--ipam-opt", "lie=outside", "out"])?;
    host.says(
        &["run", "--rm", "--network", "out", IMAGE, "true"],
        &["plugin third", "10.66.1.2/24 is outside of 10.66.0.0/24"],
    )?;
    host.rnctl(&["network", "rm", "out"])?;

    // While the plugin hangs, other networks still work.
    create("slow", "lie=hang")?;
    let said = wait::until("others are done before it", wait::LONG, || {
        let mut waiting = host
            .rnctl_command(&["run", "--rm", "--network", "slow", IMAGE, "true"])?
            .stderr(Stdio::piped())
            .spawn()?;
        host.rnctl(&["network", "create", "quick"])?;
        host.rnctl(&["run", "--rm", "--network", "quick", IMAGE, "true"])?;
        host.rnctl(&["network", "rm", "quick"])?;
        // On a very busy machine, this may take as long as the daemon waits for a plugin. Then it is repeated.
        let hangs = waiting.try_wait()?.is_none();
        let said = waiting.wait_with_output()?;
        ensure!(hangs, "they had to wait");
        Ok(said)
    })?;
    let text = String::from_utf8_lossy(&said.stderr).into_owned();
    ensure!(text.contains("plugin third: NetworkDriver.Join: it did not answer within 10 s"), "{text}");

    drop(plugin);
    host.says(&["run", "--rm", "--network", "slow", IMAGE, "true"], &["plugin third", "does not answer"])?;
    host.says(&["network", "rm", "slow"], &["plugin third", "does not answer", "start plugin third"])?;
    // If the plugin was uninstalled, its network can be removed without it.
    fs::remove_file(host.exec_root().join("plugins/third.sock"))?;
    host.rnctl(&["network", "rm", "slow"])?;
    Ok(())
}

#[test]
fn plugin_commands_name_a_plugin_that_is_not_installed() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    ensure!(host.rnctl(&["plugin", "ls"])? == "ID        NAME      DESCRIPTION   ENABLED");
    ensure!(host.rnctl(&["plugin", "ls", "-q", "--no-trunc", "-f", "enabled=true"])?.is_empty());
    for line in [
        "inspect vieux/sshfs",
        "enable --timeout 5 vieux/sshfs",
        "disable -f vieux/sshfs",
        "rm vieux/sshfs another",
        "set vieux/sshfs DEBUG=1",
        "upgrade vieux/sshfs",
    ] {
        let args: Vec<&str> = std::iter::once("plugin").chain(line.split(' ')).collect();
        host.says(&args, &["vieux/sshfs", "not found"])?;
    }
    Ok(())
}

#[test]
fn a_third_partys_network_spans_the_swarm() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let _plugins = cluster.hosts.iter().map(|host| start(host, "global")).collect::<Result<Vec<_>>>()?;
    for client in Client::all() {
        let [one, two] = [&cluster.hosts[0], &cluster.hosts[1]];
        client.run(one, "network create -d third --attachable wide")?;
        ensure!(client.run(one, "network inspect wide")?.contains("\"Scope\": \"swarm\""));
        cluster.service(&["--name", "web", "--network", "wide", "--mode", "global"])?;
        cluster.wait_running("web", 2)?;
        client.serve(two, "hand", "--hostname hand --network wide")?;
        for host in [one, two] {
            let task = cluster.container(host, "web")?;
            wait::until("from each machine to the other", LIMIT, || {
                ensure!(host.exec(&task, &["rn-testd", "get", "hand:80"])?.starts_with("hand "));
                let there = host.exec(&task, &["nslookup", "tasks.web"])?;
                // The first address is the resolver's. It is shown with a port.
                let addrs =
                    there.lines().filter_map(|l| l.strip_prefix("Address: ")).filter(|a| !a.contains(':'));
                for addr in addrs {
                    host.exec(&task, &["rn-testd", "get", &format!("{}:80", addr.trim())])?;
                }
                Ok(())
            })?;
        }
        client.run(two, "rm -f hand")?;
        one.rnctl(&["service", "rm", "web"])?;
        client.run(one, "network rm wide")?;
        for host in [one, two] {
            wait::until("nothing of it is left", LIMIT, || {
                let left = links(host)?;
                ensure!(!left.contains("tp"), "{}: {left}", host.name);
                Ok(())
            })?;
        }
    }
    Ok(())
}
