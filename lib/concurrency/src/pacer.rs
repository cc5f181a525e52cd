//! Limits the share of a CPU that a loop takes.

use std::time::Duration;

/// A shorter sleep would last this long.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

/// Lets a loop pause in proportion to the time that its last pass took. While passes are cheap, it reacts at once. When they are
/// not, the changes that come during the pause share the next pass.
#[derive(Debug, Clone, Copy)]
pub struct Pacer {
    /// With 9, the loop takes a tenth of a CPU.
    pub factor: u32,
    pub longest_pause: Duration,
}

impl Pacer {
    /// None if it would be too short for a timer.
    pub fn pause_after(self, took: Duration) -> Option<Duration> {
        let pause = took.saturating_mul(self.factor).min(self.longest_pause);
        (pause >= TIMER_RESOLUTION).then_some(pause)
    }
}

/// A pause that grows with the size of a group, so that the work of all its members together follows time, however many changes
/// there are.
#[derive(Debug, Clone, Copy)]
pub struct ScaledPause {
    pub per_member: Duration,
    pub longest: Duration,
}

impl ScaledPause {
    pub fn among(self, members: usize) -> Duration {
        self.per_member.saturating_mul(u32::try_from(members).unwrap_or(u32::MAX)).min(self.longest)
    }
}
