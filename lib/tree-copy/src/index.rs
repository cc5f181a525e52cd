//! Which version of each source file the target has, so that unchanged files need not be read.
//!
//! The records are in the order of the walk, and are read and written as streams. Each also names the version
//! of the copy, so an index that is stale, torn or another tree's only fails to match.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::{BufReader, BufWriter},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use crate::{
    error::{Context, Result},
    metadata::Time,
    walk::{Entry, Inode},
    wire,
};

/// Says that two files had the same content.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    path: OsString,
    original: (Inode, Time),
    copy: (Inode, Time),
}

impl Record {
    /// None if the source cannot vouch for the entry's time of change.
    pub fn of(entry: &Entry, copy: &fs::Metadata) -> Option<Self> {
        let original = (entry.inode, entry.changed?);
        Some(Self { path: entry.path.clone(), original, copy: (Inode::of(copy), Time::of_change(copy)) })
    }
}

/// The index of the last complete pass.
pub struct Reader {
    input: Option<BufReader<File>>,
    next: Option<Record>,
}

impl Reader {
    pub fn open(path: &Path) -> Self {
        let mut reader = Self { input: File::open(path).ok().map(BufReader::new), next: None };
        reader.advance();
        reader
    }

    /// To be asked in the order of the walk.
    pub fn contains(&mut self, wanted: &Record) -> bool {
        while self.next.as_ref().is_some_and(|next| Path::new(&next.path) < Path::new(&wanted.path)) {
            self.advance();
        }
        self.next.as_ref() == Some(wanted)
    }

    fn advance(&mut self) {
        self.next = self.input.as_mut().and_then(|input| wire::read(input).ok());
    }
}

/// The index of this pass.
pub struct Writer {
    output: BufWriter<File>,
    draft: PathBuf,
    path: PathBuf,
}

impl Writer {
    pub fn create(path: &Path) -> Result<Self> {
        let draft = path.with_added_extension("new");
        let output = BufWriter::new(File::create(&draft).cannot("create", &draft)?);
        Ok(Self { output, draft, path: path.to_owned() })
    }

    pub fn add(&mut self, record: &Record) -> Result<()> {
        wire::write(&mut self.output, record).cannot("write", &self.draft)
    }

    /// Replaces the last index. The files must be on disk by now.
    pub fn commit(self) -> Result<()> {
        self.output.into_inner().map_err(|error| error.into_error()).cannot("write", &self.draft)?;
        durable::rename(&self.draft, &self.path).cannot("write", &self.path)
    }
}
