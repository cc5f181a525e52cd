//! The files below a root directory, as a process with that root sees them; links cannot lead out of it.
//!
//! The kernel resolves all paths within a [`Tree`] (`openat2`, `RESOLVE_IN_ROOT`), even while its files change.
//! [`pack`] writes files as a tar, [`extract`] unpacks one, [`copy`] copies between trees, and [`changes`] compares a layer
//! with those below.

use std::{
    ffi::{CString, OsStr, OsString},
    fs::{self, File, Metadata},
    io,
    os::{
        fd::{AsRawFd, FromRawFd, OwnedFd},
        unix::{
            ffi::OsStrExt,
            fs::{MetadataExt, OpenOptionsExt},
        },
    },
    path::{Component, Path, PathBuf},
};

use nix::errno::Errno;
use proto::model::PathStat;

pub mod changes;
pub mod copy;
pub mod extract;
mod find;
pub mod pack;

/// A root directory.
pub struct Tree {
    root: File,
}

/// Flags to open a directory without the right to read it.
const DIR_PATH_FLAGS: i32 = libc::O_PATH | libc::O_DIRECTORY;
/// Flags to open a directory for listing.
const LIST: i32 = libc::O_RDONLY | libc::O_DIRECTORY;

/// A path in a tree, as given by a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TreePath {
    /// The absolute path, without `.`, `..` and a trailing slash.
    pub path: PathBuf,
    /// Whether to follow a link at its end: if the path ends with `/` or `/.`.
    pub follows: bool,
    /// Its last element, as in Go's `filepath.Base`: `/` for the root, `.` if the path ends with that.
    pub name: OsString,
}

impl TreePath {
    /// Parses a path. It is relative to the root, and `..` is resolved in the text alone, as in Docker.
    pub fn of(text: &str) -> Self {
        let mut path = PathBuf::from("/");
        for component in Path::new(text).components() {
            match component {
                Component::Normal(name) => path.push(name),
                Component::ParentDir => drop(path.pop()),
                Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
            }
        }
        let root = path == Path::new("/");
        let last = if root { text.trim_end_matches('/') } else { text };
        let dot = last.ends_with("/.") || last == ".";
        let name = match path.file_name() {
            _ if dot => ".".into(),
            Some(name) => name.to_owned(),
            None => "/".into(),
        };
        Self { follows: dot || root || text.ends_with('/'), path, name }
    }
}

/// A file, held as its open parent directory and its name. So its path through `/proc` does not follow links in the parent
/// directories again, nor the file itself if it is a link.
pub struct Place {
    dir: File,
    name: OsString,
}

impl Place {
    /// A path to it that is valid in this process, for system calls that do not follow links.
    pub fn path(&self) -> PathBuf {
        let dir = Path::new("/proc/self/fd").join(self.dir.as_raw_fd().to_string());
        if self.name.is_empty() { dir } else { dir.join(&self.name) }
    }

    /// Its metadata; for a link, those of the link.
    pub fn metadata(&self) -> io::Result<Metadata> {
        match self.name.is_empty() {
            // The root directory itself: follow the link in /proc.
            true => fs::metadata(self.path()),
            false => fs::symlink_metadata(self.path()),
        }
    }

    /// Opens it for reading if it is a regular file; never blocks.
    pub fn open_file(&self) -> io::Result<File> {
        let flags = libc::O_PATH | libc::O_NOFOLLOW;
        open_regular(&File::options().read(true).custom_flags(flags).open(self.path())?)
    }
}

/// Opens what was found with `O_PATH` for reading, if it is a regular file. An image or a container can have a device in its
/// place, and opening some devices has effects on the machine.
fn open_regular(found: &File) -> io::Result<File> {
    if !found.metadata()?.is_file() {
        return Err(io::Error::new(io::ErrorKind::NotFound, "not a regular file"));
    }
    // Some files in a container's /proc block their readers.
    let path = format!("/proc/self/fd/{}", found.as_raw_fd());
    File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)
}

impl Tree {
    /// Opens a root directory.
    pub fn new(root: &Path) -> io::Result<Self> {
        Ok(Self { root: File::open(root)? })
    }

    fn open_with(&self, path: &Path, flags: i32, resolve: u64) -> io::Result<File> {
        let relative = path.strip_prefix("/").unwrap_or(path);
        let relative = if relative.as_os_str().is_empty() { Path::new(".") } else { relative };
        let name = CString::new(relative.as_os_str().as_bytes())?;
        // SAFETY: all-zero is a valid `open_how`.
        let mut how: libc::open_how = unsafe { std::mem::zeroed() };
        how.flags = u64::from((flags | libc::O_CLOEXEC).unsigned_abs());
        how.resolve = libc::RESOLVE_IN_ROOT | resolve;
        loop {
            // SAFETY: the name is NUL-terminated and the size is that of the structure passed.
            let fd = unsafe {
                libc::syscall(
                    libc::SYS_openat2,
                    self.root.as_raw_fd(),
                    name.as_ptr(),
                    &raw const how,
                    size_of::<libc::open_how>(),
                )
            };
            match Errno::result(fd) {
                // Something was renamed during the look-up; try again.
                Err(Errno::EAGAIN) => continue,
                Err(error) => return Err(error.into()),
                Ok(fd) => {
                    let fd = i32::try_from(fd).map_err(io::Error::other)?;
                    // SAFETY: the kernel has just made this descriptor for us.
                    return Ok(File::from(unsafe { OwnedFd::from_raw_fd(fd) }));
                }
            }
        }
    }

    /// Opens a path; links are followed within the root.
    pub fn open(&self, path: &Path, flags: i32) -> io::Result<File> {
        self.open_with(path, flags, 0)
    }

    /// Opens a regular file for reading; links are followed within the root. Never blocks.
    pub fn open_file(&self, path: &Path) -> io::Result<File> {
        open_regular(&self.open(path, libc::O_PATH)?)
    }

    /// Finds a path without following a link at its end.
    pub fn place(&self, path: &Path) -> io::Result<Place> {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Ok(Place { dir: self.open(Path::new("/"), DIR_PATH_FLAGS)?, name: OsString::new() });
        };
        Ok(Place { dir: self.open(parent, DIR_PATH_FLAGS)?, name: name.to_owned() })
    }

    /// Whether a file system is mounted at a path.
    fn is_mounted(&self, path: &Path) -> bool {
        let opened = self.open_with(path, libc::O_PATH | libc::O_NOFOLLOW, libc::RESOLVE_NO_XDEV);
        opened.is_err_and(|error| error.raw_os_error() == Some(libc::EXDEV))
    }

    /// The path of an open file, relative to the root.
    fn name_of(&self, file: &File) -> Option<PathBuf> {
        let name = |fd: i32| fs::read_link(format!("/proc/self/fd/{fd}")).ok();
        let inside = name(file.as_raw_fd())?;
        Some(Path::new("/").join(inside.strip_prefix(name(self.root.as_raw_fd())?).ok()?))
    }

    /// Creates a directory with its parents; new ones belong to root.
    pub fn make_dirs(&self, path: &Path) -> io::Result<()> {
        for dir in path.ancestors().collect::<Vec<_>>().into_iter().rev().skip(1) {
            match self.open(dir, DIR_PATH_FLAGS) {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    let place = self.place(dir)?;
                    fs::create_dir(place.path())?;
                    // Its parent may pass its own group on.
                    std::os::unix::fs::lchown(place.path(), None, Some(nix::unistd::getegid().as_raw()))?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl Tree {
    /// Information about the file at a path.
    pub fn stat(&self, wanted: &TreePath) -> io::Result<PathStat> {
        let there = match wanted.follows {
            true => self.open(&wanted.path, libc::O_PATH | libc::O_DIRECTORY)?.metadata()?,
            false => self.place(&wanted.path)?.metadata()?,
        };
        let link_target = match there.is_symlink() {
            true => self.link_target(&wanted.path)?,
            false => PathBuf::new(),
        };
        let nanos = i128::from(there.mtime()) * 1_000_000_000 + i128::from(there.mtime_nsec());
        Ok(PathStat {
            name: wanted.name.to_string_lossy().into_owned(),
            size: there.len(),
            mode: there.mode(),
            modified_nanos: u64::try_from(nanos).unwrap_or_default(),
            link_target: link_target.to_string_lossy().into_owned(),
        })
    }

    fn link_target(&self, path: &Path) -> io::Result<PathBuf> {
        if let Ok(end) = self.open(path, libc::O_PATH)
            && let Some(name) = self.name_of(&end)
        {
            return Ok(name);
        }
        // A dangling link: use the name of its target.
        let target = fs::read_link(self.place(path)?.path())?;
        let joined = path.parent().unwrap_or(Path::new("/")).join(target);
        Ok(TreePath::of(&joined.to_string_lossy()).path)
    }
}

/// Joins two paths with `/`, as bytes.
fn joined(dir: &[u8], name: &OsStr) -> Vec<u8> {
    [dir, b"/", name.as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn paths_are_read_as_docker_does() {
        for (text, path, follows, name) in [
            ("/etc/passwd", "/etc/passwd", false, "passwd"),
            ("etc/", "/etc", true, "etc"),
            ("/etc/.", "/etc", true, "."),
            ("/", "/", true, "/"),
            ("/..", "/", true, "/"),
            ("/a/../../b", "/b", false, "b"),
        ] {
            let expected = TreePath { path: path.into(), follows, name: name.into() };
            assert_eq!(TreePath::of(text), expected, "{text}");
        }
    }

    #[test]
    fn no_link_leads_out() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("root");
        fs::create_dir_all(root.join("etc")).unwrap();
        fs::write(dir.path().join("secret"), "outside").unwrap();
        fs::write(root.join("secret"), "in").unwrap();
        symlink("../../../secret", root.join("etc/up")).unwrap();
        symlink("/etc", root.join("way")).unwrap();
        symlink("/none/../gone", root.join("nowhere")).unwrap();
        let tree = Tree::new(&root).unwrap();
        let stat = tree.stat(&TreePath::of("/way/up")).unwrap();
        assert_eq!((stat.name.as_str(), stat.link_target.as_str()), ("up", "/secret"));
        assert_eq!(stat.mode & libc::S_IFMT, libc::S_IFLNK);
        assert_eq!(tree.stat(&TreePath::of("/nowhere")).unwrap().link_target, "/gone");
        assert_eq!(tree.stat(&TreePath::of("/../secret")).unwrap().size, 2);
        assert_eq!(tree.stat(&TreePath::of("/way/")).unwrap().mode & libc::S_IFMT, libc::S_IFDIR);
        tree.make_dirs(Path::new("/way/new/er")).unwrap();
        assert!(root.join("etc/new/er").is_dir());
        let kind = tree.stat(&TreePath::of("/none")).unwrap_err().kind();
        assert_eq!(kind, io::ErrorKind::NotFound);
    }
}
