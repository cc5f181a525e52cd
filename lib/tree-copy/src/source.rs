//! The end that has the original. It only reads, and keeps nothing between passes.

use std::{
    fs::File,
    io::{self, BufReader, BufWriter, Write},
    ops::Range,
    os::unix::{fs::MetadataExt, net::UnixStream},
    path::Path,
};

use crate::{
    chunks::{Chunk, Extents},
    error::{Context, Error, Result},
    metadata::Time,
    walk::{Entry, Inode, Walk},
    wire::{self, BATCH_ENTRIES, Reply, Request},
};

/// The magic numbers of ext4, XFS, Btrfs and F2FS. On these, the first write to a clean page of a memory map
/// alters the file's time of change. On others, such as tmpfs, it may not, and all content is compared in
/// each pass.
const TIMED_FILE_SYSTEMS: [u32; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010];

/// Whether anybody writes to the source during a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    /// Somebody may. The copy is then a mixture of several moments, and only good as the base of a later
    /// pass.
    Live,
    /// Nobody has a file open for writing.
    AtRest,
}

/// Serves one pass of a [`crate::Target`] at the other end of `link`.
///
/// # Errors
/// The link fails, or the tree cannot be read, which the target is told too.
pub fn serve(tree: &Path, activity: Activity, link: &UnixStream) -> Result<()> {
    let mut output = BufWriter::new(link);
    let served = Source::open(tree, activity).and_then(|source| source.answer_all(link, &mut output));
    if let Err(error @ Error::File { .. }) = &served {
        let _ = wire::write(&mut output, &Reply::Failed(error.to_string())).and_then(|()| output.flush());
    }
    served
}

/// Tells which times of change every later write is certain to alter.
struct Horizon {
    device: u64,
    time: Time,
}

impl Horizon {
    fn of(root: &File, activity: Activity) -> io::Result<Option<Self>> {
        // The width and sign of this field depend on the architecture.
        if !TIMED_FILE_SYSTEMS.contains(&(rustix::fs::fstatfs(root)?.f_type as u32)) {
            return Ok(None);
        }
        let time = file_clock()?;
        if activity == Activity::Live {
            // Writes to a mapped page that is dirty already leave no trace. Writing it back makes the next
            // one fault.
            rustix::fs::syncfs(root)?;
        }
        Ok(Some(Self { device: root.metadata()?.dev(), time }))
    }

    /// A second write within one tick of the clock gets the same time, and some disks have ticks of a second.
    fn covers(&self, entry: &Entry) -> bool {
        let end_of_tick = |at: Time| if at.nanos == 0 { Time { nanos: 999_999_999, ..at } } else { at };
        entry.inode.device == self.device && entry.changed.is_some_and(|at| end_of_tick(at) < self.time)
    }
}

/// The clock by which the kernel dates files. It lags behind the precise one.
fn file_clock() -> io::Result<Time> {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is to a live value of the type that the call writes.
    if unsafe { libc::clock_gettime(libc::CLOCK_REALTIME_COARSE, &raw mut now) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(Time { secs: now.tv_sec, nanos: now.tv_nsec })
}

struct OpenFile {
    file: File,
    inode: Inode,
    extents: Extents,
}

struct Source {
    walk: Walk,
    horizon: Option<Horizon>,
    /// A large file is asked for in many parts.
    last_file: Option<OpenFile>,
    buffer: Vec<u8>,
}

impl Source {
    fn open(tree: &Path, activity: Activity) -> Result<Self> {
        let walk = Walk::new(tree)?;
        let horizon = Horizon::of(walk.root(), activity).cannot("sync", tree)?;
        Ok(Self { walk, horizon, last_file: None, buffer: Vec::new() })
    }

    fn answer_all(mut self, link: &UnixStream, output: &mut impl Write) -> Result<()> {
        let mut input = BufReader::new(link);
        loop {
            let request = wire::read(&mut input)?;
            let last = match &request {
                Request::List => self.list(output)?,
                Request::Read { path, inode, range, known } => {
                    self.read(Path::new(path), *inode, range, known, output)?
                }
                Request::End => Reply::Done,
            };
            send(output, &last)?;
            output.flush().map_err(Error::Stream)?;
            if matches!(request, Request::End) {
                return Ok(());
            }
        }
    }

    fn list(&mut self, output: &mut impl Write) -> Result<Reply> {
        for _ in 0..BATCH_ENTRIES {
            let Some(mut entry) = self.walk.next_entry()? else { break };
            if !self.horizon.as_ref().is_some_and(|horizon| horizon.covers(&entry)) {
                entry.changed = None;
            }
            send(output, &Reply::Entry(entry))?;
        }
        Ok(Reply::Done)
    }

    fn read(
        &mut self,
        path: &Path,
        inode: Inode,
        range: &Range<u64>,
        known: &[Chunk],
        output: &mut impl Write,
    ) -> Result<Reply> {
        // A file that is kept open has its number to itself.
        if self.last_file.as_ref().is_none_or(|last| last.inode != inode) {
            let file = self.walk.open_file(path, inode)?;
            self.last_file = file.map(|file| OpenFile { file, inode, extents: Extents::default() });
        }
        let Some(OpenFile { file, extents, .. }) = &mut self.last_file else { return Ok(Reply::Vanished) };
        let shown = self.walk.shown(path);
        let mut known = known;
        let mut position = range.start;
        loop {
            let chunk = extents.read(file, position..range.end, &mut self.buffer).cannot("read", &shown)?;
            let hole = position..chunk.as_ref().map_or(range.end, |chunk| chunk.range.start);
            skip_to(&mut known, hole.start);
            if !hole.is_empty() && known.first().is_some_and(|theirs| theirs.range.start < hole.end) {
                send(output, &Reply::Hole(hole))?;
            }
            let Some(chunk) = chunk else { return Ok(Reply::Done) };
            position = chunk.range.end;
            skip_to(&mut known, chunk.range.start);
            if known.first() != Some(&chunk) {
                send(output, &Reply::Data(chunk))?;
                output.write_all(&self.buffer).map_err(Error::Stream)?;
            }
        }
    }
}

/// Drops the chunks that end before a position.
fn skip_to(chunks: &mut &[Chunk], position: u64) {
    while chunks.first().is_some_and(|chunk| chunk.range.end <= position) {
        chunks.split_off_first();
    }
}

fn send(output: &mut impl Write, reply: &Reply) -> Result<()> {
    wire::write(output, reply).map_err(Error::Stream)
}
