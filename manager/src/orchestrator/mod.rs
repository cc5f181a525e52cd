//! The orchestrator decides how many tasks exist and which of them should run.
//!
//! It keeps no state of its own: the tasks in a slot's history tell whether it may restart, and the tasks' spec versions how
//! far an update is. So a new leader continues where the previous one stopped.
//!
//! * `replicated`, `global`, `job`: the service modes. `slot`: a slot with its current and former tasks.
//! * `restart`: replaces tasks that ended. `rolling`: rolling updates. `eviction`: drains and rebalancing.
//! * `handover`: how both of these replace a running task. `predecessors`: what a new task waits for.
//! * `vacancy`: how an update gets past slots for which there is no room. `moves`: slots whose volumes move.
//! * `stall`: updates that do not get on. `reap`: deletes old tasks.
//! * `earlier_run`: a service that has run elsewhere. `agenda`: which services a pass can leave out.

mod agenda;
mod earlier_run;
mod eviction;
mod global;
mod handover;
mod job;
mod moves;
pub(crate) mod predecessors;
pub mod reap;
mod replicated;
mod restart;
mod rolling;
mod slot;
mod stall;
mod vacancy;

use std::{cell::OnceCell, collections::BTreeMap, sync::Arc};

use proto::model::{Meta, Millis, Service, ServiceMode, Task, TaskId, TaskState, TaskStatus, Timestamp};

use crate::{
    control_loop::Plan,
    store::{command::Command, state::State},
};
pub use agenda::Agenda;
pub use eviction::is_leaving;
use predecessors::Predecessors;
pub use rolling::is_outdated;
use slot::{Key, Slot};
pub use stall::stall;

/// Creates and stops tasks so that every service approaches its spec. `new_id` generates ids for new tasks.
pub fn plan(state: &State, now: Timestamp, new_id: &mut dyn FnMut() -> TaskId) -> Plan {
    plan_by(&mut Agenda::default(), state, now, new_id)
}

/// The same, for a loop.
pub fn plan_by(
    agenda: &mut Agenda,
    state: &State,
    now: Timestamp,
    new_id: &mut dyn FnMut() -> TaskId,
) -> Plan {
    let remnants = OnceCell::new();
    agenda.plan(state, now, |service| {
        let mut plan = Plan::default();
        let tasks = state.tasks_by_service(&service.id).map(Arc::as_ref);
        let slots = slot::group(tasks);
        let predecessors =
            Predecessors::of(state, service, || remnants.get_or_init(|| predecessors::remnants(state)));
        let raised = BTreeMap::new();
        let mut pass =
            Pass { state, now, service, slots: &slots, predecessors, new_id, plan: &mut plan, raised };
        match service.spec.mode {
            ServiceMode::Replicated(replicas) => replicated::reconcile(&mut pass, replicas, &slots),
            ServiceMode::Global => global::reconcile(&mut pass, &slots),
            ServiceMode::ReplicatedJob(job) => {
                let run = job::present(&mut pass, &slots);
                job::reconcile(&mut pass, job, &run);
            }
            ServiceMode::GlobalJob => {
                let run = job::present(&mut pass, &slots);
                global::reconcile(&mut pass, &run);
            }
        }
        plan
    })
}

/// Whether a task belongs to the current run of its service. Only jobs have several runs.
pub fn is_present(service: &Service, task: &Task) -> bool {
    !service.spec.mode.is_job() || task.spec_version == service.spec_version
}

/// Number of slots that are finished: their task has ended and the restart policy allows no other. For jobs, in the current
/// run.
pub fn done(state: &State, service: &Service) -> usize {
    let tasks = state.tasks_by_service(&service.id).map(Arc::as_ref);
    let slots = slot::group(tasks.filter(|task| is_present(service, task)));
    slots.iter().filter(|slot| restart::is_settled(slot, service)).count()
}

/// Context for the steps of one service.
struct Pass<'a> {
    state: &'a State,
    now: Timestamp,
    service: &'a Service,
    /// All of the service's, ordered by key.
    slots: &'a [Slot<'a>],
    predecessors: Predecessors,
    new_id: &'a mut dyn FnMut() -> TaskId,
    plan: &'a mut Plan,
    /// The desired states in the plan.
    raised: BTreeMap<TaskId, TaskState>,
}

impl Pass<'_> {
    /// Whether to wait for `until`; if so, requests another pass then.
    ///
    /// Does not wait if `until` is more than `at_most` away: a leader with a clock ahead of this one's has set it, and
    /// waiting could take as long as that clock was wrong.
    fn waits(&mut self, until: Timestamp, at_most: Millis) -> bool {
        let waits = self.now < until && until <= self.now.after(at_most);
        if waits {
            self.plan.wake(until);
        }
        waits
    }

    /// Whether `span` since `start` has not passed yet. Tolerates a start in the future by less than `span`.
    fn lasts(&mut self, start: Timestamp, span: Millis) -> bool {
        self.waits(start.after(span), Millis(span.0.saturating_mul(2)))
    }

    /// Raises a task's desired state; it never goes back, not even from what an earlier step of this pass has said.
    fn desire(&mut self, task: &Task, desired: TaskState) {
        if *self.raised.get(&task.id).unwrap_or(&task.desired) < desired {
            self.raised.insert(task.id.clone(), desired);
            let (id, start_after) = (task.id.clone(), task.start_after);
            self.plan.push(Command::SetTaskDesired { id, desired, start_after });
        }
    }

    /// Creates a task from the service's current spec.
    fn create(&mut self, key: &Key, desired: TaskState, start_after: Timestamp) {
        let task = self.draft(key, desired, start_after);
        self.plan.push(Command::CreateTask(Box::new(task)));
    }

    fn draft(&mut self, key: &Key, desired: TaskState, start_after: Timestamp) -> Task {
        let (slot, node_id) = match key {
            Key::Slot(slot) => (*slot, None),
            Key::Node(node) => (0, Some(node.clone())),
        };
        let service = self.service;
        let usual = self.state.cluster.as_ref().and_then(|cluster| cluster.spec.log_driver.clone());
        Task {
            meta: Meta { created_at: self.now, updated_at: self.now, ..Meta::default() },
            slot,
            spec: service.spec.task.clone(),
            spec_version: service.spec_version,
            node_id,
            desired,
            status: TaskStatus {
                state: TaskState::New,
                at: self.now,
                message: "created".into(),
                ..TaskStatus::default()
            },
            start_after,
            job: service.spec.mode.is_job(),
            log_driver: usual.filter(|_| service.spec.task.container.log_driver.is_none()),
            restarts: restart::restarts_for_new(self, key),
            ..Task::new((self.new_id)(), service.id.clone(), service.spec.name.clone())
        }
    }

    /// Creates a task in a slot without a live one, or beside one that it will replace. Started at `at`, or when its
    /// predecessors have stopped.
    fn fill(&mut self, key: &Key, at: Timestamp) {
        if let Some(node) = earlier_run::node_of(self, key) {
            return earlier_run::record(self, key, node);
        }
        let is_due = at <= self.now && !self.predecessors.hold_up(key);
        let desired = if is_due { TaskState::Running } else { TaskState::Ready };
        self.create(key, desired, at);
    }

    /// Creates a task to replace those of `slot` that were just told to stop. It is prepared at once, and started at `at`
    /// but not before they have stopped.
    fn replace(&mut self, slot: &Slot<'_>, at: Timestamp) {
        match slot.tasks.iter().any(|t| slot::is_holding(t, self.state)) {
            true => self.create(&slot.key, TaskState::Ready, at),
            false => self.fill(&slot.key, at),
        }
    }
}
