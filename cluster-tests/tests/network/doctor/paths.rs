//! Faults between nodes.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use cluster_tests::{
    doctor::{Healthy, diagnose, finds, finds_nothing, repair, shell},
    probe, wait,
};
use skip::Need;

use super::{conditions, converges, does_not_converge, firewall, heal_lan, on_lan};

#[test]
fn closed_vxlan_port_shows_everywhere_with_its_direction() -> Result<()> {
    let cluster = Healthy::swarm(1, 3, &["--metrics-addr", "0.0.0.0:9323"])?;
    let manager = cluster.manager();
    finds_nothing(manager)?;
    ensure!(diagnose(manager)?.paths.len() == 6);

    on_lan(&cluster, "iifname p2 oifname p3 udp dport 4789 drop")?;
    conditions(&cluster, &["", "", "vxlan-blocked"])?;
    ensure!(manager.rnctl(&["node", "ls"])?.contains("vxlan-blocked"));
    does_not_converge(&cluster, "host2 -> host3: VXLAN (4789/udp) does not arrive")?;
    let events = manager.rnctl(&["events", "--since", "10m", "--until", "0s", "--filter", "type=node"])?;
    ensure!(events.contains("conditions.new=vxlan-blocked"), "{events}");
    let metrics = probe::get_from(&manager.ns.path(), SocketAddr::new(manager.v4(), 9323), "/metrics")?;
    ensure!(
        metrics.contains(r#"rn_swarm_node_conditions{node="host3",code="vxlan-blocked",severity="error"} 1"#),
        "{metrics}"
    );
    finds(
        manager,
        "vxlan-blocked",
        &["   host2 -> host3:", "in between", "affects: network app (web), published port 8080"],
    )?;
    finds(&cluster.hosts[2], "vxlan-blocked", &["   host2 -> host3:", "only a manager can ask"])?;
    manager.rnctl(&["doctor", "--node", "host1"])?;
    ensure!(manager.rnctl_fails(&["doctor", "--node", "host2"])?.0 == 1, "what it sends is judged by others");
    manager.says(&["doctor", "--node", "nobody"], &["nobody", "not found"])?;

    on_lan(&cluster, "udp dport 4789 drop")?;
    finds(manager, "vxlan-blocked", &["among host1, host2, host3"])?;
    on_lan(&cluster, "udp dport 4789 @th,64,8 8 drop")?;
    finds(manager, "vxlan-intercepted", &["--data-path-port"])?;
    on_lan(&cluster, "")?;
    conditions(&cluster, &["", "", ""])?;
    converges(&cluster)
}

#[test]
fn firewall_of_a_host_is_named_with_its_chain() -> Result<()> {
    if skip::unless(&[Need::Tool { program: "iptables-legacy", package: "iptables" }]) {
        return Ok(());
    }
    let cluster = Healthy::swarm(1, 3, &[])?;
    let (manager, host) = (cluster.manager(), &cluster.hosts[2]);
    firewall(
        host,
        "input",
        "policy drop; iif lo accept; ct state established accept; udp dport 7946 accept; meta l4proto icmpv6 accept",
    )?;
    let words =
        ["host1, host2 -> host3", "host3 receives it on eth0 and drops it in table inet filter, chain input"];
    repair(&cluster, &finds(manager, "vxlan-blocked", &words)?)?;
    cluster.tasks_reach_each_other("web")?;

    firewall(host, "output", "udp dport 4789 reject")?;
    repair(&cluster, &finds(manager, "vxlan-blocked", &["host3 -> host1, host2", "host3 sends it"])?)?;
    for iptables in ["iptables-nft", "iptables-legacy"] {
        shell(&host.ns, &format!("{iptables} -A INPUT -p udp --dport 4789 -j DROP"))?;
        repair(&cluster, &finds(manager, "vxlan-blocked", &[iptables])?)?;
    }
    firewall(&cluster.hosts[1], "input", "udp dport 7946 drop")?;
    repair(&cluster, &finds(manager, "gossip-blocked", &["host1, host3 -> host2", "chain input"])?)
}

#[test]
fn closed_gossip_port_is_found_from_the_join_on() -> Result<()> {
    let cluster = Healthy::daemons(3, &[])?;
    on_lan(&cluster, "udp dport 7946 drop")?;
    cluster.form(1)?;
    conditions(&cluster, &["gossip-blocked"; 3])?;
    does_not_converge(&cluster, "gossip (7946/udp)")?;
    finds(cluster.manager(), "gossip-blocked", &["among host1, host2, host3", "in between"])?;
    heal_lan(&cluster)?;
    converges(&cluster)?;

    on_lan(&cluster, "iifname p2 oifname p3 udp dport 7946 drop")?;
    conditions(&cluster, &["", "gossip-blocked", "gossip-blocked"])?;
    finds(cluster.manager(), "gossip-blocked", &["   host2 -> host3:"])?;
    heal_lan(&cluster)
}

#[test]
fn mtu_that_is_too_small_to_follow_is_measured() -> Result<()> {
    let cluster = Healthy::swarm(1, 2, &[])?;
    // The switch sees packets as a wire would: neither put together from fragments, nor yet to be cut into segments.
    shell(cluster.lan.ns(), "sysctl -qew net.bridge.bridge-nf-call-iptables=0")?;
    cluster.hosts.iter().try_for_each(|host| shell(&host.ns, "ethtool -K eth0 tx off"))?;
    on_lan(&cluster, "ip protocol udp ip length > 1100 drop")?;
    conditions(&cluster, &["mtu-too-small"; 2])?;
    does_not_converge(&cluster, "more than 1100 bytes")?;
    repair(
        &cluster,
        &finds(cluster.manager(), "mtu-too-small", &["host1 <-> host2", "more than 1100 bytes"])?,
    )?;
    let host = cluster.manager();
    let download = "for n in 1 2 3 4 5 6 7 8; do timeout 40 wget -q -O /dev/null http://web/bytes/100000 || exit 1; done";
    host.exec(&cluster.container(host, "web")?, &["sh", "-c", download]).map(drop)
}

#[test]
fn offload_nat_and_loss_are_told_apart() -> Result<()> {
    let cluster = Healthy::swarm(1, 2, &[])?;
    let manager = cluster.manager();
    let inner_tcp = "iifname p2 udp dport 4789 @th,312,8 6";
    on_lan(&cluster, &format!("{inner_tcp} drop"))?;
    conditions(&cluster, &["tcp-blocked", ""])?;
    finds(manager, "tcp-blocked", &["host2 -> host1", "help:"])?;
    // Like a card that leaves checksums unfinished. Those depend only on addresses and length, so they repeat.
    let checksum = "@th,336,32 . @th,368,32 . @th,528,16";
    on_lan(&cluster, &format!("{inner_tcp} {checksum} @seen drop\n{inner_tcp} add @seen {{ {checksum} }}"))?;
    repair(&cluster, &finds(manager, "tcp-blocked", &["on host2, ethtool -K eth0 tx off"])?)?;

    on_lan(&cluster, "iifname p2 udp dport 4789 ip saddr set 10.77.0.200")?;
    finds(
        manager,
        "address-translated",
        &["host2 sends it from 10.77.0.2, and it arrives from 10.77.0.200"],
    )?;
    heal_lan(&cluster)?;

    on_lan(&cluster, "iifname p1 udp dport 4789 numgen random mod 4 0 drop")?;
    conditions(&cluster, &["", "packet-loss"])?;
    finds(manager, "packet-loss", &["host1 -> host2", " of 300"])?;
    converges(&cluster)?;
    heal_lan(&cluster)
}

#[test]
fn data_path_of_ipv6_is_probed_too() -> Result<()> {
    let cluster = Healthy::daemons(2, &[])?;
    let (manager, worker) = (cluster.manager(), &cluster.hosts[1]);
    firewall(worker, "input", "udp dport 4790 drop")?;
    manager.rnctl(&[
        "swarm",
        "init",
        "--advertise-addr",
        &manager.v6().to_string(),
        "--data-path-port",
        "4790",
    ])?;
    let token = manager.rnctl(&["swarm", "join-token", "-q", "worker"])?;
    let (own, addr) = (worker.v6().to_string(), manager.at(2377)[1].to_string());
    worker.rnctl(&["swarm", "join", "--token", &token, "--advertise-addr", &own, &addr])?;
    does_not_converge(&cluster, "4790/udp")?;
    repair(&cluster, &finds(manager, "vxlan-blocked", &["host1 -> host2", "chain input"])?)
}

#[test]
fn bursts_of_probes_do_not_overflow_a_short_queue() -> Result<()> {
    let cluster = Healthy::swarm(1, 5, &[])?;
    let switch = cluster.lan.ns();
    // Turns time out while the machine stalls, so there may be several attempts.
    wait::until("nothing is dropped on the way to host2", wait::LONG, || {
        // It holds two of the four bursts.
        switch.shell("tc qdisc add dev p2 root tbf rate 3mbit burst 2kb limit 40kb")?;
        let outcome = (0..3)
            .try_for_each(|_| diagnose(cluster.manager()).map(drop))
            .and_then(|()| switch.shell("tc -s qdisc show dev p2 | grep 'dropped 0,'"));
        switch.shell("tc qdisc del dev p2 root").and(outcome)
    })
}
