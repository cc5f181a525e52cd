//! The mesh's flowtable: open connections skip routing and firewall, but only while no rule would see them.

use std::{
    io::{Read, Write},
    net::{Ipv6Addr, TcpListener},
    time::Duration,
};

use anyhow::{Result, ensure};
use cluster_tests::{
    Cluster, Host,
    bench::task::Task,
    connection::{Connection, PATIENCE, all_work},
    lan::{enter, run},
    wait,
};
use nix::sys::signal::Signal;
use skip::Need;
use socket2::SockRef;

/// Published, and not used by the task's own server.
const PORT: u16 = 9000;
const ON: &str = "--mesh-flowtable";

/// Runs a test with two hosts, a task on the second, and a connection to it through each host in each family.
fn with_connections(test: impl FnOnce(&mut Cluster, &[Connection]) -> Result<()>) -> Result<()> {
    if skip::unless(&[Need::Root, Need::Namespaces, Need::Flowtables]) {
        return Ok(());
    }
    let mut cluster = Cluster::managed_with(1, 2, &["--listen-timeout", "0s", ON])?;
    cluster.hosts.iter().try_for_each(without_bridge_netfilter)?;
    cluster.import()?;
    let ports = format!("{PORT}:{PORT}");
    cluster.service(&[
        "--name",
        "web",
        "-p",
        "8080:80",
        "-p",
        &ports,
        "--constraint",
        "node.hostname==host2",
    ])?;
    cluster.wait_answers(8080)?;
    let task = Task::of(&cluster, &cluster.hosts[1], "web", "ingress")?.netns;
    let listener = enter(&task, || TcpListener::bind((Ipv6Addr::UNSPECIFIED, PORT)))??;
    SockRef::from(&listener).set_read_timeout(Some(PATIENCE))?;
    let open = |to| Connection::open(&cluster.client.path(), 0, to, &listener);
    let connections: Vec<_> =
        cluster.hosts.iter().flat_map(|host| host.at(PORT)).map(open).collect::<Result<_>>()?;
    wait_bypassed(&cluster, &connections)?;
    test(&mut cluster, &connections)
}

fn sh(host: &Host, script: &str) -> Result<String> {
    Ok(String::from_utf8(run(host.ns.command("sh").args(["-ec", script]))?.stdout)?)
}

/// If the kernel has it, it is on in every new namespace.
fn without_bridge_netfilter(host: &Host) -> Result<()> {
    sh(host, "sysctl -ew net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0")
        .map(drop)
}

/// Waits until the connections work although no host's IP stack forwards a packet.
fn wait_bypassed(cluster: &Cluster, connections: &[Connection]) -> Result<()> {
    let forwarded = || -> Result<Vec<String>> {
        let count = "nstat -asz IpForwDatagrams Ip6OutForwDatagrams";
        cluster.hosts.iter().map(|host| sh(host, count)).collect()
    };
    // Without the fast path, the task's host routes what comes from the other one.
    let hosts = if cluster.hosts[1].rnctl(&["info"])?.contains("Mesh Fast Path: on") { 2 } else { 1 };
    wait::until("no packet is routed", wait::LONG, || {
        let before = forwarded()?;
        all_work(connections)?;
        ensure!(forwarded()?[..hosts] == before[..hosts], "{before:?}");
        Ok(())
    })
}

fn wait_info(host: &Host, state: &str) -> Result<()> {
    wait::until("info has the flowtable's state", wait::LONG, || {
        let info = host.rnctl(&["info"])?;
        ensure!(info.lines().any(|line| line.trim() == format!("Mesh Flowtable: {state}")), "{info}");
        Ok(())
    })
}

#[test]
fn a_new_firewall_rule_applies_to_open_connections() -> Result<()> {
    with_connections(|cluster, connections| {
        for host in &cluster.hosts {
            wait_info(host, "on")?;
            sh(host, &format!("nft add rule inet rn-user RN-USER tcp dport {PORT} drop"))?;
            wait_info(host, "off (it would bypass chain inet rn-user RN-USER)")?;
        }
        for Connection { client, server } in connections {
            let (mut client, mut server) = (client, server);
            client.write_all(b"x")?;
            server.set_read_timeout(Some(Duration::from_millis(300)))?;
            ensure!(server.read(&mut [0]).is_err(), "{client:?} has passed the firewall");
        }
        for host in &cluster.hosts {
            sh(host, "nft flush chain inet rn-user RN-USER")?;
        }
        for mut server in connections.iter().map(|connection| &connection.server) {
            server.set_read_timeout(Some(PATIENCE))?;
            server.read_exact(&mut [0])?;
        }
        wait_bypassed(cluster, connections)
    })
}

#[test]
fn flowtable_ends_with_the_daemon_and_connections_go_on() -> Result<()> {
    with_connections(|cluster, connections| {
        let host = &mut cluster.hosts[1];
        host.stop(Signal::SIGKILL)?;
        ensure!(sh(host, "nft list flowtables | grep flowtable || true")?.is_empty());
        all_work(connections)?;
        host.start()?;
        wait_info(host, "on")?;
        wait_bypassed(cluster, connections)?;
        let host = &mut cluster.hosts[1];
        host.stop(Signal::SIGTERM)?;
        host.flags.retain(|flag| flag != ON);
        host.start()?;
        wait_info(host, "off")?;
        all_work(connections)
    })
}

#[test]
fn idle_connections_return_to_conntrack_and_stay_open() -> Result<()> {
    with_connections(|cluster, connections| {
        for host in &cluster.hosts {
            sh(host, "sysctl -w net.netfilter.nf_flowtable_tcp_timeout=2")?;
        }
        all_work(connections)?;
        for host in &cluster.hosts {
            wait::until("conntrack keeps them for hours", wait::LONG, || {
                let list = sh(host, &format!("conntrack -L -p tcp --dport {PORT}"))?;
                let seconds = |line: &str| line.split_whitespace().nth(2)?.parse::<u32>().ok();
                ensure!(list.lines().all(|line| seconds(line) > Some(11 * 3600)), "{list}");
                Ok(())
            })?;
        }
        wait_bypassed(cluster, connections)
    })
}

#[test]
fn connections_follow_new_devices_and_narrower_paths() -> Result<()> {
    with_connections(|cluster, connections| {
        // Otherwise no checksum is ever computed or checked between namespaces.
        run(cluster.client.command("ethtool").args(["-K", "eth0", "tx", "off", "rx", "off"]))?;
        for host in &cluster.hosts {
            sh(host, "ethtool -K eth0 tx off rx off; ip link del rn-ingress")?;
        }
        wait_bypassed(cluster, connections)?;
        for host in &cluster.hosts {
            for addr in [true, false].map(|v4| cluster.client_port.addr(v4)) {
                sh(host, &format!("ip route add {addr} dev eth0 mtu lock 1300"))?;
            }
        }
        wait_bypassed(cluster, connections)
    })
}

#[test]
fn info_says_why_there_is_none() -> Result<()> {
    if skip::unless(&[Need::Root, Need::Namespaces]) {
        return Ok(());
    }
    let cluster = Cluster::managed_with(1, 1, &[ON])?;
    wait_info(&cluster.hosts[0], "off (no ports are published)")?;
    cluster.import()?;
    cluster.service(&["--name", "web", "-p", "8080:80"])?;
    if sh(&cluster.hosts[0], "sysctl -en net.bridge.bridge-nf-call-iptables")?.trim() == "1" {
        wait_info(&cluster.hosts[0], "off (br_netfilter is on)")?;
        without_bridge_netfilter(&cluster.hosts[0])?;
    }
    let state = if Need::Flowtables.met() { "on" } else { "off (the kernel has no flowtables)" };
    wait_info(&cluster.hosts[0], state)
}
