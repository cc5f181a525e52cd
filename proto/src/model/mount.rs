//! Mounts: what a user asks for, and where that is on a host.

use std::{collections::BTreeMap, fmt, path::PathBuf, str::FromStr};

use serde::{Deserialize, Serialize};

use super::volume::{ANONYMOUS_LABEL, is_on_disk, is_plugin};
use crate::error::ApiError;

/// What is mounted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MountKind {
    /// A path of the host.
    Bind,
    /// A directory that the daemon keeps.
    #[default]
    Volume,
    /// Memory.
    Tmpfs,
}

impl MountKind {
    /// Its name in `--mount`, on the wire and on disk.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Bind => "bind",
            Self::Volume => "volume",
            Self::Tmpfs => "tmpfs",
        }
    }
}

impl fmt::Display for MountKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for MountKind {
    type Err = ApiError;

    fn from_str(text: &str) -> Result<Self, ApiError> {
        match text {
            "bind" => Ok(Self::Bind),
            "volume" => Ok(Self::Volume),
            "tmpfs" => Ok(Self::Tmpfs),
            "npipe" | "cluster" | "image" => {
                Err(ApiError::unsupported(format!("mount type {text:?} is not supported")))
            }
            _ => Err(ApiError::invalid(format!("unknown type {text:?}"))),
        }
        .map_err(|error| error.help("use bind, volume or tmpfs"))
    }
}

/// A mount in the container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mount {
    /// What is mounted.
    pub kind: MountKind,
    /// Host path or volume name.
    pub source: String,
    /// Path in the container.
    pub target: String,
    /// Mounted read-only.
    pub read_only: bool,
    /// Further options, e.g. `bind-propagation`, `tmpfs-size`.
    pub options: BTreeMap<String, String>,
    /// Volume driver; empty = that of the existing volume, else `local`, which keeps volumes on each node.
    pub driver: String,
    /// Options for the driver. For `local`: `type`, `o` and `device` of the file system to mount as the volume.
    pub driver_options: BTreeMap<String, String>,
    /// A volume's labels.
    pub labels: BTreeMap<String, String>,
}

impl Mount {
    /// The volume plugin that it names, if any.
    pub fn plugin(&self) -> Option<&str> {
        Some(self.driver.as_str()).filter(|driver| is_plugin(driver))
    }

    /// Whether it is a volume on the node's own disk, in which the next task of a slot expects to find this one's data.
    pub fn is_local_data(&self) -> bool {
        let is_per_task =
            [".Task.ID", ".Task.Name", ".Node."].iter().any(|field| self.source.contains(field));
        let is_named = self.kind == MountKind::Volume && !self.source.is_empty();
        is_named && !is_per_task && self.plugin().is_none() && is_on_disk(&self.driver_options)
    }

    /// Whether its volume was named by a daemon, and so may go with the container.
    pub fn is_anonymous(&self) -> bool {
        self.labels.contains_key(ANONYMOUS_LABEL)
    }

    /// Marks its volume as named by a daemon.
    pub fn set_anonymous(&mut self) {
        self.labels.insert(ANONYMOUS_LABEL.to_owned(), String::new());
    }
}

/// Where a mount is on this host. Stored in the container's record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MountPoint {
    /// What is mounted.
    pub kind: MountKind,
    /// A volume's name; empty for the others.
    pub volume: String,
    /// Path on the host; empty for `tmpfs`, and for a volume that its plugin has not mounted yet.
    pub source: PathBuf,
    /// Path in the container.
    pub target: String,
    /// Whether it is read-only.
    pub read_only: bool,
    /// Whether it shows file systems that the host mounts below the source later.
    pub sees_later_mounts: bool,
    /// Whether mounts propagate in both directions between the host and the container.
    #[serde(default)]
    pub is_shared: bool,
    /// The plugin that has the volume; none for the driver `local`.
    #[serde(default)]
    pub plugin: Option<String>,
    /// The part of the volume that is mounted; empty for all of it.
    #[serde(default)]
    pub subpath: PathBuf,
    /// Whether a daemon has named the volume.
    #[serde(default)]
    pub is_anonymous: bool,
}
