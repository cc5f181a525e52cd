//! The cluster level and raft's timing, as operators see them.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context, Result, ensure};
use cluster_tests::{Cluster, Host, probe, wait};
use nix::sys::signal::Signal;

fn level(host: &Host) -> Result<String> {
    host.rnctl(&["info", "--format", "{{.Swarm.Rn.Level}} {{json .Warnings}}"])
}

#[test]
fn swarm_held_from_the_start_has_the_previous_level_until_it_is_raised() -> Result<()> {
    let cluster = Cluster::daemons(2)?;
    let (first, second) = (&cluster.hosts[0], &cluster.hosts[1]);
    first.rnctl(&["swarm", "init", "--hold-level", "--advertise-addr", &first.v4().to_string()])?;
    cluster.join(second, "manager")?;
    cluster.wait_ready(2)?;
    let versions = first.rnctl(&["node", "ls", "--format", "{{.EngineVersion}}"])?;
    ensure!(versions.lines().all(|version| version.ends_with("+level.7")), "{versions}");
    let held = level(first)?;
    ensure!(held.starts_with("6 ") && held.contains("level 6 is held"), "{held}");
    first.rnctl(&["address", "create", "10.77.0.80"])?;
    first.rnctl(&["swarm", "update", "--hold-level=false"])?;
    ensure!(level(first)?.contains("rises an hour after"), "{}", level(first)?);

    for _ in 0..2 {
        ensure!(second.rnctl(&["swarm", "raise-level"])? == "The swarm is at level 7.");
    }
    let risen = level(first)?;
    ensure!(risen.starts_with("7 ") && !risen.contains("level"), "{risen}");
    Ok(())
}

#[test]
fn dockers_ticks_are_seconds_and_read_back_as_sent() -> Result<()> {
    let mut cluster = Cluster::daemons_with(1, &["--metrics-addr", "127.0.0.1:9323"])?;
    let host = &mut cluster.hosts[0];
    let spec = r#"{"Raft":{"ElectionTick":10,"HeartbeatTick":1}}"#;
    let init = format!(r#"{{"ListenAddr":"0.0.0.0:2377","AdvertiseAddr":"{}","Spec":{spec}}}"#, host.v4());
    ensure!(host.http_json("POST", "/swarm/init", &init)?.status == 200);
    // Managers read the timing when they start.
    host.stop(Signal::SIGTERM)?;
    host.start()?;
    cluster.wait_ready(1)?;
    let metrics = probe::get_from(&cluster.manager().ns.path(), "127.0.0.1:9323".parse()?, "/metrics")?;
    ensure!(metrics.lines().any(|line| line == "rn_raft_election_time_milliseconds 10000"), "{metrics}");
    let info = cluster.manager().rnctl(&["info"])?;
    ensure!(info.contains("Heartbeat Tick: 1\n") && info.contains("Election Tick: 10\n"), "{info}");
    Ok(())
}

/// Restarts a manager with the programs of a release, or with this build's.
fn replace(cluster: &mut Cluster, k: usize, release: Option<&PathBuf>) -> Result<()> {
    let host = &mut cluster.hosts[k];
    host.stop(Signal::SIGTERM)?;
    host.release = release.cloned();
    host.start()?;
    cluster.wait_managers(3)?;
    cluster.wait_ready(3)
}

/// A new leader makes changes that the releases apply in different ways, with an old follower. Its state has to be the same.
fn an_old_follower_stays_in_step(commit: &str, its_version: &str, its_level: &str) -> Result<()> {
    let releases = std::env::var_os("RN_RELEASES").context("RN_RELEASES is not set: make test-upgrade")?;
    let release = PathBuf::from(releases).join(commit);
    let dir = tempfile::Builder::new().prefix("rn-test-").tempdir()?;
    let mut cluster = Cluster::daemons(0)?;
    for k in 1..=4 {
        let mut host = Host::new(&cluster.lan, dir.path(), &format!("host{k}"))?;
        host.release = Some(release.clone());
        host.start()?;
        cluster.hosts.push(host);
    }
    let latecomer = cluster.hosts.pop().context("no host")?;
    cluster.form(3)?;
    replace(&mut cluster, 0, None)?;
    replace(&mut cluster, 1, None)?;
    while cluster.leader()? == 2 {
        cluster.hosts[2].stop(Signal::SIGTERM)?;
        wait::until("a new version leads", wait::LONG, || {
            ensure!(cluster.leader()? != 2);
            Ok(())
        })?;
        replace(&mut cluster, 2, Some(&release))?;
    }

    let manager = cluster.manager();
    let said = level(manager)?;
    let cause = format!("host3 runs {its_version}");
    ensure!(said.starts_with(its_level) && said.contains(&cause), "{said}");
    manager.says(&["swarm", "raise-level"], &[&cause])?;
    manager.rnctl(&["network", "create", "-d", "overlay", "app"])?;
    cluster.service(&["--name", "web", "--network", "app", "--replicas", "0", "--publish", "8080:80"])?;
    cluster.update(&["-d", "web"])?;
    cluster.update(&["-d", "--env-add", "A=b", "web"])?;
    manager.rnctl(&["node", "update", "--label-add", "rack=1", "host2"])?;
    match cluster.service(&["--name", "job", "--mode", "replicated-job", "--replicas", "0"]) {
        Ok(_) => ensure!(its_level != "0"),
        Err(error) => ensure!(its_level == "0" && format!("{error:#}").contains("jobs need"), "{error:#}"),
    }

    replace(&mut cluster, 2, None)?;
    let leader = cluster.leader()?;
    replace(&mut cluster, leader, None)?;
    wait::until("the states are compared", Duration::from_secs(90), || {
        let log = std::fs::read_to_string(cluster.hosts[cluster.leader()?].log())?;
        ensure!(log.lines().any(|line| line.contains("compared the") && line.contains("managers=3")));
        Ok(())
    })?;
    // This entry comes after the leader's verdict.
    cluster.manager().rnctl(&["swarm", "raise-level"])?;
    let said = level(&cluster.hosts[cluster.leader()?])?;
    ensure!(said.starts_with("7 ") && !said.contains("differs"), "{said}");

    let refusal = cluster.join(&latecomer, "worker").err().context("an old node has joined")?;
    ensure!(format!("{refusal:#}").contains("too old for the swarm"), "{refusal:#}");
    if its_level != "0" {
        let host = &mut cluster.hosts[2];
        wait::until("it has the level", wait::LONG, || {
            ensure!(level(host)?.starts_with("7 "));
            Ok(())
        })?;
        host.stop(Signal::SIGTERM)?;
        host.release = Some(release);
        host.start()?;
        wait::until("it refuses the database", wait::LONG, || {
            host.says(&["node", "ls"], &["newer version"])
        })?;
        replace(&mut cluster, 2, None)?;
    }
    Ok(())
}

#[test]
#[ignore = "needs the released programs: make test-upgrade"]
fn a_follower_of_level_0_stays_in_step() -> Result<()> {
    an_old_follower_stays_in_step("526227ee", "0.1.0", "0")
}

#[test]
#[ignore = "needs the released programs: make test-upgrade"]
fn a_follower_of_level_1_stays_in_step() -> Result<()> {
    an_old_follower_stays_in_step("340869f3", "0.1.0", "1")
}

#[test]
#[ignore = "needs the released programs: make test-upgrade"]
fn a_follower_of_level_3_stays_in_step() -> Result<()> {
    an_old_follower_stays_in_step("4982374a", "0.1.0", "3")
}

#[test]
#[ignore = "needs the released programs: make test-upgrade"]
fn a_follower_of_level_6_stays_in_step() -> Result<()> {
    an_old_follower_stays_in_step("789865a9", "1.0.0", "6")
}
