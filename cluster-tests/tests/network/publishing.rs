//! Options of published ports: ranges, addresses and nodes where they are open, and how connections are distributed.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster, Host,
    docker::CLIENT,
    image::IMAGE,
    lan::{ip, run},
    probe::{self, Tally, is_open},
    wait,
};

fn nft(host: &Host, words: &str) -> Result<String> {
    let output = run(host.ns.command("nft").args(words.split(' ')))?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Checks that `rnctl`'s output contains all of `words`.
fn shows(host: &Host, args: &[&str], words: &[&str]) -> Result<()> {
    let shown = host.rnctl(args)?;
    for word in words {
        ensure!(shown.contains(word), "rnctl {} should say {word:?}: {shown}", args.join(" "));
    }
    Ok(())
}

/// Waits until a port answers at these addresses, and then sends `times` requests to each. All must be answered, and
/// the task must see the client's address.
fn asked(cluster: &Cluster, at: &[SocketAddr], times: usize) -> Result<Vec<Tally>> {
    let ns = cluster.client.path();
    let ask = |addr: &SocketAddr| {
        wait::until(&format!("{addr} answers"), wait::SHORT, || probe::get_from(&ns, *addr, "/"))?;
        let tally = probe::tcp_many(&ns, *addr, times)?;
        tally.assert_clean(&addr.to_string())?;
        let (clients, own) = (tally.clients(), cluster.client_addr(addr.ip()));
        ensure!(clients.len() == 1 && clients.contains_key(&own), "{addr}: tasks saw {clients:?}");
        Ok(tally)
    };
    at.iter().map(ask).collect()
}

fn refused(cluster: &Cluster, at: &[SocketAddr]) -> Result<()> {
    for addr in at {
        let asked = probe::get_from(&cluster.client.path(), *addr, "/");
        let told = asked.err().with_context(|| format!("{addr} answers"))?;
        ensure!(format!("{told:#}").contains("refused"), "{addr}: {told:#}");
    }
    Ok(())
}

/// A range of 1,000 published ports is a single element of an nftables map.
#[test]
fn a_long_range_costs_one_element() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let ports = ["--publish", "7000-7999:7000-7999"];
    let head = ["service", "create", "-d", "--name", "range", "--replicas", "2"];
    // No node waits for a task to listen on a long range, so only a health check keeps clients from one that is still starting.
    let check = ["--health-cmd", "/bin/rn-testd get 127.0.0.1:7042"];
    let often = ["--health-interval", "200ms", "--health-retries", "1000"];
    let command = [IMAGE, "/bin/rn-testd", "7042"];
    cluster.manager().rnctl(&[&head[..], &ports, &check, &often, &command].concat())?;
    asked(&cluster, &cluster.everywhere(7042), 20)?;
    let shown = cluster.manager().rnctl(&["service", "ls", "--format", "{{.Ports}}"])?;
    ensure!(shown == "*:7000-7999->7000-7999/tcp", "{shown}");
    for host in &cluster.hosts {
        for map in ["range4", "range6"] {
            let listed = nft(host, &format!("list map inet rn-mesh {map}"))?;
            let elements = listed.matches("goto").count();
            ensure!(elements == 1 && listed.contains("7000-7999"), "{}: {listed}", host.name);
        }
    }
    // A container on this machine cannot publish a port from this range, and the error names the routing mesh.
    let taken = cluster.manager().rnctl_fails(&["run", "-d", "-p", "7500:80", IMAGE, "rn-testd"])?.1;
    ensure!(taken.contains("port 7500/tcp") && taken.contains("the routing mesh"), "{taken}");
    Ok(())
}

/// Several services can publish the same port at different addresses, interfaces or nodes.
#[test]
fn services_share_a_port_by_address_interface_and_node() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let [one, two] = [&cluster.hosts[0], &cluster.hosts[1]];
    for host in [one, two] {
        let at = format!("published=8080,target=80,host_ip={},host_ip={}", host.v4(), host.v6());
        let name = format!("on-{}", host.name);
        cluster.service(&["--name", &name, "--hostname", &name, "--publish", &at])?;
    }
    for host in [one, two] {
        for tally in asked(&cluster, &host.at(8080), 20)? {
            let name = format!("on-{}", host.name);
            ensure!(tally.by_task().keys().eq([&name.as_str()]), "{}: {:?}", host.name, tally.by_task());
        }
    }
    let all = ["service", "create", "-d", "--publish", "8080:80", IMAGE];
    shows(one, &["service", "ls"], &["10.77.0.1:8080->80/tcp", "[fd77::2]:8080->80/tcp"])?;
    ensure!(one.rnctl_fails(&all)?.1.contains("8080/tcp"), "all addresses are not free");

    // A floating address, which a node gets later.
    let late: IpAddr = [10, 77, 0, 200].into();
    cluster.service(&["--name", "late", "--publish", "published=8081,target=80,host_ip=10.77.0.200"])?;
    cluster.wait_running("late", 1)?;
    refused(&cluster, &[(one.v4(), 8081).into()])?;
    ip(&format!("-n {} addr add {late}/24 dev eth0", two.ns.name()))?;
    asked(&cluster, &[(late, 8081).into()], 5)?;

    cluster.service(&["--name", "lan", "--publish", "published=8082,target=80,interface=eth0"])?;
    asked(&cluster, &cluster.everywhere(8082), 5)?;
    ensure!(is_open(&one.ns.path(), "127.0.0.1:8082".parse()?).is_err(), "no address of eth0");

    let edge = "published=8083,target=80,constraint=node.labels.edge==yes";
    cluster.service(&["--name", "edge", "--publish", edge])?;
    cluster.wait_running("edge", 1)?;
    let nowhere = "port 8083/tcp is not published on any node: no ready node matches node.labels.edge==yes";
    shows(one, &["service", "inspect", "edge"], &[nowhere])?;
    refused(&cluster, &two.at(8083))?;
    one.rnctl(&["node", "update", "--label-add", "edge=yes", &two.name])?;
    asked(&cluster, &two.at(8083), 5)?;
    refused(&cluster, &one.at(8083))
}

/// The options `prefer=local`, `affinity=client-ip` and `weight` of published ports.
#[test]
fn connections_follow_balancing_options() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    let each = ["--mode", "global", "--hostname", "{{.Node.Hostname}}"];
    let publish = |name: &str, port: &str| {
        cluster.service(&[&["--name", name, "--publish", port], &each[..]].concat()).map(drop)
    };
    publish("near", "published=8080,target=80,prefer=local")?;
    publish("sticky", "published=8081,target=80,affinity=client-ip")?;
    publish("blue", "published=8082,target=80,weight=3")?;
    cluster.service(&[
        "--name",
        "green",
        "--hostname",
        "green",
        "--publish",
        "published=8082,target=80,weight=1",
    ])?;
    // With `dnsrr`, names resolve to the tasks. Published ports work as usual.
    publish("plain", "8083:80")?;
    cluster.service(&["--name", "names", "--endpoint-mode", "dnsrr", "--publish", "8084:80"])?;
    for (name, tasks) in [("near", 2), ("sticky", 2), ("blue", 2), ("green", 1), ("plain", 2)] {
        cluster.wait_running(name, tasks)?;
    }
    cluster.manager().rnctl(&["wait", "--converged", "--timeout", "30s"])?;

    for host in &cluster.hosts {
        for tally in asked(&cluster, &host.at(8080), 20)? {
            ensure!(tally.by_task().keys().eq([&host.name.as_str()]), "{}: {:?}", host.name, tally.by_task());
        }
    }
    for v4 in [true, false] {
        let at: Vec<_> = cluster.everywhere(8081).into_iter().filter(|a| a.is_ipv4() == v4).collect();
        let tallies = asked(&cluster, &at, 20)?;
        let tasks: std::collections::BTreeSet<_> =
            tallies.iter().flat_map(|t| t.by_task().into_keys()).collect();
        ensure!(tasks.len() == 1, "one client, one task, whichever node is asked: {tasks:?}");
    }
    // One of four parts by weight, so about 100 of 400 requests. The limits are seven standard deviations away.
    let shares = asked(&cluster, &[(cluster.hosts[0].v4(), 8082).into()], 400)?;
    let green = shares[0].by_task()["green"];
    ensure!((40..=160).contains(&green) && shares[0].by_task().len() == 3, "{:?}", shares[0].by_task());
    asked(&cluster, &cluster.everywhere(8084), 5)?;

    // Without `prefer=local`, both tasks get requests again.
    cluster.update(&["--publish-add", "8080:80", "near"])?;
    wait::until("both tasks answer", wait::SHORT, || {
        let tally = &asked(&cluster, &[(cluster.hosts[0].v4(), 8080).into()], 40)?[0];
        ensure!(tally.by_task().len() == 2, "{:?}", tally.by_task());
        Ok(())
    })
}

/// Ports in host mode with `host_ip`.
#[test]
fn host_mode_port_binds_the_given_address() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    ip(&format!("-n {} addr add 10.77.0.200/24 dev eth0", host.ns.name()))?;
    let port = |ip: &str| format!("mode=host,published=8080,target=80,host_ip={ip}");
    cluster.service(&["--name", "one", "--hostname", "one", "--publish", &port("10.77.0.1")])?;
    cluster.service(&["--name", "two", "--hostname", "two", "--publish", &port("10.77.0.200")])?;
    for (addr, name) in [([10, 77, 0, 1], "one"), ([10, 77, 0, 200], "two")] {
        let tallies = asked(&cluster, &[SocketAddr::from((addr, 8080))], 5)?;
        ensure!(tallies[0].by_task().keys().eq([&name]), "{addr:?}: {:?}", tallies[0].by_task());
    }
    refused(&cluster, &[(host.v6(), 8080).into()])?;
    cluster.service(&["--name", "nowhere", "--restart-delay", "1s", "--publish", &port("10.99.0.1")])?;
    wait::until("the reason is told", wait::SHORT, || {
        let why = "is for the address 10.99.0.1, which no interface of this node has";
        shows(host, &["service", "ps", "--no-trunc", "nowhere"], &[why])
    })
}

/// Docker's client has no flags for these options, so they can also be set by service labels.
#[test]
fn labels_set_port_options_for_dockers_client() -> Result<()> {
    if skip::unless(&[CLIENT]) {
        return Ok(());
    }
    let cluster = Cluster::with_image(2)?;
    let host = cluster.manager();
    let at = format!("rn.publish.8080=host_ip={}", cluster.hosts[1].v4());
    let head = ["service", "create", "-d", "--name", "web", "-p", "8080:80"];
    host.docker(&[&head[..], &["--label", &at, IMAGE, "/bin/rn-testd"]].concat())?;
    asked(&cluster, &[(cluster.hosts[1].v4(), 8080).into()], 5)?;
    refused(&cluster, &host.at(8080))?;
    let wrong = ["service", "update", "-d", "--label-add", "rn.publish.8080=affinity=cookie", "web"];
    host.docker_says(&wrong, 1, &["affinity", "client-ip or none"])?;
    host.docker(&["service", "update", "-d", "--label-rm", "rn.publish.8080", "web"])?;
    asked(&cluster, &cluster.everywhere(8080), 5).map(drop)
}

/// A command may publish a port and set the label for it at once, but must not contradict itself.
#[test]
fn a_label_may_come_with_the_port_that_it_is_about() -> Result<()> {
    let cluster = Cluster::with_image(1)?;
    let host = cluster.manager();
    cluster.service(&["--name", "web"])?;
    let label = format!("rn.publish.8080=host_ip={}", host.v4());
    cluster.update(&["--label-add", &label, "--publish-add", "8080:80", "web"])?;
    asked(&cluster, &[(host.v4(), 8080).into()], 5)?;
    refused(&cluster, &[(host.v6(), 8080).into()])?;
    // Setting the same option by a flag and by a label at once is refused, because one of them would be ignored.
    let port = "published=8080,target=80,prefer=local";
    let twice = ["service", "update", "-d", "--label-add", &label, "--publish-add", port, "web"];
    let told = host.rnctl_fails(&twice)?.1;
    ensure!(told.contains("label rn.publish.8080 are for the same port"), "{told}");
    // A label for a port that is not published is refused.
    let gone = ["service", "update", "-d", "--label-add", &label, "--publish-rm", "8080:80", "web"];
    let told = host.rnctl_fails(&gone)?.1;
    ensure!(told.contains("the service does not publish this port"), "{told}");
    Ok(())
}

/// firewalld drops an IPv6 packet if, given its mark, the reply would leave through another interface.
#[test]
fn the_mesh_answers_behind_firewallds_reverse_path_check() -> Result<()> {
    let cluster = Cluster::with_image(2)?;
    for host in &cluster.hosts {
        for line in [
            "add table inet firewalld",
            "add chain inet firewalld filter_PREROUTING { type filter hook prerouting priority filter + 10 ; }",
            "add rule inet firewalld filter_PREROUTING icmpv6 type { nd-router-advert, nd-neighbor-solicit } accept",
            "add rule inet firewalld filter_PREROUTING meta nfproto ipv6 fib saddr . mark . iif oif missing drop",
        ] {
            nft(host, line)?;
        }
    }
    cluster.service(&["--name", "web", "--replicas", "2", "--publish", "8080:80"])?;
    cluster.wait_running("web", 2)?;
    for tally in asked(&cluster, &cluster.everywhere(8080), 40)? {
        ensure!(tally.by_task().len() == 2, "{:?}", tally.by_task());
    }
    Ok(())
}
