//! Notices when the reconciler has to undo others' changes again and again. Pure.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

/// So many repairs are no accident,
const TIMES: usize = 3;
/// if none follows the previous one later than this. A configuration manager may run once an hour.
const LONGEST_GAP: Duration = Duration::from_secs(4000);
/// Repairs closer than this have one cause, such as a firewall that reloads in several steps.
const SHORTEST_GAP: Duration = Duration::from_secs(3);

/// The last repairs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecentRepairs(VecDeque<(Instant, String)>);

impl RecentRepairs {
    pub(super) fn note(&mut self, now: Instant, step: String) {
        if self.0.back().is_some_and(|(last, _)| now.duration_since(*last) < SHORTEST_GAP) {
            return;
        }
        tracing::info!("repaired what another program has changed: {step}");
        if self.0.len() == TIMES {
            self.0.pop_front();
        }
        self.0.push_back((now, step));
    }

    /// The first step of each with its age, if they recur. That ends when two more would have been due.
    pub fn recurring(&self, now: Instant) -> Vec<(Duration, String)> {
        let all: Vec<_> = self.0.iter().map(|(at, step)| (now.duration_since(*at), step.clone())).collect();
        let gap = all.windows(2).map(|pair| pair[0].0 - pair[1].0).max().unwrap_or_default();
        let goes_on = all.last().is_some_and(|(age, _)| *age < 2 * gap + SHORTEST_GAP);
        if all.len() == TIMES && gap < LONGEST_GAP && goes_on { all } else { Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repairs_recur_from_the_third_until_they_stay_away() {
        let recur = |seconds: &[u64], now| {
            let (mut repairs, start) = (RecentRepairs::default(), Instant::now());
            seconds.iter().for_each(|s| repairs.note(start + Duration::from_secs(*s), "step".into()));
            !repairs.recurring(start + Duration::from_secs(now)).is_empty()
        };
        assert!(!recur(&[0, 1, 2, 300], 300), "two reloads");
        assert!(recur(&[0, 300, 600], 1100), "between two runs of a cron job");
        assert!(!recur(&[0, 300, 600], 1300));
        assert!(!recur(&[0, 86_400, 86_500], 86_500), "the first was yesterday");
    }
}
