//! Swarms with several managers: they join, leave, are promoted and demoted, and any minority of them may fail.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Host, doctor, leaderships, probe::Load, wait};
use nix::sys::signal::Signal;

/// Checks that the network exists according to this host.
fn reads(host: &Host, network: &str) -> Result<()> {
    let list = host.networks()?;
    ensure!(list.iter().any(|name| name == network), "{} does not read {network}: {list:?}", host.name);
    Ok(())
}

/// Tries to create an overlay until it succeeds, and returns how long that took.
fn write(host: &Host, name: &str) -> Result<Duration> {
    let start = Instant::now();
    wait::until(&format!("{} accepts a write", host.name), wait::LONG, || {
        let made = host.rnctl(&["network", "create", "-d", "overlay", name]);
        // A request that fails during an election may still have been carried out.
        made.map(drop).or_else(|error| reads(host, name).map_err(|_| error))
    })?;
    Ok(start.elapsed())
}

/// Demotes a manager. This is refused while the others do not answer, which may happen on a busy machine.
fn demote(by: &Host, manager: &Host) -> Result<()> {
    wait::until(&format!("{} is demoted", manager.name), wait::LONG, || {
        by.rnctl(&["node", "demote", &manager.name]).map(drop)
    })
}

#[test]
fn managers_join_are_promoted_and_demoted_and_all_of_them_serve() -> Result<()> {
    let cluster = Cluster::managed(3, 5)?;
    let hosts = &cluster.hosts;
    for (k, host) in hosts[..3].iter().enumerate() {
        host.rnctl(&["network", "create", "-d", "overlay", &format!("by{k}")])?;
        for other in &hosts[..3] {
            reads(other, &format!("by{k}"))?;
        }
    }
    hosts[3].says(&["node", "ls"], &["not a swarm manager"])?;

    let said = hosts[0].rnctl(&["node", "promote", "host4", "host5"])?;
    ensure!(
        said == "Node host4 promoted to a manager in the swarm.\nNode host5 promoted to a manager in the swarm.",
        "{said}"
    );
    cluster.wait_managers(5)?;
    ensure!(hosts[0].rnctl(&["node", "promote", "host4"])? == "Node host4 is already a manager.");
    reads(&hosts[4], "by2")?;
    hosts[3].rnctl(&["network", "create", "-d", "overlay", "by3"])?;
    let info = hosts[3].rnctl(&["info", "--format", "{{.Swarm.ControlAvailable}} {{.Swarm.Managers}}"])?;
    ensure!(info == "true 5", "{info}");

    // A manager can demote another one, and itself.
    ensure!(hosts[3].rnctl(&["node", "demote", "host5"])? == "Manager host5 demoted in the swarm.");
    ensure!(hosts[3].rnctl(&["node", "demote", "host4"])? == "Manager host4 demoted in the swarm.");
    for host in &hosts[3..] {
        wait::until(&format!("{} is a worker", host.name), wait::LONG, || {
            host.says(&["node", "ls"], &["Worker nodes can't be used"])
        })?;
        wait::until("a worker keeps no manager's state", wait::SHORT, || {
            ensure!(!host.data_root().join("swarm/raft").exists(), "{}", host.name);
            Ok(())
        })?;
    }
    ensure!(hosts[0].rnctl(&["node", "demote", "host4"])? == "Node host4 is already a worker.");
    cluster.wait_managers(3)?;
    cluster.wait_ready(5)?;

    // The leader demotes itself, and another manager takes over.
    let leader = cluster.leader()?;
    let name = hosts[leader].name.clone();
    demote(&hosts[leader], &hosts[leader])?;
    let other = hosts.iter().find(|h| h.name != name).unwrap();
    write(other, "after")?;
    wait::until("two managers are left", wait::LONG, || {
        let list = other.rnctl(&["node", "ls", "--format", "{{.ManagerStatus}}"])?;
        let count = |status: &str| list.lines().filter(|l| *l == status).count();
        ensure!(count("Leader") == 1 && count("Reachable") == 1, "{list}");
        Ok(())
    })?;
    let managers: Vec<&Host> = hosts[..3].iter().filter(|h| h.name != name).collect();
    demote(managers[0], managers[1])?;
    wait::until("one manager is left", wait::LONG, || {
        managers[1].says(&["node", "ls"], &["Worker nodes can't be used"])
    })?;
    managers[0].says(
        &["node", "demote", &managers[0].name],
        &["attempting to demote the last manager of the swarm"],
    )?;
    managers[0]
        .says(&["swarm", "leave"], &["Removing the last manager erases all current state of the swarm"])?;
    Ok(())
}

/// A manager without which there would be no majority cannot be demoted, and only leaves with `--force`.
#[test]
fn leave_is_refused_if_it_loses_the_quorum() -> Result<()> {
    let mut cluster = Cluster::managed(3, 4)?;
    let leader = cluster.leader()?;
    let (one, two) = match leader {
        0 => (1, 2),
        1 => (0, 2),
        _ => (0, 1),
    };
    let follower = cluster.hosts[one].name.clone();
    cluster.hosts[one].says(
        &["swarm", "leave"],
        &["participating as a manager", "--force-new-cluster", "Use `--force` to suppress this message"],
    )?;
    cluster.hosts[leader]
        .says(&["node", "rm", "-f", &follower], &["must be demoted to worker before removal"])?;
    cluster.hosts[leader].says(&["node", "rm", "host4"], &["is not down and can't be removed"])?;

    cluster.ask(leader);
    cluster.hosts[two].stop(Signal::SIGKILL)?;
    wait::until("the killed manager is Unreachable", wait::SHORT, || {
        let statuses = cluster.statuses()?;
        ensure!(statuses.iter().any(|(_, s)| s == "Unreachable"), "{statuses:?}");
        Ok(())
    })?;
    cluster.hosts[leader].says(
        &["node", "demote", &follower],
        &["can't remove member from the raft: this would result in a loss of quorum"],
    )?;
    cluster.hosts[one].says(
        &["swarm", "leave"],
        &[
            "Removing this node leaves 1 managers out of 3",
            "Without a Raft quorum your swarm will be inaccessible",
        ],
    )?;
    // A dead manager may be demoted, because the others still have a majority.
    let dead = cluster.hosts[two].name.clone();
    demote(&cluster.hosts[leader], &cluster.hosts[two])?;
    wait::until("the dead manager is out of raft", wait::SHORT, || {
        let statuses = cluster.statuses()?;
        ensure!(statuses.iter().filter(|(_, s)| !s.is_empty()).count() == 2, "{statuses:?}");
        Ok(())
    })?;
    // When it returns, it is a worker.
    cluster.hosts[two].start()?;
    wait::until("the returned one is a worker", wait::LONG, || {
        cluster.hosts[two].says(&["node", "ls"], &["Worker nodes can't be used"])
    })?;
    cluster.wait_ready(4)?;

    // With `--force`, a manager leaves and is removed from raft. Its node can be removed once it is down.
    ensure!(cluster.hosts[leader].rnctl(&["node", "promote", &dead])?.contains("promoted"));
    cluster.wait_managers(3)?;
    ensure!(cluster.hosts[one].rnctl(&["swarm", "leave", "--force"])? == "Node left the swarm.");
    let state = cluster.hosts[one].rnctl(&["info", "--format", "{{.Swarm.LocalNodeState}}"])?;
    ensure!(state == "inactive", "{state}");
    wait::until("the node that left is Down", wait::LONG, || {
        let list = cluster.manager().rnctl(&[
            "node",
            "ls",
            "--format",
            "{{.Hostname}} {{.Status}} {{.ManagerStatus}}",
        ])?;
        ensure!(list.lines().any(|l| l == format!("{follower} Down Unreachable")), "{list}");
        Ok(())
    })?;
    cluster.manager().rnctl(&["node", "rm", &follower])?;
    // A worker can leave without `--force`. Both nodes join again.
    cluster.hosts[3].rnctl(&["swarm", "leave"])?;
    cluster.join(&cluster.hosts[one], "manager")?;
    let joined = cluster.join(&cluster.hosts[3], "worker")?;
    ensure!(joined.contains("This node joined a swarm as a worker"), "{joined}");
    cluster.wait_managers(3)?;
    Ok(())
}

#[test]
fn a_killed_leader_is_replaced_and_neither_tasks_nor_traffic_notice() -> Result<()> {
    let mut cluster = Cluster::managed(3, 4)?;
    cluster.import()?;
    cluster.service(&["--name", "web", "--replicas", "4", "--publish", "8080:80"])?;
    cluster.wait_running("web", 4)?;
    cluster.wait_answers(8080)?;
    let load = Load::start(cluster.client.path(), cluster.everywhere(8080), 8, Duration::from_millis(10));
    load.wait_for(100);
    for round in 0..2 {
        let leader = cluster.leader()?;
        let other = (leader + 1) % 3;
        cluster.ask(other);
        cluster.hosts[leader].stop(Signal::SIGKILL)?;
        let took = write(&cluster.hosts[other], &format!("after{round}"))?;
        println!("leader killed -> next write: {took:?}");
        ensure!(cluster.leader()? != leader);
        // The workers have reconnected to the new leader, so it can place tasks on both of them.
        let name = format!("all{round}");
        cluster.service(&["--name", &name, "--replicas", "6", "--constraint", "node.role==worker"])?;
        cluster.wait_running(&name, 6)?;
        cluster.hosts[leader].start()?;
        cluster.wait_managers(3)?;
        cluster.wait_ready(4)?;
        ensure!(cluster.leader()? != leader, "who returns does not take the leadership back");
        reads(&cluster.hosts[leader], &format!("after{round}"))?;
    }
    let report = load.stop();
    println!("{} requests, {} failed", report.done, report.failures.len());
    ensure!(report.failures.is_empty(), "{:#?}", &report.failures[..report.failures.len().min(5)]);
    let (running, list) = cluster.running("web")?;
    ensure!(running.len() == 4 && list.lines().count() == 4, "no task was replaced:\n{list}");
    Ok(())
}

#[test]
fn a_manager_that_was_cut_off_disturbs_nobody_and_catches_up() -> Result<()> {
    let mut cluster = Cluster::managed(3, 3)?;
    let leader = cluster.leader()?;
    let (cut, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.ask(leader);
    let mark = leaderships::mark(&cluster.hosts)?;
    cluster.lan.cut(&cluster.hosts[cut].port)?;
    wait::until("it is Unreachable", wait::SHORT, || {
        let statuses = cluster.statuses()?;
        ensure!(statuses.contains(&(cluster.hosts[cut].name.clone(), "Unreachable".into())), "{statuses:?}");
        Ok(())
    })?;
    // This lasts several election timeouts. The isolated manager must not increase its term in this time.
    let until = Instant::now() + Duration::from_secs(6);
    let mut n = 0;
    while Instant::now() < until {
        cluster.hosts[other].rnctl(&["network", "create", "-d", "overlay", &format!("n{n}")])?;
        n += 1;
    }
    // The isolated manager still answers reads from its own state, with a warning, but accepts no writes.
    let stale = cluster.hosts[cut].try_rnctl(&["network", "ls"])?;
    let warning = String::from_utf8_lossy(&stale.stderr).into_owned();
    println!("{warning}");
    ensure!(stale.status.success() && warning.contains("does not have a leader"), "{warning}");
    cluster.hosts[cut].says(
        &["network", "create", "-d", "overlay", "alone"],
        &[
            "The swarm does not have a leader. It's possible that too few managers are online. \
             Make sure more than half of the managers are online.",
            "--force-new-cluster",
        ],
    )?;

    cluster.lan.heal(&cluster.hosts[cut].port)?;
    wait::until("it reads what was written meanwhile", wait::SHORT, || {
        reads(&cluster.hosts[cut], &format!("n{}", n - 1))
    })?;
    // After it returns, the leader stays, and no write is refused.
    for k in 0..50 {
        cluster.hosts[other].rnctl(&["network", "create", "-d", "overlay", &format!("m{k}")])?;
    }
    leaderships::since(&cluster.hosts, mark)?.undisturbed_by(&cluster.hosts[cut])?;
    cluster.wait_managers(3)?;
    cluster.wait_ready(3)?;
    Ok(())
}

#[test]
fn a_manager_far_behind_is_sent_a_snapshot() -> Result<()> {
    let mut cluster = Cluster::managed(3, 3)?;
    cluster.manager().rnctl(&["swarm", "update", "--snapshot-interval", "50"])?;
    let leader = cluster.leader()?;
    let (behind, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.hosts[behind].stop(Signal::SIGKILL)?;
    cluster.ask(other);
    // More log entries than the leader keeps, so that the manager needs a snapshot.
    for _ in 0..700 {
        cluster.manager().rnctl(&["swarm", "join-token", "--rotate", "-q", "worker"])?;
    }
    let token = cluster.manager().rnctl(&["swarm", "join-token", "-q", "worker"])?;
    cluster.hosts[behind].start()?;
    cluster.wait_managers(3)?;
    // `info` shows the version of the manager's own state.
    let version =
        |k: usize| cluster.hosts[k].rnctl(&["info", "--format", "{{.Swarm.Cluster.Version.Index}}"]);
    wait::until("its copy is the newest", wait::LONG, || {
        let (own, newest) = (version(behind)?, version(other)?);
        ensure!(own == newest, "{own}, not {newest}");
        Ok(())
    })?;
    // Stop the other managers. This one must then answer from its own state, which has the last token.
    cluster.hosts[leader].stop(Signal::SIGKILL)?;
    cluster.hosts[other].stop(Signal::SIGKILL)?;
    let own = cluster.hosts[behind].rnctl(&["swarm", "join-token", "-q", "worker"])?;
    ensure!(own == token, "{own} is not the last token");
    Ok(())
}

/// Without a majority, a manager answers reads with a warning and refuses writes, while tasks serve. With a majority,
/// it accepts writes again.
#[test]
fn reads_work_without_a_quorum_and_writes_resume_with_it() -> Result<()> {
    let mut cluster = Cluster::managed(3, 4)?;
    cluster.import()?;
    cluster.service(&["--name", "web", "--replicas", "3", "--publish", "8080:80"])?;
    cluster.wait_running("web", 3)?;
    cluster.wait_answers(8080)?;
    let load = Load::start(cluster.client.path(), cluster.everywhere(8080), 8, Duration::from_millis(10));
    load.wait_for(50);
    cluster.hosts[1].stop(Signal::SIGKILL)?;
    cluster.hosts[2].stop(Signal::SIGKILL)?;
    wait::until("the last manager knows", wait::LONG, || {
        cluster.hosts[0]
            .says(&["network", "create", "-d", "overlay", "x"], &["more than half of the managers"])
    })?;
    for args in [&["service", "ls"][..], &["service", "ps", "web"], &["node", "ls"], &["network", "ls"]] {
        let output = cluster.hosts[0].try_rnctl(args)?;
        let warning = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success() && warning.contains("does not have a leader"), "{args:?}: {warning}");
    }
    load.wait_for(200);
    cluster.hosts[2].start()?;
    write(&cluster.hosts[0], "again")?;
    cluster.hosts[1].start()?;
    cluster.wait_managers(3)?;
    cluster.wait_ready(4)?;
    let report = load.stop();
    println!("{} requests, {} failed", report.done, report.failures.len());
    ensure!(report.failures.is_empty(), "{:#?}", &report.failures[..report.failures.len().min(5)]);
    let (running, list) = cluster.running("web")?;
    ensure!(running.len() == 3 && list.lines().count() == 3, "no task was replaced:\n{list}");
    Ok(())
}

/// After `--force-new-cluster`, tasks keep running, workers follow, and the old managers join the new cluster when they return.
#[test]
fn a_new_cluster_keeps_tasks_traffic_and_workers_and_takes_old_managers_back() -> Result<()> {
    let mut cluster = Cluster::managed(3, 4)?;
    cluster.import()?;
    cluster.service(&["--name", "web", "--replicas", "4", "--publish", "8080:80"])?;
    cluster.wait_running("web", 4)?;
    cluster.wait_answers(8080)?;
    let (before, _) = cluster.running("web")?;
    cluster.hosts[3].says(&["swarm", "init", "--force-new-cluster"], &["not a swarm manager"])?;
    let load = Load::start(cluster.client.path(), cluster.everywhere(8080), 8, Duration::from_millis(10));
    load.wait_for(50);
    cluster.hosts[0].stop(Signal::SIGKILL)?;
    cluster.hosts[1].stop(Signal::SIGKILL)?;
    cluster.ask(2);
    let said = cluster.hosts[2].rnctl(&["swarm", "init", "--force-new-cluster"])?;
    ensure!(said.contains("is now a manager"), "{said}");
    let took = write(&cluster.hosts[2], "anew")?;
    println!("new cluster -> first write: {took:?}");
    wait::until("it leads, the others are Unreachable", wait::SHORT, || {
        let statuses = cluster.statuses()?;
        let of = |host: &Host| statuses.iter().find(|(n, _)| *n == host.name).map(|(_, s)| s.clone());
        let wanted = [Some("Unreachable".into()), Some("Unreachable".into()), Some("Leader".into())];
        ensure!(cluster.hosts[..3].iter().map(of).collect::<Vec<_>>() == wanted, "{statuses:?}");
        Ok(())
    })?;
    // The worker belongs to the new cluster.
    cluster.service(&["--name", "more", "--replicas", "2", "--constraint", "node.role==worker"])?;
    cluster.wait_running("more", 2)?;
    load.wait_for(100);

    // The old managers return at the same time, with their old disks. Together they would have a majority of the old
    // cluster, but must not use it.
    cluster.hosts[0].launch()?;
    cluster.hosts[1].launch()?;
    cluster.wait_managers(3)?;
    cluster.wait_ready(4)?;
    for host in &cluster.hosts[..3] {
        wait::until("all of them have the new cluster's state", wait::SHORT, || reads(host, "anew"))?;
    }
    let report = load.stop();
    println!("{} requests, {} failed", report.done, report.failures.len());
    ensure!(report.failures.is_empty(), "{:#?}", &report.failures[..report.failures.len().min(5)]);
    let (after, list) = cluster.running("web")?;
    ensure!(after == before, "no task was replaced:\n{list}");
    Ok(())
}

#[test]
fn swarm_whose_nodes_have_all_moved_meets_again_by_doctors_advice() -> Result<()> {
    let mut cluster = Cluster::managed(2, 3)?;
    cluster.hosts.iter_mut().try_for_each(|host| host.stop(Signal::SIGTERM))?;
    for (host, number) in cluster.hosts.iter_mut().zip(100..) {
        host.renumber([10, 77, 0, number].into())?;
        host.start()?;
    }
    let advised = wait::until("doctor advises to follow", wait::LONG, || {
        doctor::manager_to_follow(&cluster.hosts[0])?.context("no such advice")
    })?;
    for host in &cluster.hosts[1..] {
        host.rnctl(&["swarm", "follow", &advised.to_string()])?;
    }
    cluster.wait_ready(3)?;
    cluster.wait_managers(2).map(drop)
}

#[test]
fn all_managers_change_address_at_once_and_meet_again() -> Result<()> {
    let mut cluster = Cluster::managed(3, 4)?;
    cluster.import()?;
    cluster.service(&["--name", "web", "--replicas", "4", "--publish", "8080:80"])?;
    cluster.wait_running("web", 4)?;
    cluster.wait_answers(8080)?;
    for (round, running) in [(1, false), (2, true)] {
        if !running {
            for host in &mut cluster.hosts[..3] {
                host.stop(Signal::SIGTERM)?;
            }
        }
        for (k, host) in cluster.hosts[..3].iter_mut().enumerate() {
            host.renumber([10, 77, 0, u8::try_from(100 * round + k)?].into())?;
        }
        let start = Instant::now();
        if !running {
            for host in &mut cluster.hosts[..3] {
                host.launch()?;
            }
        }
        let mut attempt = 0;
        wait::until("they decide again", wait::LONG, || {
            // A request that fails during an election may still have been carried out. So each attempt uses another name.
            attempt += 1;
            let name = format!("moved{round}-{attempt}");
            cluster.manager().rnctl(&["network", "create", "-d", "overlay", &name])
        })?;
        println!(
            "{} moved -> next write: {:?}",
            if running { "running" } else { "stopped" },
            start.elapsed()
        );
        cluster.wait_managers(3)?;
        cluster.wait_ready(4)?;
        println!("all nodes ready after {:?}", start.elapsed());
        wait::until("node inspect shows the new addresses", wait::LONG, || {
            for host in &cluster.hosts[..3] {
                let shown = cluster.manager().rnctl(&[
                    "node",
                    "inspect",
                    "--format",
                    "{{.ManagerStatus.Addr}}",
                    &host.name,
                ])?;
                ensure!(shown == host.manager_addr(), "{} is at {shown}", host.name);
            }
            Ok(())
        })?;
        cluster.wait_answers(8080)?;
        let (running, list) = cluster.running("web")?;
        ensure!(running.len() == 4 && list.lines().count() == 4, "no task was replaced:\n{list}");
    }
    Ok(())
}
