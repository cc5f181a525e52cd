//! How long changes are collected, and how long an answer is waited for. Pure.

use std::time::Duration;

use concurrency::ScaledPause;

use super::shard::CELLS;
use crate::Timing;

/// After a calm, an owner or a relay sends at once. What comes within such a pause shares the next message.
const OWNER_PAUSE: ScaledPause =
    ScaledPause { per_member: Duration::from_micros(500), longest: Duration::from_millis(100) };
const RELAY_PAUSE: ScaledPause =
    ScaledPause { per_member: Duration::from_millis(2), longest: Duration::from_millis(250) };

#[derive(Debug, Clone, Copy)]
pub(super) struct Pace {
    pub(super) timing: Timing,
    /// The size of the swarm.
    pub(super) nodes: usize,
}

impl Pace {
    /// The most nodes to which an owner sends one push.
    pub(super) fn fanout(self) -> usize {
        self.timing.threshold.clamp(1, usize::from(CELLS))
    }

    pub(super) fn owner_pause(self) -> Duration {
        OWNER_PAUSE.among(self.nodes)
    }

    pub(super) fn relay_pause(self) -> Duration {
        RELAY_PAUSE.among(self.nodes)
    }

    /// How long a push may wait on its way through a relay.
    pub(super) fn transit(self) -> Duration {
        self.relay_pause() * 2
    }

    /// How long it may take with all its repetitions. A pull before that would add to the load that delays it.
    pub(super) fn patience(self) -> Duration {
        self.transit() * 6
    }

    /// The pause after so many vain tries. It doubles with every second one.
    pub(super) fn backoff(self, first: Duration, misses: u32) -> Duration {
        first.saturating_mul(2_u32.saturating_pow(misses / 2)).min(self.timing.give_up / 4)
    }
}
