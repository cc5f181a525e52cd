//! TCP through a virtual IP, in a swarm of this build and in one of the last release, alternately.
//!
//! `make bench-release`

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context, Result};
use cluster_tests::{
    Cluster, Host,
    bench::{
        self, cores, iperf,
        paths::{in_turn, path},
        table::{Aim, Table, Unit},
        task::Task,
        wrk,
    },
};

/// More than elsewhere, since a difference of a few per cent has to show.
const ROUNDS: usize = 21;
const AIM: Aim = Aim::Share(0.95);

fn main() -> ExitCode {
    bench::run("Beside the last release", run)
}

fn run() -> Result<()> {
    let last = include_str!("../data/releases").lines().last().and_then(|line| line.split(' ').next());
    let commit = last.context("there is no release")?;
    let releases = std::env::var_os("RN_RELEASES").context("RN_RELEASES is not set: make bench-release")?;
    let dir = tempfile::Builder::new().prefix("rn-test-").tempdir()?;
    let mut cluster = Cluster::daemons(2)?;
    for name in ["host3", "host4"] {
        let mut host = Host::new(&cluster.lan, dir.path(), name)?;
        host.release = Some(PathBuf::from(&releases).join(commit));
        host.start()?;
        cluster.hosts.push(host);
    }
    cluster.import()?;
    let [ours, our_server] = swarm(&mut cluster, 0)?;
    let [theirs, their_server] = swarm(&mut cluster, 2)?;
    let _servers = [iperf::serve(&our_server.netns)?, iperf::serve(&their_server.netns)?];

    let mut table = Table::new();
    for (v4, family) in [(true, "v4"), (false, "v6")] {
        let (our_vip, their_vip) = (ours.resolve("serves", v4)?, theirs.resolve("serves", v4)?);
        let mut row = |what: &str, unit: Unit, measure: &dyn Fn(&Path, _) -> Result<f64>| -> Result<()> {
            let paths = [
                path("this build", || measure(&ours.netns, our_vip)),
                path(commit, || measure(&theirs.netns, their_vip)),
            ];
            let [[new], [old]] = in_turn([unit], ROUNDS, paths)?;
            table.beside(&format!("VIP {family}: {what}"), &new, commit, &old, AIM);
            Ok(())
        };
        row("TCP", Unit::Bits, &|ns, vip| iperf::bits(ns, vip, iperf::PORT))?;
        for (keep, what) in [(true, "requests, kept connections"), (false, "new connections")] {
            row(what, Unit::Rate, &|ns, vip| wrk::requests(ns, SocketAddr::new(vip, 80), keep))?;
        }
    }
    table.end();
    Ok(())
}

/// Makes a swarm of the host `first` and the next one. Returns a client on the first and a server on the second.
fn swarm(cluster: &mut Cluster, first: usize) -> Result<[Task; 2]> {
    cluster.ask(first);
    let (manager, worker) = (&cluster.hosts[first], &cluster.hosts[first + 1]);
    manager.rnctl(&["swarm", "init", "--advertise-addr", &manager.v4().to_string()])?;
    cluster.join(worker, "worker")?;
    manager.rnctl(&["network", "create", "-d", "overlay", "app"])?;
    let task = |name: &str, host: &Host| {
        let place = format!("node.hostname=={}", host.name);
        cluster.service(&["--name", name, "--network", "app", "--constraint", &place])?;
        cluster.wait_running(name, 1)?;
        Task::of(cluster, host, name, "app")
    };
    let (client, server) = (task("asks", manager)?, task("serves", worker)?);
    manager.rnctl(&["wait", "--converged"])?;
    cores::pin(server.pid, cores::SERVER)?;
    Ok([client, server])
}
