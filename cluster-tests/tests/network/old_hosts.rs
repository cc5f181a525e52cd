//! Hosts with an old `nft` and a kernel without the egress hook, in one swarm with others. A script plays their part, since
//! Debian has neither.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use cluster_tests::{Client, Cluster, Host, image::IMAGE, lan::ip, probe, site::Site};
use nix::sys::signal::Signal;
use skip::Need;

use crate::hosts::{converged, sh};

/// Three nodes, of which the first two are old.
fn swarm(site: Site) -> Result<Cluster> {
    let mut cluster = Cluster::at(site, 3, Host::new)?;
    cluster.hosts[..2].iter_mut().try_for_each(Host::use_old_system)?;
    cluster.hosts.iter_mut().try_for_each(Host::start)?;
    cluster.import()?;
    cluster.form(1)?;
    Ok(cluster)
}

fn service(cluster: &Cluster, flags: &str) -> Result<()> {
    cluster.service(&flags.split(' ').collect::<Vec<_>>()).map(drop)
}

/// Checks that all three tasks answer at an address, and see the client's own.
fn ensure_balanced(cluster: &Cluster, addr: SocketAddr) -> Result<()> {
    for many in [probe::tcp_many, probe::udp_many] {
        let tally = many(&cluster.client.path(), addr, 60)?;
        tally.assert_clean(&addr.to_string())?;
        ensure!(tally.by_task().len() == 3, "{addr}: {:?}", tally.by_task());
        let clients: Vec<_> = tally.clients().into_keys().collect();
        ensure!(clients == [cluster.client_addr(addr.ip())], "{addr}: tasks saw {clients:?}");
    }
    Ok(())
}

fn mesh_and_virtual_ips_work(site: Site) -> Result<()> {
    let mut cluster = swarm(site)?;
    Client::Rnctl.run(cluster.manager(), "network create -d overlay app")?;
    service(&cluster, "--name web --mode global --network app -p 8080:80 -p 8080:80/udp")?;
    cluster.wait_running("web", 3)?;
    converged(&cluster)?;
    for host in &cluster.hosts {
        let warnings = host.rnctl(&["info", "--format", "{{.Warnings}}"])?;
        ensure!(!warnings.contains(" is missing: "), "{}: {warnings}", host.name);
        host.exec(&cluster.container(host, "web")?, &["rn-testd", "get", "web:80"])?;
        probe::tcp_many(&host.ns.path(), host.first_at(8080), 30)?.assert_clean("from the node itself")?;
    }

    // The next daemon takes the tables as they are, and the device's successor has another index.
    let handle = "nft -a list table inet rn-mesh | sed -n 1p";
    let before = sh(&cluster.hosts[1].ns, handle)?;
    cluster.hosts[1].stop(Signal::SIGTERM)?;
    cluster.hosts[1].start()?;
    converged(&cluster)?;
    ensure!(sh(&cluster.hosts[1].ns, handle)? == before, "the table was replaced");
    ip(&format!("-n {} link del rn-ingress", cluster.hosts[1].ns.name()))?;
    cluster.wait_answers_all(8080)?;
    for addr in cluster.everywhere(8080) {
        ensure_balanced(&cluster, addr)?;
        for _ in 0..6 {
            ensure!(probe::get_from(&cluster.client.path(), addr, "/bytes/300000")?.len() == 300_000);
        }
    }
    Ok(())
}

#[test]
fn mesh_and_virtual_ips_work_on_a_lan() -> Result<()> {
    mesh_and_virtual_ips_work(Site::Lan)
}

#[test]
fn mesh_and_virtual_ips_work_over_ipv6() -> Result<()> {
    mesh_and_virtual_ips_work(Site::Ipv6Only)
}

#[test]
fn ranges_are_balanced_and_clients_keep_their_task() -> Result<()> {
    let cluster = swarm(Site::Lan)?;
    let range = "-p 7000-7099:7000-7099 -p 7000-7099:7000-7099/udp";
    let affinity = "-p published=8080,target=7042,affinity=client-ip";
    let create =
        format!("service create --name range --mode global {range} {affinity} {IMAGE} rn-testd 7042");
    Client::Rnctl.run(cluster.manager(), &create)?;
    converged(&cluster)?;
    for addr in cluster.everywhere(7042) {
        ensure_balanced(&cluster, addr)?;
    }
    let mut tasks = Vec::new();
    for host in &cluster.hosts {
        let tally = probe::tcp_many(&cluster.client.path(), host.first_at(8080), 10)?;
        tally.assert_clean(&host.name)?;
        tasks.extend(tally.by_task().into_keys().map(str::to_owned));
    }
    let first = tasks.first().context("no answer")?;
    ensure!(tasks.iter().all(|task| task == first), "{tasks:?}");
    Ok(())
}

/// A frame that is not marked for encryption would be dropped.
#[test]
fn encrypted_overlay_carries_traffic() -> Result<()> {
    if skip::unless(&[Need::Esp]) {
        return Ok(());
    }
    let cluster = swarm(Site::Lan)?;
    Client::Rnctl.run(cluster.manager(), "network create -d overlay --opt encrypted secret")?;
    service(&cluster, "--name web --mode global --network secret")?;
    cluster.wait_running("web", 3)?;
    converged(&cluster)?;
    cluster.tasks_reach_each_other("web")
}
