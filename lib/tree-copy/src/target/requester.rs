//! Follows the source's listing through the target's tree: creates and removes names, and asks for content.
//!
//! It works by plain paths. That is safe because each entry must lie in a directory that this pass has
//! entered, and no name may come twice.

use std::{
    collections::HashSet,
    ffi::{OsStr, OsString},
    fs::{self, DirBuilder, File},
    io::{self, BufWriter, Write},
    os::unix::{
        ffi::OsStrExt,
        fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, symlink},
        net::UnixStream,
    },
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
};

use rustix::fs::OFlags;

use super::{Mode, Step, Target};
use crate::{
    beneath,
    chunks::{Chunk, Extents},
    error::{Context, Error, Result},
    index::{self, Record},
    walk::{Entry, Inode, Kind, Special},
    wire::{self, BATCH_ENTRIES, Request, malformed},
};

/// While the source compares so many chunks, the target hashes the next ones.
const CHUNKS_PER_REQUEST: usize = 128;

struct OpenDirectory {
    entry: Arc<Entry>,
    /// The target's names that the listing has not reached, the last one first.
    names_left: Vec<OsString>,
    last_name: OsString,
}

pub(super) struct Requester<'a> {
    dir: &'a Path,
    root: File,
    mode: Mode,
    output: BufWriter<&'a UnixStream>,
    steps: mpsc::SyncSender<Step>,
    index: index::Reader,
    stack: Vec<OpenDirectory>,
    /// The target's files with several names that stand for an entry already.
    taken: HashSet<Inode>,
    buffer: Vec<u8>,
}

impl<'a> Requester<'a> {
    pub fn new(
        target: &Target<'a>,
        mode: Mode,
        link: &'a UnixStream,
        steps: mpsc::SyncSender<Step>,
    ) -> Result<Self> {
        Ok(Self {
            dir: target.dir,
            root: File::open(target.dir).cannot("open", target.dir)?,
            mode,
            output: BufWriter::new(link),
            steps,
            index: index::Reader::open(target.index),
            stack: Vec::new(),
            taken: HashSet::new(),
            buffer: Vec::new(),
        })
    }

    pub fn run(mut self, listed: &mpsc::Receiver<Vec<Entry>>) -> Result<()> {
        self.ask(&Request::List, Step::Listing)?;
        loop {
            let batch = listed.recv().map_err(|_| receiver_gone())?;
            let is_last = batch.len() < BATCH_ENTRIES;
            if !is_last {
                self.ask(&Request::List, Step::Listing)?;
            }
            for entry in batch {
                self.visit(Arc::new(entry))?;
            }
            if is_last {
                break;
            }
        }
        if self.stack.is_empty() {
            return Err(malformed("a listing without a root"));
        }
        while let Some(open) = self.stack.pop() {
            self.leave(open)?;
        }
        self.ask(&Request::End, Step::End)
    }

    fn ask(&mut self, request: &Request, step: Step) -> Result<()> {
        self.queue(step)?;
        wire::write(&mut self.output, request).and_then(|()| self.output.flush()).map_err(Error::Stream)
    }

    fn queue(&self, step: Step) -> Result<()> {
        self.steps.send(step).map_err(|_| receiver_gone())
    }

    fn visit(&mut self, entry: Arc<Entry>) -> Result<()> {
        if self.stack.is_empty() && entry.path.is_empty() && entry.kind == Kind::Directory {
            return self.enter(entry);
        }
        let path = self.dir.join(entry.path());
        let there = self.advance_to(entry.path())?;
        let kept = match there {
            Some(there) if self.can_keep(&entry, &there)? => Some(there),
            Some(_) => {
                self.mode.allow_change("the type", entry.path())?;
                self.remove(entry.path())?;
                None
            }
            None => None,
        };
        if kept.is_none() {
            self.mode.allow_change("the existence", entry.path())?;
            self.create(&entry, &path)?;
        }
        match entry.kind {
            Kind::Directory => self.enter(entry),
            Kind::HardLink(_) => Ok(()),
            Kind::Symlink(_) | Kind::Special(_) => self.queue(Step::Finish(entry)),
            Kind::File { size } => {
                let record = kept.and_then(|there| Record::of(&entry, &there));
                if record.is_some_and(|record| self.index.contains(&record)) {
                    self.queue(Step::Unchanged { bytes: entry.allocated_bytes })?;
                } else {
                    self.compare(&entry, size, &path)?;
                }
                self.queue(Step::Finish(entry))
            }
        }
    }

    /// Removes what the listing has passed over on its way to `path`, and returns what is there.
    fn advance_to(&mut self, path: &Path) -> Result<Option<fs::Metadata>> {
        let misplaced = || malformed("an entry that is out of place");
        let (parent, name) = path.parent().zip(path.file_name()).ok_or_else(misplaced)?;
        // Parsing overlooks a slash or dot at the end, with which the kernel would follow a link.
        if parent.join(name).as_os_str() != path.as_os_str() {
            return Err(misplaced());
        }
        let mut open = loop {
            let open = self.stack.pop().ok_or_else(misplaced)?;
            if open.entry.path == parent.as_os_str() {
                break open;
            }
            self.leave(open)?;
        };
        if name.as_bytes() <= open.last_name.as_bytes() {
            return Err(misplaced());
        }
        name.clone_into(&mut open.last_name);
        while let Some(extra) = open.names_left.pop_if(|next| next.as_os_str() < name) {
            self.remove(&parent.join(extra))?;
        }
        let exists = open.names_left.pop_if(|next| next.as_os_str() == name).is_some();
        self.stack.push(open);
        let path = self.dir.join(path);
        exists.then(|| fs::symlink_metadata(&path).cannot("read", &path)).transpose()
    }

    fn enter(&mut self, entry: Arc<Entry>) -> Result<()> {
        let names = beneath::open(&self.root, entry.path(), OFlags::PATH | OFlags::DIRECTORY)
            .and_then(|dir| beneath::names_descending(&dir));
        let names_left = names.cannot("read", &self.dir.join(entry.path()))?;
        self.stack.push(OpenDirectory { entry, names_left, last_name: OsString::new() });
        Ok(())
    }

    fn leave(&mut self, open: OpenDirectory) -> Result<()> {
        for extra in &open.names_left {
            self.remove(&open.entry.path().join(extra))?;
        }
        self.queue(Step::Finish(open.entry))
    }

    fn remove(&self, relative: &Path) -> Result<()> {
        self.mode.allow_change("the existence", relative)?;
        let path = self.dir.join(relative);
        match fs::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::IsADirectory => fs::remove_dir_all(&path),
            removed => removed,
        }
        .cannot("remove", &path)
    }

    /// Whether the file that has the entry's name can stand for it.
    fn can_keep(&mut self, entry: &Entry, there: &fs::Metadata) -> Result<bool> {
        let path = self.dir.join(entry.path());
        let has_type = match &entry.kind {
            Kind::Directory => return Ok(there.is_dir()),
            Kind::HardLink(first) => {
                let first = self.earlier(first, entry)?;
                return Ok(
                    Inode::of(&fs::symlink_metadata(&first).cannot("read", &first)?) == Inode::of(there)
                );
            }
            Kind::File { .. } => there.is_file(),
            Kind::Symlink(to) => {
                there.is_symlink() && fs::read_link(&path).cannot("read", &path)?.as_os_str() == to
            }
            Kind::Special(special) => Special::of(there) == Some(*special),
        };
        // Two names that were one file in an earlier pass may be two files now.
        Ok(has_type && (there.nlink() == 1 || self.taken.insert(Inode::of(there))))
    }

    /// The path of the file that a hard link names.
    fn earlier(&self, first: &OsStr, link: &Entry) -> Result<PathBuf> {
        let first = Path::new(first);
        let found = beneath::open(&self.root, first, OFlags::PATH | OFlags::NOFOLLOW);
        if first >= link.path() || found.is_err() {
            return Err(malformed("a hard link to no earlier entry"));
        }
        Ok(self.dir.join(first))
    }

    fn create(&self, entry: &Entry, path: &Path) -> Result<()> {
        let created = match &entry.kind {
            Kind::Directory => DirBuilder::new().mode(0o700).create(path),
            Kind::File { .. } => {
                File::options().write(true).create_new(true).mode(0o600).open(path).map(drop)
            }
            Kind::Symlink(to) => symlink(to, path),
            Kind::HardLink(first) => fs::hard_link(self.earlier(first, entry)?, path),
            Kind::Special(special) => special.create(path),
        };
        created.cannot("create", path)
    }

    /// Tells the source which chunks the target has, part by part.
    fn compare(&mut self, entry: &Arc<Entry>, size: u64, path: &Path) -> Result<()> {
        let file = File::options().read(true).write(self.mode == Mode::Update).open(path);
        let file = Arc::new(file.cannot("open", path)?);
        let old_size = file.metadata().cannot("read", path)?.len();
        if old_size != size {
            self.mode.allow_change("the size", entry.path())?;
            file.set_len(size).cannot("write", path)?;
        }
        let mut extents = Extents::default();
        let mut start = 0;
        while start < size {
            let mut known: Vec<Chunk> = Vec::new();
            let mut end = start;
            while known.len() < CHUNKS_PER_REQUEST && end < size {
                let chunk = extents.read(&file, end..size, &mut self.buffer).cannot("read", path)?;
                end = chunk.as_ref().map_or(size, |chunk| chunk.range.end);
                known.extend(chunk);
            }
            let known_bytes = known.iter().map(Chunk::bytes).sum();
            let step =
                Step::Content { entry: entry.clone(), file: file.clone(), range: start..end, known_bytes };
            let request =
                Request::Read { path: entry.path.clone(), inode: entry.inode, range: start..end, known };
            self.ask(&request, step)?;
            start = end;
        }
        Ok(())
    }
}

/// The receiver has an error of its own then, which is reported instead of this one.
fn receiver_gone() -> Error {
    Error::Stream(io::ErrorKind::BrokenPipe.into())
}
