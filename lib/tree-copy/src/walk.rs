//! Lists a tree that may change meanwhile: each directory before its entries, and those by name. That is the
//! order of [`Path`].

use std::{
    collections::HashMap,
    ffi::{OsStr, OsString},
    fs::{self, File},
    io,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

use rustix::fs::{FileType, OFlags};
use serde::{Deserialize, Serialize};

use crate::{
    beneath,
    error::{Context, Result},
    metadata::{Metadata, Time},
};

/// The unit of `st_blocks`.
const SECTOR_BYTES: u64 = 512;

/// Identifies a file on its machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Inode {
    pub device: u64,
    pub number: u64,
}

impl Inode {
    pub fn of(stat: &fs::Metadata) -> Self {
        Self { device: stat.dev(), number: stat.ino() }
    }
}

/// A file that consists of its inode alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Special {
    Fifo,
    Socket,
    CharDevice(u64),
    BlockDevice(u64),
}

impl Special {
    pub fn of(stat: &fs::Metadata) -> Option<Self> {
        let kind = stat.file_type();
        let candidates = [
            (kind.is_fifo(), Self::Fifo),
            (kind.is_socket(), Self::Socket),
            (kind.is_char_device(), Self::CharDevice(stat.rdev())),
            (kind.is_block_device(), Self::BlockDevice(stat.rdev())),
        ];
        candidates.into_iter().find(|(is_it, _)| *is_it).map(|(_, special)| special)
    }

    pub fn create(self, path: &Path) -> io::Result<()> {
        let (kind, device) = match self {
            Self::Fifo => (FileType::Fifo, 0),
            Self::Socket => (FileType::Socket, 0),
            Self::CharDevice(device) => (FileType::CharacterDevice, device),
            Self::BlockDevice(device) => (FileType::BlockDevice, device),
        };
        Ok(rustix::fs::mknodat(rustix::fs::CWD, path, kind, rustix::fs::Mode::empty(), device)?)
    }
}

/// The type of an entry, with what belongs to that.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Directory,
    File {
        size: u64,
    },
    Symlink(OsString),
    /// Another name for the earlier entry with this path.
    HardLink(OsString),
    Special(Special),
}

/// One name in a tree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Relative to the root, whose own path is empty.
    pub path: OsString,
    pub kind: Kind,
    pub metadata: Metadata,
    pub inode: Inode,
    /// Its time of change, if every later write is certain to alter that.
    pub changed: Option<Time>,
    /// What it takes on its disk.
    pub allocated_bytes: u64,
}

impl Entry {
    pub fn path(&self) -> &Path {
        Path::new(&self.path)
    }
}

struct OpenDirectory {
    dir: File,
    path: PathBuf,
    /// The last one first.
    names_left: Vec<OsString>,
}

struct Links {
    first: OsString,
    names_left: u64,
}

/// The entries of a tree. Those that vanish while they are read are left out.
pub struct Walk {
    root_path: PathBuf,
    root: File,
    has_begun: bool,
    stack: Vec<OpenDirectory>,
    links: HashMap<Inode, Links>,
}

impl Walk {
    pub fn new(root: &Path) -> Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let opened = rustix::fs::open(root, flags, rustix::fs::Mode::empty()).cannot("open", root)?;
        Ok(Self {
            root_path: root.to_owned(),
            root: opened.into(),
            has_begun: false,
            stack: Vec::new(),
            links: HashMap::new(),
        })
    }

    pub fn root(&self) -> &File {
        &self.root
    }

    /// A path as users know it.
    pub fn shown(&self, path: &Path) -> PathBuf {
        self.root_path.join(path)
    }

    pub fn next_entry(&mut self) -> Result<Option<Entry>> {
        if !std::mem::replace(&mut self.has_begun, true) {
            let entered = self.root.try_clone().and_then(|root| self.enter(root, PathBuf::new()));
            return entered.map(Some).cannot("read", &self.root_path);
        }
        while let Some(mut parent) = self.stack.pop() {
            let Some(name) = parent.names_left.pop() else { continue };
            let path = parent.path.join(&name);
            let place = beneath::entry_of(&parent.dir, &name);
            let as_directory = beneath::open(&parent.dir, Path::new(&name), OFlags::PATH | OFlags::DIRECTORY);
            self.stack.push(parent);
            let entry = match as_directory {
                Ok(dir) => self.enter(dir, path.clone()),
                Err(error) if beneath::has_vanished(&error) => self.leaf(&place, path.as_os_str()),
                Err(error) => Err(error),
            };
            match entry {
                Err(error) if beneath::has_vanished(&error) => {}
                entry => return entry.map(Some).cannot("read", &self.shown(&path)),
            }
        }
        Ok(None)
    }

    /// Opens a regular file of this walk; none if it is no longer there.
    pub fn open_file(&self, path: &Path, inode: Inode) -> Result<Option<File>> {
        let open = || {
            // Opening a device that has taken its place could have effects on the machine.
            let found = beneath::open(&self.root, path, OFlags::PATH)?;
            let stat = found.metadata()?;
            (stat.is_file() && Inode::of(&stat) == inode).then(|| beneath::reopen(&found)).transpose()
        };
        match open() {
            Err(error) if beneath::has_vanished(&error) => Ok(None),
            opened => opened.cannot("open", &self.shown(path)),
        }
    }

    /// Lists the next name of this file as the file itself, because the caller could not use the first.
    pub fn forget(&mut self, inode: Inode) {
        self.links.remove(&inode);
    }

    fn enter(&mut self, dir: File, path: PathBuf) -> io::Result<Entry> {
        let stat = dir.metadata()?;
        let metadata = Metadata::read(&beneath::entry_of(&dir, "."), &stat)?;
        let entry = entry(path.as_os_str(), Kind::Directory, metadata, &stat);
        let names_left = beneath::names_descending(&dir)?;
        self.stack.push(OpenDirectory { dir, path, names_left });
        Ok(entry)
    }

    fn leaf(&mut self, place: &Path, path: &OsStr) -> io::Result<Entry> {
        let replaced = || io::Error::from_raw_os_error(libc::ENOENT);
        let stat = fs::symlink_metadata(place)?;
        let metadata = Metadata::read(place, &stat)?;
        let kind = if stat.is_file() {
            Kind::File { size: stat.len() }
        } else if stat.is_symlink() {
            match fs::read_link(place) {
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => return Err(replaced()),
                target => Kind::Symlink(target?.into()),
            }
        } else {
            Kind::Special(Special::of(&stat).ok_or_else(replaced)?)
        };
        let kind = self.first_name(&stat, path).map_or(kind, Kind::HardLink);
        Ok(entry(path, kind, metadata, &stat))
    }

    /// The path under which a file has been listed already.
    fn first_name(&mut self, stat: &fs::Metadata, path: &OsStr) -> Option<OsString> {
        if stat.nlink() < 2 {
            return None;
        }
        let inode = Inode::of(stat);
        let Some(links) = self.links.get_mut(&inode) else {
            self.links.insert(inode, Links { first: path.to_owned(), names_left: stat.nlink() - 1 });
            return None;
        };
        let first = links.first.clone();
        links.names_left -= 1;
        if links.names_left == 0 {
            self.links.remove(&inode);
        }
        Some(first)
    }
}

fn entry(path: &OsStr, kind: Kind, metadata: Metadata, stat: &fs::Metadata) -> Entry {
    let is_counted = matches!(kind, Kind::HardLink(_));
    Entry {
        path: path.to_owned(),
        kind,
        metadata,
        inode: Inode::of(stat),
        changed: Some(Time::of_change(stat)),
        allocated_bytes: if is_counted { 0 } else { stat.blocks() * SECTOR_BYTES },
    }
}

/// The bytes that a copy of a tree takes on a disk like its own. Holes take none, and a file with several
/// names counts once.
///
/// # Errors
/// The tree cannot be read.
pub fn room_needed(tree: &Path) -> Result<u64> {
    let mut walk = Walk::new(tree)?;
    let mut bytes = 0_u64;
    while let Some(entry) = walk.next_entry()? {
        bytes = bytes.saturating_add(entry.allocated_bytes);
    }
    Ok(bytes)
}
