//! The interface between the daemon and a container's shim: files, messages on a socket, and log records.
//!
//! A shim may be years older than the daemon that takes over its container. So these types are only ever extended: new
//! fields have defaults, unknown ones are ignored, and nothing is renamed.

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

pub mod attach;
pub mod cgroup;
mod filling;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod log;
pub mod lookup;
pub mod socket;
pub mod volume;

pub use log::{LogForm, LogRecord, Stream, now_nanos};

/// File in a container's directory with the shim's instructions ([`ShimSpec`]).
pub const SPEC_FILE: &str = "shim.json";
/// File in a container's directory with its [`ExitStatus`], once it has ended.
pub const EXIT_FILE: &str = "exit.json";
/// File in a container's directory with the time of its start, in ms since the epoch. Read if the shim was killed.
pub const STARTED_FILE: &str = "started";
/// File in a container's directory with its output in [`LogForm::Compact`].
pub const LOG_FILE: &str = "log.json";
/// Socket in a container's run directory on which its shim listens.
pub const SOCKET_FILE: &str = "shim.sock";
/// Directory in a container's run directory for libcontainer's state: `<id>/state.json` has the `pid` of its first process.
pub const STATE_DIR: &str = "state";
/// Directory in a container's run directory for its files in memory; visible only in the container.
pub const FILES_DIR: &str = "files";
/// The files for name resolution, in a container's directory and in its `/etc`.
pub const ETC_FILES: [&str; 3] = ["hostname", "hosts", "resolv.conf"];
/// Path in the container at which a user's mount for `/dev` is kept until it is moved there ([`ShimSpec::has_dev`]).
pub const DEV_ASIDE: &str = "/dev/.mounted";
/// What a shim prints to standard output when its container is created and the socket is ready.
pub const CREATED: &str = "created";
/// Maximum length of a message on the socket in bytes.
pub const MAX_MESSAGE: usize = 16 * 1024;
/// Maximum number of file descriptors in one stored set (the kernel's own limit is 253).
pub const MAX_PARKED: usize = 16;

/// The overlay that becomes the container's root file system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rootfs {
    /// Directory to which the names in `lower` are relative, because a mount's options must fit into one page.
    pub layers_dir: PathBuf,
    /// Layer directories, topmost first.
    pub lower: Vec<PathBuf>,
    /// Directory for the container's changes.
    pub upper: PathBuf,
    /// Work directory of overlayfs.
    pub work: PathBuf,
    /// Mount point; visible only in the container.
    pub target: PathBuf,
    /// The container's changes need not survive a reboot, so they are never synced to disk.
    #[serde(default)]
    pub volatile: bool,
}

/// A directory that must exist in the container before it starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Directory {
    /// Absolute path inside the container.
    pub path: PathBuf,
    /// Owner, if the directory has to be created.
    pub uid: u32,
    /// Group, if the directory has to be created.
    pub gid: u32,
}

/// Content of the image that is copied into a new volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyUp {
    /// Absolute path in the container's root file system.
    pub from: PathBuf,
    /// Directory on the host; filled only if it is empty ([`volume::fill`]).
    pub to: PathBuf,
}

/// A file system to mount as a volume before the container is created. It is visible only in this container and vanishes
/// with it. It is mounted from the host's network, which NFS needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeMount {
    /// The file system type for `mount(2)`.
    pub kind: String,
    /// What to mount: a device, a directory, or a path on a server.
    pub device: String,
    /// The volume's directory on the host.
    pub target: PathBuf,
    /// Flags for `mount(2)`.
    pub flags: u64,
    /// Options of the file system; may contain passwords.
    pub data: String,
}

/// A volume, or a part of it, to mount at the source of one of the container's bind mounts ([`volume::stage`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagedVolume {
    /// The volume's directory on the host.
    pub dir: PathBuf,
    /// The part, relative to it; empty for all of it.
    pub subpath: PathBuf,
    /// Where to mount it.
    pub at: PathBuf,
}

/// Devices that a container may use besides the harmless ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceAccess {
    /// All devices; then `rules` does not matter.
    pub all: bool,
    /// These devices.
    pub rules: Vec<DeviceRule>,
}

/// A set of devices that may be used.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceRule {
    /// True for block devices, false for character devices, `None` for both.
    pub block: Option<bool>,
    /// Major number; `None` for any.
    pub major: Option<u32>,
    /// Minor number; `None` for any.
    pub minor: Option<u32>,
    /// Allowed access: 1 = create a node, 2 = read, 4 = write, or a sum of these.
    pub access: u32,
}

/// A bind mount with shared propagation: later mounts below it appear both on the host and in the container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedMount {
    /// Path on the host.
    pub source: String,
    /// Path in the container, as in the OCI configuration.
    pub target: String,
}

/// A file in memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryFile {
    /// Its length in bytes.
    pub size: u64,
    /// Its owner.
    pub uid: u32,
    /// Its group.
    pub gid: u32,
    /// Its permissions.
    pub mode: u32,
}

/// The name of a rotated log file after compression.
pub fn packed(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".gz");
    PathBuf::from(name)
}

/// Limits for log files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLimits {
    /// A file is rotated when it is larger than this, in bytes.
    pub max_bytes: u64,
    /// Number of files, including the current one; 0 to keep no log.
    pub max_files: u32,
    /// Whether rotated files are compressed: `.1.gz` instead of `.1`.
    #[serde(default)]
    pub compress: bool,
}

impl Default for LogLimits {
    fn default() -> Self {
        Self { max_bytes: 10 << 20, max_files: 3, compress: false }
    }
}

/// The OCI annotation of a container whose program gets a parent that reaps its processes, and kills them when the program has
/// ended or at SIGTERM.
pub const SUBREAPER_ANNOTATION: &str = "rn.subreaper";

/// The shim's instructions, in [`SPEC_FILE`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShimSpec {
    /// The container's id.
    pub id: String,
    /// The OCI bundle: the directory with `config.json`.
    pub bundle: PathBuf,
    /// Directory on a tmpfs for the socket and the runtime's state; removed when the container ends.
    pub run_dir: PathBuf,
    /// Path of its cgroup in every hierarchy, e.g. `/rn/<daemon>/<container>`.
    pub cgroup: String,
    /// Its root file system.
    pub rootfs: Rootfs,
    /// Directories to create in it.
    pub directories: Vec<Directory>,
    /// Volumes to fill from the image.
    pub copy_up: Vec<CopyUp>,
    /// Limits of its log.
    pub log: LogLimits,
    /// The form of its log.
    #[serde(default)]
    pub log_form: LogForm,
    /// What each record of its log is labelled with.
    #[serde(default)]
    pub log_attrs: BTreeMap<String, String>,
    /// Whether it has a terminal; then all output is one stream.
    pub terminal: bool,
    /// Whether its standard input is kept open for attached clients; with a terminal it always is.
    #[serde(default)]
    pub stdin: bool,
    /// Whether its standard input is closed when the first attached client has gone.
    #[serde(default)]
    pub stdin_once: bool,
    /// File systems to mount as volumes, before volumes are filled.
    #[serde(default)]
    pub volume_mounts: Vec<VolumeMount>,
    /// Volumes to stage after that.
    #[serde(default)]
    pub staged_volumes: Vec<StagedVolume>,
    /// Whether bind mounts show file systems that the host mounts later below their source.
    #[serde(default)]
    pub sees_later_mounts: bool,
    /// Bind mounts with shared propagation, independent of `sees_later_mounts`.
    #[serde(default)]
    pub shared_mounts: Vec<SharedMount>,
    /// The targets of tmpfs mounts with shared propagation, for mount namespaces that the container makes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared_tmpfs: Vec<String>,
    /// Files in memory, which the container's bind mounts find in [`FILES_DIR`] as `0`, `1`, … in this order. Their contents
    /// are sent to the shim's standard input, one after the other, so that they are never on a disk.
    #[serde(default)]
    pub files: Vec<MemoryFile>,
    /// Devices besides the harmless ones. For cgroup v1, the OCI configuration has the same rules.
    #[serde(default)]
    pub devices: DeviceAccess,
    /// Containers need the unified hierarchy's cgroup, because the daemon's eBPF programs there give them their resolver and
    /// services. Without the group, the container does not start.
    #[serde(default)]
    pub needs_group: bool,
    /// Something is mounted at `/dev`. The OCI configuration has this mount, and all below it, at [`DEV_ASIDE`]; from there
    /// it is moved over the runtime's own `/dev`.
    #[serde(default)]
    pub has_dev: bool,
    /// Use the `/dev/shm` of this process, which belongs to the container whose IPC namespace is joined.
    #[serde(default)]
    pub shm_of: Option<i32>,
}

/// Why a program cannot be executed. The values are the exit codes that shells use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[repr(u8)]
pub enum ProgramFault {
    /// It exists.
    CannotRun = 126,
    /// It does not exist.
    NotFound = 127,
}

/// What a shim prints in place of [`CREATED`], as JSON, if the container's program is to blame.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramError {
    /// What callers decide by.
    pub fault: ProgramFault,
    /// In Docker's words.
    pub message: String,
}

impl fmt::Display for ProgramError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for ProgramError {}

/// How a container ended. Also the content of [`EXIT_FILE`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitStatus {
    /// Exit code; 128 + signal if it was killed by one.
    pub code: i32,
    /// The signal that killed it, if one did.
    #[serde(default)]
    pub signal: Option<i32>,
    /// Whether the kernel killed one of its processes because it reached its memory limit.
    #[serde(default)]
    pub oom: bool,
    /// When it was started, in ms since the epoch; 0 if never.
    #[serde(default)]
    pub started_at: u64,
    /// When it ended, in ms since the epoch.
    #[serde(default)]
    pub finished_at: u64,
    /// Set if the code says nothing about the container: its shim was killed, or the host restarted.
    #[serde(default)]
    pub error: String,
}

/// The state of a container, as its shim sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum Status {
    /// Created and ready to start.
    Created {
        /// Its first process, in the shim's pid namespace.
        pid: i32,
    },
    /// Started.
    Running {
        /// Its first process, in the shim's pid namespace.
        pid: i32,
        /// Time of the start, in ms since the epoch.
        started_at: u64,
    },
    /// It has ended.
    Exited(ExitStatus),
}

/// A request: one line from the daemon on the shim's socket. Each gets one reply, in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum Request {
    /// Starts the created container's program. Reply: [`Reply::Ok`].
    Start,
    /// Sends every [`Status`] from now on, starting with the current one; the connection is closed after `Exited`.
    Watch,
    /// Attaches this connection to the program: from now on it receives all output as frames (see [`attach`]). A slow reader
    /// blocks the program; one that disconnects does not. After [`Reply::Ok`] the connection carries only frames, in both
    /// directions, and the client must not send anything before that reply. Any number of clients can be attached. Closing
    /// the connection detaches.
    Attach {
        /// Whether this connection also sends standard input.
        stdin: bool,
    },
    /// Sends a signal to the first process ([signal numbers](https://man7.org/linux/man-pages/man7/signal.7.html)).
    Signal {
        /// The signal's number.
        signal: i32,
    },
    /// Stores the file descriptors sent with this line under a name, in place of those stored before.
    Park {
        /// Name of the set.
        name: String,
    },
    /// Returns copies of the descriptors stored under a name, with [`Reply::Parked`]. The shim keeps them.
    Unpark {
        /// Name of the set.
        name: String,
    },
    /// Closes the descriptors stored under a name.
    Forget {
        /// Name of the set.
        name: String,
    },
}

/// A reply or message: one line from the shim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "reply", rename_all = "snake_case")]
pub enum Reply {
    /// Success.
    Ok,
    /// Failure.
    Error {
        /// The reason.
        message: String,
    },
    /// The status, for [`Request::Watch`].
    Status(Status),
    /// Descriptors, for [`Request::Unpark`].
    Parked {
        /// How many descriptors are sent with this line.
        count: usize,
    },
}

/// Describes another process to run in a container. `rn-shim exec` reads it from the file named by its argument and deletes
/// that file. It is a file because the environment may contain secrets, and everybody can read command lines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecSpec {
    /// The container's OCI bundle; its restrictions also apply to this process.
    pub bundle: PathBuf,
    /// The container's first process.
    pub pid: i32,
    /// The container's cgroup, as in [`ShimSpec`].
    pub cgroup: String,
    /// Program and arguments.
    pub args: Vec<String>,
    /// The complete environment.
    pub env: Vec<String>,
    /// Working directory.
    pub cwd: PathBuf,
    /// User id.
    pub uid: u32,
    /// Group id.
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
    /// Whether it has all rights of the daemon: only the container's namespaces, cgroup and device rules apply.
    pub privileged: bool,
    /// Socket to which the master side of a new terminal is sent; without it, the standard streams are inherited.
    pub console: Option<PathBuf>,
    /// Rows and columns of that terminal.
    pub size: (u16, u16),
    /// Socket whose connection ends when the program has been executed, or else gets the reason.
    #[serde(default)]
    pub report: Option<PathBuf>,
    /// Whether the program's children are killed with it when `rn-shim exec` is.
    pub kills_children: bool,
}
