//! How long changes are collected, and how long an answer is waited for. Pure.
//!
//! All times grow with the round trip of the failure detector's probes. So under overload, less is sent.

use std::time::Duration;

use concurrency::ScaledPause;

use super::shard::CELLS;
use crate::{Timing, liveness::Limits};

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
    pub(super) round_trip: Duration,
}

impl Pace {
    /// The most nodes to which an owner sends one push.
    pub(super) fn fanout(self) -> usize {
        self.timing.threshold.clamp(1, usize::from(CELLS))
    }

    /// After a pause of this process, answers seem to have taken that long. No change may outwait a drain because of them.
    fn limited_round_trip(self) -> Duration {
        self.round_trip.min(self.timing.give_up / 3)
    }

    pub(super) fn owner_pause(self) -> Duration {
        OWNER_PAUSE.among(self.nodes).max(self.limited_round_trip() / 2)
    }

    pub(super) fn relay_pause(self) -> Duration {
        RELAY_PAUSE.among(self.nodes).max(self.limited_round_trip() * 2)
    }

    /// How long a push may wait on its way through a relay.
    fn transit(self) -> Duration {
        self.relay_pause() * 2
    }

    /// How long it may take with all its repetitions. A pull before that would add to the load that delays it. No drain waits for
    /// a pull, so this grows with the round trip without a limit.
    pub(super) fn patience(self) -> Duration {
        RELAY_PAUSE.among(self.nodes).max(self.round_trip * 2) * 12
    }

    /// The rounds whose greetings go out together. So a stranger gets no more from all nodes than it would in a small swarm.
    pub(super) fn greeting_rounds(self) -> u32 {
        Limits::from(self.timing).rounds_among(self.nodes)
    }

    pub(super) fn greeting_pause(self) -> Duration {
        let round = Limits::from(self.timing).round().max(self.round_trip * 2);
        round.saturating_mul(self.greeting_rounds())
    }

    /// Between the pulls that have no reason.
    pub(super) fn sync_pause(self) -> Duration {
        self.timing.round.max(self.round_trip * 4)
    }

    /// The time for the answer to a push, or to one that is relayed.
    pub(super) fn push_timeout(self, is_relayed: bool) -> Duration {
        let direct = self.timing.retry.0 + self.round_trip * 2;
        if is_relayed { direct + self.transit() + self.round_trip * 2 } else { direct }
    }

    pub(super) fn pull_timeout(self) -> Duration {
        self.timing.retry.1 + self.transit() + self.round_trip * 2
    }

    /// The pause after so many vain tries. It doubles with every second one, as long as a drain still gets four.
    pub(super) fn backoff(self, first: Duration, misses: u32) -> Duration {
        let longest = (self.timing.give_up / 4).max(first + self.round_trip * 16);
        first.saturating_mul(2_u32.saturating_pow(misses / 2)).min(longest)
    }
}
