//! Tests of the whole store: durability, and clusters of several managers.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod durability;
mod frozen;
mod level;
mod members;

use std::{
    collections::{HashMap, HashSet},
    future::Future,
    sync::Arc,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use parking_lot::Mutex;
use proto::{model::*, pb};

use super::{
    Store, StoreConfig,
    command::Command,
    database::{Database, DatabaseError, Flushed, OpenDatabase, Row, RowEdit, Rows},
    fixtures::{cluster, config, id, network, node, secret},
};
use crate::raft::{Peer, PeerCall, PeerError, PeerServer, PeerTransport};

/// Waits until `condition` holds. Panics with `what` if it never does.
pub(super) async fn eventually<F: Future<Output = bool>>(what: &str, mut condition: impl FnMut() -> F) {
    let start = Instant::now();
    while !condition().await {
        assert!(start.elapsed() < Duration::from_secs(20), "after 20 s still not: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

pub(super) fn create(n: usize) -> Command {
    Command::CreateNetwork(Box::new(network(n)))
}

/// Managers in one process. Connections between them can be cut.
#[derive(Clone, Default)]
pub(super) struct Mesh(Arc<Mutex<Links>>);

#[derive(Default)]
struct Links {
    servers: HashMap<u64, PeerServer>,
    cut: HashSet<u64>,
    /// How long messages to a manager take.
    delays: HashMap<u64, Duration>,
    /// Bytes of entries and snapshots that each manager has been sent.
    received: HashMap<u64, usize>,
    /// A manager is cut off once, when it has received so many.
    cut_after: Option<usize>,
    /// Parts of snapshots that could not be sent.
    lost_parts: usize,
}

impl Mesh {
    fn join(&self, store: &Store) {
        self.0.lock().servers.insert(store.raft_id(), store.peer_server());
    }

    fn leave(&self, raft_id: u64) {
        self.0.lock().servers.remove(&raft_id);
    }

    /// Cuts all connections of a manager.
    fn cut(&self, store: &Store) {
        self.0.lock().cut.insert(store.raft_id());
    }

    /// The bytes of entries and snapshots that a manager was sent since the last time.
    fn take_received(&self, store: &Store) -> usize {
        self.0.lock().received.remove(&store.raft_id()).unwrap_or(0)
    }

    fn heal(&self, store: &Store) {
        self.0.lock().cut.remove(&store.raft_id());
    }
}

#[async_trait]
impl PeerTransport for Mesh {
    async fn call(
        &self,
        to: &Peer,
        call: PeerCall,
        message: pb::RaftMessage,
    ) -> Result<pb::RaftMessage, PeerError> {
        let unreachable = || PeerError::Unreachable(format!("{} is cut off", to.raft_id));
        let delay = self.0.lock().delays.get(&to.raft_id).copied();
        if let Some(delay) = delay {
            tokio::time::sleep(delay).await;
        }
        let server = {
            let mut links = self.0.lock();
            if links.cut.contains(&to.raft_id) || links.cut.contains(&message.from) {
                links.lost_parts += usize::from(call == PeerCall::InstallSnapshot);
                return Err(unreachable());
            }
            if matches!(call, PeerCall::AppendEntries | PeerCall::InstallSnapshot) {
                let received = links.received.entry(to.raft_id).or_default();
                *received += message.body.len();
                let received = *received;
                if links.cut_after.take_if(|bytes| received >= *bytes).is_some() {
                    links.cut.insert(to.raft_id);
                }
            }
            links.servers.get(&to.raft_id).cloned().ok_or_else(unreachable)?
        };
        server.answer(call, message).await
    }
}

/// A flush that is delayed.
type Flush = Box<dyn FnOnce() + Send>;

/// A database whose flushes can be delayed.
#[derive(Clone, Default)]
pub(super) struct Disk(Arc<Mutex<Option<Vec<Flush>>>>);

impl Disk {
    pub(super) fn hold(&self) {
        *self.0.lock() = Some(Vec::new());
    }

    pub(super) fn go_on(&self) {
        let held = self.0.lock().take();
        held.into_iter().flatten().for_each(|flush| flush());
    }

    fn database(&self) -> OpenDatabase {
        let disk = self.clone();
        OpenDatabase::by(move |path| {
            let db = OpenDatabase::default().open(path)?;
            Ok(Arc::new(OnDisk { db, disk: disk.clone() }))
        })
    }
}

struct OnDisk {
    db: Arc<dyn Database>,
    disk: Disk,
}

impl Database for OnDisk {
    fn get(&self, family: &'static str, key: &[u8]) -> Result<Option<Vec<u8>>, DatabaseError> {
        self.db.get(family, key)
    }

    fn scan<'a>(&'a self, family: &'static str, from: &[u8]) -> Result<Rows<'a>, DatabaseError> {
        self.db.scan(family, from)
    }

    fn last(&self, family: &'static str) -> Result<Option<Row>, DatabaseError> {
        self.db.last(family)
    }

    fn write(&self, batch: Vec<RowEdit>, synced: bool) -> Result<(), DatabaseError> {
        self.db.write(batch, synced)
    }

    fn flush(&self, done: Flushed) {
        let db = self.db.clone();
        match &mut *self.disk.0.lock() {
            Some(held) => held.push(Box::new(move || db.flush(done))),
            None => db.flush(done),
        }
    }
}

/// The election timeout for tests of elections. Other tests running at the same time may use the CPUs for hundreds of
/// milliseconds.
const ELECTION: Millis = Millis(1000);
/// The election timeout for all other tests: long enough that nobody stands for election, however busy the machine is.
const NO_ELECTION: Millis = Millis(20_000);

/// A manager's directory and settings.
pub(super) struct Home {
    dir: tempfile::TempDir,
    n: usize,
    disk: Disk,
    election: Millis,
}

impl Home {
    pub(super) fn new(n: usize) -> Self {
        Self { dir: tempfile::tempdir().unwrap(), n, disk: Disk::default(), election: NO_ELECTION }
    }

    pub(super) fn config(&self) -> StoreConfig {
        let addr = std::net::SocketAddr::from(([192, 0, 2, u8::try_from(self.n).unwrap()], 2377));
        StoreConfig {
            heartbeat_tick: Some(Millis(100)),
            election_tick: Some(self.election),
            database: self.disk.database(),
            ..StoreConfig::new(self.dir.path().join("raft"), id("node", self.n), addr)
        }
    }

    pub(super) async fn open(&self, mesh: &Mesh) -> Store {
        self.open_as(mesh, None).await
    }

    async fn open_as(&self, mesh: &Mesh, raft_id: Option<u64>) -> Store {
        let store = Store::open(StoreConfig { raft_id, ..self.config() }, mesh.clone()).await.unwrap();
        mesh.join(&store);
        store
    }

    /// Starts the first manager of a cluster. The state contains `nodes` nodes, but the others are not members yet.
    pub(super) async fn initialise(&self, mesh: &Mesh, nodes: usize, spec: ClusterSpec) -> Store {
        let store = self.open(mesh).await;
        let mut commands = vec![Command::InitCluster(Box::new(Cluster { spec, ..cluster() }))];
        commands.extend((1..=nodes).map(|n| Command::CreateNode(Box::new(node(n)))));
        store.initialise(commands).await.unwrap();
        store
    }
}
