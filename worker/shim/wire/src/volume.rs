//! Mounts volumes, and fills new ones from the image: the shim does it when a container starts, and the daemon if
//! somebody accesses the files of one that does not run.

use std::{
    fs::{self, File},
    io,
    os::fd::{AsRawFd, OwnedFd},
    path::Path,
    process::Command,
};

use nix::{
    errno::Errno,
    fcntl::{OFlag, OpenHow, ResolveFlag, openat2},
    mount::{MsFlags, mount},
    sys::statvfs::statvfs,
};

use crate::{StagedVolume, VolumeMount};

/// File beside a volume's directory while the volume is being filled. It is not in the volume, where containers would see it.
const FILLING: &str = "filling";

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
    /// The kernel gives up on `..` if anything is renamed or mounted meanwhile, anywhere.
    const TRIES: usize = 100;
    let (dir, path) = (File::open(dir)?, Path::new(".").join(subpath));
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let mut tries = std::iter::repeat_with(|| openat2(&dir, &path, how)).take(TRIES);
    Ok(tries.find(|opened| !matches!(opened, Err(Errno::EAGAIN))).unwrap_or(Err(Errno::EAGAIN))?)
}

/// Copies a directory into a volume, unless the volume has content of its own. If an earlier copy was interrupted, it is
/// repeated. Blocks.
///
/// # Errors
/// The volume cannot be opened, or `cp` fails, for example because the disk is full.
pub fn fill(from: &impl AsRawFd, volume: &Path) -> io::Result<()> {
    // A subpath may be a file.
    if !volume.is_dir() {
        return Ok(());
    }
    // If two containers start with the same new volume, the second waits here until the first has filled it.
    let lock = File::open(volume)?;
    lock.lock()?;
    let filling = volume.with_file_name(FILLING);
    if !filling.exists() && fs::read_dir(volume)?.next().is_some() {
        return Ok(());
    }
    File::create(&filling)?;
    // `cp -a` keeps owners, modes, times, links, devices and extended attributes, and exists on every host. The source is
    // our descriptor, which the child does not inherit.
    let from = format!("/proc/{}/fd/{}/.", std::process::id(), from.as_raw_fd());
    let mut copy = Command::new("cp");
    copy.args(["-a", "--", &from]).arg(volume);
    // `cp` does not read this, but so it has the lock too, even if this process is killed.
    let output = copy.stdin(lock.try_clone()?).output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!(
            "cp failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        )));
    }
    fs::remove_file(&filling)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use super::*;

    #[test]
    fn a_volume_is_filled_once_and_again_if_that_was_interrupted() {
        let dir = tempfile::tempdir().unwrap();
        let (image, volume) = (dir.path().join("image"), dir.path().join("data/_data"));
        fs::create_dir_all(image.join("sub")).unwrap();
        fs::create_dir_all(&volume).unwrap();
        fs::write(image.join("a"), "whole").unwrap();
        fs::write(image.join("sub/b"), "too").unwrap();
        let from = File::open(&image).unwrap();
        let read = |name: &str| fs::read_to_string(volume.join(name)).unwrap();

        fs::write(volume.join("a"), "wh").unwrap();
        fill(&from, &volume).unwrap();
        assert_eq!(read("a"), "wh", "it has content of its own");
        assert!(!volume.join("sub").exists());

        File::create(volume.with_file_name(FILLING)).unwrap();
        fill(&from, &volume).unwrap();
        assert_eq!((read("a"), read("sub/b")), ("whole".to_owned(), "too".to_owned()));

        fs::write(volume.join("a"), "changed").unwrap();
        fill(&from, &volume).unwrap();
        assert_eq!(read("a"), "changed");
    }
}
