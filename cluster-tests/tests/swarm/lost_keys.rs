//! What a lost disk or backup holds is worthless after `swarm ca --rotate`.

use std::{
    io::Read,
    net::{SocketAddr, UdpSocket},
    time::Duration,
};

use anyhow::{Result, ensure};
use cluster_tests::{Client, Cluster, Host, Site, doctor::Healthy, probe::Load, wait};
use nix::sys::signal::Signal;
use socket2::{Domain, Protocol, Socket, Type};

const WIREGUARD_PORT: u16 = 51820;
const PROBE_BYTE: u8 = 0xf2;
/// IPv4's header and UDP's.
const HEADER_BYTES: usize = 28;

fn rnctl(cluster: &Cluster, line: &str) -> Result<String> {
    Client::Rnctl.run(cluster.manager(), line)
}

/// How often a node has taken a new ring of gossip keys, which has three.
fn rings_taken(host: &Host) -> Result<usize> {
    Ok(std::fs::read_to_string(host.log())?.matches("gossip keys").count())
}

/// Some probes that other nodes send to this one: what somebody could make who has their keys.
fn record_probes(host: &Host) -> Result<Vec<Vec<u8>>> {
    let mut tap = host.ns.enter(|| Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::UDP)))??;
    let (mut probes, mut packet) = (Vec::new(), [0; 2048]);
    while probes.len() < 8 {
        let length = tap.read(&mut packet)?;
        if packet[22..24] == WIREGUARD_PORT.to_be_bytes() && packet[HEADER_BYTES] == PROBE_BYTE {
            probes.push(packet[HEADER_BYTES..length].to_vec());
        }
    }
    Ok(probes)
}

fn answers_any(cluster: &Cluster, probes: &[Vec<u8>]) -> Result<bool> {
    let socket = cluster.client.enter(|| UdpSocket::bind("0.0.0.0:0"))??;
    socket.set_read_timeout(Some(Duration::from_secs(1)))?;
    for probe in probes {
        socket.send_to(probe, SocketAddr::new(cluster.hosts[0].v4(), WIREGUARD_PORT))?;
    }
    Ok(socket.recv(&mut [0; 512]).is_ok())
}

#[test]
fn rotation_replaces_all_shared_keys_without_a_lost_request() -> Result<()> {
    let cluster = Healthy::daemons_at(Site::Homes, 3, &[])?;
    cluster.form(1)?;
    cluster.import()?;
    cluster.service(&["--name=web", "--mode=global", "-p8080:80"])?;
    wait::until("it has converged", wait::LONG, || rnctl(&cluster, "wait --converged"))?;
    let tokens = || rnctl(&cluster, "swarm join-token -q worker");
    let old_token = tokens()?;
    let old_rings = rings_taken(&cluster.hosts[1])?;
    let old_probes = record_probes(&cluster.hosts[0])?;
    ensure!(answers_any(&cluster, &old_probes)?);

    let load = Load::start(cluster.client.path(), cluster.everywhere(8080), 4, Duration::from_millis(20));
    rnctl(&cluster, "swarm ca --rotate")?;
    ensure!(!answers_any(&cluster, &old_probes)?, "an old key of a pair still opens probes");
    let report = load.stop();
    ensure!(report.failures.is_empty(), "{:#?}", report.failures);

    ensure!(tokens()? != old_token && answers_any(&cluster, &record_probes(&cluster.hosts[0])?)?);
    ensure!(rings_taken(&cluster.hosts[1])? >= old_rings + 3);
    cluster.update(&["--force", "web"])?;
    cluster.wait_answers(8080)
}

#[test]
fn rotation_names_the_node_that_it_waits_for() -> Result<()> {
    let mut cluster = Cluster::swarm(2)?;
    rnctl(&cluster, "swarm update --dispatcher-heartbeat 1s")?;
    cluster.hosts[1].stop(Signal::SIGKILL)?;
    let said = cluster.manager().dir().join("said");
    let mut rotation = cluster.manager().rnctl_command(&["swarm", "ca", "--rotate"])?;
    let mut rotation =
        rotation.stdout(std::process::Stdio::null()).stderr(std::fs::File::create(&said)?).spawn()?;
    let named = wait::until("it names the node", wait::LONG, || {
        let text = std::fs::read_to_string(&said)?;
        ensure!(text.contains("started or removed: host2"), "{text}");
        Ok(())
    });
    rnctl(&cluster, "node rm --force host2")?;
    ensure!(rotation.wait()?.success());
    named
}
