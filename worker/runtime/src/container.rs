//! A container: what it is made from, its stored record and its state.

use std::{collections::BTreeMap, net::IpAddr, path::PathBuf};

use proto::model::{
    ContainerId, ContainerSpec, Event, EventKind, MountPoint, NodeId, Payload, Resources, ServiceId, TaskId,
};
use serde::{Deserialize, Serialize};
use shim_wire::{ExitStatus, Status};

use crate::{HealthCheck, Logging, NameServers, ResolverSettings, SharedNetwork};

/// The task and service to which a container belongs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRef {
    /// The task.
    pub task: TaskId,
    /// Its service.
    pub service: ServiceId,
    /// Its service's name.
    pub service_name: String,
    /// The node that runs it.
    pub node: NodeId,
}

/// Settings for a new container.
#[derive(Debug, Clone)]
pub struct NewContainer {
    /// Its id. The caller chooses it ([`ContainerId::random`]), so that the network can be prepared before the container
    /// exists.
    pub id: ContainerId,
    /// Its name, unique on this machine, e.g. `web.1.<task id>`.
    pub name: String,
    /// The task that it runs, if any. Also stored as labels (`com.docker.swarm.task.id`, …).
    pub task: Option<TaskRef>,
    /// What to run.
    pub spec: ContainerSpec,
    /// Resource limits.
    pub limits: Resources,
    /// File of its network namespace, which must exist; `None` for the host's own.
    pub netns: Option<PathBuf>,
    /// The container whose network namespace it shares, if any.
    pub shared: Option<SharedNetwork>,
    /// Its addresses for `/etc/hosts`, preferred one first.
    pub addrs: Vec<IpAddr>,
    /// Its DNS servers, if it has a network namespace of its own.
    pub name_servers: NameServers,
    /// Its secrets and configs.
    pub files: Vec<ContainerFile>,
    /// Deleted once it has ended, so what it writes need not survive a reboot.
    pub auto_remove: bool,
}

/// A secret or config. The container sees it in a file in memory; it is never written to this machine's disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerFile {
    /// Absolute path in the container.
    pub target: String,
    /// Its owner.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// Its permissions.
    pub mode: u32,
    /// Its content.
    pub data: Payload,
}

/// The description of a container that is stored in its directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerRecord {
    /// Its id.
    pub id: ContainerId,
    /// Its name.
    pub name: String,
    /// The task it runs, if any.
    pub task: Option<TaskRef>,
    /// The image name as the user gave it.
    pub image: String,
    /// The image's id, `sha256:…`.
    pub image_id: String,
    /// Program and arguments.
    pub command: Vec<String>,
    /// Its variables, `NAME=value`.
    #[serde(default)]
    pub env: Vec<String>,
    /// Its mounts, without those that every container has.
    #[serde(default)]
    pub mounts: Vec<MountPoint>,
    /// Its host name.
    pub hostname: String,
    /// Its domain name.
    #[serde(default)]
    pub domainname: String,
    /// Its labels, those of the image included.
    pub labels: BTreeMap<String, String>,
    /// When it was created, in ms since the epoch.
    pub created_at: u64,
    /// File of its network namespace; `None` for the host's own.
    pub netns: Option<PathBuf>,
    /// The container whose `/etc/hosts` and so on it uses, because it shares that one's network.
    #[serde(default)]
    pub shares_with: Option<ContainerId>,
    /// `None` if it has another's `resolv.conf`, or was started by release 1.0 or earlier.
    #[serde(default)]
    pub resolver: Option<ResolverSettings>,
    /// The signal that asks it to stop, e.g. 15.
    pub stop_signal: i32,
    /// How long to wait between that signal and SIGKILL, in ms.
    pub stop_grace_ms: u64,
    /// Its AppArmor profile; empty on a machine without AppArmor.
    #[serde(default)]
    pub apparmor_profile: String,
    /// Whether it has a terminal.
    pub tty: bool,
    /// Its health check, if any.
    #[serde(default)]
    pub health: Option<HealthCheck>,
    /// Where its output goes.
    #[serde(default)]
    pub logging: Logging,
}

impl NewContainer {
    /// `None` if it uses the files of the container whose network it shares.
    pub(crate) fn resolver_settings(&self) -> Option<ResolverSettings> {
        let servers = self.netns.is_some().then_some(self.name_servers);
        self.shared.is_none().then(|| ResolverSettings { given: self.spec.dns.clone(), servers })
    }
}

impl ContainerRecord {
    /// As in Docker, labels are among the event's attributes.
    pub(crate) fn event(&self, action: &str) -> Event {
        let mut event = Event::local(EventKind::Container, action, self.id.as_str());
        event.attributes.extend(self.labels.clone());
        event.with("image", &self.image).with("name", &self.name)
    }
}

/// The state of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContainerState {
    /// Created and ready to start.
    Created {
        /// Its first process.
        pid: i32,
    },
    /// Started.
    Running {
        /// Its first process.
        pid: i32,
        /// When it was started, in ms since the epoch.
        started_at: u64,
    },
    /// It has ended.
    Exited(ExitStatus),
}

impl ContainerState {
    /// Its first process; `None` once it has ended.
    pub fn pid(&self) -> Option<i32> {
        match self {
            ContainerState::Created { pid } | ContainerState::Running { pid, .. } => Some(*pid),
            ContainerState::Exited(_) => None,
        }
    }

    /// The word that `ps` and `inspect` show: `created`, `running` or `exited`.
    pub const fn as_str(&self) -> &'static str {
        match self {
            ContainerState::Created { .. } => "created",
            ContainerState::Running { .. } => "running",
            ContainerState::Exited(_) => "exited",
        }
    }
}

impl From<Status> for ContainerState {
    fn from(status: Status) -> Self {
        match status {
            Status::Created { pid } => ContainerState::Created { pid },
            Status::Running { pid, started_at } => ContainerState::Running { pid, started_at },
            Status::Exited(status) => ContainerState::Exited(status),
        }
    }
}

/// A container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// What it is.
    pub record: ContainerRecord,
    /// Its state.
    pub state: ContainerState,
    /// Whether it is paused.
    pub paused: bool,
}

/// A container with the paths of its files.
#[derive(Debug, Clone)]
pub struct ContainerDetail {
    /// The container.
    pub container: Container,
    /// Its current log file.
    pub log_path: PathBuf,
    /// Its writable layer.
    pub rootfs_path: PathBuf,
}
