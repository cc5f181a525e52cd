//! macvlan networks: containers with their own MAC addresses on the LAN. With `rnctl` and with `docker`.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_tests::{Client, Cluster, Host, image::IMAGE, lan::run, probe, wait};
use nix::sys::signal::Signal;
use skip::Need;

const LIMIT: Duration = Duration::from_secs(30);

/// Skips the test if the kernel lacks this type of device.
fn lacks(device: &'static str) -> bool {
    skip::unless(&[Need::Root, Need::Namespaces, Need::Device(device)])
}

/// The machine's network interfaces.
fn links(host: &Host) -> Result<String> {
    let links = run(host.ns.command("ip").args(["-br", "link"]))?;
    Ok(String::from_utf8_lossy(&links.stdout).into_owned())
}

/// Docker's tutorial, on the test's segment: <https://docs.docker.com/engine/network/tutorials/macvlan/>.
#[test]
fn a_container_looks_like_a_machine_of_the_lan() -> Result<()> {
    if lacks("macvlan") {
        return Ok(());
    }
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    for client in Client::all() {
        let ask = |line: &str| client.run(host, line);
        ask(
            "network create -d macvlan --subnet=172.16.86.0/24 --gateway=172.16.86.1 -o parent=eth0 my-macvlan-net",
        )?;
        let shown = ask("network ls --filter name=my-macvlan-net --format {{.Driver}}/{{.Scope}}")?;
        ensure!(shown == "macvlan/local", "{shown}");
        ask(&format!("run --rm -dit --network my-macvlan-net --name my-macvlan-alpine {IMAGE} sh"))?;
        let inspect = |field: &str| {
            let template = format!("{{{{range .NetworkSettings.Networks}}}}{{{{.{field}}}}}{{{{end}}}}");
            client.ask(host, &["container", "inspect", "--format", &template, "my-macvlan-alpine"])
        };
        let (mac, addr) = (inspect("MacAddress")?, inspect("IPAddress")?);
        ensure!(addr == "172.16.86.2" && inspect("Gateway")? == "172.16.86.1", "{addr}");
        let eth0 = ask("exec my-macvlan-alpine ip addr show eth0")?;
        ensure!(eth0.contains(&mac) && eth0.contains("172.16.86.2/24"), "{mac}: {eth0}");
        let routes = ask("exec my-macvlan-alpine ip route")?;
        ensure!(routes.contains("default via 172.16.86.1 dev eth0"), "{routes}");
        client.fails(host, "network rm my-macvlan-net", "active endpoints")?;
        ask("container stop -t 1 my-macvlan-alpine")?;
        ask("network rm my-macvlan-net")?;
    }
    Ok(())
}

#[test]
fn containers_of_two_machines_and_a_neighbour_reach_each_other_and_not_their_hosts() -> Result<()> {
    if lacks("macvlan") {
        return Ok(());
    }
    let mut cluster = Cluster::without_swarm(2)?;
    let neighbour = cluster.client.path();
    for client in Client::all() {
        for (n, host) in cluster.hosts.iter().enumerate() {
            // Each machine assigns addresses from its own part of the subnet.
            let range = format!("10.77.0.{}/28", 128 + 16 * n);
            let create = format!(
                "network create -d macvlan --subnet 10.77.0.0/24 --subnet fd77::/64 --ip-range {range} --ip-range fd77::a{n}:0/112 --gateway 10.77.0.254 \
                 --gateway fd77::fe --aux-address taken=10.77.0.{} -o parent=eth0 lan",
                128 + 16 * n
            );
            client.run(host, &create)?;
            client.run(host, &format!("run -d --name web --network lan -p 8080:80 {IMAGE} rn-testd"))?;
            client.run(
                host,
                &format!("run -d --name shell --network lan --network-alias sh {IMAGE} sleep 100000"),
            )?;
        }
        let [one, two] = &cluster.hosts[..] else { unreachable!() };
        let at = |host: &Host| client.run(host, "exec web hostname -i");
        let addr =
            |all: &str| all.split_whitespace().find(|a| a.contains('.')).unwrap_or_default().to_owned();
        let (first, second) = (addr(&at(one)?), addr(&at(two)?));
        ensure!(
            first == "10.77.0.129" && second == "10.77.0.145",
            "{first}, {second}: after the one that is taken"
        );
        // Between containers on different machines, and from a neighbour without rn, over IPv4 and IPv6.
        ensure!(client.pings(one, "shell", &second) && client.pings(two, "shell", &first));
        for web in [&first, &second] {
            let to = format!("{web}:80").parse()?;
            wait::until("a neighbour reaches it", LIMIT, || probe::get_from(&neighbour, to, "/").map(drop))?;
        }
        ensure!(client.pings(one, "shell", &cluster.client_port.v4.to_string()), "to a neighbour");
        ensure!(client.pings(one, "shell", &cluster.client_port.v6.to_string()), "over IPv6");
        ensure!(client.pings(one, "shell", &two.v4().to_string()), "to another machine");
        // Containers on the same machine resolve each other's names.
        ensure!(client.pings(one, "shell", "web") && client.pings(one, "web", "sh"));
        // Containers cannot reach their own machine (a limitation of macvlan), and no port is published there.
        ensure!(!client.pings(one, "shell", &one.v4().to_string()), "its own machine");
        ensure!(probe::get_from(&neighbour, (one.v4(), 8080).into(), "/").is_err(), "published");
        for host in &cluster.hosts {
            client.run(host, "rm -f web shell")?;
            client.run(host, "network rm lan")?;
        }
    }
    // After a restart of the daemon, the new process adopts the interfaces.
    let host = &mut cluster.hosts[0];
    host.rnctl(&[
        "network",
        "create",
        "-d",
        "macvlan",
        "--subnet",
        "10.77.0.0/24",
        "-o",
        "parent=eth0",
        "lan",
    ])?;
    host.rnctl(&["run", "-d", "--name", "web", "--network", "lan", "--ip", "10.77.0.99", IMAGE, "rn-testd"])?;
    let web = "10.77.0.99:80".parse()?;
    wait::until("it answers", LIMIT, || probe::get_from(&neighbour, web, "/").map(drop))?;
    host.stop(Signal::SIGKILL)?;
    probe::get_from(&neighbour, web, "/")?;
    host.start()?;
    probe::get_from(&neighbour, web, "/")?;
    host.rnctl(&["rm", "-f", "web"])?;
    host.rnctl(&["network", "rm", "lan"])?;
    Ok(())
}

/// Running containers can be connected and disconnected. Also `macvlan_mode`, several subnets, and networks without a
/// parent device.
#[test]
fn running_containers_come_and_go_and_modes_are_what_they_say() -> Result<()> {
    if lacks("macvlan") {
        return Ok(());
    }
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    for client in Client::all() {
        let ask = |line: &str| client.run(host, line);
        ask(&format!("run -d --name shell {IMAGE} sleep 100000"))?;
        ask("network create -d macvlan --subnet 10.77.0.0/24 --ip-range 10.77.0.64/26 -o parent=eth0 lan")?;
        ask("network connect lan shell")?;
        let outside = cluster.client_port.v4.to_string();
        ensure!(client.pings(host, "shell", &outside));
        let routes = ask("exec shell ip route")?;
        ensure!(routes.contains("default via 172.17.0.1"), "whose network names a router: {routes}");
        let alone = ask(&format!("run --rm --network lan {IMAGE} ip route"))?;
        ensure!(
            alone.contains("default via 10.77.0.1 "),
            "the first address is taken for the router: {alone}"
        );
        ask("network disconnect lan shell")?;
        ensure!(!ask("exec shell ip addr")?.contains("10.77.0."));

        // With `private`, containers reach the LAN but not each other. Both networks share the device.
        ask("network create -d macvlan --subnet 10.78.0.0/24 -o parent=eth0 -o macvlan_mode=private apart")?;
        ask(&format!(
            "run -d --name one --network apart --mac-address 02:77:00:00:00:11 {IMAGE} sleep 100000"
        ))?;
        ask(&format!("run -d --name two --network apart {IMAGE} sleep 100000"))?;
        ensure!(ask("exec one ip link show eth0")?.contains("02:77:00:00:00:11"));
        ensure!(!client.pings(host, "one", "two"));
        client.fails(
            host,
            "network create -d macvlan -o parent=eth0 -o macvlan_mode=passthru whole",
            "cannot use mode passthru",
        )?;
        client.fails(host, "network create -d macvlan -o parent=eth7 other", "no network interface eth7")?;
        client.fails(host, "network create -d macvlan -o parent=lo other", "parent=lo is invalid")?;
        client.fails(host, "network create -d macvlan -o macvlan_mode=hub other", "macvlan_mode=hub")?;

        // Several subnets, each with its own router.
        ask(
            "network create -d macvlan --ipv6 --subnet=192.168.216.0/24 --subnet=192.168.218.0/24 --gateway=192.168.216.1 \
             --gateway=192.168.218.1 --subnet=2001:db8:abc8::/64 --gateway=2001:db8:abc8::10 -o parent=eth0 \
             -o macvlan_mode=bridge macvlan216",
        )?;
        ask(&format!("run -d --name far --network macvlan216 --ip 192.168.218.10 {IMAGE} sleep 100000"))?;
        let routes = ask("exec far ip route")? + &ask("exec far ip -6 route")?;
        ensure!(
            routes.contains("default via 192.168.218.1 ")
                && routes.contains("default via 2001:db8:abc8::10 "),
            "{routes}"
        );

        // Without a parent device, containers share an isolated segment.
        ask("network create -d macvlan inner")?;
        ask(&format!("run -d --name in1 --network inner {IMAGE} sleep 100000"))?;
        ask(&format!("run -d --name in2 --network inner {IMAGE} sleep 100000"))?;
        ensure!(client.pings(host, "in1", "in2"));
        ensure!(!ask("exec in1 ip route")?.contains("default"));
        ask("rm -f shell one two far in1 in2")?;
        ask("network rm lan apart macvlan216 inner")?;
    }
    Ok(())
}

/// Docker's second tutorial: a VLAN device that exists as long as a network needs it.
#[test]
fn a_vlan_comes_and_goes_with_its_network() -> Result<()> {
    if lacks("macvlan") {
        return Ok(());
    }
    let mut cluster = Cluster::without_swarm(2)?;
    let create =
        "network create -d macvlan --subnet=172.16.86.0/24 --gateway=172.16.86.1 -o parent=eth0.10 vlan";
    if !Need::Device("vlan").met() {
        // The error names the missing module and how to load it.
        Client::Rnctl.fails(cluster.manager(), create, "modprobe 8021q")?;
        ensure!(!Client::Rnctl.run(cluster.manager(), "network ls")?.contains("vlan"));
    }
    if lacks("vlan") {
        return Ok(());
    }
    for client in Client::all() {
        for (n, host) in cluster.hosts.iter().enumerate() {
            client.run(host, create)?;
            ensure!(links(host)?.contains("eth0.10@eth0"));
            client.run(
                host,
                &format!("run -d --name c{n} --network vlan --ip 172.16.86.1{n} {IMAGE} sleep 100000"),
            )?;
        }
        let [one, two] = &cluster.hosts[..] else { unreachable!() };
        ensure!(client.pings(one, "c0", "172.16.86.11"), "over the trunk");
        client.run(one, "network create -d macvlan --subnet 172.16.87.0/24 -o parent=eth0.10 second")?;
        client.run(one, "rm -f c0")?;
        client.run(one, "network rm vlan")?;
        ensure!(links(one)?.contains("eth0.10"), "another network needs it");
        client.run(one, "network rm second")?;
        ensure!(!links(one)?.contains("eth0.10"));
        client.run(two, "rm -f c1")?;
        client.run(two, "network rm vlan")?;
    }
    // After a reboot, the VLAN device is created again, before any container needs it.
    let host = &mut cluster.hosts[0];
    Client::Rnctl.run(host, create)?;
    run(host.ns.command("ip").args(["link", "del", "eth0.10"]))?;
    wait::until("it is made anew", LIMIT, || {
        ensure!(links(host)?.contains("eth0.10"));
        Ok(())
    })?;
    Client::Rnctl.run(host, "network rm vlan")?;
    Ok(())
}
