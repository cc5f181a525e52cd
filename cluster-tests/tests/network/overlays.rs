//! Networks of the swarm, including the ingress network, and published ports.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster, Host,
    image::IMAGE,
    lan::run,
    probe::{self, Answer},
    wait,
};
use nix::sys::signal::Signal;

/// Waits until the managers have assigned subnets to a network, and returns them.
fn subnets(host: &Host, network: &str) -> Result<Vec<String>> {
    wait::until(&format!("{network} has subnets"), wait::SHORT, || {
        let text = host.rnctl(&["network", "inspect", "--format", "{{json .IPAM.Config}}", network])?;
        let list: Vec<serde_json::Value> = serde_json::from_str(&text)?;
        ensure!(!list.is_empty(), "none yet");
        Ok(list.iter().filter_map(|c| c["Subnet"].as_str().map(str::to_owned)).collect())
    })
}

/// Waits until a service has published ports, and returns them as (published, target, protocol).
fn ports(cluster: &Cluster, service: &str) -> Result<BTreeSet<(u64, u64, String)>> {
    let port = |p: &serde_json::Value| {
        let protocol = p["Protocol"].as_str()?.to_owned();
        Some((p["PublishedPort"].as_u64()?, p["TargetPort"].as_u64()?, protocol))
    };
    wait::until(&format!("{service} has ports"), wait::SHORT, || {
        let text = cluster.inspect(service, "{{json .Endpoint.Ports}}")?;
        let list: Vec<serde_json::Value> = serde_json::from_str(&text)?;
        ensure!(!list.is_empty(), "none yet");
        list.iter().map(|p| port(p).with_context(|| text.clone())).collect()
    })
}

/// The ingress network can be removed and replaced by another one, unless a service publishes ports.
#[test]
fn there_is_one_mesh_network_and_services_that_publish_hold_it() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let manager = cluster.manager();
    let another = ["network", "create", "-d", "overlay", "--ingress", "mesh"];
    manager.says(&another, &["ingress network", "already present"])?;
    cluster.service(&["--name", "web", "--publish", "8080:80"])?;
    cluster.wait_running("web", 1)?;
    cluster.wait_answers(8080)?;
    // The ingress network is only removed after a confirmation, and not while a service publishes ports through it.
    let remove = |answer: &str| manager.answered(&["network", "rm", "ingress"], answer);
    let is_there = || -> Result<bool> {
        Ok(!manager.rnctl(&["network", "ls", "-q", "--filter", "name=ingress"])?.is_empty())
    };
    let refused = remove("y")?;
    let text = String::from_utf8_lossy(&refused.stderr).into_owned();
    ensure!(!refused.status.success() && text.contains("ingress") && text.contains("web"), "{text}");
    manager.rnctl(&["service", "rm", "web"])?;
    let asked = remove("n")?;
    let text = String::from_utf8_lossy(&asked.stdout).into_owned();
    ensure!(asked.status.success() && text.contains("WARNING! Before removing the routing-mesh"), "{text}");
    ensure!(is_there()?, "it stays");
    ensure!(remove("y")?.status.success() && !is_there()?);

    let publish = ["service", "create", "-d", "--name", "web", "--publish", "8080:80", IMAGE];
    manager.says(&publish, &["no ingress network is present"])?;
    // Services without published ports do not need the ingress network, nor do those with ports in host mode.
    manager.rnctl(&["network", "create", "-d", "overlay", "app"])?;
    cluster.service(&["--name", "inner", "--network", "app"])?;
    cluster.service(&["--name", "names", "--network", "app", "--endpoint-mode", "dnsrr"])?;
    cluster.service(&["--name", "host", "--publish", "mode=host,published=9090,target=80"])?;
    for service in ["inner", "names", "host"] {
        cluster.wait_running(service, 1)?;
    }
    ensure!(!is_there()?);

    // This command is from Docker's documentation.
    let mut create = vec!["network", "create", "--driver", "overlay", "--ingress", "--subnet=10.11.0.0/16"];
    create.extend(["--gateway=10.11.0.2", "--opt", "com.docker.network.driver.mtu=1200", "my-ingress"]);
    manager.says(&[&create[..], &["--ipv6"]].concat(), &["my-ingress", "1200", "IPv6 needs 1280"])?;
    let made = manager.try_rnctl(&create)?;
    let text = String::from_utf8_lossy(&made.stderr).into_owned();
    ensure!(made.status.success() && text.contains("only IPv4: its MTU is 1200"), "{text}");
    ensure!(subnets(manager, "my-ingress")? == ["10.11.0.0/16"]);
    cluster.service(&["--name", "web", "--publish", "8080:80"])?;
    cluster.wait_running("web", 1)?;
    // The port must answer on both nodes, although only one has the task.
    for host in &cluster.hosts {
        let addr = host.first_at(8080);
        wait::until(&format!("{addr} answers"), wait::SHORT, || {
            probe::get_from(&cluster.client.path(), addr, "/")
        })?;
        let mesh = run(host.ns.command("ip").args(["-o", "link", "show", "type", "vxlan"]))?;
        let mesh = String::from_utf8_lossy(&mesh.stdout).into_owned();
        ensure!(mesh.contains("mtu 1200"), "{}: {mesh}", host.name);
    }
    Ok(())
}

/// Services with `--network host`.
#[test]
fn a_service_on_the_hosts_network_is_its_nodes_own() -> Result<()> {
    let mut cluster = Cluster::with_image(2)?;
    let manager = cluster.manager();
    let on = |host: &Host| -> Result<Vec<String>> {
        let list = host.rnctl(&["ps", "-q", "--no-trunc", "--filter", "network=host"])?;
        Ok(list.lines().map(str::to_owned).collect())
    };
    manager.rnctl(&["network", "create", "-d", "overlay", "app"])?;
    let create = ["service", "create", "-d", "--name", "own", "--network", "host"];
    let sysctl = [&create[..], &["--sysctl", "net.core.somaxconn=64", IMAGE]].concat();
    manager.says(&sysctl, &["service own", "net.core.somaxconn", "not allowed"])?;

    cluster.service(&["--name", "own", "--network", "host", "--mode", "global"])?;
    cluster.wait_running("own", 2)?;
    // The tasks listen on the nodes' own addresses, without translation, and have the nodes' host names.
    cluster.wait_answers(80)?;
    for (k, host) in cluster.hosts.iter().enumerate() {
        let answer = Answer::parse(&probe::get_from(&cluster.client.path(), host.first_at(80), "/")?)?;
        ensure!(answer.task == format!("host{}", k + 1), "{answer:?}");
        ensure!(answer.client == cluster.client_addr(host.v4()), "{answer:?}");
        ensure!(on(host)?.len() == 1, "{}", host.rnctl(&["ps"])?);
        let none = std::fs::read_dir(host.exec_root().join("netns")).map_or(0, Iterator::count);
        ensure!(none == 0, "{none} sandboxes on {}", host.name);
    }
    let targets = manager.rnctl(&["service", "inspect", "--pretty", "own"])?;
    ensure!(targets.lines().any(|l| l.trim().starts_with("Networks:") && l.contains("host")), "{targets}");

    // Like other tasks, they survive a restart of the daemon.
    let before = on(&cluster.hosts[1])?;
    cluster.hosts[1].stop(Signal::SIGKILL)?;
    probe::get_from(&cluster.client.path(), SocketAddr::new(cluster.hosts[1].v6(), 80), "/")?;
    cluster.hosts[1].start()?;
    cluster.wait_running("own", 2)?;
    ensure!(on(&cluster.hosts[1])? == before, "another container");

    // Beside a port of the mesh or another network, `host` has no effect.
    let leaves_host = |flag: &str, value: &str| {
        let said = cluster.manager().try_rnctl(&["service", "update", flag, value, "own"])?;
        let warned = String::from_utf8_lossy(&said.stderr).contains("network host has no effect");
        ensure!(said.status.success() && warned, "{said:?}");
        cluster.wait_update("own", "completed")?;
        let gone = probe::get_from(&cluster.client.path(), cluster.hosts[0].first_at(80), "/");
        ensure!(gone.is_err(), "{gone:?}");
        Ok(())
    };
    leaves_host("--publish-add", "8080:80")?;
    cluster.wait_answers(8080)?;
    cluster.update(&["--publish-rm", "80", "own"])?;
    cluster.wait_answers(80)?;
    leaves_host("--network-add", "app")?;
    cluster.tasks_reach_each_other("own")
}

/// `swarm init --default-addr-pool` and `--data-path-port`.
#[test]
fn pools_and_ports_of_the_swarm_are_those_given_at_its_init() -> Result<()> {
    let cluster = Cluster::daemons(2)?;
    let (first, second) = (&cluster.hosts[0], &cluster.hosts[1]);
    let (addr, pool) = (first.advertised(), "10.20.0.0/16");
    let mut init = vec!["swarm", "init", "--advertise-addr", &addr, "--default-addr-pool", pool];
    init.extend(["--default-addr-pool-mask-length", "25", "--data-path-port", "5789"]);
    first.rnctl(&init)?;
    cluster.join(second, "worker")?;
    cluster.wait_ready(2)?;
    cluster.import()?;
    first.rnctl(&["network", "create", "-d", "overlay", "app"])?;
    ensure!(subnets(first, "ingress")?[0] == "10.20.0.0/25" && subnets(first, "app")?[0] == "10.20.0.128/25");
    let port = first.rnctl(&["info", "--format", "{{.Swarm.Cluster.DataPathPort}}"])?;
    ensure!(port == "5789", "{port}");
    // Packets between tasks arrive, so this data-path port is really used.
    cluster.service(&["--name", "web", "--network", "app", "--mode", "global", "--publish", "8080:80"])?;
    cluster.wait_running("web", 2)?;
    cluster.wait_answers(8080)?;
    let links = run(second.ns.command("ip").args(["-d", "link", "show", "type", "vxlan"]))?;
    ensure!(String::from_utf8_lossy(&links.stdout).contains("dstport 5789"));
    Ok(())
}

#[test]
fn networks_are_told_apart_by_id_and_name() -> Result<()> {
    let cluster = Cluster::swarm(1)?;
    let manager = cluster.manager();
    let ingress = manager.rnctl(&["network", "inspect", "--format", "{{.Id}}", "ingress"])?;
    // A name that is also the beginning of an id. The name has priority.
    let prefix = &ingress[..2];
    let id = manager.rnctl(&["network", "create", "-d", "overlay", prefix])?;
    ensure!(manager.rnctl(&["network", "inspect", "--format", "{{.Id}}", prefix])? == id);
    ensure!(manager.rnctl(&["network", "rm", prefix])? == prefix);
    ensure!(manager.rnctl(&["network", "inspect", "--format", "{{.Name}}", &ingress[..6]])? == "ingress");

    let mut create = vec!["network", "create", "-d", "overlay", "--subnet", "10.60.0.0/24", "--gateway"];
    create.extend(["10.60.0.9", "--ip-range", "10.60.0.128/25", "--label", "a=b", "--internal", "app"]);
    manager.rnctl(&create)?;
    let shown = manager.rnctl(&["network", "inspect", "app"])?;
    let shown: serde_json::Value = serde_json::from_str(&shown)?;
    let config = &shown[0]["IPAM"]["Config"][0];
    ensure!(config["Subnet"] == "10.60.0.0/24" && config["Gateway"] == "10.60.0.9", "{shown:#}");
    ensure!(config["IPRange"] == "10.60.0.128/25", "{shown:#}");
    ensure!(shown[0]["Internal"] == true && shown[0]["Labels"]["a"] == "b", "{shown:#}");

    let overlay = ["network", "create", "-d", "overlay"];
    for (args, words) in [
        (&["app"][..], &["network with name app already exists"][..]),
        (&["APP"], &["network with name app already exists", "upper and lower case"]),
        (&["--ipv4=false", "six"], &["six", "IPv4 cannot be disabled"]),
        (&["--subnet", "10.60.0.5/24", "bits"], &["10.60.0.5/24"]),
        (&["--subnet", "10.60.0.0/25", "overlap"], &["10.60.0.0/25", "app"]),
        (&["--subnet", "10.61.0.0/24", "--gateway", "10.62.0.1", "far"], &["10.62.0.1"]),
    ] {
        manager.says(&[&overlay[..], args].concat(), words)?;
    }
    Ok(())
}

/// Adding a published port twice has no effect. Ports without a number get one from 30000 to 32767.
#[test]
fn published_ports_are_added_once_and_chosen_from_their_range() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let mut args = vec!["--name", "web", "--publish", "80", "--publish", "80", "--publish", "8080:80"];
    args.extend(["--publish", "8080:80/udp"]);
    cluster.service(&args)?;
    let own = |n: u64, protocol: &str| (n, 80, protocol.to_owned());
    let first = ports(&cluster, "web")?;
    let dynamic: Vec<u64> = first.iter().map(|p| p.0).filter(|p| (30_000..=32_767).contains(p)).collect();
    ensure!(first.contains(&own(8080, "tcp")) && first.contains(&own(8080, "udp")), "{first:?}");
    ensure!(dynamic.len() == first.len() - 2 && !dynamic.is_empty(), "{first:?}");
    cluster.wait_running("web", 1)?;
    for port in &dynamic {
        cluster.wait_answers(u16::try_from(*port)?)?;
    }
    let manager = cluster.manager();
    let add = |port: &str| manager.rnctl(&["service", "update", "-d", "--publish-add", port, "web"]);
    add("8080:80")?;
    ensure!(ports(&cluster, "web")? == first, "what is there is not added twice");
    manager.says(&["service", "update", "-d", "--publish-add", "8080:81", "web"], &["8080"])?;
    ensure!(ports(&cluster, "web")? == first);
    add("9090:80")?;
    wait::until("there is one more", wait::SHORT, || {
        let now = ports(&cluster, "web")?;
        ensure!(now.len() == first.len() + 1, "{now:?}");
        Ok(())
    })?;
    cluster.wait_answers(9090)?;
    cluster.wait_answers(8080)
}

/// When all firewall rules are flushed, as firewalld does when it reloads, the daemon restores its tables.
#[test]
fn the_mesh_returns_after_a_flush_of_all_rules() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    cluster.service(&["--name", "web", "--publish", "8080:80"])?;
    cluster.wait_running("web", 1)?;
    cluster.wait_answers(8080)?;
    for host in &cluster.hosts {
        run(host.ns.command("nft").args(["flush", "ruleset"]))?;
    }
    wait::until("the port answers on every node again", wait::LONG, || {
        for addr in cluster.everywhere(8080) {
            cluster_tests::probe::get_from(&cluster.client.path(), addr, "/")?;
        }
        Ok(())
    })
}

/// Each address has at most one owner, throughout changes of services and after a change of the leader.
#[test]
fn no_address_is_given_twice_through_changes_and_a_new_leader() -> Result<()> {
    let mut cluster = Cluster::managed(3, 3)?;
    cluster.import()?;
    for network in ["one", "two"] {
        cluster.manager().rnctl(&["network", "create", "-d", "overlay", network])?;
    }
    let taken = |cluster: &Cluster| -> Result<()> {
        let ids = cluster.manager().rnctl(&["service", "ls", "-q"])?;
        let ids: Vec<&str> = ids.lines().collect();
        let (mut all, mut wait) = (BTreeSet::new(), Vec::new());
        for id in &ids {
            let vips = cluster.inspect(id, "[{{json .Endpoint.VirtualIPs}}, {{json .Rn.VirtualIPs}}]")?;
            let vips: Vec<Option<Vec<serde_json::Value>>> = serde_json::from_str(&vips)?;
            let vips = vips.iter().flatten().flatten();
            wait.extend(vips.filter_map(|v| v["Addr"].as_str().map(str::to_owned)));
            let tasks =
                cluster.manager().rnctl(&["service", "ps", "-q", "--filter", "desired-state=running", id])?;
            for task in tasks.lines() {
                let format = "{{range .NetworksAttachments}}{{range .Addresses}}{{.}} {{end}}{{end}}\
                              {{range .Rn.Addresses}}{{.Addr}} {{end}}";
                let addrs =
                    cluster.manager().rnctl(&["inspect", "--type", "task", "--format", format, task])?;
                wait.extend(addrs.split_whitespace().map(str::to_owned));
            }
        }
        ensure!(wait.len() >= 8, "{wait:?}");
        for addr in wait {
            let ip: IpAddr = addr.split('/').next().unwrap_or_default().parse()?;
            ensure!(all.insert(ip), "{ip} has two owners");
        }
        Ok(())
    };
    cluster.service(&["--name", "a", "--network", "one", "--replicas", "3", "--publish", "8080:80"])?;
    cluster.service(&["--name", "b", "--network", "one", "--network", "two", "--replicas", "2"])?;
    cluster.wait_running("a", 3)?;
    cluster.wait_running("b", 2)?;
    taken(&cluster)?;
    let leader = cluster.leader()?;
    cluster.hosts[leader].stop(nix::sys::signal::Signal::SIGKILL)?;
    cluster.ask((leader + 1) % 3);
    for change in [
        &["--network-add", "two", "a"][..],
        &["--network-rm", "one", "b"],
        &["--endpoint-mode", "dnsrr", "b"],
        &["--endpoint-mode", "vip", "b"],
        &["--publish-rm", "80", "a"],
    ] {
        let mut args = vec!["service", "update", "-d"];
        args.extend_from_slice(change);
        cluster.manager().rnctl(&args)?;
        taken(&cluster)?;
    }
    cluster.manager().rnctl(&["service", "scale", "-d", "a=6", "b=5"])?;
    cluster.wait_running("b", 5)?;
    taken(&cluster)?;
    cluster.hosts[leader].start()?;
    cluster.wait_managers(3)?;
    cluster.wait_running("a", 6)?;
    taken(&cluster)
}
