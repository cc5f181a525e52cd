//! Network namespaces: create, enter and delete them. Outside the functions here, every thread that lives on is in the
//! daemon's namespace.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{DirBuilderExt, MetadataExt},
    },
    path::Path,
    thread,
};

use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sched::{CloneFlags, setns, unshare},
};

use super::{error::Cause, step::Ns};

/// Magic number of the file system that namespaces live on (`linux/magic.h`).
const NSFS_MAGIC: i64 = 0x6e73_6673;

/// The calling thread's namespace.
const OWN: &str = "/proc/thread-self/ns/net";

/// Runs `work` in a namespace, on the calling thread, and returns its result. Sockets that it opens stay in that namespace. So
/// would threads that it starts: it must not hand anything to a thread pool.
pub fn in_ns<T>(ns: &Ns, work: impl FnOnce() -> T) -> io::Result<T> {
    match ns {
        Ns::Host => Ok(work()),
        Ns::Path(path) => in_file(&open(path)?, work),
    }
}

/// Opens a namespace's file. If no namespace is mounted on it, it counts as absent.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    if is_namespace(&file)? { Ok(file) } else { Err(io::ErrorKind::NotFound.into()) }
}

fn is_namespace(file: &File) -> io::Result<bool> {
    Ok(nix::sys::statfs::fstatfs(file)?.filesystem_type().0 as i64 == NSFS_MAGIC)
}

/// Whether a namespace is mounted on this file.
pub fn exists(path: &Path) -> bool {
    nix::sys::statfs::statfs(path).is_ok_and(|found| found.filesystem_type().0 == NSFS_MAGIC)
}

/// Identifies a network namespace as long as it exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NetnsId {
    /// Device number of the file system for namespaces (nsfs).
    pub device: u64,
    /// Its inode number there.
    pub inode: u64,
}

impl From<fs::Metadata> for NetnsId {
    fn from(file: fs::Metadata) -> Self {
        Self { device: file.dev(), inode: file.ino() }
    }
}

/// The namespace that a file leads to.
///
/// # Errors
/// `NotFound` if the file leads to none.
pub fn id(path: &Path) -> io::Result<NetnsId> {
    open(path)?.metadata().map(NetnsId::from)
}

/// The same, for a file that is known to lead to a namespace.
pub(super) fn identity(path: &Path) -> io::Result<NetnsId> {
    fs::metadata(path).map(NetnsId::from)
}

/// Runs something in the namespace of an open file.
pub(super) fn in_file<T>(file: &File, work: impl FnOnce() -> T) -> io::Result<T> {
    and_return(|| {
        enter(file)?;
        Ok(work())
    })
}

/// Moves the calling thread into the namespace of an open file. The thread must end after its work, or return.
pub(super) fn enter(file: &File) -> io::Result<()> {
    Ok(setns(file, CloneFlags::CLONE_NEWNET)?)
}

/// Runs `work`, which may change the thread's namespace, and changes it back, also after a panic. A thread for each visit would
/// be a fifth of the time that a sandbox takes.
fn and_return<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    struct Home(File);
    impl Drop for Home {
        fn drop(&mut self) {
            if let Err(error) = enter(&self.0) {
                // What is meant for the host would hit a container. Containers outlive the daemon.
                tracing::error!(%error, "cannot return to the daemon's network namespace");
                std::process::abort();
            }
        }
    }
    let home = File::open(OWN)?;
    // Never leave without the permission to return.
    enter(&home)?;
    let _home = Home(home);
    work()
}

fn on_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        thread::Builder::new()
            .name("rn-netns".into())
            .spawn_scoped(scope, work)?
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Creates the file on which a namespace will be mounted.
fn prepare(path: &Path) -> Result<(), Cause> {
    if let Some(dir) = path.parent() {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)
            .map_err(Cause::system("make the directory"))?;
    }
    File::create(path).map(drop).map_err(Cause::system("make the namespace's file"))
}

/// Mounts an existing namespace on another file too, in place of what was mounted there.
pub(super) fn bind(from: &Path, path: &Path) -> Result<(), Cause> {
    let theirs = open(from).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Cause::NoNamespace(from.to_owned()),
        _ => Cause::System { what: "open the namespace", error },
    })?;
    let wanted: NetnsId = theirs.metadata().map_err(Cause::system("look at the namespace"))?.into();
    if id(path).is_ok_and(|bound| bound == wanted) {
        return Ok(());
    }
    delete(path)?;
    prepare(path)?;
    // By descriptor: mounts the namespace that was checked, even if the path leads to another one by now.
    let source = format!("/proc/self/fd/{}", theirs.as_raw_fd());
    mount(Some(source.as_str()), path, None::<&str>, MsFlags::MS_BIND, None::<&str>).map_err(|error| {
        let _ = fs::remove_file(path);
        Cause::system("bind the namespace")(error)
    })
}

/// Mounts a new namespace on a file, or that of process `of` if it is still running. The file may exist if nothing is
/// mounted on it.
pub(super) fn create(path: &Path, of: Option<i32>) -> Result<(), Cause> {
    prepare(path)?;
    let made = and_return(|| {
        match of.and_then(of_process) {
            Some(there) => setns(there, CloneFlags::CLONE_NEWNET)?,
            None => {
                unshare(CloneFlags::CLONE_NEWNET)?;
                super::sysctl::inherit_forwarding()?;
            }
        }
        mount(Some(OWN), path, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
        Ok(())
    });
    made.map_err(|error| {
        let _ = fs::remove_file(path);
        Cause::System { what: "make the namespace", error }
    })
}

/// The namespace of a process; `None` if the process has ended. Also `None` for our own namespace: then the process id was
/// reused, and changes meant for a sandbox would hit the host.
fn of_process(pid: i32) -> Option<File> {
    let there = File::open(format!("/proc/{pid}/ns/net")).ok()?;
    let seen = NetnsId::from(there.metadata().ok()?);
    let own = identity(Path::new(OWN)).ok()?;
    (seen != own).then_some(there)
}

/// Unmounts a namespace's file and removes it. The namespace itself exists until its last user is gone.
pub(super) fn delete(path: &Path) -> Result<(), Cause> {
    // Several namespaces may be mounted on top of each other; `EINVAL` means that none is left.
    loop {
        match umount2(path, MntFlags::MNT_DETACH) {
            Ok(()) => {}
            Err(nix::Error::EINVAL | nix::Error::ENOENT) => break,
            Err(e) => return Err(Cause::system("unmount the namespace")(e)),
        }
    }
    match fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(Cause::system("remove the namespace's file")(e)),
        _ => Ok(()),
    }
}

/// An anonymous namespace for feature checks and tests. A file in `/proc/self/fd` leads to it as long as the value lives.
pub struct Scratch(File);

impl Scratch {
    /// Makes one. Needs CAP_SYS_ADMIN.
    pub fn new() -> io::Result<Self> {
        on_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            File::open(OWN)
        })
        .map(Self)
    }

    /// Its name for steps; valid in this process only.
    pub fn ns(&self) -> Ns {
        Ns::Path(format!("/proc/self/fd/{}", self.0.as_raw_fd()).into())
    }

    /// Runs something in it, on a thread of its own.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        on_thread(|| enter(&self.0).map(|()| work()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_thread_returns_from_a_namespace_even_after_a_panic() {
        if skip::unless(&[skip::Need::Root, skip::Need::Namespaces]) {
            return;
        }
        let here = || identity(Path::new(OWN)).unwrap();
        let (home, other) = (here(), Scratch::new().unwrap());
        assert_ne!(in_ns(&other.ns(), here).unwrap(), home);
        assert_eq!(here(), home);
        let panics = || in_ns(&other.ns(), || std::panic::resume_unwind(Box::new(())));
        assert!(std::panic::catch_unwind::<_, io::Result<()>>(panics).is_err());
        assert_eq!(here(), home);
    }
}
