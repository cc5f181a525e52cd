//! The most recent log entries in memory. New entries are read soon after they are appended, for each follower and to
//! apply them. The cache saves reading and decoding them each time.

use std::{collections::VecDeque, ops::RangeBounds};

use openraft::EntryPayload;

use super::{Encoded, Entry};

/// Maximum size of the cache in bytes. A single larger entry is kept, too.
const LIMIT: usize = 256 << 10;

/// The last entries of the log, without gaps. May be empty.
#[derive(Default)]
pub(super) struct EntryCache {
    entries: VecDeque<Entry>,
    bytes: usize,
}

/// Approximate size in memory.
pub(super) fn size(entry: &Entry) -> usize {
    let data = match &entry.payload {
        EntryPayload::Normal(Encoded(bytes)) => bytes.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    data + size_of::<Entry>()
}

impl EntryCache {
    /// Adds entries that were appended to the log.
    pub(super) fn append(&mut self, entries: Vec<Entry>) {
        self.bytes += entries.iter().map(size).sum::<usize>();
        self.entries.extend(entries);
        while self.bytes > LIMIT && self.entries.len() > 1 {
            self.bytes -= self.entries.pop_front().as_ref().map_or(0, size);
        }
    }

    /// Keeps only the given indices, after others were removed from the log.
    pub(super) fn retain(&mut self, indices: impl RangeBounds<u64>) {
        self.entries.retain(|entry| indices.contains(&entry.log_id.index));
        self.bytes = self.entries.iter().map(size).sum();
    }

    /// Returns the entries of `range`, which begins at `start`: at most `limit` bytes, but at least one entry. `None` if
    /// the first one is not cached.
    pub(super) fn read(&self, start: u64, range: &impl RangeBounds<u64>, limit: usize) -> Option<Vec<Entry>> {
        let before = start.checked_sub(self.entries.front()?.log_id.index)?;
        let before = usize::try_from(before).ok().filter(|before| *before < self.entries.len())?;
        let mut bytes = 0;
        let wanted = self.entries.range(before..).take_while(|entry| {
            bytes += size(entry);
            range.contains(&entry.log_id.index) && (bytes <= limit || entry.log_id.index == start)
        });
        Some(wanted.cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use openraft::CommittedLeaderId;

    use super::*;
    use crate::raft::LogId;

    fn entries(indices: std::ops::Range<u64>, bytes: usize) -> Vec<Entry> {
        let entry = |index| Entry {
            log_id: LogId::new(CommittedLeaderId::new(1, 1), index),
            payload: EntryPayload::Normal(Encoded(vec![7; bytes])),
        };
        indices.map(entry).collect()
    }

    #[test]
    fn it_has_the_end_of_the_log_or_says_that_it_does_not() {
        let mut cache = EntryCache::default();
        let read = |cache: &EntryCache, range: std::ops::Range<u64>, limit| {
            let read = cache.read(range.start, &range, limit);
            read.map(|entries| entries.iter().map(|e| e.log_id.index).collect::<Vec<_>>())
        };
        assert_eq!(read(&cache, 1..2, usize::MAX), None);
        cache.append(entries(5..10, 1000));
        assert_eq!(read(&cache, 4..7, usize::MAX), None, "the first is in the database only");
        assert_eq!(read(&cache, 5..7, usize::MAX), Some(vec![5, 6]));
        assert_eq!(read(&cache, 7..20, usize::MAX), Some(vec![7, 8, 9]));
        assert_eq!(read(&cache, 7..20, 1), Some(vec![7]), "one is always handed out");
        assert_eq!(read(&cache, 10..20, usize::MAX), None);

        cache.retain(..8);
        cache.append(entries(8..9, 10));
        assert_eq!(read(&cache, 7..20, usize::MAX), Some(vec![7, 8]));
        cache.retain(7..);
        assert_eq!(read(&cache, 6..20, usize::MAX), None);

        cache.append(entries(9..11, LIMIT));
        assert_eq!(read(&cache, 9..11, usize::MAX), None);
        assert_eq!(read(&cache, 10..11, usize::MAX), Some(vec![10]), "however large it is");
        cache.retain(11..);
        assert_eq!(cache.bytes, 0);
    }
}
