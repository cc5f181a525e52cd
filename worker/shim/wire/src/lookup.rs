//! Opens paths that must not lead out of a directory.

use std::{
    io,
    os::fd::{AsFd, OwnedFd},
    path::Path,
};

use nix::{
    errno::Errno,
    fcntl::{OFlag, OpenHow, ResolveFlag, openat2},
};

/// The kernel gives up on `..`, also in a link, if anything is renamed or mounted meanwhile, anywhere.
const TRIES: usize = 1000;

/// Opens `path` below `dir`, by the rules in `resolve`.
///
/// # Errors
/// It cannot be opened; [`io::ErrorKind::WouldBlock`] if every try was disturbed.
pub fn open(dir: impl AsFd, path: &Path, flags: OFlag, resolve: ResolveFlag) -> io::Result<OwnedFd> {
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    let how = OpenHow::new().flags(flags | OFlag::O_CLOEXEC).resolve(resolve);
    let mut tries = std::iter::repeat_with(|| openat2(&dir, path, how)).take(TRIES);
    Ok(tries.find(|opened| !matches!(opened, Err(Errno::EAGAIN))).unwrap_or(Err(Errno::EAGAIN))?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use std::{fs, thread};

    use super::*;

    #[test]
    fn lookup_outlasts_renames_elsewhere() {
        let dir = tempfile::tempdir().unwrap();
        let [stays, here, there] = ["stays", "here", "there"].map(|name| dir.path().join(name));
        fs::create_dir(&stays).unwrap();
        fs::create_dir(&here).unwrap();
        let root = fs::File::open(dir.path()).unwrap();
        thread::scope(|scope| {
            let renames = scope.spawn(|| {
                for _ in 0..2000 {
                    fs::rename(&here, &there).unwrap();
                    fs::rename(&there, &here).unwrap();
                }
            });
            while !renames.is_finished() {
                open(&root, Path::new("stays/../stays"), OFlag::O_PATH, ResolveFlag::RESOLVE_IN_ROOT)
                    .unwrap();
            }
        });
    }
}
