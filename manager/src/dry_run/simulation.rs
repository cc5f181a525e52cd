//! The real `apply` and the leader's real planners on a copy of the state. Only the nodes and the clock are made up: every
//! task does at once what it is told, and delays pass when nothing else is left to do.

use proto::model::{NodeState, Revision, Task, TaskId, TaskState, TaskStatus, Timestamp};

use crate::{
    allocator::Allocator,
    control_loop::Plan,
    orchestrator, scheduler,
    store::{
        apply::{Applied, apply},
        command::{Command, Outcome, Proposal},
        level,
        state::State,
    },
};

pub(super) struct Simulation {
    pub state: State,
    now: Timestamp,
    /// When the last plans wanted to be made again.
    next_at: Option<Timestamp>,
    allocator: Allocator,
}

impl Simulation {
    pub fn new(state: &State, now: Timestamp) -> Self {
        Self { state: state.clone(), now, next_at: None, allocator: Allocator::default() }
    }

    /// Applies a user's command.
    pub fn apply(&mut self, command: Command) -> Outcome {
        let command = level::fit(self.state.level(), command)?;
        self.commit(vec![command]).outcomes.into_iter().collect()
    }

    /// One pass of each control loop. Returns whether the state has changed.
    pub fn plan(&mut self) -> bool {
        let planners: [fn(&mut Self) -> Plan; 4] = [
            |this| orchestrator::plan(&this.state, this.now, &mut TaskId::random),
            |this| this.allocator.plan(&this.state, this.now),
            |this| scheduler::plan(&this.state, this.now),
            |this| orchestrator::reap::plan(&this.state, this.now),
        ];
        self.next_at = None;
        let mut has_changed = false;
        for planner in planners {
            let Plan { commands, next_at } = planner(self);
            self.next_at = self.next_at.into_iter().chain(next_at).min();
            has_changed |= !self.commit(commands).changes.is_empty();
        }
        has_changed
    }

    /// Lets the loops and then the nodes act, or else time pass. Returns false once all is at rest.
    pub fn step(&mut self) -> bool {
        let has_planned = self.plan();
        let reports = self.state.tasks.values().filter_map(|task| self.report(task)).collect();
        let has_reported = !self.commit(reports).changes.is_empty();
        if has_planned || has_reported {
            return true;
        }
        self.now = self.next_at.unwrap_or(self.now);
        self.next_at.is_some()
    }

    /// What a task's node would report next.
    fn report(&self, task: &Task) -> Option<Command> {
        let state = task.desired.clamp(TaskState::Ready, TaskState::Shutdown);
        let is_with_node = (TaskState::Assigned..=TaskState::Running).contains(&task.status.state);
        if !is_with_node || state <= task.status.state {
            return None;
        }
        let node = self.state.nodes.get(task.node_id.as_ref()?)?;
        let status = TaskStatus { state, at: self.now, ..TaskStatus::default() };
        (node.status.state == NodeState::Ready).then(|| Command::ReportTask { id: task.id.clone(), status })
    }

    fn commit(&mut self, commands: Vec<Command>) -> Applied {
        let proposal = Proposal { commands, at: self.now, rules: level::rules(self.state.level()) };
        let revision = Revision(self.state.revision.0 + 1);
        apply(&mut self.state, revision, &proposal)
    }
}
