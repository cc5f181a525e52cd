//! Errors in archives.

use std::io;

/// Why an archive cannot be read further. Offsets are in bytes of the uncompressed archive.
#[derive(Debug, thiserror::Error)]
pub enum TarError {
    /// The underlying reader failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The archive is truncated.
    #[error("the tar archive ends early, at byte {at}, in {what}")]
    CutOff {
        /// Offset of its end.
        at: u64,
        /// What was being read.
        what: &'static str,
    },
    /// A header has a wrong checksum.
    #[error("not a tar archive: the header at byte {at} has a wrong checksum")]
    Checksum {
        /// Offset of the header.
        at: u64,
    },
    /// A header field is invalid.
    #[error("the header at byte {at} has an invalid {field}")]
    Field {
        /// Offset of the header.
        at: u64,
        /// Which field.
        field: &'static str,
    },
    /// An extended header (pax) is invalid.
    #[error("the extended header at byte {at}: {why}")]
    Pax {
        /// Offset of its header.
        at: u64,
        /// What is wrong.
        why: &'static str,
    },
    /// The map of a sparse file is invalid.
    #[error("the sparse file at byte {at}: {why}")]
    Sparse {
        /// Offset of its header.
        at: u64,
        /// What is wrong.
        why: &'static str,
    },
    /// It exceeds the [`Limits`](crate::Limits).
    #[error("{what} at byte {at}: {size}, the limit is {limit}")]
    TooLarge {
        /// What is too large, and its unit.
        what: &'static str,
        /// Offset in the archive.
        at: u64,
        /// The actual size.
        size: u64,
        /// The limit.
        limit: u64,
    },
    /// An entry that is not supported.
    #[error("the entry at byte {at}: {why}")]
    Unsupported {
        /// Offset of its header.
        at: u64,
        /// Why it is not supported.
        why: &'static str,
    },
}

impl From<TarError> for io::Error {
    fn from(error: TarError) -> Self {
        match error {
            TarError::Io(error) => error,
            other => io::Error::new(io::ErrorKind::InvalidData, other),
        }
    }
}
