//! Copies mounts from one mount namespace to another, which libcontainer cannot do.

use std::os::fd::{AsFd, OwnedFd};

use anyhow::{Context, Result};
use libcontainer::syscall::{linux::MOVE_MOUNT_F_EMPTY_PATH, syscall::create_syscall};
use nix::mount::{MntFlags, MsFlags, mount, umount2};

/// Copies the mount at a path, from that path downwards. The copy is not attached anywhere yet; it is in the same peer group
/// as the original.
pub fn copy(path: &str) -> Result<OwnedFd> {
    let flags = libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC;
    let copy = create_syscall().open_tree(libc::AT_FDCWD, Some(path), flags);
    copy.with_context(|| format!("copy the mount at {path}"))
}

/// Attaches a copy in place of the mount at a path.
pub fn replace(path: &str, copy: &OwnedFd) -> Result<()> {
    // If unmounting fails, the old mount is covered by the new one.
    let _ = umount2(path, MntFlags::MNT_DETACH);
    // The path is absolute, so the directory descriptor does not matter.
    let moved =
        create_syscall().move_mount(copy.as_fd(), None, copy.as_fd(), Some(path), MOVE_MOUNT_F_EMPTY_PATH);
    moved.with_context(|| format!("mount on {path}"))
}

/// Puts the mount at a path into the peer group of `copy`: what is mounted in one of them appears in all.
pub fn share(path: &str, copy: &OwnedFd) -> Result<()> {
    // The kernel only allows this for a private mount.
    mount(None::<&str>, path, None::<&str>, MsFlags::MS_PRIVATE, None::<&str>)?;
    let flags = MOVE_MOUNT_F_EMPTY_PATH | libc::MOVE_MOUNT_T_SYMLINKS | libc::MOVE_MOUNT_SET_GROUP;
    Ok(create_syscall().move_mount(copy.as_fd(), None, copy.as_fd(), Some(path), flags)?)
}
