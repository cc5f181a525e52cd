//! Records that the next start would remove anyway, and that are not worth waiting for the disk.
//!
//! A power failure may leave such a record damaged. Its sticky bit, which is in the file system's journal with its name, tells the
//! reader that nothing of value was lost.

use std::{fs, io, os::unix::fs::PermissionsExt, path::Path};

use crate::{create, is_full, spare};

const STICKY: u32 = 0o1000;

/// Like [`save_reserved`](crate::save_reserved), but the record only survives the death of this process.
///
/// # Errors
/// Those of the file system; the old file is unchanged then.
pub fn save_volatile(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    match create(path, content, mode | STICKY) {
        Err(full) if is_full(&full) => spare::save_in_spare(path, content).map_err(|_| full),
        saved => saved,
    }
}

pub fn is_volatile(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| file.permissions().mode() & STICKY != 0)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::{PRIVATE, load, save};

    #[test]
    fn record_is_volatile_until_it_is_saved_for_good() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("r");
        save_volatile(&path, b"one", PRIVATE).unwrap();
        assert!(is_volatile(&path) && load(&path).unwrap().unwrap() == b"one");
        save(&path, b"two", PRIVATE).unwrap();
        assert!(!is_volatile(&path));
    }
}
