//! Space on the file system of the data root: how much is left, when to warn, and a manager's reserve.

use std::{
    fmt, fs, io,
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use nix::{
    fcntl::{FallocateFlags, fallocate},
    sys::statvfs::statvfs,
};
use tokio::task::spawn_blocking;

/// A disk is almost full with less than a tenth of its bytes or inodes left, but never with this many.
const AMPLE_BYTES: u64 = 2 << 30;
const AMPLE_INODES: u64 = 100_000;
/// It is full with fewer bytes than this.
const LAST_BYTES: u64 = 1 << 20;
/// Size of the reserve, unless that is more than an eighth of the disk. A database that is opened writes out its buffers,
/// which hold half as much.
const RESERVE_BYTES: u64 = 64 << 20;

/// What a file system has, as `df` counts it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Its size.
    pub bytes: u64,
    /// What is left of it.
    pub free_bytes: u64,
    /// Its inodes; 0 if it creates them as needed.
    pub inodes: u64,
    /// What is left of them.
    pub free_inodes: u64,
}

/// How short of space a disk is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pressure {
    /// Writes still succeed.
    AlmostFull,
    /// Writes fail, or are about to.
    Full,
}

impl fmt::Display for Pressure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::AlmostFull => "disk almost full",
            Self::Full => "disk full",
        })
    }
}

impl Space {
    /// Of the file system that has `path`. Blocks.
    fn read(path: &Path) -> io::Result<Self> {
        let stat = statvfs(path)?;
        Ok(Self {
            bytes: stat.blocks().saturating_mul(stat.fragment_size()),
            free_bytes: stat.blocks_available().saturating_mul(stat.fragment_size()),
            inodes: stat.files(),
            free_inodes: stat.files_available(),
        })
    }

    /// Of the file system that has `path`, if it tells.
    pub async fn of(path: &Path) -> Option<Self> {
        let path = path.to_owned();
        spawn_blocking(move || Self::read(&path)).await.ok()?.ok().filter(|space| space.bytes > 0)
    }

    /// Whether more than this percentage of its bytes or of its inodes is not available.
    pub fn is_above(self, percent: u8) -> bool {
        let is_above = |all: u64, free: u64| {
            u128::from(all.saturating_sub(free)) * 100 > u128::from(all) * u128::from(percent)
        };
        is_above(self.bytes, self.free_bytes) || is_above(self.inodes, self.free_inodes)
    }

    /// How short of space it is, if at all.
    pub fn pressure(self) -> Option<Pressure> {
        if self.free_bytes < LAST_BYTES || (self.inodes > 0 && self.free_inodes == 0) {
            return Some(Pressure::Full);
        }
        let is_low = self.free_bytes < AMPLE_BYTES.min(self.bytes / 10)
            || self.free_inodes < AMPLE_INODES.min(self.inodes / 10);
        is_low.then_some(Pressure::AlmostFull)
    }
}

/// The warning about a data root that is short of space. It has no figures, since each new text of a node's condition is
/// an entry in Raft's log.
pub async fn warning(data_root: &Path) -> Option<String> {
    let pressure = Space::of(data_root).await?.pressure()?;
    Some(format!(
        "{pressure}: free space or inodes in {} (rnctl system df, rnctl system prune; the setting \
         image-gc-threshold has unused images removed)",
        data_root.display()
    ))
}

/// Disk space that a manager holds back and spends when the disk is full. So the only manager of a swarm can still remove
/// the service that has filled it.
///
/// The blocks lie beyond the end of an empty file, where backups do not copy them.
pub struct Reserve(PathBuf);

impl Reserve {
    /// The reserve in this directory.
    pub fn within(dir: &Path) -> Self {
        Self(dir.join("reserve"))
    }

    /// Takes the space, unless it is held already or the disk cannot spare it.
    pub async fn keep(self) {
        if let Ok(Err(error)) = spawn_blocking(move || self.allocate()).await {
            tracing::debug!(%error, "this manager has no reserve of disk space");
        }
    }

    fn allocate(&self) -> io::Result<()> {
        // More than the one block that extended attributes may take.
        if fs::metadata(&self.0).is_ok_and(|file| file.blocks() * 512 >= LAST_BYTES) {
            return Ok(());
        }
        let space = Space::read(self.0.parent().unwrap_or(&self.0))?;
        let size = RESERVE_BYTES.min(space.bytes / 8);
        if space.free_bytes < 2 * size {
            return Ok(());
        }
        let file = fs::OpenOptions::new().append(true).create(true).mode(durable::PRIVATE).open(&self.0)?;
        let size = size.try_into().map_err(io::Error::other)?;
        Ok(fallocate(file, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, size)?)
    }

    /// Returns the space to the file system.
    pub async fn release(self) {
        if let Ok(Ok(())) = spawn_blocking(move || fs::remove_file(self.0)).await {
            tracing::warn!("disk full: this manager spends its reserve");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_almost_full_by_its_share_and_by_what_is_left() {
        const GIB: u64 = 1 << 30;
        for ((bytes, free_bytes, inodes, free_inodes), pressure) in [
            ((10 * GIB, 2 * GIB, 1000, 500), None),
            ((10 * GIB, GIB - 1, 1000, 500), Some(Pressure::AlmostFull)),
            ((1000 * GIB, 3 * GIB, 1000, 500), None),
            ((1000 * GIB, GIB, 1000, 500), Some(Pressure::AlmostFull)),
            ((10 * GIB, 4096, 1000, 500), Some(Pressure::Full)),
            ((10 * GIB, 5 * GIB, 1000, 99), Some(Pressure::AlmostFull)),
            ((10 * GIB, 5 * GIB, 1000, 0), Some(Pressure::Full)),
            ((10 * GIB, 5 * GIB, 0, 0), None),
        ] {
            let space = Space { bytes, free_bytes, inodes, free_inodes };
            assert_eq!(space.pressure(), pressure, "{space:?}");
        }
    }
}
