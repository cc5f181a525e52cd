//! Networks of a single machine, following Docker's tutorials, with `rnctl` and with `docker`.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Result, ensure};
use cluster_tests::{Client, Cluster, Host, image::IMAGE, lan, probe, wait};
use nix::sys::signal::Signal;

const LIMIT: Duration = Duration::from_secs(30);

#[test]
fn containers_on_the_default_bridge_have_addresses_and_no_names() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    for client in Client::all() {
        let run = |line: &str| client.run(host, line);
        let networks = run("network ls --format {{.Name}}/{{.Driver}}/{{.Scope}}")?;
        ensure!(networks == "bridge/bridge/local\nhost/host/local\nnone/null/local", "{networks}");
        // The machine's name servers do not answer here, so do not wait for them.
        let impatient = "--dns-option timeout:1 --dns-option attempts:1";
        run(&format!("run -dit --name alpine1 {impatient} {IMAGE} sh"))?;
        run(&format!("run -dit --name alpine2 {IMAGE} sh"))?;
        let inspect = |what: &str| client.ask(host, &["network", "inspect", "bridge", "--format", what]);
        let subnets = inspect("{{json .IPAM.Config}}")?;
        ensure!(subnets.contains("172.17.0.0/16") && subnets.contains("172.17.0.1"), "{subnets}");
        let options = inspect("{{json .Options}}")?;
        for option in [
            "default_bridge\":\"true",
            "enable_icc\":\"true",
            "host_binding_ipv4\":\"0.0.0.0",
            "mtu\":\"1500",
        ] {
            ensure!(options.contains(option), "{option}: {options}");
        }
        let addr = run("exec alpine2 hostname -i")?;
        ensure!(addr.starts_with("172.17.0."), "{addr}");
        ensure!(client.pings(host, "alpine1", &addr), "by address");
        ensure!(!client.pings(host, "alpine1", "alpine2"), "and not by name");
        ensure!(run("exec alpine1 ip addr show eth0")?.contains("mtu 1500"));
        client.fails(host, "network rm bridge", "pre-defined network")?;
        run("rm -f alpine1 alpine2")?;
    }
    Ok(())
}

#[test]
fn usual_address_of_the_host_answers_from_another_network() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let run = |line: &str| Client::Rnctl.run(cluster.manager(), line);
    run("network create app")?;
    run(&format!("run --rm --network app {IMAGE} ping -c 1 172.17.0.1")).map(drop)
}

/// On a network created by the user, containers resolve each other's names, and others cannot reach them.
#[test]
fn user_defined_bridge_has_names_and_is_isolated() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    for client in Client::all() {
        let run = |line: &str| client.run(host, line);
        let id = run("network create --driver bridge alpine-net")?;
        ensure!(id.len() == 64, "{id}");
        for (name, network) in [
            ("alpine1", "alpine-net"),
            ("alpine2", "alpine-net"),
            ("alpine3", "bridge"),
            ("alpine4", "alpine-net"),
        ] {
            run(&format!("run -dit --name {name} --network {network} {IMAGE} sh"))?;
        }
        run("network connect bridge alpine4")?;
        let there = run("network inspect alpine-net")?;
        ensure!(there.matches("EndpointID").count() == 3 && there.contains("alpine4"), "{there}");
        ensure!(run("network inspect bridge")?.matches("EndpointID").count() == 2);

        for to in ["alpine2", "alpine4", "alpine1"] {
            ensure!(client.pings(host, "alpine1", to), "alpine1 -> {to}");
        }
        let third = run("exec alpine3 hostname -i")?;
        ensure!(!client.pings(host, "alpine1", "alpine3") && !client.pings(host, "alpine1", &third));
        ensure!(!client.pings(host, "alpine4", "alpine3"), "no names on the default bridge");
        ensure!(client.pings(host, "alpine4", &third), "it is on both");

        client.fails(host, "network rm alpine-net", "active endpoints")?;
        run("network disconnect bridge alpine4")?;
        ensure!(!client.pings(host, "alpine4", &third), "off again");
        ensure!(client.pings(host, "alpine4", "alpine2"), "and still there");
        run("rm -f alpine1 alpine2 alpine3 alpine4")?;
        run("network rm alpine-net")?;
        client.fails(host, "network inspect alpine-net", "not found")?;
    }
    Ok(())
}

#[test]
fn networks_that_nobody_is_on_are_pruned() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    host.rnctl(&["network", "create", "app"])?;
    host.rnctl(&["run", "-d", "--name", "web", "--network", "app", IMAGE, "sleep", "100000"])?;
    let idle: BTreeSet<String> = (0..3).map(|n| format!("idle{n}")).collect();
    for (n, name) in idle.iter().enumerate() {
        host.rnctl(&["network", "create", "--subnet", &format!("10.44.{n}.0/24"), name])?;
    }
    let pruned = host.rnctl(&["network", "prune", "-f"])?;
    let told: BTreeSet<String> =
        pruned.lines().skip(1).filter(|l| !l.is_empty()).map(str::to_owned).collect();
    ensure!(told == idle, "{pruned}");
    let bridges = host.ns.command("ip").args(["-br", "link", "show", "type", "bridge"]).output()?;
    let bridges = String::from_utf8_lossy(&bridges.stdout).into_owned();
    ensure!(bridges.matches("br-").count() == 1, "{bridges}");
    Ok(())
}

#[test]
fn ports_are_published_on_all_addresses_or_one_and_a_conflict_names_its_holder() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let outside = cluster.client.path();
    // The client sends its packets for 127.0.0.1 to the host.
    let astray = format!(
        "sysctl -qw net.ipv4.conf.all.route_localnet=1
         ip addr del 127.0.0.1/8 dev lo; ip route add 127.0.0.1 via {}",
        host.v4()
    );
    lan::run(cluster.client.command("sh").args(["-ec", &astray]))?;
    for client in Client::all() {
        let run = |line: &str| client.run(host, line);
        run(&format!("run -d --name web -p 8080:80 -p 127.0.0.1:8081:80 -p 8082:80/udp {IMAGE} rn-testd"))?;
        let bound = run("port web")?;
        ensure!(
            bound.contains("80/tcp -> 0.0.0.0:8080") && bound.contains("80/tcp -> 127.0.0.1:8081"),
            "{bound}"
        );
        wait::until("it answers", LIMIT, || {
            probe::get_from(&outside, (host.v4(), 8080).into(), "/").map(drop)
        })?;
        let seen = probe::get_from(&outside, (host.v4(), 8080).into(), "/")?;
        ensure!(seen.contains(&cluster.client_port.v4.to_string()), "the client keeps its address: {seen}");
        let local = |to: &str| host.ns.enter(|| probe::get(to.parse().unwrap(), "/"))?;
        local("127.0.0.1:8080")?;
        local("127.0.0.1:8081")?;
        ensure!(probe::get_from(&outside, (host.v4(), 8081).into(), "/").is_err(), "only there");
        ensure!(probe::is_open(&outside, "127.0.0.1:8081".parse()?).is_err(), "and not by way of the wire");
        let second = format!("run -d --name second -p 8080:80 {IMAGE} rn-testd");
        client.fails(
            host,
            &second,
            "port 8080/tcp for container second is in use on this node by container web",
        )?;
        run("rm -f web second")?;
        let free = run(&format!("run -d --name any -P --expose 80 {IMAGE} rn-testd"))
            .and_then(|_| run("port any 80"))?;
        ensure!(free.contains("0.0.0.0:"), "{free}");
        run("rm -f any")?;
    }
    Ok(())
}

/// Networks, containers and published ports survive restarts of the daemon, joining and leaving a swarm, and a reboot.
#[test]
fn bridges_survive_a_restart_a_swarm_and_a_reboot() -> Result<()> {
    let mut cluster = Cluster::without_swarm(1)?;
    let host = &mut cluster.hosts[0];
    host.rnctl(&["network", "create", "--subnet", "10.44.0.0/24", "app"])?;
    host.rnctl(&[
        "run",
        "-d",
        "--name",
        "web",
        "--network",
        "app",
        "--ip",
        "10.44.0.9",
        "-p",
        "8080:80",
        "-p",
        "80",
        "--restart",
        "always",
        IMAGE,
        "rn-testd",
    ])?;
    host.rnctl(&["run", "-d", "--name", "shell", "--network", "app", IMAGE, "sleep", "100000"])?;
    let answers = |host: &Host, when: &str| {
        wait::until(when, LIMIT, || {
            host.exec("shell", &["wget", "-qO-", "http://web/"])?;
            host.ns.enter(|| probe::get("127.0.0.1:8080".parse().unwrap(), "/"))?.map(drop)
        })
    };
    answers(host, "at first")?;
    let pid = host.rnctl(&["inspect", "--format", "{{.State.Pid}}", "web"])?;
    let ports = host.rnctl(&["port", "web"])?;
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        host.stop(signal)?;
        let still = host.ns.enter(|| probe::get("127.0.0.1:8080".parse().unwrap(), "/"))?;
        ensure!(still.is_ok(), "while the daemon is away: {still:?}");
        // Another program takes the port, which the container keeps.
        let other = host.ns.enter(|| std::net::TcpListener::bind("0.0.0.0:8080"))??;
        host.start()?;
        answers(host, "after a restart of the daemon")?;
        ensure!(host.rnctl(&["port", "web"])? == ports, "a port that was chosen stays");
        drop(other);
    }
    let address = host.v4().to_string();
    host.rnctl(&["swarm", "init", "--advertise-addr", &address])?;
    answers(host, "in a swarm")?;
    host.rnctl(&["swarm", "leave", "--force"])?;
    answers(host, "after the swarm")?;
    ensure!(host.rnctl(&["inspect", "--format", "{{.State.Pid}}", "web"])? == pid, "it was left alone");

    host.reboot()?;
    host.rnctl(&["start", "shell"])?;
    answers(host, "after a reboot")?;
    ensure!(host.exec("web", &["hostname", "-i"])?.contains("10.44.0.9"));
    host.rnctl(&["rm", "-f", "web", "shell"])?;
    host.rnctl(&["network", "rm", "app"])?;
    let links = host.ns.command("ip").args(["-br", "link"]).output()?;
    let links = String::from_utf8_lossy(&links.stdout).into_owned();
    ensure!(!links.contains("br-") && !links.contains("rnb"), "something is left: {links}");
    Ok(())
}

#[test]
fn container_starts_without_a_network_and_is_connected_to_one_before_it_exists() -> Result<()> {
    let mut cluster = Cluster::without_swarm(1)?;
    let (host, client) = (&mut cluster.hosts[0], Client::Rnctl);
    client.run(host, &format!("create --name one -p 8080:80 {IMAGE} rn-testd"))?;
    client.run(host, "network disconnect bridge one")?;
    client.run(host, "start one")?;
    host.wait_served("one")?;
    ensure!(!client.run(host, "exec one ip link")?.contains("eth"));
    ensure!(client.run(host, "port one")?.is_empty());
    client.fails(host, "network connect later one", "network later not found")?;

    client.run(host, &format!("create --name two {IMAGE} sleep 600"))?;
    client.run(host, "network connect --alias db later two")?;
    client.fails(host, "start two", "later not found")?;
    host.stop(Signal::SIGTERM)?;
    host.start()?;
    client.run(host, "network create later")?;
    client.run(host, "start two")?;
    client.run(host, "network connect later one")?;
    ensure!(client.pings(host, "one", "db"));
    probe::is_open(&cluster.client.path(), cluster.hosts[0].at(8080)[0])
}
