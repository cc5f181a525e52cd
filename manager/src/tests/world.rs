//! A simulated cluster in one value: the state, all control loops, and agents that do what they are told.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::{collections::BTreeMap, sync::Arc};

use proto::model::{
    Availability, Millis, NodeDescription, NodeSpec, NodeState, Service, ServiceId, ServiceSpec, Task,
    TaskId, TaskState, Timestamp,
};

use super::fixture;
use crate::{
    allocator::Allocator,
    control_loop::Plan,
    orchestrator, scheduler,
    store::{command::Command, state::State},
};

pub(super) struct World {
    pub state: State,
    pub now: Timestamp,
    allocator: Allocator,
    ids: u32,
    /// Of the orchestrator and of the reaper. Each of their plans is compared with one that remembers nothing.
    agendas: [orchestrator::Agenda; 2],
}

impl World {
    /// A cluster with these nodes, the ingress network and the overlay `app`, all allocated.
    pub fn new(nodes: &[&str]) -> Self {
        let mut state = fixture::state();
        fixture::add_nodes(&mut state, nodes);
        fixture::add_networks(&mut state, &["app"]);
        let mut world = Self {
            state,
            now: Timestamp(1_000_000),
            allocator: Allocator::default(),
            ids: 0,
            agendas: Default::default(),
        };
        world.settle();
        world
    }

    pub fn orchestrate(&mut self) -> Plan {
        let next = |ids: &mut u32| -> TaskId {
            *ids += 1;
            format!("task{ids:08}").parse().unwrap()
        };
        let mut same_ids = self.ids;
        let plan =
            orchestrator::plan_by(&mut self.agendas[0], &self.state, self.now, &mut || next(&mut self.ids));
        assert_eq!(plan, orchestrator::plan(&self.state, self.now, &mut || next(&mut same_ids)));
        plan
    }

    pub fn allocate(&mut self) -> Plan {
        self.allocator.plan(&self.state, self.now)
    }

    pub fn schedule(&mut self) -> Plan {
        scheduler::plan(&self.state, self.now)
    }

    pub fn apply(&mut self, plan: &Plan) {
        fixture::must(&mut self.state, plan.commands.clone(), self.now);
    }

    /// Runs all control loops in turn until none of them proposes anything, without the agents. Returns the time of the
    /// next timer.
    pub fn settle(&mut self) -> Option<Timestamp> {
        for _ in 0..30 {
            let mut busy = false;
            let mut next_at: Option<Timestamp> = None;
            for step in [Self::orchestrate, Self::allocate, Self::schedule, Self::reap] {
                let plan = step(self);
                busy |= !plan.commands.is_empty();
                next_at = next_at.into_iter().chain(plan.next_at).min();
                self.apply(&plan);
            }
            if !busy {
                return next_at;
            }
        }
        panic!("the loops do not come to rest");
    }

    fn reap(&mut self) -> Plan {
        let plan = orchestrator::reap::plan_by(&mut self.agendas[1], &self.state, self.now);
        assert_eq!(plan, orchestrator::reap::plan(&self.state, self.now));
        plan
    }

    /// Runs control loops and agents in turn until nothing changes, without advancing the time. Returns the time of the
    /// next timer.
    pub fn run(&mut self) -> Option<Timestamp> {
        for _ in 0..500 {
            let next_at = self.settle();
            if !self.agents() {
                return next_at;
            }
        }
        panic!("the cluster does not come to rest");
    }

    /// Like [`Self::run`], but advances the time until there is no timer left.
    pub fn run_out(&mut self) {
        while let Some(at) = self.run() {
            self.now = at;
        }
    }

    pub fn pass(&mut self, span: Millis) {
        self.now = self.now.after(span);
    }

    /// Like [`Self::settle`], and successors get their images meanwhile.
    pub fn settle_with_images(&mut self) {
        self.settle();
        for task in self.tasks().iter().filter(|t| t.is_successor() && t.status.state == TaskState::Assigned)
        {
            fixture::report(&mut self.state, task, TaskState::Ready, self.now);
        }
        self.settle();
    }

    /// Moves all tasks on ready nodes to their desired states. Returns whether any has changed.
    pub fn agents(&mut self) -> bool {
        let mut moved = false;
        for task in self.tasks() {
            let ready = task.node_id.as_ref().and_then(|id| self.state.nodes.get(id));
            let ready = ready.is_some_and(|n| n.status.state == NodeState::Ready);
            let state = task.status.state;
            if !ready || state < TaskState::Assigned || state.is_terminal() {
                continue;
            }
            let to = task.desired.clamp(TaskState::Ready, TaskState::Shutdown);
            if to > state {
                fixture::report(&mut self.state, &task, to, self.now);
                moved = true;
            }
        }
        moved
    }

    pub fn tasks(&self) -> Vec<Arc<Task>> {
        self.state.tasks.values().cloned().collect()
    }

    /// Tasks that should run, by slot.
    pub fn live(&self, service: &ServiceId) -> Vec<Arc<Task>> {
        let mut live: Vec<_> = self
            .state
            .tasks_by_service(service)
            .filter(|t| t.desired <= TaskState::Running)
            .cloned()
            .collect();
        live.sort_by_key(|t| t.slot);
        live
    }

    /// Number of live tasks per node, for nodes that have one.
    pub fn spread(&self, service: &ServiceId) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for node in self.live(service).iter().filter_map(|t| t.node_id.as_ref()) {
            *counts.entry(node.to_string()).or_default() += 1;
        }
        counts
    }

    pub fn service(&self, id: &ServiceId) -> &Arc<Service> {
        self.state.services.get(id).unwrap()
    }

    /// Creates a service on `app` without published ports.
    pub fn serve(&mut self, name: &str, replicas: u64) -> ServiceId {
        let service = fixture::service(&self.state, name, replicas, &["app"], &[]);
        fixture::add_service(&mut self.state, service, self.now)
    }

    /// Creates the service `web` with this spec, and runs it.
    pub fn run_web(&mut self, replicas: u64, edit: impl FnOnce(&mut ServiceSpec)) -> ServiceId {
        let mut service = fixture::service(&self.state, "web", replicas, &["app"], &[]);
        edit(&mut service.spec);
        let id = fixture::add_service(&mut self.state, service, self.now);
        self.run();
        id
    }

    /// Number of tasks that take requests.
    pub fn serving(&self, service: &ServiceId) -> usize {
        self.live(service).iter().filter(|t| t.status.state == TaskState::Running).count()
    }

    /// Like [`Self::run`]. Returns the fewest tasks that have taken requests at any time, and the most that were wanted.
    pub fn run_watching(&mut self, service: &ServiceId) -> (usize, usize) {
        let (mut fewest, mut most) = (usize::MAX, 0);
        loop {
            self.settle();
            (fewest, most) = (fewest.min(self.serving(service)), most.max(self.live(service).len()));
            if !self.agents() {
                return (fewest, most);
            }
        }
    }

    /// The wanted task that was created last.
    pub fn newest(&self, service: &ServiceId) -> Arc<Task> {
        self.live(service).into_iter().max_by_key(|t| t.meta.created_in).unwrap()
    }

    /// Sets a node's availability now.
    pub fn redescribe(&mut self, name: &str, edit: impl FnOnce(&mut NodeDescription)) {
        let mut description = Box::new(self.state.nodes.get(name).unwrap().description.clone().unwrap());
        edit(&mut description);
        let report =
            Command::ReportNode { id: fixture::node_id(name), status: None, description: Some(description) };
        fixture::must(&mut self.state, vec![report], self.now);
    }

    pub fn set_availability(&mut self, name: &str, availability: Availability) {
        let node = self.state.nodes.get(name).unwrap();
        let spec = NodeSpec { availability, ..node.spec.clone() };
        let command = Command::SetNodeSpec { id: node.id.clone(), expect: node.meta.version, spec };
        fixture::must(&mut self.state, vec![command], self.now);
    }

    pub fn end(&mut self, task: &Task, to: TaskState) {
        fixture::report(&mut self.state, task, to, self.now);
    }
}
