//! A single start of a container, supervised as a workload.

use std::{net::IpAddr, sync::Arc, time::Duration};

use gossip::Gossip;
use proto::{
    error::ApiError,
    model::{
        Attachment, AttachmentId, BRIDGE_NETWORK, ContainerSpec, Definition, Endpoint, EndpointSettings,
        InterfaceSettings, NetworkMode, NodeId, Owner, SubnetAddr, Task, TaskId, TaskState, TaskStatus,
        Timestamp, Workload, WorkloadId,
    },
    rules,
};
use runtime::{Container, ContainerRecord, ContainerState};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{Containers, SwarmServices, own_network::OwnNetwork, shared_network::OthersNetwork};
use crate::tasks::{Deps, Network, NodeName, supervise};

/// How long to wait until the managers know that it has ended.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// A start of the container, under supervision.
pub(super) struct Run {
    pub(super) workload: Arc<Workload>,
    pub(super) desired: watch::Sender<Option<Arc<Workload>>>,
    /// Statuses from the supervisor, with the error if the start has failed.
    pub(super) statuses: mpsc::UnboundedReceiver<(TaskStatus, Option<ApiError>)>,
    pub(super) actor: AbortOnDropHandle<WorkloadId>,
    /// Set if a task in the managers' state holds its addresses.
    pub(super) swarm: Option<Arc<SwarmServices>>,
    pub(super) began: Instant,
    /// When it is killed, after it was told to stop.
    pub(super) kill_at: Option<Instant>,
    pub(super) up: bool,
}

impl Run {
    /// Starts a supervisor for a workload, in any network mode. `found`: the container runs already.
    pub(super) fn begin(
        containers: &Containers,
        mode: NetworkMode<'_>,
        workload: Arc<Workload>,
        swarm: Option<Arc<SwarmServices>>,
        found: Option<Container>,
    ) -> Self {
        let (desired, wished) = watch::channel(Some(workload.clone()));
        let ((sink, statuses), shared) = (mpsc::unbounded_channel(), &containers.0);
        let (gossip, assigned, node) = match &swarm {
            Some(swarm) => (swarm.gossip.clone(), swarm.assigned.clone(), swarm.node.clone()),
            None => {
                let node = NodeName { id: NodeId::random(), hostname: runtime::hostname() };
                (Gossip::silent(), watch::channel(Arc::default()).1, node)
            }
        };
        let network: Arc<dyn Network> = match mode {
            NetworkMode::None => Arc::new(shared.no_network.clone()),
            NetworkMode::Container(other) => {
                Arc::new(OthersNetwork::new(containers.clone(), other.to_owned()))
            }
            NetworkMode::Networks => shared.network.clone(),
            NetworkMode::Host => Arc::new(OwnNetwork),
        };
        let defaults = shared.defaults.clone();
        let deps =
            Deps::new(node, defaults, shared.runtime.clone(), network, gossip, Arc::new(sink), assigned);
        let up = found.is_some();
        let settling = containers.settling().clone().filter(|_| up);
        let actor = AbortOnDropHandle::new(supervise(deps, workload.clone(), wished, found, settling));
        let (began, kill_at) = (Instant::now(), None);
        Self { workload, desired, statuses, actor, swarm, began, kill_at, up }
    }

    /// The task that holds its addresses on the swarm's networks, if any.
    pub(super) fn attachment(&self) -> Option<(&Arc<SwarmServices>, &TaskId)> {
        Some((self.swarm.as_ref()?, &self.workload.owner.attachment()?.task))
    }

    /// Waits a moment until the managers know that it has ended, so that its addresses and networks are free.
    pub(super) fn reported(&self) -> impl Future<Output = ()> + Send + use<> {
        let attachment = self.attachment().map(|(swarm, task)| (swarm.reports.clone(), task.clone()));
        async move {
            if let Some((reports, id)) = attachment {
                let _ = timeout(REPORT_TIMEOUT, reports.delivered(|task| *task == id)).await;
            }
        }
    }

    /// Forwards a status to the managers if a task holds its addresses.
    pub(super) fn forward(&self, status: TaskStatus) {
        if let Some((swarm, task)) = self.attachment() {
            swarm.reports.report(task.clone(), status);
        }
    }
}

/// The final status of a task that no container uses any more.
pub(super) fn released(why: &str) -> TaskStatus {
    TaskStatus {
        state: TaskState::Shutdown,
        at: Timestamp::now(),
        message: why.to_owned(),
        ..TaskStatus::default()
    }
}

/// The status of a container that ended while nobody watched it.
pub(super) fn ended(container: &Container) -> Option<TaskStatus> {
    let ContainerState::Exited(end) = &container.state else { return None };
    let state = if end.code == 0 && end.error.is_empty() { TaskState::Complete } else { TaskState::Failed };
    Some(TaskStatus { state, err: end.error.clone(), exit_code: Some(end.code), ..TaskStatus::default() })
}

/// Converts a container to a workload. `task` is the task that holds its addresses on the swarm's networks.
pub(super) fn workload(definition: &Definition, task: Option<&Task>) -> Workload {
    let allocation = task.and_then(|task| task.allocation.clone()).unwrap_or_default();
    let attachment =
        task.map(|task| AttachmentId { task: task.id.clone(), service: task.service_id.clone() });
    let unknown = || TaskStatus { state: TaskState::Assigned, ..TaskStatus::default() };
    Workload {
        id: WorkloadId::from(&definition.id),
        name: definition.name.clone(),
        spec: definition.spec.clone(),
        limits: definition.limits,
        host_network: definition.is_on_host_network(),
        endpoints: endpoints(definition, allocation.attachments),
        ingress_addrs: allocation.ingress_addrs,
        ports: definition.ports.clone(),
        desired: TaskState::Running,
        status: task.map_or_else(unknown, |task| task.status.clone()),
        owner: Owner::User {
            container: definition.id.clone(),
            attachment,
            auto_remove: definition.auto_remove,
        },
    }
}

/// The workload of a container that runs already. It has the id by which its sandbox and interfaces are named in the kernel: a
/// daemon of format 1 has named them after the task, and that lasts until the container ends.
pub(super) fn running(definition: &Definition, task: Option<&Task>, record: &ContainerRecord) -> Workload {
    let mut workload = workload(definition, task);
    let sandbox = record.netns.as_ref().filter(|_| definition.has_sandbox());
    if let Some(id) = sandbox.and_then(|path| path.file_name()?.to_str()?.parse().ok()) {
        workload.id = id;
    }
    workload.status.state = TaskState::Running;
    workload
}

/// Its endpoints. The task's attachments are in the order of the definition's swarm networks.
fn endpoints(definition: &Definition, of_swarm: Vec<Attachment>) -> Vec<Endpoint> {
    let mut of_swarm = of_swarm.into_iter();
    let mut endpoints = Vec::new();
    for interface in &definition.interfaces {
        let settings = definition.networks.iter().find(|n| n.network == interface.network);
        let settings = settings.cloned().unwrap_or_default();
        let made = match &interface.local {
            Some((network, addrs)) => Some(Endpoint::new(network.clone(), interface.number, addrs.clone())),
            None => of_swarm.next().map(|a| Endpoint::of_swarm(interface.number, a)),
        };
        endpoints.extend(made.map(|made| of_container(made, &settings, definition)));
    }
    endpoints
}

/// Adds the user's settings to an endpoint, and on the default bridge the ports that links open.
pub(super) fn of_container(
    endpoint: Endpoint,
    settings: &EndpointSettings,
    definition: &Definition,
) -> Endpoint {
    let ports = definition.exposed.iter().chain(&definition.ports);
    let exposed = ports.filter(|_| settings.network == BRIDGE_NETWORK).cloned().collect();
    with_settings(Endpoint { exposed, ..endpoint }, settings, &definition.spec)
}

/// Adds the user's settings to an endpoint.
pub(super) fn with_settings(
    endpoint: Endpoint,
    settings: &EndpointSettings,
    spec: &ContainerSpec,
) -> Endpoint {
    // Checked when the container was created.
    let options = rules::interface::options(&settings.driver_opts).unwrap_or_default();
    // Prefix lengths of the link-local ranges, as in Docker: 169.254.0.0/16 and fe80::/64.
    let link_local = |addr: &IpAddr| SubnetAddr { addr: *addr, prefix: if addr.is_ipv4() { 16 } else { 64 } };
    // If the managers assign no addresses here, this machine uses the requested ones.
    let addrs = match endpoint.addrs.is_empty() {
        true => settings.addrs.iter().copied().map(SubnetAddr::single).collect(),
        false => endpoint.addrs.clone(),
    };
    let is_bridge = settings.network == BRIDGE_NETWORK;
    let endpoint = Endpoint {
        addrs,
        mac: settings.mac,
        aliases: settings.aliases.clone(),
        gateway_priority: settings.gateway_priority,
        // On the default bridge, links are lines in /etc/hosts instead.
        links: settings.links.iter().filter(|_| !is_bridge).cloned().collect(),
        linked: settings
            .links
            .iter()
            .filter(|_| is_bridge)
            .filter_map(|l| l.container.parse().ok())
            .collect(),
        interface: InterfaceSettings {
            name: options.name,
            addrs: settings.link_local.iter().map(link_local).collect(),
            sysctls: options.sysctls,
        },
        ..endpoint
    };
    endpoint.without_disabled(spec.disables_ipv6())
}
