//! Nodes that advertise another address than their packets would have, beyond the main job of `sites`.

use anyhow::{Result, ensure};
use cluster_tests::{
    Cluster, Site,
    doctor::{Healthy, finds_nothing},
};
use nix::sys::signal::Signal;

fn all_works(cluster: &Cluster) -> Result<()> {
    cluster.manager().rnctl(&["wait", "--converged", "--timeout", "120s"])?;
    cluster.tasks_reach_each_other("web")?;
    finds_nothing(cluster.manager())
}

fn serve(cluster: &Cluster, network: &[&str]) -> Result<()> {
    cluster.import()?;
    cluster.manager().rnctl(&[&["network", "create", "-d", "overlay"], network, &["app"]].concat())?;
    cluster.service(&["--name", "web", "--network", "app", "--mode", "global", "--publish", "8080:80"])?;
    cluster.wait_running("web", cluster.hosts.len())
}

#[test]
fn node_that_names_no_address_keeps_the_one_that_the_manager_saw() -> Result<()> {
    let mut cluster = Healthy::daemons_at(Site::Cloud, 2, &[])?;
    let [manager, worker] = cluster.hosts.as_slice() else { unreachable!() };
    manager.rnctl(&["swarm", "init", "--advertise-addr", &manager.advertised()])?;
    let token = manager.rnctl(&["swarm", "join-token", "-q", "worker"])?;
    worker.rnctl(&["swarm", "join", "--token", &token, &manager.manager_addr()])?;
    serve(&cluster, &[])?;
    all_works(&cluster)?;

    for host in &mut cluster.hosts {
        host.stop(Signal::SIGTERM)?;
        host.start()?;
        let addr = host.rnctl(&["info", "--format", "{{.Swarm.NodeAddr}}"])?;
        ensure!(addr == host.advertised(), "{} advertises {addr}", host.name);
    }
    all_works(&cluster)?;
    cluster.wait_answers_all(8080)
}

#[test]
fn manager_advertises_the_secondary_address_at_which_it_listens() -> Result<()> {
    let cluster = Healthy::daemons_at(Site::Vpc, 2, &[])?;
    let [manager, worker] = cluster.hosts.as_slice() else { unreachable!() };
    manager.ns.shell("ip addr add 10.0.10.100/32 dev eth0")?;
    manager.rnctl(&["swarm", "init", "--listen-addr", "10.0.10.100:2377"])?;
    let token = manager.rnctl(&["swarm", "join-token", "-q", "worker"])?;
    worker.rnctl(&["swarm", "join", "--token", &token, "10.0.10.100:2377"])?;
    serve(&cluster, &[])?;
    all_works(&cluster)
}

#[test]
fn promoted_node_reaches_its_own_manager_when_that_is_the_only_one() -> Result<()> {
    let mut cluster = Healthy::daemons_at(Site::Cloud, 2, &[])?;
    cluster.form(1)?;
    cluster.manager().rnctl(&["node", "promote", "host2"])?;
    cluster.wait_managers(2)?;
    cluster.ask(1);
    cluster.manager().rnctl(&["node", "demote", "host1"])?;
    cluster.wait_managers(1)?;
    serve(&cluster, &[])?;
    all_works(&cluster)
}

fn encrypted_overlay_works(option: &str) -> Result<()> {
    let cluster = Healthy::daemons_at(Site::Cloud, 3, &[])?;
    cluster.form(1)?;
    serve(&cluster, &["--opt", option])?;
    all_works(&cluster)?;
    crate::sites::tasks_download(&cluster, "web")
}

mod encrypted {
    use skip::Need;

    use super::*;

    #[test]
    fn esp_passes_nat() -> Result<()> {
        if skip::unless(&[Need::Esp]) {
            return Ok(());
        }
        encrypted_overlay_works("encrypted")
    }

    #[test]
    fn wireguard_passes_nat() -> Result<()> {
        if skip::unless(&[Need::Device("wireguard")]) {
            return Ok(());
        }
        encrypted_overlay_works("encryption=wireguard")
    }
}
