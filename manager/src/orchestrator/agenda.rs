//! Which services a loop has to look at, so that a pass costs as much as what has changed.

use std::collections::{BTreeMap, BTreeSet};

use proto::model::{Availability, Millis, Service, ServiceId, Timestamp};

use crate::{control_loop::Plan, store::state::State};

/// All services are looked at this often, as a safety net.
const ALL_EVERY: Millis = Millis::secs(10);

/// What a loop remembers between passes. It only saves work: an empty one leads to the same plans.
#[derive(Default)]
pub struct Agenda {
    before: State,
    /// Services for which there was nothing to do, and until when that holds.
    idle: BTreeMap<ServiceId, Option<Timestamp>>,
    since: Timestamp,
}

impl Agenda {
    /// Joins the plans of all services. `of` is only called for those whose plan may not be empty.
    pub(super) fn plan(
        &mut self,
        state: &State,
        now: Timestamp,
        mut of: impl FnMut(&Service) -> Plan,
    ) -> Plan {
        let is_recent = (self.since..self.since.after(ALL_EVERY)).contains(&now);
        match (is_recent && !self.idle.is_empty()).then(|| concerned(&self.before, state)).flatten() {
            Some(services) => services.iter().for_each(|id| _ = self.idle.remove(id)),
            None => (self.idle, self.since) = (BTreeMap::new(), now),
        }
        self.before = state.clone();
        self.idle.retain(|_, until| until.is_none_or(|until| now < until));
        let mut all = Plan::default();
        for service in state.services.values() {
            let Plan { commands, next_at } = match self.idle.get(&service.id) {
                Some(until) => Plan { commands: Vec::new(), next_at: *until },
                None => of(service),
            };
            // Commands may be refused, which changes nothing.
            if commands.is_empty() {
                self.idle.insert(service.id.clone(), next_at);
            }
            all.commands.extend(commands);
            next_at.into_iter().for_each(|at| all.wake(at));
        }
        all
    }
}

/// The services for which the differences matter; none for all.
fn concerned(before: &State, state: &State) -> Option<BTreeSet<ServiceId>> {
    let is_same = before.cluster == state.cluster
        && state.nodes.edits_since(&before.nodes).is_empty()
        && state.volume_moves.edits_since(&before.volume_moves).is_empty()
        && state.secrets.edits_since(&before.secrets).is_empty()
        && state.configs.edits_since(&before.configs).is_empty();
    let tasks = is_same.then(|| state.tasks.edits_since(&before.tasks))?;
    let tasks = || tasks.iter().flat_map(|edit| edit.old.iter().chain(&edit.new));
    // On a drained node, global tasks wait for those of other services.
    let mut nodes = tasks().filter_map(|task| state.nodes.get(task.node_id.as_ref()?));
    if nodes.any(|node| node.spec.availability == Availability::Drain) {
        return None;
    }
    let services = state.services.edits_since(&before.services);
    let services = services.iter().filter_map(|edit| edit.either()).map(|service| &service.id);
    // A service that was removed and created again may wait for the tasks of the first.
    let namesakes =
        tasks().filter_map(|task| state.services.named(&task.service_name)).map(|service| &service.id);
    Some(services.chain(namesakes).chain(tasks().map(|task| &task.service_id)).cloned().collect())
}
