//! Records that can be replaced while the disk is full.
//!
//! Beside such a record lies a spare file, whose only purpose is its blocks. If there is no room for a temporary file, the new
//! content is written over the spare, and the two change places. Nobody reads a spare.
//!
//! File systems that never write in place (Btrfs, ZFS) may refuse that too.

use std::{
    fs::{self, OpenOptions},
    io::{self, ErrorKind, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use crate::{is_volatile, record, remove, rename, save, write::fsync};

/// By how many bytes a record can grow without room, its header included.
const GROWTH: usize = 1024;

fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn spare(path: &Path) -> PathBuf {
    beside(path, ".spare")
}

/// Whether a write has failed for lack of space.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Sets room aside for a record of about `len` bytes, which need not exist yet. Does not wait for the disk.
///
/// # Errors
/// Those of the file system.
pub fn reserve(path: &Path, len: usize, mode: u32) -> io::Result<()> {
    let mut file = OpenOptions::new().append(true).create(true).mode(mode).open(spare(path))?;
    let has = usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX);
    file.write_all(&vec![0; (len + GROWTH).saturating_sub(has)])
}

/// Like [`save`], but uses the room that was [reserved](reserve) if the disk is full. One writer at a time.
///
/// # Errors
/// Those of the file system; the old file is unchanged then.
pub fn save_reserved(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    match save(path, content, mode) {
        Err(full) if is_full(&full) => save_in_spare(path, content).map_err(|_| full),
        saved => saved,
    }
}

/// Like [`save_reserved`], and reserves room for the next time.
///
/// # Errors
/// Those of the file system; the old file is unchanged then.
pub fn save_and_reserve(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    save_reserved(path, content, mode)?;
    // This version is safe. If the next one finds no room, its writer is told.
    let _ = reserve(path, content.len(), mode);
    Ok(())
}

/// Like [`remove`], with the room that was reserved for it. The removal of a volatile record is not synced.
///
/// # Errors
/// Those of the file system.
pub fn remove_reserved(path: &Path) -> io::Result<()> {
    match fs::remove_file(spare(path)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ if is_volatile(path) => fs::remove_file(path),
        _ => remove(path),
    }
}

pub(crate) fn save_in_spare(path: &Path, content: &[u8]) -> io::Result<()> {
    let (spare, old, bytes) = (spare(path), beside(path, ".spare-next"), record::seal(content));
    let mut file = OpenOptions::new().write(true).open(&spare)?;
    file.write_all(&bytes)?;
    file.set_len(bytes.len() as u64)?;
    fsync(&file)?;
    // The old record's blocks are the next spare. If they were freed, whatever fills the disk would take them.
    let _ = fs::remove_file(&old);
    let is_kept = fs::hard_link(path, &old).is_ok();
    rename(&spare, path)?;
    if is_kept {
        let _ = fs::rename(&old, &spare);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::{PRIVATE, load};

    #[test]
    fn record_and_spare_take_turns_without_a_third_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("r");
        let files = || {
            let all = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().metadata().unwrap().ino());
            all.collect::<std::collections::BTreeSet<u64>>()
        };
        save_and_reserve(&path, b"one", PRIVATE).unwrap();
        let before = files();
        for content in [&b"a longer one"[..], b"", b"four"] {
            save_in_spare(&path, content).unwrap();
            assert_eq!((load(&path).unwrap().unwrap(), files()), (content.to_vec(), before.clone()));
        }
        remove_reserved(&path).unwrap();
        assert!(files().is_empty());
    }
}
