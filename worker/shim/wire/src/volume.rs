//! Mounts volumes: the shim does it when a container starts, and the daemon if
//! somebody accesses the files of one that does not run.

use std::{
    fs::{self, File},
    io,
    os::fd::{AsRawFd, OwnedFd},
    path::Path,
};

use nix::{
    errno::Errno,
    fcntl::{OFlag, ResolveFlag},
    mount::{MsFlags, mount},
    sys::statvfs::statvfs,
};

pub use crate::filling::fill;
use crate::{StagedVolume, VolumeMount, lookup};

/// Mounts a file system as a volume. Only for a private mount namespace.
///
/// # Errors
/// The kernel's. They do not contain the options, which may include a password.
pub fn mount_file_system(volume: &VolumeMount) -> io::Result<()> {
    let (flags, target) = (MsFlags::from_bits_truncate(volume.flags), volume.target.as_path());
    let (device, kind, data) = (volume.device.as_str(), volume.kind.as_str(), volume.data.as_str());
    let failed =
        |e| io::Error::other(format!("failed to mount local volume: type {kind}, device {device}: {e}"));
    mount(Some(device), target, Some(kind), flags, Some(data)).map_err(failed)?;
    // For a bind mount, the kernel ignores all other flags until it is remounted.
    let rest = flags - (MsFlags::MS_BIND | MsFlags::MS_REC);
    if flags.contains(MsFlags::MS_BIND) && !rest.is_empty() {
        restrict(target, flags).map_err(failed)?;
    }
    Ok(())
}

/// Sets the flags of a mount. In a user namespace, those that it has got outside cannot be cleared, so they stay.
///
/// # Errors
/// The kernel's.
pub fn restrict(target: &Path, flags: MsFlags) -> nix::Result<()> {
    let none = None::<&str>;
    let remount = |flags| mount(none, target, none, flags | MsFlags::MS_REMOUNT | MsFlags::MS_BIND, none);
    match remount(flags) {
        Err(Errno::EPERM) => {
            // These four have the same values in both sets.
            let lockable = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
            remount(flags | (MsFlags::from_bits_truncate(statvfs(target)?.flags().bits()) & lockable))
        }
        done => done,
    }
}

/// Mounts a volume, or a part of it, where the container's bind mount expects it. Only for a private mount namespace.
///
/// Containers can put symbolic links into the volume at any time. So the kernel resolves the subpath without leaving the
/// volume, and what is mounted is the descriptor, not the path.
///
/// # Errors
/// The part does not exist, or is outside of the volume.
pub fn stage(StagedVolume { dir, subpath, at }: &StagedVolume) -> io::Result<()> {
    let part = open_part(dir, subpath).map_err(|error| {
        let cause = match error.raw_os_error() {
            Some(code) if code == Errno::EXDEV as i32 => {
                "path concatenation escapes the base directory".into()
            }
            _ => error.to_string(),
        };
        io::Error::other(format!("cannot access path {}: {cause}", dir.join(subpath).display()))
    })?;
    let source = format!("/proc/self/fd/{}", part.as_raw_fd());
    // An earlier run may have needed the other kind of mount point. Neither call removes anything with content of a volume.
    let _ = fs::remove_dir(at).or_else(|_| fs::remove_file(at));
    fs::create_dir_all(at.parent().unwrap_or(at))?;
    match Path::new(&source).is_dir() {
        true => fs::create_dir(at)?,
        false => drop(File::create(at)?),
    }
    let none = None::<&str>;
    Ok(mount(Some(source.as_str()), at, none, MsFlags::MS_BIND | MsFlags::MS_REC, none)?)
}

fn open_part(dir: &Path, subpath: &Path) -> io::Result<OwnedFd> {
    let resolve = ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS;
    lookup::open(File::open(dir)?, subpath, OFlag::O_PATH, resolve)
}
