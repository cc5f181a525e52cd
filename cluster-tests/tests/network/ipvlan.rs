//! ipvlan networks: containers on the LAN with their machine's MAC address. With `rnctl` and with `docker`.

use anyhow::{Context, Result, ensure};
use cluster_tests::{Client, Cluster, Host, image::IMAGE, lan::run};
use skip::Need;

/// Hosts with the test image, if the kernel has ipvlan. Otherwise, checks that the daemon names the missing module.
fn machines(n: usize) -> Result<Option<Cluster>> {
    if skip::unless(&[Need::Root, Need::Namespaces]) {
        return Ok(None);
    }
    if !Need::Device("ipvlan").met() {
        let cluster = Cluster::daemons(1)?;
        Client::Rnctl.fails(
            cluster.manager(),
            "network create -d ipvlan --subnet 10.77.0.0/24 -o parent=eth0 lan",
            "modprobe ipvlan",
        )?;
    }
    if skip::unless(&[Need::Device("ipvlan")]) {
        return Ok(None);
    }
    Cluster::without_swarm(n).map(Some)
}

#[test]
fn l2_has_two_subnets_with_a_router_each_and_the_machines_mac() -> Result<()> {
    let Some(cluster) = machines(2)? else { return Ok(()) };
    for client in Client::all() {
        for host in &cluster.hosts {
            client.run(
                host,
                "network create -d ipvlan --subnet=192.168.210.0/24 --subnet=192.168.212.0/24 \
                 --gateway=192.168.210.254 --gateway=192.168.212.254 -o parent=eth0 -o ipvlan_mode=l2 ipvlan210",
            )?;
        }
        let [one, two] = &cluster.hosts[..] else { unreachable!() };
        let start = |host: &Host, name: &str, ip: &str| {
            client.run(
                host,
                &format!("run -d --name {name} --network ipvlan210 --ip {ip} {IMAGE} sleep 100000"),
            )
        };
        start(one, "one", "192.168.210.10")?;
        start(one, "two", "192.168.212.10")?;
        start(two, "three", "192.168.210.11")?;
        let routes = client.run(one, "exec two ip route")?;
        ensure!(routes.contains("default via 192.168.212.254 dev eth0"), "{routes}");
        ensure!(client.pings(one, "one", "192.168.210.11"), "the other machine's container");
        ensure!(
            !client.pings(one, "one", "192.168.212.10"),
            "between subnets leads a router that is not there"
        );
        let device = run(one.ns.command("ip").args(["-br", "link", "show", "eth0"]))?;
        let device = String::from_utf8_lossy(&device.stdout).into_owned();
        let mac = device.split_whitespace().nth(2).context("no MAC")?;
        ensure!(client.run(one, "exec one ip link show eth0")?.contains(mac), "{mac}");
        client.fails(
            one,
            "network create -d ipvlan -o parent=eth0 second",
            "already using parent interface eth0",
        )?;
        client.fails(
            one,
            "network create -d macvlan -o parent=eth0 second",
            "already using parent interface eth0",
        )?;
        client.fails(
            one,
            &format!("run -d --name four --network ipvlan210 --mac-address 02:00:00:00:00:01 {IMAGE} true"),
            "custom mac address",
        )?;
        client.run(one, "rm -f one two four")?;
        client.run(two, "rm -f three")?;
        for host in &cluster.hosts {
            client.run(host, "network rm ipvlan210")?;
        }
    }
    Ok(())
}

#[test]
fn l3_routes_between_its_subnets_and_leads_out_without_a_router() -> Result<()> {
    let Some(cluster) = machines(1)? else { return Ok(()) };
    let host = cluster.manager();
    for client in Client::all() {
        let ask = |line: &str| client.run(host, line);
        for mode in ["l3", "l3s"] {
            ask(&format!(
                "network create -d ipvlan --subnet=172.28.10.0/24 --subnet=172.28.12.0/24 --subnet=fd28::/64 \
                 -o parent=eth0 -o ipvlan_mode={mode} routed"
            ))?;
            ask(&format!("run -d --name one --network routed --ip 172.28.10.10 {IMAGE} sleep 100000"))?;
            ask(&format!("run -d --name two --network routed --ip 172.28.12.10 {IMAGE} sleep 100000"))?;
            ensure!(client.pings(host, "one", "172.28.12.10") && client.pings(host, "one", "two"), "{mode}");
            let routes = ask("exec one ip route")?;
            ensure!(routes.contains("default dev eth0"), "{routes}");
            // With L3, neighbours need a route to the containers' subnets.
            let route = format!("route replace 172.28.0.0/16 via {}", host.v4());
            run(cluster.client.command("ip").args(route.split(' ')))?;
            ensure!(client.pings(host, "one", &cluster.client_port.v4.to_string()), "{mode}: the LAN");
            ask("rm -f one two")?;
            ask("network rm routed")?;
        }
        ask("network create -d ipvlan -o ipvlan_flag=private inner")?;
        ask(&format!("run -d --name one --network inner {IMAGE} sleep 100000"))?;
        ask(&format!("run -d --name two --network inner {IMAGE} sleep 100000"))?;
        ensure!(!client.pings(host, "one", "two"), "private");
        ask("rm -f one two")?;
        ask("network rm inner")?;
    }
    Ok(())
}
