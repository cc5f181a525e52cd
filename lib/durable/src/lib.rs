//! Crash-safe small files. All crates write them through this one, and read here what may be damaged.
//!
//! * Writing: write a temporary file in the same folder, `fsync` it, rename it over the old file, `fsync` the folder. Once
//!   the call returns, the new content survives a power failure; until then the old one does. Without the first `fsync`,
//!   common file systems would leave a file of zeros. Only [`create`], for files that do not exist yet, gives a file its
//!   name before it is synced.
//! * Reading: a [`record`] begins with a line that contains its length and checksum. So a truncated or corrupted file is
//!   detected even if its content would parse (zeros are valid protobuf). Files that can be recreated are [set
//!   aside](load_or_set_aside) when damaged, and the caller continues without them; for others the error names the file and
//!   the damage.
//! * A full disk: records that must change even then have room [reserved](reserve).
//! * Records that need not outlast the machine are [volatile](save_volatile), and never synced.
//!
//! All functions block; async callers choose the thread.

// `clippy.toml` refers all other crates to this one instead of the standard library's functions.
#![allow(clippy::disallowed_methods)]

mod draft;
mod read;
pub mod record;
mod spare;
mod volatile;
mod write;

pub use draft::{discard_drafts, draft, load_latest_or_set_aside, settle};
pub use read::{Damage, Loaded, ReadError, SetAside, load, load_as, load_or_set_aside, set_aside};
pub use spare::{is_full, remove_reserved, reserve, save_and_reserve, save_reserved};
pub use volatile::{is_volatile, save_volatile};
pub use write::{
    create, create_private_dir, fsyncs, remove, rename, replace, save, save_unsynced, sweep, sync, sync_dir,
};

/// Mode of files that only root can read.
pub const PRIVATE: u32 = 0o600;
/// Mode of files that everybody can read who may enter their folder.
pub const PUBLIC: u32 = 0o644;
