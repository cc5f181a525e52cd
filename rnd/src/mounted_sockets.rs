//! Containers that have a socket of the API mounted. A mount leads to a file, not to a path, and a daemon that has not
//! inherited its socket creates a new file. So it mounts the new one in those containers in place of the old.

use std::{
    ffi::CString,
    fs::{self, File, Metadata},
    io,
    os::{
        fd::{AsRawFd, FromRawFd, OwnedFd, RawFd},
        unix::{
            ffi::OsStrExt,
            fs::{FileTypeExt, MetadataExt},
        },
    },
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use nix::{
    errno::Errno,
    libc,
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, setns, unshare},
};
use proto::model::{MountKind, MountPoint};
use runtime::{Container, Runtime};

/// How long the start of the daemon waits for the mounts; after that they are renewed in the background.
const RENEW_TIMEOUT: Duration = Duration::from_secs(1);

/// Lets every mount of one of these sockets in a running container lead to the socket that is at its path now.
pub async fn renew(paths: impl Iterator<Item = &PathBuf>, runtime: &dyn Runtime) {
    let sockets = paths.filter_map(|path| fs::metadata(path).ok());
    let (sockets, containers): (Vec<Metadata>, _) = (sockets.collect(), runtime.list());
    let (done, all_done) = tokio::sync::oneshot::channel::<()>();
    // A thread that nobody joins, since the source of some other mount may be on a server that does not answer.
    thread::spawn(move || {
        containers.iter().for_each(|container| renew_in(container, &sockets));
        drop(done);
    });
    let _ = tokio::time::timeout(RENEW_TIMEOUT, all_done).await;
}

fn renew_in(container: &Container, sockets: &[Metadata]) {
    let Some(pid) = container.state.pid() else { return };
    for point in container.record.mounts.iter().filter(|point| point.kind == MountKind::Bind) {
        // Files are compared, not paths: `/var/run` is `/run`, and `docker.sock` may be a link.
        let Ok(source) = fs::metadata(&point.source) else { continue };
        if !sockets.iter().any(|socket| is_same(socket, &source)) {
            continue;
        }
        let (container, target) = (&container.record.name, &point.target);
        match thread::scope(|scope| scope.spawn(|| remount(pid, point, &source)).join()) {
            Ok(Ok(true)) => tracing::info!(%container, %target, "mounted the API's new socket"),
            Ok(Ok(false)) => {}
            Ok(Err(error)) => {
                tracing::warn!(%container, %target, %error, "cannot mount the API's new socket: restart the container");
            }
            Err(panic) => std::panic::resume_unwind(panic),
        }
    }
}

fn is_same(a: &Metadata, b: &Metadata) -> bool {
    (a.dev(), a.ino()) == (b.dev(), b.ino())
}

/// Returns whether the mount was stale. The calling thread stays in the mount namespace of `pid`.
fn remount(pid: i32, point: &MountPoint, socket: &Metadata) -> io::Result<bool> {
    let new = detached_mount(&point.source)?;
    let namespace = File::open(format!("/proc/{pid}/ns/mnt"))?;
    // Threads share their root directory, which `setns` changes.
    unshare(CloneFlags::CLONE_FS)?;
    setns(namespace, CloneFlags::CLONE_NEWNS)?;
    let target = fs::canonicalize(&point.target)?;
    let there = fs::metadata(&target)?;
    if is_same(&there, socket) || !there.file_type().is_socket() {
        return Ok(false);
    }
    // Nothing can be mounted on top of a file that was deleted.
    umount2(&target, MntFlags::MNT_DETACH)?;
    attach(&new, &target)?;
    if point.read_only {
        let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
        mount(None::<&str>, &target, None::<&str>, flags, None::<&str>)?;
    }
    Ok(true)
}

/// A bind mount of a file that is in no namespace yet (open_tree(2)).
fn detached_mount(source: &Path) -> io::Result<OwnedFd> {
    let source = CString::new(source.as_os_str().as_bytes())?;
    let flags = libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC;
    // SAFETY: the path is NUL-terminated, and outlives the call.
    let fd =
        Errno::result(unsafe { libc::syscall(libc::SYS_open_tree, libc::AT_FDCWD, source.as_ptr(), flags) })?;
    let fd = RawFd::try_from(fd).map_err(io::Error::other)?;
    // SAFETY: the kernel has just made this descriptor for us.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Puts such a mount in its place (move_mount(2)).
fn attach(mount: &OwnedFd, target: &Path) -> io::Result<()> {
    let target = CString::new(target.as_os_str().as_bytes())?;
    let (from, flags) = (mount.as_raw_fd(), libc::MOVE_MOUNT_F_EMPTY_PATH);
    // SAFETY: both paths are NUL-terminated, and outlive the call.
    Errno::result(unsafe {
        libc::syscall(libc::SYS_move_mount, from, c"".as_ptr(), libc::AT_FDCWD, target.as_ptr(), flags)
    })?;
    Ok(())
}
