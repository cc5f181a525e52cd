//! Volumes of one machine.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
};

use super::ContainerId;
use crate::rules::mount::LOCAL_DRIVER;

/// Docker's label for volumes that no user has named.
pub(super) const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";

/// Whether a volume driver's name stands for a plugin.
pub(super) fn is_plugin(driver: &str) -> bool {
    !["", LOCAL_DRIVER].contains(&driver)
}

/// The name by which a driver's plugin is found. Stack files name plugins as `docker plugin install` does:
/// `rexray/ebs:latest` is the plugin `ebs`.
pub fn plugin_name(driver: &str) -> &str {
    let last = driver.rsplit('/').next().unwrap_or(driver);
    last.split([':', '@']).next().unwrap_or(last)
}

/// Whether the driver `local` keeps a volume with these options on the machine's own disks.
pub(super) fn is_on_disk(options: &BTreeMap<String, String>) -> bool {
    // `host:/export` for NFS and Ceph, `//host/share` for SMB.
    let is_remote = options.get("device").is_some_and(|d| d.contains(":/") || d.starts_with("//"));
    !is_remote && options.get("type").is_none_or(|kind| kind != "tmpfs")
}

/// The names of the volumes whose data only one node has. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalVolumes(Arc<BTreeSet<String>>);

impl LocalVolumes {
    /// The most that a node reports, since every manager keeps them in memory.
    pub const MOST: usize = 4096;

    /// Those among a machine's volumes. Beyond [`Self::MOST`], those in use are taken first.
    pub fn of(mut volumes: Vec<Volume>) -> Self {
        volumes.retain(|v| v.plugin.is_none() && !v.is_anonymous() && is_on_disk(&v.options));
        volumes.sort_by_key(|volume| volume.users.is_empty());
        volumes.into_iter().map(|volume| volume.name).collect()
    }

    /// Whether there is one with this name.
    pub fn contains(&self, name: &str) -> bool {
        self.0.contains(name)
    }

    /// The names, sorted.
    pub fn names(&self) -> Vec<String> {
        self.0.iter().cloned().collect()
    }
}

impl FromIterator<String> for LocalVolumes {
    fn from_iter<I: IntoIterator<Item = String>>(names: I) -> Self {
        /// A volume is a directory.
        const NAME_MAX: usize = 255;
        Self(Arc::new(names.into_iter().filter(|name| name.len() <= NAME_MAX).take(Self::MOST).collect()))
    }
}

/// Says that a node's local volume has the data of a slot. It names the service, so that it also holds for one that is removed
/// and created again.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct VolumeClaim {
    /// The service's name.
    pub service: String,
    /// The slot's number.
    pub slot: u64,
    /// The volume's name.
    pub volume: String,
}

/// A volume.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Volume {
    /// Its name, unique on this machine.
    pub name: String,
    /// The directory with its files. A plugin may have none while nobody uses the volume.
    pub path: PathBuf,
    /// When it was created, in ms since the epoch; 0 if its plugin does not say.
    pub created_at: u64,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// Options of its driver. For `local`: `type`, `o` and `device`, as for `mount(8)`; empty for a plain directory.
    pub options: BTreeMap<String, String>,
    /// The containers that use it, and those that will.
    pub users: BTreeSet<ContainerId>,
    /// The plugin that has it; none for the driver `local`.
    pub plugin: Option<String>,
    /// Whether its name stands for the same volume on all machines.
    pub is_global: bool,
    /// Whatever its plugin says about it.
    pub status: serde_json::Map<String, serde_json::Value>,
}

impl Volume {
    /// Its driver's name.
    pub fn driver(&self) -> &str {
        self.plugin.as_deref().unwrap_or(LOCAL_DRIVER)
    }

    /// Whether it is a directory in the data root, rather than a way to files elsewhere.
    pub fn is_plain(&self) -> bool {
        self.plugin.is_none() && self.options.is_empty()
    }

    /// Whether no user has named it: 64 hexadecimal digits as in Docker or, from earlier versions, a
    /// container's id and the number of its mount.
    pub fn is_anonymous(&self) -> bool {
        let (id, number) = self.name.split_once('-').unwrap_or((&self.name, "0"));
        id.len() == 64 && id.bytes().all(|b| b.is_ascii_hexdigit()) && number.parse::<usize>().is_ok()
    }
}
