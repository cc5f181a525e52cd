//! Options for addresses, names and settings of a container's interfaces.

use anyhow::{Result, ensure};
use cluster_tests::{Client, Cluster, image::IMAGE, wait};

use super::{LIMIT, has, inspect, sh};

#[test]
fn endpoint_options_reach_the_interface() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    host.rnctl(&["network", "create", "--ipv6", "--subnet", "10.50.0.0/24", "--subnet", "fd50::/64", "app"])?;
    // A server on the machine, for `host-gateway`.
    host.rnctl(&["run", "-d", "--name", "machine", "--network", "host", IMAGE, "rn-testd", "8099"])?;
    for client in Client::all() {
        let run = |line: &str| client.run(host, line);
        let flags = "--network app --ip 10.50.0.9 --ip6 fd50::9 --mac-address 02:42:0a:00:00:99 --network-alias site \
                     --network-alias page --link-local-ip 169.254.7.7 -h www --domainname corp.example --dns 192.0.2.1 \
                     --dns-search corp.example --dns-option timeout:1 --add-host a:192.0.2.2 --add-host up:host-gateway \
                     --sysctl net.ipv4.ip_unprivileged_port_start=7";
        run(&format!("run -d --name web {flags} {IMAGE} rn-testd"))?;
        let addr = sh(client, host, "web", "ip addr show eth0")?;
        has(&addr, &["10.50.0.9/24", "fd50::9/64", "02:42:0a:00:00:99", "169.254.7.7/16"])?;
        let names = sh(client, host, "web", "hostname; cat /etc/hosts /etc/resolv.conf")?;
        has(
            &names,
            &[
                "www\n",
                "192.0.2.2\ta\n",
                "10.50.0.9\twww.corp.example www\n",
                "fd50::9\twww.corp.example www\n",
                "search corp.example\n",
                "timeout:1",
                "ExtServers: [192.0.2.1]",
            ],
        )?;
        ensure!(sh(client, host, "web", "cat /proc/sys/net/ipv4/ip_unprivileged_port_start")? == "7");
        let seen = wait::until("the machine answers", LIMIT, || run("exec web rn-testd get up:8099"))?;
        has(&seen, &["host1"])?;
        for name in ["web", "site", "page", "www"] {
            run(&format!("run --rm --network app {IMAGE} ping -c 1 {name}"))?;
        }
        let template = "{{.Config.Hostname}} {{.Config.Domainname}} {{json (index .NetworkSettings.Networks \"app\").IPAMConfig}}";
        let shown = inspect(client, host, "web", template)?;
        has(&shown, &["www corp.example", "\"10.50.0.9\"", "\"fd50::9\"", "[\"169.254.7.7\"]"])?;

        // Options that conflict with other containers or with the network are refused.
        for (flags, words) in [
            ("--network app --ip 10.50.0.9", "Address already in use"),
            ("--network app --ip6 fd50::9", "Address already in use"),
            ("--network app --ip 10.50.0.1", "Address already in use"),
            ("--network app --ip 10.9.9.9", "no configured subnet contains IP address 10.9.9.9"),
            ("--ip 172.17.0.9", "IP address is supported on user"),
            ("--network-alias a", "network-scoped alias"),
        ] {
            client.fails(host, &format!("run --rm {flags} {IMAGE} true"), words)?;
        }
        run("rm -f web")?;
    }
    Ok(())
}

#[test]
fn each_of_several_networks_has_its_own_options() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    host.rnctl(&["network", "create", "--subnet", "10.50.0.0/24", "one"])?;
    host.rnctl(&["network", "create", "--ipv6", "--subnet", "10.51.0.0/24", "--subnet", "fd51::/64", "two"])?;
    let sysctls = "\"driver-opt=com.docker.network.endpoint.sysctls=net.ipv4.conf.IFNAME.log_martians=1,\
                   net.ipv4.neigh.IFNAME.gc_stale_time=77\"";
    let first = format!(
        "name=one,alias=first,ip=10.50.0.7,link-local-ip=169.254.7.7,driver-opt=com.docker.network.endpoint.ifname=lan0,{sysctls}"
    );
    let second =
        "name=two,alias=second,ip=10.51.0.7,ip6=fd51::7,mac-address=02:42:0a:00:00:77,gw-priority=10";
    for client in Client::all() {
        let args = [
            "run",
            "-d",
            "--name",
            "web",
            "--network",
            &first,
            "--network",
            second,
            IMAGE,
            "sleep",
            "100000",
        ];
        client.ask(host, &args)?;
        has(&sh(client, host, "web", "ip addr show lan0")?, &["10.50.0.7/24", "169.254.7.7/16"])?;
        let setting = |key: &str| sh(client, host, "web", &format!("cat /proc/sys/net/ipv4/{key}"));
        ensure!(setting("conf/lan0/log_martians")? == "1" && setting("neigh/lan0/gc_stale_time")? == "77");
        ensure!(setting("conf/default/log_martians")? == "0", "only there");
        let all = sh(client, host, "web", "ip addr; ip route; ip -6 route")?;
        has(
            &all,
            &[
                "10.51.0.7/24",
                "fd51::7/64",
                "02:42:0a:00:00:77",
                "default via 10.51.0.1",
                "default via fd51::1",
            ],
        )?;
        for (network, name) in [("one", "first"), ("two", "second"), ("two", "web")] {
            client.run(host, &format!("run --rm --network {network} {IMAGE} ping -c 1 {name}"))?;
        }
        // The same options work with `network connect`.
        client.run(host, "network disconnect one web")?;
        client.run(
            host,
            "network connect --ip 10.50.0.8 --link-local-ip 169.254.8.8 --alias third \
             --driver-opt com.docker.network.endpoint.sysctls=net.ipv4.conf.IFNAME.log_martians=1 one web",
        )?;
        let script = "ip addr; cat /proc/sys/net/ipv4/conf/eth*/log_martians";
        has(&sh(client, host, "web", script)?, &["10.50.0.8/24", "169.254.8.8/16", "\n1"])?;
        client.run(host, &format!("run --rm --network one {IMAGE} ping -c 1 third"))?;
        client.run(host, "rm -f web")?;

        let bad = "driver-opt=com.docker.network.endpoint.sysctls=net.ipv4.conf.eth0.log_martians=1";
        let words = "unrecognised network interface sysctl";
        client.fails(host, &format!("run --rm --network name=one,{bad} {IMAGE} true"), words)?;
    }
    Ok(())
}

#[test]
fn address_stays_over_a_restart_unless_it_is_taken() -> Result<()> {
    let cluster = Cluster::without_swarm(1)?;
    let host = cluster.manager();
    let run = |line: &str| Client::Rnctl.run(host, line);
    let of_first = || super::address(Client::Rnctl, host, "first", "app");
    run("network create --subnet 10.9.0.0/24 app")?;
    for name in ["first", "second"] {
        run(&format!("run -d --name {name} --network app {IMAGE} sleep 100000"))?;
    }
    let had = of_first()?;
    run("restart -t 0 first")?;
    ensure!(of_first()? == had);
    run("stop -t 0 first")?;
    run(&format!("run -d --network app --ip {had} {IMAGE} sleep 100000"))?;
    run("start first")?;
    ensure!(of_first()? != had);
    Ok(())
}
