//! The headline figures, in a swarm of this build and in one of the last release, alternately.
//!
//! `make bench QUICK=1`. `ROUNDS=21` shows differences of a few per cent.

use std::{net::SocketAddr, path::PathBuf, process::ExitCode, thread, time::Duration};

use anyhow::{Context, Result};
use cluster_tests::{
    Cluster, Host,
    bench::{
        self, cores, failover, iperf,
        paths::{in_turn, path},
        table::{Aim, Samples, Table, Unit},
        task::Task,
        wrk,
    },
    host::timed,
    image::IMAGE,
};
use nix::sys::signal::Signal;

const MANAGERS: usize = 3;
const NODES: usize = 5;
/// Commands that take milliseconds get so many times the rounds.
const SHORT_ROUNDS_FACTOR: usize = 8;
/// After the last change, until nodes are at rest.
const SETTLING_TIME: Duration = Duration::from_secs(10);
/// Includes one of the periodic checks of the kernel.
const IDLE_TIME: Duration = Duration::from_secs(30);
const NO_SLOWER: Aim = Aim::AtMost(1.1);
const NO_FEWER: Aim = Aim::Share(0.95);

fn main() -> ExitCode {
    bench::run("Beside the last release", run)
}

fn run() -> Result<()> {
    let last = include_str!("../data/releases").lines().last().and_then(|line| line.split(' ').next());
    let commit = last.context("there is no release")?;
    let releases = std::env::var_os("RN_RELEASES").context("RN_RELEASES is not set: make bench QUICK=1")?;
    let released = Cluster::daemons_of_release(NODES, &PathBuf::from(releases).join(commit))?;
    let swarms = [Swarm::of(Cluster::daemons(NODES)?)?, Swarm::of(released)?];
    let mut comparison = Comparison { commit, swarms, table: Table::new() };
    let rounds = bench::size("ROUNDS", 5);
    comparison.rest()?;
    comparison.containers(rounds * SHORT_ROUNDS_FACTOR)?;
    comparison.control_plane(rounds)?;
    comparison.packets(rounds)?;
    comparison.table.end();
    Ok(())
}

/// A swarm with a task on each of its two workers.
struct Swarm {
    client: Task,
    server: Task,
    cluster: Cluster,
}

impl Swarm {
    fn of(cluster: Cluster) -> Result<Self> {
        cluster.import()?;
        cluster.form(MANAGERS)?;
        cluster.manager().rnctl(&["network", "create", "-d", "overlay", "app"])?;
        let task = |name: &str, host: &Host| {
            let place = format!("node.hostname=={}", host.name);
            cluster.service(&["--name", name, "--network", "app", "--constraint", &place])?;
            cluster.wait_running(name, 1)?;
            Task::of(&cluster, host, name, "app")
        };
        let client = task("asks", &cluster.hosts[MANAGERS])?;
        let server = task("serves", &cluster.hosts[MANAGERS + 1])?;
        cores::pin(server.pid, cores::SERVER)?;
        let swarm = Self { client, server, cluster };
        swarm.converge()?;
        Ok(swarm)
    }

    fn worker(&self) -> &Host {
        &self.cluster.hosts[MANAGERS]
    }

    fn converge(&self) -> Result<()> {
        self.cluster.manager().rnctl(&["wait", "--converged"]).map(drop)
    }
}

struct Comparison {
    commit: &'static str,
    /// This build's and the release's.
    swarms: [Swarm; 2],
    table: Table,
}

fn seconds<T>(work: impl FnOnce() -> Result<T>) -> Result<f64> {
    Ok(timed(work)?.0.as_secs_f64())
}

impl Comparison {
    fn row(
        &mut self,
        what: &str,
        unit: Unit,
        rounds: usize,
        measure: impl Fn(&mut Swarm) -> Result<f64>,
    ) -> Result<()> {
        let [ours, theirs] = &mut self.swarms;
        let paths = [path("this build", || measure(ours)), path(self.commit, || measure(theirs))];
        let [[new], [old]] = in_turn([unit], rounds, paths)?;
        self.table.beside(
            what,
            &new,
            self.commit,
            &old,
            if unit == Unit::Time { NO_SLOWER } else { NO_FEWER },
        );
        Ok(())
    }

    fn rest(&mut self) -> Result<()> {
        let spent = |swarm: &Swarm| cores::exact_cpu_time(swarm.worker().pid().context("a daemon")?);
        let both = || anyhow::Ok([spent(&self.swarms[0])?, spent(&self.swarms[1])?]);
        thread::sleep(SETTLING_TIME);
        let before = both()?;
        thread::sleep(IDLE_TIME);
        let after = both()?;
        let [new, old] =
            [0, 1].map(|n| Samples::one(Unit::Time, (after[n] - before[n]).div_duration_f64(IDLE_TIME)));
        self.table.beside("a worker at rest, per second: CPU time", &new, self.commit, &old, NO_SLOWER);
        Ok(())
    }

    fn containers(&mut self, rounds: usize) -> Result<()> {
        for network in ["none", "bridge"] {
            self.row(&format!("run --rm --network {network} true"), Unit::Time, rounds, |swarm| {
                seconds(|| swarm.worker().rnctl(&["run", "--rm", "--network", network, IMAGE, "true"]))
            })?;
        }
        self.row("exec true", Unit::Time, rounds, |swarm| {
            let container = swarm.cluster.container(swarm.worker(), "asks")?;
            seconds(|| swarm.worker().exec(&container, &["true"]))
        })
    }

    fn control_plane(&mut self, rounds: usize) -> Result<()> {
        self.row("3 replicas with a port created -> converged", Unit::Time, rounds, |swarm| {
            let took = seconds(|| {
                swarm.cluster.service(&["--name", "few", "--replicas", "3", "--publish", "8080:80"])?;
                swarm.converge()
            })?;
            swarm.cluster.manager().rnctl(&["service", "rm", "few"])?;
            swarm.converge()?;
            Ok(took)
        })?;
        for (signal, how) in [(Signal::SIGTERM, "told to stop"), (Signal::SIGKILL, "killed")] {
            self.row(&format!("leader {how} -> next write"), Unit::Time, rounds, |swarm| {
                Ok(failover::outage(&mut swarm.cluster, signal)?.as_secs_f64())
            })?;
        }
        self.swarms.iter().try_for_each(Swarm::converge)
    }

    fn packets(&mut self, rounds: usize) -> Result<()> {
        let _servers =
            [iperf::serve(&self.swarms[0].server.netns)?, iperf::serve(&self.swarms[1].server.netns)?];
        for (v4, family) in [(true, "v4"), (false, "v6")] {
            let vip = |swarm: &Swarm| swarm.client.resolve("serves", v4);
            self.row(&format!("VIP {family}: TCP"), Unit::Bits, rounds, |swarm| {
                iperf::bits(&swarm.client.netns, vip(swarm)?, iperf::PORT)
            })?;
            for (keep, what) in [(true, "requests, kept connections"), (false, "new connections")] {
                self.row(&format!("VIP {family}: {what}"), Unit::Rate, rounds, |swarm| {
                    wrk::requests(&swarm.client.netns, SocketAddr::new(vip(swarm)?, 80), keep)
                })?;
            }
        }
        Ok(())
    }
}
