//! What the tasks of a service say about it: which release runs, where, and whether its work is done.

use std::collections::BTreeMap;

use docker_api::{
    service::{Service, spec::ServiceSpec},
    task::Task,
    time,
};
use proto::model::{ServiceMode, Side, TaskState};

use super::{
    super::{
        placement,
        readiness::{self, MONITOR_PERIOD},
        record::{MachineId, Scale},
    },
    member::Situation,
};
use crate::cmd::stack::import::convert;

pub struct Tasks<'a> {
    situation: &'a Situation<'a>,
    service: &'a Service,
    /// The oldest first.
    all: Vec<&'a Task>,
}

fn is_wanted(task: &Task) -> bool {
    task.desired() <= TaskState::Complete && !task.state().is_terminal()
}

fn is_same_slot(one: &Task, other: &Task) -> bool {
    one.slot == other.slot && (one.slot != 0 || one.node_id == other.node_id)
}

impl<'a> Tasks<'a> {
    pub fn of(situation: &'a Situation<'a>, service: &'a Service) -> Self {
        let mut all = situation.survey.tasks_of(situation.from, service);
        all.sort_by_key(|task| task.age());
        Self { situation, service, all }
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    fn machine(&self, task: &Task) -> Option<&'a MachineId> {
        self.situation.survey.machine_of(self.situation.from, &task.node_id)
    }

    fn predecessor(&self, task: &Task) -> Option<&'a Task> {
        self.all.iter().rfind(|other| is_same_slot(other, task) && other.age() < task.age()).copied()
    }

    /// Those that serve. One that has just replaced a failed one may be about to fail too.
    pub fn running(&self) -> Vec<&'a Task> {
        let is_on_trial = |task: &Task, machine: &MachineId| {
            let now = &self.situation.survey.machines[machine].engines[self.situation.from].info.system_time;
            let age_millis = time::parse_time(now).0.saturating_sub(task.since().0);
            u128::from(age_millis) < MONITOR_PERIOD.as_millis()
                && self.predecessor(task).is_some_and(readiness::has_failed)
        };
        let serves = |task: &&Task| {
            let runs = task.state() == TaskState::Running && is_wanted(task);
            runs && self.machine(task).is_some_and(|machine| !is_on_trial(task, machine))
        };
        self.all.iter().copied().filter(serves).collect()
    }

    /// The definition that runs, if that is not the service's own because an update has failed.
    ///
    /// # Errors
    /// Both run.
    pub fn earlier_release(&self) -> Result<Option<ServiceSpec>, String> {
        let spec = &self.service.spec;
        let state = self.service.update_status.as_ref().map_or("", |status| status.state.as_str());
        let (new, old): (Vec<&Task>, Vec<&Task>) = self
            .running()
            .into_iter()
            .partition(|task| task.spec.container_spec == spec.task_template.container_spec);
        let Some(oldest) = old.first().filter(|_| !["", "completed", "rollback_completed"].contains(&state))
        else {
            return Ok(None);
        };
        if !state.ends_with("paused") {
            return Err("it is being updated; wait for the end of that, or roll it back".into());
        }
        // A newer release may have changed the data so that the older one cannot read it.
        if new.iter().any(|task| !old.iter().any(|other| is_same_slot(task, other))) {
            return Err(
                "its update has paused with tasks of both releases; complete it, or roll it back".into()
            );
        }
        let previous = self.service.previous_spec.as_ref();
        let mut earlier = match previous
            .filter(|previous| previous.task_template.container_spec == oldest.spec.container_spec)
        {
            Some(previous) => previous.clone(),
            None => ServiceSpec { task_template: oldest.spec.clone(), ..spec.clone() },
        };
        earlier.mode = spec.mode.clone();
        Ok(Some(earlier))
    }

    /// # Errors
    /// It is in the middle of work that would be done twice.
    pub fn scale(&self, spec: &ServiceSpec) -> Result<Scale, String> {
        let live: Vec<&Task> = self.all.iter().copied().filter(|task| is_wanted(task)).collect();
        let condition =
            spec.task_template.restart_policy.as_ref().map_or("", |policy| policy.condition.as_str());
        let is_waiting = |task: &&Task| {
            task.desired() == TaskState::Ready
                && self.predecessor(task).is_some_and(|last| last.state() == TaskState::Complete)
        };
        let has_ended = self.all.iter().any(|task| readiness::has_failed(task));
        let container = spec.task_template.container_spec.as_ref();
        let is_server = spec.endpoint_spec.iter().any(|endpoint| !endpoint.ports.is_empty())
            || container.is_some_and(|container| container.healthcheck.is_some());
        let runs_once = condition == "none" && !is_server && !self.situation.recreate.contains(&spec.name);
        match convert::mode(spec) {
            mode if mode.is_job() && !live.is_empty() => {
                Err("the job is still running; wait for its end".into())
            }
            mode if mode.is_job() => Ok(Scale::Finished),
            ServiceMode::Replicated(0) => Ok(Scale::Replicated(0)),
            _ if live.is_empty() && has_ended && !matches!(condition, "" | "any") => Ok(Scale::Finished),
            _ if !live.is_empty() && live.iter().all(is_waiting) => Ok(Scale::Waiting),
            _ if runs_once && !live.is_empty() => Err(format!(
                "it is to run once, and still runs; wait for its end, or let it start anew: --recreate {}",
                spec.name
            )),
            ServiceMode::Replicated(replicas) => Ok(Scale::Replicated(replicas)),
            _ => Ok(Scale::Global),
        }
    }

    /// The nodes on which it has run, in the order of the slots.
    pub fn past_nodes(&self) -> Vec<&'a str> {
        let ended = self.all.iter().filter(|task| readiness::has_failed(task));
        let last: BTreeMap<_, &str> = ended
            .map(|task| ((task.slot, (task.slot == 0).then_some(&task.node_id)), task.node_id.as_str()))
            .collect();
        last.into_values().collect()
    }

    /// Where the replicas have to start, because their data, their images or their clients are there.
    ///
    /// # Errors
    /// They cannot be given their data.
    pub fn placement(
        &self,
        replicas: u64,
        has_data: bool,
        is_tied_to_slots: bool,
    ) -> Result<Vec<MachineId>, String> {
        let (survey, from) = (self.situation.survey, self.situation.from);
        let mut slots = placement::slots(self.all.iter().copied());
        if let Some(task) = slots.values().find(|task| self.machine(task).is_none()) {
            let node = survey.hostname(from, &task.node_id);
            return if has_data {
                Err(format!("its data is on node {node}, which is down"))
            } else {
                Ok(Vec::new())
            };
        }
        // No node takes such a task, unless it is one of rn's that waits for the node with its data.
        let is_pending = |slot: &u64| {
            self.all.iter().any(|task| task.slot == *slot && is_wanted(task) && task.node_id.is_empty())
        };
        let is_running = |task: &Task| task.state() == TaskState::Running;
        let waits_for_data = has_data && from == Side::Rn;
        slots.retain(|slot, task| is_running(task) || !is_pending(slot) || waits_for_data);
        let highest = slots.keys().max().copied().unwrap_or_default();
        if is_tied_to_slots && (highest > replicas || highest > slots.len() as u64) {
            let name = &self.service.spec.name;
            let fill = match from {
                Side::Rn => format!("rnctl service update --follow-volumes --replicas {highest} {name}"),
                Side::Docker => format!("docker service scale {name}={highest}"),
            };
            return Err(format!(
                "its volumes are named after slots, and {} would give its tasks 1 to {replicas}; fill the gaps first: {fill}",
                self.situation.to
            ));
        }
        Ok(slots.values().filter_map(|task| self.machine(task).cloned()).collect())
    }

    /// The machines of the tasks that serve.
    pub fn machines(&self) -> Vec<MachineId> {
        self.running().into_iter().filter_map(|task| self.machine(task).cloned()).collect()
    }
}
