//! Nodes whose packets come from another address than they have or advertise.

use anyhow::{Result, ensure};
use cluster_tests::{
    Namespace,
    doctor::{Healthy, diagnose, finds, finds_nothing, shell},
    wait,
};
use nix::sys::signal::Signal;

use super::{conditions, converges};

const PRIVATE: &str = "192.168.1.10";
/// The router's address on the segment.
const PUBLIC: &str = "10.77.0.4";
const MASQUERADE: &str = "chain out { type nat hook postrouting priority 100; oifname eth0 masquerade; }";

/// A manager, and a machine that is in no swarm, behind a router with these chains.
fn behind_router(chains: &str) -> Result<(Healthy, Namespace)> {
    let (mut cluster, router) = (Healthy::hosts(2)?, Namespace::new("router")?);
    cluster.lan.plug(&router)?;
    let (inner, outer) = (&cluster.hosts[1].ns, router.name());
    shell(inner, &format!(
        "ip link del eth0; ip link add eth0 type veth peer name inner netns {outer}; ip addr add {PRIVATE}/24 dev eth0
         ip link set eth0 up; ip route add default via 192.168.1.1"
    ))?;
    shell(
        &router,
        &format!(
        "ip addr add 192.168.1.1/24 dev inner; ip link set inner up; echo 1 > /proc/sys/net/ipv4/ip_forward
         nft 'table ip nat {{ {chains}; }}'"
    ),
    )?;
    cluster.hosts.iter_mut().try_for_each(|host| host.start())?;
    cluster.manager().rnctl(&["swarm", "init", "--advertise-addr", "10.77.0.1"])?;
    Ok((cluster, router))
}

fn join(cluster: &Healthy, flags: &[&str]) -> Result<()> {
    let token = cluster.manager().rnctl(&["swarm", "join-token", "-q", "worker"])?;
    cluster.hosts[1]
        .rnctl(&[&["swarm", "join", "--token", &token, "10.77.0.1:2377"], flags].concat())
        .map(drop)
}

fn is_found_behind_nat(flags: &[&str], advertised: &str) -> Result<()> {
    let (cluster, _router) = behind_router(MASQUERADE)?;
    join(&cluster, flags)?;
    // At once: there must be no moment in which it counts as converged.
    cluster.manager().rnctl_fails(&["wait", "--converged", "--timeout", "15s"])?;
    super::does_not_converge(&cluster, "behind NAT")?;
    for host in &cluster.hosts {
        let text = finds(host, "behind-nat", &[&format!("others see it at {PUBLIC}"), advertised, PRIVATE])?;
        ensure!(text.contains("swarm update --wireguard") && !text.contains("open the"), "{text}");
    }
    Ok(())
}

#[test]
fn masqueraded_node_that_advertises_its_own_address_is_behind_nat() -> Result<()> {
    is_found_behind_nat(&["--advertise-addr", PRIVATE], &format!("cannot reach {PRIVATE}"))
}

#[test]
fn masqueraded_node_that_advertises_its_routers_address_is_behind_nat() -> Result<()> {
    is_found_behind_nat(&["--advertise-addr", PUBLIC], "which it advertises, but only replies")
}

#[test]
fn masqueraded_node_that_names_no_address_is_behind_nat() -> Result<()> {
    is_found_behind_nat(&[], "which it advertises")
}

#[test]
fn closed_port_behind_one_to_one_nat_is_no_matter_of_nat() -> Result<()> {
    let forward =
        format!("chain in {{ type nat hook prerouting priority -100; iifname eth0 dnat to {PRIVATE}; }}");
    let closed = "chain closed { type filter hook forward priority 0; udp dport 4789 drop; }";
    let (cluster, _router) = behind_router(&format!("{MASQUERADE}; {forward}; {closed}"))?;
    join(&cluster, &["--advertise-addr", PUBLIC])?;
    conditions(&cluster, &["vxlan-blocked", "vxlan-blocked"])?;
    let findings = diagnose(cluster.manager())?.findings;
    ensure!(findings.iter().all(|finding| finding["Code"] == "vxlan-blocked"), "{findings:#?}");
    Ok(())
}

#[test]
fn second_address_and_stopped_daemon_are_no_matter_of_nat() -> Result<()> {
    let mut cluster = Healthy::daemons(2, &[])?;
    cluster.manager().rnctl(&["swarm", "init", "--advertise-addr", "10.77.0.1"])?;
    shell(&cluster.hosts[1].ns, "ip addr add 10.77.0.99/24 dev eth0")?;
    join(&cluster, &["--advertise-addr", "10.77.0.99"])?;
    converges(&cluster)?;
    finds_nothing(cluster.manager())?;
    cluster.hosts[1].stop(Signal::SIGKILL)?;
    wait::until("the node is down", wait::LONG, || {
        let findings = diagnose(cluster.manager())?.findings;
        assert!(findings.iter().all(|finding| finding["Code"] == "node-down"), "{findings:#?}");
        ensure!(!findings.is_empty());
        Ok(())
    })
}
