//! When a leader was last heard, and whether this manager's own Raft core still works.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::{Vote, timing::RaftTiming};

/// If Raft's core has not answered for this long, this manager neither sends nor acknowledges heartbeats any more.
/// Shorter than a change of leaders may take (5 s).
const STUCK: Duration = Duration::from_secs(3);

/// The last contact with a leader. Clones share one state.
#[derive(Debug, Clone)]
pub(crate) struct LeaderContact {
    pace: RaftTiming,
    last: Arc<Mutex<LastContact>>,
    resignation: Arc<Notify>,
}

/// Which leader was last heard, and when.
#[derive(Debug)]
struct LastContact {
    at: Instant,
    /// The leader's term and Raft id.
    by: Option<(u64, u64)>,
    /// Whom that leader has named, if it has resigned.
    successor: Option<u64>,
}

impl LeaderContact {
    /// Starts as if a leader had just been heard, so that a manager that starts gives the others time.
    pub(crate) fn new(pace: RaftTiming) -> Self {
        let last = LastContact { at: Instant::now(), by: None, successor: None };
        Self { pace, last: Arc::new(Mutex::new(last)), resignation: Arc::default() }
    }

    /// Records a message from the leader with this vote.
    pub(crate) fn heard(&self, vote: &Vote) {
        let before = self.set(vote);
        // The silence between two leaders is not a delay of the network.
        if before.by == by(vote) {
            self.pace.late(before.at.elapsed().saturating_sub(self.pace.heartbeat()));
        }
    }

    /// Records that this manager itself leads with this vote and has a majority.
    pub(crate) fn leads(&self, vote: &Vote) {
        self.set(vote);
    }

    fn set(&self, vote: &Vote) -> LastContact {
        let mut last = self.last.lock();
        // A resignation may have overtaken this message.
        let successor = last.successor.filter(|_| last.by == by(vote));
        std::mem::replace(&mut *last, LastContact { at: Instant::now(), by: by(vote), successor })
    }

    /// Records that the leader with this vote has stopped, unless another has been heard since.
    pub(crate) fn resigned(&self, vote: &Vote, successor: u64) {
        let mut last = self.last.lock();
        if last.by == by(vote) {
            (last.at, last.successor) = (Instant::now(), Some(successor));
            self.resignation.notify_one();
        }
    }

    pub(crate) async fn next_resignation(&self) {
        self.resignation.notified().await;
    }

    /// Whom the last leader has named, if it has resigned.
    pub(crate) fn successor(&self) -> Option<u64> {
        self.last.lock().successor
    }

    /// Whether the last leader may still count on this manager to vote for nobody else.
    pub(crate) fn has_lease(&self) -> bool {
        self.successor().is_none() && self.silence() <= self.pace.lease()
    }

    /// Time since the last message from a leader.
    pub(crate) fn silence(&self) -> Duration {
        self.last.lock().at.elapsed()
    }

    /// The Raft id of the last leader.
    pub(crate) fn leader(&self) -> Option<u64> {
        self.last.lock().by.map(|(_, id)| id)
    }
}

fn by(vote: &Vote) -> Option<(u64, u64)> {
    Some((vote.leader_id.term, vote.leader_id.node_id))
}

/// Whether Raft's core still answers. It is asked separately from the heartbeats: they need not wait for it while it
/// waits for the disk, but stop if it hangs, so that another leader is elected. Clones share one state.
#[derive(Debug, Clone, Default)]
pub(crate) struct RaftHealth {
    asked: Arc<Mutex<Option<Instant>>>,
    stopped: Arc<AtomicBool>,
}

impl RaftHealth {
    fn asked(&self) -> MutexGuard<'_, Option<Instant>> {
        self.asked.lock()
    }

    /// Sends a request to the core, unless there is already one without an answer. `ask` returns whether the core
    /// answered.
    pub(crate) fn ask(&self, ask: impl Future<Output = bool> + Send + 'static) {
        if self.asked().is_some() {
            return;
        }
        *self.asked() = Some(Instant::now());
        let this = self.clone();
        tokio::spawn(async move {
            if !ask.await {
                this.stopped.store(true, Ordering::Relaxed);
            }
            *this.asked() = None;
        });
    }

    /// Whether the core has stopped, or has not answered for longer than [`STUCK`].
    pub(crate) fn is_stuck(&self) -> bool {
        self.stopped.load(Ordering::Relaxed) || self.asked().is_some_and(|at| at.elapsed() > STUCK)
    }
}
