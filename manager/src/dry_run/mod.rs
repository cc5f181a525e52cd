//! Dry runs: what changes would lead to. Nothing here has the store, so nothing can be proposed.
//!
//! The changes are applied to a copy of the state, on which the leader's planners run until they rest (`simulation`). A
//! second copy runs without them. What happens there too, such as another service's update, is not their effect.

mod problems;
mod simulation;
mod slots;

use std::collections::BTreeSet;

use proto::{error::ApiError, model::Timestamp, pb};

use self::simulation::Simulation;
use crate::store::{command::Command, state::State};

/// A dry run that takes changes.
pub struct DryRun<'a> {
    before: &'a State,
    with: Simulation,
    without: Simulation,
    has_time: &'a dyn Fn() -> bool,
    changed: BTreeSet<String>,
    refusals: Vec<ApiError>,
}

/// The result of a dry run.
pub struct Forecast {
    /// The state afterwards.
    pub state: State,
    /// Ids of the objects of the accepted changes.
    pub changed: BTreeSet<String>,
    /// Why the others were refused.
    pub refusals: Vec<ApiError>,
    /// Tasks that start, stop or are replaced.
    pub tasks: Vec<pb::DryRunTask>,
    /// What goes wrong although it was accepted.
    pub problems: Vec<pb::DryRunProblem>,
}

impl<'a> DryRun<'a> {
    /// Once `has_time` says no, changes are still validated, but their effects are no longer followed.
    pub fn new(before: &'a State, now: Timestamp, has_time: &'a dyn Fn() -> bool) -> Self {
        let (with, without) = (Simulation::new(before, now), Simulation::new(before, now));
        Self { before, with, without, has_time, changed: BTreeSet::new(), refusals: Vec::new() }
    }

    /// Makes a change. `validate` returns the id of its object, and its command.
    pub fn change(&mut self, validate: impl FnOnce(&State) -> Result<(String, Command), ApiError>) {
        let made = validate(&self.with.state).and_then(|(id, command)| {
            self.with.apply(command)?;
            Ok(id)
        });
        match made {
            Ok(id) => _ = self.changed.insert(id),
            Err(refusal) => return self.refusals.push(refusal),
        }
        // The loops also run between a client's requests. The next one may need a port that this one gives up.
        if self.may_go_on() {
            self.with.plan();
        }
    }

    /// Follows the changes to their end.
    pub fn finish(mut self) -> Forecast {
        let (mut with_moves, mut without_moves) = (true, true);
        // In step, so that both have come equally far if the time runs out.
        while (with_moves || without_moves) && self.may_go_on() {
            with_moves = with_moves && self.with.step();
            without_moves = without_moves && self.without.step();
        }
        let Self { before, changed, refusals, .. } = self;
        let (after, anyway) = (self.with.state, self.without.state);

        let mut slots = slots::changes(before, &after);
        let unrelated = slots::changes(before, &anyway);
        slots.retain(|key, slot| {
            changed.contains(slot.task().service_id.as_str())
                || unrelated.get(key).is_none_or(|other| other.shown(before) != slot.shown(before))
                // An update that only succeeds here would have made the same move.
                || slot.leaves(&changed) && problems::failing_replacement(slot, before, &changed).is_some()
        });
        let mut problems = match with_moves {
            // Halfway, tasks wait for what others are about to give up.
            true => vec![problems::incomplete()],
            false => problems::unsettled(&after, &anyway, &changed),
        };
        problems.extend(problems::shared_names(&after, &changed));
        problems.extend(slots.values().filter_map(|slot| problems::volumes_left(slot, before, &after)));
        problems
            .extend(slots.values().filter_map(|slot| problems::failing_replacement(slot, before, &changed)));
        let tasks = slots.values().map(|slot| slot.shown(before)).collect();
        Forecast { state: after, changed, refusals, tasks, problems }
    }

    fn may_go_on(&self) -> bool {
        /// Bounds the leader's memory.
        const MOST_NEW_TASKS: usize = 100_000;
        (self.has_time)() && self.with.state.tasks.len() <= self.before.tasks.len() + MOST_NEW_TASKS
    }
}
