//! Access that a container has to its host: devices, shared namespaces, privileges, further limits. Tasks of services
//! support only `oom_score_adj`, swap limits, a part of the confinement, and what their node grants.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
};

use super::{CdiName, Confinement};

/// A container's access to its host. The default is that of an ordinary container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MachineAccess {
    /// Has all capabilities and devices of the daemon, and an unmasked `/proc` and `/sys` (`--privileged`).
    pub privileged: bool,
    /// Namespaces that it shares with the host.
    pub namespaces: BTreeSet<MachineNamespace>,
    /// Namespaces (`pid`, `ipc`) that it shares with another container, by that container's id.
    pub joined: BTreeMap<MachineNamespace, String>,
    /// Devices of the host.
    pub devices: Vec<DeviceMapping>,
    /// A task runs without the privileges and devices that its node does not allow, instead of not running there.
    pub is_optional: bool,
    /// Device cgroup rules: devices that it may use if it has a node for them.
    pub device_rules: Vec<DeviceRule>,
    /// Size of `/dev/shm` in bytes; 0 = 64 MiB.
    pub shm_bytes: u64,
    /// OOM score adjustment, -1000 to 1000.
    pub oom_score_adj: i32,
    /// Profiles, hidden paths and the like.
    pub confinement: Confinement,
    /// Further resource limits.
    pub shares: Shares,
}

/// A namespace that a container can share with its host or with another container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MachineNamespace {
    /// Process ids.
    Pid,
    /// Shared memory, semaphores, message queues.
    Ipc,
    /// The host name.
    Uts,
    /// Control groups.
    Cgroup,
}

impl MachineNamespace {
    /// Its name in OCI configurations.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pid => "pid",
            Self::Ipc => "ipc",
            Self::Uts => "uts",
            Self::Cgroup => "cgroup",
        }
    }
}

impl fmt::Display for MachineNamespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for MachineNamespace {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = [Self::Pid, Self::Ipc, Self::Uts, Self::Cgroup];
        all.into_iter().find(|n| n.as_str() == text).ok_or_else(|| format!("unknown namespace {text:?}"))
    }
}

/// Maps a device of the host into a container; a directory maps all devices below it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeviceMapping {
    /// Path on the host.
    pub path: String,
    /// Its path in the container.
    pub inside: String,
    /// Any of `r`, `w` and `m` (read, write, mknod).
    pub access: String,
}

/// `HOST[:CONTAINER][:ACCESS]`, as for `--device`.
impl DeviceMapping {
    pub fn of_cdi(name: CdiName<'_>) -> Self {
        Self { path: name.to_string(), ..Self::default() }
    }

    pub fn cdi_name(&self) -> Option<CdiName<'_>> {
        CdiName::parse(&self.path)
    }
}

impl FromStr for DeviceMapping {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(name) = CdiName::parse(text) {
            return Ok(Self::of_cdi(name));
        }
        let (path, inside, access) = match text.split(':').collect::<Vec<_>>()[..] {
            [path] => (path, path, "rwm"),
            [path, access] if DeviceRule::is_access(access) => (path, path, access),
            [path, inside] => (path, inside, "rwm"),
            [path, inside, access] => (path, inside, access),
            _ => return Err(format!("invalid device specification: {text}")),
        };
        if !path.starts_with('/') || !inside.starts_with('/') {
            return Err(format!("invalid device specification: {text}: the path must be absolute"));
        }
        if !DeviceRule::is_access(access) {
            return Err(format!("invalid mode for device: {access}: use a combination of r, w and m"));
        }
        Ok(Self { path: path.to_owned(), inside: inside.to_owned(), access: access.to_owned() })
    }
}

impl fmt::Display for DeviceMapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.cdi_name() {
            Some(name) => name.fmt(f),
            None => write!(f, "{}:{}:{}", self.path, self.inside, self.access),
        }
    }
}

/// A device cgroup rule: `c 7:128 rwm`, `b 8:* r`, `a *:* m`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceRule {
    /// `c` (character), `b` (block) or `a` (both).
    pub kind: char,
    /// Its major number; none = any.
    pub major: Option<u32>,
    /// Its minor number; none = any.
    pub minor: Option<u32>,
    /// Any of `r`, `w` and `m`.
    pub access: String,
}

impl DeviceRule {
    /// Whether the text is a valid access mode, such as `rwm`.
    pub fn is_access(text: &str) -> bool {
        !text.is_empty() && text.chars().all(|c| matches!(c, 'r' | 'w' | 'm')) && text.len() <= 3
    }
}

impl fmt::Display for DeviceRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let number = |n: Option<u32>| n.map_or_else(|| "*".to_owned(), |n| n.to_string());
        write!(f, "{} {}:{} {}", self.kind, number(self.major), number(self.minor), self.access)
    }
}

impl FromStr for DeviceRule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let read = || {
            let [kind, numbers, access] = text.split(' ').collect::<Vec<_>>().try_into().ok()?;
            let kind = kind.chars().next().filter(|c| kind.len() == 1 && matches!(c, 'a' | 'b' | 'c'))?;
            let (major, minor) = numbers.split_once(':')?;
            let number = |text: &str| match text {
                "*" => Some(None),
                text => text.parse().ok().map(Some),
            };
            let (major, minor) = (number(major)?, number(minor)?);
            DeviceRule::is_access(access).then(|| Self { kind, major, minor, access: access.to_owned() })
        };
        read().ok_or_else(|| format!("invalid device cgroup rule format: '{text}': write c 7:128 rwm"))
    }
}

/// Further resource limits. Tasks of services support only the swap limits. 0 or empty = the kernel's default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Shares {
    /// Relative CPU weight; the default is 1024.
    pub cpu_shares: u64,
    /// Length of the period for its CPU limit, in microseconds.
    pub cpu_period: u64,
    /// CPU time per period in microseconds, instead of a number of CPUs; -1 = no limit.
    pub cpu_quota: i64,
    /// CPUs that it may run on: `0-3,7`.
    pub cpus: String,
    /// NUMA memory nodes that it may use.
    pub memory_nodes: String,
    /// Soft memory limit in bytes: what it keeps when memory is short.
    pub memory_reservation: u64,
    /// Bytes of memory and swap together; -1 = no limit. See [`Self::memory_and_swap_limit`].
    pub memory_and_swap: i64,
    /// Swappiness, 0 to 100. Only cgroup v1 has it.
    pub swappiness: Option<u64>,
    /// Relative weight for block I/O, 10 to 1000.
    pub block_io_weight: u32,
    /// Limits for its I/O on single block devices.
    pub block_devices: Vec<BlockDeviceLimits>,
}

/// Limits for a container's I/O on one of the host's block devices; 0 = none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BlockDeviceLimits {
    /// The device's path on the host.
    pub path: String,
    /// Relative weight, 10 to 1000.
    pub weight: u32,
    /// Bytes read per second.
    pub read_bps: u64,
    /// Bytes written per second.
    pub write_bps: u64,
    /// Read operations per second.
    pub read_iops: u64,
    /// Write operations per second.
    pub write_iops: u64,
}

impl Shares {
    /// The limit for memory and swap together that applies with this memory limit; -1 or 0 = none. Unless another one was
    /// asked for, there is as much swap as memory, which is Docker's default.
    pub fn memory_and_swap_limit(&self, memory: u64) -> i64 {
        match self.memory_and_swap {
            0 => i64::try_from(memory.saturating_mul(2)).unwrap_or(i64::MAX),
            both => both,
        }
    }

    /// These limits, overridden by those that `change` sets.
    #[must_use]
    pub fn updated(&self, change: &Self) -> Self {
        fn or<T: Clone + Default + PartialEq>(new: &T, old: &T) -> T {
            if *new == T::default() { old.clone() } else { new.clone() }
        }
        Self {
            cpu_shares: or(&change.cpu_shares, &self.cpu_shares),
            cpu_period: or(&change.cpu_period, &self.cpu_period),
            cpu_quota: or(&change.cpu_quota, &self.cpu_quota),
            cpus: or(&change.cpus, &self.cpus),
            memory_nodes: or(&change.memory_nodes, &self.memory_nodes),
            memory_reservation: or(&change.memory_reservation, &self.memory_reservation),
            memory_and_swap: or(&change.memory_and_swap, &self.memory_and_swap),
            swappiness: change.swappiness.or(self.swappiness),
            block_io_weight: or(&change.block_io_weight, &self.block_io_weight),
            block_devices: or(&change.block_devices, &self.block_devices),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn rules_for_devices_are_read_as_docker_does() {
        for text in ["c 7:128 rwm", "b 8:* r", "a *:* m"] {
            assert_eq!(text.parse::<DeviceRule>().unwrap().to_string(), text);
        }
        for text in ["", "c", "x 1:1 r", "c 1 r", "c 1:1 q", "c 1:x r", "c 1:1 ", "c 1:1 r w", "cc 1:1 r"] {
            assert!(text.parse::<DeviceRule>().is_err(), "{text}");
        }
    }

    #[test]
    fn what_a_change_does_not_say_stays() {
        let old = Shares { cpu_shares: 2, cpus: "0".into(), swappiness: Some(0), ..Shares::default() };
        let new = old.updated(&Shares { cpu_shares: 3, ..Shares::default() });
        assert_eq!(new, Shares { cpu_shares: 3, ..old });
    }
}
