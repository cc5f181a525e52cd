//! The format of the data root, in its file `format`.
//!
//! Stored forms only grow, and that needs no new number: older daemons ignore what they do not know. The number rises when
//! they would misread something, and they refuse to start then.
//!
//! * 1: small files are bare.
//! * 2: they begin with a line that has their length and checksum ([`durable::record`]).
//!
//! A data root without the file has one of these two.

use std::{
    fs, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail};
use durable::{Loaded, PUBLIC, ReadError};

use crate::paths::Paths;

/// The format that this daemon writes. It reads all earlier ones.
const FORMAT: u32 = 2;

const FILE: &str = "format";

fn parse(text: &[u8]) -> Result<u32, &'static str> {
    String::from_utf8_lossy(text).trim().parse().map_err(|_| "it does not hold a number")
}

/// Refuses a data root that is too new, or Docker's. Changes nothing.
///
/// # Errors
/// It is one of these, or its format cannot be read.
pub fn check(data_root: &Path) -> Result<()> {
    // A `daemon.json` that was copied from Docker names Docker's. We would delete its containers as leftovers.
    let has = |name: &&str| data_root.join(name).exists();
    if !["daemon-id", FILE].iter().any(has) && ["engine-id", "image/overlay2"].iter().any(has) {
        bail!(
            "data root {} is Docker's; nothing was changed: give rnd a directory of its own as data-root",
            data_root.display()
        );
    }
    match durable::load_as(&data_root.join(FILE), parse) {
        Ok(Some(format)) if format > FORMAT => bail!(
            "data root {} has format {format}, and this rnd reads formats up to {FORMAT}; nothing was \
             changed: install the newer rnd that has used it, or start this one with another --data-root",
            data_root.display()
        ),
        // What is no directory is refused by who creates it.
        Err(error @ ReadError::Io { .. }) if data_root.is_dir() => Err(error.into()),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Notes the format in a data root that has passed [`check`] and is locked.
pub fn mark(data_root: &Path) {
    let path = data_root.join(FILE);
    match durable::load_or_set_aside(&path, parse) {
        Ok(Loaded::Whole(FORMAT)) => return,
        Ok(Loaded::Damaged(aside)) => tracing::warn!("{aside}; assuming format {FORMAT}"),
        Ok(_) | Err(_) => {}
    }
    // A data root without the file is read alike, and the daemon has to start on a full disk to make room.
    if let Err(error) = durable::save(&path, FORMAT.to_string().as_bytes(), PUBLIC) {
        tracing::warn!(%error, "cannot write {}; the next start tries again", path.display());
    }
}

/// Converts a data root to format 1. If that is interrupted, it can be repeated, and this daemon still reads everything.
///
/// # Errors
/// A daemon uses it, it is too new, or a file is damaged or cannot be written.
pub fn revert(paths: &Paths) -> Result<()> {
    let root = &paths.data_root;
    check(root)?;
    let _lock = paths.lock()?;
    // Format 1 has no drafts, and one that stayed would outrank what the older daemon writes.
    durable::settle(&root.join("worker/assigned.pb")).context("cannot sync the assignments")?;
    // Only what a daemon of format 1 reads: files of images, containers and volumes are not ours.
    let dirs = [
        "",
        "definitions",
        "images",
        "images/images",
        "network",
        "worker",
        "swarm",
        "swarm/certificates",
        "swarm/raft",
    ];
    let mut files = Vec::new();
    for dir in dirs {
        files.extend(entries(&root.join(dir))?);
    }
    for container in entries(&root.join("containers"))? {
        files.extend(["record.json", "exit.json"].map(|name| container.join(name)));
    }
    let is_read = |path: &&PathBuf| {
        // Not what was set aside, nor room that is reserved.
        let kinds = ["json", "pb", "crt", "key", "next"];
        let is_known = path.extension().is_none_or(|extension| kinds.iter().any(|kind| extension == *kind));
        is_known && fs::symlink_metadata(path).is_ok_and(|file| file.is_file() && file.len() > 0)
    };
    for path in files.iter().filter(is_read) {
        let Some(content) = durable::load(path)? else { continue };
        let bare = || durable::replace(path, &content, fs::metadata(path)?.permissions().mode());
        bare().with_context(|| format!("cannot write {}", path.display()))?;
    }
    durable::replace(&root.join(FILE), b"1", PUBLIC).context("cannot note the format")
}

/// What is in a directory; nothing if there is no such directory.
fn entries(dir: &Path) -> Result<Vec<PathBuf>> {
    let all: io::Result<Vec<PathBuf>> =
        fs::read_dir(dir).and_then(|all| all.map(|entry| entry.map(|entry| entry.path())).collect());
    match all {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        all => all.with_context(|| format!("cannot read {}", dir.display())),
    }
}
