//! A hollow node: a real agent and, if wanted, real gossip, with neither kernel nor containers.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use anyhow::Result;
use async_trait::async_trait;
use certs::{Identity, SharedIdentity};
use futures::stream::BoxStream;
use gossip::{
    EndpointState, Gossip, GossipConfig, Nodes, PeerView, Timing,
    wire::{Serialiser, Udp, Wire},
};
use network::assigned::Assigned;
use node::{
    managers::{Reports, TaskLogOptions, TaskLogs},
    tasks::records,
};
use parking_lot::Mutex;
use proto::{
    model::{NetworkId, NodeDescription, NodeId, TaskId, TaskState, TaskStatus, Timestamp, Workload},
    pb,
};
use rand::RngExt;
use tokio::{runtime::Handle, sync::watch, task::JoinSet};
use worker::agent::{Agent, AgentConfig, Progress, WorkerDir};

use crate::slow_thread::SlowThread;

/// The headers of Ethernet, IPv4 and UDP.
const HEADERS: u64 = 42;

/// The most endpoints whose delays are measured.
const MAX_ENDPOINTS: usize = 1 << 16;

/// What all hollow nodes count together. It has no lock: a holder that has lost the processor would stop all nodes.
#[derive(Default)]
pub struct Tally {
    /// Every hundredth datagram is lost.
    pub is_lossy: AtomicBool,
    pub datagrams: AtomicU64,
    pub bytes: AtomicU64,
    /// How often a node has taken another for dead.
    pub deaths: AtomicU64,
    pub started: AtomicU64,
    pub stopped: AtomicU64,
    ready: ReadyEndpoints,
}

struct ReadyEndpoint {
    network: NetworkId,
    task: TaskId,
    since: Instant,
}

/// In the order in which they became ready.
struct ReadyEndpoints {
    slots: Vec<OnceLock<ReadyEndpoint>>,
    taken: AtomicUsize,
}

impl Default for ReadyEndpoints {
    fn default() -> Self {
        Self { slots: (0..MAX_ENDPOINTS).map(|_| OnceLock::new()).collect(), taken: AtomicUsize::new(0) }
    }
}

impl ReadyEndpoints {
    fn push(&self, endpoint: ReadyEndpoint) {
        if let Some(slot) = self.slots.get(self.taken.fetch_add(1, Relaxed)) {
            slot.get_or_init(|| endpoint);
        }
    }

    fn from(&self, first: usize) -> impl Iterator<Item = &ReadyEndpoint> {
        self.slots.iter().skip(first).map_while(OnceLock::get)
    }
}

/// For each endpoint, the time until it was in one node's view.
pub type Delays = Arc<Mutex<Vec<Duration>>>;

struct CountedUdp(Udp, Arc<Tally>);

#[async_trait]
impl Wire for CountedUdp {
    fn local_addr(&self) -> SocketAddr {
        self.0.local_addr()
    }

    async fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<usize> {
        self.1.datagrams.fetch_add(1, Relaxed);
        self.1.bytes.fetch_add(datagram.len() as u64 + HEADERS, Relaxed);
        let is_lost = self.1.is_lossy.load(Relaxed) && rand::rng().random_ratio(1, 100);
        if is_lost { Ok(datagram.len()) } else { self.0.send_to(datagram, to).await }
    }

    async fn recv_from(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.0.recv_from(buffer).await
    }

    fn serialiser(&self) -> Box<dyn Serialiser> {
        self.0.serialiser()
    }
}

struct NoLogs;

#[async_trait]
impl TaskLogs for NoLogs {
    async fn logs(
        &self,
        _: &TaskId,
        _: TaskLogOptions,
    ) -> Result<BoxStream<'static, Result<pb::LogLine, String>>, String> {
        Err("a hollow node has no logs".into())
    }
}

/// What a node keeps across restarts.
#[derive(Clone)]
pub struct Machine {
    pub name: String,
    pub identity: Identity,
    pub dir: PathBuf,
    pub manager: SocketAddr,
    pub addr: SocketAddr,
    pub has_gossip: bool,
}

/// A running node.
pub struct Hollow {
    pub gossip: Gossip,
    pub delays: Delays,
    _tasks: JoinSet<()>,
    /// Only nodes with gossip have their own.
    threads: Vec<SlowThread>,
}

impl Hollow {
    /// Stops all at once, and waits until their ports are free.
    pub fn stop_all(nodes: Vec<Self>) {
        let threads: Vec<_> = nodes.into_iter().flat_map(|node| node.threads).map(SlowThread::stop).collect();
        threads.into_iter().for_each(|thread| _ = thread.join());
    }
}

impl Machine {
    /// As in the daemon, gossip has a thread apart from the agent, whose heartbeats must not wait for it. Nodes without gossip run on
    /// the caller's runtime.
    pub fn start(&self, tally: &Arc<Tally>) -> Result<Hollow> {
        let threads =
            if self.has_gossip { vec![SlowThread::start()?, SlowThread::start()?] } else { Vec::new() };
        let [for_agent, for_gossip] =
            [0, 1].map(|n| threads.get(n).map_or_else(Handle::current, |thread| thread.runtime.clone()));
        let _inside = for_agent.enter();
        let delays = Delays::default();
        let (gossip, tasks) = self.spawn_tasks(tally, &delays, &for_gossip)?;
        Ok(Hollow { gossip, delays, _tasks: tasks, threads })
    }

    fn spawn_tasks(
        &self,
        tally: &Arc<Tally>,
        delays: &Delays,
        for_gossip: &Handle,
    ) -> Result<(Gossip, JoinSet<()>)> {
        let description = NodeDescription {
            hostname: self.name.clone(),
            os: "linux".into(),
            arch: "x86_64".into(),
            advertise_addr: Some(self.addr.ip()),
            gossip_port: Some(self.addr.port()),
            underlay_mtu: 1500,
            engine_version: proto::model::engine_version(),
            ..NodeDescription::default()
        };
        let (node, dir) = (self.identity.node_id().clone(), WorkerDir::open(&self.dir)?);
        let (generation, identity) = (dir.next_generation()?, SharedIdentity::new(self.identity.clone()));
        let managers = worker::managers::Managers::given(vec![self.manager]);
        let agent = Agent::open(AgentConfig { dir, identity, description, managers })?;
        let (assigned, reports) = (agent.assigned(), agent.reports());
        let config = GossipConfig {
            cluster: self.identity.cluster_id().clone(),
            node: node.clone(),
            hostname: self.name.clone(),
            ingress_addrs: assigned.borrow().ingress_addrs(),
            bind: self.addr,
            advertise: self.addr,
            vtep: self.addr.ip(),
            claims: Default::default(),
            host_addrs: Vec::new(),
            seeds: Vec::new(),
            generation,
            level: agent.level(),
            timing: Timing::default(),
        };
        let gossip = if self.has_gossip {
            let _inside = for_gossip.enter();
            Gossip::start_on(Arc::new(CountedUdp(Udp::bind(self.addr)?, tally.clone())), config, agent.keys())
        } else {
            Gossip::silent()
        };
        gossip.set_roster(assigned.borrow().roster.clone());
        let (reached, progress) = watch::channel(Progress::default());
        let mut tasks = agent.start(gossip.clone(), Arc::new(NoLogs), progress);
        tasks.spawn(supervise(node, assigned, gossip.clone(), reports, reached, tally.clone()));
        if self.has_gossip {
            tasks.spawn_on(observe(gossip.clone(), tally.clone(), delays.clone()), for_gossip);
        }
        Ok((gossip, tasks))
    }
}

/// Lets each task run, or end, at once.
async fn supervise(
    node: NodeId,
    mut assigned: watch::Receiver<Arc<Assigned>>,
    gossip: Gossip,
    reports: Reports,
    reached: watch::Sender<Progress>,
    tally: Arc<Tally>,
) {
    let (mut said, mut joined) = (BTreeMap::new(), BTreeSet::new());
    loop {
        let now = assigned.borrow_and_update().clone();
        now.networks.keys().filter(|id| joined.insert((*id).clone())).for_each(|id| gossip.join(id.clone()));
        for task in now.tasks.values().filter(|task| task.desired >= TaskState::Running) {
            let state =
                if task.desired > TaskState::Running { TaskState::Shutdown } else { TaskState::Running };
            if said.insert(task.id.clone(), state) == Some(state) {
                continue;
            }
            for record in records(&Workload::of_task(task), &node, &now, &[], EndpointState::Ready) {
                if state == TaskState::Running {
                    tally.ready.push(ReadyEndpoint {
                        network: record.network.clone(),
                        task: task.id.clone(),
                        since: Instant::now(),
                    });
                    gossip.publish(record).await;
                } else {
                    gossip.withdraw(record.network, record.task).await;
                }
            }
            (if state == TaskState::Running { &tally.started } else { &tally.stopped }).fetch_add(1, Relaxed);
            reports
                .report(task.id.clone(), TaskStatus { state, at: Timestamp::now(), ..TaskStatus::default() });
        }
        if !joined.is_empty() {
            gossip.settled();
        }
        reached.send_if_modified(|at| std::mem::replace(&mut at.applied, now.fence()) != at.applied);
        drop(now);
        if assigned.changed().await.is_err() {
            return;
        }
    }
}

/// Acknowledges each view at once, and counts what it has.
async fn observe(gossip: Gossip, tally: Arc<Tally>, delays: Delays) {
    let (mut views, mut nodes) = (gossip.view(), Nodes::default());
    let (mut next, mut awaited) = (tally.ready.from(0).count(), Vec::new());
    while views.changed().await.is_ok() {
        let view: Arc<PeerView> = views.borrow_and_update().clone();
        gossip.applied(view.revision, BTreeSet::new());
        let known = awaited.len();
        awaited.extend(tally.ready.from(next));
        next += awaited.len() - known;
        let arrived =
            awaited.extract_if(.., |ready| view.endpoints.on(&ready.network).get(&ready.task).is_some());
        delays.lock().extend(arrived.map(|ready| ready.since.elapsed()));
        let deaths = persistent::changes(&nodes, &view.nodes).filter(|change| {
            change.old.is_none_or(|fact| fact.alive) && change.new.is_some_and(|fact| !fact.alive)
        });
        tally.deaths.fetch_add(deaths.count() as u64, Relaxed);
        nodes = view.nodes.clone();
    }
}
