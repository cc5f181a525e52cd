//! Tasks that still stop, and that new ones wait for: however long that takes, unless their node is down.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
};

use proto::model::{Millis, Mount, MountKind, Service, ServiceId, Task, TaskState, UpdateOrder};

use super::{
    is_present, rolling,
    slot::{self, Key},
};
use crate::store::state::State;

/// The longest that a node drains a task before it sends the stop signal.
const MAX_DRAIN_TIME: Millis = Millis::secs(10);

/// The tasks of removed services that still stop, by the names that those had.
pub(super) type Remnants<'a> = BTreeMap<&'a str, Vec<&'a Task>>;

pub(super) fn remnants(state: &State) -> Remnants<'_> {
    let mut remnants = Remnants::new();
    for task in state.tasks.values().filter(|task| task.desired == TaskState::Remove) {
        if state.services.get(&task.service_id).is_none() && slot::is_holding(task, state) {
            remnants.entry(&task.service_name).or_default().push(task);
        }
    }
    remnants
}

/// What the new tasks of a service wait for.
pub(super) struct Predecessors {
    slots: BTreeSet<Key>,
    /// An earlier run of a job goes on, in whichever slot.
    has_earlier_run: bool,
    may_overlap: bool,
}

impl Predecessors {
    /// `remnants` takes a walk through all tasks, so it is only called for services that it matters to.
    pub fn of<'a>(state: &'a State, service: &Service, remnants: impl FnOnce() -> &'a Remnants<'a>) -> Self {
        let is_job = service.spec.mode.is_job();
        let written: Vec<&Mount> =
            service.spec.task.container.mounts.iter().filter(|m| is_written(m)).collect();
        // A slot that was removed and is filled again is a new one, unless it finds the old one's data.
        let shares_data = |old: &Task| {
            let mut mounts = old.spec.container.mounts.iter();
            mounts.any(|old| is_written(old) && written.iter().any(|new| new.source == old.source))
        };
        let own = state.tasks_by_service(&service.id).map(|task| &**task);
        let namesakes = (is_job || !written.is_empty()).then(|| remnants().get(service.spec.name.as_str()));
        let holding = own.filter(|task| slot::is_holding(task, state));
        let mut all = Self {
            slots: BTreeSet::new(),
            has_earlier_run: false,
            may_overlap: rolling::order(service) == UpdateOrder::StartFirst,
        };
        for task in holding.chain(namesakes.flatten().into_iter().flatten().copied()) {
            all.has_earlier_run |= task.job && !is_present(service, task);
            if task.desired == TaskState::Shutdown || task.desired == TaskState::Remove && shares_data(task) {
                all.slots.insert(Key::of(task));
            }
        }
        all
    }

    /// Whether a new task in this slot has to wait.
    pub fn hold_up(&self, key: &Key) -> bool {
        self.has_earlier_run || !self.may_overlap && self.slots.contains(key)
    }

    /// Whether this task has to. A successor may have been given the ports of its predecessor, whatever the order is now.
    pub fn hold_back(&self, task: &Task) -> bool {
        let key = Key::of(task);
        self.hold_up(&key) || task.is_successor() && self.slots.contains(&key)
    }
}

/// Tells whether a task that was told to run has to wait nevertheless: it was told so while its predecessor's node was down, and
/// that node is back before the task has got one.
pub(crate) fn has_returned(state: &State) -> impl FnMut(&Task) -> bool {
    let (all_remnants, mut by_service) = (OnceCell::new(), BTreeMap::<ServiceId, Predecessors>::new());
    move |task| {
        let Some(service) = state.services.get(&task.service_id) else { return false };
        let find = || Predecessors::of(state, service, || all_remnants.get_or_init(|| remnants(state)));
        task.desired == TaskState::Running
            && by_service.entry(service.id.clone()).or_insert_with(find).hold_up(&Key::of(task))
    }
}

/// After a restore, any node may still run this task's predecessor, which is newer than the backup. Returns how long that may take to
/// end once its node has followed, or none if the two do each other no harm. On one node, the node itself keeps them apart.
pub(crate) fn unknown_stop_time(state: &State, task: &Task) -> Option<Millis> {
    let service = state.services.get(&task.service_id)?;
    let container = &task.spec.container;
    // A volume may have moved since the backup, and only its new node can say so. The level may have been raised since, too.
    let follows_volumes = service.spec.follows_volumes() == Some(true);
    let writes_alone =
        container.mounts.iter().any(is_written) && rolling::order(service) == UpdateOrder::StopFirst;
    // A successor replaces a task that runs, so the slot has no newer one.
    if service.spec.mode.is_global() || task.is_successor() || !(task.job || writes_alone || follows_volumes)
    {
        return None;
    }
    let grace_period =
        container.stop_grace_period.unwrap_or(proto::model::ContainerSpec::DEFAULT_GRACE_PERIOD);
    Some(Millis(grace_period.0.saturating_add(MAX_DRAIN_TIME.0)))
}

/// Whether a task can leave data there for the next one.
fn is_written(mount: &Mount) -> bool {
    mount.kind != MountKind::Tmpfs && !mount.read_only && !mount.source.is_empty()
}
