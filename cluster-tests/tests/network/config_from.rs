//! Networks that take their settings from a configuration network: those of one machine, and those of a swarm, for
//! which each node has its own settings. With `rnctl` and with `docker`.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Result, ensure};
use cluster_tests::{Client, Cluster, Host, image::IMAGE, probe, wait};
use nix::sys::signal::Signal;
use skip::Need;

const LIMIT: Duration = Duration::from_secs(30);

/// The IPv4 addresses to which a name resolves in a container. The first address that `nslookup` prints is the resolver's.
fn addresses(host: &Host, container: &str, name: &str) -> Result<BTreeSet<String>> {
    let text = host.exec(container, &["nslookup", "-type=a", name])?;
    let all = text.lines().filter_map(|line| line.strip_prefix("Address"));
    let all = all.filter_map(|line| line.split_whitespace().next_back());
    Ok(all.skip(1).filter(|addr| !addr.contains("127.0.0.11")).map(str::to_owned).collect())
}

fn lists(host: &Host, network: &str) -> Result<bool> {
    Ok(host.rnctl(&["network", "ls", "--format", "{{.Name}}"])?.lines().any(|name| name == network))
}

#[test]
fn a_network_has_the_settings_of_another() -> Result<()> {
    if skip::unless(&[Need::Root, Need::Namespaces]) {
        return Ok(());
    }
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    for client in Client::all() {
        let ask = |line: &str| client.run(host, line);
        let inspect = |network: &str, field: &str| {
            client.ask(host, &["network", "inspect", "--format", &format!("{{{{{field}}}}}"), network])
        };
        ask(
            "network create --config-only --subnet 10.91.0.0/24 -o com.docker.network.driver.mtu=1400 --label a=b mine",
        )?;
        ensure!(inspect("mine", ".ConfigOnly")? == "true" && inspect("mine", ".Scope")? == "local");
        ask("network create --config-from mine app")?;
        ensure!(inspect("app", ".ConfigFrom.Network")? == "mine");
        ensure!(inspect("app", "(index .IPAM.Config 0).Subnet")? == "10.91.0.0/24");
        ask(&format!("run -d --name web --network app {IMAGE} rn-testd"))?;
        let eth0 = ask("exec web ip addr show eth0")?;
        ensure!(eth0.contains("10.91.0.2/24") && eth0.contains("mtu 1400"), "{eth0}");

        client.fails(host, &format!("run --rm --network mine {IMAGE} true"), "configuration-only network")?;
        client.fails(host, "network rm mine", "is in use")?;
        client.fails(host, "network create --config-from nobody x", "\"nobody\" does not exist")?;
        client.fails(host, "network create --config-from mine -o parent=eth0 x", "driver options")?;
        client.fails(host, "network create --config-only --internal x", "network specific fields")?;
        ask("rm -f web")?;
        ask("network prune -f")?;
        ensure!(lists(host, "mine")? && !lists(host, "app")?);
        ask("network rm mine")?;
    }
    Ok(())
}

/// Services with addresses of the LAN, as Docker documents it: each node assigns addresses from its own part of the subnet.
#[test]
fn services_are_on_the_lan_with_addresses_of_their_nodes() -> Result<()> {
    if skip::unless(&[Need::Root, Need::Namespaces, Need::Device("macvlan")]) {
        return Ok(());
    }
    let mut cluster = Cluster::with_image(2)?;
    let neighbour = cluster.client.path();
    for client in Client::all() {
        for (n, host) in cluster.hosts.iter().enumerate() {
            let range = 128 + 16 * n;
            client.run(
                host,
                &format!("network create --config-only --subnet 10.77.0.0/24 --ip-range 10.77.0.{range}/28 --gateway 10.77.0.254 -o parent=eth0 lan-config"),
            )?;
        }
        let (one, two) = (&cluster.hosts[0], &cluster.hosts[1]);
        client
            .run(one, "network create -d macvlan --scope swarm --config-from lan-config --attachable lan")?;
        ensure!(lists(one, "lan")? && !lists(two, "lan")?, "nothing is there on a worker without a need");
        cluster.service(&["--name", "web", "--network", "lan", "--mode", "global"])?;
        cluster.wait_running("web", 2)?;
        let wanted = BTreeSet::from(["10.77.0.128".to_owned(), "10.77.0.144".to_owned()]);
        for web in &wanted {
            let to = format!("{web}:80").parse()?;
            wait::until("a neighbour reaches it", LIMIT, || probe::get_from(&neighbour, to, "/").map(drop))?;
        }
        // A container started by hand resolves all tasks, and they resolve it.
        client
            .run(two, &format!("run -d --name shell --network lan --ip 10.77.0.150 {IMAGE} sleep 100000"))?;
        for name in ["web", "tasks.web"] {
            let found = addresses(two, "shell", name)?;
            ensure!(found == wanted, "{name}: {found:?}");
        }
        client.run(two, "exec shell ping -c 1 10.77.0.128")?;
        let addr = "{{range .NetworkSettings.Networks}}{{.IPAddress}} {{.Gateway}}{{end}}";
        let shown = client.ask(two, &["container", "inspect", "--format", addr, "shell"])?;
        ensure!(shown == "10.77.0.150 10.77.0.254", "{shown}");
        let task = cluster.container(one, "web")?;
        let found = addresses(one, &task, "shell")?;
        ensure!(found.contains("10.77.0.150"), "{found:?}");
        let subnets = "{{range .IPAM.Config}}{{.IPRange}}{{end}} {{len .Containers}}";
        let shown = client.ask(two, &["network", "inspect", "--format", subnets, "lan"])?;
        ensure!(shown == "10.77.0.144/28 2", "{shown}");
        client.fails(two, "network rm lan-config", "is in use")?;

        // After a restart of the daemon, containers keep their addresses, and no new one gets them.
        let two = &mut cluster.hosts[1];
        two.stop(Signal::SIGKILL)?;
        two.start()?;
        cluster.wait_ready(2)?;
        let two = &cluster.hosts[1];
        client.run(two, &format!("run -d --name late --network lan {IMAGE} sleep 100000"))?;
        let late = two.exec("late", &["hostname", "-i"])?;
        ensure!(!late.contains("10.77.0.144") && !late.contains("10.77.0.150"), "{late}");
        probe::get_from(&neighbour, "10.77.0.144:80".parse()?, "/")?;
        // The new daemon learns of the other node's tasks after a moment.
        wait::until("it finds them all", LIMIT, || {
            let found = addresses(two, "late", "tasks.web")?;
            ensure!(found == wanted, "{found:?}");
            Ok(())
        })?;

        client.run(two, "rm -f shell late")?;
        cluster.manager().rnctl(&["service", "rm", "web"])?;
        wait::until("the network goes from the worker", LIMIT, || {
            ensure!(!lists(two, "lan")?);
            Ok(())
        })?;
        client.run(cluster.manager(), "network rm lan")?;
        for host in &cluster.hosts {
            wait::until("nobody refers to it", LIMIT, || client.run(host, "network rm lan-config"))?;
        }
    }
    Ok(())
}

#[test]
fn each_node_has_a_bridge_of_its_own_for_a_service() -> Result<()> {
    if skip::unless(&[Need::Root, Need::Namespaces]) {
        return Ok(());
    }
    let cluster = Cluster::with_image(2)?;
    for client in Client::all() {
        let (one, two) = (cluster.manager(), &cluster.hosts[1]);
        client.run(one, "network create -d bridge --scope swarm --config-from back-config back")?;
        client.run(two, "network create --config-only --subnet 10.92.0.0/24 back-config")?;
        // A task on a node without this configuration network is rejected, with the reason.
        cluster.service(&["--name", "web", "--network", "back", "--mode", "global", "-p", "8080:80"])?;
        wait::until("the node without settings says what it lacks", LIMIT, || {
            let (running, said) = cluster.running("web")?;
            ensure!(running.len() == 1 && said.contains("\"back-config\" does not exist"), "{said}");
            Ok(())
        })?;
        client.run(one, "network create --config-only --subnet 10.93.0.0/24 back-config")?;
        cluster.wait_running("web", 2)?;
        for (host, addr) in [(one, "10.93.0.2"), (two, "10.92.0.2")] {
            let task = cluster.container(host, "web")?;
            let found = addresses(host, &task, "tasks.web")?;
            ensure!(
                found == BTreeSet::from([addr.to_owned()]),
                "the others are behind another machine: {found:?}"
            );
            // The default route leads through this bridge, not through the interface for the routing mesh.
            let out = host.exec(&task, &["ip", "route", "get", "203.0.113.1"])?;
            ensure!(out.contains(&format!("src {addr}")), "{out}");
        }
        // Both addresses of both nodes lead to both tasks. Replies return the way the request came.
        cluster.wait_answers(8080)?;
        for addr in cluster.everywhere(8080) {
            // Tasks are chosen at random. The probability that one of two tasks gets none of 40 requests is 10^-11.
            let tally = probe::tcp_many(&cluster.client.path(), addr, 40)?;
            tally.assert_clean("by the routing mesh")?;
            ensure!(tally.by_task().len() == 2, "{addr}: {:?}", tally.by_task());
        }
        one.rnctl(&["service", "rm", "web"])?;
        client.run(one, "network rm back")?;
        for host in [one, two] {
            wait::until("nobody refers to it", LIMIT, || client.run(host, "network rm back-config"))?;
        }
    }
    Ok(())
}
