//! Three real managers with many hollow nodes, all of which share this process: first with gossip, then more without.
//!
//! `make bench BENCHES=hollow`; `HOLLOW=1000` with `CHANGES=20` a second, and `AGENTS=5000` are the defaults. 0 leaves a part out.

mod node;
mod slow_thread;

use std::{
    env,
    net::SocketAddr,
    process::ExitCode,
    sync::{Arc, atomic::Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use certs::{JoinToken, join::join, transport::DialOptions};
use cluster_tests::{
    Cluster,
    bench::{
        self, cores, memory,
        table::{Aim, Samples, Table, Unit},
    },
    doctor::shell,
    host::timed,
    wait,
};
use futures::{StreamExt, TryStreamExt, stream};
use nix::sys::{
    resource::{Resource, getrlimit, setrlimit},
    signal::Signal,
};
use proto::pb;
use tokio::runtime::Runtime;
use tracing_subscriber::EnvFilter;

use crate::node::{Hollow, Machine, Tally};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const MANAGERS: usize = 3;
const TASKS_PER_NODE: usize = 30;
const TASKS_PER_SERVICE: usize = 1000;
const FIRST_PORT: u16 = 10_000;
const JOINS_AT_ONCE: usize = 8;
/// Nodes that join before the next wait until these know each other.
const JOINS_PER_WAVE: usize = 20;
const BETWEEN_STARTS: Duration = Duration::from_millis(15);
const SETTLING: Duration = Duration::from_secs(15);
const PHASE: Duration = Duration::from_secs(30);
const CHURN: Duration = Duration::from_secs(10);
const PHASE_TIMEOUT: Duration = Duration::from_secs(1200);

fn main() -> ExitCode {
    // `RUST_LOG=warn` shows why sessions end.
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(env::var("RUST_LOG").unwrap_or_default()))
        .init();
    bench::run("Hollow nodes", run)
}

fn run() -> Result<()> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
    // Each thread's heap reserves much more than it touches, and huge pages would make all of it resident.
    nix::sys::prctl::set_thp_disable(true)?;
    let mut table = Table::new();
    for (count, has_gossip) in [(bench::size("HOLLOW", 1000), true), (bench::size("AGENTS", 5000), false)] {
        if count == 0 {
            continue;
        }
        let (cluster, dir) = (managers()?, tempfile::tempdir_in("/dev/shm")?);
        // The runtime's threads stay in the namespace in which they are started.
        cluster_tests::lan::enter(&cluster.client.path(), || {
            let (runtime, tally, machines, nodes) = (Runtime::new()?, Arc::default(), Vec::new(), Vec::new());
            let mut trial = Trial { nodes, runtime, cluster, table: &mut table, tally, machines, count };
            trial.join(dir.path(), has_gossip)?;
            if has_gossip {
                trial.rest("at rest")?;
                trial.tally.is_lossy.store(true, Relaxed);
                trial.rest("with 1 % loss")?;
                trial.tally.is_lossy.store(false, Relaxed);
                trial.change(2)?;
                trial.lose_leader()?;
                let heavy = trial.change(bench::size("CHANGES", 20)).and_then(|()| trial.restart_all());
                cluster_tests::interrupt::check()?;
                if let Err(error) = heavy {
                    trial.table.note(&format!("more than this machine bears: {error:#}"));
                }
                Ok(())
            } else {
                trial.fill()?;
                trial.rest("at rest")?;
                trial.lose_leader()
            }
        })??;
    }
    table.end();
    Ok(())
}

/// Managers without tasks, to which the client's connections come from many addresses, like those of real nodes.
fn managers() -> Result<Cluster> {
    let cluster = Cluster::managed(MANAGERS, MANAGERS)?;
    for host in &cluster.hosts {
        cluster.manager().rnctl(&["node", "update", "--availability", "drain", &host.name])?;
        shell(&host.ns, &format!("ip route add 10.78.0.0/16 via {}", cluster.client_port.v4))?;
    }
    // A million pairs of ports would fill the table of connections.
    let untracked = "chain out { type filter hook output priority raw; meta l4proto udp notrack; }";
    shell(&cluster.client, &format!("nft 'table ip untracked {{ {untracked}; }}'"))?;
    let addrs: String = (0..1000).map(|n| format!("{n} : 10.78.{}.{}, ", n / 250, n % 250 + 1)).collect();
    let rule = format!("tcp dport 2377 snat to numgen inc mod 1000 map {{ {addrs} }}");
    shell(
        &cluster.client,
        &format!("nft 'table ip crowd {{ chain out {{ type nat hook postrouting priority 0; {rule}; }}; }}'"),
    )?;
    Ok(cluster)
}

struct Trial<'a> {
    nodes: Vec<Hollow>,
    runtime: Runtime,
    cluster: Cluster,
    table: &'a mut Table,
    tally: Arc<Tally>,
    machines: Vec<Machine>,
    count: usize,
}

impl Trial<'_> {
    fn show(&mut self, what: &str, unit: Unit, value: f64, aim: Aim) {
        self.table.figure(&format!("{} nodes: {what}", self.count), &Samples::one(unit, value), aim);
    }

    fn show_deaths(&mut self, when: &str, aim: Aim) {
        let deaths = self.tally.deaths.swap(0, Relaxed);
        self.show(&format!("{when}: deaths"), Unit::Count, deaths as f64, aim);
    }

    /// Of each node, since the last call.
    fn take_datagrams(&self) -> f64 {
        self.tally.datagrams.swap(0, Relaxed) as f64 / self.count as f64
    }

    fn rnctl(&self, line: &str) -> Result<String> {
        self.cluster.manager().rnctl(&line.split(' ').collect::<Vec<_>>())
    }

    /// Waits for something that is costly to ask for.
    fn until(&self, what: &str, mut is_so: impl FnMut() -> Result<bool>) -> Result<()> {
        let began = Instant::now();
        while let (took, false) = timed(|| Ok(is_so().unwrap_or(false)))? {
            ensure!(began.elapsed() < PHASE_TIMEOUT, "not so after {PHASE_TIMEOUT:?}: {what}");
            cluster_tests::interrupt::check()?;
            thread::sleep(Duration::from_millis(500).max(took * 3));
        }
        Ok(())
    }

    fn wait_ready(&self) -> Result<()> {
        let ready = || Ok(self.rnctl("node ls --format {{.Status}}")?.matches("Ready").count());
        self.until("all are ready", || ready().map(|ready: usize| ready == self.count + MANAGERS))
    }

    fn wait_met(&self) -> Result<()> {
        let knows_all = |node: &Hollow| {
            let view = node.gossip.view().borrow().clone();
            view.nodes.values().filter(|fact| fact.alive && fact.settled).count()
                == self.nodes.len() + MANAGERS
        };
        self.until("all know each other", || Ok(self.nodes.iter().all(knows_all)))
    }

    /// The CPU time of the leader, and of all hollow nodes.
    fn cpu_times(&self, leader: i32) -> Result<[Duration; 2]> {
        Ok([cores::cpu_time(leader)?, cores::cpu_time(i32::try_from(std::process::id())?)?])
    }

    fn leader(&self) -> Result<i32> {
        self.cluster.hosts[self.cluster.leader()?].pid().context("the leader runs")
    }

    fn join(&mut self, dir: &std::path::Path, has_gossip: bool) -> Result<()> {
        let token: JoinToken = self.rnctl("swarm join-token -q worker")?.parse()?;
        let (ip, began) = (self.cluster.client_port.addr(true), Instant::now());
        let managers: Vec<_> =
            self.cluster.hosts.iter().map(|host| SocketAddr::new(host.v4(), 2377)).collect();
        let machine = async |n: usize| {
            let (name, manager) = (format!("hollow{n}"), managers[n % MANAGERS]);
            let joined =
                join(manager, &token, pb::Availability::Active, &name, DialOptions::default()).await?;
            let addr = SocketAddr::new(ip, FIRST_PORT + u16::try_from(n)?);
            anyhow::Ok(Machine {
                dir: dir.join(&name),
                name,
                identity: joined.identity,
                manager,
                addr,
                has_gossip,
            })
        };
        // Each wave costs every node a pass over all members, and here all of them share one process.
        let per_wave = if has_gossip { JOINS_PER_WAVE } else { self.count };
        for first in (0..self.count).step_by(per_wave) {
            let wave = stream::iter(first..self.count.min(first + per_wave)).map(&machine);
            self.machines
                .extend(self.runtime.block_on(wave.buffered(JOINS_AT_ONCE).try_collect::<Vec<_>>())?);
            self.start(has_gossip, if has_gossip { Duration::ZERO } else { BETWEEN_STARTS })?;
        }
        self.wait_ready()?;
        self.show("all have joined", Unit::Time, began.elapsed().as_secs_f64(), Aim::None);
        self.show_deaths("meanwhile", Aim::None);
        Ok(())
    }

    /// Starts the machines that do not run.
    fn start(&mut self, has_gossip: bool, pause: Duration) -> Result<()> {
        let _runtime = self.runtime.enter();
        for machine in &self.machines[self.nodes.len()..] {
            self.nodes.push(machine.start(&self.tally)?);
            thread::sleep(pause);
        }
        if has_gossip { self.wait_met() } else { Ok(()) }
    }

    fn rest(&mut self, when: &str) -> Result<()> {
        let leader = self.leader()?;
        thread::sleep(SETTLING);
        let before = self.cpu_times(leader)?;
        _ = [&self.tally.datagrams, &self.tally.bytes].map(|counter| counter.swap(0, Relaxed));
        thread::sleep(PHASE);
        let each = PHASE.as_secs_f64() * self.count as f64;
        let [datagrams, bytes] =
            [&self.tally.datagrams, &self.tally.bytes].map(|counter| counter.load(Relaxed) as f64 / each);
        self.show_load(when, leader, before, PHASE, Aim::Below(0.2))?;
        if datagrams > 0.0 {
            self.show(
                &format!("{when}: a node's datagrams per second"),
                Unit::Count,
                datagrams,
                Aim::Below(15.0),
            );
            self.show(&format!("{when}: their bytes"), Unit::Bytes, bytes, Aim::Below(5e3));
            self.show_deaths(when, Aim::Below(1.0));
        }
        self.show(
            &format!("{when}: the leader's memory"),
            Unit::Bytes,
            memory::of(leader)?.rss as f64,
            Aim::Below(4e9),
        );
        Ok(())
    }

    fn show_load(
        &mut self,
        when: &str,
        leader: i32,
        before: [Duration; 2],
        took: Duration,
        aim: Aim,
    ) -> Result<()> {
        let after = self.cpu_times(leader)?;
        for (n, (whose, aim)) in [("the leader", aim), ("all nodes", Aim::None)].into_iter().enumerate() {
            let share = (after[n] - before[n]).div_duration_f64(took);
            self.show(&format!("{when}: CPU time per second of {whose}"), Unit::Time, share, aim);
        }
        Ok(())
    }

    /// Starts tasks in the routing mesh, of which every node has to hear.
    fn change(&mut self, per_second: usize) -> Result<()> {
        let name = format!("web{per_second}");
        self.rnctl(&format!(
            "service create -d --no-resolve-image --name {name} --replicas 0 --publish 80 image"
        ))?;
        self.nodes.iter().for_each(|node| node.delays.lock().clear());
        let leader = self.leader()?;
        thread::sleep(SETTLING / 3);
        let (before, began, tasks) =
            (self.cpu_times(leader)?, Instant::now(), per_second * CHURN.as_secs() as usize);
        self.tally.datagrams.store(0, Relaxed);
        let mut replicas = 0;
        while replicas < tasks {
            thread::sleep(Duration::from_millis(100));
            let due = tasks.min((began.elapsed().as_secs_f64() * per_second as f64) as usize);
            if std::mem::replace(&mut replicas, due) != due {
                self.rnctl(&format!("service scale -d {name}={replicas}"))?;
            }
        }
        self.until("all know all tasks", || {
            Ok(self.nodes.iter().all(|node| node.delays.lock().len() >= tasks))
        })?;
        let when = format!("{per_second} changes a second");
        let mut delays = Vec::from_iter(self.nodes.iter().flat_map(|node| node.delays.lock().clone()));
        delays.sort();
        self.show_load(&when, leader, before, began.elapsed(), Aim::None)?;
        let datagrams = self.take_datagrams() / began.elapsed().as_secs_f64();
        self.show(
            &format!("{when}: a node's datagrams per second"),
            Unit::Count,
            datagrams,
            Aim::Below(20.0),
        );
        for (share, aim) in [(50, Aim::None), (99, Aim::Below(1.0))] {
            let delay = delays.get(delays.len() * share / 100).context("no delays")?.as_secs_f64();
            self.show(&format!("{when}: ready -> in a view, p{share}"), Unit::Time, delay, aim);
        }
        self.show_deaths(&when, Aim::Below(1.0));
        Ok(())
    }

    fn fill(&mut self) -> Result<()> {
        let (services, leader) = ((self.count * TASKS_PER_NODE).div_ceil(TASKS_PER_SERVICE), self.leader()?);
        let (before, began, tasks) = (self.cpu_times(leader)?, Instant::now(), services * TASKS_PER_SERVICE);
        for n in 0..services {
            self.rnctl(&format!(
                "service create -d --no-resolve-image --name s{n} --replicas {TASKS_PER_SERVICE} image"
            ))?;
        }
        self.until("all tasks are on their nodes", || Ok(self.tally.started.load(Relaxed) >= tasks as u64))?;
        self.show(
            &format!("{tasks} tasks reach their nodes"),
            Unit::Rate,
            tasks as f64 / began.elapsed().as_secs_f64(),
            Aim::None,
        );
        self.show_load("meanwhile", leader, before, began.elapsed(), Aim::None)?;
        let is_complete =
            |line: &str| line.split_once('/').is_some_and(|(running, wanted)| running == wanted);
        self.until("all run", || {
            Ok(self.rnctl("service ls --format {{.Replicas}}")?.lines().all(is_complete))
        })?;
        self.show(
            "and are known to run",
            Unit::Rate,
            tasks as f64 / began.elapsed().as_secs_f64(),
            Aim::None,
        );
        Ok(())
    }

    fn show_replaced(&mut self, when: &str) {
        let stopped = self.tally.stopped.swap(0, Relaxed);
        self.show(&format!("{when}: tasks replaced"), Unit::Count, stopped as f64, Aim::Below(1.0));
    }

    fn lose_leader(&mut self) -> Result<()> {
        self.show_replaced("so far");
        let leader = self.cluster.leader()?;
        self.cluster.ask((leader + 1) % MANAGERS);
        self.cluster.hosts[leader].stop(Signal::SIGKILL)?;
        let write = || self.rnctl("node update --label-add a=b host1");
        let (began, (took, _)) =
            (Instant::now(), timed(|| wait::until("a write is accepted", PHASE_TIMEOUT, write))?);
        self.show("leader killed -> next write", Unit::Time, took.as_secs_f64(), Aim::Below(2.0));
        self.cluster.hosts[leader].start()?;
        thread::sleep(SETTLING / 3);
        self.wait_ready()?;
        self.show("leader killed -> all are ready", Unit::Time, began.elapsed().as_secs_f64(), Aim::None);
        thread::sleep(SETTLING);
        self.show_replaced("leader killed");
        self.tally.deaths.store(0, Relaxed);
        Ok(())
    }

    fn restart_all(&mut self) -> Result<()> {
        Hollow::stop_all(std::mem::take(&mut self.nodes));
        self.take_datagrams();
        let (took, ()) = timed(|| self.start(true, Duration::ZERO).and_then(|()| self.wait_ready()))?;
        self.show("all restart at once -> all know each other", Unit::Time, took.as_secs_f64(), Aim::None);
        self.show_deaths("all restart", Aim::None);
        self.show("all restart: a node's datagrams", Unit::Count, self.take_datagrams(), Aim::Below(1000.0));
        self.show_replaced("all restart");
        self.rest("after the restart")
    }
}
