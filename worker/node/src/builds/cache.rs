//! The directories of `RUN --mount=type=cache`, which outlive a build.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{PermissionsExt, chown},
    path::PathBuf,
};

use concurrency::blocking;
use dockerfile::Attributes;
use image::digest_of;

use crate::disk_usage::size_of_dir;

/// Below a cache's directory, which is what gets locked.
const FILES: &str = "files";

pub struct Caches {
    pub(crate) dir: PathBuf,
}

/// A cache that a step uses.
pub struct Lease {
    pub path: PathBuf,
    _lock: File,
}

impl Caches {
    /// Creates the cache if needed, and waits for the steps that it cannot be shared with. Blocks.
    pub fn open(&self, id: &str, attributes: Attributes, is_shared: bool) -> io::Result<Lease> {
        let Attributes { uid, gid, mode } = attributes;
        durable::create_private_dir(&self.dir)?;
        let dir =
            self.dir.join(digest_of(format!("{id} {uid} {gid} {mode}").as_bytes()).replace("sha256:", ""));
        fs::create_dir_all(&dir)?;
        let (lock, path) = (File::open(&dir)?, dir.join(FILES));
        if is_shared { lock.lock_shared() } else { lock.lock() }?;
        if fs::create_dir(&path).is_ok() {
            chown(&path, Some(uid), Some(gid))?;
            fs::set_permissions(&path, Permissions::from_mode(mode))?;
        }
        Ok(Lease { path, _lock: lock })
    }

    /// Empties those that no step uses, and returns their names and their size.
    pub async fn prune(&self) -> (Vec<String>, u64) {
        let (mut names, mut reclaimed) = (Vec::new(), 0);
        let entries: Vec<_> = blocking(|| fs::read_dir(&self.dir).into_iter().flatten().flatten().collect());
        for entry in entries {
            let Some(_lock) = File::open(entry.path()).ok().filter(|lock| lock.try_lock().is_ok()) else {
                continue;
            };
            let size = size_of_dir(entry.path()).await;
            if blocking(|| fs::remove_dir_all(entry.path().join(FILES))).is_ok() {
                names.push(entry.file_name().to_string_lossy().into_owned());
                reclaimed += size;
            }
        }
        (names, reclaimed)
    }
}
