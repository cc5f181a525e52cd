//! Settings of the runtime.

use std::{path::PathBuf, sync::Arc};

use image::{RegistryConfig, UnpackLimit};
use parking_lot::Mutex;
use proto::model::LogDriver;
use shim_wire::{LogLimits, cgroup};

/// Settings and directories.
#[derive(Debug, Clone)]
pub struct ShimConfig {
    /// Directory for data that must survive a reboot.
    pub data_root: PathBuf,
    /// Directory on a tmpfs, for data that must not.
    pub exec_root: PathBuf,
    /// The daemon's id; part of the names of its cgroups.
    pub daemon_id: String,
    /// The `rn-shim` program.
    pub shim: PathBuf,
    /// Size limits for log files of containers that do not set their own.
    pub log: LogLimits,
    /// The log driver of containers that do not name one. A reload of the settings changes it.
    pub log_driver: Arc<Mutex<LogDriver>>,
    /// Settings for registries.
    pub registries: RegistryConfig,
    /// How much one layer, archive or import may unpack to.
    pub unpack_limit: UnpackLimit,
    /// Containers must be in [`ShimConfig::unified_group`], because eBPF programs are attached to it; it stays as long as
    /// the daemon runs.
    pub needs_group: bool,
    /// That group stays as well for a program that containers can do without.
    pub keeps_group: bool,
    pub cdi: crate::cdi::CdiConfig,
}

impl ShimConfig {
    /// The shim next to the running program, or else the one in `PATH`.
    pub fn find_shim() -> PathBuf {
        let beside = std::env::current_exe().ok().and_then(|exe| Some(exe.parent()?.join("rn-shim")));
        match beside.filter(|path| path.exists()) {
            Some(path) => path,
            None => {
                let path = std::env::var_os("PATH").unwrap_or_default();
                let found =
                    std::env::split_paths(&path).map(|dir| dir.join("rn-shim")).find(|path| path.exists());
                found.unwrap_or_else(|| PathBuf::from("/usr/libexec/rn/rn-shim"))
            }
        }
    }

    pub(crate) fn dir(&self, id: &str) -> PathBuf {
        self.data_root.join("containers").join(id)
    }

    pub(crate) fn run_dir(&self, id: &str) -> PathBuf {
        self.exec_root.join("containers").join(id)
    }

    pub(crate) fn volumes(&self) -> PathBuf {
        self.data_root.join("volumes")
    }

    pub(crate) fn cgroup(&self, id: &str) -> String {
        format!("{}/{id}", cgroup::of_daemon(&self.daemon_id))
    }

    /// The cgroup v2 directory of the group for a daemon's containers; `None` if the host has no cgroup v2.
    pub fn unified_group(daemon_id: &str) -> Option<PathBuf> {
        let unified = cgroup::hierarchies().into_iter().find(|hierarchy| hierarchy.unified)?;
        Some(unified.group(&cgroup::of_daemon(daemon_id)))
    }
}
