//! When the reconciler looks at the kernel without being asked to. At rest it only wakes for inspections.

use std::{future::pending, sync::Arc, time::Duration};

use concurrency::aligned_interval;
use futures::FutureExt;
use kernel::{Alarm, Kernel};
use tokio::{io::unix::AsyncFd, time::Interval};

use super::state::CHECK_INTERVAL;

/// Below the time for which the kernel keeps the counts of refused connections.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(5);
/// One in so many inspections is a round.
const INSPECTIONS_PER_ROUND: u64 = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Due {
    /// Asking the kernel what has changed.
    Check,
    Inspection,
    /// A pass that reads the devices of the host and of all networks, with its number.
    Round(u64),
}

pub(super) struct Schedule {
    /// None if the kernel has none, so that it is asked in each interval.
    alarm: Option<AsyncFd<Arc<Alarm>>>,
    /// It was raised, and the check for that is still to come.
    is_raised: bool,
    checks: Interval,
    inspections: Interval,
    inspected: u64,
}

impl Schedule {
    pub fn new(kernel: &dyn Kernel) -> Self {
        Self {
            alarm: kernel.alarm().and_then(|alarm| alarm.register().ok()),
            is_raised: false,
            checks: aligned_interval(CHECK_INTERVAL),
            inspections: aligned_interval(INSPECTION_INTERVAL),
            inspected: 0,
        }
    }

    /// Waits for the next thing to do. Cancel safe.
    pub async fn next(&mut self, needs_polling: bool) -> Due {
        let check = async {
            if let Some(alarm) = self.alarm.as_ref().filter(|_| !needs_polling && !self.is_raised) {
                raised(alarm).await;
                self.is_raised = true;
                // Changes come in bursts, so the check waits for the next tick, and not for one that has passed at rest.
                self.checks.tick().now_or_never();
            }
            self.checks.tick().await;
            self.is_raised = false;
        };
        tokio::select! {
            biased;
            () = check => return Due::Check,
            _ = self.inspections.tick() => self.inspected += 1,
        }
        if self.inspected.is_multiple_of(INSPECTIONS_PER_ROUND) {
            Due::Round(self.inspected / INSPECTIONS_PER_ROUND)
        } else {
            Due::Inspection
        }
    }
}

async fn raised(alarm: &AsyncFd<Arc<Alarm>>) {
    loop {
        let Ok(mut ready) = alarm.readable().await else { return pending().await };
        if alarm.get_ref().is_raised() {
            return;
        }
        ready.clear_ready();
    }
}
