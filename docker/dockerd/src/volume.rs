//! Moves the files of a local volume from one daemon to the other. Both keep them in `DATA-ROOT/volumes/NAME/_data`.
//!
//! The directory is renamed, so the data has one owner at any moment, and dockerd starts no container on a volume that it has
//! lost. Between file systems it is copied, and the original stays under another name. Where the directories are says how far
//! an interrupted move has come.

use std::{
    fs::{self, File},
    io,
    path::Path,
    process::Command,
};

const DATA: &str = "_data";
/// A copy, which is complete once the original has been renamed.
const INCOMING: &str = "_data.incoming";
/// The original of a copy.
const COPIED: &str = "_data.copied";

/// One daemon's side of a volume.
#[derive(Debug, Clone, Copy)]
pub struct End<'a> {
    /// The directory that has `_data`.
    pub dir: &'a Path,
    /// A container runs on it.
    pub is_in_use: bool,
}

/// Moves the files, unless that has happened. `lock` is a directory that is the same for both directions. Blocks.
///
/// # Errors
/// A container runs on the files, both sides have some, or the disk fails. Nothing is lost then.
pub fn transfer(from: End<'_>, to: End<'_>, lock: &Path) -> io::Result<()> {
    fs::create_dir_all(lock)?;
    let lock = File::open(lock)?;
    lock.lock()?;
    let (source, target, incoming) = (from.dir.join(DATA), to.dir.join(DATA), to.dir.join(INCOMING));
    if !source.try_exists()? {
        return if incoming.try_exists()? { complete(to.dir) } else { Ok(()) };
    }
    if from.is_in_use {
        return Err(io::Error::other(format!("a container still runs on {}", source.display())));
    }
    if to.is_in_use || has_files(&target)? {
        if has_files(&source)? {
            let (source, target) = (source.display(), target.display());
            return Err(io::Error::other(format!("both {source} and {target} are in use or have files")));
        }
        return fs::remove_dir(&source);
    }
    fs::create_dir_all(to.dir)?;
    match durable::rename(&source, &target) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            copy(&source, &incoming, lock.try_clone()?)?;
            remove(&from.dir.join(COPIED))?;
            durable::rename(&source, &from.dir.join(COPIED))?;
            complete(to.dir)
        }
        renamed => renamed,
    }
}

/// Whether a daemon has files in a volume. Blocks.
///
/// # Errors
/// The disk's.
pub fn has_data(dir: &Path) -> io::Result<bool> {
    has_files(&dir.join(DATA))
}

/// What an earlier move has left of the same volume is outdated by the copy.
fn complete(dir: &Path) -> io::Result<()> {
    durable::rename(&dir.join(INCOMING), &dir.join(DATA))?;
    remove(&dir.join(COPIED))
}

/// `cp` keeps owners, links, holes and extended attributes. It also holds the lock, since it may outlive the daemon.
fn copy(source: &Path, target: &Path, lock: File) -> io::Result<()> {
    remove(target)?;
    let run = |command: &mut Command| {
        let output = command.stdin(lock.try_clone()?).output()?;
        match output.status.success() {
            true => Ok(()),
            false => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
        }
    };
    run(Command::new("cp").arg("-a").args([source, target]))
        .and_then(|()| run(Command::new("sync").arg("-f").arg(target)))
        .inspect_err(|_| _ = remove(target))
}

fn has_files(dir: &Path) -> io::Result<bool> {
    match fs::read_dir(dir) {
        Ok(mut entries) => Ok(entries.next().is_some()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)]

    use super::*;

    fn idle(dir: &Path) -> End<'_> {
        End { dir, is_in_use: false }
    }

    fn put(dir: &Path, text: &str) {
        fs::create_dir_all(dir).unwrap();
        fs::write(dir.join("file"), text).unwrap();
    }

    fn text(dir: &Path) -> Option<String> {
        fs::read_to_string(dir.join(DATA).join("file")).ok()
    }

    #[test]
    fn files_have_one_owner_there_and_back_also_between_file_systems() {
        for other in [std::env::temp_dir(), "/dev/shm".into()] {
            let (a, b) = (tempfile::tempdir().unwrap(), tempfile::tempdir_in(other).unwrap());
            let (a, b) = (a.path(), b.path());
            put(&a.join(DATA), "first");
            assert!(transfer(End { dir: a, is_in_use: true }, idle(b), a).is_err());
            for _ in 0..2 {
                transfer(idle(a), idle(b), a).unwrap();
                assert_eq!((a.join(DATA).exists(), text(b)), (false, Some("first".into())));
            }
            put(&b.join(DATA), "second");
            transfer(idle(b), idle(a), a).unwrap();
            assert_eq!((b.join(DATA).exists(), text(a)), (false, Some("second".into())));
        }
    }

    #[test]
    fn files_are_never_replaced() {
        let (a, b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (a, b) = (a.path(), b.path());
        put(&a.join(DATA), "a");
        put(&b.join(DATA), "b");
        assert!(transfer(idle(a), idle(b), a).is_err());
        assert_eq!((text(a), text(b)), (Some("a".into()), Some("b".into())));
    }

    #[test]
    fn interrupted_copy_is_completed() {
        let (a, b) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (a, b) = (a.path(), b.path());
        put(&a.join(COPIED), "a");
        put(&b.join(INCOMING), "a");
        transfer(idle(a), idle(b), a).unwrap();
        assert_eq!(text(b), Some("a".into()));
    }
}
