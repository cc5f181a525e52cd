//! Real daemons in a small cluster and in a large one: what a worker costs at rest, and how the cluster bears a dead node, loss, a
//! restart of all daemons and the end of its leader.
//!
//! `make bench BENCHES=nodes`; `FEW=5`, `NODES=150` and `CALM=600` (seconds) are the defaults. 0 leaves a cluster out,
//! and `FAULTS=0` the loss of packets, of the leader and of a worker. `OVERLAYS=50` gives each node of the small cluster a task on so many.
//! `WIREGUARD=1` puts the swarms into WireGuard. `RESTARTS=5` restarts all daemons so many times.

#![allow(clippy::disallowed_methods)]

use std::{
    fs,
    process::ExitCode,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    Cluster, Host,
    bench::{
        self, cores, memory,
        table::{Aim, Samples, Table, Unit},
    },
    doctor::shell,
    host::timed,
    kernel_limits, wait,
};
use nix::sys::signal::Signal;

const MANAGERS: usize = 3;
/// After the last change, until nodes are at rest.
const SETTLING: Duration = Duration::from_secs(20);
const IDLE_TIME: Duration = Duration::from_secs(60);
const LOSS: Duration = Duration::from_secs(60);
const PHASE_TIMEOUT: Duration = Duration::from_secs(600);
/// What a daemon logs when it takes another node's tasks out of its balancers.
const DEATH: &str = "node does not answer: no new connections";

fn main() -> ExitCode {
    bench::run("Nodes", run)
}

fn run() -> Result<()> {
    let most = bench::size("NODES", 150);
    let _raised = kernel_limits::make_room_for(most)?;
    let mut table = Table::new();
    for nodes in [bench::size("FEW", 5), most].into_iter().filter(|nodes| *nodes > 0) {
        let mut trial =
            Trial { cluster: Cluster::without_swarm(nodes)?, table: &mut table, packets_at_rest: 0.0 };
        trial.form()?;
        if nodes != most {
            trial.add_overlays(bench::size("OVERLAYS", 0))?;
        }
        trial.rest(Duration::from_secs(if nodes == most { bench::size("CALM", 600) as u64 } else { 0 }))?;
        trial.change()?;
        for _ in 0..bench::size("RESTARTS", 1) {
            trial.restart_all()?;
        }
        if bench::size("FAULTS", 1) > 0 {
            trial.lose_leader()?;
            trial.lose_packets()?;
            trial.lose_worker()?;
        }
    }
    table.end();
    Ok(())
}

struct Trial<'a> {
    cluster: Cluster,
    table: &'a mut Table,
    /// Of a worker, per second.
    packets_at_rest: f64,
}

fn deaths(host: &Host) -> Result<usize> {
    Ok(fs::read_to_string(host.log())?.matches(DEATH).count())
}

/// Seconds of CPU time, and packets and bytes sent.
fn spent(host: &Host) -> Result<[f64; 3]> {
    let pid = host.pid().context("a daemon")?;
    let devices = fs::read_to_string(format!("/proc/{pid}/net/dev"))?;
    let line = devices.lines().find_map(|line| line.trim().strip_prefix("eth0:")).context("eth0")?;
    let counter = |n| anyhow::Ok(line.split_whitespace().nth(n).context("a counter")?.parse::<f64>()?);
    Ok([cores::exact_cpu_time(pid)?.as_secs_f64(), counter(9)?, counter(8)?])
}

/// The packets that a host has sent, whether its daemon runs or not.
fn packets(host: &Host) -> Result<f64> {
    let devices = host.ns.enter(|| fs::read_to_string("/proc/thread-self/net/dev"))??;
    let line = devices.lines().find_map(|line| line.trim().strip_prefix("eth0:")).context("eth0")?;
    Ok(line.split_whitespace().nth(9).context("a counter")?.parse()?)
}

impl Trial<'_> {
    /// Shows how long something takes, and what the workers send for it.
    fn burst(&mut self, what: &str, act: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let look = |cluster: &Cluster| {
            let workers = cluster.hosts[MANAGERS..].iter();
            workers.map(|host| Ok((packets(host)?, Instant::now()))).collect::<Result<Vec<_>>>()
        };
        let before = look(&self.cluster)?;
        let (took, ()) = timed(|| act(self))?;
        let mut sent = Samples::new(Unit::Count);
        for ((after, ended), (before, began)) in look(&self.cluster)?.into_iter().zip(before) {
            sent.push(after - before - self.packets_at_rest * (ended - began).as_secs_f64());
        }
        self.time(&format!("{what} -> converged"), took, Aim::None);
        self.show("a worker's packets for that, beyond rest", &sent, Aim::None);
        Ok(())
    }

    fn show(&mut self, what: &str, samples: &Samples, aim: Aim) {
        self.table.figure(&format!("{} nodes: {what}", self.cluster.hosts.len()), samples, aim);
    }

    fn time(&mut self, what: &str, time: Duration, aim: Aim) {
        self.show(what, &Samples::one(Unit::Time, time.as_secs_f64()), aim);
    }

    fn converge(&self) -> Result<()> {
        let timeout = format!("{}s", PHASE_TIMEOUT.as_secs());
        self.cluster.manager().rnctl(&["wait", "--converged", "--quiet", "--timeout", &timeout]).map(drop)
    }

    /// Does something, and shows how many nodes were taken for dead and how many tasks were replaced meanwhile.
    fn unharmed(&mut self, what: &str, aim: Aim, act: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let look = |cluster: &Cluster| {
            anyhow::Ok((cluster.hosts.iter().map(deaths).sum::<Result<usize>>()?, cluster.running("web")?.0))
        };
        cluster_tests::interrupt::check()?;
        let (deaths_before, tasks_before) = look(&self.cluster)?;
        act(self)?;
        let (deaths, tasks) = look(&self.cluster)?;
        let replaced = tasks_before.iter().filter(|task| !tasks.contains(task)).count();
        self.show(
            &format!("{what}: deaths"),
            &Samples::one(Unit::Count, (deaths - deaths_before) as f64),
            aim,
        );
        self.show(
            &format!("{what}: tasks replaced"),
            &Samples::one(Unit::Count, replaced as f64),
            Aim::Below(1.0),
        );
        Ok(())
    }

    fn form(&mut self) -> Result<()> {
        let (first, mut joins) = (self.cluster.manager(), Samples::new(Unit::Time));
        let flags: &[&str] = if bench::size("WIREGUARD", 0) > 0 { &["--wireguard"] } else { &[] };
        first.rnctl(&[&["swarm", "init", "--advertise-addr", &first.v4().to_string()], flags].concat())?;
        for (n, host) in self.cluster.hosts.iter().enumerate().skip(1) {
            joins.push_time(
                timed(|| self.cluster.join(host, if n < MANAGERS { "manager" } else { "worker" }))?.0,
            );
        }
        self.show("a join", &joins, Aim::None);
        self.cluster.service(&["--name", "web", "--mode", "global", "--publish", "8080:80"])?;
        self.converge()?;
        self.cluster.wait_answers(8080)?;
        let deaths = self.cluster.hosts.iter().map(deaths).sum::<Result<usize>>()?;
        self.show("deaths so far", &Samples::one(Unit::Count, deaths as f64), Aim::Below(1.0));
        Ok(())
    }

    fn add_overlays(&mut self, count: usize) -> Result<()> {
        let mut times = Samples::new(Unit::Time);
        for name in (0..count).map(|n| format!("overlay{n}")) {
            self.cluster.manager().rnctl(&["network", "create", "-d", "overlay", &name])?;
            let create = || self.cluster.service(&["--name", &name, "--mode", "global", "--network", &name]);
            times.push_time(timed(|| create().and_then(|_| self.converge()))?.0);
        }
        if count > 0 {
            self.show("a global service on a new overlay -> converged", &times, Aim::None);
        }
        Ok(())
    }

    fn rest(&mut self, calm: Duration) -> Result<()> {
        self.unharmed(
            &format!("{} s at rest", calm.max(SETTLING + IDLE_TIME).as_secs()),
            Aim::Below(1.0),
            |trial| {
                thread::sleep(SETTLING);
                let look = || trial.cluster.hosts.iter().map(spent).collect::<Result<Vec<_>>>();
                let (before, began) = (look()?, Instant::now());
                thread::sleep(IDLE_TIME);
                let (took, after) = (began.elapsed(), look()?);
                let figures = [
                    ("CPU time", Unit::Time, 0.002),
                    ("packets", Unit::Count, 15.0),
                    ("bytes", Unit::Bytes, 5e3),
                ];
                for (n, (what, unit, aim)) in figures.into_iter().enumerate() {
                    let [mut managers, mut workers] = [unit, unit].map(Samples::new);
                    for (host, (after, before)) in after.iter().zip(&before).enumerate() {
                        let samples = if host < MANAGERS { &mut managers } else { &mut workers };
                        samples.push((after[n] - before[n]) / took.as_secs_f64());
                    }
                    trial.show(&format!("a worker at rest, per second: {what}"), &workers, Aim::Below(aim));
                    trial.show(&format!("a manager at rest, per second: {what}"), &managers, Aim::None);
                    if unit == Unit::Count {
                        trial.packets_at_rest = workers.median();
                    }
                }
                let [mut resident, mut anonymous] = [Unit::Bytes; 2].map(Samples::new);
                for host in &trial.cluster.hosts[MANAGERS..] {
                    let memory = memory::of(host.pid().context("a daemon")?)?;
                    resident.push(memory.rss as f64);
                    anonymous.push(memory.anonymous as f64);
                }
                trial.show("a worker's memory", &resident, Aim::None);
                trial.show("of that, heap and stacks", &anonymous, Aim::None);
                thread::sleep(calm.saturating_sub(SETTLING + IDLE_TIME));
                trial.cluster.wait_answers(8080)
            },
        )
    }

    /// Creates a small service. Most nodes run none of its tasks, so the median is what the news of them costs.
    fn create(&mut self, what: &str, flags: &[&str]) -> Result<()> {
        let [mut times, mut cpu_times, mut packets] = [Unit::Time, Unit::Time, Unit::Count].map(Samples::new);
        let args = [&["--name", "few", "--replicas", "3"], flags].concat();
        let look = || self.cluster.hosts.iter().map(spent).collect::<Result<Vec<_>>>();
        for _ in 0..3 {
            let before = look()?;
            times.push_time(timed(|| self.cluster.service(&args).and_then(|_| self.converge()))?.0);
            let after = look()?;
            let growth = |figure: usize| after.iter().zip(&before).map(move |(a, b)| a[figure] - b[figure]);
            growth(0).for_each(|time| cpu_times.push(time));
            packets.push(growth(1).sum());
            self.cluster.manager().rnctl(&["service", "rm", "few"])?;
            self.converge()?;
        }
        self.show(&format!("{what} created -> converged"), &times, Aim::None);
        self.show("a node's CPU time meanwhile", &cpu_times, Aim::None);
        self.show("packets of all meanwhile", &packets, Aim::None);
        Ok(())
    }

    fn change(&mut self) -> Result<()> {
        self.create("3 replicas", &[])?;
        self.create("3 replicas with a port", &["--publish", "8081:80"])?;
        self.burst("a global service with a port", |trial| {
            trial.cluster.service(&["--name", "all", "--mode", "global", "--publish", "8082:80"])?;
            trial.converge()
        })?;
        self.cluster.manager().rnctl(&["service", "rm", "all"])?;
        self.converge()?;
        self.unharmed("a rolling update", Aim::Below(1.0), |trial| {
            trial.cluster.service(&["--name", "few", "--replicas", "10", "--publish", "8081:80"])?;
            trial.converge()?;
            let update = ["service", "update", "-d", "--force", "few"];
            let (took, ()) = timed(|| trial.cluster.manager().rnctl(&update).and_then(|_| trial.converge()))?;
            trial.time("10 tasks with a port updated in turn", took, Aim::None);
            Ok(())
        })
    }

    fn lose_packets(&mut self) -> Result<()> {
        self.unharmed("a minute with 1 % loss", Aim::Below(1.0), |trial| {
            let chain = "chain loss { type filter hook forward priority 0; numgen random mod 100 0 drop; }";
            shell(trial.cluster.lan.ns(), &format!("nft 'table bridge lossy {{ {chain}; }}'"))?;
            thread::sleep(LOSS);
            shell(trial.cluster.lan.ns(), "nft delete table bridge lossy").map(drop)
        })
    }

    fn restart_all(&mut self) -> Result<()> {
        self.unharmed("all daemons restart", Aim::None, |trial| {
            trial.cluster.hosts.iter_mut().try_for_each(|host| host.stop(Signal::SIGKILL))?;
            trial.burst("all daemons restart", |trial| {
                trial.cluster.hosts.iter_mut().try_for_each(Host::launch)?;
                wait::until("the swarm has converged", PHASE_TIMEOUT, || trial.converge())
            })?;
            trial.cluster.wait_answers(8080)
        })
    }

    fn lose_leader(&mut self) -> Result<()> {
        self.unharmed("the leader is lost", Aim::None, |trial| {
            let leader = trial.cluster.leader()?;
            trial.cluster.ask((leader + 1) % MANAGERS);
            trial.cluster.hosts[leader].stop(Signal::SIGKILL)?;
            let write = || trial.cluster.manager().rnctl(&["node", "update", "--label-add", "a=b", "host1"]);
            let (took, _) = timed(|| wait::until("a write is accepted", PHASE_TIMEOUT, write))?;
            trial.time("leader killed -> next write", took, Aim::Below(2.0));
            trial.cluster.hosts[leader].start()?;
            trial.converge()
        })
    }

    fn lose_worker(&mut self) -> Result<()> {
        let (victim, others) = self.cluster.hosts.split_last().context("hosts")?;
        let mut times = Samples::new(Unit::Time);
        for _ in 0..3 {
            thread::sleep(SETTLING / 2);
            let mut unaware =
                others.iter().map(|host| Ok((host, deaths(host)?))).collect::<Result<Vec<_>>>()?;
            self.cluster.lan.cut(&victim.port)?;
            let all_know = || {
                while unaware.last().is_some_and(|(host, before)| deaths(host).is_ok_and(|now| now > *before))
                {
                    unaware.pop();
                }
                ensure!(unaware.is_empty(), "{} nodes do not", unaware.len());
                Ok(())
            };
            times.push_time(timed(|| wait::until("all know", wait::LONG, all_know))?.0);
            self.cluster.lan.heal(&victim.port)?;
        }
        self.show("a node is cut off -> dead to all others", &times, Aim::Below(3.0));
        Ok(())
    }
}
