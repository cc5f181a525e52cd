//! Writing files.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::{
        ffi::OsStrExt,
        fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt},
    },
    panic::resume_unwind,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
    thread,
};

use crate::record;

/// Suffix of temporary files.
const NEW: &str = ".new";

/// Replaces a file with these bytes, without a header, for files that other programs read too. Synced to disk on return.
/// `mode` applies to new files.
///
/// # Errors
/// Those of the file system; the old file is unchanged then.
pub fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    put(path, &[bytes], mode)?;
    sync_dir(parent(path))
}

/// Replaces a file with a [record](record) of this content. Synced to disk on return.
///
/// # Errors
/// Those of the file system; the old file is unchanged then.
pub fn save(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    put(path, &[&record::header(content), content], mode)?;
    sync_dir(parent(path))
}

/// Replaces a file that is of no use after a reboot. The replacement is atomic, but does not wait for the disk.
///
/// # Errors
/// Those of the file system; the old file is unchanged then.
pub fn save_unsynced(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let new = Temporary::create(path, &[bytes], mode)?;
    new.rename(path)
}

/// Creates a file that does not exist yet, as a [record](record). It survives the death of this process; [`sync`] makes it
/// survive a power failure. A power failure before that may leave it without content, which counts as damage.
///
/// # Errors
/// Those of the file system.
pub fn create(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    Temporary::create(path, &[&record::header(content), content], mode)?.rename(path)
}

/// Syncs a new file and its folder. In parallel, since one after the other would wait for the disk twice.
///
/// # Errors
/// Those of the file system.
pub fn sync(path: &Path) -> io::Result<()> {
    thread::scope(|scope| {
        let name = thread::Builder::new().spawn_scoped(scope, move || sync_dir(parent(path)))?;
        let content = File::open(path).and_then(|file| fsync(&file));
        name.join().unwrap_or_else(|panic| resume_unwind(panic)).and(content)
    })
}

/// Renames a file that is already synced, and syncs the new name.
///
/// # Errors
/// Those of the file system.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_dir(parent(to))?;
    if parent(from) == parent(to) { Ok(()) } else { sync_dir(parent(from)) }
}

/// Removes a file, if it exists, and syncs the folder.
///
/// # Errors
/// Those of the file system.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Ok(()) => sync_dir(parent(path)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(e) => Err(e),
    }
}

/// Syncs a folder, and so the names in it.
///
/// # Errors
/// Those of the file system.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    fsync(&File::open(dir)?)
}

/// Removes temporary files that interrupted writes have left in a folder. To be called by the folder's owner before anyone
/// writes there.
///
/// # Errors
/// The folder cannot be read.
pub fn sweep(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if name.as_bytes().starts_with(b".") && name.as_bytes().ends_with(NEW.as_bytes()) {
            let _ = fs::remove_file(entry.path());
        }
    }
    Ok(())
}

static FSYNCS: AtomicU64 = AtomicU64::new(0);

/// How often this process has waited for the disk here.
pub fn fsyncs() -> u64 {
    FSYNCS.load(Ordering::Relaxed)
}

pub(crate) fn fsync(file: &File) -> io::Result<()> {
    FSYNCS.fetch_add(1, Ordering::Relaxed);
    file.sync_all()
}

fn put(path: &Path, parts: &[&[u8]], mode: u32) -> io::Result<()> {
    let new = Temporary::create(path, parts, mode)?;
    fsync(&new.file)?;
    new.rename(path)
}

fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    }
}

/// A temporary file beside its destination; removed when dropped before it is renamed.
pub(crate) struct Temporary {
    path: PathBuf,
    file: File,
    renamed: bool,
}

impl Temporary {
    /// The name is unique, so that two writers of one file do not write into the same temporary file.
    pub(crate) fn create(path: &Path, parts: &[&[u8]], mode: u32) -> io::Result<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let name = path.file_name().ok_or_else(|| io::Error::other("not a file name"))?;
        let own = format!(".{}-{}{NEW}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let path =
            parent(path).join([OsStr::new("."), name, OsStr::new(&own)].into_iter().collect::<OsString>());
        // Left by an interrupted process with the same PID.
        let _ = fs::remove_file(&path);
        let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&path)?;
        let mut new = Self { path, file, renamed: false };
        for part in parts {
            new.file.write_all(part)?;
        }
        Ok(new)
    }

    pub(crate) fn rename(mut self, to: &Path) -> io::Result<()> {
        fs::rename(&self.path, to)?;
        self.renamed = true;
        Ok(())
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if !self.renamed {
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Creates a directory that only its owner can enter, or makes an existing one so.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    fs::set_permissions(dir, fs::Permissions::from_mode(0o700))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::{PRIVATE, load};

    #[test]
    fn a_file_is_replaced_whole_and_nothing_is_left_beside_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        for content in [&b"one"[..], b"", b"three"] {
            save(&path, content, PRIVATE).unwrap();
            assert_eq!(load(&path).unwrap().unwrap(), content);
        }
        create(&dir.path().join("new"), b"four", PRIVATE).unwrap();
        sync(&dir.path().join("new")).unwrap();
        assert_eq!(load(&dir.path().join("new")).unwrap().unwrap(), b"four");
        fs::remove_file(dir.path().join("new")).unwrap();
        assert!(sync(&dir.path().join("new")).is_err());
        replace(&path, b"raw", PRIVATE).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"raw");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        // A failed write leaves the old file as it was, and no temporary file.
        assert!(save(&dir.path().join("none/f"), b"", PRIVATE).is_err());
        fs::create_dir(dir.path().join("d")).unwrap();
        assert!(save(&dir.path().join("d"), b"", PRIVATE).is_err());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
        fs::write(dir.path().join(".f.1-2.new"), "half").unwrap();
        sweep(dir.path()).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn writers_of_one_file_do_not_meet() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        std::thread::scope(|scope| {
            for n in 0..8u8 {
                let path = &path;
                scope.spawn(move || {
                    (0..20).for_each(|_| save_unsynced(path, &record::seal(&[n; 5000]), PRIVATE).unwrap())
                });
            }
        });
        assert_eq!(load(&path).unwrap().unwrap().len(), 5000);
    }
}
