//! Services.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use super::{
    Caller, Condition, MeshOptions, Meta, Millis, NetworkAttachmentConfig, NetworkId, NodeId, Port, Protocol,
    Revision, ServiceId, TaskId, TaskSpec, Timestamp,
};

/// Label of a service. `true`: a slot only runs where its local volumes are. `false`: they may be left behind without a warning.
pub const FOLLOW_VOLUMES: &str = "rn.follow-volumes";
/// The label with the stack's name on all objects of a stack.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";

/// Label of a service whose first tasks have run elsewhere: the host names of their nodes, in the order of the slots, separated by
/// commas.
pub const HAS_RUN: &str = "rn.has-run";

/// How a published port is reached.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PublishMode {
    /// On every node, through the routing mesh.
    #[default]
    Ingress,
    /// On the nodes that run a task.
    Host,
}

/// How a service name resolves.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EndpointMode {
    /// To one virtual address per family.
    #[default]
    Vip,
    /// To the tasks' addresses.
    DnsRr,
}

/// A port of a service that is reachable from outside.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PortConfig {
    /// Optional name.
    pub name: String,
    /// Transport.
    pub protocol: Protocol,
    /// The port on which the tasks listen.
    pub target: Port,
    /// The port on the nodes. 0 in a spec = chosen from 30000-32767; 0 in host mode = chosen by the node.
    pub published: Port,
    /// For containers started by hand: the first free port from `published` to this one is taken (`-p 8095-8096:80`).
    pub last_published: Option<Port>,
    /// How it is reached.
    pub mode: PublishMode,
    /// The only address at which the node publishes it; none = all, unspecified = all of that family.
    pub host_ip: Option<IpAddr>,
    /// Options of the routing mesh.
    pub mesh: MeshOptions,
    /// Who may connect; none = those of the swarm's default.
    pub from: Option<super::policy::Clients>,
}

impl PortConfig {
    /// Parses a port that a container or an image exposes: `53/udp`, or `80` for TCP.
    ///
    /// # Errors
    /// What is wrong with the text.
    pub fn exposed(text: &str) -> Result<Self, &'static str> {
        let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let target = number.parse().ok().filter(|n| *n != 0).ok_or("a port is a number from 1 to 65535")?;
        let protocol = protocol.parse().map_err(|_| "a protocol is tcp, udp or sctp")?;
        Ok(Self { protocol, target, mode: PublishMode::Host, ..Self::default() })
    }

    /// Docker's `HostPort`: a number, a range, or empty for any free port.
    pub fn host_port(&self) -> String {
        match (self.published, self.last_published) {
            (0, _) => String::new(),
            (port, None) => port.to_string(),
            (first, Some(last)) => format!("{first}-{last}"),
        }
    }
}

/// How many tasks a service has, and whether they are to end (jobs).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceMode {
    /// This many replicas.
    Replicated(u64),
    /// One task on each active node that satisfies the constraints.
    Global,
    /// A job: this many tasks that run to completion.
    ReplicatedJob(ReplicatedJob),
    /// A job: one task that runs to completion on each active node that satisfies the constraints.
    GlobalJob,
}

/// Size of a replicated job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicatedJob {
    /// Tasks that have to complete successfully.
    pub total: u64,
    /// Maximum number of tasks that run at the same time.
    pub concurrent: u64,
}

impl ServiceMode {
    /// Whether it is a job: its tasks run to completion, once for each version of the spec.
    pub const fn is_job(self) -> bool {
        matches!(self, Self::ReplicatedJob(_) | Self::GlobalJob)
    }

    /// Whether there is one task per node.
    pub const fn is_global(self) -> bool {
        matches!(self, Self::Global | Self::GlobalJob)
    }

    /// The value of `--mode`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Replicated(_) => "replicated",
            Self::Global => "global",
            Self::ReplicatedJob(_) => "replicated-job",
            Self::GlobalJob => "global-job",
        }
    }
}

/// Whether an update stops the old task before it starts the new one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum UpdateOrder {
    /// The old one stops, then the new one starts.
    #[default]
    StopFirst,
    /// The old task stops once the new one is running.
    StartFirst,
}

/// What happens when an update fails.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FailureAction {
    /// The update stops until the user acts.
    #[default]
    Pause,
    /// The update continues.
    Continue,
    /// The service goes back to its previous spec.
    Rollback,
}

/// How tasks are replaced when the spec changes.
#[derive(Debug, Clone, PartialEq)]
pub struct UpdateConfig {
    /// Slots updated at the same time; 0 = all.
    pub parallelism: u64,
    /// Delay between slots.
    pub delay: Millis,
    /// What happens when the update fails.
    pub failure_action: FailureAction,
    /// How long a new task is monitored for failure.
    pub monitor: Millis,
    /// Tolerated share of failed tasks, 0 to 1.
    pub max_failure_ratio: f64,
    /// Whether the old or the new task goes first.
    pub order: UpdateOrder,
}

impl UpdateConfig {
    /// How many more slots may be replaced while `busy` ones are.
    pub fn room(&self, busy: usize) -> usize {
        match self.parallelism {
            0 => usize::MAX,
            n => usize::try_from(n).unwrap_or(usize::MAX).saturating_sub(busy),
        }
    }
}

impl Default for UpdateConfig {
    fn default() -> Self {
        Self {
            parallelism: 1,
            delay: Millis(0),
            failure_action: FailureAction::Pause,
            monitor: Millis::secs(5),
            max_failure_ratio: 0.0,
            order: UpdateOrder::StopFirst,
        }
    }
}

/// Progress of an update or a rollback, in Docker's states.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum UpdateState {
    /// Tasks are being replaced, or the last ones monitored.
    #[default]
    Updating,
    /// Failed; waits for the user.
    Paused,
    /// Finished.
    Completed,
    /// Tasks are being replaced by tasks of the previous spec.
    RollbackStarted,
    /// The rollback failed; waits for the user.
    RollbackPaused,
    /// The rollback is finished.
    RollbackCompleted,
}

impl UpdateState {
    /// Whether this is a state of a rollback.
    pub fn is_rollback(self) -> bool {
        matches!(
            self,
            UpdateState::RollbackStarted | UpdateState::RollbackPaused | UpdateState::RollbackCompleted
        )
    }

    /// Whether it waits for the user.
    pub fn is_paused(self) -> bool {
        matches!(self, UpdateState::Paused | UpdateState::RollbackPaused)
    }

    /// Whether tasks are being replaced or monitored.
    pub fn is_in_progress(self) -> bool {
        matches!(self, UpdateState::Updating | UpdateState::RollbackStarted)
    }

    /// The word that `service inspect` shows.
    pub const fn as_str(self) -> &'static str {
        match self {
            UpdateState::Updating => "updating",
            UpdateState::Paused => "paused",
            UpdateState::Completed => "completed",
            UpdateState::RollbackStarted => "rollback_started",
            UpdateState::RollbackPaused => "rollback_paused",
            UpdateState::RollbackCompleted => "rollback_completed",
        }
    }
}

/// Progress of a service's latest update or rollback.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UpdateStatus {
    /// The progress.
    pub state: UpdateState,
    /// When it began, by the leader's clock.
    pub started_at: Timestamp,
    /// When it finished; 0 = not yet.
    pub completed_at: Timestamp,
    /// What is happening, for the user.
    pub message: String,
    /// Slots that had to change when it began. The failure ratio is relative to this number.
    pub slots: u64,
    /// Why it was paused or rolled back; none for a rollback that no failure has preceded.
    pub failure: Option<UpdateFailure>,
}

/// The task because of which an update was paused or rolled back. This outlasts the task in the history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdateFailure {
    /// Its id.
    pub task: TaskId,
    /// Its name without the id: `web.1`.
    pub task_name: String,
    /// Where it was to run.
    pub node: Option<NodeId>,
    /// What it was to run.
    pub image: String,
    /// Its error, or how it has ended without one.
    pub reason: String,
    /// None if its program has not run.
    pub exit_code: Option<i32>,
}

/// How a service is reached.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EndpointSpec {
    /// What the service's name resolves to.
    pub mode: EndpointMode,
    /// Its published ports.
    pub ports: Vec<PortConfig>,
    /// Who may open connections to its tasks on overlays, beside those tasks themselves; none = everybody on the network.
    pub callers: Option<Vec<Caller>>,
}

/// What a user specifies for a service.
#[derive(Debug, Clone, PartialEq)]
pub struct ServiceSpec {
    /// Unique in the cluster; a DNS label.
    pub name: String,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// What each task runs.
    pub task: TaskSpec,
    /// Number of tasks.
    pub mode: ServiceMode,
    /// How tasks are updated; none = defaults.
    pub update: Option<UpdateConfig>,
    /// How tasks are rolled back; none = defaults.
    pub rollback: Option<UpdateConfig>,
    /// How it is reached.
    pub endpoint: EndpointSpec,
    /// JSON of fields that the client wrote in another form than the one stored here, so that `inspect` returns them as they
    /// were.
    pub as_written: String,
    /// For a stack's service: the settings that were changed since its last deployment, so that the next one can warn if it
    /// undoes them.
    pub manual_changes: BTreeSet<String>,
}

impl ServiceSpec {
    /// The value of [`FOLLOW_VOLUMES`]; none = it is not set.
    pub fn follows_volumes(&self) -> Option<bool> {
        match self.labels.get(FOLLOW_VOLUMES)?.as_str() {
            "" | "true" => Some(true),
            "false" => Some(false),
            _ => None,
        }
    }

    /// Whether the client has switched AppArmor off. Below cluster level 2, only the text says so.
    pub fn is_written_without_apparmor(&self) -> bool {
        self.as_written.contains(r#""AppArmor":{"Mode":"disabled"}"#)
    }

    /// Whether any port goes through the routing mesh.
    pub fn uses_ingress(&self) -> bool {
        self.endpoint.uses_ingress()
    }

    /// Whether its tasks use their nodes' own networks.
    pub fn is_on_host_network(&self) -> bool {
        self.task.is_on_host_network(self.uses_ingress())
    }

    /// Whether it names that network in vain.
    pub fn ignores_host_network(&self) -> bool {
        self.task.names_host_network() && !self.is_on_host_network()
    }
}

impl EndpointSpec {
    /// Whether any port goes through the routing mesh.
    pub fn uses_ingress(&self) -> bool {
        self.ports.iter().any(|p| p.mode == PublishMode::Ingress)
    }
}

/// A service's virtual addresses on one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vip {
    /// The network.
    pub network: NetworkId,
    /// One address per family of the network.
    pub addrs: Vec<IpAddr>,
}

/// The allocator's result.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceAllocation {
    /// The spec's ports, in the same order, with all mesh ports assigned.
    pub ports: Vec<PortConfig>,
    /// One entry for each overlay of the spec, plus one on `ingress` if the service publishes there (unused, but shown by
    /// Docker's API); empty for dnsrr.
    pub vips: Vec<Vip>,
    /// The version of the spec for which this was allocated.
    pub of_version: Revision,
}

/// A service.
#[derive(Debug, Clone, PartialEq)]
pub struct Service {
    /// Its id.
    pub id: ServiceId,
    /// Creation and last change.
    pub meta: Meta,
    /// What the user specified.
    pub spec: ServiceSpec,
    /// The spec before the last update. Boxed, because it would be half of the size of each service.
    pub previous_spec: Option<Box<ServiceSpec>>,
    /// The log entry that last changed the spec.
    pub spec_version: Revision,
    /// None until the allocator has run; `conditions` says what is missing.
    pub allocation: Option<ServiceAllocation>,
    /// Why it is not as requested.
    pub conditions: Vec<Condition>,
    /// Progress of the latest update; none until an update has changed tasks.
    pub update_status: Option<UpdateStatus>,
    /// When the current run of a job was requested; 0 = not a job. The run itself is identified by `spec_version`.
    pub executed_at: Timestamp,
}

impl Service {
    /// A service that is neither stored nor allocated yet.
    pub fn new(id: ServiceId, spec: ServiceSpec) -> Self {
        Self {
            id,
            meta: Meta::default(),
            spec,
            previous_spec: None,
            spec_version: Revision::default(),
            allocation: None,
            conditions: Vec::new(),
            update_status: None,
            executed_at: Timestamp::default(),
        }
    }
}

/// What nodes know of a service: how it is reached. What its tasks run may contain passwords, so a node only gets that with its
/// own tasks.
#[derive(Debug, Clone, PartialEq)]
pub struct ServiceOutline {
    /// Its id.
    pub id: ServiceId,
    /// Its name.
    pub name: String,
    /// Its labels, for templates and for services that restrict their callers.
    pub labels: BTreeMap<String, String>,
    /// The networks of its tasks.
    pub networks: Vec<NetworkAttachmentConfig>,
    /// How it is reached, as the user specified.
    pub endpoint: EndpointSpec,
    /// Its allocated ports: see [`ServiceAllocation::ports`].
    pub ports: Vec<PortConfig>,
    /// Its virtual IPs: see [`ServiceAllocation::vips`].
    pub vips: Vec<Vip>,
}

impl From<&Service> for ServiceOutline {
    fn from(Service { id, spec, allocation, .. }: &Service) -> Self {
        let ServiceAllocation { ports, vips, .. } = allocation.clone().unwrap_or_default();
        Self {
            id: id.clone(),
            name: spec.name.clone(),
            labels: spec.labels.clone(),
            networks: spec.task.networks.clone(),
            endpoint: spec.endpoint.clone(),
            ports: with_clients_of(&spec.endpoint.ports, ports),
            vips,
        }
    }
}

/// The allocated ports with the clients that the spec names. The allocation follows an update a moment later than the labels, so a
/// node might otherwise enforce the old clients, which were only audited.
fn with_clients_of(asked: &[PortConfig], mut allocated: Vec<PortConfig>) -> Vec<PortConfig> {
    if asked.iter().map(|port| &port.from).eq(allocated.iter().map(|port| &port.from)) {
        return allocated;
    }
    let key = |port: &PortConfig, published| (port.protocol, port.mode, port.host_ip, port.target, published);
    let clients: BTreeMap<_, _> = asked.iter().map(|port| (key(port, port.published), &port.from)).collect();
    for port in &mut allocated {
        let chosen = || clients.get(&key(port, 0));
        if let Some(from) = clients.get(&key(port, port.published)).or_else(chosen) {
            port.from.clone_from(from);
        }
    }
    allocated
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outline_has_the_specs_clients_before_the_allocation_follows() {
        let port = |published, target, from: &str| PortConfig {
            published,
            target,
            from: from.parse().ok(),
            ..PortConfig::default()
        };
        let allocated = vec![port(8080, 80, "none"), port(30000, 81, "none"), port(8082, 82, "none")];
        let asked = [port(0, 81, "10.0.0.0/8"), port(8080, 80, "any")];
        let expected = [port(8080, 80, "any"), port(30000, 81, "10.0.0.0/8"), port(8082, 82, "none")];
        assert_ne!(allocated, expected);
        assert_eq!(with_clients_of(&asked, allocated), expected);
    }
}
