//! What is known about a path in a container.

use std::path::PathBuf;

/// Information about a file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PathStat {
    /// Its name.
    pub name: String,
    /// Size in bytes.
    pub size: u64,
    /// Type and permissions, as in `stat`.
    pub mode: u32,
    /// Time of the last modification, in ns since the epoch.
    pub modified_nanos: u64,
    /// For a link: the path in the container to which it finally leads; otherwise empty.
    pub link_target: String,
}

/// What happened to a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangeKind {
    /// It was changed.
    Modified,
    /// It was added.
    Added,
    /// It was deleted.
    Deleted,
}

/// A changed file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Change {
    /// Absolute path.
    pub path: PathBuf,
    /// What happened to it.
    pub kind: ChangeKind,
}
