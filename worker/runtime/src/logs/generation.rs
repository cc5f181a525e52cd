//! The files of a log: the current one and older ones, which may be compressed.

use std::{
    fs::File,
    io::{self, Read, Seek},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use flate2::read::GzDecoder;
use shim_wire::LogForm;

/// Where a container's log is.
#[derive(Debug, Clone)]
pub struct LogFiles {
    /// The container's directory.
    pub dir: PathBuf,
    /// The name of the current file, and that of the other form, in which runs under another version of rn have written.
    names: [String; 2],
}

impl LogFiles {
    pub fn new(dir: PathBuf, id: &str, form: LogForm) -> Self {
        Self { dir, names: [form, form.other()].map(|form| form.file_name(id)) }
    }

    /// Whether a file in the directory is one of them.
    pub fn has(&self, file_name: &str) -> bool {
        self.names.iter().any(|name| file_name.starts_with(name))
    }
}

/// An open log file. It is identified by its inode, which stays the same when the file is renamed.
pub(super) struct Generation {
    reader: Reader,
    inode: u64,
    /// For a compressed file: the inode of the original.
    before: Option<u64>,
}

enum Reader {
    Plain(File),
    Packed(Box<GzDecoder<File>>),
}

impl Generation {
    /// Opens a log file, or its compressed form.
    fn open(path: &Path) -> io::Result<Self> {
        match File::open(path) {
            Ok(file) => {
                let inode = file.metadata()?.ino();
                Ok(Self { reader: Reader::Plain(file), inode, before: None })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let mut file = File::open(shim_wire::packed(path))?;
                let (inode, before) = (file.metadata()?.ino(), comment(&mut file)?);
                Ok(Self { reader: Reader::Packed(Box::new(GzDecoder::new(file))), inode, before })
            }
            Err(error) => Err(error),
        }
    }

    /// Goes back to the start if the file has become shorter than what was read, as by logrotate's `copytruncate`.
    pub fn rewind_if_truncated(&mut self) -> io::Result<bool> {
        let Reader::Plain(file) = &mut self.reader else { return Ok(false) };
        let is_truncated = file.metadata()?.len() < file.stream_position()?;
        if is_truncated {
            file.rewind()?;
        }
        Ok(is_truncated)
    }

    /// The position of this file in a list, newest first. An old file's inode may have been reused since it was compressed.
    pub fn position(&self, files: &[Self]) -> Option<usize> {
        files.iter().position(|file| file.inode == self.inode || file.before == Some(self.inode))
    }
}

impl Read for Generation {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.reader {
            Reader::Plain(file) => file.read(buffer),
            // Treat a damaged file as ended, so that the others can be shown.
            Reader::Packed(packed) => packed.read(buffer).or_else(|error| match error.kind() {
                io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
                    Ok(0)
                }
                _ => Err(error),
            }),
        }
    }
}

/// The original inode of a compressed file. The shim stores it in the comment of the gzip header (RFC 1952, 2.3).
fn comment(file: &mut File) -> io::Result<Option<u64>> {
    const FIXED: usize = 10;
    const HAS_COMMENT_ONLY: u8 = 0x10;
    let mut head = Vec::new();
    file.by_ref().take(64).read_to_end(&mut head)?;
    file.rewind()?;
    let text = head.get(FIXED..).filter(|_| head.get(3) == Some(&HAS_COMMENT_ONLY));
    let number = text.and_then(|text| text.split(|byte| *byte == 0).next());
    Ok(number.and_then(|number| std::str::from_utf8(number).ok()?.parse().ok()))
}

/// Opens the log's files, newest first. This is safe during rotation, which renames the oldest file first, each to the next
/// number. So when counting up, a file may be seen twice but is never missed, and at most one number has no file.
pub(super) fn generations(LogFiles { dir, names }: &LogFiles) -> io::Result<Vec<Generation>> {
    let mut found: Vec<Generation> = Vec::new();
    for name in names {
        let mut missing = 0;
        let numbered = (1..).map(|n| dir.join(format!("{name}.{n}")));
        for path in std::iter::once(dir.join(name)).chain(numbered) {
            match Generation::open(&path) {
                Ok(file) if file.position(&found).is_none() => found.push(file),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound && missing > 1 => break,
                Err(error) if error.kind() == io::ErrorKind::NotFound => missing += 1,
                Err(error) => return Err(error),
            }
        }
    }
    Ok(found)
}
