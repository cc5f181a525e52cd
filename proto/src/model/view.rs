//! A container as users see it, whether it belongs to a task or was started by hand.

use std::{net::IpAddr, path::PathBuf};

use super::{
    Definition, EndpointSettings, HealthReport, Mac, MountPoint, NetworkId, PortConfig, SubnetAddr, TaskId,
    Timestamp,
};

/// All that lists and `inspect` show of a container.
#[derive(Debug, Clone, PartialEq)]
pub struct ContainerView {
    /// Its options, with the host name, labels and log driver that are in effect, and with links by name.
    pub definition: Definition,
    /// The task of a service that it runs; none if it was started by hand.
    pub task: Option<TaskId>,
    /// `sha256:…`; empty if unknown.
    pub image_id: String,
    /// The name of its image stands for another one by now, or for none.
    pub has_image_moved: bool,
    /// Its current or last run.
    pub run: ContainerRun,
    /// Its endpoints, in order.
    pub networks: Vec<ContainerNetwork>,
    /// Mounts that its user or image asked for.
    pub mounts: Vec<MountPoint>,
    /// Bytes of its writable layer and of its whole root file system, if they were measured.
    pub size: Option<(u64, u64)>,
}

/// A run of a container. The default stands for one that was never started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerRun {
    /// How far it has come.
    pub state: RunState,
    /// Program and arguments.
    pub command: Vec<String>,
    /// The AppArmor profile that confines it; empty on a machine without AppArmor.
    pub apparmor_profile: String,
    /// Its first process, while there is one.
    pub pid: Option<i32>,
    /// 0 if never.
    pub started_at: Timestamp,
    /// 0 if not yet.
    pub finished_at: Timestamp,
    /// That of its program, or one of [`crate::exit_code`].
    pub exit_code: i32,
    /// Why it could not be started, or how it was lost.
    pub error: String,
    /// It was killed because it reached its memory limit.
    pub oom_killed: bool,
    /// None without a health check.
    pub health: Option<HealthReport>,
    /// Published and exposed ports, while it runs.
    pub ports: Vec<PortConfig>,
    /// For IPv4 and IPv6: its published ports answer at its own address, and not at the machine's.
    pub is_routed: [bool; 2],
    /// None in the host's network.
    pub netns: Option<PathBuf>,
}

/// Where a container's files are on the host. All are empty before its first start.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerPaths {
    /// Its current log file.
    pub log: PathBuf,
    /// Its writable layer.
    pub upper: PathBuf,
    /// The directory with its `hosts`, `hostname` and `resolv.conf`.
    pub etc: Option<PathBuf>,
}

/// The state that `ps` shows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RunState {
    /// Its program has never run.
    #[default]
    Created,
    /// Its program runs.
    Running,
    /// Its processes are frozen.
    Paused,
    /// It has ended, and its restart policy will start it again.
    Restarting,
    /// It has ended.
    Exited,
}

impl RunState {
    /// Docker's word for it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Restarting => "restarting",
            Self::Exited => "exited",
        }
    }

    /// Whether Docker counts it as running.
    pub const fn is_active(self) -> bool {
        matches!(self, Self::Running | Self::Paused | Self::Restarting)
    }
}

/// A container's endpoint on a network. It has id, addresses and gateways only while it is connected.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerNetwork {
    /// The network's name.
    pub name: String,
    /// The network's id.
    pub id: Option<NetworkId>,
    /// The endpoint's id, by which the network lists it.
    pub endpoint: String,
    /// At most one per family.
    pub addrs: Vec<SubnetAddr>,
    /// At most one per family.
    pub gateways: Vec<IpAddr>,
    /// None if it shares that of the network's parent device.
    pub mac: Option<Mac>,
    /// What its user asked for.
    pub settings: EndpointSettings,
}
