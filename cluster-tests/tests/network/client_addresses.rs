//! The routing mesh answers clients whose addresses also exist inside the swarm or on its nodes.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Site, doctor::Healthy, image::IMAGE, probe, wait};

/// What the task sees of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Seen {
    Itself,
    Translated,
}

/// Gives the client this address, to which the router has a route.
fn become_client(cluster: &Cluster, addr: &str) -> Result<()> {
    let router = cluster.lan.router().context("no router")?;
    router.shell(&format!("ip route replace {addr} via 10.0.1.200"))?;
    cluster
        .client
        .shell(&format!("ip addr replace {addr} dev lo; ip route replace default via 10.0.1.1 src {addr}"))
}

fn is_answered(cluster: &Cluster, client: &str, to: SocketAddr, seen: Seen) -> Result<()> {
    let (ns, client) = (cluster.client.path(), client.parse::<IpAddr>()?);
    for (protocol, tally) in [("tcp", probe::tcp_many(&ns, to, 3)?), ("udp", probe::udp_many(&ns, to, 3)?)] {
        let what = format!("{protocol} from {client} to {to}");
        tally.assert_clean(&what)?;
        let clients = tally.clients();
        ensure!(clients.contains_key(&client) == (seen == Seen::Itself), "{what}: the task saw {clients:?}");
    }
    Ok(())
}

fn all_are_answered(flags: &[&str], rp_filter: u8) -> Result<()> {
    let cluster = Healthy::daemons_at(Site::Vpc, 2, flags)?;
    let [entry, other] = cluster.hosts.as_slice() else { unreachable!() };
    // So that the two have different subnets on their gateway bridges: 172.18.0.0/16 here, 172.19.0.0/16 there.
    other.ns.shell("ip route add 172.18.0.0/16 via 10.0.10.254")?;
    cluster.form(1)?;
    cluster.import()?;
    for host in &cluster.hosts {
        host.ns.shell(&format!("sysctl -qw net.ipv4.conf.all.rp_filter={rp_filter}"))?;
        host.rnctl(&["run", "--rm", IMAGE, "true"])?;
    }
    entry.rnctl(&["network", "create", "-d", "overlay", "app"])?;
    let mut service = vec!["--name", "web", "--network", "app", "--constraint", "node.hostname==host2"];
    service.extend(["-p", "8080:80", "-p", "8080:80/udp", "-p", "mode=host,published=9090,target=80"]);
    service.extend(["-p", "mode=host,published=9090,target=80,protocol=udp"]);
    cluster.service(&service)?;
    cluster.wait_running("web", 1)?;
    entry.rnctl(&["wait", "--converged", "--timeout", "120s"])?;
    let own =
        other.exec(&cluster.container(other, "web")?, &["sh", "-c", "ip -4 -o addr | awk '{print $4}'"])?;
    ensure!(own.contains("10.0.1.3/24") && own.contains("172.19.0.2/16"), "{own}");

    let (itself, translated) = (Some(Seen::Itself), Some(Seen::Translated));
    // The kernel's strict check drops what comes from a subnet of the node's own bridges.
    let unless_strict = |seen: Option<Seen>| seen.filter(|_| rp_filter != 1);
    for (client, what, through_entry, through_other) in [
        ("10.0.2.200", "no subnet of the swarm", itself, itself),
        ("10.0.1.200", "the task's overlay", translated, translated),
        ("10.0.1.3", "the task's own address", translated, translated),
        ("10.0.0.200", "ingress", itself, itself),
        ("10.0.0.2", "a node's address on ingress", itself, itself),
        ("10.0.0.3", "the other node's", itself, itself),
        ("10.0.0.5", "the task's", itself, itself),
        ("172.18.0.200", "one gateway bridge", unless_strict(translated), itself),
        ("172.19.0.2", "the task's on the other", translated, unless_strict(translated)),
        ("172.17.0.200", "the default bridge", unless_strict(itself), unless_strict(itself)),
    ] {
        become_client(&cluster, client)?;
        for (host, seen) in [(entry, through_entry), (other, through_other)] {
            let Some(seen) = seen else { continue };
            is_answered(&cluster, client, host.at(8080)[0], seen).context(what)?;
        }
    }
    become_client(&cluster, "10.0.1.200")?;
    is_answered(&cluster, "10.0.1.200", other.at(9090)[0], Seen::Translated)?;

    // A cloud's name server has such an address.
    become_client(&cluster, "10.0.0.2")?;
    for host in &cluster.hosts {
        wait::until("the node reaches the machine at 10.0.0.2", wait::SHORT, || {
            host.ns.shell("ip route get 10.0.0.2 | grep -q via; ping -c1 -W2 10.0.0.2")
        })?;
    }
    Ok(())
}

#[test]
fn mesh_answers_clients_in_the_subnets_of_the_swarm() -> Result<()> {
    all_are_answered(&[], 0)
}

#[test]
fn mesh_answers_them_with_loose_reverse_paths_and_without_the_fast_path() -> Result<()> {
    all_are_answered(&["--mesh-fast-path=false"], 2)
}

#[test]
fn mesh_answers_them_with_strict_reverse_paths() -> Result<()> {
    all_are_answered(&[], 1)
}
