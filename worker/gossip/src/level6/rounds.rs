//! What is done once a second.

use std::time::Instant;

use super::{Level6, peers::greet};
use crate::state::State;

/// For so many rounds after a change, background gossip has an exchange in each.
const ROUNDS_AFTER_CHANGE: u8 = 5;
/// In one of so many rounds, chitchat is read for changes that it does not announce.
const READ_EVERY: u64 = 10;
/// Withdrawn endpoints are remembered for at least so many rounds: far longer than a notice is on its way.
const TOMBSTONE_ROUNDS: u64 = 60;

#[derive(Debug, Default)]
pub(super) struct Rounds {
    count: u64,
    /// The revision of the view in the last round.
    revision: u64,
    /// How many lively rounds are left.
    lively: u8,
    /// Nodes, or the networks that they are on, have changed since the last round.
    pub(super) members_changed: bool,
}

impl Level6 {
    pub(super) async fn run_round(&mut self, state: &mut State) {
        let rounds = &mut self.rounds;
        rounds.count += 1;
        let is_changed = std::mem::replace(&mut rounds.revision, state.peers.revision()) != rounds.revision;
        rounds.lively = if is_changed { ROUNDS_AFTER_CHANGE } else { rounds.lively.saturating_sub(1) };
        let (count, is_lively) = (rounds.count, rounds.lively > 0);
        self.meet_members(state).await;
        self.background.contact_seeds(&state.peers);
        if is_lively {
            self.background.exchange(&state.peers);
        }
        if is_lively || count.is_multiple_of(READ_EVERY) {
            self.read_background(state).await;
            if self.background.has_failed() {
                self.adjust_background(state).await;
            }
        }
        if count.is_multiple_of(TOMBSTONE_ROUNDS) {
            self.records.sweep_tombstones(&mut state.peers, |network| self.background.spans(network));
        }
        let now = Instant::now();
        state.liveness.doubt_some(self.outbox.behind(), now);
        for (node, (generation, _)) in self.settling.extract_if(.., |_, (_, at)| *at <= now) {
            self.records.raise_min_seq(&mut state.peers, &node, generation);
        }
    }

    /// Follows changes of the members, and greets those that are unknown.
    pub(super) async fn meet_members(&mut self, state: &State) {
        if std::mem::take(&mut self.rounds.members_changed) {
            self.adjust_background(state).await;
            let members = state.peers.roster().map(|roster| roster.members.clone()).unwrap_or_default();
            self.unknown_peers.seeds = self.background.unlisted_seeds(&state.peers);
            self.unknown_peers.find(&members, |node| state.peers.fact_of(node).is_some());
        }
        for addr in self.unknown_peers.due(|node| state.peers.fact_of(node).is_some()) {
            greet(state, addr).await;
        }
    }
}
