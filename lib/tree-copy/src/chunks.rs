//! A file's data as chunks, which are compared by their digests. Holes are the gaps between them.

use std::{fs::File, io, ops::Range, os::unix::fs::FileExt};

use rustix::{fs::SeekFrom, io::Errno};
use serde::{Deserialize, Serialize};

/// Chunks end at multiples of this, and at holes. A write to one page of a database costs one chunk.
pub const CHUNK_BYTES: u64 = 64 << 10;

/// The BLAKE3 hash of a chunk.
pub type Digest = [u8; blake3::OUT_LEN];

/// A piece of a file's data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    pub range: Range<u64>,
    pub digest: Digest,
}

impl Chunk {
    pub fn of(offset: u64, bytes: &[u8]) -> Self {
        Self { range: offset..offset + bytes.len() as u64, digest: blake3::hash(bytes).into() }
    }

    pub fn bytes(&self) -> u64 {
        self.range.end.saturating_sub(self.range.start)
    }
}

/// Finds the data of one file.
#[derive(Default)]
pub struct Extents {
    /// The kernel may have to walk far to find the end of an extent, so it is asked once for each.
    last: Range<u64>,
}

impl Extents {
    /// The first run of data within a range.
    pub fn first(&mut self, file: &File, within: Range<u64>) -> io::Result<Option<Range<u64>>> {
        if within.is_empty() {
            return Ok(None);
        }
        if !self.last.contains(&within.start) {
            let extent = rustix::fs::seek(file, SeekFrom::Data(within.start))
                .and_then(|start| Ok(start..rustix::fs::seek(file, SeekFrom::Hole(start))?));
            self.last = match extent {
                Err(Errno::NXIO) => return Ok(None),
                extent => extent?,
            };
        }
        let common = self.last.start.max(within.start)..self.last.end.min(within.end);
        Ok(Some(common).filter(|common| !common.is_empty()))
    }

    /// Reads the first chunk within a range into `buffer`.
    pub fn read(
        &mut self,
        file: &File,
        within: Range<u64>,
        buffer: &mut Vec<u8>,
    ) -> io::Result<Option<Chunk>> {
        let Some(data) = self.first(file, within)? else { return Ok(None) };
        let end = data.end.min((data.start / CHUNK_BYTES + 1) * CHUNK_BYTES);
        read_range(file, &(data.start..end), buffer)?;
        Ok((!buffer.is_empty()).then(|| Chunk::of(data.start, buffer)))
    }
}

/// Reads at most a chunk into `buffer`, which is shorter than the range if the file ends before it.
pub fn read_range(file: &File, range: &Range<u64>, buffer: &mut Vec<u8>) -> io::Result<()> {
    buffer.resize(range.end.saturating_sub(range.start).min(CHUNK_BYTES) as usize, 0);
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], range.start + filled as u64) {
            Ok(0) => buffer.truncate(filled),
            Ok(length) => filled += length,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
