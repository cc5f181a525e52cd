//! The metadata of one entry.

/// A file, directory, link or device node in an archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Its name as in the archive: may be absolute, contain `..`, or not be UTF-8. Contains no NUL.
    pub path: Vec<u8>,
    /// Target of a link; empty otherwise. Contains no NUL.
    pub link: Vec<u8>,
    /// Its type.
    pub kind: Kind,
    /// Permissions, including the set-user-id, set-group-id and sticky bits; none if missing.
    pub mode: Option<u32>,
    /// Owner.
    pub uid: u64,
    /// Group.
    pub gid: u64,
    /// Modification time.
    pub mtime: Time,
    /// Size of its content in bytes, including holes.
    pub size: u64,
    /// Extended attributes as name and value; names are unique.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    /// Offset of its header in the archive, in bytes.
    pub at: u64,
}

/// The type of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A file with content. Entries of unknown type count as files (POSIX).
    File,
    /// A hard link to an earlier entry.
    HardLink,
    /// A symbolic link.
    Symlink,
    /// A character device, major and minor.
    Char(u32, u32),
    /// A block device, major and minor.
    Block(u32, u32),
    /// A directory.
    Directory,
    /// A named pipe.
    Fifo,
}

/// A time since 1970-01-01 UTC.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time {
    /// Whole seconds, rounded down.
    pub secs: i64,
    /// Nanoseconds, below 1,000,000,000.
    pub nanos: u32,
}
