//! On lines of 2 Mbit/s, what is large takes its time, is sent once, and costs neither the leader nor a session.

use std::{fs, thread, time::Duration};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Host, image, lan, leaderships, wait};
use nix::sys::signal::Signal;

/// Bytes a second of each line.
const BANDWIDTH: u64 = 250_000;
/// The most bytes a second that a line carries at rest.
const AT_REST: u64 = BANDWIDTH / 10;

/// Hosts that are in no swarm. Their TCP fills any queue, as the usual one does, whatever this machine's default is.
fn hosts(n: usize) -> Result<Cluster> {
    // Docker Hub is behind a proxy that is not there.
    let cluster = Cluster::daemons_with(n, &["--https-proxy=http://127.0.0.1:1"])?;
    for host in &cluster.hosts {
        lan::run(host.ns.command("sysctl").arg("net.ipv4.tcp_congestion_control=reno"))?;
    }
    Ok(cluster)
}

/// Limits the lines of all hosts in both directions, with a queue of two seconds.
fn narrow(cluster: &Cluster, bandwidth: u64) -> Result<()> {
    for host in &cluster.hosts {
        for (ns, device) in [(&*host.ns, "eth0"), (cluster.lan.ns(), host.port.device.as_str())] {
            let line =
                format!("qdisc replace dev {device} root tbf rate {bandwidth}bps burst 4kb latency 2s");
            lan::run(ns.command("tc").args(line.split(' ')))?;
        }
    }
    Ok(())
}

/// The bytes that have reached a host.
fn received(host: &Host) -> Result<u64> {
    let link = lan::ip(&format!("-n {} -json -stats link show eth0", host.ns.name()))?;
    let link: serde_json::Value = serde_json::from_slice(&link.stdout)?;
    link[0]["stats64"]["rx"]["bytes"].as_u64().context("no counter")
}

/// Checks that `work` brings each of `hosts` no more than `bytes`, beside headers and heartbeats, until its line is idle.
fn brings_at_most(hosts: &[&Host], bytes: u64, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let counters = || hosts.iter().map(|host| received(host)).collect::<Result<Vec<_>>>();
    let before = counters()?;
    let (took, ()) = cluster_tests::host::timed(|| {
        work()?;
        wait::until("the lines are idle", wait::LONG, || {
            let before = counters()?;
            thread::sleep(Duration::from_secs(1));
            ensure!(counters()?.iter().zip(before).all(|(now, before)| now - before < AT_REST));
            Ok(())
        })
    })?;
    let most = bytes + bytes / 10 + AT_REST * took.as_secs();
    for ((host, now), before) in hosts.iter().zip(counters()?).zip(before) {
        println!("{} has received {} bytes in {took:.1?}", host.name, now - before);
        ensure!(now - before <= most, "{} has received {} bytes for {bytes}", host.name, now - before);
    }
    Ok(())
}

fn create_config(host: &Host, name: &str, bytes: usize) -> Result<()> {
    let file = host.dir().join(name);
    fs::write(&file, vec![b'c'; bytes])?;
    host.rnctl(&["config", "create", name, &file.display().to_string()]).map(drop)
}

/// Checks that no daemon has given up a manager, a session or another node since its log had that length.
fn nobody_was_given_up(hosts: &[Host], lengths: &[usize]) -> Result<()> {
    for (host, length) in hosts.iter().zip(lengths) {
        let log = fs::read_to_string(host.log())?;
        let words = ["a manager cannot be reached", "no session with the managers", "node does not answer"];
        let line = log[*length..].lines().find(|line| words.iter().any(|words| line.contains(words)));
        ensure!(line.is_none(), "{}: {line:?}", host.name);
    }
    Ok(())
}

fn log_lengths(hosts: &[Host]) -> Result<Vec<usize>> {
    hosts.iter().map(|host| Ok(fs::read_to_string(host.log())?.len())).collect()
}

#[test]
fn large_configs_are_sent_once_and_not_again_by_the_next_leader() -> Result<()> {
    let mut cluster = hosts(3)?;
    cluster.form(3)?;
    narrow(&cluster, BANDWIDTH)?;
    let leader = cluster.leader()?;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let (mark, lengths) = (leaderships::mark(&cluster.hosts)?, log_lengths(&cluster.hosts)?);
    let followers = others.map(|n| &cluster.hosts[n]);
    brings_at_most(&followers, 1_400_000, || {
        thread::scope(|users| {
            let forwarded = users.spawn(|| create_config(followers[0], "forwarded", 400_000));
            create_config(&cluster.hosts[leader], "direct", 1_000_000)?;
            forwarded.join().unwrap()
        })?;
        create_config(followers[1], "small", 10)
    })?;
    let since = leaderships::since(&cluster.hosts, mark)?;
    ensure!(since.began.is_empty(), "{since:?}");
    nobody_was_given_up(&cluster.hosts, &lengths)?;

    cluster.hosts[leader].stop(Signal::SIGKILL)?;
    let followers = others.map(|n| &cluster.hosts[n]);
    brings_at_most(&followers, 100_000, || create_config(followers[0], "later", 10))
}

/// The second host joins as a manager of the first one's swarm, which has so many megabytes.
fn joins_with(cluster: &Cluster, megabytes: u64, bandwidth: u64) -> Result<()> {
    narrow(cluster, bandwidth)?;
    let (first, second) = (&cluster.hosts[0], &cluster.hosts[1]);
    let mark = leaderships::mark(&cluster.hosts)?;
    brings_at_most(&[second], megabytes * 1_000_000 + 100_000, || {
        cluster.join(second, "manager")?;
        create_config(first, "meanwhile", 10)?;
        cluster.wait_managers(2)?;
        create_config(second, "afterwards", 10)
    })?;
    let since = leaderships::since(&cluster.hosts, mark)?;
    ensure!(since.began.is_empty(), "{since:?}");
    cluster.wait_ready(2)
}

/// Two hosts, of which the first is a swarm with so many megabytes of configs.
fn one_manager_with(megabytes: u64) -> Result<Cluster> {
    let cluster = hosts(2)?;
    let first = cluster.manager();
    first.rnctl(&["swarm", "init", "--advertise-addr", &first.advertised()])?;
    (0..2 * megabytes).try_for_each(|n| create_config(first, &format!("config{n}"), 500_000))?;
    Ok(cluster)
}

#[test]
fn a_joining_manager_gets_a_long_log_once() -> Result<()> {
    joins_with(&one_manager_with(6)?, 6, BANDWIDTH)
}

#[test]
fn a_joining_manager_gets_a_large_snapshot_once() -> Result<()> {
    let cluster = one_manager_with(1)?;
    // A restored manager has no log.
    let first = cluster.manager();
    let file = first.dir().join("backup").display().to_string();
    first.rnctl(&["swarm", "backup", &file])?;
    first.rnctl(&["swarm", "leave", "--force"])?;
    first.rnctl(&["swarm", "restore", "--advertise-addr", &first.advertised(), &file])?;
    // As if four shared the line: each part of the snapshot takes 17 s.
    joins_with(&cluster, 1, BANDWIDTH / 4)
}

#[test]
fn a_worker_keeps_its_session_while_it_gets_configs_and_an_image() -> Result<()> {
    let cluster = hosts(2)?;
    cluster.form(1)?;
    let (manager, worker) = (&cluster.hosts[0], &cluster.hosts[1]);
    manager.rnctl(&["swarm", "update", "--dispatcher-heartbeat", "2s"])?;
    let archive = manager.dir().join("base.tar");
    image::build(&archive, false)?;
    manager.rnctl(&["import", &archive.display().to_string(), "base:1"])?;
    ["one", "two", "three"].iter().try_for_each(|name| create_config(manager, name, 1_000_000))?;
    narrow(&cluster, BANDWIDTH)?;
    let lengths = log_lengths(&cluster.hosts)?;
    brings_at_most(&[worker], 3_000_000 + fs::metadata(&archive)?.len(), || {
        let line = "service create -d --name app --constraint node.role==worker --no-resolve-image \
                    --config one --config two --config three base:1 sleep 600";
        manager.rnctl(&line.split_whitespace().collect::<Vec<_>>())?;
        cluster.wait_running("app", 1)
    })?;
    nobody_was_given_up(&cluster.hosts, &lengths)
}
