//! Makes a tree from a tar, which is not trusted.

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{self, BufReader, Read},
    os::unix::{
        ffi::{OsStrExt, OsStringExt},
        fs::{FileExt, OpenOptionsExt, symlink},
    },
    path::{Component, Path, PathBuf},
};

use rustix::fs::{OFlags, makedev};
use tar_reader::{Entry, Kind, Limits, Reader, TarError};

use crate::{
    beneath,
    chunks::CHUNK_BYTES,
    error::{Context, Error, Result},
    metadata::{Metadata, PERMISSION_BITS, Time},
    walk::Special,
};

/// A disk image can have millions of holes, and only the disk limits the number of files.
const LIMITS: Limits = Limits { record: 1 << 20, headers: u64::MAX, sparse_parts: 1 << 24 };

/// Unpacks a tar into `tree`, an empty directory that nobody else writes to. The result is on disk when this
/// returns.
///
/// # Errors
/// The archive is damaged or cut off, names a place outside of the tree or behind a link, or the disk cannot
/// store all of it.
pub fn unpack(input: impl Read, tree: &Path) -> Result<()> {
    let root = File::open(tree).cannot("open", tree)?;
    let input =
        EndDetector { input: BufReader::with_capacity(CHUNK_BYTES as usize, input), has_ended: false };
    let mut unpacker = Unpacker {
        tar: Reader::new(input, LIMITS),
        tree,
        root,
        directories: Vec::new(),
        buffer: vec![0; CHUNK_BYTES as usize],
    };
    while let Some(entry) = unpacker.tar.next_entry().map_err(damaged)? {
        unpacker.add(&entry)?;
    }
    let mut rest = unpacker.tar.into_inner();
    if rest.has_ended {
        return Err(Error::Malformed("the archive is cut off: it has no end marker".into()));
    }
    // A compressed archive has its checksum at the very end.
    io::copy(&mut rest, &mut io::sink()).map_err(Error::Stream)?;
    for (path, metadata) in &unpacker.directories {
        metadata.apply(&path.join("."))?;
    }
    rustix::fs::syncfs(&unpacker.root).cannot("sync", tree)
}

/// The reader accepts an archive that stops between two entries. For a backup that would be a silent loss.
struct EndDetector<R> {
    input: R,
    has_ended: bool,
}

impl<R: Read> Read for EndDetector<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.has_ended |= length == 0 && !buffer.is_empty();
        Ok(length)
    }
}

struct Unpacker<'a, R> {
    tar: Reader<R>,
    tree: &'a Path,
    root: File,
    /// Their metadata is set last, because new entries would change their times and inherit their ACLs.
    directories: Vec<(PathBuf, Metadata)>,
    buffer: Vec<u8>,
}

impl<R: Read> Unpacker<'_, R> {
    fn add(&mut self, entry: &Entry) -> Result<()> {
        let name = inside(&entry.path)?;
        let path = self.tree.join(&name);
        let metadata = metadata_of(entry, &name)?;
        if let Some(parent) = name.parent() {
            self.make_directory(parent)?;
        }
        let there = fs::symlink_metadata(&path).ok();
        let is_directory = there.as_ref().is_some_and(fs::Metadata::is_dir);
        if is_directory && entry.kind != Kind::Directory {
            return Err(refused(&name, "is both a directory and a file"));
        }
        if entry.kind == Kind::HardLink && inside(&entry.link)? == name {
            // GNU tar stores a file that is named twice as a link to itself.
            return there.map(drop).ok_or_else(|| refused(&name, "is a hard link to itself"));
        }
        if there.is_some() && !is_directory {
            fs::remove_file(&path).cannot("replace", &path)?;
        }
        let special = |special: Special| special.create(&path).cannot("create", &path);
        match entry.kind {
            Kind::Directory => {
                self.directories.push((path, metadata));
                return self.make_directory(&name);
            }
            Kind::HardLink => return self.link(&inside(&entry.link)?, &name),
            Kind::File => self.write_file(entry.size, &path)?,
            Kind::Symlink => symlink(OsStr::from_bytes(&entry.link), &path).cannot("create", &path)?,
            Kind::Fifo => special(Special::Fifo)?,
            Kind::Char(major, minor) => special(Special::CharDevice(makedev(major, minor)))?,
            Kind::Block(major, minor) => special(Special::BlockDevice(makedev(major, minor)))?,
        }
        metadata.apply(&path)
    }

    /// Makes sure that no link is on the way. Directories are never replaced, so that stays true.
    fn make_directory(&self, name: &Path) -> Result<()> {
        let open = |name| beneath::open(&self.root, name, OFlags::PATH | OFlags::DIRECTORY);
        let is_missing = |name| open(name).is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        let missing: Vec<&Path> = name.ancestors().take_while(|name| is_missing(name)).collect();
        for path in missing.into_iter().rev().map(|name| self.tree.join(name)) {
            fs::create_dir(&path).cannot("create", &path)?;
        }
        match open(name) {
            Err(error) if beneath::has_vanished(&error) => {
                Err(refused(name, "has entries, but is no directory"))
            }
            opened => opened.map(drop).cannot("open", &self.tree.join(name)),
        }
    }

    fn link(&self, first: &Path, name: &Path) -> Result<()> {
        if beneath::open(&self.root, first, OFlags::PATH | OFlags::NOFOLLOW).is_err() {
            return Err(refused(name, "is a hard link to no earlier entry"));
        }
        let path = self.tree.join(name);
        fs::hard_link(self.tree.join(first), &path).cannot("create", &path)
    }

    fn write_file(&mut self, size: u64, path: &Path) -> Result<()> {
        let file =
            File::options().write(true).create_new(true).mode(0o600).open(path).cannot("create", path)?;
        while let Some(chunk) = self.tar.read_chunk(&mut self.buffer).map_err(damaged)? {
            file.write_all_at(&self.buffer[..chunk.len], chunk.offset).cannot("write", path)?;
        }
        file.set_len(size).cannot("write", path)
    }
}

/// An entry's path within the tree. As in GNU tar, a slash at its beginning does not count.
fn inside(raw: &[u8]) -> Result<PathBuf> {
    let raw = Path::new(OsStr::from_bytes(raw));
    if raw.components().any(|component| component == Component::ParentDir) {
        return Err(refused(raw, "may lead out of the directory"));
    }
    Ok(raw.components().filter(|component| matches!(component, Component::Normal(_))).collect())
}

fn metadata_of(entry: &Entry, name: &Path) -> Result<Metadata> {
    // To the kernel, the greatest number means that the owner stays.
    let id = |id: u64| u32::try_from(id).ok().filter(|id| *id != u32::MAX);
    let (uid, gid) = id(entry.uid).zip(id(entry.gid)).ok_or_else(|| refused(name, "has no valid owner"))?;
    let modified = Time { secs: entry.mtime.secs, nanos: entry.mtime.nanos.into() };
    let xattrs = entry.xattrs.iter().map(|(name, value)| (OsString::from_vec(name.clone()), value.clone()));
    let mode = entry.mode.unwrap_or(0o755) & PERMISSION_BITS;
    Ok(Metadata { uid, gid, mode, modified, accessed: modified, xattrs: xattrs.collect() })
}

fn refused(name: &Path, why: &str) -> Error {
    Error::Malformed(format!("in the archive, ./{} {why}", name.display()))
}

fn damaged(error: TarError) -> Error {
    Error::Malformed(error.to_string())
}
