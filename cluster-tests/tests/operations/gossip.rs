//! Updates lose no request, whatever happens to the way that their changes take.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster, Host,
    http_load::{Clients, HttpLoad, describe},
    kernel_limits, wait,
};
use nix::sys::signal::Signal;

const PORT: u16 = 8080;
const SWITCH: &str = "gossip follows the cluster level";

fn converge(cluster: &Cluster) -> Result<()> {
    cluster.manager().rnctl(&["wait", "--converged", "--quiet", "--timeout", "300s"]).map(drop)
}

fn serve_on(cluster: &Cluster, host: &str) -> Result<()> {
    cluster.import()?;
    let constraint = format!("--constraint=node.hostname=={host}");
    cluster.service(&["--name=web", "--replicas=3", "-p8080:80", &constraint])?;
    converge(cluster)?;
    cluster.wait_answers(PORT)
}

fn load(cluster: &Cluster, targets: Vec<SocketAddr>) -> HttpLoad {
    let (ns, think) = (cluster.client.path(), Duration::from_millis(200));
    HttpLoad::start(vec![Clients { ns, targets, keep_alive: 0, think, new_per_second: 100 }])
}

fn lost_nothing(load: HttpLoad) -> Result<()> {
    let report = load.stop()?;
    println!("{} requests were answered", report.done());
    ensure!(report.done() > 0 && report.failures.is_empty(), "{}", describe(&report.failures));
    Ok(())
}

#[test]
fn update_loses_no_request_while_relays_die() -> Result<()> {
    let mut cluster = Cluster::managed_with(1, 7, &["--gossip-threshold=2"])?;
    serve_on(&cluster, "host1")?;
    // The first member of each cell by id is its relay.
    let id = |k: usize| cluster.hosts[k].rnctl(&["info", "--format", "{{.Swarm.NodeID}}"]).map(|id| (id, k));
    let mut workers = (1..7).map(id).collect::<Result<Vec<_>>>()?;
    workers.sort();
    let (relays, others) = workers.split_at(2);
    let targets = others.iter().map(|(_, k)| SocketAddr::new(cluster.hosts[*k].v4(), PORT));
    let load = load(&cluster, targets.collect());
    for (_, k) in relays {
        cluster.hosts[*k].stop(Signal::SIGKILL)?;
        cluster.update(&["--force", "web"])?;
    }
    lost_nothing(load)
}

fn wait_switched(hosts: &[Host], has_cells: bool) -> Result<()> {
    for host in hosts {
        wait::until(&format!("{} has followed", host.name), wait::LONG, || {
            let log = std::fs::read_to_string(host.log())?;
            let last = log.lines().rfind(|line| line.contains(SWITCH)).context("it has never switched")?;
            ensure!(last.contains(&has_cells.to_string()), "{last}");
            Ok(())
        })?;
    }
    Ok(())
}

/// Raises the level in the middle of an update, and updates once more.
fn raise_level(cluster: &Cluster) -> Result<()> {
    cluster.update(&["-d", "--force", "web"])?;
    cluster.manager().rnctl(&["swarm", "raise-level"])?;
    wait_switched(&cluster.hosts, true)?;
    converge(cluster)?;
    cluster.update(&["--force", "web"])?;
    converge(cluster)
}

fn form_at_held_level(cluster: &Cluster) -> Result<()> {
    let first = cluster.manager();
    first.rnctl(&["swarm", "init", "--hold-level", "--advertise-addr", &first.advertised()])?;
    cluster.hosts[1..].iter().try_for_each(|host| cluster.join(host, "worker").map(drop))?;
    cluster.wait_ready(cluster.hosts.len())
}

#[test]
fn update_loses_no_request_while_the_level_rises() -> Result<()> {
    let cluster = Cluster::daemons_with(4, &["--gossip-threshold=2"])?;
    form_at_held_level(&cluster)?;
    serve_on(&cluster, "host1")?;
    let load = load(&cluster, cluster.everywhere(PORT));
    raise_level(&cluster)?;
    lost_nothing(load)
}

#[test]
fn update_loses_no_request_after_a_restore_has_lowered_the_level() -> Result<()> {
    let mut cluster = Cluster::daemons_with(4, &[])?;
    let spare = cluster.hosts.pop().context("no host")?;
    form_at_held_level(&cluster)?;
    serve_on(&cluster, "host2")?;
    let backup = spare.dir().join("swarm.backup").display().to_string();
    cluster.manager().rnctl(&["swarm", "backup", &backup])?;
    cluster.manager().rnctl(&["swarm", "raise-level"])?;
    wait_switched(&cluster.hosts, true)?;

    let workers = cluster.hosts[1..].iter().map(|host| SocketAddr::new(host.v4(), PORT));
    let load = load(&cluster, workers.collect());
    let mut lost = std::mem::replace(&mut cluster.hosts[0], spare);
    cluster.lan.cut(&lost.port)?;
    lost.stop(Signal::SIGKILL)?;
    let restored = cluster.manager();
    restored.rnctl(&["swarm", "restore", "--advertise-addr", &restored.advertised(), &backup])?;
    wait_switched(&cluster.hosts[1..], false)?;
    cluster.update(&["--force", "web"])?;
    lost_nothing(load)
}

fn upgrade_across_the_level(nodes: usize) -> Result<()> {
    let releases = std::env::var_os("RN_RELEASES").context("RN_RELEASES is not set: make test-upgrade")?;
    let _raised = kernel_limits::make_room_for(nodes)?;
    let mut cluster = Cluster::daemons_of_release(nodes, &PathBuf::from(releases).join("789865a9"))?;
    cluster.form(1)?;
    serve_on(&cluster, "host1")?;
    let load = load(&cluster, cluster.everywhere(PORT));
    for k in 0..nodes {
        let host = &mut cluster.hosts[k];
        host.stop(Signal::SIGTERM)?;
        host.release = None;
        host.start()?;
        wait::until("the swarm has converged", wait::LONG, || converge(&cluster))?;
        if k == nodes / 2 {
            cluster.update(&["--force", "web"])?;
        }
    }
    raise_level(&cluster)?;
    lost_nothing(load)
}

#[test]
#[ignore = "needs the released programs: make test-upgrade"]
fn three_nodes_of_1_0_cross_the_level_under_traffic() -> Result<()> {
    upgrade_across_the_level(3)
}

#[test]
#[ignore = "needs the released programs: make test-upgrade"]
fn forty_nodes_of_1_0_cross_the_level_under_traffic() -> Result<()> {
    upgrade_across_the_level(40)
}
