//! A node as the scheduler sees it: its resources, and what its tasks use.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use proto::model::{
    GenericResources, Millis, Node, Port, PortConfig, Protocol, PublishMode, Resources, Revision, ServiceId,
    Task, TaskState, Timestamp,
};

use super::succession::{Fate, Successions};
use crate::store::state::State;

/// Failures of a service version within this time count against a node (swarmkit `scheduler/nodeinfo.go`).
const FAILURE_WINDOW: Millis = Millis::secs(5 * 60);
/// With this many failures, a node is only used as a last resort. By default, the history of a slot has no more than this many
/// ended tasks beside the new one. (Swarm counts to 5, in the leader's memory.)
const MAX_FAILURES: u32 = 4;

/// A node and the resources that its tasks use. Includes tasks placed earlier in the same plan.
#[derive(Debug, Clone)]
pub struct NodeInfo {
    /// The node.
    pub node: Arc<Node>,
    /// Number of tasks that should run here, by service.
    by_service: HashMap<ServiceId, u64>,
    /// How many of them are about to be replaced elsewhere.
    leaving: HashMap<ServiceId, u64>,
    /// The tasks that this plan has placed here.
    given: Vec<(Arc<Task>, GenericResources)>,
    /// Number of tasks here that have not ended.
    total: u64,
    reserved: Resources,
    /// Generic resources that are not assigned.
    generic: GenericResources,
    host_ports: BTreeMap<(Protocol, Port), Vec<PortConfig>>,
    failures: HashMap<(ServiceId, Revision), u32>,
}

impl NodeInfo {
    /// The node and what runs on it at this state.
    pub(super) fn of(node: &Arc<Node>, state: &State, now: Timestamp, successions: &Successions<'_>) -> Self {
        let is_inherited = |task: &Task| successions.fate(task) == Fate::Inherited;
        let mut info = Self {
            node: node.clone(),
            by_service: HashMap::new(),
            leaving: HashMap::new(),
            given: Vec::new(),
            total: 0,
            reserved: Resources::default(),
            generic: state.generic_resources_left(node, is_inherited),
            host_ports: BTreeMap::new(),
            failures: HashMap::new(),
        };
        for task in state.tasks_by_node(&node.id) {
            // A global service's task that is not placed yet uses no resources.
            if task.status.state >= TaskState::Assigned && !is_inherited(task) {
                info.add(task, successions.fate(task));
            }
            let failed = matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
            if failed && task.ended_at.distance(now) < FAILURE_WINDOW {
                *info.failures.entry((task.service_id.clone(), task.spec_version)).or_default() += 1;
            }
        }
        info
    }

    /// Counts the node's tasks again, after their fates have changed.
    pub(super) fn recount(&mut self, state: &State, now: Timestamp, successions: &Successions<'_>) {
        let fresh = Self::of(&self.node, state, now, successions);
        let before = std::mem::replace(self, fresh);
        before.given.into_iter().for_each(|(task, generic)| self.hold(task, generic));
    }

    /// Counts a task that is, or is about to be, on this node. It holds its resources until it has ended.
    fn add(&mut self, task: &Task, fate: Fate) {
        if task.status.state.is_terminal() {
            return;
        }
        self.total += 1;
        let reserved = task.spec.reservations;
        self.reserved.nano_cpus = self.reserved.nano_cpus.saturating_add(reserved.nano_cpus);
        self.reserved.memory_bytes = self.reserved.memory_bytes.saturating_add(reserved.memory_bytes);
        for port in host_ports(task) {
            self.host_ports.entry((port.protocol, port.published)).or_default().push(port.clone());
        }
        if task.desired <= TaskState::Running {
            *self.by_service.entry(task.service_id.clone()).or_default() += 1;
            if fate == Fate::Leaves {
                *self.leaving_mut(&task.service_id) += 1;
            }
        }
    }

    /// How many of a service's tasks here are about to be replaced elsewhere.
    pub(super) fn leaving_mut(&mut self, service: &ServiceId) -> &mut u64 {
        self.leaving.entry(service.clone()).or_default()
    }

    /// Counts a task that is about to be placed here, and assigns its generic resources.
    pub fn give(&mut self, task: &Arc<Task>) -> GenericResources {
        // The filters have made sure that there are enough.
        let generic = self.generic.claim(&task.spec.generic_resources).unwrap_or_default();
        self.hold(task.clone(), generic.clone());
        generic
    }

    fn hold(&mut self, task: Arc<Task>, generic: GenericResources) {
        self.add(&task, Fate::Stays);
        self.generic.take(&generic);
        self.given.push((task, generic));
    }

    /// Generic resources that are not assigned.
    pub fn generic(&self) -> &GenericResources {
        &self.generic
    }

    /// Number of tasks of a service that should run here.
    pub fn replicas_of(&self, service: &ServiceId) -> u64 {
        self.by_service.get(service).copied().unwrap_or_default()
    }

    /// How many of them are to stay.
    pub fn tasks_of(&self, service: &ServiceId) -> u64 {
        self.replicas_of(service).saturating_sub(self.leaving.get(service).copied().unwrap_or_default())
    }

    /// Number of tasks here that have not ended.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Resources left to reserve; zero until the node has described itself.
    pub fn available(&self) -> Resources {
        let (cpus, memory) = self.node.description.as_ref().map_or((0, 0), |d| (d.nano_cpus, d.memory_bytes));
        Resources {
            nano_cpus: cpus.saturating_sub(self.reserved.nano_cpus),
            memory_bytes: memory.saturating_sub(self.reserved.memory_bytes),
            pids: 0,
        }
    }

    /// Whether a task here uses this host port at an overlapping address.
    pub fn holds_port(&self, port: &PortConfig) -> bool {
        let held = self.host_ports.get(&(port.protocol, port.published));
        held.into_iter().flatten().any(|held| held.overlaps(port))
    }

    /// Whether tasks of this service version keep failing here.
    pub fn is_failing(&self, task: &Task) -> bool {
        let key = (task.service_id.clone(), task.spec_version);
        self.failures.get(&key).is_some_and(|n| *n >= MAX_FAILURES)
    }
}

/// The fixed host ports that a task uses on its node.
pub(super) fn host_ports(task: &Task) -> impl Iterator<Item = &PortConfig> {
    let ports = task.allocation.iter().flat_map(|a| &a.ports);
    ports.filter(|p| p.mode == PublishMode::Host && p.published != 0)
}
