//! Why a copy fails.

use std::{
    io,
    path::{Path, PathBuf},
};

/// The result of this crate's functions.
pub type Result<T> = std::result::Result<T, Error>;

/// Why a copy fails.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The socket to the other end, or the stream of an archive. Another attempt may succeed.
    #[error("the transfer was interrupted: {0}")]
    Stream(io::Error),
    /// A file on this machine.
    #[error("cannot {action} {}: {cause}", path.display())]
    File { action: &'static str, path: PathBuf, cause: io::Error },
    /// The source's own error, in its words.
    #[error("{0}")]
    Source(String),
    /// The other end or the archive breaks the format.
    #[error("{0}")]
    Malformed(String),
    /// A verification has found a difference.
    #[error("the copy differs from the original in {what} of ./{}", path.display())]
    Differs { what: &'static str, path: PathBuf },
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        let kind = match &error {
            Error::Stream(cause) | Error::File { cause, .. } => cause.kind(),
            Error::Source(_) | Error::Malformed(_) | Error::Differs { .. } => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}

/// Adds to an error of the file system what was being done.
pub(crate) trait Context<T> {
    fn cannot(self, action: &'static str, path: &Path) -> Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for std::result::Result<T, E> {
    fn cannot(self, action: &'static str, path: &Path) -> Result<T> {
        self.map_err(|cause| Error::File { action, path: path.to_owned(), cause: cause.into() })
    }
}
