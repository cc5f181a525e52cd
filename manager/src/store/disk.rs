//! The manager's database: Raft's log, Raft's metadata, and one row per replicated object.
//!
//! All of it shares one write-ahead log, so a later write never survives without the earlier ones. Therefore object rows
//! are written without a sync. Only log entries and votes have to be synced before they are acknowledged.

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use certs::UnlockKey;
use prost::Message;
use proto::model::{Cluster, NodeId};

use super::{
    change::{Change, Edit},
    database::{Database, DatabaseError, Flushed, OpenDatabase, RowEdit},
    error::{OpenError, is_corruption},
    format,
    kind::{KINDS, Kind, Row},
    seal::{KEY_FILE, KeyError, Sealed, Sealer},
    state::State,
};
use crate::raft::{
    LogId, StoredMembership,
    wire::{Malformed, Wire},
};

/// A group of rows with separate keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    /// Raft's log: big-endian index -> entry.
    Log,
    /// Raft's metadata: see [`Fact`].
    Raft,
    /// The replicated objects of one kind, by id.
    Kind(&'static str),
}

impl Family {
    /// All families.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        [Family::Log, Family::Raft].into_iter().chain(KINDS.iter().map(|kind| Family::Kind(kind.name)))
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Family::Log => "log",
            Family::Raft => "raft",
            Family::Kind(name) => name,
        }
    }
}

/// A single value in [`Family::Raft`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fact {
    /// The node and the Raft id that this database belongs to.
    Identity,
    /// The last vote.
    Vote,
    /// The last entry whose effect is in the object rows.
    Applied,
    /// The membership as of that entry.
    Membership,
    /// The last entry that was purged from the log.
    Purged,
}

impl Fact {
    const fn key(self) -> &'static [u8] {
        match self {
            Fact::Identity => b"identity",
            Fact::Vote => b"vote",
            Fact::Applied => b"applied",
            Fact::Membership => b"membership",
            Fact::Purged => b"purged",
        }
    }
}

/// The database failed, or its content cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiskError {
    #[error(transparent)]
    Database(#[from] DatabaseError),
    #[error(transparent)]
    Sealed(#[from] Sealed),
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("malformed {family} row {key}: {reason}")]
    Row { family: &'static str, key: String, reason: String },
}

impl From<DiskError> for OpenError {
    fn from(error: DiskError) -> Self {
        match &error {
            DiskError::Database(cause) if !cause.0.downcast_ref().is_some_and(is_corruption) => {
                Self::Access(error.to_string())
            }
            _ => Self::Content(error.to_string()),
        }
    }
}

/// The node and the Raft id that the database belongs to.
#[derive(Clone, PartialEq, Message)]
struct Identity {
    #[prost(uint64, tag = "1")]
    raft_id: u64,
    #[prost(string, tag = "2")]
    node_id: String,
}

/// The database, with encrypted values.
pub(crate) struct Disk {
    db: Arc<dyn Database>,
    sealer: Sealer,
    dir: PathBuf,
}

impl Disk {
    /// Opens or creates the database in `dir`: the files `format`, `key` and `db/`.
    pub(crate) fn open(
        dir: &Path,
        database: &OpenDatabase,
        unlock: Option<&UnlockKey>,
    ) -> Result<Self, OpenError> {
        let io = |path: &Path| {
            let path = path.to_owned();
            move |source: io::Error| OpenError::Io { path, source }
        };
        format::check(dir)?;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(io(dir))?;
        let (key, path) = (dir.join(KEY_FILE), dir.join("db"));
        // Only create a key for a new database. If an existing one has lost its key, that must be reported.
        let fresh = !path.join("CURRENT").exists();
        let sealer = match Sealer::open(&key, fresh, unlock) {
            Ok(sealer) => sealer,
            Err(KeyError::Io(source)) => return Err(OpenError::Io { path: key, source }),
            Err(KeyError::Read(error @ durable::ReadError::Io { .. })) => {
                return Err(OpenError::Access(error.to_string()));
            }
            Err(KeyError::Read(error)) => return Err(OpenError::Content(error.to_string())),
            Err(KeyError::Locked(error)) => return Err(OpenError::Locked(error)),
        };
        let db = database.open(&path)?;
        Ok(Self { db, sealer, dir: dir.to_owned() })
    }

    /// Starts a batch of writes.
    pub(crate) fn batch(&self) -> Batch<'_> {
        Batch { disk: self, batch: Vec::new() }
    }

    /// The value of `key`.
    pub(crate) fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, DiskError> {
        let sealed = self.db.get(family.name(), key)?;
        Ok(sealed.map(|s| self.sealer.open_value(family.name(), key, &s)).transpose()?)
    }

    /// Rows in key order, beginning with `from`.
    pub(crate) fn scan<'a>(
        &'a self,
        family: Family,
        from: &[u8],
    ) -> Result<impl Iterator<Item = Result<(Box<[u8]>, Vec<u8>), DiskError>> + 'a, DiskError> {
        let rows = self.db.scan(family.name(), from)?;
        Ok(rows.map(move |row| {
            let (key, sealed) = row?;
            let value = self.sealer.open_value(family.name(), &key, &sealed)?;
            Ok((key, value))
        }))
    }

    /// The value with the greatest key.
    pub(crate) fn last(&self, family: Family) -> Result<Option<Vec<u8>>, DiskError> {
        let last = self.db.last(family.name())?;
        Ok(last.map(|(key, s)| self.sealer.open_value(family.name(), &key, &s)).transpose()?)
    }

    /// A value of Raft's metadata.
    pub(crate) fn fact<T: Wire>(&self, fact: Fact) -> Result<Option<T>, DiskError> {
        let bytes = self.get(Family::Raft, fact.key())?;
        Ok(bytes.map(|b| T::from_bytes(&b)).transpose()?)
    }

    /// Syncs everything written so far, then calls `done`.
    pub(crate) fn flush(&self, done: Flushed) {
        self.db.flush(done);
    }

    /// The same, but it may block.
    pub(crate) fn flush_in_place(&self, done: Flushed) {
        self.db.flush_in_place(done);
    }

    /// The Raft id of this store: the stored one, or else `wanted`, or else a random one. Raft ids are 63 random bits and
    /// are never reused.
    pub(crate) fn identity(&self, node: &NodeId, wanted: Option<u64>) -> Result<u64, OpenError> {
        let stored = self.get(Family::Raft, Fact::Identity.key())?;
        if let Some(bytes) = stored {
            let stored = Identity::decode(&*bytes).map_err(|e| OpenError::Content(e.to_string()))?;
            if stored.node_id != node.as_str() || wanted.is_some_and(|w| w != stored.raft_id) {
                return Err(OpenError::Content(format!(
                    "the raft directory belongs to node {} (raft id {:x}), not to node {node}; first leave \
                     the swarm or remove the directory",
                    stored.node_id, stored.raft_id
                )));
            }
            self.put_identity(node, stored.raft_id)?;
            return Ok(stored.raft_id);
        }
        let raft_id = wanted.unwrap_or_else(|| rand::random_range(1..=u64::MAX >> 1));
        self.put_identity(node, raft_id)?;
        Ok(raft_id)
    }

    /// Called each time the database is opened, and synced. That also syncs everything an earlier process may have
    /// written without a sync before it was killed. Raft relies on what it finds here, and reports it to others.
    fn put_identity(&self, node: &NodeId, raft_id: u64) -> Result<(), DiskError> {
        let mut batch = self.batch();
        batch.put_identity(node, raft_id)?;
        batch.write_synced()
    }

    /// The state as of the last applied entry.
    pub(crate) fn load(&self) -> Result<(State, Option<LogId>, StoredMembership), DiskError> {
        let mut state = State::default();
        for kind in KINDS {
            for row in self.scan(Family::Kind(kind.name), &[])? {
                let (key, value) = row?;
                if *key == *format::TRIPWIRE.0 {
                    continue;
                }
                (kind.load)(&mut state, &value).map_err(|reason| DiskError::Row {
                    family: kind.name,
                    key: String::from_utf8_lossy(&key).into_owned(),
                    reason,
                })?;
            }
        }
        let applied: Option<LogId> = self.fact(Fact::Applied)?;
        state.revision.0 = applied.map_or(0, |id| id.index);
        Ok((state, applied, self.fact(Fact::Membership)?.unwrap_or_default()))
    }
}

/// Writes that take effect together.
pub(crate) struct Batch<'a> {
    disk: &'a Disk,
    batch: Vec<RowEdit>,
}

impl Batch<'_> {
    pub(crate) fn put(&mut self, family: Family, key: &[u8], value: &[u8]) -> Result<(), DiskError> {
        let sealed = self.disk.sealer.seal(family.name(), key, value)?;
        self.batch.push(RowEdit::Put(family.name(), key.to_vec(), sealed));
        Ok(())
    }

    fn delete(&mut self, family: Family, key: &[u8]) {
        self.batch.push(RowEdit::Delete(family.name(), key.to_vec()));
    }

    /// Deletes the keys in `from..to`.
    pub(crate) fn delete_range(&mut self, family: Family, from: &[u8], to: &[u8]) {
        self.batch.push(RowEdit::DeleteRange(family.name(), from.to_vec(), to.to_vec()));
    }

    /// Sets the owner of the database.
    pub(crate) fn put_identity(&mut self, node: &NodeId, raft_id: u64) -> Result<(), DiskError> {
        let identity = Identity { raft_id, node_id: node.to_string() };
        self.put(Family::Raft, Fact::Identity.key(), &identity.encode_to_vec())
    }

    pub(crate) fn put_fact(&mut self, fact: Fact, value: &impl Wire) -> Result<(), DiskError> {
        self.put(Family::Raft, fact.key(), &value.to_bytes())
    }

    /// Writes the rows of changed objects.
    pub(crate) fn put_changes<'a>(
        &mut self,
        changes: impl IntoIterator<Item = &'a Change>,
    ) -> Result<(), DiskError> {
        for change in changes {
            if let Change::Cluster(edit) = change {
                self.put_format(edit)?;
            }
            let Some(Row { family, key, value }) = change.row() else { continue };
            match value {
                Some(value) => self.put(Family::Kind(family), key.as_bytes(), &value)?,
                None => self.delete(Family::Kind(family), key.as_bytes()),
            }
        }
        Ok(())
    }

    /// Marks the database if the edit raises the cluster's level.
    fn put_format(&mut self, edit: &Edit<Cluster>) -> Result<(), DiskError> {
        let [before, level] = [&edit.old, &edit.new].map(|c| c.as_ref().map(|c| c.level).unwrap_or_default());
        if level == before || !format::is_marked(level) {
            return Ok(());
        }
        format::record(&self.disk.dir, level).map_err(|e| DatabaseError(e.into()))?;
        self.put(Family::Kind(Cluster::NAME), format::TRIPWIRE.0, format::TRIPWIRE.1)
    }

    /// Writes without a sync: the data survives a crash of the process, but perhaps not a power failure.
    pub(crate) fn write(self) -> Result<(), DiskError> {
        Ok(self.disk.db.write(self.batch, false)?)
    }

    /// Writes and syncs.
    pub(crate) fn write_synced(self) -> Result<(), DiskError> {
        Ok(self.disk.db.write(self.batch, true)?)
    }
}
