//! Copies a directory tree in passes. Each pass brings the target up to the source, and sends only the chunks
//! that differ. So the first passes can run while the source is written to, and the last one is short.
//!
//! Owners, modes, times, hard and symbolic links, extended attributes (with them ACLs and capabilities),
//! holes and special files are kept. Inode flags (`chattr`) and SELinux labels are not. A pass may be killed
//! at any point; the next one goes on from what it finds. Memory grows with the largest directory and with
//! hard links, not with the size of the files.
//!
//! * [`copy`] and [`verify`] work on one machine. [`serve`] and [`Target`] are their two ends, joined by a
//!   socket.
//! * [`archive`] writes a tree as a tar and reads it back.
//!
//! All functions block.

pub mod archive;
mod beneath;
mod chunks;
mod error;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod index;
mod metadata;
mod source;
mod target;
mod walk;
mod wire;

use std::{os::unix::net::UnixStream, path::Path, sync::atomic::AtomicU64, thread};

pub use error::{Error, Result};
pub use source::{Activity, serve};
pub use target::{Summary, Target};
pub use walk::room_needed;

/// Makes one pass from `source` to `target`, which is created if necessary. **Whatever else is in `target` is
/// deleted.** The result is on disk when this returns.
///
/// `index` is a file outside of both trees. It lets the next pass skip unchanged files without reading them,
/// and may be deleted at any time.
///
/// With [`Activity::AtRest`], the copy is also verified.
///
/// # Errors
/// A file cannot be read or written, or a source that should be at rest has changed.
pub fn copy(source: &Path, target: &Path, index: &Path, activity: Activity) -> Result<Summary> {
    let target = Target { dir: target, index, progress: &AtomicU64::new(0) };
    let summary = connected(source, activity, |link| target.update(link))?;
    if activity == Activity::AtRest {
        connected(source, activity, |link| target.verify(link))?;
    }
    Ok(summary)
}

/// Checks that `target` equals `source`, and changes neither. Files that `index` vouches for are not read.
///
/// # Errors
/// [`Error::Differs`] names the first difference.
pub fn verify(source: &Path, target: &Path, index: &Path) -> Result<()> {
    let target = Target { dir: target, index, progress: &AtomicU64::new(0) };
    connected(source, Activity::AtRest, |link| target.verify(link))
}

fn connected<T>(source: &Path, activity: Activity, pass: impl FnOnce(&UnixStream) -> Result<T>) -> Result<T> {
    let (ours, theirs) = UnixStream::pair().map_err(Error::Stream)?;
    thread::scope(|scope| {
        // The source sends its errors to the target, which returns them.
        scope.spawn(move || serve(source, activity, &theirs));
        let result = pass(&ours);
        drop(ours);
        result
    })
}
