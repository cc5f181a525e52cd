//! The dispatcher: the leader's side of the connection to workers. It manages their sessions, sends assignments and receives
//! task statuses.
//!
//! * [`service`]: the RPCs.
//! * [`sessions`]: which nodes have a session, and when each is declared down. Pure.
//! * `registration`: starts a session, and stores the node's description.
//! * `claims`: whether a machine may run as a node. [`holder`]: which of two has its session. [`clones`]: the others. Both pure.
//! * `cohort`: the nodes that are awaited together, as after a restart of all. Pure.
//! * `overload`: whether nodes are slow rather than dead. Pure.
//! * [`session`]: the content of a session's stream.
//! * [`view`], [`assignments`]: the part of the state that one node needs, and changes to it. Pure.
//! * `wakeups`: tells the streams of those nodes that a change concerns.
//! * [`roster`]: the part of it that gossip may not contradict. [`fragments`]: cuts large messages. Pure.
//! * [`attach`]: attaches containers started by hand to networks. Pure.
//! * [`endpoints`]: the list of a network's endpoints, for workers whose gossip view misses some. Pure.
//! * [`clock`]: offsets between the nodes' clocks and the leader's. Pure.
//! * [`faults`]: problems that nodes cannot solve by themselves. [`silence`]: closed gossip ports. Pure.
//! * [`leader_pause`]: detects whether nodes are silent or the leader was not listening. Pure.
//! * [`reach`]: published ports that no node answers, and unknown callers. Pure.
//! * [`status`]: collects task statuses into few Raft entries.
//! * [`convergence`]: which nodes and services have not applied all changes. Pure.
//! * [`liveness`]: declares silent nodes down.
//!
//! Sessions exist in the leader's memory, for one term. A new leader starts without any: every node is `Unknown` until it
//! registers again.

pub mod assignments;
pub mod attach;
mod claims;
pub mod clock;
pub mod clones;
mod cohort;
pub mod convergence;
pub mod endpoints;
pub mod faults;
pub mod fragments;
pub mod holder;
pub mod leader_pause;
pub mod liveness;
mod overload;
pub mod reach;
mod registration;
pub mod roster;
pub mod service;
pub mod session;
pub mod sessions;
pub mod silence;
pub mod status;
pub mod view;
mod wakeups;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use concurrency::KeyedLocks;
use parking_lot::{Mutex, MutexGuard};
use proto::{
    error::ApiError,
    model::{ClusterSpec, Millis, NodeId, Revision, Timestamp},
};
use tokio::sync::Notify;

use self::{convergence::Unsettled, sessions::Sessions, status::Reports, wakeups::Views};
use crate::{
    store::{Store, state::State},
    term::{PerTerm, TermGuard},
};

/// A node is down after this many missed heartbeats (swarmkit `defaultGracePeriodMultiplier`).
pub const GRACE_PERIODS: u64 = 3;
/// After a change of leader, nodes have this many heartbeat periods to find the new one.
pub const GRACE_PERIODS_NEW_LEADER: u64 = 6;
/// The heartbeat period is at least so long for each node, so that the leader gets 250 a second at most.
const HEARTBEAT_PER_NODE: Millis = Millis(4);
/// Minimum interval between two messages of a stream, so that changes are sent together. Swarm waits 100 ms; our workers
/// handle any number of changes at once, so a short wait suffices.
pub const BATCH: Duration = Duration::from_millis(5);

/// The dispatcher. Cheap to clone.
#[derive(Clone)]
pub struct Dispatcher {
    store: Store,
    terms: PerTerm<Nodes>,
    /// These outlast a term's [`Nodes`]: a leader that was cut off for a moment goes on in the same Raft term, with the reports that
    /// it had proposed still in its log.
    registrations: Arc<KeyedLocks<NodeId>>,
    undecided: Arc<Mutex<BTreeSet<NodeId>>>,
}

/// What the leader knows of the nodes during one term.
pub struct Nodes {
    /// Proposes in this term only.
    store: Store,
    sessions: Mutex<Sessions>,
    /// Held from reading a node's description until its new one is stored.
    registrations: Arc<KeyedLocks<NodeId>>,
    /// Raft may still apply the last report of these nodes, so the state does not tell whether another is needed.
    undecided: Arc<Mutex<BTreeSet<NodeId>>>,
    /// Wakes the liveness loop: a deadline is earlier now, or a node's status has to be updated.
    deadlines: Notify,
    views: Views,
    /// Somebody waits for the nodes to have the newest roster.
    roster_awaited: Notify,
    reports: Reports,
}

impl Dispatcher {
    /// A dispatcher over `store`.
    pub fn new(store: Store) -> Self {
        let terms = PerTerm::new(store.leadership());
        Self { store, terms, registrations: Arc::default(), undecided: Arc::default() }
    }

    /// Starts Raft term `number`, from which nodes can register. Dropping the result ends all sessions.
    pub fn begin(&self, number: u64) -> TermGuard<Nodes> {
        let store = self.store.of_term(number);
        self.terms.begin(number, |over| Nodes {
            sessions: Mutex::new(Sessions::new(over)),
            registrations: self.registrations.clone(),
            undecided: self.undecided.clone(),
            deadlines: Notify::new(),
            views: Views::default(),
            roster_awaited: Notify::new(),
            reports: Reports::spawn(store.clone(), over.clone()),
            store,
        })
    }

    /// Nodes and services that have not reached their requested state, considering changes up to `revision`.
    ///
    /// # Errors
    /// This manager is not the leader.
    pub async fn unsettled(&self, state: &State, revision: Revision) -> Result<Vec<Unsettled>, ApiError> {
        let term = self.terms.get().await?;
        // Heartbeats need the table too, so it is not held while the services are examined.
        let progress = |node: &NodeId| term.sessions().standing_of(node);
        let unsettled = convergence::unsettled(state, Timestamp::now(), revision, progress);
        // While tasks are still changing, the roster would have to be sent again.
        if !unsettled.iter().any(|unsettled| matches!(unsettled, Unsettled::Service { .. })) {
            term.roster_awaited.notify_one();
        }
        Ok(unsettled)
    }
}

impl Nodes {
    fn sessions(&self) -> MutexGuard<'_, Sessions> {
        // The table is consistent after each method, so a panic elsewhere does not invalidate it.
        self.sessions.lock()
    }
}

/// The heartbeat period: that of the cluster's settings, unless there are too many nodes for it.
pub(crate) fn heartbeat(state: &State) -> Millis {
    let set = state.cluster.as_ref().map(|cluster| cluster.spec.dispatcher_heartbeat);
    let least = Millis(HEARTBEAT_PER_NODE.0 * state.nodes.len() as u64);
    set.unwrap_or_else(|| ClusterSpec::default().dispatcher_heartbeat).max(least)
}

/// The duration of `periods` heartbeats.
pub(crate) fn grace(state: &State, periods: u64) -> Duration {
    Duration::from_millis(heartbeat(state).0.saturating_mul(periods))
}
