//! Opens a store and starts the tasks around it.

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use openraft::{Config, RaftMetrics, SnapshotPolicy, error::RaftError};
use proto::model::ClusterSpec;
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::{
    Inner, Store, StoreConfig,
    command::Command,
    disk::Disk,
    error::{CommandError, OpenError, ProposeError},
    force_new_cluster,
    leadership::{self, Leadership},
    propose::{self, Pending},
    publisher::StatePublisher,
    state::State,
    state_machine::StateMachine,
};
use crate::{
    blocking,
    raft::{
        AddressLookup, LogId, Member, Network, PeerServer, PeerTransport, Raft, StoredMembership, Threads,
        compaction,
        contact::{LeaderContact, RaftHealth},
        election::{self, ElectionContext, RelayPeers},
        heartbeat::{self, Acknowledged},
        log_store::LogStore,
        membership, no_hints,
        peer::LastReplies,
        peer_addresses::PeerAddresses,
        reachability::PeerReachability,
        replication::Transfers,
        timing::RaftTiming,
    },
};

/// Maximum number of proposals in the queue.
const QUEUE: usize = 1024;

/// The least interval of openraft's own heartbeats. A commit is told at once, so they only repeat what a member has missed.
const COMMIT_INTERVAL: Duration = Duration::from_millis(600);

/// Raft's configured timing.
#[derive(Debug, Clone, Copy)]
struct Timing {
    heartbeat: Duration,
    /// The election timeout.
    election: Duration,
}

impl Timing {
    fn new(config: &StoreConfig, spec: &ClusterSpec) -> Self {
        let heartbeat = Duration::from(config.heartbeat_tick.unwrap_or(spec.ticks().heartbeat_interval()));
        let election = Duration::from(config.election_tick.unwrap_or(spec.ticks().election_timeout()));
        // With less than three heartbeats, a single late one would depose the leader.
        Self { heartbeat, election: election.max(heartbeat * 3) }
    }

    fn raft(self) -> Result<Config, OpenError> {
        let ms = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
        // Timeouts and elections are up to `RaftTiming` and `raft::election`. Openraft's own heartbeats tell the commit index to
        // members that get no new entries.
        let heartbeat = ms(self.heartbeat.max(COMMIT_INTERVAL));
        let config = Config {
            cluster_name: "rn".into(),
            heartbeat_interval: heartbeat,
            election_timeout_min: heartbeat + 1,
            election_timeout_max: heartbeat + 2,
            snapshot_max_chunk_size: 1 << 20,
            // `compaction` does both, according to the cluster's current settings.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            replication_lag_threshold: 5_000,
            enable_elect: false,
            ..Config::default()
        };
        let config = config.validate().map_err(|e| OpenError::Raft(e.to_string()))?;
        // Without its elections, openraft uses these only as a second lease, which no resignation could end.
        Ok(Config { election_timeout_min: 0, election_timeout_max: 1, ..config })
    }
}

/// What this manager's disk contains.
struct Loaded {
    disk: Arc<Disk>,
    raft_id: u64,
    state: State,
    applied: Option<LogId>,
    members: StoredMembership,
}

impl Loaded {
    async fn from_disk(config: &StoreConfig) -> Result<Self, OpenError> {
        let dir = config.dir.clone();
        let (node_id, wanted) = (config.node_id.clone(), config.raft_id);
        let (unlock, database) = (config.unlock.clone(), config.database.clone());
        let alone = config.alone.then(|| Member { node_id: Some(node_id.clone()), addr: Some(config.addr) });
        let loaded = blocking::run(move || {
            let disk = Disk::open(&dir, &database, unlock.as_ref())?;
            let raft_id = match alone {
                Some(member) => force_new_cluster::rewrite(&disk, &node_id, member)?,
                None => disk.identity(&node_id, wanted)?,
            };
            let (state, applied, members) = disk.load()?;
            Ok::<_, OpenError>(Self { disk: Arc::new(disk), raft_id, state, applied, members })
        });
        loaded.await.map_err(|e| OpenError::Access(e.to_string()))?
    }
}

impl Inner {
    /// Starts the tasks around Raft.
    fn start_tasks(&self, lead: watch::Sender<Leadership>, queue: mpsc::Receiver<Pending>) {
        let Self { raft, network, contact, published, leadership, threads, stop, tasks, .. } = self;
        let PeerServer { log, core, acknowledged, pace, .. } = &self.server;
        tasks.spawn_on(
            self.vital(leadership::run(
                raft.clone(),
                lead,
                network.peer_addresses.clone(),
                contact.clone(),
                acknowledged.clone(),
                pace.clone(),
                stop.clone(),
            )),
            threads.pulse(),
        );
        let heartbeats = heartbeat::run(
            raft.clone(),
            network.clone(),
            contact.clone(),
            core.clone(),
            acknowledged.clone(),
            stop.clone(),
        );
        tasks.spawn_on(self.vital(heartbeats), threads.pulse());
        let election = ElectionContext {
            raft: raft.clone(),
            log: log.clone(),
            network: network.clone(),
            contact: contact.clone(),
            relay_peers: self.relay_peers.clone(),
        };
        tasks.spawn_on(self.vital(election::run(election, stop.clone())), threads.pulse());
        // On the same runtime as the proposers, not on Raft's thread: under load it then runs after many of them, and
        // their commands share an entry.
        tasks.spawn(self.vital(propose::run(
            raft.clone(),
            published.clone(),
            queue,
            leadership.clone(),
            pace.clone(),
            stop.clone(),
        )));
        let compaction =
            compaction::run(raft.clone(), published.clone(), network.heard.clone(), stop.clone());
        tasks.spawn_on(self.vital(compaction), threads.core());
        let membership = membership::run(raft.clone(), published.clone(), leadership.clone(), stop.clone());
        tasks.spawn_on(self.vital(membership), threads.core());
    }

    /// Stops the store when `task` ends or panics, so that its owner notices ([`Store::stopped`]).
    fn vital<F: Future<Output = ()>>(&self, task: F) -> impl Future<Output = ()> + use<F> {
        let stops = self.stop.clone().drop_guard();
        async move {
            task.await;
            drop(stops);
        }
    }

    /// Makes a single manager lead at once, since it need not wait for others.
    async fn lead_if_alone(&self, patience: Duration) -> Result<(), OpenError> {
        let own_id = self.raft_id;
        // Ask Raft's core, since its metrics may not be published yet.
        let alone =
            self.raft.with_raft_state(move |s| s.membership_state.effective().voter_ids().eq([own_id]));
        if !alone.await.map_err(|e| OpenError::Raft(e.to_string()))? {
            return Ok(());
        }
        self.raft.trigger().elect().await.map_err(|e| OpenError::Raft(e.to_string()))?;
        // Wait until the first entry of its term is applied, which only needs its own disk. Ignore a failure: the next
        // request will report it.
        let begun = |m: &RaftMetrics<u64, Member>| {
            m.state.is_leader() && m.last_applied.is_some_and(|last| last.leader_id.term == m.current_term)
        };
        let _ = self.raft.wait(Some(patience)).metrics(begun, "it leads alone").await;
        Ok(())
    }
}

impl Store {
    /// Opens the store in `config.dir` and starts Raft. A single manager leads again at once.
    ///
    /// # Errors
    /// The directory or the database cannot be opened or read, or belongs to another node.
    pub async fn open(config: StoreConfig, peers: impl PeerTransport) -> Result<Self, OpenError> {
        Self::open_over(config, Arc::new(peers), no_hints()).await
    }

    /// Like [`Self::open`], with additional hints for the peers' addresses.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub async fn open_over(
        config: StoreConfig,
        peers: Arc<dyn PeerTransport>,
        hints: AddressLookup,
    ) -> Result<Self, OpenError> {
        let Loaded { disk, raft_id, state, applied, members } = Loaded::from_disk(&config).await?;
        let spec = state.cluster.as_ref().map(|c| c.spec.clone()).unwrap_or_default();
        let timing = Timing::new(&config, &spec);
        let pace = RaftTiming::new(timing.heartbeat, timing.election);
        let threads = config.threads.unwrap_or_else(Threads::current);
        let published = Arc::new(StatePublisher::new(state.clone()));
        let cluster = {
            let published = published.clone();
            Arc::new(move || published.read().cluster.as_ref().map(|c| c.id.clone()))
        };
        let left_behind = {
            let (published, node_id) = (published.clone(), config.node_id.clone());
            Arc::new(move |from| {
                let state = published.read();
                let member = state.nodes.get(&node_id).is_some_and(|n| n.raft_id == raft_id);
                member && !state.nodes.values().any(|n| n.raft_id == from)
            })
        };
        let (settle, settled) = watch::channel(None);
        let network = Network {
            transport: peers,
            own_id: raft_id,
            own_addr: config.addr,
            heard: LastReplies::default(),
            progress: config.progress,
            transfers: Transfers::default(),
            reach: PeerReachability::default(),
            pace: pace.clone(),
            peer_addresses: PeerAddresses::new(hints),
            settled,
            superseded: Arc::default(),
            cluster: cluster.clone(),
        };
        let (apply, applied) = watch::channel(applied);
        let log = LogStore::new(disk.clone(), raft_id, settle, applied);
        let machine = StateMachine::new(disk, published.clone(), state, apply, members);
        let settings = Arc::new(timing.raft()?);
        let raft = threads.core().spawn(Raft::new(raft_id, settings, network.clone(), log.clone(), machine));
        let raft = raft
            .await
            .map_err(|e| OpenError::Raft(e.to_string()))?
            .map_err(|e| OpenError::Raft(e.to_string()))?;

        let contact = LeaderContact::new(pace.clone());
        let server = PeerServer {
            raft: raft.clone(),
            log,
            own_id: raft_id,
            own_addr: config.addr,
            peer_addresses: network.peer_addresses.clone(),
            contact: contact.clone(),
            core: RaftHealth::default(),
            acknowledged: Acknowledged::default(),
            pace,
            cluster,
            left_behind,
        };
        network.transport.answered_by(server.clone());
        let (proposals, queue) = mpsc::channel(QUEUE);
        let (lead, leadership) = watch::channel(Leadership::None);
        let inner = Inner {
            node_id: config.node_id,
            raft_id,
            addr: config.addr,
            raft,
            network,
            server,
            published,
            proposals,
            leadership,
            contact,
            confirmed: AtomicU64::new(u64::MAX),
            relay_peers: RelayPeers::default(),
            threads,
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        };
        inner.start_tasks(lead, queue);
        inner.lead_if_alone(timing.election).await?;
        Ok(Self { inner: Arc::new(inner), term: None })
    }

    /// Makes this manager the first one of a new cluster. Its first entry contains `commands`, which create the cluster
    /// and its first node. This manager's Raft id and address are added to the latter.
    ///
    /// # Errors
    /// This manager is already part of a cluster, or a command was refused.
    pub async fn initialise(&self, mut commands: Vec<Command>) -> Result<(), CommandError> {
        let unavailable = |e: String| CommandError::from(ProposeError::Unavailable(e));
        let me = Member { node_id: Some(self.inner.node_id.clone()), addr: Some(self.inner.addr) };
        match self.inner.raft.initialize(std::collections::BTreeMap::from([(self.inner.raft_id, me)])).await {
            Ok(()) => {}
            // An earlier call initialised Raft, but the process ended before the first entry. Continue from there.
            Err(RaftError::APIError(_)) if self.read().cluster.is_none() => {}
            Err(RaftError::APIError(e)) => {
                return Err(unavailable(format!("this manager already belongs to a cluster: {e}")));
            }
            Err(RaftError::Fatal(e)) => return Err(ProposeError::Fatal(e.to_string()).into()),
        }
        let mut leadership = self.leadership();
        let leads = async { leadership.wait_for(Leadership::is_leader).await.is_ok() };
        if timeout(Duration::from_secs(5), leads).await != Ok(true) {
            return Err(unavailable("this manager did not become the leader of its new cluster".into()));
        }
        for command in &mut commands {
            if let Command::CreateNode(node) = command
                && node.id == self.inner.node_id
            {
                node.raft_id = self.inner.raft_id;
                node.raft_addr = Some(self.inner.addr);
            }
        }
        for outcome in self.propose(commands).await? {
            outcome?;
        }
        Ok(())
    }

    /// A single manager in `dir` that accepts proposals, for tests of loops and servers.
    ///
    /// # Errors
    /// As for [`Self::open`] and [`Self::initialise`].
    #[cfg(test)]
    pub(crate) async fn for_tests(dir: &std::path::Path) -> Result<Self, Box<dyn std::error::Error>> {
        let node_id = proto::model::NodeId::random();
        let addr = std::net::SocketAddr::from(([127, 0, 0, 1], 2377));
        let store = Self::open(StoreConfig::new(dir, node_id, addr), crate::raft::NoPeers).await?;
        store.initialise(Vec::new()).await?;
        Ok(store)
    }
}
