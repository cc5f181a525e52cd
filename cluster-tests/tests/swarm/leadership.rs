//! The leader stays while other managers are cut off in one or both directions, suspended, or short of CPU time. The
//! log describes this in a few lines. If the leader itself is lost, users' commands still succeed.

use std::{
    fs,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use cluster_tests::{
    Cluster, Host,
    cgroup::{BusyLoops, Share},
    image::IMAGE,
    leaderships, wait,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

/// Checks that a write through one manager can be read through another one.
fn replicated(by: &Host, to: &Host, name: &str) -> Result<()> {
    by.rnctl(&["network", "create", "-d", "overlay", name])?;
    wait::until(&format!("{} has it", to.name), wait::LONG, || {
        let list = to.networks()?;
        ensure!(list.iter().any(|n| n == name), "{list:?}");
        Ok(())
    })
}

fn unreachable(cluster: &Cluster, host: &Host) -> Result<()> {
    wait::until(&format!("{} is Unreachable", host.name), wait::LONG, || {
        let statuses = cluster.statuses()?;
        ensure!(statuses.contains(&(host.name.clone(), "Unreachable".into())), "{statuses:?}");
        Ok(())
    })
}

#[test]
fn a_manager_that_comes_back_never_takes_the_leadership() -> Result<()> {
    let mut cluster = Cluster::managed(3, 3)?;
    let leader = cluster.leader()?;
    let (lost, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.ask(other);
    let port = |n: usize| cluster.hosts[n].port.clone();
    let mark = leaderships::mark(&cluster.hosts)?;
    for round in 0..4 {
        cluster.lan.cut(&port(lost))?;
        unreachable(&cluster, &cluster.hosts[lost])?;
        // Only write in some rounds, so that the returning manager's log is sometimes behind and sometimes not.
        if round % 2 == 0 {
            cluster.hosts[other].rnctl(&["network", "create", "-d", "overlay", &format!("cut{round}")])?;
        }
        cluster.lan.heal(&port(lost))?;
        cluster.wait_managers(3)?;
        replicated(&cluster.hosts[other], &cluster.hosts[lost], &format!("back{round}"))?;
    }
    for round in 0..3 {
        // The other two may have held an election.
        let leader = cluster.leader()?;
        ensure!(leader != lost, "it leads");
        // In turn: the leader does not hear this manager, it does not hear the leader, and it does not hear the third one.
        let (from, to) = [(lost, leader), (leader, lost), (3 - lost - leader, lost)][round];
        cluster.lan.deafen(&port(from), &port(to))?;
        if from == leader || to == leader {
            unreachable(&cluster, &cluster.hosts[lost])?;
        } else {
            thread::sleep(Duration::from_secs(4));
        }
        cluster.lan.hear()?;
        cluster.wait_managers(3)?;
        replicated(&cluster.hosts[other], &cluster.hosts[lost], &format!("heard{round}"))?;
    }
    leaderships::since(&cluster.hosts, mark)?.undisturbed_by(&cluster.hosts[lost])
}

/// Six users on the other hosts create and remove objects in a loop while the leader is killed. Returns the index of
/// the killed host, and the last object of each user. The cluster's commands go to another host afterwards.
fn used_while_the_leader_is_killed(
    cluster: &mut Cluster,
    make: impl Fn(&Host, &str) -> Result<()> + Sync,
    remove: impl Fn(&Host, &str) -> Result<()> + Sync,
) -> Result<(usize, Vec<String>)> {
    let leader = cluster.leader()?;
    cluster.ask((leader + 1) % cluster.hosts.len());
    let (before, rest) = cluster.hosts.split_at_mut(leader);
    let (killed, after) = rest.split_first_mut().context("the leader")?;
    let others: Vec<&Host> = before.iter().chain(after.iter()).collect();
    let over = AtomicBool::new(false);
    let mut left = thread::scope(|scope| {
        let users: Vec<_> = (0..6)
            .map(|user| {
                let (host, over, make, remove) = (others[user % others.len()], &over, &make, &remove);
                scope.spawn(move || -> Result<String> {
                    let name = |n: usize| format!("user{user}-{n}");
                    make(host, &name(0))?;
                    let mut last = 0;
                    while !over.load(Ordering::Relaxed) {
                        make(host, &name(last + 1))?;
                        remove(host, &name(last))?;
                        last += 1;
                    }
                    Ok(name(last))
                })
            })
            .collect();
        thread::sleep(Duration::from_secs(1));
        let stopped = killed.stop(Signal::SIGKILL);
        thread::sleep(Duration::from_secs(5));
        over.store(true, Ordering::Relaxed);
        let left: Result<Vec<String>> = users.into_iter().map(|user| user.join().unwrap()).collect();
        stopped.and(left)
    })?;
    left.sort();
    Ok((leader, left))
}

/// All changes that users request while the leader is killed succeed, and are applied exactly once.
#[test]
fn changes_asked_for_while_the_leader_is_killed_all_succeed_once() -> Result<()> {
    let mut cluster = Cluster::managed(3, 3)?;
    for round in 0..3 {
        let (killed, left) = used_while_the_leader_is_killed(
            &mut cluster,
            |host, name| host.rnctl(&["network", "create", "-d", "overlay", name]).map(drop),
            |host, name| host.rnctl(&["network", "rm", name]).map(drop),
        )?;
        println!("left after round {round}: {left:?}");
        let mut there = cluster.manager().networks()?;
        there.retain(|name| name.starts_with("user"));
        there.sort_unstable();
        ensure!(there == left, "{there:?} are there, and {left:?} were made");
        let there: Vec<&str> = there.iter().map(String::as_str).collect();
        cluster.manager().rnctl(&[&["network", "rm"][..], &there[..]].concat())?;
        cluster.hosts[killed].start()?;
        cluster.wait_managers(3)?;
    }
    Ok(())
}

#[test]
fn containers_started_while_the_leader_is_killed_all_get_one_place_on_their_overlay() -> Result<()> {
    let mut cluster = Cluster::managed(3, 3)?;
    cluster.import()?;
    cluster.manager().rnctl(&["network", "create", "-d", "overlay", "--attachable", "ovnet"])?;
    let run = ["run", "-d", "--network", "ovnet"];
    let (_, left) = used_while_the_leader_is_killed(
        &mut cluster,
        |host, name| host.rnctl(&[&run[..], &["--name", name, IMAGE, "sleep", "600"]].concat()).map(drop),
        |host, name| host.rnctl(&["rm", "-f", name]).map(drop),
    )?;
    println!("left: {left:?}");
    for host in cluster.hosts.iter().filter(|host| host.pid().is_some()) {
        let there = host.rnctl(&["ps", "-q"])?;
        let there: Vec<&str> = there.lines().collect();
        host.rnctl(&[&["rm", "-f"][..], &there[..]].concat())?;
    }
    // No attachment is left without its container, so the network can be removed.
    cluster.manager().rnctl(&["network", "rm", "ovnet"]).map(drop)
}

#[test]
fn a_manager_that_is_cut_off_or_frozen_is_a_few_lines_in_the_log() -> Result<()> {
    // The leader logs this. If the leadership changes meanwhile, each leader logs a part of it, so the test is repeated
    // with another swarm.
    for _ in 0..3 {
        if is_told_by_the_leader()? {
            return Ok(());
        }
    }
    bail!("there was another leader each time")
}

/// Returns false if the leadership has changed meanwhile.
fn is_told_by_the_leader() -> Result<bool> {
    let mut cluster = Cluster::managed(3, 3)?;
    let leader = cluster.leader()?;
    let (lost, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.ask(other);
    let (before, mark) = (leaderships::lines(&cluster.hosts)?, leaderships::mark(&cluster.hosts)?);
    let pid = Pid::from_raw(cluster.hosts[lost].pid().context("it runs")?);
    for frozen in [false, true] {
        if frozen {
            kill(pid, Signal::SIGSTOP)?;
        } else {
            cluster.lan.cut(&cluster.hosts[lost].port)?;
        }
        unreachable(&cluster, &cluster.hosts[lost])?;
        thread::sleep(Duration::from_secs(10));
        if frozen {
            kill(pid, Signal::SIGCONT)?;
        } else {
            cluster.lan.heal(&cluster.hosts[lost].port)?;
        }
        // Make sure that the leader itself reaches the manager. Otherwise, another one may have forwarded the requests.
        cluster.wait_managers(3)?;
        replicated(&cluster.hosts[other], &cluster.hosts[lost], &format!("back{frozen}"))?;
        cluster.wait_ready(3)?;
    }
    if !leaderships::since(&cluster.hosts, mark)?.began.is_empty() {
        return Ok(false);
    }
    let said = fs::read_to_string(cluster.hosts[leader].log())?;
    let of = |words: &str| said.lines().filter(|l| l.contains(words)).count();
    let (gone, back) = (of("a manager cannot be reached"), of("the manager can be reached again"));
    let lines = leaderships::lines(&cluster.hosts)? - before;
    println!("{lines} lines of three managers; the leader's: {gone} times gone, {back} times back");
    ensure!(!said.contains("openraft") && !said.contains("AppendEntries"), "the library's own words");
    ensure!(gone == 2 && back == 2, "one line each time");
    ensure!(lines < 150, "{lines} lines");
    Ok(true)
}

/// A small version of the benchmark `starved`.
#[test]
fn tasks_that_start_at_once_cost_no_leader() -> Result<()> {
    const TASKS: usize = 30;
    let mut cluster = Cluster::managed_with(3, 3, &["--max-concurrent-starts", "2"])?;
    cluster.import()?;
    let shares = Share::each(&mut cluster.hosts)?;
    cluster.wait_managers(3)?;
    cluster.wait_ready(3)?;
    // Only 4 % of a core for each daemon. This machine is fast, and small machines may need a quarter of a core for the
    // same work, although these programs are not optimised.
    for share in &shares {
        share.limit(4)?;
    }
    // Keep every core busy, but not with more processes than that, which would starve the tests that run in parallel.
    let loops = BusyLoops::start(thread::available_parallelism()?.get())?;
    let mark = leaderships::mark(&cluster.hosts)?;
    let patience = 10 * wait::LONG;
    wait::until("the service is created", patience, || {
        let create = cluster.service(&["--name", "web", "--replicas", &TASKS.to_string()]);
        create.map(drop).or_else(|e| cluster.inspect("web", "{{.ID}}").map(drop).map_err(|_| e))
    })?;
    let list = wait::until("all tasks run", patience, || {
        let (running, list) = cluster.running("web")?;
        ensure!(running.len() == TASKS, "{list}");
        Ok(list)
    })?;
    drop((loops, shares));
    let reigns = leaderships::since(&cluster.hosts, mark)?;
    println!("{reigns:?}");
    for host in &cluster.hosts {
        let log = std::fs::read_to_string(host.log())?;
        log.lines().filter(|line| line.contains(" WARN ")).for_each(|line| println!("{}: {line}", host.name));
    }
    ensure!(list.lines().count() == TASKS, "no task was replaced:\n{list}");
    ensure!(reigns.began.len() <= 1, "{reigns:?}");
    Ok(())
}
