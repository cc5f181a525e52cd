//! Which of two agents with one node id has its session. Pure.
//!
//! Files cannot tell a restart from a copy, since a copy has them all. But after a restart the earlier agent is gone. So the
//! holder of a session is challenged before a newcomer replaces it, and keeps the session if it answers.

use std::time::Duration;

use tokio::time::Instant;

/// How long a holder has to answer. A machine that has lost its power waits as long for its next session. A holder that was only
/// slow gets the session back by its tenure.
pub const CHALLENGE_TIME: Duration = Duration::from_secs(1);

/// An agent that asks for a session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Claimant {
    /// Tells it from other agents of its node; 0 for those of earlier releases, which answer no challenge.
    pub instance: u64,
    /// For how long it has had sessions, with any leader.
    pub tenure: Duration,
}

/// The agent that has a session.
#[derive(Debug, Clone, Copy)]
pub struct Holder {
    claimant: Claimant,
    since: Instant,
    /// The number of the last challenge that was sent to it.
    pub challenge: u64,
    /// The number of the last one that it has repeated. Any other heartbeat may have been sent before the agent ended.
    pub answered: u64,
}

impl Holder {
    /// A claimant that gets the session at `now`.
    pub fn new(claimant: Claimant, now: Instant) -> Self {
        Self { claimant, since: now, challenge: 0, answered: 0 }
    }

    /// Challenges it because of `rival`, and returns the number that it has to repeat. None if it gives way in any case.
    pub fn challenged_by(&mut self, rival: Claimant, now: Instant) -> Option<u64> {
        let Claimant { instance, tenure } = self.claimant;
        let is_senior = rival.tenure > tenure.saturating_add(now.duration_since(self.since));
        (instance != 0 && instance != rival.instance && !is_senior).then(|| {
            self.challenge += 1;
            self.challenge
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holder_is_challenged_only_by_another_agent_that_came_later() {
        let (start, seconds) = (Instant::now(), Duration::from_secs);
        let agent = |instance, tenure| Claimant { instance, tenure: seconds(tenure) };
        let mut holder = Holder::new(agent(1, 10), start);
        let now = start + seconds(5);
        assert_eq!(holder.challenged_by(agent(2, 0), now), Some(1));
        assert_eq!(holder.challenged_by(agent(2, 14), now), Some(2), "it has had sessions of another leader");
        assert_eq!(holder.challenged_by(agent(0, 0), now), Some(3), "an earlier release");
        assert_eq!(holder.challenged_by(agent(2, 16), now), None, "it was first");
        assert_eq!(holder.challenged_by(agent(1, 15), now), None, "it is the holder");
        assert_eq!(Holder::new(agent(0, 0), start).challenged_by(agent(2, 0), now), None);
    }
}
