//! The former addresses of a slot: a replacement task gets those of its predecessor if they are free.

use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    net::IpAddr,
};

use proto::model::{NetworkId, SlotId, Task};

use crate::{backup::stragglers, store::state::State};

/// Ended tasks that had the same slots as the waiting tasks.
pub(super) struct Predecessors<'a>(HashMap<SlotId<'a>, Vec<&'a Task>>);

impl<'a> Predecessors<'a> {
    /// Looks at all tasks only once.
    pub fn of(waiting: &[&'a Task], state: &'a State) -> Self {
        let places: HashSet<SlotId<'a>> = waiting.iter().map(|task| task.slot_id()).collect();
        let mut found: HashMap<SlotId<'a>, Vec<&'a Task>> = HashMap::new();
        if !places.is_empty() {
            // A task on a lost node may still run, so its address is not free until it is known to have ended.
            let over = state.tasks.values().filter(|task| task.status.state.is_terminal());
            // One from before a restore may have passed its address on to a task that this state does not know.
            let epoch = stragglers::epoch_start(state);
            let over = over.filter(|task| task.meta.created_at >= epoch);
            for task in over.filter(|task| task.allocation.is_some() && places.contains(&task.slot_id())) {
                found.entry(task.slot_id()).or_default().push(task);
            }
        }
        for tasks in found.values_mut() {
            tasks.sort_by_key(|task| Reverse(task.meta.created_in));
        }
        Self(found)
    }

    /// Their addresses on a network, the most recent first.
    pub fn addrs(&self, task: &Task, network: &NetworkId) -> Vec<IpAddr> {
        let before = self.0.get(&task.slot_id()).into_iter().flatten();
        let places = before.flat_map(|task| &task.allocation).flat_map(|a| &a.attachments);
        places.filter(|a| a.network == *network).flat_map(|a| &a.addrs).map(|a| a.addr).collect()
    }
}
