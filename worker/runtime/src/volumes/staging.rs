//! Volumes that are not bound into a container directly: leased ones, whose directories are only known at the start, and
//! parts of volumes, whose paths cannot be trusted. They are first mounted in the container's directory, in a mount namespace
//! of their own. Pure.

use std::path::{Path, PathBuf};

use proto::{
    model::{Mount, MountPoint},
    rules::mount::subpath,
};
use shim_wire::StagedVolume;

use super::{Leased, is_leased};

/// Whether a mount's volume is staged.
pub fn is_needed(mount: &Mount) -> bool {
    is_leased(mount) || subpath(mount).is_ok_and(|path| !path.as_os_str().is_empty())
}

/// Where the `n`th mount point of the container in `dir` is staged.
pub fn place(dir: &Path, n: usize) -> PathBuf {
    dir.join(format!("volumes/{n}/_data"))
}

/// What is mounted there.
pub fn of(dir: &Path, n: usize, point: &MountPoint, leased: &Leased) -> StagedVolume {
    let volume = leased.get(&point.volume).unwrap_or(&point.source);
    StagedVolume { dir: volume.clone(), subpath: point.subpath.clone(), at: place(dir, n) }
}
