//! `--network host` and `--network none`.

use std::fs;

use anyhow::{Context, Result, ensure};
use cluster_tests::{Client, Cluster, image::IMAGE, probe, wait};

use super::{LIMIT, has, inspect, sh};

/// With `--network host`, a container has the machine's files and ports, and options that need its own network are refused.
#[test]
fn host_network_shares_the_machines_namespace() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let machine = fs::read_to_string("/etc/hosts")?;
    for client in Client::all() {
        let run = |flags: &str, command: &[&str]| {
            let flags: Vec<&str> = flags.split(' ').collect();
            client.ask(host, &[&["run", "--rm", "--network", "host"][..], &flags, &[IMAGE], command].concat())
        };
        let name = run("--init", &["sh", "-c", "hostname; cat /etc/hostname"])?;
        ensure!(name == "host1\nhost1", "{name}");
        ensure!(run("--init", &["cat", "/etc/hosts"])? == machine.trim_end());
        let resolv = run("--init", &["cat", "/etc/resolv.conf"])?;
        for line in fs::read_to_string("/etc/resolv.conf")?.lines().filter(|l| l.starts_with("nameserver")) {
            has(&resolv, &[line])?;
        }
        // With own entries, the container gets its own files instead of the machine's.
        let own = run(
            "--add-host db:192.0.2.1 -h own --dns 192.0.2.53",
            &["sh", "-c", "hostname; cat /etc/hosts /etc/resolv.conf"],
        )?;
        has(&own, &["own\n", "127.0.0.1\tlocalhost", "192.0.2.1\tdb", "nameserver 192.0.2.53"])?;
        let others =
            machine.lines().filter(|l| !l.starts_with('#') && !l.contains("local") && !l.contains("ip6-"));
        for line in others.filter(|line| !line.trim().is_empty()) {
            ensure!(!own.contains(line), "{line} is the machine's: {own}");
        }

        let args =
            ["run", "-d", "--name", "web", "--network", "host", "-p", "8080:80", IMAGE, "rn-testd", "8099"];
        let started = match client {
            Client::Rnctl => host.try_rnctl(&args)?,
            Client::Docker => host.try_docker(&args)?,
        };
        let told = String::from_utf8_lossy(&started.stderr).into_owned();
        ensure!(started.status.success(), "{told}");
        has(&told, &["Published ports are discarded when using host network mode"])?;
        let outside = cluster.client.path();
        let seen = wait::until("it answers on the machine's own port", LIMIT, || {
            probe::get_from(&outside, (host.v4(), 8099).into(), "/")
        })?;
        has(&seen, &["host1", &cluster.client_port.v4.to_string()])?;
        ensure!(probe::get_from(&outside, (host.v4(), 8080).into(), "/").is_err(), "nothing is published");
        let template =
            "{{.HostConfig.NetworkMode}} {{range $name, $e := .NetworkSettings.Networks}}{{$name}}{{end}}";
        ensure!(inspect(client, host, "web", template)? == "host host");
        client.fails(host, "network connect bridge web", "cannot be connected to any other network")?;
        client.fails(host, "network disconnect host web", "host network")?;
        client.run(host, "rm -f web")?;
        for (flags, words) in [
            ("--ip 10.1.1.1", "IP address is supported on user"),
            ("--link web", "host type networking can't be used with links"),
            ("--sysctl net.core.somaxconn=9", "not allowed in host network namespace"),
        ] {
            client.fails(host, &format!("run --rm --network host {flags} {IMAGE} true"), words)?;
        }
    }
    Ok(())
}

#[test]
fn without_a_network_there_is_the_loopback_interface() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    for client in Client::all() {
        client.run(host, &format!("run --rm -dit --network none --name no-net {IMAGE} sh"))?;
        ensure!(sh(client, host, "no-net", "ip -o link")?.lines().count() == 1);
        ensure!(sh(client, host, "no-net", "ip route")?.is_empty());
        let files = sh(client, host, "no-net", "hostname; cat /etc/hosts /etc/resolv.conf")?;
        let hostname = files.lines().next().context("a host name")?;
        has(&files, &["127.0.0.1\tlocalhost", "nameserver"])?;
        ensure!(files.matches(hostname).count() == 1 && !files.contains("127.0.0.11"), "{files}");
        client.fails(host, "network connect bridge no-net", "private (none) mode")?;
        client.run(host, "stop -t 0 no-net")?;
        wait::until("it has gone", LIMIT, || {
            let all = client.run(host, "ps -aq")?;
            ensure!(all.is_empty(), "{all}");
            Ok(())
        })?;
    }
    Ok(())
}
