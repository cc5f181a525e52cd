//! Data roots that were copied to another machine, and those that have moved there.

use std::fs;

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster, Host,
    doctor::{Healthy, finds, shell},
    wait,
};
use nix::sys::signal::Signal;

/// A swarm, and a machine beside it whose daemon has never run. The last node has the only task of `db`, with port 8080.
fn with_spare(managers: usize, nodes: usize) -> Result<(Healthy, Host)> {
    let mut cluster = Healthy::hosts(nodes + 1)?;
    let spare = cluster.hosts.pop().context("no host")?;
    cluster.hosts.iter_mut().try_for_each(Host::start)?;
    cluster.form(managers)?;
    cluster.import()?;
    cluster.service(&[
        "--name",
        "db",
        "--publish",
        "8080:80",
        "--constraint",
        &format!("node.hostname==host{nodes}"),
    ])?;
    cluster.wait_running("db", 1)?;
    Ok((cluster, spare))
}

/// How findings name a machine.
fn placed(host: &Host) -> String {
    format!("{} at {}", host.name, host.advertised())
}

fn info(host: &Host, field: &str) -> Result<String> {
    host.rnctl(&["info", "--format", &format!("{{{{.Swarm.{field}}}}}")])
}

/// Waits until the host says this about its membership, and has no container.
fn stays_out(host: &Host, words: &str) -> Result<()> {
    wait::until(&format!("the copy says {words:?}"), wait::LONG, || {
        let (state, error) = (info(host, "LocalNodeState")?, info(host, "Error")?);
        ensure!(state == "error" && error.contains(words), "{state}: {error}");
        ensure!(host.containers()?.is_empty(), "{:?}", host.containers()?);
        Ok(())
    })
}

fn converges(cluster: &Cluster) -> Result<()> {
    wait::until("it converges", wait::LONG, || {
        cluster.manager().rnctl(&["wait", "--converged", "--timeout", "30s"]).map(drop)
    })
}

#[test]
fn cloned_worker_runs_nothing_until_it_joins_as_itself() -> Result<()> {
    let (mut cluster, mut clone) = with_spare(1, 2)?;
    let (tasks, _) = cluster.running("db")?;
    clone.copy_from(&cluster.hosts[1], ".")?;

    // Without a manager, the copy cannot know what it is.
    cluster.hosts[0].stop(Signal::SIGTERM)?;
    clone.start()?;
    stays_out(&clone, "has last run on another machine")?;
    cluster.hosts[0].start()?;
    stays_out(&clone, "is a clone")?;
    let (first, second) = (placed(&cluster.hosts[1]), placed(&clone));
    finds(cluster.manager(), "node-cloned", &[&format!("{first} keeps its place"), &second])?;
    finds(&clone, "node-cloned", &[&format!("already runs on {first}"), "rnctl swarm join"])?;

    cluster.hosts[1].stop(Signal::SIGKILL)?;
    clone.stop(Signal::SIGKILL)?;
    clone.launch()?;
    cluster.hosts[1].start()?;
    stays_out(&clone, "is a clone")?;

    clone.rnctl(&["swarm", "leave"])?;
    cluster.join(&clone, "worker")?;
    cluster.hosts.push(clone);
    cluster.wait_ready(3)?;
    ensure!(cluster.running("db")?.0 == tasks, "the task was replaced");

    // Two nodes have one host name now.
    cluster.manager().rnctl(&["network", "create", "-d", "overlay", "app"])?;
    cluster.service(&["--name", "web", "--mode", "global", "--network", "app"])?;
    cluster.wait_running("web", 3)?;
    cluster.tasks_reach_each_other("web")?;
    cluster.wait_answers(8080)?;
    finds(cluster.manager(), "duplicate-hostname", &["host2"]).map(drop)
}

#[test]
fn cloned_leader_stays_out_through_an_election_and_leaves_alone() -> Result<()> {
    let (mut cluster, mut clone) = with_spare(3, 3)?;
    let (leader, (tasks, _)) = (cluster.leader()?, cluster.running("db")?);
    clone.copy_from(&cluster.hosts[leader], "swarm")?;
    clone.start()?;
    stays_out(&clone, "is a clone")?;

    cluster.ask((leader + 1) % 3);
    let frozen = cluster.hosts[leader].freeze()?;
    wait::until("another one leads", wait::LONG, || {
        ensure!(cluster.leader()? != leader);
        Ok(())
    })?;
    drop(frozen);
    converges(&cluster)?;
    finds(cluster.manager(), "node-cloned", &[&placed(&clone)])?;
    stays_out(&clone, "is a clone")?;

    clone.rnctl(&["swarm", "leave", "--force"])?;
    cluster.wait_managers(3)?;
    cluster.wait_ready(3)?;
    ensure!(cluster.running("db")?.0 == tasks, "the task was replaced");
    Ok(())
}

/// The copy has no record of its machine, as from an earlier release, and reaches no manager at first.
#[test]
fn clone_that_has_gossiped_gives_way_and_the_original_is_heard_again() -> Result<()> {
    let (cluster, mut clone) = with_spare(1, 2)?;
    converges(&cluster)?;
    let (tasks, _) = cluster.running("db")?;
    clone.copy_from(&cluster.hosts[1], "swarm")?;
    clone.copy_from(&cluster.hosts[1], "worker")?;
    fs::remove_file(clone.data_root().join("swarm/home.json"))?;
    shell(
        &clone.ns,
        "nft 'table inet cut { chain out { type filter hook output priority 0; tcp dport 2377 reject; }; }'",
    )?;
    clone.start()?;
    wait::until("the original has noticed", wait::LONG, || {
        ensure!(fs::read_to_string(cluster.hosts[1].log())?.contains("a later start of this node"));
        Ok(())
    })?;
    shell(&clone.ns, "nft delete table inet cut")?;
    stays_out(&clone, "is a clone")?;

    converges(&cluster)?;
    cluster.wait_answers(8080)?;
    finds(cluster.manager(), "node-cloned", &[&placed(&clone)])?;
    ensure!(cluster.running("db")?.0 == tasks, "the task was replaced");
    Ok(())
}

#[test]
fn moved_data_root_is_the_node_and_its_old_machine_the_clone() -> Result<()> {
    let (mut cluster, mut spare) = with_spare(1, 2)?;
    let node = info(&cluster.hosts[1], "NodeID")?;
    cluster.hosts[1].stop(Signal::SIGKILL)?;
    cluster_tests::host::sweep(cluster.hosts[1].dir());
    spare.copy_from(&cluster.hosts[1], ".")?;
    spare.start()?;
    let mut old = std::mem::replace(&mut cluster.hosts[1], spare);
    ensure!(info(&cluster.hosts[1], "NodeID")? == node);
    converges(&cluster)?;
    cluster.wait_answers(8080)?;

    old.reboot()?;
    stays_out(&old, &format!("already runs on {}", placed(&cluster.hosts[1])))?;

    // The only manager has nobody to ask but its old machine.
    old.stop(Signal::SIGKILL)?;
    fs::remove_dir_all(old.data_root())?;
    cluster.hosts[0].stop(Signal::SIGTERM)?;
    old.copy_from(&cluster.hosts[0], ".")?;
    old.start()?;
    std::mem::swap(&mut cluster.hosts[0], &mut old);
    converges(&cluster)?;
    cluster.wait_ready(2)?;
    cluster.wait_answers(8080)
}
