//! Faults of one machine.

use std::net::{TcpListener, UdpSocket};

use anyhow::{Result, ensure};
use cluster_tests::{
    doctor::{Healthy, finds, finds_nothing, repair, shell},
    image::IMAGE,
    wait,
};

use super::{conditions, converges, firewall, heal_lan, on_lan};

#[test]
fn settings_and_name_servers_are_conditions_that_hold_up_nothing() -> Result<()> {
    let cluster = Healthy::swarm(1, 2, &["--firewall-compat=false"])?;
    let (manager, host) = (cluster.manager(), &cluster.hosts[1]);
    shell(&host.ns, "sysctl -qw net.ipv4.conf.eth0.forwarding=0")?;
    conditions(&cluster, &["", "forwarding-off"])?;
    repair(&cluster, &finds(manager, "forwarding-off", &["host2"])?)?;

    firewall(host, "forward", "policy drop;")?;
    finds(manager, "firewall-drops", &["host2", "inet filter"])?;
    shell(&host.ns, "nft delete table inet filter")?;

    on_lan(&cluster, "iifname p2 udp dport 53 drop")?;
    ensure!(host.exec(&cluster.container(host, "web")?, &["nslookup", "example.test"]).is_err());
    conditions(&cluster, &["", "name-server-silent"])?;
    converges(&cluster)?;
    finds(manager, "name-server-silent", &["host2: name server 10.77.0.3"])?;
    on_lan(&cluster, "")?;
    conditions(&cluster, &["", ""])?;

    shell(&host.ns, "ip route add 10.0.1.128/25 via 10.77.0.254")?;
    finds(manager, "subnet-overlap", &["network app", "host2 has a route to 10.0.1.128/25"])?;
    shell(&host.ns, "ip route del 10.0.1.128/25")?;
    finds_nothing(manager)
}

#[test]
fn repairs_that_recur_name_what_was_changed() -> Result<()> {
    let cluster = Healthy::swarm(1, 2, &[])?;
    let host = &cluster.hosts[1];
    let damages = [
        ("nft flush ruleset", "nft add table"),
        (
            "bridge fdb show dev rn-ingress | while read mac _; do bridge fdb del $mac dev rn-ingress; done",
            "fdb",
        ),
        ("sysctl -qw net.ipv4.ip_forward=0", "ip_forward"),
    ];
    for (damage, step) in damages {
        wait::until(&format!("the log tells of {step}"), wait::LONG, || {
            let log = std::fs::read_to_string(host.log())?;
            if !log.lines().any(|line| line.contains("repaired what another program") && line.contains(step))
            {
                shell(&host.ns, damage)?;
                anyhow::bail!("not yet");
            }
            Ok(())
        })?;
    }
    finds(cluster.manager(), "repairs-recur", &["host2", "ip_forward"])?;
    finds_nothing(cluster.manager())
}

#[test]
fn ports_that_are_taken_name_their_holder() -> Result<()> {
    let cluster = Healthy::daemons(2, &[])?;
    let (manager, host, holder) =
        (cluster.manager(), &cluster.hosts[1], format!("(pid {})", std::process::id()));
    let vxlan = host.ns.enter(|| UdpSocket::bind("0.0.0.0:4789"))??;
    cluster.form(1)?;
    finds(manager, "port-in-use", &["host2: port 4789/udp", &holder])?;
    drop(vxlan);
    finds_nothing(manager)?;

    let published = host.ns.enter(|| TcpListener::bind("0.0.0.0:8080"))??;
    cluster.service(&["--name", "web", "--replicas", "0", "--publish", "8080:80"])?;
    finds(manager, "port-in-use", &["host2: port 8080/tcp", &holder])?;
    drop(published);
    finds_nothing(manager)
}

#[test]
fn machine_without_a_swarm_examines_itself() -> Result<()> {
    let cluster = Healthy::daemons(1, &[])?;
    let host = cluster.manager();
    cluster.import()?;
    finds_nothing(host)?;
    on_lan(&cluster, "udp dport 53 drop")?;
    finds(host, "name-server-silent", &["10.77.0.2"])?;
    heal_lan(&cluster)?;
    host.rnctl(&["run", "-d", "--name", "odd", "-p", "8080:80", IMAGE, "rn-testd", "3000"])?;
    finds(host, "not-listening", &["container odd: port 80/tcp", "[::]:3000"]).map(drop)
}

#[test]
fn missing_feature_explains_the_failed_network() -> Result<()> {
    let mut cluster = Healthy::hosts(1)?;
    cluster.hosts[0].wrapper = vec!["env".into(), "PATH=/nonexistent".into()];
    cluster.hosts[0].start()?;
    cluster.form(1)?;
    finds(cluster.manager(), "feature-missing", &["nft", "causes:  network-failed"]).map(drop)
}

#[test]
fn forwarding_is_checked_towards_clients_too() -> Result<()> {
    let cluster = Healthy::swarm(1, 1, &[])?;
    let host = cluster.manager();
    shell(
        &host.ns,
        "ip link add public up type veth; ip link set veth0 up; ip route replace default dev public
         sysctl -qw net.ipv4.conf.public.forwarding=0",
    )?;
    repair(&cluster, &finds(host, "forwarding-off", &["net/ipv4/conf/public/forwarding is 0"])?)
}
