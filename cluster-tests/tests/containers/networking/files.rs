//! `/etc/hosts`, `/etc/resolv.conf` and `/etc/hostname`, for each kind of network.

use std::fs;

use anyhow::{Result, ensure};
use cluster_tests::{Client, Cluster, image::IMAGE};
use nix::sys::signal::Signal;

use super::{address, has, inspect, sh};

/// The values of an option in a `resolv.conf`.
fn said<'a>(text: &'a str, word: &str) -> Vec<&'a str> {
    text.lines().filter_map(|line| line.strip_prefix(word)).map(str::trim).collect()
}

/// The machine's name servers that a container can reach, or Docker's default servers if there are none.
fn servers(ipv6: bool) -> Result<Vec<String>> {
    let text = fs::read_to_string("/etc/resolv.conf")?;
    let reached =
        |server: &&str| !server.starts_with("127.") && *server != "::1" && (ipv6 || !server.contains(':'));
    let found: Vec<String> =
        said(&text, "nameserver").into_iter().filter(reached).map(str::to_owned).collect();
    if !found.is_empty() {
        return Ok(found);
    }
    let usual = ["8.8.8.8", "8.8.4.4", "2001:4860:4860::8888", "2001:4860:4860::8844"];
    Ok(usual.into_iter().filter(|server| ipv6 || !server.contains(':')).map(str::to_owned).collect())
}

#[test]
fn each_kind_of_network_has_its_files() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    host.rnctl(&["network", "create", "app"])?;
    host.rnctl(&["network", "create", "--ipv6", "six"])?;
    for client in Client::all() {
        for (name, network) in [("plain", "bridge"), ("named", "app"), ("dual", "six")] {
            client.run(host, &format!("run -d --name {name} --network {network} {IMAGE} sleep 100000"))?;
            let id = inspect(client, host, name, "{{.Id}}")?;
            let hostname = sh(client, host, name, "hostname; cat /etc/hostname")?;
            ensure!(hostname == format!("{0}\n{0}", &id[..12]), "{name}: {hostname}");
            let hosts = sh(client, host, name, "cat /etc/hosts")?;
            let addr = address(client, host, name, network)?;
            let own = format!("{addr}\t{}", &id[..12]);
            has(&hosts, &["127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n", &own])?;
            let template = "{{range .NetworkSettings.Networks}}{{.GlobalIPv6Address}}{{end}}";
            let six = inspect(client, host, name, template)?;
            let has_six =
                client.run(host, &format!("network inspect --format {{{{.EnableIPv6}}}} {network}"))?;
            ensure!(has_six == "true" || network != "six", "{has_six}");
            ensure!(six.is_empty() == (has_six == "false"), "{name}: {six}");
            if !six.is_empty() {
                has(&hosts, &[&format!("{six}\t{}", &id[..12])])?;
            }
            let resolv = sh(client, host, name, "cat /etc/resolv.conf")?;
            if network == "bridge" {
                ensure!(said(&resolv, "nameserver") == servers(has_six == "true")?, "{resolv}");
            } else {
                ensure!(said(&resolv, "nameserver") == ["127.0.0.11"], "{resolv}");
                ensure!(said(&resolv, "options").concat().contains("ndots:0"), "{resolv}");
            }
            // `inspect` shows the paths of these files on the machine.
            for (field, file) in
                [("HostsPath", "hosts"), ("ResolvConfPath", "resolv.conf"), ("HostnamePath", "hostname")]
            {
                let path = inspect(client, host, name, &format!("{{{{.{field}}}}}"))?;
                let there = fs::read_to_string(&path)?;
                ensure!(there.trim_end() == sh(client, host, name, &format!("cat /etc/{file}"))?, "{path}");
            }
        }
        client.run(host, "rm -f plain named dual")?;
        let six = format!(
            "run --rm --network six --sysctl net.ipv6.conf.all.disable_ipv6=1 {IMAGE} cat /etc/hosts"
        );
        let without = client.run(host, &six)?;
        ensure!(!without.contains(':'), "nothing of IPv6 where that is switched off: {without}");
    }
    Ok(())
}

/// The files change when the container is connected or disconnected. Lines that the user has added are kept.
#[test]
fn etc_files_follow_networks_and_keep_edits() -> Result<()> {
    let mut cluster = Cluster::without_swarm(1)?;
    cluster.manager().rnctl(&["network", "create", "app"])?;
    for client in Client::all() {
        let host = &mut cluster.hosts[0];
        client.run(host, &format!("run -d --name one {IMAGE} sleep 100000"))?;
        sh(client, host, "one", "echo 192.0.2.7 mine >> /etc/hosts")?;
        client.run(host, "network connect app one")?;
        let addr = address(client, host, "one", "app")?;
        let first = address(client, host, "one", "bridge")?;
        let look = "cat /etc/hosts /etc/resolv.conf";
        has(&sh(client, host, "one", look)?, &[&addr, &first, "192.0.2.7 mine", "nameserver 127.0.0.11"])?;
        client.run(host, "exec one ping -c 1 one")?;

        host.stop(Signal::SIGTERM)?;
        host.start()?;
        has(&sh(client, host, "one", look)?, &[&addr, "192.0.2.7 mine", "nameserver 127.0.0.11"])?;
        client.run(host, "network disconnect app one")?;
        let after = sh(client, host, "one", look)?;
        has(&after, &[&first, "192.0.2.7 mine"])?;
        ensure!(!after.contains(&addr), "{after}");

        // A file that the user has written is not changed.
        client.run(host, &format!("run -d --name two {IMAGE} sleep 100000"))?;
        sh(client, host, "two", "echo nameserver 192.0.2.53 > /etc/resolv.conf")?;
        client.run(host, "network connect app two")?;
        ensure!(sh(client, host, "two", "cat /etc/resolv.conf")? == "nameserver 192.0.2.53");
        client.run(host, "restart -t 0 two")?;
        let anew = sh(client, host, "two", "cat /etc/resolv.conf")?;
        ensure!(said(&anew, "nameserver") == ["127.0.0.11"], "each start begins anew: {anew}");
        client.run(host, "rm -f one two")?;
    }
    Ok(())
}

#[test]
fn files_lie_above_a_volume_and_are_read_only_with_the_root() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let run = |flag, script| {
        cluster.manager().rnctl(&["run", "--rm", "--hostname=own", flag, IMAGE, "sh", "-c", script])
    };
    has(
        &run("--volume=conf:/etc", "cat /etc/hostname /etc/hosts /etc/resolv.conf")?,
        &["own\n", "localhost", "nameserver"],
    )?;
    has(&run("--volume=new:/etc:ro", "cat /etc/hostname /etc/resolv.conf")?, &["own\n", "nameserver"])?;
    let dir = cluster.manager().dir().join("etc");
    std::fs::create_dir(&dir)?;
    std::fs::write(dir.join("hostname"), "hidden")?;
    let bind = format!("--volume={}:/etc:ro", dir.display());
    ensure!(run(&bind, "cat /etc/*")? == "own", "those without a place are left out");
    ensure!(
        run("--read-only", "touch /etc/hosts /etc/resolv.conf /etc/hostname 2>&1 | grep -c Read-only")?
            == "3"
    );
    Ok(())
}
