//! The format version of database and snapshot, which is the cluster's level. Data of a higher level than this version can
//! do is refused before any of it is read. Levels 0 and 1 have no mark, so that their releases can still read them.

use std::{io, path::Path};

use durable::PRIVATE;
use proto::model::Level;

use super::error::OpenError;

/// The file beside the database that contains its version.
const FILE: &str = "format";

/// Begins a snapshot, before its version. No protobuf message begins with a zero, so releases without versions refuse it.
const SNAPSHOT: &[u8] = b"\0rn snapshot";

/// Key and value of a row among the cluster's. Releases that do not look for [`FILE`] fail to decode it, and print its key.
pub(super) const TRIPWIRE: (&[u8], &[u8]) = (b"of a newer version of rn (upgrade this node)", &[0]);

/// Data that a newer version has written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{what} has format {found}, and this version of rn reads none above {}: install the newer version again. \
     Nothing was changed",
    Level::NEWEST
)]
pub struct TooNew {
    what: String,
    found: Level,
}

fn readable(what: impl FnOnce() -> String, found: Level) -> Result<(), TooNew> {
    if found <= Level::NEWEST { Ok(()) } else { Err(TooNew { what: what(), found }) }
}

/// Whether data of this level carries its version.
pub(super) fn is_marked(level: Level) -> bool {
    level >= Level::NODE_KEYS
}

/// Refuses the database in `dir` if it is too new. If the file is lost or damaged, the level in the cluster's row decides.
pub(super) fn check(dir: &Path) -> Result<(), OpenError> {
    let text = durable::load(&dir.join(FILE)).ok().flatten().and_then(|bytes| String::from_utf8(bytes).ok());
    let found = text.and_then(|text| text.trim().parse().ok()).map(Level).unwrap_or_default();
    Ok(readable(|| format!("the manager's database in {}", dir.display()), found)?)
}

/// Records the version of the database in `dir`, before anything of that version is written to it.
pub(super) fn record(dir: &Path, level: Level) -> io::Result<()> {
    durable::save(&dir.join(FILE), format!("{level}\n").as_bytes(), PRIVATE)
}

/// What precedes the objects in a snapshot.
pub(super) fn snapshot_header(level: Level) -> Vec<u8> {
    if is_marked(level) { [SNAPSHOT, &level.0.to_be_bytes()].concat() } else { Vec::new() }
}

/// A snapshot without its header.
pub(super) fn snapshot_body(bytes: &[u8]) -> Result<&[u8], TooNew> {
    let Some((found, body)) = bytes.strip_prefix(SNAPSHOT).and_then(<[u8]>::split_first_chunk) else {
        return Ok(bytes);
    };
    readable(|| "the leader's snapshot".into(), Level(u32::from_be_bytes(*found)))?;
    Ok(body)
}
