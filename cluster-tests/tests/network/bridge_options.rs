//! The options of bridge networks, and what they do to packets.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use anyhow::{Result, ensure};
use cluster_tests::{
    Client, Cluster, Host,
    bench::running::Running,
    image::IMAGE,
    lan::ip,
    probe::{self, Answer},
    wait,
};

const LIMIT: Duration = Duration::from_secs(30);

fn run(host: &Host, line: &str) -> Result<String> {
    Client::Rnctl.run(host, line)
}

fn reaches(host: &Host, from: &str, to: SocketAddr) -> bool {
    let asked = host.exec(from, &["rn-testd", "get", &to.to_string()]);
    if let Err(error) = &asked {
        println!("{from} -> {to}: {error:#}");
    }
    asked.is_ok()
}

/// Containers on different bridges cannot reach each other, nor can those on one bridge with `enable_icc=false`.
#[test]
fn bridges_are_kept_apart_and_their_containers_too_where_that_is_asked_for() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    run(host, "network create one --ipv6")?;
    run(host, "network create two --ipv6")?;
    run(host, "network create -o com.docker.network.bridge.enable_icc=false apart")?;
    run(host, "network create --internal inner")?;
    for (name, network) in [
        ("one1", "one"),
        ("one2", "one"),
        ("two1", "two"),
        ("apart1", "apart"),
        ("apart2", "apart"),
        ("inner1", "inner"),
        ("inner2", "inner"),
    ] {
        Client::Rnctl.serve(host, name, &format!("--network {network}"))?;
    }
    for v4 in [true, false] {
        let two1 = SocketAddr::new(Client::Rnctl.address(host, "two1", v4)?, 80);
        let one2 = SocketAddr::new(Client::Rnctl.address(host, "one2", v4)?, 80);
        ensure!(reaches(host, "one1", one2), "neighbours on one bridge: {one2}");
        ensure!(!reaches(host, "one1", two1), "from one bridge to another: {two1}");
        ensure!(!reaches(host, "inner1", two1), "out of an internal one: {two1}");
    }
    let apart2 = SocketAddr::new(Client::Rnctl.address(host, "apart2", true)?, 80);
    ensure!(!reaches(host, "apart1", apart2), "enable_icc=false: {apart2}");
    let inner2 = SocketAddr::new(Client::Rnctl.address(host, "inner2", true)?, 80);
    ensure!(reaches(host, "inner1", inner2), "neighbours on an internal bridge");
    ensure!(!reaches(host, "one1", inner2), "into an internal one");
    ensure!(!host.exec("inner1", &["ip", "route"])?.contains("default"), "an internal network leads nowhere");
    Ok(())
}

/// The gateway mode determines which ports are reachable from outside, and the source address of outgoing connections.
#[test]
fn gateway_mode_sets_reachability_and_source_address() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let (client, port) = (&cluster.client, &cluster.client_port);
    let _server = Running::web(&client.path(), SocketAddr::new(port.addr(true), 80))?;
    for (n, mode, published, other) in
        [(1, "nat", false, false), (2, "nat-unprotected", true, true), (3, "routed", true, false)]
    {
        let options =
            [4, 6].map(|v| format!("-o com.docker.network.bridge.gateway_mode_ipv{v}={mode}")).join(" ");
        run(
            host,
            &format!("network create {options} --subnet 10.50.{n}.0/24 --subnet fd50:{n}::/64 --ipv6 net{n}"),
        )?;
        Client::Rnctl.serve(host, &format!("web{n}"), &format!("--network net{n} -p 808{n}:80"))?;
        run(host, &format!("exec -d web{n} rn-testd 81"))?;
        wait::until("port 81 listens", LIMIT, || {
            host.exec(&format!("web{n}"), &["rn-testd", "get", "127.0.0.1:81"])
        })?;
        // The client gets routes to the containers' subnets, as a router of the site would have.
        ip(&format!("-n {} route add 10.50.{n}.0/24 via {}", client.name(), host.port.addr(true)))?;
        ip(&format!("-n {} -6 route add fd50:{n}::/64 via {}", client.name(), host.port.addr(false)))?;
        let shown = host.rnctl(&["port", &format!("web{n}")])?;
        ensure!(shown.contains(&format!(":808{n}")) == (mode != "routed"), "{mode}: {shown}");
        for v4 in [true, false] {
            let addr = Client::Rnctl.address(host, &format!("web{n}"), v4)?;
            let asks = |port| probe::get_from(&client.path(), SocketAddr::new(addr, port), "/").is_ok();
            ensure!(asks(80) == published, "{mode}: port 80 of {addr}, which is published");
            ensure!(asks(81) == other, "{mode}: port 81 of {addr}, which is not");
            let ping = client.command("busybox").args(["ping", "-c1", "-W1", &addr.to_string()]).output()?;
            ensure!(ping.status.success() == published, "{mode}: ping to {addr}");
            // With `routed`, nothing is translated, so the port is not published on the machine's address.
            let own = SocketAddr::new(host.port.addr(v4), 8080 + n);
            let by_machine = probe::get_from(&client.path(), own, "/");
            ensure!(by_machine.is_ok() == (mode != "routed"), "{mode}: {own}: {by_machine:?}");

            let server = SocketAddr::new(port.addr(v4), 80);
            let said = host.exec(&format!("web{n}"), &["rn-testd", "get", &server.to_string()])?;
            let seen = Answer::parse(&said)?.client;
            let expected = if mode == "routed" { addr } else { host.port.addr(v4) };
            ensure!(seen == expected, "{mode}: it goes out as {seen}, not as {expected}");
        }
    }
    Ok(())
}

#[test]
fn isolated_bridge_hides_the_machines_link_local_address() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    for mode in ["isolated", "nat"] {
        run(
            host,
            &format!(
                "network create --internal -o com.docker.network.bridge.gateway_mode_ipv4={mode} {mode}"
            ),
        )?;
        Client::Rnctl.serve(host, mode, &format!("--network {mode}"))?;
    }
    for (mode, is_heard) in [("nat", true), ("isolated", false)] {
        wait::until(&format!("the answers on a bridge in mode {mode}"), LIMIT, || {
            // All nodes of the link answer, and the container itself is one of them.
            let answers = host.exec(mode, &["ping", "-6", "-c2", "-I", "eth0", "ff02::1"])?;
            let senders = answers.split_whitespace().filter(|word| word.starts_with("fe80:"));
            ensure!((BTreeSet::from_iter(senders).len() > 1) == is_heard, "{answers}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn published_port_answers_on_both_families() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let outside = cluster.client.path();
    run(host, "network create --ipv6 app")?;
    run(host, "network create --ipv6 other")?;
    Client::Rnctl.serve(
        host,
        "web",
        "--network app -p 8080:80 -p 8080:80/udp -p 7000-7099:7000-7099 -p [::1]:8081:80",
    )?;
    Client::Rnctl.serve(host, "far", "--network other")?;
    for v4 in [true, false] {
        let own = SocketAddr::new(host.port.addr(v4), 8080);
        let seen = Answer::parse(&probe::get_from(&outside, own, "/")?)?.client;
        let client = cluster.client_port.addr(v4);
        ensure!(seen == client, "the client keeps its address: {seen}");
        ensure!(reaches(host, "web", own), "itself, by the machine's address {own}");
        ensure!(reaches(host, "far", own), "from another bridge, by the machine's address {own}");
        host.ns.enter(|| probe::get(own, "/"))??;
        cluster_tests::lan::enter(&outside, || probe::udp(own))??;
        let unpublished = SocketAddr::new(host.port.addr(v4), 7100);
        ensure!(probe::get_from(&outside, unpublished, "/").is_err());
    }
    host.ns.enter(|| probe::get("127.0.0.1:8080".parse().unwrap(), "/"))??;
    run(host, "exec -d web rn-testd 7042")?;
    let in_range = SocketAddr::new(host.v4(), 7042);
    wait::until("a port of the range answers", LIMIT, || probe::get_from(&outside, in_range, "/"))?;
    Ok(())
}

/// When a container publishes a UDP port, clients that keep their socket reach it, whoever had the port before, or nobody.
#[test]
fn udp_follows_a_ports_new_owner() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let own = SocketAddr::new(host.v4(), 8080);
    cluster_tests::lan::enter(&cluster.client.path(), || -> Result<()> {
        // One socket is one flow in conntrack, while the container behind the port changes.
        let socket = probe::udp_from(40_000, own)?;
        ensure!(probe::ask(&socket).is_err(), "somebody answers");
        for name in ["first", "second"] {
            Client::Rnctl.serve(host, name, &format!("--hostname {name} -p 8080:80/udp"))?;
            wait::until(name, LIMIT, || {
                let said = probe::ask(&socket)?;
                ensure!(said.contains(name), "{said}");
                Ok(())
            })?;
            run(host, &format!("rm -f {name}"))?;
        }
        Ok(())
    })?
}

#[test]
fn devices_addresses_and_names_are_as_asked_for() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    for client in Client::all() {
        client.run(
            host,
            "network create -o com.docker.network.bridge.name=br_mine -o com.docker.network.driver.mtu=1400 \
             -o com.docker.network.container_iface_prefix=net --subnet 10.60.0.0/16 --ip-range 10.60.5.0/24 \
             --gateway 10.60.5.254 --aux-address printer=10.60.5.1 --label team=red mine",
        )?;
        client.run(host, &format!("run -d --name box --network mine {IMAGE} sleep 100000"))?;
        let link = host.exec("box", &["ip", "addr", "show", "net0"])?;
        ensure!(link.contains("mtu 1400") && link.contains("inet 10.60.5.0/16"), "{link}");
        client.run(host, &format!("run -d --name second --network mine {IMAGE} sleep 100000"))?;
        let link = host.exec("second", &["ip", "addr", "show", "net0"])?;
        ensure!(link.contains("inet 10.60.5.2/16"), "the printer has 10.60.5.1: {link}");
        ensure!(host.exec("box", &["ip", "route"])?.contains("default via 10.60.5.254 dev net0"));
        let bridge = host.ns.command("ip").args(["addr", "show", "br_mine"]).output()?;
        ensure!(String::from_utf8_lossy(&bridge.stdout).contains("10.60.5.254/16"));
        let listed = client.run(host, "network ls --filter label=team=red --format {{.Name}}")?;
        ensure!(listed == "mine", "{listed}");
        client.fails(host, "network create --subnet 10.60.128.0/24 other", "10.60.0.0/16")?;
        client.fails(host, "network create mine", "already exists")?;
        client.run(host, "rm -f box second")?;
        client.run(host, "network rm mine")?;
        ensure!(!host.ns.command("ip").args(["link", "show", "br_mine"]).output()?.status.success());
    }
    Ok(())
}

#[test]
fn source_trust_and_size_options_act_on_packets() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let (host, client) = (cluster.manager(), &cluster.client);
    let server = SocketAddr::new(cluster.client_port.addr(true), 80);
    let _server = Running::web(&client.path(), server)?;
    ip(&format!("-n {} addr add 10.77.0.222/24 dev eth0", host.ns.name()))?;
    ip(&format!("-n {} route add 10.51.0.0/16 via {}", client.name(), host.v4()))?;
    let option = |text: &str| format!("-o com.docker.network.{text}");
    for (name, flags) in [
        ("source", option("host_ipv4=10.77.0.222")),
        ("trusting", option("bridge.trusted_host_interfaces=wg0:eth0 --subnet 10.51.1.0/24")),
        ("wary", option("bridge.trusted_host_interfaces=wg0 --subnet 10.51.2.0/24")),
        ("narrow", option("driver.mtu=1000")),
        ("pair", "--subnet 10.51.3.0/31".to_owned()),
    ] {
        run(host, &format!("network create {flags} {name}"))?;
        Client::Rnctl.serve(host, name, &format!("--network {name} -p 80"))?;
        let seen = Answer::parse(&host.exec(name, &["rn-testd", "get", &server.to_string()])?)?.client;
        ensure!((seen.to_string() == "10.77.0.222") == (name == "source"), "{name} goes out as {seen}");
    }
    ensure!(host.exec("narrow", &["ip", "link", "show", "eth0"])?.contains("mtu 1000"));
    for name in ["trusting", "wary"] {
        let own = SocketAddr::new(Client::Rnctl.address(host, name, true)?, 80);
        ensure!(probe::get_from(&client.path(), own, "/").is_ok() == (name == "trusting"), "{name}");
    }

    let names = [option("bridge.inhibit_ipv4=true"), option("bridge.name=br_bare")].join(" ");
    run(host, &format!("network create {names} bare"))?;
    run(host, &format!("network create --ipv6 {} six", option("enable_ipv4=false")))?;
    for (network, v4) in [("bare", true), ("six", false)] {
        let [one, two] = [1, 2].map(|n| format!("{network}{n}"));
        for name in [&one, &two] {
            Client::Rnctl.serve(host, name, &format!("--network {network}"))?;
        }
        ensure!(
            reaches(host, &one, SocketAddr::new(Client::Rnctl.address(host, &two, v4)?, 80)),
            "{network}"
        );
    }
    ensure!(!host.exec("six1", &["ip", "addr", "show", "eth0"])?.contains("inet "));
    let bridge = host.ns.command("ip").args(["-4", "addr", "show", "br_bare"]).output()?;
    ensure!(bridge.status.success() && bridge.stdout.is_empty(), "{bridge:?}");
    Ok(())
}
