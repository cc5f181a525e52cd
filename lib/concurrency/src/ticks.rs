//! Coalesces the timers of periodic checks. Waking up costs an idle process more than most checks do, so all periods count from the
//! same instant.

use std::{sync::LazyLock, time::Duration};

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep_until};

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

fn last_tick(period: Duration) -> Instant {
    let (origin, now) = (*ORIGIN, Instant::now());
    now - Duration::from_nanos(((now - origin).as_nanos() % period.as_nanos()) as u64)
}

/// Waits for `period` at most.
pub async fn next_tick(period: Duration) {
    sleep_until(last_tick(period) + period).await;
}

/// The same ticks, for a loop that also waits for other things and must not miss one. The first is due at once.
pub fn aligned_interval(period: Duration) -> Interval {
    let mut interval = interval_at(last_tick(period), period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
    interval
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_of_different_periods_coincide() {
        let period = Duration::from_micros(7);
        let (long, short) = (last_tick(period * 3), last_tick(period));
        assert_eq!((short - long).as_nanos() % period.as_nanos(), 0);
        assert!(long <= short && short <= Instant::now());
    }
}
