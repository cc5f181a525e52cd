//! Takes the source's answers: writes content, and sets each file's metadata after it.

use std::{
    fs::{self, File},
    io::{BufReader, Read},
    ops::Range,
    os::{
        fd::AsRawFd,
        unix::{fs::FileExt, net::UnixStream},
    },
    path::Path,
    sync::{
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
};

use rustix::{fs::FallocateFlags, io::Errno};

use super::{Mode, Step, Summary, Target};
use crate::{
    chunks::{self, CHUNK_BYTES, Chunk, Extents},
    error::{Context, Error, Result},
    index::{self, Record},
    walk::{Entry, Kind},
    wire::{self, BATCH_ENTRIES, Reply, malformed},
};

/// The disk is set to work after so much of a file, so that little is left for the end of the pass.
const WRITEBACK_BYTES: u64 = 8 << 20;

pub(super) struct Receiver<'a> {
    dir: &'a Path,
    mode: Mode,
    input: BufReader<&'a UnixStream>,
    index: Option<&'a mut index::Writer>,
    progress: &'a AtomicU64,
    summary: Summary,
    /// The source could not read all of the current file.
    is_incomplete: bool,
    buffer: Vec<u8>,
}

impl<'a> Receiver<'a> {
    pub fn new(
        target: &Target<'a>,
        mode: Mode,
        link: &'a UnixStream,
        index: Option<&'a mut index::Writer>,
    ) -> Self {
        Self {
            dir: target.dir,
            mode,
            input: BufReader::new(link),
            index,
            progress: target.progress,
            summary: Summary::default(),
            is_incomplete: false,
            buffer: Vec::new(),
        }
    }

    pub fn run(mut self, steps: mpsc::Receiver<Step>, batches: mpsc::Sender<Vec<Entry>>) -> Result<Summary> {
        for step in steps {
            match step {
                // If the requester is gone, it has an error to report.
                Step::Listing => _ = batches.send(self.listing()?),
                Step::Content { entry, file, range, known_bytes } => {
                    let copied_bytes = self.content(&entry, &file, &range)?;
                    self.summary.copied_bytes += copied_bytes;
                    self.summary.compared_bytes += known_bytes;
                    self.advance(known_bytes.saturating_sub(copied_bytes));
                }
                Step::Unchanged { bytes } => self.advance(bytes),
                Step::Finish(entry) => self.finish(&entry)?,
                Step::End => match self.reply()? {
                    Reply::Done => {}
                    _ => return Err(malformed("more than was asked for")),
                },
            }
        }
        Ok(self.summary)
    }

    fn advance(&self, bytes: u64) {
        self.progress.fetch_add(bytes, Ordering::Relaxed);
    }

    fn reply(&mut self) -> Result<Reply> {
        match wire::read(&mut self.input)? {
            Reply::Failed(why) => Err(Error::Source(why)),
            reply => Ok(reply),
        }
    }

    fn listing(&mut self) -> Result<Vec<Entry>> {
        let mut batch = Vec::new();
        loop {
            match self.reply()? {
                Reply::Entry(entry) if batch.len() < BATCH_ENTRIES => batch.push(entry),
                Reply::Done => return Ok(batch),
                _ => return Err(malformed("a listing that was not asked for")),
            }
        }
    }

    /// Returns the bytes that have arrived.
    fn content(&mut self, entry: &Entry, file: &File, asked: &Range<u64>) -> Result<u64> {
        let is_asked = |range: &Range<u64>| {
            asked.start <= range.start && range.start < range.end && range.end <= asked.end
        };
        let path = self.dir.join(entry.path());
        let mut copied_bytes = 0;
        loop {
            match self.reply()? {
                Reply::Data(chunk) if is_asked(&chunk.range) && chunk.bytes() <= CHUNK_BYTES => {
                    self.data(entry, file, &chunk, &path)?;
                    copied_bytes += chunk.bytes();
                    self.advance(chunk.bytes());
                }
                Reply::Hole(range) if is_asked(&range) => self.hole(entry, file, range, &path)?,
                Reply::Vanished => {
                    self.is_incomplete = true;
                    return self.mode.allow_change("the existence", entry.path()).map(|()| copied_bytes);
                }
                Reply::Done => return Ok(copied_bytes),
                _ => return Err(malformed("content that was not asked for")),
            }
        }
    }

    /// A verification gets data too, if the two disks put the edges of holes in different places.
    fn data(&mut self, entry: &Entry, file: &File, chunk: &Chunk, path: &Path) -> Result<()> {
        self.buffer.resize(chunk.bytes() as usize, 0);
        self.input.read_exact(&mut self.buffer).map_err(Error::Stream)?;
        if self.mode == Mode::Update {
            file.write_all_at(&self.buffer, chunk.range.start).cannot("write", path)?;
            if chunk.range.end.is_multiple_of(WRITEBACK_BYTES) {
                begin_writeback(file);
            }
        }
        chunks::read_range(file, &chunk.range, &mut self.buffer).cannot("read", path)?;
        if Chunk::of(chunk.range.start, &self.buffer) != *chunk {
            return Err(Error::Differs { what: "the content", path: entry.path().to_owned() });
        }
        Ok(())
    }

    fn hole(&mut self, entry: &Entry, file: &File, mut range: Range<u64>, path: &Path) -> Result<()> {
        if self.mode == Mode::Update {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            match rustix::fs::fallocate(file, flags, range.start, range.end - range.start) {
                Err(Errno::OPNOTSUPP) => {}
                punched => return punched.cannot("write", path),
            }
        }
        let mut extents = Extents::default();
        while let Some(chunk) = extents.read(file, range.clone(), &mut self.buffer).cannot("read", path)? {
            if self.buffer.iter().any(|byte| *byte != 0) {
                self.mode.allow_change("the content", entry.path())?;
                self.buffer.fill(0);
                file.write_all_at(&self.buffer, chunk.range.start).cannot("write", path)?;
            }
            range.start = chunk.range.end;
        }
        Ok(())
    }

    fn finish(&mut self, entry: &Entry) -> Result<()> {
        // The dot leads into the root even if its path is a link.
        let path = self.dir.join(if entry.path.is_empty() { Path::new(".") } else { entry.path() });
        let is_complete = !std::mem::take(&mut self.is_incomplete);
        if self.mode == Mode::Verify {
            let difference = entry.metadata.difference(&path)?;
            return difference.map_or(Ok(()), |what| self.mode.allow_change(what, entry.path()));
        }
        entry.metadata.apply(&path)?;
        if is_complete
            && matches!(entry.kind, Kind::File { .. })
            && let Some(index) = &mut self.index
            && let Some(record) = Record::of(entry, &fs::symlink_metadata(&path).cannot("read", &path)?)
        {
            index.add(&record)?;
        }
        Ok(())
    }
}

/// Only a hint: the sync at the end of the pass reports errors.
fn begin_writeback(file: &File) {
    // SAFETY: the call takes no pointer, and the descriptor is open.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}
