//! Workloads: whatever runs on this machine, seen by sandboxes, supervisors and the resolver. A task of a swarm and a
//! container started by hand are the same to them. The [`Owner`] tells them apart where it matters.

use std::{fmt, net::IpAddr, path::PathBuf, str::FromStr, sync::Arc};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{
    Attachment, ContainerId, ContainerSpec, InterfaceSysctl, InvalidId, Link, Mac, NetworkId, PortConfig,
    Resources, ServiceId, SubnetAddr, Task, TaskId, TaskState, TaskStatus,
};
use crate::rules::interface::{self, InterfaceOptions};

/// Length of a container's id; a task's id is shorter.
const CONTAINER_ID: usize = 64;

/// Identifies a workload on its machine. As text it is the id of the task or container.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum WorkloadId {
    /// A task of a swarm. Its container is new each time.
    Task(TaskId),
    /// A container started by hand. It stays the same across restarts.
    Container(ContainerId),
}

impl WorkloadId {
    /// As text, for files and devices.
    pub fn as_str(&self) -> &str {
        match self {
            WorkloadId::Task(task) => task.as_str(),
            WorkloadId::Container(container) => container.as_str(),
        }
    }

    /// The first twelve characters, as `ls` commands print.
    pub fn short(&self) -> &str {
        match self {
            WorkloadId::Task(task) => task.short(),
            WorkloadId::Container(container) => container.short(),
        }
    }

    /// The task, if it is one.
    pub fn task(&self) -> Option<&TaskId> {
        match self {
            WorkloadId::Task(task) => Some(task),
            WorkloadId::Container(_) => None,
        }
    }

    /// `task` or `container`.
    pub const fn kind(&self) -> &'static str {
        match self {
            WorkloadId::Task(_) => "task",
            WorkloadId::Container(_) => "container",
        }
    }
}

impl fmt::Display for WorkloadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for WorkloadId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {self}", self.kind())
    }
}

impl FromStr for WorkloadId {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        match text.len() {
            CONTAINER_ID => text.parse().map(Self::Container),
            _ => text.parse().map(Self::Task),
        }
    }
}

impl TryFrom<String> for WorkloadId {
    type Error = InvalidId;

    fn try_from(text: String) -> Result<Self, InvalidId> {
        text.parse()
    }
}

impl From<WorkloadId> for String {
    fn from(id: WorkloadId) -> Self {
        id.as_str().to_owned()
    }
}

impl From<&TaskId> for WorkloadId {
    fn from(task: &TaskId) -> Self {
        WorkloadId::Task(task.clone())
    }
}

impl From<&ContainerId> for WorkloadId {
    fn from(container: &ContainerId) -> Self {
        WorkloadId::Container(container.clone())
    }
}

/// The owner of a workload.
#[derive(Debug, Clone, PartialEq)]
pub enum Owner {
    /// A swarm. The task is needed for endpoint records, templates and labels.
    Task(Arc<Task>),
    /// A user of this machine.
    User {
        /// The container.
        container: ContainerId,
        /// The task that holds its addresses on the swarm's networks, if it is on any.
        attachment: Option<AttachmentId>,
        /// Remove it when it ends (`--rm`).
        auto_remove: bool,
    },
    /// Another container runtime, which uses our networks by CNI and manages container and namespace itself.
    Runtime {
        /// Our id for the container.
        container: ContainerId,
        /// Path of its network namespace.
        netns: PathBuf,
        /// The task that holds its addresses on the swarm's networks, if it is on any.
        attachment: Option<AttachmentId>,
    },
}

impl Owner {
    /// The task that holds a single container's addresses on the swarm's networks.
    pub fn attachment(&self) -> Option<&AttachmentId> {
        match self {
            Owner::Task(_) => None,
            Owner::User { attachment, .. } | Owner::Runtime { attachment, .. } => attachment.as_ref(),
        }
    }
}

/// Identifies a container's attachment in the swarm's state and to other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttachmentId {
    /// The task.
    pub task: TaskId,
    /// The service id in that task, which no real service has.
    pub service: ServiceId,
}

/// A workload's endpoint on a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The network.
    pub network: NetworkId,
    /// Number of its interface: 0 for `eth0`.
    pub number: u32,
    /// One address per family.
    pub addrs: Vec<SubnetAddr>,
    /// The MAC chosen by the user; none = derived from the address.
    pub mac: Option<Mac>,
    /// The workload's aliases on this network.
    pub aliases: Vec<String>,
    /// The network with the highest priority provides the default route.
    pub gateway_priority: i32,
    /// Links: names that only this workload resolves. They take precedence over others.
    pub links: Vec<Link>,
    /// Containers whose exposed ports it may reach even if the bridge keeps its containers apart (`--link`).
    pub linked: Vec<ContainerId>,
    /// Its own exposed ports.
    pub exposed: Vec<PortConfig>,
    /// The user's settings for the interface.
    pub interface: InterfaceSettings,
    /// The interface created by the network's plugin, if it has one.
    pub device: Option<PluginDevice>,
}

/// A network device created by a plugin. It is taken from the host's namespace and returned there.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PluginDevice {
    /// Its name in the host's namespace.
    pub name: String,
    /// Next hops of the default routes, at most one per family; none = no default route.
    pub gateways: Vec<IpAddr>,
    /// Further routes, each with its next hop; none = on-link.
    pub routes: Vec<(IpNet, Option<IpAddr>)>,
    /// The workload must not use the gateway bridge either.
    pub no_gateway_bridge: bool,
}

/// Settings of an interface beyond those of its network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InterfaceSettings {
    /// Its name; none = `eth` and its number.
    pub name: Option<String>,
    /// Further addresses, unknown to the network.
    pub addrs: Vec<SubnetAddr>,
    /// Sysctls, set when it is created.
    pub sysctls: Vec<InterfaceSysctl>,
}

impl Endpoint {
    /// An endpoint with these addresses and default settings.
    pub fn new(network: NetworkId, number: u32, addrs: Vec<SubnetAddr>) -> Self {
        Self {
            network,
            number,
            addrs,
            mac: None,
            aliases: Vec::new(),
            gateway_priority: 0,
            links: Vec::new(),
            linked: Vec::new(),
            exposed: Vec::new(),
            interface: InterfaceSettings::default(),
            device: None,
        }
    }

    /// The endpoint for an attachment that the managers have allocated.
    pub fn of_swarm(number: u32, attachment: Attachment) -> Self {
        let Attachment { network, addrs, aliases } = attachment;
        Self { aliases, ..Self::new(network, number, addrs) }
    }

    /// The MAC of its interface; none without an address.
    pub fn mac(&self) -> Option<Mac> {
        self.mac.or_else(|| Mac::of_any(self.addrs.iter().map(|a| a.addr)))
    }

    /// Drops IPv6 addresses if sysctls disable IPv6, on this interface or on all (`disabled`).
    #[must_use]
    pub fn without_disabled(mut self, disabled: bool) -> Self {
        if disabled || self.interface.sysctls.iter().any(InterfaceSysctl::disables_ipv6) {
            self.addrs.retain(|addr| addr.addr.is_ipv4());
            self.interface.addrs.retain(|addr| addr.addr.is_ipv4());
        }
        self
    }
}

/// Something that runs, or should run, on this machine.
#[derive(Debug, Clone, PartialEq)]
pub struct Workload {
    /// Its id.
    pub id: WorkloadId,
    /// Its container's name.
    pub name: String,
    /// What to run.
    pub spec: ContainerSpec,
    /// Upper limits.
    pub limits: Resources,
    /// It uses the host's network and has no sandbox.
    pub host_network: bool,
    /// Its endpoints, in the order of its networks.
    pub endpoints: Vec<Endpoint>,
    /// Its addresses on `ingress`; empty unless its service has mesh ports.
    pub ingress_addrs: Vec<IpAddr>,
    /// Its published ports.
    pub ports: Vec<PortConfig>,
    /// `Accepted` (fetch the image), `Ready` (prepare, do not start yet), `Running` or `Shutdown`.
    pub desired: TaskState,
    /// The last known status.
    pub status: TaskStatus,
    /// Its owner.
    pub owner: Owner,
}

impl Workload {
    /// The workload for a task of a swarm.
    pub fn of_task(task: &Arc<Task>) -> Self {
        let allocation = task.allocation.clone().unwrap_or_default();
        let disabled = task.spec.container.disables_ipv6();
        let endpoint = |(number, attachment): (u32, Attachment)| {
            let config = task.spec.networks.iter().find(|n| n.target == attachment.network.as_str());
            // The managers have checked them.
            let options = config.and_then(|config| interface::options(&config.driver_opts).ok());
            let InterfaceOptions { name, sysctls } = options.unwrap_or_default();
            let interface = InterfaceSettings { name, sysctls, addrs: Vec::new() };
            Endpoint { interface, ..Endpoint::of_swarm(number, attachment) }.without_disabled(disabled)
        };
        let names = task.spec.networks.iter().filter_map(|n| n.driver_opts.get(interface::NAME));
        let numbers = (0..).filter(|number| names.clone().all(|name| *name != format!("eth{number}")));
        let mut spec = task.spec.container.clone();
        spec.log_driver = spec.log_driver.or_else(|| task.log_driver.clone());
        Self {
            id: WorkloadId::Task(task.id.clone()),
            name: task.name(),
            spec,
            limits: task.spec.limits,
            host_network: task.spec.is_on_host_network(!allocation.ingress_addrs.is_empty()),
            endpoints: numbers.zip(allocation.attachments).map(endpoint).collect(),
            ingress_addrs: allocation
                .ingress_addrs
                .into_iter()
                .filter(|a| a.is_ipv4() || !disabled)
                .collect(),
            ports: allocation.ports,
            desired: task.desired,
            status: task.status.clone(),
            owner: Owner::Task(task.clone()),
        }
    }

    /// The task, if it is one of a swarm's.
    pub fn task(&self) -> Option<&Arc<Task>> {
        match &self.owner {
            Owner::Task(task) => Some(task),
            Owner::User { .. } | Owner::Runtime { .. } => None,
        }
    }

    /// What users call it: `task web.1.x`, `container db`.
    pub fn described(&self) -> String {
        format!("{} {}", self.id.kind(), self.name)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::model::{LogDriver, TaskAllocation, TaskSpec};

    #[test]
    fn a_task_whose_service_names_no_log_driver_has_the_swarms() {
        let driver = |name: &str| Some(LogDriver { name: name.into(), ..LogDriver::default() });
        let (container, spec) = (ContainerId::random(), TaskSpec::default());
        let mut task = Task::attached(container, "web".into(), spec, TaskAllocation::default());
        task.log_driver = driver("syslog");
        assert_eq!(Workload::of_task(&Arc::new(task.clone())).spec.log_driver, driver("syslog"));
        task.spec.container.log_driver = driver("local");
        assert_eq!(Workload::of_task(&Arc::new(task)).spec.log_driver, driver("local"));
    }

    #[test]
    fn ids_are_read_as_they_are_written() {
        for id in [WorkloadId::Task(TaskId::random()), WorkloadId::Container(ContainerId::random())] {
            let text = serde_json::to_string(&id).unwrap();
            assert_eq!(text, format!("\"{id}\""));
            assert_eq!(serde_json::from_str::<WorkloadId>(&text).unwrap(), id);
        }
        assert!(serde_json::from_str::<WorkloadId>("\"../x\"").is_err());
    }
}
