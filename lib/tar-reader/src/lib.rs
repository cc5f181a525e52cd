//! Reads tar archives: v7, ustar, pax (POSIX.1-2001), GNU (old and new, long names, sparse files) and star, as written by
//! GNU tar, BSD tar, Go and Python.
//!
//! Archives are untrusted. They are read once, as a stream, without recursion, and [`Limits`] bound how much memory they can
//! use. Names are returned as raw bytes: whether one that is absolute, contains `..` or is not UTF-8 is acceptable is for
//! the caller to decide.
//!
//! ```
//! # fn main() -> Result<(), tar_reader::TarError> {
//! # let archive: &[u8] = &[0; 1024];
//! let mut tar = tar_reader::Reader::new(archive, tar_reader::Limits::default());
//! while let Some(entry) = tar.next_entry()? {
//!     println!("{} {}", entry.size, String::from_utf8_lossy(&entry.path));
//!     std::io::copy(&mut tar.content(), &mut std::io::sink())?;
//! }
//! # Ok(())
//! # }
//! ```

mod entry;
mod error;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod header;
mod pax;
mod reader;
mod sparse;

pub use entry::{Entry, Kind, Time};
pub use error::TarError;
pub use header::is_header;
pub use reader::{Chunk, Content, Reader};

/// Block size: everything in a tar archive is aligned to it.
pub const BLOCK: usize = 512;

/// Limits on the resources that an archive can use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Size in bytes of one extended header (pax) or long name (GNU), which is kept in memory with its entry. Go's library
    /// has the same limit.
    pub record: u64,
    /// Number of header blocks. An entry has one; long names and other extensions add more.
    pub headers: u64,
    /// Parts of a sparse file's map, at 16 bytes of memory each. Go's library has the same limit.
    pub sparse_parts: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { record: 1 << 20, headers: 10_000_000, sparse_parts: 1 << 20 }
    }
}
