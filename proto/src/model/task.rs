//! Tasks.

use std::{collections::BTreeMap, fmt, net::IpAddr};

use super::{
    Condition, ContainerId, ContainerSpec, GenericResources, LogDriver, Meta, Millis, NetworkId, NodeId,
    PortConfig, Revision, ServiceId, Severity, SubnetAddr, TaskId, Timestamp,
};

/// State of a task, in the order of its life cycle. The observed state only rises (swarmkit `design/task_model.md`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TaskState {
    /// Created by the orchestrator.
    #[default]
    New,
    /// Has its addresses; waits for a node.
    Pending,
    /// The scheduler has chosen a node.
    Assigned,
    /// The node has received it.
    Accepted,
    /// The node prepares image, mounts and network.
    Preparing,
    /// Prepared, and could start.
    Ready,
    /// Starting.
    Starting,
    /// Running, and healthy if it has a health check.
    Running,
    /// Ended with exit code 0.
    Complete,
    /// Stopped on request.
    Shutdown,
    /// Ended with an error.
    Failed,
    /// The node cannot run it.
    Rejected,
    /// A desired state only: stop the task, then delete it.
    Remove,
    /// Its node has been unavailable for too long.
    Orphaned,
}

impl TaskState {
    /// All states, in order.
    pub const ALL: [Self; 14] = [
        Self::New,
        Self::Pending,
        Self::Assigned,
        Self::Accepted,
        Self::Preparing,
        Self::Ready,
        Self::Starting,
        Self::Running,
        Self::Complete,
        Self::Shutdown,
        Self::Failed,
        Self::Rejected,
        Self::Remove,
        Self::Orphaned,
    ];

    /// Whether the task has ended, for whatever reason.
    pub fn is_terminal(self) -> bool {
        self > TaskState::Running
    }

    /// The message of a node's status that says no more than the state, in swarmkit's words.
    pub const fn message(self) -> &'static str {
        match self {
            Self::Accepted => "accepted",
            Self::Preparing | Self::Rejected => "preparing",
            Self::Ready => "prepared",
            Self::Starting => "starting",
            Self::Running | Self::Failed => "started",
            Self::Complete => "finished",
            Self::Shutdown => "shutdown",
            Self::New | Self::Pending | Self::Assigned | Self::Remove | Self::Orphaned => "",
        }
    }

    /// The word shown by `service ps`.
    pub const fn as_str(self) -> &'static str {
        match self {
            TaskState::New => "New",
            TaskState::Pending => "Pending",
            TaskState::Assigned => "Assigned",
            TaskState::Accepted => "Accepted",
            TaskState::Preparing => "Preparing",
            TaskState::Ready => "Ready",
            TaskState::Starting => "Starting",
            TaskState::Running => "Running",
            TaskState::Complete => "Complete",
            TaskState::Shutdown => "Shutdown",
            TaskState::Failed => "Failed",
            TaskState::Rejected => "Rejected",
            TaskState::Remove => "Remove",
            TaskState::Orphaned => "Orphaned",
        }
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Amounts of resources; 0 = not set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Resources {
    /// CPUs in billionths of a CPU.
    pub nano_cpus: u64,
    /// Memory in bytes.
    pub memory_bytes: u64,
    /// Number of processes (limits only).
    pub pids: u64,
}

/// When an ended task is replaced.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RestartCondition {
    /// Never.
    None,
    /// After a failure.
    OnFailure,
    /// Always.
    #[default]
    Any,
}

/// How a finished task is replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestartPolicy {
    /// When.
    pub condition: RestartCondition,
    /// Delay before the replacement starts. Default 5 s.
    pub delay: Millis,
    /// Maximum number of restarts; 0 = unlimited.
    pub max_attempts: u64,
    /// Only restarts within this window count; 0 = all.
    pub window: Millis,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self { condition: RestartCondition::Any, delay: Millis::secs(5), max_attempts: 0, window: Millis(0) }
    }
}

/// How often a slot was restarted with its present spec.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Restarts {
    /// All of them.
    pub count: u64,
    /// The times of those that may still be within the policy's window; empty if it has none.
    pub recent: Vec<Timestamp>,
}

/// Constraints on the nodes that may run tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Placement {
    /// `key==value` or `key!=value`; all must hold.
    pub constraints: Vec<String>,
    /// `spread=node.labels.X`.
    pub preferences: Vec<String>,
    /// Maximum number of replicas per node; 0 = unlimited.
    pub max_replicas: u64,
    /// The image's platforms as `os/arch`, where an empty part matches all; none = unknown. Nodes of these come first.
    pub platforms: Vec<String>,
}

/// Connects tasks to a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkAttachmentConfig {
    /// The network. A request may name it; the API replaces the name with the id before the spec is stored.
    pub target: String,
    /// Network aliases of the service.
    pub aliases: Vec<String>,
    /// Driver options.
    pub driver_opts: BTreeMap<String, String>,
}

/// Option with the virtual IPs that the user wants for a service on a network: comma separated, at most one per family. It
/// is a driver option so that every client of Docker's API can set it.
pub const OPTION_VIP: &str = "rn.vip";

impl NetworkAttachmentConfig {
    /// Whether it is a network that each node has by itself, and that therefore keeps its name.
    pub fn is_predefined(&self) -> bool {
        [HOST_NETWORK, BRIDGE_NETWORK].contains(&self.target.as_str())
    }

    /// The virtual IPs that the user wants on this network.
    ///
    /// # Errors
    /// The part of [`OPTION_VIP`] that is not an address.
    pub fn wanted_vips(&self) -> Result<Vec<IpAddr>, &str> {
        let text = self.driver_opts.get(OPTION_VIP).map_or("", String::as_str);
        let named = text.split(',').map(str::trim).filter(|addr| !addr.is_empty());
        named.map(|addr| addr.parse().map_err(|_| addr)).collect()
    }

    /// Whether both mean the same to a task. Virtual IPs do not count, since they belong to the service.
    pub fn is_same_to_tasks(&self, other: &Self) -> bool {
        let options = self.driver_opts.iter().filter(|(key, _)| *key != OPTION_VIP);
        let others = other.driver_opts.iter().filter(|(key, _)| *key != OPTION_VIP);
        (&self.target, &self.aliases) == (&other.target, &other.aliases) && options.eq(others)
    }
}

/// What each task of a service runs, and where.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaskSpec {
    /// What runs.
    pub container: ContainerSpec,
    /// Upper limits.
    pub limits: Resources,
    /// Resources that the scheduler reserves for each task.
    pub reservations: Resources,
    /// Number of generic resources reserved for each task, by kind.
    pub generic_resources: BTreeMap<String, u64>,
    /// Restart policy; none = defaults.
    pub restart: Option<RestartPolicy>,
    /// Constraints on its node.
    pub placement: Placement,
    /// Its networks.
    pub networks: Vec<NetworkAttachmentConfig>,
    /// Incremented by `service update --force`, so that tasks are replaced without another change.
    pub force_update: u64,
}

/// The predefined network `host`: the machine's own network.
pub const HOST_NETWORK: &str = "host";

/// The predefined default network, for containers whose users name none.
pub const BRIDGE_NETWORK: &str = "bridge";

/// The gateway bridge, through which tasks reach their node and the outside. Users may create it themselves to choose its
/// options.
pub const GATEWAY_NETWORK: &str = "rn_gwbridge";

/// The predefined network `none`: a loopback interface only.
pub const NO_NETWORK: &str = "none";

impl TaskSpec {
    /// Whether it names its node's own network. That has no effect beside another network, or beside ports of the routing
    /// mesh, as in Docker 26.
    pub fn names_host_network(&self) -> bool {
        self.networks.iter().any(|n| n.target == HOST_NETWORK)
    }

    /// Whether the task uses its node's own network, given whether it has ports of the routing mesh.
    pub fn is_on_host_network(&self, uses_ingress: bool) -> bool {
        self.names_host_network() && self.networks.len() == 1 && !uses_ingress
    }

    /// Whether the task is connected to its node's default bridge.
    pub fn is_on_default_bridge(&self) -> bool {
        self.networks.iter().any(|n| n.target == BRIDGE_NETWORK)
    }
}

/// A task's attachment to one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attachment {
    /// The network.
    pub network: NetworkId,
    /// One address per family.
    pub addrs: Vec<SubnetAddr>,
    /// Network aliases, as in the spec.
    pub aliases: Vec<String>,
}

/// The allocator's result.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaskAllocation {
    /// Attachments to overlays, in the spec's order.
    pub attachments: Vec<Attachment>,
    /// Its addresses on `ingress`; empty unless its service publishes mesh ports.
    pub ingress_addrs: Vec<IpAddr>,
    /// The service's ports at the time of allocation.
    pub ports: Vec<PortConfig>,
}

/// Status of a task. Written by the agent, and by allocator and scheduler for the states before that.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaskStatus {
    /// The observed state.
    pub state: TaskState,
    /// When it entered that state, by the leader's clock (translated from the node's).
    pub at: Timestamp,
    /// What is happening.
    pub message: String,
    /// What went wrong.
    pub err: String,
    /// Its container; empty until there is one.
    pub container_id: String,
    /// PID of its first process; 0 = none.
    pub pid: u32,
    /// Exit code, once it has ended.
    pub exit_code: Option<i32>,
    /// Host-mode ports that the node has bound.
    pub ports: Vec<PortConfig>,
    /// On overlays, it is reached over IPv4 only. Gossip says so first; this is for the managers' list of endpoints.
    pub ipv4_only: bool,
    /// The same through the routing mesh.
    pub ipv4_only_by_mesh: bool,
}

/// A place of a service: the number of a slot or, for a global service, a node.
pub type SlotId<'a> = (&'a ServiceId, u64, Option<&'a NodeId>);

/// A task.
#[derive(Debug, Clone, PartialEq)]
pub struct Task {
    /// Its id.
    pub id: TaskId,
    /// Creation and last change.
    pub meta: Meta,
    /// Its service.
    pub service_id: ServiceId,
    /// Name of its service, which is unique and never changes.
    pub service_name: String,
    /// Slot: the 1-based position in a replicated service or job; 0 in a global one.
    pub slot: u64,
    /// What to run: a copy from the service, so that workers do not need the service itself.
    pub spec: TaskSpec,
    /// The version of the service's spec that it was created from.
    pub spec_version: Revision,
    /// Its addresses; none until the allocator has run.
    pub allocation: Option<TaskAllocation>,
    /// Its node; none until the scheduler has run.
    pub node_id: Option<NodeId>,
    /// `Accepted` (see [`Task::is_successor`]), `Ready` (prepare, but do not start yet), `Running`, `Shutdown` or `Remove`.
    pub desired: TaskState,
    /// The status that its node reports.
    pub status: TaskStatus,
    /// Why it is pending.
    pub conditions: Vec<Condition>,
    /// Delay of a restart: the desired state does not become `Running` before this time.
    pub start_after: Timestamp,
    /// When the managers learned that it runs, by the leader's clock; 0 = never.
    pub running_at: Timestamp,
    /// When the managers learned that it has ended, by the leader's clock; 0 = not yet.
    pub ended_at: Timestamp,
    /// Set if this task only holds the addresses of a container that a user started by hand on the node. There is no service
    /// then: `service_id` is a fresh id, and `service_name` is the container's name.
    pub attached_container: Option<ContainerId>,
    /// Belongs to a job: it is expected to complete.
    pub job: bool,
    /// The generic resources that the scheduler has assigned to it.
    pub generic_resources: GenericResources,
    /// Log driver if the service does not choose one: the cluster's default when the task was created. A later change of
    /// that default does not replace tasks.
    pub log_driver: Option<LogDriver>,
    /// The log entry that asked to move it to another node; 0 = none has.
    pub evicted_in: Revision,
    /// Those of its slot, up to its own creation. Only recorded if the restart policy limits them.
    pub restarts: Option<Restarts>,
}

impl Task {
    /// A task that is wanted running, and has no slot, spec, addresses or node yet.
    pub fn new(id: TaskId, service_id: ServiceId, service_name: String) -> Self {
        Self {
            id,
            meta: Meta::default(),
            service_id,
            service_name,
            slot: 0,
            spec: TaskSpec::default(),
            spec_version: Revision::default(),
            allocation: None,
            node_id: None,
            desired: TaskState::Running,
            status: TaskStatus::default(),
            conditions: Vec::new(),
            start_after: Timestamp::default(),
            running_at: Timestamp::default(),
            ended_at: Timestamp::default(),
            attached_container: None,
            job: false,
            generic_resources: GenericResources::default(),
            log_driver: None,
            evicted_in: Revision::default(),
            restarts: None,
        }
    }

    /// The task that holds the addresses of a container started by hand: assigned and wanted running from the beginning.
    pub fn attached(
        container: ContainerId,
        name: String,
        spec: TaskSpec,
        allocation: TaskAllocation,
    ) -> Self {
        Self {
            spec,
            allocation: Some(allocation),
            status: TaskStatus { state: TaskState::Assigned, ..TaskStatus::default() },
            attached_container: Some(container),
            ..Self::new(TaskId::random(), ServiceId::random(), name)
        }
    }

    /// What it shares with the tasks that it replaces, and with those that replace it.
    pub fn slot_id(&self) -> SlotId<'_> {
        (&self.service_id, self.slot, self.node_id.as_ref().filter(|_| self.slot == 0))
    }

    /// Whether it is to replace a task that has not stopped yet. Its node only fetches the image and then reports `Ready`,
    /// so the two can be given the same ports and resources.
    pub fn is_successor(&self) -> bool {
        self.desired == TaskState::Accepted
    }

    /// Whether it is to move to another node, for the sake of an even spread.
    pub fn is_evicted(&self) -> bool {
        self.evicted_in != Revision::default()
    }

    /// Whether it has ever been running.
    pub fn has_run(&self) -> bool {
        self.running_at != Timestamp::default()
    }

    /// What users call it: `task web.1.x`, `container db`.
    pub fn described(&self) -> String {
        let kind = if self.attached_container.is_some() { "container" } else { "task" };
        format!("{kind} {}", self.name())
    }

    /// Why it cannot get addresses or a node.
    pub fn obstacle(&self) -> Option<&Condition> {
        self.conditions.iter().find(|condition| condition.kind.code().severity() == Severity::Error)
    }

    /// What went wrong, what it waits for if it is not running, or what is unusual if it is; empty if there is nothing to
    /// report.
    pub fn reason(&self) -> &str {
        let TaskStatus { state, err, message, .. } = &self.status;
        match self.conditions.first() {
            _ if !err.is_empty() => err,
            _ if let Some(obstacle) = self.obstacle().filter(|_| *state < TaskState::Running) => {
                &obstacle.message
            }
            _ if *state == TaskState::Ready && self.desired <= TaskState::Ready => {
                if self.start_after > self.meta.created_at {
                    "waiting for the restart delay to pass"
                } else {
                    "waiting for the previous task to stop"
                }
            }
            // What the node reports beyond the state: `pulling …`, `waiting for port 80/tcp`.
            _ if (TaskState::Preparing..=TaskState::Running).contains(state)
                && message != state.message() =>
            {
                message
            }
            Some(condition) if *state <= TaskState::Running => &condition.message,
            _ => "",
        }
    }

    /// Whether it is a job's task that has completed.
    pub fn is_complete(&self) -> bool {
        self.job && self.status.state == TaskState::Complete
    }

    /// Its slot as Docker numbers it: from 1 in a replicated service, from 0 in a job; 0 in a global one.
    pub fn docker_slot(&self) -> u64 {
        if self.job { self.slot.saturating_sub(1) } else { self.slot }
    }

    /// `service.slot.id` for a replicated service, `service.node.id` for a global one; also the container's name. For a
    /// container started by hand, the name that the user chose. The first task of a job has the node in place of the slot,
    /// as in Docker.
    pub fn name(&self) -> String {
        if self.attached_container.is_some() {
            return self.service_name.clone();
        }
        match (self.docker_slot(), &self.node_id) {
            (0, Some(node)) => format!("{}.{}.{}", self.service_name, node, self.id),
            (slot, _) => format!("{}.{}.{}", self.service_name, slot, self.id),
        }
    }
}
