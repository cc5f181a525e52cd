//! Containers and images.
//!
//! [`Runtime`] is the interface for the task supervisor and the local API. Its implementation is [`ShimRuntime`]: each
//! container has a small process of its own (`rn-shim`), which creates the container, receives its output and keeps running
//! when the daemon stops. A container's full state is in its directory (settings, log, exit status) and in its shim (whether
//! it runs). A starting daemon reads both.

// Tests may write and damage files.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::IpAddr,
    os::{
        fd::OwnedFd,
        unix::fs::{DirBuilderExt, PermissionsExt},
    },
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use async_trait::async_trait;
use futures::stream::BoxStream;
use proto::model::{
    ContainerId, ContainerSpec, MountPoint, NodeId, Payload, Resources, ServiceId, Shares, TaskId,
};
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedRwLockWriteGuard, watch};

mod blocking;
mod bundle;
mod cgroup;
mod context;
mod error;
mod events;
mod forward;
mod health;
mod image;
mod keyed_locks;
mod logging;
mod logs;
mod resolution;
mod rootdir;
mod shim;
mod tar_entry;
mod terminal;
mod tree;
mod users;
mod xattr;

pub use blocking::blocking;
pub use context::{BuildContext, Found};
pub use error::RuntimeError;
pub use events::{Event, Events};
pub use health::{Check, Health, HealthCheck, HealthReport, ImageHealthcheck, Tracker};
#[cfg(any(test, fuzzing))]
pub use image::fuzzing;
pub use image::{
    BuildStep, Chunks, Image, ImageConfig, ImageContainer, ImageDocument, ImageStore, ImportOptions, Loaded,
    Pin as ImagePin, PruneFilter, Reference, Removed, Selection, UnpackLimit, Users, apply_change, digest_of,
    is_repository,
    registry::{
        Credentials, LayerStep, Mirror, Platform, Progress, Proxies, Pulled, PushStep, Pushed, Registries,
        RegistryConfig, Resolved,
    },
};
pub use keyed_locks::KeyedLocks;
pub use logging::Logging;
pub use proto::parse::signal::number as parse_signal;
pub use resolution::{NameServers, SharedNetwork, hosts::HostsEdit, resolv_conf::RESOLVER, search_domains};
pub use shim::{
    AttachOptions, Attached, AttachedInput, AttachedOutput, Freshness, Output, Pieces, ShimConfig,
    ShimRuntime, Volume,
};
pub use shim_wire::{ExitStatus, LogLimits, Stream};
pub use terminal::{Resizer, Terminal};
pub use tree::{
    PathStat,
    changes::{Change, ChangeKind},
};

/// How long the news of a container's end may take from its shim to the daemon.
const NEWS_LIMIT: Duration = Duration::from_secs(1);

/// Result type of this crate.
pub type Result<T> = std::result::Result<T, RuntimeError>;

/// Creates a directory that only root can enter, or makes an existing one so, since it contains set-uid programs and devices
/// of any image. Containers do not need access to it: they see its content through mounts.
fn private_dir(dir: &Path) -> Result<()> {
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.and_then(|()| fs::set_permissions(dir, fs::Permissions::from_mode(0o700)))
        .map_err(RuntimeError::io("create", dir))
}

/// The current time in ns since the epoch.
fn now_nanos() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

/// The current time in ms since the epoch.
fn now_millis() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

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
    /// The signal that asks it to stop, e.g. 15.
    pub stop_signal: i32,
    /// How long to wait between that signal and SIGKILL, in ms.
    pub stop_grace_ms: u64,
    /// Whether it has a terminal.
    pub tty: bool,
    /// Its health check, if any.
    #[serde(default)]
    pub health: Option<HealthCheck>,
    /// Where its output goes.
    #[serde(default)]
    pub logging: Logging,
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

/// Which lines of the log to read.
#[derive(Debug, Clone, Default)]
pub struct LogOptions {
    /// Wait for new lines until the container has ended.
    pub follow: bool,
    /// Only the last lines of the existing log, this many; `None` for all.
    pub tail: Option<usize>,
    /// Only lines from this time on, in ns since the epoch.
    pub since: u64,
    /// Only lines up to this time, in ns since the epoch; 0 for all. Following ends there too.
    pub until: u64,
}

/// A line of output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// When it was written, in ns since the epoch.
    pub at: u64,
    /// Standard output or standard error.
    pub stream: Stream,
    /// The text without the newline.
    pub data: Vec<u8>,
    /// The line continues in the next one of the same stream, because it is longer than 16 KiB.
    pub partial: bool,
    /// The stream ended here, without a newline.
    pub unended: bool,
    /// Labels and environment variables that the log options ask for ([`Logging::details`]).
    pub details: Arc<str>,
}

/// Another process to run in a running container.
#[derive(Debug, Clone, Default)]
pub struct ExecConfig {
    /// Program and arguments.
    pub args: Vec<String>,
    /// `NAME=value` sets a variable, `NAME` removes one; the rest is the container's environment.
    pub env: Vec<String>,
    /// `user[:group]`; if empty, the container's.
    pub user: String,
    /// Working directory; if empty, the container's.
    pub dir: String,
    /// Run with all capabilities of the daemon, and without a seccomp filter.
    pub privileged: bool,
    /// Give it a terminal with this many rows and columns.
    pub tty: Option<(u16, u16)>,
    /// Whether it gets standard input.
    pub stdin: bool,
    /// Kill it when the session is dropped.
    pub kill_on_drop: bool,
}

/// The streams of a process started with exec.
#[derive(Debug)]
pub enum ExecIo {
    /// Pipes.
    Pipes {
        /// Its standard input, if asked for.
        stdin: Option<tokio::process::ChildStdin>,
        /// Its standard output.
        stdout: tokio::process::ChildStdout,
        /// Its standard error.
        stderr: tokio::process::ChildStderr,
    },
    /// The master side of its terminal.
    Terminal(Terminal),
}

/// A process started with exec.
#[derive(Debug)]
pub struct ExecSession {
    /// Its streams.
    pub io: ExecIo,
    /// The id of its parent process, whose only child it is.
    pub parent_pid: Option<u32>,
    /// Its exit code, once it has ended; 126 if it could not be run, 127 if it was not found. If the receiver is dropped,
    /// the process keeps running.
    pub exit: tokio::sync::oneshot::Receiver<i32>,
}

/// Runs containers. All methods can be called at any time and concurrently.
#[async_trait]
pub trait Runtime: Send + Sync + 'static {
    /// Finds an image by name (`name[:tag]`), id, or unique prefix of an id.
    async fn resolve_image(&self, reference: &str) -> Result<Image>;

    /// The same, but pulls the image if it is not here, and protects it from removal as long as the [`ImagePin`] lives.
    async fn ensure_image(
        &self,
        reference: &str,
        _credentials: Option<Credentials>,
        _progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<(Image, Option<ImagePin>)> {
        self.resolve_image(reference).await.map(|image| (image, None))
    }

    /// Pulls the image that a tag stands for now, if the one here is another. An image that was loaded, imported or built
    /// here is not replaced, and no registry is asked for it; nor for one that is missing, or named by its digest.
    async fn refresh_image(
        &self,
        _reference: &str,
        _credentials: Option<Credentials>,
        _progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Freshness {
        Freshness::Current
    }

    /// Creates a container, ready to start; after an error nothing is left of it. If there is a container with this id that
    /// has ended, it is prepared for another run: its files and log are kept, and after an error it stays as it was.
    async fn create(&self, config: NewContainer) -> Result<Container>;

    /// Waits until no container is being created, and lets none be created while the result lives. Whoever aborts callers of
    /// [`Runtime::create`] holds it, since that would leave a shim of which nobody knows. None after ten seconds: the next
    /// daemon removes what is aborted then.
    async fn hold_creation(&self) -> Option<OwnedRwLockWriteGuard<()>> {
        None
    }

    /// Starts a created container and returns its first process.
    async fn start(&self, id: &ContainerId) -> Result<i32>;

    /// Sends a signal to the first process.
    async fn signal(&self, id: &ContainerId, signal: i32) -> Result<()>;

    /// Its current state and all later ones. The sender is dropped when the container is deleted.
    fn watch(&self, id: &ContainerId) -> Result<watch::Receiver<ContainerState>>;

    /// Deletes it with its log and all its files; its volumes stay. A running one is killed first if `force` is set,
    /// otherwise it is an error.
    async fn delete(&self, id: &ContainerId, force: bool) -> Result<()>;

    /// Deletes it by force, and those of its anonymous volumes that no other container uses or claims. These go even if the
    /// container itself is gone already.
    async fn delete_with_volumes(&self, id: &ContainerId) -> Result<()> {
        self.delete(id, true).await
    }

    /// Keeps volumes for a container that may not be created yet: nobody can remove them. Replaces its earlier claim.
    fn claim_volumes(&self, _id: &ContainerId, _volumes: BTreeSet<String>) {}

    /// All containers of this daemon.
    fn list(&self) -> Vec<Container>;

    /// Runs another process in it.
    async fn exec(&self, id: &ContainerId, config: ExecConfig) -> Result<ExecSession>;

    /// Reads its output.
    async fn logs(
        &self,
        id: &ContainerId,
        options: LogOptions,
    ) -> Result<BoxStream<'static, Result<LogLine>>>;

    /// Stores copies of file descriptors in its shim under a name, so that they outlive this process. Replaces those that
    /// had this name.
    async fn park(&self, id: &ContainerId, name: &str, fds: Vec<OwnedFd>) -> Result<()>;

    /// Copies of the descriptors stored under a name; empty if there are none. The shim keeps them.
    async fn unpark(&self, id: &ContainerId, name: &str) -> Result<Vec<OwnedFd>>;

    /// Updates its files in `/etc` while it runs: applies these changes to `hosts`, and if it now has a `resolver` of ours,
    /// changes `resolv.conf`. Changes by the user are kept.
    async fn edit_resolution(
        &self,
        _id: &ContainerId,
        _edits: Vec<HostsEdit>,
        _resolver: bool,
    ) -> Result<()> {
        Ok(())
    }

    /// Renames it. Does nothing in implementations without names.
    async fn rename(&self, _id: &ContainerId, _name: &str) -> Result<()> {
        Ok(())
    }

    /// Changes the resource limits of a running container.
    async fn limit(&self, _id: &ContainerId, _limits: Resources, _shares: &Shares) -> Result<()> {
        Ok(())
    }

    /// Whether it is paused.
    fn is_paused(&self, _id: &ContainerId) -> bool {
        false
    }

    /// Stores the result of its health checks, for `inspect`.
    fn note_health(&self, _id: &ContainerId, _report: HealthReport) {}

    /// Publishes that a container has been stopped.
    fn note_stopped(&self, _id: &ContainerId) {}

    /// Stores that a container has ended because its machine goes down. The next daemon then treats it like one whose end
    /// nobody has seen: its exit code is no result of its work.
    fn note_interrupted(&self, _id: &ContainerId) -> Result<()> {
        Ok(())
    }

    /// The number of containers created so far; changes with each new one.
    fn arrivals(&self) -> watch::Receiver<u64> {
        watch::channel(0).1
    }

    /// Waits until it has ended; returns at once if it already has.
    async fn wait(&self, id: &ContainerId) -> Result<ExitStatus> {
        let mut state = self.watch(id)?;
        let ended = state.wait_for(|state| matches!(state, ContainerState::Exited(_))).await;
        match ended.as_deref() {
            Ok(ContainerState::Exited(status)) => Ok(status.clone()),
            _ => Err(RuntimeError::NoSuchContainer(id.to_string())),
        }
    }

    /// Sends the stop signal, and kills it after the grace period. A container that was not started yet is killed at once.
    async fn stop(&self, id: &ContainerId, signal: i32, grace: Duration) -> Result<ExitStatus> {
        let state = self.watch(id)?.borrow().clone();
        let ran = matches!(state, ContainerState::Running { .. });
        let (polite, grace) = match state {
            ContainerState::Exited(status) => return Ok(status),
            ContainerState::Running { .. } => (self.signal(id, signal).await, grace),
            ContainerState::Created { .. } => (Ok(()), Duration::ZERO),
        };
        // If the signal failed, the container may have just ended; then the news is on its way.
        let patience = if polite.is_ok() { grace } else { NEWS_LIMIT };
        let ended = match tokio::time::timeout(patience, self.wait(id)).await {
            Ok(ended) => ended,
            Err(_) => match self.signal(id, libc::SIGKILL).await {
                Ok(()) => self.wait(id).await,
                Err(error) => tokio::time::timeout(NEWS_LIMIT, self.wait(id)).await.unwrap_or(Err(error)),
            },
        };
        if ran && ended.is_ok() {
            self.note_stopped(id);
        }
        ended
    }
}
