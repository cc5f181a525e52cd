//! How long the agent waits for managers.

use std::{
    sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use certs::transport::Progress;
use tokio::time::error::Elapsed;

/// Delay after the first failure; doubles up to the second value (swarmkit `agent/session.go`), or to
/// [`RequestTimeouts::pause`] if that is shorter.
pub(super) const BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(8));
/// Timeout of a unary call (as in swarmkit's agent).
pub(super) const CALL: Duration = Duration::from_secs(5);
/// Interval of heartbeats until a manager sets it: the default period.
const PERIOD: Duration = Duration::from_secs(5);
/// Minimum timeout of a heartbeat, however short the period.
const MIN_BEAT_CALL: Duration = Duration::from_secs(1);
/// Minimum timeout for connecting and registering.
const MIN_ENTRY: Duration = Duration::from_secs(2);
/// Timeout for calls that may wait for the leader's other work. Heartbeats find a manager that hangs.
pub(super) const PATIENT_CALL: Duration = Duration::from_secs(30);
/// How often the timeouts for heartbeats and the registration may double.
const DOUBLINGS: u32 = 3;
/// Interval between heartbeats when there is something new to report,
const EARLY_BEAT: Duration = Duration::from_millis(25);
/// or so much for each node, since a change may make all report.
const EARLY_BEAT_PER_NODE: Duration = Duration::from_millis(2);

/// The shortest interval between heartbeats in a cluster of so many nodes.
pub(super) fn early_beat(nodes: usize) -> Duration {
    EARLY_BEAT_PER_NODE.saturating_mul(u32::try_from(nodes).unwrap_or(u32::MAX)).max(EARLY_BEAT)
}

/// Timeouts for requests to managers, derived from the heartbeat period. A node is declared down after three missed
/// heartbeats, and by then must have found another manager if its own hangs.
///
/// A new session costs far more than a call. So after a timeout the next session waits longer, or overload would feed itself.
#[derive(Debug)]
pub(super) struct RequestTimeouts {
    period_ms: AtomicU64,
    doublings: AtomicU32,
    progress: Progress,
}

impl Default for RequestTimeouts {
    fn default() -> Self {
        let pace = Self {
            period_ms: AtomicU64::default(),
            doublings: AtomicU32::default(),
            progress: Progress::default(),
        };
        pace.set(PERIOD);
        pace
    }
}

impl RequestTimeouts {
    pub(super) fn set(&self, period: Duration) {
        self.period_ms.store(u64::try_from(period.as_millis()).unwrap_or(u64::MAX), Relaxed);
    }

    /// Where the session's connection has to report.
    pub(super) fn progress(&self) -> Progress {
        self.progress.clone()
    }

    /// Waits for a call. While assignments, images or logs move on the connection, the manager is there, and the call may be behind
    /// them. A new session would begin them all again.
    pub(super) async fn within<F: Future>(&self, limit: Duration, call: F) -> Result<F::Output, Elapsed> {
        self.progress.timeout(limit, call).await
    }

    /// A manager did not answer in time, or only just.
    pub(super) fn timed_out(&self) {
        self.doublings.store((self.doublings.load(Relaxed) + 1).min(DOUBLINGS), Relaxed);
    }

    /// A heartbeat or the registration was answered after this time.
    pub(super) fn answered(&self, took: Duration) {
        if took > self.beat() / 2 {
            self.timed_out();
        } else if took < self.beat() / 16 {
            self.doublings.store(self.doublings.load(Relaxed).saturating_sub(1), Relaxed);
        }
    }

    pub(super) fn period(&self) -> Duration {
        Duration::from_millis(self.period_ms.load(Relaxed))
    }

    /// Timeout for a heartbeat.
    pub(super) fn beat(&self) -> Duration {
        self.period().clamp(MIN_BEAT_CALL, CALL) * (1 << self.doublings.load(Relaxed))
    }

    /// Timeout for each step of the registration.
    pub(super) fn registration(&self) -> Duration {
        self.entry() * (1 << self.doublings.load(Relaxed))
    }

    /// Timeout for connecting. It does not grow, so that a manager that hangs is soon passed over.
    pub(super) fn entry(&self) -> Duration {
        (self.period() * 2).clamp(MIN_ENTRY, CALL)
    }

    /// Longest pause between attempts. A round over all `managers` shares two heartbeats: after a lost quorum most of them may
    /// be gone, and the node has to find the new leader before that declares it down.
    pub(super) fn pause(&self, managers: usize) -> Duration {
        let round = (self.period() * 2).min(BACKOFF.1);
        (round / u32::try_from(managers.max(1)).unwrap_or(u32::MAX)).max(BACKOFF.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn managers_get_as_long_as_the_heartbeats_allow() {
        let pace = RequestTimeouts::default();
        let limits = |pace: &RequestTimeouts| [pace.beat(), pace.entry(), pace.pause(1)].map(|d| d.as_secs());
        assert_eq!(limits(&pace), [5, 5, 8]);
        pace.set(Duration::from_secs(1));
        assert_eq!(limits(&pace), [1, 2, 2]);
        pace.set(Duration::from_secs(60));
        assert_eq!(limits(&pace), [5, 5, 8]);
    }

    #[test]
    fn pauses_of_a_round_do_not_grow_with_the_managers() {
        let pace = RequestTimeouts::default();
        assert_eq!([0, 1, 5, 1000].map(|managers| pace.pause(managers).as_millis()), [8000, 8000, 1600, 100]);
    }

    #[test]
    fn timeouts_grow_under_overload_and_shrink_with_quick_answers() {
        let pace = RequestTimeouts::default();
        let limits = || [pace.beat(), pace.registration(), pace.entry()].map(|d| d.as_secs());
        (0..5).for_each(|_| pace.timed_out());
        pace.answered(Duration::from_secs(7));
        assert_eq!(limits(), [40, 40, 5]);
        (0..3).for_each(|_| pace.answered(Duration::from_millis(1)));
        assert_eq!(limits(), [5, 5, 5]);
        pace.answered(Duration::from_secs(3));
        assert_eq!(limits(), [10, 10, 5]);
    }
}
