//! Volumes of one machine.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use super::ContainerId;

/// A volume.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Volume {
    /// Its name, unique on this machine.
    pub name: String,
    /// The directory with its files.
    pub path: PathBuf,
    /// When it was created, in ms since the epoch.
    pub created_at: u64,
    /// Its labels; empty if a container created it.
    pub labels: BTreeMap<String, String>,
    /// Options of the local driver: `type`, `o` and `device`, as for `mount(8)`. Empty for a plain directory.
    pub options: BTreeMap<String, String>,
    /// The containers that use it, and those that will.
    pub users: BTreeSet<ContainerId>,
}

impl Volume {
    /// Whether no user has named it: 64 hexadecimal digits as in Docker or, for a mount of a container,
    /// its id and the mount's number.
    pub fn is_anonymous(&self) -> bool {
        let (id, number) = self.name.split_once('-').unwrap_or((&self.name, "0"));
        id.len() == 64 && id.bytes().all(|b| b.is_ascii_hexdigit()) && number.parse::<usize>().is_ok()
    }
}
