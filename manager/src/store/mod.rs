//! The replicated store.
//!
//! ```text
//! propose ─▶ raft log ─▶ flushed by a majority ─▶ apply (pure) ─▶ rows on disk ─▶ published state ─▶ watch, changes
//! ```
//!
//! * [`command`]: the commands, which are the only way to change the state. [`apply`](mod@apply): what they do.
//!   [`state`]: the state. [`kind`]: the list of replicated kinds, over which the rest is generic.
//! * [`Store`]: the API. Reading costs a pointer load. A write returns when a majority has synced it and this manager has
//!   applied it.

pub mod apply;
pub mod change;
pub mod command;
pub(crate) mod convert;
pub mod database;
pub(crate) mod disk;
pub mod error;
#[cfg(test)]
pub(crate) mod fixtures;
mod force_new_cluster;
pub mod format;
pub mod index;
pub mod kind;
mod leadership;
mod level;
mod lookup;
mod open;
mod propose;
pub(crate) mod publisher;
mod rocks;
pub(crate) mod seal;
pub(crate) mod snapshot;
pub mod state;
mod state_machine;
mod status;
#[cfg(test)]
mod tests;

use std::{
    net::SocketAddr,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use proto::model::{IdempotencyKey, IdempotencyRecord, Meta, Millis, NodeId, Revision};
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Receives the changes of each entry, in order.
pub type Changes = broadcast::Receiver<Arc<Vec<Change>>>;

pub use self::{
    change::{Change, Edit},
    command::{Command, Outcome, Rejected},
    database::OpenDatabase,
    error::{CommandError, OpenError, ProposeError},
    index::Owner,
    leadership::Leadership,
    seal::rewrap,
    state::State,
    status::{MemberStatus, RaftStatus},
};
use self::{
    propose::{Parcel, Pending},
    publisher::StatePublisher,
};
use crate::raft::{
    Membership, Network, PeerServer, Raft, Threads, contact::LeaderContact, election::RelayPeers,
};

/// How long a proposal waits for a majority (swarmkit: 5 s plus two election timeouts).
pub(crate) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(25);

/// Settings for opening a store.
#[derive(Debug, Clone)]
pub struct StoreConfig {
    /// `<data-root>/swarm/raft`. Created with mode 0700 if it does not exist.
    pub dir: PathBuf,
    /// This node.
    pub node_id: NodeId,
    /// The Raft id that the leader assigned to this manager when it joined. `None`: use the one stored in `dir`, or
    /// create one.
    pub raft_id: Option<u64>,
    /// The address at which other managers reach this one.
    pub addr: SocketAddr,
    /// Continue as the only manager: `--force-new-cluster`.
    pub alone: bool,
    /// Decrypts the key in `dir`, if autolock is enabled.
    pub unlock: Option<certs::UnlockKey>,
    /// Opens the database in `dir`.
    pub database: OpenDatabase,
    /// The threads that Raft runs on. `None`: the current runtime.
    pub threads: Option<Threads>,
    /// Overrides the cluster's setting.
    pub heartbeat_tick: Option<Millis>,
    /// Overrides the cluster's setting.
    pub election_tick: Option<Millis>,
}

impl StoreConfig {
    /// Settings without overrides.
    pub fn new(dir: impl Into<PathBuf>, node_id: NodeId, addr: SocketAddr) -> Self {
        Self {
            dir: dir.into(),
            node_id,
            raft_id: None,
            addr,
            alone: false,
            unlock: None,
            database: OpenDatabase::default(),
            threads: None,
            heartbeat_tick: None,
            election_tick: None,
        }
    }
}

/// The replicated store on this manager. Clones refer to the same store.
#[derive(Clone)]
pub struct Store {
    inner: Arc<Inner>,
    /// If set, proposals through this handle only succeed in this term.
    term: Option<u64>,
}

struct Inner {
    node_id: NodeId,
    raft_id: u64,
    addr: SocketAddr,
    raft: Raft,
    network: Network,
    server: PeerServer,
    published: Arc<StatePublisher>,
    proposals: mpsc::Sender<Pending>,
    leadership: watch::Receiver<Leadership>,
    contact: LeaderContact,
    /// The last term in which this manager was confirmed as the leader and had applied everything that earlier leaders
    /// committed.
    confirmed: AtomicU64,
    relay_peers: RelayPeers,
    threads: Threads,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Store {
    /// A handle for the work of one term: proposals through it fail unless this manager leads in that term when it
    /// proposes them. So decisions of one term are not carried out in another.
    pub fn of_term(&self, term: u64) -> Self {
        Self { inner: self.inner.clone(), term: Some(term) }
    }

    /// The current state. Cheap; keep it for as long as you need one consistent view.
    pub fn read(&self) -> Arc<State> {
        self.inner.published.read()
    }

    /// Proposes commands and waits until they are applied, in one entry unless they are too large for that. Returns one
    /// outcome per command, in order. Commands that need a higher cluster level are refused without being proposed.
    ///
    /// # Errors
    /// See [`ProposeError`]. After [`ProposeError::Unavailable`] the commands may still be applied.
    pub async fn propose(&self, commands: Vec<Command>) -> Result<Vec<Outcome>, ProposeError> {
        let level = self.read().level();
        let mut fitting = Vec::with_capacity(commands.len());
        let fit = |command| level::fit(level, command).map(|command| fitting.push(command));
        let checked: Vec<Outcome> = commands.into_iter().map(fit).collect();
        let mut applied = Vec::with_capacity(fitting.len());
        for parcel in Parcel::of(fitting) {
            applied.extend(self.decide(parcel).await?);
        }
        let mut applied = applied.into_iter();
        Ok(checked.into_iter().filter_map(|c| if c.is_ok() { applied.next() } else { Some(c) }).collect())
    }

    /// Waits until the outcome of all earlier proposals of this manager is known, even of those whose callers have given
    /// up. It does so by proposing an entry without commands, which is applied after them.
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub(crate) async fn barrier(&self) -> Result<(), ProposeError> {
        self.decide(Parcel::default()).await.map(drop)
    }

    async fn decide(&self, parcel: Parcel) -> Result<Vec<Outcome>, ProposeError> {
        let (reply, outcomes) = oneshot::channel();
        let stopping = || ProposeError::Fatal("the manager is stopping".into());
        let asked = async {
            self.inner
                .proposals
                .send(Pending::new(parcel, self.term, reply))
                .await
                .map_err(|_| stopping())?;
            outcomes.await.map_err(|_| stopping())?
        };
        tokio::time::timeout(PROPOSE_TIMEOUT, asked).await.unwrap_or_else(|_| Err(ProposeError::no_quorum()))
    }

    /// [`Self::propose`] for a single command.
    ///
    /// # Errors
    /// The proposal failed, or `apply` refused the command.
    pub async fn propose_one(&self, command: Command) -> Result<(), CommandError> {
        let outcomes = self.propose(vec![command]).await?;
        match outcomes.into_iter().next() {
            Some(outcome) => Ok(outcome?),
            None => Err(ProposeError::Fatal("a raft entry was applied without a result".into()).into()),
        }
    }

    /// Like [`Self::propose_one`], but does nothing if a command with the same key was applied before. Returns the
    /// `object` of the command that was applied.
    ///
    /// # Errors
    /// The proposal failed, or `apply` refused the command.
    pub(crate) async fn propose_once(
        &self,
        key: &IdempotencyKey,
        object: String,
        command: Command,
    ) -> Result<String, CommandError> {
        let record = IdempotencyRecord { id: key.clone(), meta: Meta::default(), object: object.clone() };
        self.propose_one(Command::Once(Box::new(record), Box::new(command))).await?;
        let state = self.read();
        Ok(state.idempotency_records.get(key).map_or(object, |record| record.object.clone()))
    }

    /// Notifies of each revision that changed something. Slow readers only see the latest one.
    pub fn watch(&self) -> watch::Receiver<Revision> {
        self.inner.published.watch()
    }

    /// The last revision that changed something. Raft's own entries have revisions, too.
    pub(crate) fn last_change(&self) -> Revision {
        self.inner.published.last_change()
    }

    /// All changes of all entries, in order. A reader that gets `Lagged` has to start again from [`Self::read`].
    pub fn changes(&self) -> Changes {
        self.inner.published.changes()
    }

    /// Who leads the managers.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// Whether several heartbeats are missing, so that the leader may have failed.
    pub fn leader_is_late(&self) -> bool {
        let pace = &self.inner.network.pace;
        self.inner.contact.silence() > (pace.heartbeat() * 3).max(pace.election() / 2)
    }

    /// Whether `--force-new-cluster` has created a new cluster without this manager, which must join again.
    pub fn is_superseded(&self) -> bool {
        self.inner.network.superseded.load(Ordering::Relaxed)
    }

    /// Time since the last message from a leader.
    pub fn leader_silence(&self) -> Duration {
        self.inner.contact.silence()
    }

    /// Whether this manager leads and a majority has confirmed it in this term. Its state then contains everything that
    /// earlier leaders committed.
    pub fn is_confirmed(&self) -> bool {
        let confirmed = self.inner.confirmed.load(Ordering::Relaxed);
        matches!(*self.inner.leadership.borrow(), Leadership::Leader { term } if term == confirmed)
    }

    /// Whether this manager is confirmed and the only voter. Nobody else can be elected without its vote.
    fn leads_alone(&self) -> bool {
        let metrics = self.inner.raft.server_metrics();
        let now = metrics.borrow();
        self.is_confirmed()
            && now.state.is_leader()
            && now.membership_config.voter_ids().eq([self.inner.raft_id])
    }

    /// Whether decisions can be based on this manager's state without asking the others first: it is the confirmed
    /// leader, and a majority has answered recently. If there is another leader all the same, subsequent proposals fail.
    pub(crate) fn is_undisputed(&self) -> bool {
        let vote = self.inner.raft.server_metrics().borrow().vote;
        self.is_confirmed() && self.inner.server.has_majority(&vote)
    }

    /// Managers that heard the leader in the last pre-vote. They can forward requests if this manager does not hear it.
    pub fn relay_peers(&self) -> Vec<(NodeId, SocketAddr)> {
        self.addresses(|_| self.inner.relay_peers.within(self.inner.network.pace.patience()))
    }

    /// All other voters.
    pub(crate) fn other_managers(&self) -> Vec<(NodeId, SocketAddr)> {
        let own = self.inner.network.own_id;
        self.addresses(|membership| membership.voter_ids().filter(|id| *id != own).collect())
    }

    fn addresses(&self, of: impl FnOnce(&Membership) -> Vec<u64>) -> Vec<(NodeId, SocketAddr)> {
        let metrics = self.inner.raft.server_metrics();
        let membership = metrics.borrow().membership_config.membership().clone();
        let address = |id: u64| {
            let member = membership.get_node(&id)?;
            Some((member.node_id.clone()?, self.inner.network.peer_addresses.of(id, member)?))
        };
        of(&membership).into_iter().filter_map(address).collect()
    }

    /// Where to send requests for the leader: to the leader itself, or to a manager that forwards them. `None` if there
    /// is neither, or if this manager leads.
    pub(crate) fn way_to_leader(&self) -> Option<(NodeId, SocketAddr)> {
        match self.inner.leadership.borrow().clone() {
            Leadership::Leader { .. } => None,
            Leadership::Follower { leader: Some(leader) } => Some(leader),
            Leadership::Follower { leader: None } | Leadership::None => self.relay_peers().into_iter().next(),
        }
    }

    /// Waits until a majority confirms that this manager leads, and until everything committed before the call is
    /// applied. Returns the state, for linearizable reads and for new leaders.
    ///
    /// # Errors
    /// This manager does not lead, or no majority confirms it in time.
    pub async fn read_index(&self) -> Result<Arc<State>, ProposeError> {
        use openraft::error::{CheckIsLeaderError, RaftError};
        // A single manager need not ask anybody. Skip Raft, because each request to it wakes all readers of its metrics.
        if self.leads_alone() {
            return Ok(self.read());
        }
        let mut leadership = self.leadership();
        let led = leadership.borrow().clone();
        let leads = led.is_leader();
        let lost = async { drop(leadership.wait_for(|now| !leads || !now.is_leader()).await) };
        let confirmed = async {
            tokio::select! {
                biased;
                confirmed = self.inner.raft.ensure_linearizable() => Some(confirmed),
                () = lost, if leads => None,
            }
        };
        let confirmed = tokio::time::timeout(PROPOSE_TIMEOUT, confirmed).await;
        let Ok(Some(confirmed)) = confirmed else { return Err(ProposeError::no_quorum()) };
        match confirmed {
            Ok(_) => {
                if let Leadership::Leader { term } = led {
                    self.inner.confirmed.store(term, Ordering::Relaxed);
                }
                Ok(self.read())
            }
            Err(RaftError::APIError(CheckIsLeaderError::ForwardToLeader(forward))) => {
                let leader = forward.leader_node.and_then(|m| Some((m.node_id?, m.addr?)));
                Err(ProposeError::NotLeader { leader })
            }
            Err(RaftError::APIError(CheckIsLeaderError::QuorumNotEnough(_))) => {
                Err(ProposeError::no_quorum())
            }
            Err(RaftError::Fatal(e)) => Err(ProposeError::Fatal(e.to_string())),
        }
    }

    /// This manager's node.
    pub fn node_id(&self) -> &NodeId {
        &self.inner.node_id
    }

    /// This manager's Raft id.
    pub fn raft_id(&self) -> u64 {
        self.inner.raft_id
    }

    /// Answers messages from other managers. To be served as `rn.v1.Raft`, to managers only.
    pub fn peer_server(&self) -> PeerServer {
        self.inner.server.clone()
    }

    /// Stops Raft and the tasks around it. Acknowledged writes are already on disk.
    pub async fn shutdown(&self) {
        self.inner.stop.cancel();
        if let Err(e) = self.inner.raft.shutdown().await {
            tracing::warn!(error = %e, "raft did not stop cleanly");
        }
        self.inner.tasks.close();
        self.inner.tasks.wait().await;
        self.inner.threads.shutdown().await;
    }
}
