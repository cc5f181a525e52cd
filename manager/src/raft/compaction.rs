//! Takes snapshots and purges the log that they cover, according to the cluster's current settings. Openraft's own policy
//! is fixed at start.

use std::{sync::Arc, time::Duration};

use proto::model::ClusterSpec;
use tokio_util::sync::CancellationToken;

use super::{Raft, peer::LastReplies, timing::LIMIT};
use crate::store::publisher::StatePublisher;

/// Minimum interval between two checks. Raft reports each entry several times.
const PAUSE: Duration = Duration::from_millis(50);
/// The most entries before the snapshot that are kept for a member that is catching up.
const KEPT_AT_MOST: u64 = 100_000;

/// The next thing to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Snapshot,
    /// Purge entries up to and including this index.
    Purge(u64),
}

/// Log indices; 0 = none.
#[derive(Debug, Clone, Copy, Default)]
struct Progress {
    applied: u64,
    snapshot: u64,
    purged: u64,
    /// The last entry of the slowest member that answers, if this manager leads.
    slowest: Option<u64>,
}

fn plan(spec: &ClusterSpec, at: Progress) -> Option<Step> {
    if at.applied.saturating_sub(at.snapshot) >= spec.snapshot_interval.max(1) {
        return Some(Step::Snapshot);
    }
    let upto = at.snapshot.saturating_sub(spec.log_entries_for_slow_followers);
    // On a thin line, a snapshot may take longer than the next is away. Without the entries since, it would have to be followed by
    // another one, for ever.
    let upto = upto.min(at.slowest.unwrap_or(u64::MAX).max(at.snapshot.saturating_sub(KEPT_AT_MOST)));
    // Purge several entries at once: a deletion per entry would cost more than the entries themselves.
    let stride = (spec.snapshot_interval / 10).max(1);
    (upto >= at.purged + stride).then_some(Step::Purge(upto))
}

/// Compacts the log until `stop`.
pub(crate) async fn run(
    raft: Raft,
    published: Arc<StatePublisher>,
    heard: LastReplies,
    stop: CancellationToken,
) {
    let mut metrics = raft.data_metrics();
    let mut last = None;
    loop {
        let at = {
            let m = metrics.borrow_and_update();
            let index = |id: Option<super::LogId>| id.map_or(0, |id| id.index);
            let answering = m.replication.iter().flatten().filter(|(id, _)| heard.within(**id, LIMIT));
            let slowest = answering.map(|(_, matched)| index(*matched)).min();
            Progress {
                applied: index(m.last_applied),
                snapshot: index(m.snapshot),
                purged: index(m.purged),
                slowest,
            }
        };
        let state = published.read();
        let spec = state.cluster.as_ref().map(|c| c.spec.clone()).unwrap_or_default();
        let step = plan(&spec, at);
        // Do not request the same step again while Raft is still busy with it.
        let asked = step.map(|s| (s, at.snapshot));
        if asked != last {
            last = asked;
            let done = match step {
                Some(Step::Snapshot) => raft.trigger().snapshot().await,
                Some(Step::Purge(upto)) => raft.trigger().purge_log(upto).await,
                None => Ok(()),
            };
            if done.is_err() {
                return;
            }
        }
        let grown = async {
            tokio::time::sleep(PAUSE).await;
            metrics.changed().await
        };
        match stop.run_until_cancelled(grown).await {
            Some(Ok(())) => {}
            Some(Err(_)) | None => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_comes_first_and_leaves_what_slow_followers_need() {
        let spec = ClusterSpec {
            snapshot_interval: 100,
            log_entries_for_slow_followers: 20,
            ..ClusterSpec::default()
        };
        let at =
            |applied, snapshot, purged| plan(&spec, Progress { applied, snapshot, purged, slowest: None });
        assert_eq!(at(99, 0, 0), None);
        assert_eq!(at(100, 0, 0), Some(Step::Snapshot));
        assert_eq!(at(101, 100, 0), Some(Step::Purge(80)));
        assert_eq!(at(101, 100, 80), None);
        assert_eq!(at(10, 10, 0), None);
    }

    #[test]
    fn entries_are_kept_for_a_member_that_catches_up_but_not_without_limit() {
        let spec = ClusterSpec { snapshot_interval: 100, ..ClusterSpec::default() };
        let at = |snapshot, slowest| {
            plan(&spec, Progress { applied: snapshot, snapshot, purged: 1000, slowest: Some(slowest) })
        };
        assert_eq!(at(5000, 0), None);
        assert_eq!(at(5000, 2000), Some(Step::Purge(2000)));
        assert_eq!(at(KEPT_AT_MOST + 3000, 2000), Some(Step::Purge(3000)));
    }
}
