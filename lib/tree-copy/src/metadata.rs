//! What a file has beside its name and content.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    fs, io,
    os::unix::fs::{MetadataExt, PermissionsExt, lchown},
    path::Path,
};

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps};
use serde::{Deserialize, Serialize};

use crate::error::{Context, Result};

/// The policy of each machine labels its own files.
const SELINUX_LABEL: &str = "security.selinux";
pub const PERMISSION_BITS: u32 = 0o7777;

/// A time since 1970.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Time {
    pub secs: i64,
    pub nanos: i64,
}

impl Time {
    /// The inode's time of change, which no program can set.
    pub fn of_change(stat: &fs::Metadata) -> Self {
        Self { secs: stat.ctime(), nanos: stat.ctime_nsec() }
    }

    fn timespec(self) -> Timespec {
        Timespec { tv_sec: self.secs, tv_nsec: self.nanos }
    }
}

/// What is kept of a file, whatever its type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metadata {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    pub modified: Time,
    /// It is set with the rest but never compared, because reading changes it.
    pub accessed: Time,
    pub xattrs: BTreeMap<OsString, Vec<u8>>,
}

impl Metadata {
    /// Follows no link at the end of `path`.
    pub fn read(path: &Path, stat: &fs::Metadata) -> io::Result<Self> {
        let mut xattrs = BTreeMap::new();
        let names: Vec<OsString> = match xattr::list(path) {
            Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => Vec::new(),
            names => names?.filter(|name| is_kept(name)).collect(),
        };
        for name in names {
            if let Some(value) = xattr::get(path, &name)? {
                xattrs.insert(name, value);
            }
        }
        Ok(Self {
            uid: stat.uid(),
            gid: stat.gid(),
            mode: stat.mode() & PERMISSION_BITS,
            modified: Time { secs: stat.mtime(), nanos: stat.mtime_nsec() },
            accessed: Time { secs: stat.atime(), nanos: stat.atime_nsec() },
            xattrs,
        })
    }

    /// In what the file at `path` differs from this.
    pub fn difference(&self, path: &Path) -> Result<Option<&'static str>> {
        let stat = fs::symlink_metadata(path).cannot("read", path)?;
        let there = Self::read(path, &stat).cannot("read the attributes of", path)?;
        // Some file systems store only whole seconds.
        let times = [self.modified, Time { nanos: 0, ..self.modified }];
        let checks = [
            ("the owner", (there.uid, there.gid) == (self.uid, self.gid)),
            ("the mode", there.mode == self.mode || stat.is_symlink()),
            ("the attributes", there.xattrs == self.xattrs),
            ("the time", times.contains(&there.modified)),
        ];
        Ok(checks.into_iter().find(|(_, is_equal)| !is_equal).map(|(what, _)| what))
    }

    /// Gives it to a file that nobody else writes to. One that has it already keeps its time of change.
    pub fn apply(&self, path: &Path) -> Result<()> {
        let stat = fs::symlink_metadata(path).cannot("read", path)?;
        let there = Self::read(path, &stat).cannot("read the attributes of", path)?;
        if *self == (Self { accessed: self.accessed, ..there.clone() }) {
            return Ok(());
        }
        for name in there.xattrs.keys().filter(|name| !self.xattrs.contains_key(*name)) {
            xattr::remove(path, name).cannot("remove an attribute of", path)?;
        }
        // A change of the owner clears capabilities and the set-user-id bit, so they come after it.
        lchown(path, Some(self.uid), Some(self.gid)).cannot("set the owner of", path)?;
        for (name, value) in self.xattrs.iter().filter(|(name, _)| is_kept(name)) {
            let named =
                |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", name.display()));
            xattr::set(path, name, value).map_err(named).cannot("set an attribute of", path)?;
        }
        if !stat.is_symlink() {
            let mode = fs::Permissions::from_mode(self.mode & PERMISSION_BITS);
            fs::set_permissions(path, mode).cannot("set the mode of", path)?;
        }
        let times =
            Timestamps { last_access: self.accessed.timespec(), last_modification: self.modified.timespec() };
        rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW).cannot("set the times of", path)
    }
}

fn is_kept(name: &OsStr) -> bool {
    name != SELINUX_LABEL
}
