//! When actions are due. One that is still wanted after an attempt is repeated, after a pause that doubles.

use std::time::{Duration, Instant};

use crate::{Action, Question, Step, Want};

pub const FIRST_PAUSE: Duration = Duration::from_millis(250);
/// The leader forgets a clone that has not called for three times as long.
pub const LONGEST_PAUSE: Duration = Duration::from_secs(4);
/// Any member can make another restart its worker for a higher generation.
const LONGEST_OUTRANK_PAUSE: Duration = Duration::from_secs(30);
/// If this clock and the leader's disagree, each new certificate is as old as the last, and costs a write.
const LONGEST_RENEWAL_PAUSE: Duration = Duration::from_secs(3600);

#[derive(Debug)]
struct Entry {
    want: Want,
    /// Since when it has been wanted, or the end of its last attempt.
    since: Instant,
    attempts: u32,
    is_running: bool,
}

impl Entry {
    fn is(&self, action: &Action) -> bool {
        self.want.action.is_like(action)
    }

    fn longest_pause(&self) -> Duration {
        match self.want.action {
            // It is granted only one heartbeat before the node would be down, and lose its tasks.
            Action::Question(Question::Claim(question)) if question.deferred_since.is_some() => FIRST_PAUSE,
            Action::Step(Step::Outrank) => LONGEST_OUTRANK_PAUSE,
            Action::Question(Question::Renew { is_urgent: false }) => LONGEST_RENEWAL_PAUSE,
            _ => LONGEST_PAUSE,
        }
    }

    fn due_at(&self) -> Option<Instant> {
        let doubled = |doublings| FIRST_PAUSE.saturating_mul(2u32.saturating_pow(doublings));
        let pause = self.attempts.checked_sub(1).map_or(Duration::ZERO, doubled).min(self.longest_pause());
        (!self.is_running).then(|| self.since + pause.max(self.want.delay))
    }
}

#[derive(Debug, Default)]
pub struct Schedule {
    wanted: Vec<Entry>,
    /// Restarts that have succeeded a moment ago. What has caused one may come back at once.
    recent: Vec<Entry>,
}

impl Schedule {
    /// Takes the wants of a new plan.
    pub fn follow(&mut self, wants: Vec<Want>, now: Instant) {
        self.recent.retain(|entry| now < entry.since + entry.longest_pause());
        self.recent.append(&mut self.wanted);
        for want in wants {
            let known = self.recent.extract_if(.., |entry| entry.is(&want.action)).next();
            self.wanted.push(match known {
                Some(known) => Entry { want, ..known },
                None => Entry { want, since: now, attempts: 0, is_running: false },
            });
        }
        self.recent
            .retain(|entry| matches!(entry.want.action, Action::Step(Step::StartManager(_) | Step::Outrank)));
    }

    /// The first action that is due. It is not due again before [`Self::end`].
    pub fn begin(&mut self, now: Instant) -> Option<Action> {
        let entry = self.wanted.iter_mut().find(|entry| entry.due_at().is_some_and(|at| at <= now))?;
        entry.is_running = true;
        Some(entry.want.action.clone())
    }

    /// An attempt has ended, with whatever result.
    pub fn end(&mut self, action: &Action, now: Instant) {
        if let Some(entry) = self.wanted.iter_mut().find(|entry| entry.is(action)) {
            entry.attempts = entry.attempts.saturating_add(1);
            entry.is_running = false;
            entry.since = now;
        }
    }

    pub fn is_wanted(&self, action: &Action) -> bool {
        self.wanted.iter().any(|entry| entry.is(action))
    }

    pub fn next_due(&self) -> Option<Instant> {
        self.wanted.iter().filter_map(Entry::due_at).min()
    }
}
