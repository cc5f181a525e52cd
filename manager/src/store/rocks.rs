//! The manager's database in production: RocksDB, with one write-ahead log for all families.
//!
//! A separate thread syncs the log for callers that must not wait for the disk. It answers all of them with a single sync.
//!
//! A database of an earlier version gets a family that it lacks with the first row for it. Until then that version can still
//! open it.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use proto::model::VolumeMove;
use rocksdb::{
    BoundColumnFamily, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode, DBWithThreadMode,
    Direction, IteratorMode, LogLevel, MemtableFactory, MultiThreaded, Options, WriteBatch, WriteOptions,
};

use super::{
    database::{Database, DatabaseError, Flushed, Row, RowEdit, Rows},
    disk::Family,
    error::OpenError,
    kind::Kind,
};

/// A database to which families can be added while it is shared.
type Db = DBWithThreadMode<MultiThreaded>;

/// How long to wait for another process that has the database open, such as the daemon that this one replaces.
const LOCK_PATIENCE: Duration = Duration::from_secs(5);

/// The manager's database in RocksDB.
pub(super) struct Rocks {
    db: Arc<Db>,
    /// `None` only while the value is dropped.
    flush: Option<mpsc::Sender<Flushed>>,
    flusher: Option<JoinHandle<()>>,
}

impl Drop for Rocks {
    /// Waits for the flush thread, so that the database is closed on return. If the process ended before that, it would
    /// destroy globals that RocksDB still needs, and be aborted.
    fn drop(&mut self) {
        self.flush = None;
        if let Some(flusher) = self.flusher.take()
            // The last handle may have been dropped by a callback on the flush thread itself.
            && flusher.thread().id() != thread::current().id()
            && flusher.join().is_err()
        {
            tracing::error!("the thread that flushes the database panicked");
        }
    }
}

impl From<rocksdb::Error> for DatabaseError {
    fn from(error: rocksdb::Error) -> Self {
        Self(Box::new(error))
    }
}

impl Rocks {
    /// Opens or creates the database, and starts the flush thread, which ends when the value is dropped.
    pub(super) fn open(path: &Path) -> Result<Self, OpenError> {
        let db = Arc::new(open_db(path)?);
        let (flush, waiting) = mpsc::channel::<Flushed>();
        let flusher = db.clone();
        let thread = thread::Builder::new().name("raft-flush".into()).spawn(move || {
            // Like Raft's own thread: each entry waits for this one, so other work of the manager must not delay it.
            let _ = concurrency::priority::nice();
            while let Ok(first) = waiting.recv() {
                let mut batch = vec![first];
                batch.extend(waiting.try_iter());
                let result = flusher.flush_wal(true).map_err(|e| e.to_string());
                for done in batch {
                    done(result.clone());
                }
            }
        });
        match thread {
            Ok(thread) => Ok(Self { db, flush: Some(flush), flusher: Some(thread) }),
            Err(source) => Err(OpenError::Io { path: path.to_owned(), source }),
        }
    }

    /// A family to write to, which is created if necessary.
    fn family(&self, name: &'static str) -> Result<Arc<BoundColumnFamily<'_>>, DatabaseError> {
        if let Some(family) = self.db.cf_handle(name) {
            return Ok(family);
        }
        self.db.create_cf(name, &family_options(Family::Kind(name)))?;
        self.db
            .cf_handle(name)
            .ok_or_else(|| DatabaseError(format!("column family {name} is missing").into()))
    }
}

impl Database for Rocks {
    fn get(&self, family: &'static str, key: &[u8]) -> Result<Option<Vec<u8>>, DatabaseError> {
        let Some(family) = self.db.cf_handle(family) else { return Ok(None) };
        Ok(self.db.get_cf(&family, key)?)
    }

    fn scan<'a>(&'a self, family: &'static str, from: &[u8]) -> Result<Rows<'a>, DatabaseError> {
        let Some(family) = self.db.cf_handle(family) else { return Ok(Box::new(std::iter::empty())) };
        let mode = IteratorMode::From(from, Direction::Forward);
        let rows = self.db.iterator_cf(&family, mode);
        Ok(Box::new(rows.map(|row| Ok(row?))))
    }

    fn last(&self, family: &'static str) -> Result<Option<Row>, DatabaseError> {
        let Some(family) = self.db.cf_handle(family) else { return Ok(None) };
        Ok(self.db.iterator_cf(&family, IteratorMode::End).next().transpose()?)
    }

    fn write(&self, batch: Vec<RowEdit>, synced: bool) -> Result<(), DatabaseError> {
        let mut all = WriteBatch::default();
        for edit in batch {
            match edit {
                RowEdit::Put(family, key, value) => all.put_cf(&self.family(family)?, key, value),
                RowEdit::Delete(family, key) => all.delete_cf(&self.family(family)?, key),
                RowEdit::DeleteRange(family, from, to) => {
                    all.delete_range_cf(&self.family(family)?, from, to);
                }
            }
        }
        let mut options = WriteOptions::default();
        options.set_sync(synced);
        Ok(self.db.write_opt(all, &options)?)
    }

    fn flush(&self, done: Flushed) {
        // This only fails if the thread has panicked. The caller then notices that `done` was dropped.
        let _ = self.flush.as_ref().map(|flush| flush.send(done));
    }

    fn flush_in_place(&self, done: Flushed) {
        done(self.db.flush_wal(true).map_err(|e| e.to_string()));
    }
}

fn family_options(family: Family) -> Options {
    let mut options = Options::default();
    options.set_write_buffer_size(4 << 20);
    // With the default of two, writes stop whenever a buffer fills before the previous one is on disk.
    options.set_max_write_buffer_number(4);
    // Values are encrypted, so they cannot be compressed.
    options.set_compression_type(DBCompressionType::None);
    // Objects are only read at the start. So they are sorted once per flush, in the background, instead of one by one.
    if matches!(family, Family::Kind(_)) {
        options.set_memtable_factory(MemtableFactory::Vector);
    }
    options
}

fn open_db(path: &Path) -> Result<Db, OpenError> {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    // After a power failure, the log may end in the middle of a record. Nothing after the first gap was acknowledged.
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    // Flush all families together. Otherwise the object rows could contain the effect of entries that the log has lost.
    options.set_atomic_flush(true);
    // Small buffers are enough for a control plane's state.
    options.set_db_write_buffer_size(32 << 20);
    options.set_max_total_wal_size(64 << 20);
    // Only skip lists support that, and Raft writes from one thread anyway.
    options.set_allow_concurrent_memtable_write(false);
    options.set_max_open_files(256);
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(2);
    // Without a size, old logs are only deleted by an open that succeeds, and each attempt on a full disk would leave one.
    options.set_max_log_file_size(1 << 20);
    let deadline = Instant::now() + LOCK_PATIENCE;
    loop {
        // There is no list yet for a new database. Other errors recur when it is opened.
        let existing = Db::list_cf(&options, path).ok();
        let is_opened = |family: &Family| match (family, &existing) {
            (Family::Kind(name), Some(existing)) => existing.iter().any(|other| other == name),
            // A manager that joins a swarm of the release before must be able to go back to that.
            (Family::Kind(name), None) => *name != VolumeMove::NAME,
            _ => true,
        };
        let families = Family::all().filter(is_opened);
        let families = families.map(|f| ColumnFamilyDescriptor::new(f.name(), family_options(f)));
        match Db::open_cf_descriptors(&options, path, families) {
            Ok(db) => return Ok(db),
            Err(e) if is_open_elsewhere(&e) && Instant::now() < deadline => {
                thread::sleep(Duration::from_millis(20));
            }
            Err(source) => return Err(OpenError::Database { path: PathBuf::from(path), source }),
        }
    }
}

/// Whether the daemon that this one replaces, or a store that this process has just dropped, still has the database. RocksDB has
/// no kind of error for that. It rotates its text log before it takes `LOCK`, and fails if the other has deleted a file first.
fn is_open_elsewhere(error: &rocksdb::Error) -> bool {
    let text = error.to_string();
    text.contains("/LOCK:") || (text.contains("/LOG") && text.contains("No such file or directory"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn open_waits_for_others_that_rotate_the_same_text_log() {
        let dir = tempfile::tempdir().unwrap();
        drop(Rocks::open(dir.path()).unwrap());
        let start = std::sync::Barrier::new(2);
        for _ in 0..10 {
            thread::scope(|scope| {
                for _ in 0..2 {
                    scope.spawn(|| {
                        start.wait();
                        Rocks::open(dir.path()).unwrap();
                    });
                }
            });
        }
    }
}
