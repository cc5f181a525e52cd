//! Subnets and addresses of overlays, and what `network inspect` shows.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Host, lan::ip, wait};
use serde_json::Value;

/// The network's IPv4 subnets.
fn subnets(host: &Host, network: &str) -> Result<Vec<String>> {
    let shown = host.network(network)?;
    let all = shown["IPAM"]["Config"].as_array().context("no subnets")?;
    let subnet = |config: &Value| config["Subnet"].as_str().unwrap_or_default().to_owned();
    Ok(all.iter().map(subnet).filter(|subnet| !subnet.contains(':')).collect())
}

/// Waits until each task of `service` reaches all `n` tasks over IPv4.
fn reach_each_other(cluster: &Cluster, service: &str, n: usize) -> Result<()> {
    for host in &cluster.hosts {
        for from in host.containers()?.iter().filter(|name| name.starts_with(&format!("{service}."))) {
            wait::until(&format!("{from} reaches {n} tasks"), wait::SHORT, || {
                let names = host.exec(from, &["nslookup", &format!("tasks.{service}")])?;
                let addrs = names.lines().filter_map(|line| line.trim().strip_prefix("Address: "));
                let addrs: BTreeSet<&str> = addrs.filter(|addr| !addr.contains(':')).collect();
                ensure!(addrs.len() == n, "{names}");
                for addr in addrs {
                    host.exec(from, &["rn-testd", "get", &format!("{addr}:80")])?;
                }
                Ok(())
            })?;
        }
    }
    Ok(())
}

/// When a network has no free addresses, `network update` adds a subnet, and the pending tasks start.
#[test]
fn a_network_that_runs_short_gets_another_subnet_while_it_is_used() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let manager = cluster.manager();
    let create = ["network", "create", "-d", "overlay", "--subnet", "10.60.0.0/29"];
    // Each subnet has six addresses. Gateways and the virtual IP use three of the twelve.
    manager.rnctl(&[&create[..], &["--subnet", "10.60.1.0/29", "app"]].concat())?;
    ensure!(subnets(manager, "app")? == ["10.60.0.0/29", "10.60.1.0/29"]);
    cluster.service(&["--name", "web", "--network", "app", "--replicas", "11"])?;
    cluster.wait_running("web", 9)?;
    reach_each_other(&cluster, "web", 9)?;
    let waiting = manager.rnctl(&["service", "ps", "--no-trunc", "web"])?;
    ensure!(waiting.contains("network app has no free address"), "{waiting}");

    let update = ["network", "update", "--subnet-add"];
    for (subnet, network, words) in [
        ("10.60.1.0/28", "app", &["10.60.1.0/2", "app"][..]),
        ("10.61.0.0/24", "rn_gwbridge", &["rn_gwbridge", "networks of the swarm"]),
        ("10.61.0.0/24", "nosuch", &["nosuch"]),
    ] {
        manager.says(&[&update[..], &[subnet, network]].concat(), words)?;
    }
    let before = cluster.running("web")?.0;
    ensure!(manager.rnctl(&[&update[..], &["10.60.2.0/28", "app"]].concat())? == "app");
    cluster.wait_running("web", 11)?;
    let now = cluster.running("web")?.0;
    ensure!(before.iter().all(|task| now.contains(task)), "{before:?} {now:?}");
    // The older tasks also have routes to the new subnet.
    reach_each_other(&cluster, "web", 11)?;
    ensure!(subnets(manager, "app")? == ["10.60.0.0/29", "10.60.1.0/29", "10.60.2.0/28"]);
    // A subnet of a given size from the swarm's address pools.
    manager.rnctl(&[&update[..], &["0.0.0.0/25", "app"]].concat())?;
    ensure!(subnets(manager, "app")?.last().is_some_and(|subnet| subnet.ends_with("/25")));
    Ok(())
}

/// Subnets from the swarm's pools do not overlap with routes of any node.
#[test]
fn subnets_from_the_pools_hide_nothing_that_a_node_reaches() -> Result<()> {
    let cluster = Cluster::daemons(2)?;
    let [one, two] = [&cluster.hosts[0], &cluster.hosts[1]];
    for (host, subnet) in [(one, "10.0.0.0/24"), (two, "10.0.2.0/23")] {
        ip(&format!("-n {} route add {subnet} dev eth0", host.ns.name()))?;
    }
    cluster.form(1)?;
    cluster.import()?;
    ensure!(subnets(one, "ingress")? == ["10.0.1.0/24"], "{:?}", subnets(one, "ingress"));
    one.rnctl(&["network", "create", "-d", "overlay", "app"])?;
    wait::until("it has its subnet", wait::SHORT, || {
        let subnets = subnets(one, "app")?;
        ensure!(subnets == ["10.0.4.0/24"], "{subnets:?}");
        Ok(())
    })?;
    cluster.service(&["--name", "web", "--network", "app", "--replicas", "2"])?;
    cluster.wait_running("web", 2)?;
    reach_each_other(&cluster, "web", 2)?;
    // A user may choose a conflicting subnet, but is warned what it hides.
    let made = one.try_rnctl(&["network", "create", "-d", "overlay", "--subnet", "10.0.3.0/24", "near"])?;
    let text = String::from_utf8_lossy(&made.stderr).into_owned();
    ensure!(made.status.success() && text.contains("host2") && text.contains("10.0.2.0/23"), "{text}");
    Ok(())
}

#[test]
fn an_internal_network_has_names_and_no_way_out() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let manager = cluster.manager();
    for (name, more) in [("inner", &["--internal"][..]), ("outer", &[])] {
        manager.rnctl(&[&["network", "create", "-d", "overlay", name][..], more].concat())?;
        cluster.service(&["--name", &format!("on-{name}"), "--network", name, "--replicas", "2"])?;
        cluster.wait_running(&format!("on-{name}"), 2)?;
    }
    reach_each_other(&cluster, "on-inner", 2)?;
    let outside = cluster.client_port.v4.to_string();
    for host in &cluster.hosts {
        let [inner, outer] = ["on-inner", "on-outer"].map(|service| cluster.container(host, service));
        let (inner, outer) = (inner?, outer?);
        let ping = ["ping", "-c", "1", "-W", "1", &outside];
        wait::until("the other network leads out", wait::SHORT, || host.exec(&outer, &ping).map(drop))?;
        ensure!(host.exec(&inner, &ping).is_err(), "{inner} reaches {outside}");
        for family in ["-4", "-6"] {
            let routes = host.exec(&inner, &["ip", family, "route"])?;
            ensure!(!routes.contains("default"), "{inner}: {routes}");
        }
    }
    Ok(())
}

#[test]
fn inspect_shows_the_owners_of_addresses() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let manager = cluster.manager();
    manager.rnctl(&["network", "create", "-d", "overlay", "--attachable", "app"])?;
    cluster.service(&["--name", "web", "--network", "app", "--mode", "global", "--publish", "8080:80"])?;
    cluster.wait_running("web", 2)?;
    let container = ["run", "-d", "--name", "shell", "--network", "app", "testweb:1", "sleep", "600"];
    manager.rnctl(&container)?;
    let [mesh, app] = ["ingress", "app"].map(|network| manager.network(network));
    let (mesh, app) = (mesh?, app?);
    let vips: Value = serde_json::from_str(&cluster.inspect("web", "{{json .Endpoint.VirtualIPs}}")?)?;
    for (k, network) in [&mesh, &app].into_iter().enumerate() {
        let vip = network["Services"]["web"]["VIP"].as_str().context("no address")?;
        ensure!(vips[k]["NetworkID"] == network["Id"], "{vips:#}");
        let addr = vips[k]["Addr"].as_str().context("no address")?;
        ensure!(addr.split('/').next() == Some(vip) && addr.ends_with("/24"), "{vips:#} {network:#}");
    }
    // All nodes show the same. A worker knows it from gossip.
    for host in &cluster.hosts {
        wait::until(&format!("{} knows all", host.name), wait::SHORT, || {
            let [mesh, app] = ["ingress", "app"].map(|network| host.network(network));
            let (mesh, app) = (mesh?, app?);
            let tasks = |network: &Value, service: &str| -> BTreeSet<String> {
                let tasks = network["Services"][service]["Tasks"].as_array().cloned().unwrap_or_default();
                let hosts = tasks.iter().filter_map(|task| task["Info"]["Host IP"].as_str());
                hosts.map(str::to_owned).collect()
            };
            let everywhere: BTreeSet<String> = cluster.hosts.iter().map(|h| h.v4().to_string()).collect();
            ensure!(
                tasks(&mesh, "web") == everywhere && tasks(&app, "web") == everywhere,
                "{mesh:#} {app:#}"
            );
            ensure!(tasks(&app, "").len() == 1, "the container that a user runs: {app:#}");
            let ports = |network: &Value| network["Services"]["web"]["Ports"].clone();
            ensure!(ports(&mesh) == serde_json::json!(["Target: 80, Publish: 8080"]), "{mesh:#}");
            ensure!(ports(&app) == serde_json::json!([]), "{app:#}");
            for network in [&mesh, &app] {
                ensure!(network["Peers"].as_array().map_or(0, Vec::len) == 2, "{network:#}");
            }
            let own = &mesh["Containers"]["ingress-sbox"];
            ensure!(own["IPv4Address"].as_str().is_some_and(|addr| addr.starts_with("10.0.0.")), "{mesh:#}");
            Ok(())
        })?;
    }
    Ok(())
}
