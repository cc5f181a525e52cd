//! What the kernel keeps a container from doing, besides what needs a capability.

/// Parts of `/proc` and `/sys` that have no namespace and that containers must not read. Docker's list.
pub const MASKED_PATHS: [&str; 12] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];

/// Those that they may read, but not write.
pub const READ_ONLY_PATHS: [&str; 5] =
    ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// The name for no profile, of seccomp and of AppArmor.
pub const UNCONFINED: &str = "unconfined";

/// How a container is confined. What is `None` is left to the node, and depends on whether the container is privileged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Confinement {
    /// The filter for its system calls.
    pub seccomp: Option<SeccompProfile>,
    /// The name of an AppArmor profile that the node has loaded, or [`UNCONFINED`].
    pub apparmor: Option<String>,
    /// Sets `no_new_privs`: programs gain no privileges, for instance by a set-user-id bit.
    pub no_new_privileges: Option<bool>,
    /// In place of [`MASKED_PATHS`].
    pub masked_paths: Option<Vec<String>>,
    /// In place of [`READ_ONLY_PATHS`].
    pub read_only_paths: Option<Vec<String>>,
    /// Whether it may write below `/sys/fs/cgroup`.
    pub writable_cgroups: Option<bool>,
    /// It has a cgroup namespace of its own, whatever the node's default is.
    pub private_cgroups: bool,
}

/// A filter for system calls.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SeccompProfile {
    /// The one that rn comes with.
    Builtin,
    /// None: any system call is allowed.
    Unconfined,
    /// One in Docker's JSON.
    Custom(String),
}

impl SeccompProfile {
    /// Reads the value of the security option `seccomp`; none if it is empty.
    pub fn of(value: &str) -> Option<Self> {
        match value {
            "" => None,
            "builtin" => Some(Self::Builtin),
            UNCONFINED => Some(Self::Unconfined),
            json => Some(Self::Custom(json.to_owned())),
        }
    }

    /// The way back of [`Self::of`].
    pub fn as_str(&self) -> &str {
        match self {
            Self::Builtin => "builtin",
            Self::Unconfined => UNCONFINED,
            Self::Custom(json) => json,
        }
    }
}
