//! Writes a container's output to disk: one JSON record per line of output, with rotation by size.

use std::{
    collections::BTreeMap,
    fs::{File, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    thread::JoinHandle,
};

use flate2::{Compression, GzBuilder};
use shim_wire::{LogForm, LogLimits, LogRecord, Stream, packed};

/// Longer lines are split into several records, as in Docker.
const MAX_LINE: usize = 16 * 1024;

/// Splits a stream into lines. Pure; an incomplete line is kept for the next call.
pub struct Lines {
    stream: Stream,
    rest: Vec<u8>,
}

impl Lines {
    /// Starts without data.
    pub fn new(stream: Stream) -> Self {
        Self { stream, rest: Vec::new() }
    }

    /// Adds data and emits the records that it completes.
    pub fn push(&mut self, at: u64, mut bytes: &[u8], mut emit: impl FnMut(LogRecord)) {
        while let Some(end) = bytes.iter().position(|byte| *byte == b'\n') {
            let (line, more) = bytes.split_at(end);
            self.extend(at, line, &mut emit);
            emit(LogRecord::new(at, self.stream, &self.rest, false));
            self.rest.clear();
            bytes = more.get(1..).unwrap_or_default();
        }
        self.extend(at, bytes, &mut emit);
    }

    /// Emits the last line, if it had no newline.
    pub fn finish(&mut self, at: u64, mut emit: impl FnMut(LogRecord)) {
        if !self.rest.is_empty() {
            emit(LogRecord { unended: true, ..LogRecord::new(at, self.stream, &self.rest, false) });
            self.rest = Vec::new();
        }
    }

    fn extend(&mut self, at: u64, mut bytes: &[u8], emit: &mut impl FnMut(LogRecord)) {
        while self.rest.len() + bytes.len() > MAX_LINE {
            let (head, tail) = bytes.split_at(MAX_LINE - self.rest.len());
            self.rest.extend_from_slice(head);
            let cut = char_boundary(&self.rest);
            let carry = self.rest.split_off(cut);
            emit(LogRecord::new(at, self.stream, &self.rest, true));
            self.rest = carry;
            bytes = tail;
        }
        self.rest.extend_from_slice(bytes);
    }
}

/// Where to split these bytes without splitting a UTF-8 character; at their end if they are not UTF-8.
fn char_boundary(bytes: &[u8]) -> usize {
    match std::str::from_utf8(bytes) {
        Err(error) if error.error_len().is_none() && error.valid_up_to() > 0 => error.valid_up_to(),
        _ => bytes.len(),
    }
}

/// The current log file and its rotated predecessors.
pub struct LogFile {
    path: PathBuf,
    /// The name of the files that earlier runs may have left in the other form.
    former: String,
    form: LogForm,
    attrs: BTreeMap<String, String>,
    limits: LogLimits,
    file: File,
    written: u64,
    pending: Vec<u8>,
    /// The thread that compresses the previous file.
    packing: Option<JoinHandle<()>>,
}

impl LogFile {
    /// Opens the log of the container `id` in its directory, for appending.
    pub fn open(
        dir: &Path,
        id: &str,
        form: LogForm,
        attrs: BTreeMap<String, String>,
        limits: LogLimits,
    ) -> io::Result<Self> {
        let (path, former) = (dir.join(form.file_name(id)), form.other().file_name(id));
        let file = append(&path)?;
        let written = file.metadata()?.len();
        Ok(Self { path, former, form, attrs, limits, file, written, pending: Vec::new(), packing: None })
    }

    /// Adds a record; [`LogFile::flush`] writes it to the file.
    pub fn record(&mut self, record: LogRecord) {
        if self.limits.max_files == 0 {
            return;
        }
        record.write(self.form, &self.attrs, &mut self.pending);
        // Flush early enough for a rotation in the middle of a long read: records are larger than the lines in them.
        if self.pending.len() > MAX_LINE {
            self.flush();
        }
    }

    /// Writes the buffered records. If the disk is full, they are lost: the container must never wait for its log.
    pub fn flush(&mut self) {
        if self.pending.is_empty() {
            return;
        }
        let is_written = self.file.write_all(&self.pending).is_ok();
        if is_written {
            self.written += self.pending.len() as u64;
        }
        self.pending.clear();
        // Give back the memory after a burst.
        self.pending.shrink_to(MAX_LINE);
        if !is_written {
            // The file may end with a part of a record, which would make the next one unreadable too.
            self.pending.push(b'\n');
        }
        if self.written > self.limits.max_bytes {
            let _ = self.rotate();
        }
    }

    // Not synced: after a power failure, the last lines of a log may be missing.
    #[allow(clippy::disallowed_methods)]
    fn rotate(&mut self) -> io::Result<()> {
        let older = |n: u32| numbered(&self.path, n);
        let last = self.limits.max_files.saturating_sub(1);
        // The file that is being compressed is about to be renamed. Normally this was finished long ago.
        if let Some(packing) = self.packing.take() {
            let _ = packing.join();
        }
        // If the current file is missing, a user has deleted it, or the disk was too full for a new one after the last
        // rotation. Renaming the older files again would delete them all.
        if self.path.exists() {
            // Either form may exist, depending on whether compression succeeded.
            for oldest in [older(last), packed(&older(last))] {
                if last > 0 && oldest.exists() {
                    std::fs::remove_file(oldest)?;
                    self.remove_former();
                }
            }
            for n in (1..last).rev() {
                for (from, to) in [(older(n), older(n + 1)), (packed(&older(n)), packed(&older(n + 1)))] {
                    if from.exists() {
                        std::fs::rename(from, to)?;
                    }
                }
            }
            if last == 0 {
                std::fs::remove_file(&self.path)?;
                self.remove_former();
            } else {
                std::fs::rename(&self.path, older(1))?;
            }
        }
        self.file = append(&self.path)?;
        self.written = 0;
        // Only now is the previous file complete.
        if last > 0 && self.limits.compress {
            let file = older(1);
            // If there is no thread, or no space on the disk, the file stays uncompressed.
            let pack = move || drop(pack(&file));
            self.packing = std::thread::Builder::new().name("rn-log".into()).spawn(pack).ok();
        }
        Ok(())
    }

    /// Removes the files in the other form, which are older than the one that rotation has just dropped.
    fn remove_former(&self) {
        let entries = self.path.parent().and_then(|dir| dir.read_dir().ok()).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&self.former)) {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

fn append(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o640).open(path)
}

/// Compresses a rotated file. The original is removed only when the compressed file is on disk, so a power failure always
/// leaves one of them complete.
fn pack(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::MetadataExt;
    let mut plain = File::open(path)?;
    let half = path.with_extension("part");
    let comment = plain.metadata()?.ino().to_string();
    let writer = OpenOptions::new().create(true).write(true).truncate(true).mode(0o640).open(&half)?;
    let mut packing = GzBuilder::new().comment(comment).write(writer, Compression::default());
    let written = io::copy(&mut plain, &mut packing).and_then(|_| packing.finish()?.sync_all());
    if let Err(error) = written {
        let _ = std::fs::remove_file(&half);
        return Err(error);
    }
    // For a moment both files exist; readers recognise that they are the same.
    durable::rename(&half, &packed(path))?;
    std::fs::remove_file(path)
}

fn numbered(path: &Path, n: u32) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{n}"));
    PathBuf::from(name)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;

    fn open(dir: &Path, limits: LogLimits) -> LogFile {
        LogFile::open(dir, "id", LogForm::Compact, BTreeMap::new(), limits).unwrap()
    }

    fn texts(chunks: &[&[u8]]) -> Vec<(String, bool)> {
        let mut lines = Lines::new(Stream::Stdout);
        let mut out = Vec::new();
        let mut emit = |record: LogRecord| {
            let partial = record.partial;
            out.push((String::from_utf8_lossy(&record.into_bytes()).into_owned(), partial));
        };
        for chunk in chunks {
            lines.push(1, chunk, &mut emit);
        }
        lines.finish(1, &mut emit);
        out
    }

    #[test]
    fn lines_do_not_depend_on_how_they_were_read() {
        let want = vec![("one".to_owned(), false), (String::new(), false), ("two".to_owned(), false)];
        assert_eq!(texts(&[b"one\n\ntwo"]), want);
        assert_eq!(texts(&[b"o", b"ne", b"\n", b"\nt", b"wo"]), want);
        assert_eq!(texts(&[b"one\n\ntwo\n"]), want);
    }

    #[test]
    fn a_long_line_is_cut_between_characters_and_loses_nothing() {
        let line = "\u{fc}".repeat(20_000);
        let cut = texts(&[format!("x{line}\nend\n").as_bytes()]);
        assert_eq!(cut.iter().map(|(_, partial)| *partial).collect::<Vec<_>>(), [true, true, false, false]);
        let whole: String = cut.iter().take(3).map(|(text, _)| text.as_str()).collect();
        assert_eq!(whole, format!("x{line}"));
    }

    #[test]
    fn rotation_keeps_the_newest_files() {
        let dir = std::env::temp_dir().join(format!("rn-shim-log-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        // In the other form, from an earlier run.
        std::fs::write(dir.join("id-json.log.1"), "").unwrap();
        let limits = LogLimits { max_bytes: 100, max_files: 3, compress: false };
        let mut log = open(&dir, limits);
        for n in 0..50u64 {
            log.record(LogRecord::new(n, Stream::Stdout, b"some text", false));
            log.flush();
        }
        let mut names: Vec<_> = std::fs::read_dir(&dir)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        assert_eq!(names, ["log.json", "log.json.1", "log.json.2"]);
        let first = |name: &str| {
            let text = std::fs::read_to_string(dir.join(name)).unwrap();
            text.lines().next().map(|line| serde_json::from_str::<LogRecord>(line).unwrap().at)
        };
        assert!(first("log.json.2") < first("log.json.1"));
        std::fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn rotation_survives_the_loss_of_the_current_file() {
        let dir = std::env::temp_dir().join(format!("rn-shim-lost-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let path = dir.join("log.json");
        let limits = LogLimits { max_bytes: 100, max_files: 3, compress: false };
        let mut log = open(&dir, limits);
        let mut write = |range: std::ops::Range<u64>| {
            for n in range {
                log.record(LogRecord::new(n, Stream::Stdout, b"some text", false));
                log.flush();
            }
        };
        write(0..50);
        std::fs::remove_file(&path).unwrap();
        write(50..60);
        assert!(path.exists() && dir.join("log.json.1").exists() && dir.join("log.json.2").exists());
        std::fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn a_full_disk_does_not_damage_later_records() {
        let dir = std::env::temp_dir().join(format!("rn-shim-full-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let path = dir.join("log.json");
        // The part of a record for which there was space.
        std::fs::write(&path, r#"{"t":1,"s"#).unwrap();
        let limits = LogLimits { max_bytes: 1000, max_files: 3, compress: false };
        let mut log = open(&dir, limits);
        let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
        let file = std::mem::replace(&mut log.file, full);
        log.record(LogRecord::new(1, Stream::Stdout, b"lost", false));
        log.flush();
        log.file = file;
        let next = LogRecord::new(2, Stream::Stdout, b"next", false);
        log.record(next.clone());
        log.flush();
        let text = std::fs::read_to_string(&path).unwrap();
        let last = text.lines().last().and_then(|line| serde_json::from_str::<LogRecord>(line).ok());
        assert_eq!(last, Some(next));
        std::fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn older_files_are_packed() {
        use std::io::Read;
        let dir = std::env::temp_dir().join(format!("rn-shim-packed-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let limits = LogLimits { max_bytes: 100, max_files: 3, compress: true };
        let mut log = open(&dir, limits);
        for n in 0..50u64 {
            log.record(LogRecord::new(n, Stream::Stdout, b"some text", false));
            log.flush();
        }
        log.packing.take().unwrap().join().unwrap();
        let mut names: Vec<_> = std::fs::read_dir(&dir)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        assert_eq!(names, ["log.json", "log.json.1.gz", "log.json.2.gz"]);
        let mut text = String::new();
        let file = File::open(dir.join("log.json.1.gz")).unwrap();
        flate2::read::GzDecoder::new(file).read_to_string(&mut text).unwrap();
        assert!(text.lines().all(|line| serde_json::from_str::<LogRecord>(line).is_ok()) && !text.is_empty());
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
