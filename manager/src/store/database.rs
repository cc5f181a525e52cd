//! The interface to the database below [`Disk`](super::disk::Disk): rows in families, with a common write-ahead log.
//!
//! A database guarantees three things:
//!
//! * A batch is written completely or not at all.
//! * A write never survives without the earlier ones.
//! * When [`Database::flush`] calls back or a synced write returns, everything written so far is safe from a power
//!   failure.
//!
//! There are two: RocksDB ([`super::rocks`]), and the simulation's, which loses everything that is not guaranteed.

use std::{fmt, path::Path, sync::Arc};

use super::{error::OpenError, rocks::Rocks};

/// An error of the database.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct DatabaseError(pub Box<dyn std::error::Error + Send + Sync>);

/// A part of a batch. The first field is always the family's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RowEdit {
    /// Sets the value of a key.
    Put(&'static str, Vec<u8>, Vec<u8>),
    /// Deletes a key.
    Delete(&'static str, Vec<u8>),
    /// Deletes all keys from the first (inclusive) to the second (exclusive).
    DeleteRange(&'static str, Vec<u8>, Vec<u8>),
}

/// A key and its value.
pub type Row = (Box<[u8]>, Box<[u8]>);
/// Rows in key order.
pub type Rows<'a> = Box<dyn Iterator<Item = Result<Row, DatabaseError>> + 'a>;
/// Called with the result of a flush.
pub type Flushed = Box<dyn FnOnce(Result<(), String>) + Send>;

/// A database with the guarantees that the store needs.
pub trait Database: Send + Sync + 'static {
    /// The value of a key.
    ///
    /// # Errors
    /// It cannot be read.
    fn get(&self, family: &'static str, key: &[u8]) -> Result<Option<Vec<u8>>, DatabaseError>;

    /// All rows from the key `from` on.
    ///
    /// # Errors
    /// They cannot be read.
    fn scan<'a>(&'a self, family: &'static str, from: &[u8]) -> Result<Rows<'a>, DatabaseError>;

    /// The row with the greatest key.
    ///
    /// # Errors
    /// It cannot be read.
    fn last(&self, family: &'static str) -> Result<Option<Row>, DatabaseError>;

    /// Writes a batch. If `synced`, it returns when this and all earlier writes are safe from a power failure.
    ///
    /// # Errors
    /// The batch may have been written or not.
    fn write(&self, batch: Vec<RowEdit>, synced: bool) -> Result<(), DatabaseError>;

    /// Syncs everything written so far, then calls `done`. Returns immediately.
    fn flush(&self, done: Flushed);

    /// Like [`Self::flush`], but may block. For a caller that has nothing else to do, this saves waking two threads.
    fn flush_in_place(&self, done: Flushed) {
        self.flush(done);
    }
}

/// Opens a manager's database.
#[derive(Clone)]
pub struct OpenDatabase(Arc<dyn Fn(&Path) -> Result<Arc<dyn Database>, OpenError> + Send + Sync>);

impl OpenDatabase {
    /// Opens another database than RocksDB.
    pub fn by(open: impl Fn(&Path) -> Result<Arc<dyn Database>, OpenError> + Send + Sync + 'static) -> Self {
        Self(Arc::new(open))
    }

    pub(super) fn open(&self, path: &Path) -> Result<Arc<dyn Database>, OpenError> {
        (self.0)(path)
    }
}

impl Default for OpenDatabase {
    fn default() -> Self {
        Self::by(|path| Ok(Arc::new(Rocks::open(path)?)))
    }
}

impl fmt::Debug for OpenDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OpenDatabase")
    }
}
