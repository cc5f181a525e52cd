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
pub(crate) mod change;
pub mod command;
pub(crate) mod convert;
pub mod database;
pub(crate) mod disk;
pub mod error;
#[cfg(test)]
pub(crate) mod fixtures;
pub(crate) mod force_new_cluster;
pub(crate) mod format;
pub(crate) mod index;
pub(crate) mod install;
pub mod kind;
mod leadership;
pub(crate) mod level;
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

use certs::transport::Progress;
use openraft::error::{ChangeMembershipError, CheckIsLeaderError, ClientWriteError, RaftError};
use proto::{
    error::ApiError,
    model::{IdempotencyKey, IdempotencyRecord, Meta, Millis, NodeId, Reachability, Revision},
};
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
    Failure, Member, Membership, Network, PeerServer, Raft, Threads,
    contact::LeaderContact,
    election::{RelayPeers, is_majority},
    membership::is_full_voter,
    resignation::Resignation,
};

/// How long a proposal waits for a majority while no entries are on their way (swarmkit: 5 s plus two election timeouts).
pub(crate) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(25);
const MEMBERSHIP_RETRY_INTERVAL: Duration = Duration::from_millis(20);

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
    /// Where the transport reports that entries or snapshots move, to or from this manager.
    pub progress: Progress,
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
            progress: Progress::default(),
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
        self.progress()
            .timeout(PROPOSE_TIMEOUT, asked)
            .await
            .unwrap_or_else(|_| Err(ProposeError::no_quorum()))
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

    /// That of entries and snapshots, to or from this manager. Whoever waits for an entry may have to wait for all earlier ones.
    pub(crate) fn progress(&self) -> &Progress {
        &self.inner.network.progress
    }

    /// Who leads the managers.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// Whether the other voters can elect a leader, if they all run.
    pub(crate) fn others_are_majority(&self) -> bool {
        let config = self.inner.raft.server_metrics().borrow().membership_config.clone();
        let others = config.voter_ids().filter(|id| *id != self.inner.raft_id).collect();
        is_majority(config.membership(), &others)
    }

    /// Whether several heartbeats are missing, so that the leader may have failed.
    pub fn leader_is_late(&self) -> bool {
        let pace = &self.inner.network.pace;
        self.inner.contact.successor().is_some()
            || self.inner.contact.silence() > (pace.heartbeat() * 3).max(pace.election() / 2)
    }

    /// Whether `--force-new-cluster` has created a new cluster without this manager, which must join again.
    pub fn is_superseded(&self) -> bool {
        self.inner.network.is_superseded()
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
        let confirmed = self.progress().timeout(PROPOSE_TIMEOUT, confirmed).await;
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

    /// Why this store has stopped, if it has: after a failed write, for example. It takes no further changes until it is
    /// opened again, which recovers what the disk has.
    pub fn failure(&self) -> Option<ProposeError> {
        let metrics = self.inner.raft.metrics();
        let has_ended = metrics.has_changed().is_err() || self.inner.stop.is_cancelled();
        let why = metrics.borrow().running_state.as_ref().err().map(ToString::to_string);
        why.or_else(|| has_ended.then(|| "one of its tasks has ended".into())).map(ProposeError::Fatal)
    }

    /// Waits until there is a [failure](Self::failure).
    pub async fn stopped(&self) {
        // These change rarely, unlike the other metrics, and their channel closes when Raft's core ends.
        let mut metrics = self.inner.raft.server_metrics();
        self.inner.stop.run_until_cancelled(async { while metrics.changed().await.is_ok() {} }).await;
    }

    /// Term of the last applied entry.
    pub fn applied_term(&self) -> u64 {
        self.inner.raft.metrics().borrow().last_applied.map_or(0, |id| id.leader_id.term)
    }

    /// Raft's current status.
    pub fn metrics(&self) -> RaftStatus {
        let leadership = self.inner.leadership.borrow().clone();
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow();
        let leader = metrics.current_leader.filter(|_| leadership != Leadership::None);
        let membership = metrics.membership_config.membership();
        let window = self.inner.network.pace.patience();
        let members = membership.nodes().map(|(id, member)| {
            let own = *id == self.inner.raft_id;
            let voter = is_full_voter(membership, *id);
            let reachability = match leadership {
                // A learner is still catching up and does not count yet.
                _ if !voter => Reachability::Unknown,
                _ if own => Reachability::Reachable,
                Leadership::Leader { .. } if self.inner.network.heard.within(*id, window) => {
                    Reachability::Reachable
                }
                Leadership::Leader { .. } => Reachability::Unreachable,
                Leadership::Follower { .. } if leader == Some(*id) => Reachability::Reachable,
                Leadership::Follower { .. } | Leadership::None => Reachability::Unknown,
            };
            let matched = metrics.replication.as_ref().and_then(|r| (*r.get(id)?)?.index.into());
            MemberStatus {
                raft_id: *id,
                node_id: member.node_id.clone(),
                addr: member.addr,
                voter,
                leader: leader == Some(*id),
                reachability,
                matched,
            }
        });
        RaftStatus {
            raft_id: self.inner.raft_id,
            term: metrics.current_term,
            last_log: metrics.last_log_index.unwrap_or(0),
            applied: metrics.last_applied.map_or(0, |id| id.index),
            snapshot: metrics.snapshot.map_or(0, |id| id.index),
            purged: metrics.purged.map_or(0, |id| id.index),
            leader,
            members: members.collect(),
            leadership,
        }
    }

    /// Whether a node is a Raft member, as far as this manager knows.
    pub fn counts_on(&self, node: &NodeId) -> bool {
        let metrics = self.inner.raft.metrics();
        let metrics = metrics.borrow();
        metrics.membership_config.membership().nodes().any(|(_, m)| m.node_id.as_ref() == Some(node))
    }

    /// Failed messages to the other managers since this one started: how many, and why.
    pub fn message_failures(&self) -> Vec<(NodeId, Failure, u64)> {
        self.inner.network.reach.counts()
    }

    /// The current election timeout.
    pub fn election_time(&self) -> Duration {
        self.inner.network.pace.election()
    }

    /// Waits until this manager is a voter, which it becomes when it has caught up. Gives up after `limit`.
    pub(crate) async fn wait_voter(&self, limit: Duration) -> bool {
        let own = self.inner.raft_id;
        let wait = self.inner.raft.wait(Some(limit));
        let votes =
            wait.metrics(|m| is_full_voter(m.membership_config.membership(), own), "this manager votes");
        votes.await.is_ok()
    }

    /// Adds a manager as a learner, which becomes a voter when it has caught up. Returns the Raft id to open its store
    /// with. A manager that joins again keeps its Raft id, and its address is replaced.
    ///
    /// # Errors
    /// This manager does not lead, there is no such node, or there is no majority.
    pub async fn add_member(&self, node_id: &NodeId, addr: SocketAddr) -> Result<u64, ApiError> {
        let state = self.read();
        let Some(node) = state.nodes.get(node_id) else {
            return Err(ApiError::not_found(format!("node {node_id} not found")));
        };
        let raft_id = if node.raft_id != 0 { node.raft_id } else { rand::random_range(1..=u64::MAX >> 1) };
        let command = Command::SetNodeRaft { id: node_id.clone(), raft_id, raft_addr: Some(addr) };
        self.propose_one(command).await?;
        let known = {
            let metrics = self.inner.raft.metrics();
            let metrics = metrics.borrow();
            metrics.membership_config.membership().get_node(&raft_id).is_some()
        };
        if !known {
            let member = Member { node_id: Some(node_id.clone()), addr: Some(addr) };
            self.change("add a manager", self.add_learner(raft_id, member)).await?;
        }
        Ok(raft_id)
    }

    /// Raft changes its members one step at a time. So this waits while another manager is being added or made a voter.
    #[expect(clippy::result_large_err, reason = "openraft prescribes it")]
    async fn add_learner(
        &self,
        raft_id: u64,
        member: Member,
    ) -> Result<(), RaftError<u64, ClientWriteError<u64, Member>>> {
        let deadline = tokio::time::Instant::now() + PROPOSE_TIMEOUT;
        loop {
            // A leader that has removed itself may change nothing more.
            if self.metrics().member(self.inner.raft_id).is_none() {
                return Err(RaftError::APIError(openraft::error::ForwardToLeader::empty().into()));
            }
            match self.inner.raft.add_learner(raft_id, member.clone(), false).await {
                Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                    ChangeMembershipError::InProgress(_),
                ))) if tokio::time::Instant::now() < deadline => {
                    tokio::time::sleep(MEMBERSHIP_RETRY_INTERVAL).await;
                }
                outcome => return outcome.map(drop),
            }
        }
    }

    /// Removes a manager, and returns when it is no longer a Raft member.
    ///
    /// # Errors
    /// This manager does not lead, the remaining managers would have no majority, or there is none now.
    pub async fn remove_member(&self, node_id: &NodeId) -> Result<(), ApiError> {
        let status = self.metrics();
        let Some(leaving) = status.members.iter().find(|m| m.node_id.as_ref() == Some(node_id)) else {
            // It was given a Raft id, but went away before it became a member.
            if self.read().nodes.get(node_id).is_some_and(|n| n.raft_id != 0) {
                let none = Command::SetNodeRaft { id: node_id.clone(), raft_id: 0, raft_addr: None };
                self.propose_one(none).await?;
            }
            return Ok(());
        };
        let stay: Vec<_> =
            status.members.iter().filter(|m| m.voter && m.raft_id != leaving.raft_id).collect();
        let reachable = stay.iter().filter(|m| m.reachability == Reachability::Reachable).count();
        if leaving.voter && (stay.is_empty() || reachable * 2 <= stay.len()) {
            return Err(ApiError::precondition(format!(
                "node {node_id} cannot be removed from the managers: of the {} others, {reachable} can be \
                 reached, and more than half must be",
                stay.len()
            ))
            .help("First promote another node to manager, or start the missing managers again."));
        }
        self.propose_one(Command::SetNodeRaft { id: node_id.clone(), raft_id: 0, raft_addr: None }).await?;
        let raft_id = leaving.raft_id;
        let mut metrics = self.inner.raft.metrics();
        let gone = async {
            metrics.wait_for(|m| m.membership_config.membership().get_node(&raft_id).is_none()).await.is_ok()
        };
        match self.progress().timeout(PROPOSE_TIMEOUT, gone).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(ApiError::timeout(format!(
                "node {node_id} has not been removed from the managers yet: too few of them have confirmed it"
            ))),
        }
    }

    async fn change<T>(
        &self,
        what: &str,
        change: impl Future<Output = Result<T, RaftError<u64, ClientWriteError<u64, Member>>>>,
    ) -> Result<T, ApiError> {
        match change.await {
            Ok(done) => Ok(done),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                let leader = forward.leader_node.and_then(|m| Some((m.node_id?, m.addr?)));
                Err(ProposeError::NotLeader { leader }.into())
            }
            Err(RaftError::APIError(e)) => Err(ApiError::unavailable(format!("cannot {what} now: {e}"))),
            Err(RaftError::Fatal(e)) => Err(ProposeError::Fatal(e.to_string()).into()),
        }
    }

    /// Stops Raft and the tasks around it; a leader hands over. Acknowledged writes are already on disk.
    pub async fn shutdown(&self) {
        let resignation = Resignation::of(&self.inner.raft.metrics().borrow(), &self.inner.network);
        self.inner.stop.cancel();
        if let Err(e) = self.inner.raft.shutdown().await {
            tracing::warn!(error = %e, "raft did not stop cleanly");
        }
        if let Some(resignation) = resignation {
            resignation.announce(&self.inner.network).await;
        }
        self.inner.tasks.close();
        self.inner.tasks.wait().await;
    }
}
