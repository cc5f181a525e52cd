//! Reads a container's log while its shim writes, rotates and compresses it.

mod generation;

use std::{
    collections::VecDeque,
    fs,
    io::{self, Read},
    os::{
        fd::{AsFd, FromRawFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::Path,
    sync::Arc,
};

use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, poll},
};
use shim_wire::{EXIT_FILE, LogRecord, Stream, now_nanos};
use tokio::sync::mpsc;

pub use self::generation::LogFiles;
use self::generation::{Generation, generations};
use super::{Result, RuntimeError};

/// How often a reader that waits for new lines checks whether its client is still there, in ms.
const LISTENER_CHECK: u16 = 500;

/// Which lines of the log to read.
#[derive(Debug, Clone, Default)]
pub struct LogOptions {
    /// Wait for new lines until the container has ended.
    pub follow: bool,
    /// Only the last lines of the existing log, this many; `None` for all.
    pub tail: Option<usize>,
    /// Only lines from this time on, in ns since the epoch.
    pub since: u64,
    /// Only lines up to this time, in ns since the epoch; 0 for all. Following ends there too.
    pub until: u64,
}

/// A line of output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// When it was written, in ns since the epoch.
    pub at: u64,
    /// Standard output or standard error.
    pub stream: Stream,
    /// The text without the newline.
    pub data: Vec<u8>,
    /// The line continues in the next one of the same stream, because it is longer than 16 KiB.
    pub partial: bool,
    /// The stream ended here, without a newline.
    pub unended: bool,
    /// Labels and environment variables that the log options ask for ([`crate::Logging::details`]).
    pub details: Arc<str>,
}

impl From<LogLine> for proto::pb::LogLine {
    fn from(LogLine { at, stream, data, partial, unended, details }: LogLine) -> Self {
        let details = (*details).to_owned();
        Self { at_nanos: at, stderr: stream == Stream::Stderr, data, partial, unended, details }
    }
}

/// A position in a log: after this many records with this time. The default is the beginning of the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Position {
    /// Time of the last record, in ns since the epoch.
    pub at: u64,
    /// Number of records with that time.
    pub pieces: u64,
}

impl Position {
    /// Moves past the next record.
    pub fn pass(&mut self, at: u64) {
        let pieces = if at == self.at { self.pieces + 1 } else { 1 };
        *self = Self { at, pieces };
    }
}

/// Reads a container's log and sends its lines, starting at `from`. Blocks until the end, or until the
/// receiver is dropped.
pub fn read(log: &LogFiles, from: Position, options: &LogOptions, lines: &mpsc::Sender<Result<LogLine>>) {
    let dir = &log.dir;
    // Before the first read, so that later writes wake us. The kernel allows few watches at a time, by default 128 per user;
    // without one, we look regularly.
    let news = options.follow.then(|| watch(dir)).and_then(|watched| watched.ok());
    let reader = Reader::new(log, from, options, lines);
    if let Err(error) = reader.and_then(|mut reader| reader.run(options, news.as_ref())) {
        // If the container was deleted meanwhile, its log is gone too.
        if error.kind() != io::ErrorKind::NotFound && error.kind() != io::ErrorKind::BrokenPipe {
            let _ = lines.blocking_send(Err(RuntimeError::io("read the log in", dir)(error)));
        }
    }
}

struct Reader<'a> {
    log: &'a LogFiles,
    choice: Choice,
    lines: &'a mpsc::Sender<Result<LogLine>>,
    /// The file being read; `None` before the first one.
    file: Option<Generation>,
    /// The start of an incomplete record.
    rest: Vec<u8>,
}

/// Selects the lines to send. The shim splits long lines into several records; such a line is selected, and counted, as a
/// whole.
struct Choice {
    /// Records before this position are skipped.
    from: Position,
    since: u64,
    until: u64,
    /// For each stream: if it is in the middle of a split line, whether that line is selected.
    open: [Option<bool>; 2],
    /// With a limit on the number of lines: that limit, and the last lines read so far.
    tail: Option<(usize, VecDeque<LogLine>)>,
    /// Number of lines in `tail`, incomplete ones included.
    kept: usize,
}

impl Choice {
    /// Whether a record is before the start position. Once past it, no record is, whatever its time: the clock may have been
    /// set back.
    fn is_before(&mut self, at: u64) -> bool {
        let is_before = self.from.pieces > 0 && at <= self.from.at;
        if !is_before {
            self.from.pieces = 0;
        } else if at == self.from.at {
            self.from.pieces -= 1;
        }
        is_before
    }

    /// Takes the next record and returns it if it is to be sent now.
    fn take(&mut self, line: LogLine) -> Option<LogLine> {
        if self.is_before(line.at) {
            return None;
        }
        let open = &mut self.open[index(line.stream)];
        let begins = open.is_none();
        let wanted = open.unwrap_or(line.at >= self.since && (self.until == 0 || line.at <= self.until));
        *open = line.partial.then_some(wanted);
        if !wanted {
            return None;
        }
        let Some((count, kept)) = &mut self.tail else { return Some(line) };
        if begins {
            self.kept += 1;
        }
        kept.push_back(line);
        while self.kept > *count {
            self.kept -= 1;
            // Skip the rest of this line too.
            if let Some(stream) = drop_line(kept) {
                self.open[index(stream)] = Some(false);
            }
        }
        None
    }
}

fn index(stream: Stream) -> usize {
    usize::from(stream == Stream::Stderr)
}

/// Removes the oldest line with all its records. Returns its stream if the line is still incomplete.
fn drop_line(kept: &mut VecDeque<LogLine>) -> Option<Stream> {
    let first = kept.pop_front().filter(|first| first.partial)?;
    let mut ended = false;
    // Records of the other stream may be in between.
    kept.retain(|line| {
        let goes = !ended && line.stream == first.stream;
        ended |= goes && !line.partial;
        !goes
    });
    (!ended).then_some(first.stream)
}

impl<'a> Reader<'a> {
    fn new(
        log: &'a LogFiles,
        from: Position,
        options: &LogOptions,
        lines: &'a mpsc::Sender<Result<LogLine>>,
    ) -> io::Result<Self> {
        let choice = Choice {
            from,
            since: options.since,
            until: options.until,
            open: [None; 2],
            tail: options.tail.map(|count| (count, VecDeque::with_capacity(count.min(1024)))),
            kept: 0,
        };
        Ok(Self { log, choice, lines, file: generations(log)?.pop(), rest: Vec::new() })
    }

    fn run(&mut self, options: &LogOptions, news: Option<&OwnedFd>) -> io::Result<()> {
        loop {
            let ended = self.log.dir.join(EXIT_FILE).try_exists()?;
            let over = options.until != 0 && now_nanos() > options.until;
            self.read_on()?;
            if let Some((_, kept)) = self.choice.tail.take() {
                for line in kept {
                    self.send(line)?;
                }
            }
            if !options.follow || ended || over {
                return Ok(());
            }
            self.wait(news)?;
        }
    }

    /// Reads all existing records, file by file.
    fn read_on(&mut self) -> io::Result<()> {
        loop {
            let next = self.next_generation()?;
            self.read_file()?;
            match next {
                Some(file) => {
                    self.rest.clear();
                    self.file = Some(file);
                }
                None => return Ok(()),
            }
        }
    }

    /// The file after the one being read. Must be called *before* reading that one to its end: once there is a next file,
    /// the current one does not grow any more.
    fn next_generation(&self) -> io::Result<Option<Generation>> {
        let mut newest_first = generations(self.log)?;
        // If the current file was deleted by rotation, continue with the oldest one left.
        let Some(at) = self.file.as_ref().and_then(|file| file.position(&newest_first)) else {
            return Ok(newest_first.pop());
        };
        newest_first.truncate(at);
        Ok(newest_first.pop())
    }

    fn read_file(&mut self) -> io::Result<()> {
        let Some(file) = &mut self.file else { return Ok(()) };
        if file.rewind_if_truncated()? {
            self.rest.clear();
        }
        let mut chunk = vec![0; 64 * 1024];
        let mut complete = Vec::new();
        loop {
            let count = file.read(&mut chunk)?;
            if count == 0 {
                return Ok(());
            }
            self.rest.extend_from_slice(chunk.get(..count).unwrap_or_default());
            if let Some(end) = self.rest.iter().rposition(|byte| *byte == b'\n') {
                let later = self.rest.split_off(end + 1);
                complete.clone_from(&self.rest);
                self.rest = later;
            }
            for line in complete.split(|byte| *byte == b'\n') {
                // Skip a line that is damaged, for example because the disk was full, and show the others.
                let Some(record) = LogRecord::read(line) else { continue };
                let (at, stream, partial, unended) =
                    (record.at, record.stream, record.partial, record.unended);
                // The details depend on the container, which is not known here; the caller adds them.
                let (data, details) = (record.into_bytes(), Arc::default());
                let line = LogLine { at, stream, data, partial, unended, details };
                if let Some(line) = self.choice.take(line) {
                    send(self.lines, line)?;
                }
            }
            complete.clear();
        }
    }

    fn send(&self, line: LogLine) -> io::Result<()> {
        send(self.lines, line)
    }

    /// Waits until there may be something to read.
    fn wait(&self, news: Option<&OwnedFd>) -> io::Result<()> {
        let mut ready: Vec<_> =
            news.into_iter().map(|news| PollFd::new(news.as_fd(), PollFlags::POLLIN)).collect();
        loop {
            match poll(&mut ready, LISTENER_CHECK) {
                Err(Errno::EINTR) => {}
                Err(error) => return Err(error.into()),
                Ok(_) if self.lines.is_closed() => return Err(io::ErrorKind::BrokenPipe.into()),
                Ok(0) => {
                    self.log.dir.try_exists()?.then_some(()).ok_or(io::ErrorKind::NotFound)?;
                    if news.is_none() || (self.choice.until != 0 && now_nanos() > self.choice.until) {
                        return Ok(());
                    }
                }
                Ok(_) => {
                    let mut events = [0; 4096];
                    while let Some(news) = news
                        && nix::unistd::read(news, &mut events).is_ok_and(|count| count == events.len())
                    {
                    }
                    return Ok(());
                }
            }
        }
    }
}

fn send(lines: &mpsc::Sender<Result<LogLine>>, line: LogLine) -> io::Result<()> {
    lines.blocking_send(Ok(line)).map_err(|_| io::ErrorKind::BrokenPipe.into())
}

/// A descriptor that becomes readable when something in the directory changes.
fn watch(dir: &Path) -> io::Result<OwnedFd> {
    let name = std::ffi::CString::new(dir.as_os_str().as_bytes())?;
    // SAFETY: takes flags, makes a descriptor.
    let fd = Errno::result(unsafe { libc::inotify_init1(libc::IN_CLOEXEC | libc::IN_NONBLOCK) })?;
    // SAFETY: the kernel has just made this descriptor for us.
    let inotify = unsafe { OwnedFd::from_raw_fd(fd) };
    let mask = libc::IN_MODIFY | libc::IN_CREATE | libc::IN_MOVED_TO | libc::IN_DELETE_SELF;
    // SAFETY: the name is NUL-terminated.
    Errno::result(unsafe { libc::inotify_add_watch(fd, name.as_ptr(), mask) })?;
    fs::metadata(dir)?;
    Ok(inotify)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use std::{fs::File, io::Write, os::unix::fs::MetadataExt};

    use flate2::{Compression, GzBuilder};

    use super::*;

    fn append(dir: &Path, name: &str, range: std::ops::Range<u64>) {
        let mut file = File::options().create(true).append(true).open(dir.join(name)).unwrap();
        for n in range {
            let record = LogRecord::new(n, Stream::Stdout, format!("line {n}").as_bytes(), false);
            writeln!(file, "{}", serde_json::to_string(&record).unwrap()).unwrap();
        }
    }

    fn compact(dir: &Path) -> LogFiles {
        LogFiles::new(dir.to_owned(), "id", shim_wire::LogForm::Compact)
    }

    fn collect(dir: &Path, options: LogOptions) -> Vec<u64> {
        let (send, mut receive) = mpsc::channel(10_000);
        read(&compact(dir), Position::default(), &options, &send);
        drop(send);
        std::iter::from_fn(|| receive.blocking_recv()).map(|line| line.unwrap().at).collect()
    }

    #[test]
    fn history_spans_rotated_files() {
        let dir = tempfile::tempdir().unwrap();
        append(dir.path(), "log.json.2", 0..3);
        append(dir.path(), "log.json.1", 3..6);
        append(dir.path(), "log.json", 6..8);
        assert_eq!(collect(dir.path(), LogOptions::default()), (0..8).collect::<Vec<_>>());
        assert_eq!(collect(dir.path(), LogOptions { tail: Some(4), ..LogOptions::default() }), [4, 5, 6, 7]);
        assert_eq!(collect(dir.path(), LogOptions { since: 7, ..LogOptions::default() }), [7]);
        assert!(collect(dir.path(), LogOptions { tail: Some(0), ..LogOptions::default() }).is_empty());
    }

    #[test]
    fn following_goes_on_after_a_truncation() {
        let dir = tempfile::tempdir().unwrap();
        append(dir.path(), "log.json", 0..3);
        let (log, (send, mut receive)) = (compact(dir.path()), mpsc::channel(10));
        let mut reader = Reader::new(&log, Position::default(), &LogOptions::default(), &send).unwrap();
        reader.read_on().unwrap();
        File::create(dir.path().join("log.json")).unwrap();
        append(dir.path(), "log.json", 3..4);
        reader.read_on().unwrap();
        let lines = std::iter::from_fn(|| receive.try_recv().ok());
        assert_eq!(lines.map(|line| line.unwrap().at).collect::<Vec<_>>(), [0, 1, 2, 3]);
    }

    #[test]
    fn history_begins_with_files_of_the_other_form() {
        let dir = tempfile::tempdir().unwrap();
        append(dir.path(), "log.json", 2..3);
        let line =
            |n| format!(r#"{{"log":"a\n","stream":"stdout","time":"1970-01-01T00:00:00.00000000{n}Z"}}"#);
        fs::write(dir.path().join("id-json.log.1"), line(0) + "\n").unwrap();
        fs::write(dir.path().join("id-json.log"), line(1) + "\n").unwrap();
        assert_eq!(collect(dir.path(), LogOptions::default()), [0, 1, 2]);
    }

    /// Compresses a log file as the shim does.
    fn pack(dir: &Path, name: &str) {
        let mut plain = File::open(dir.join(name)).unwrap();
        let comment = plain.metadata().unwrap().ino().to_string();
        let to = File::create(dir.join(format!("{name}.gz"))).unwrap();
        let mut packing = GzBuilder::new().comment(comment).write(to, Compression::fast());
        io::copy(&mut plain, &mut packing).unwrap();
        packing.finish().unwrap();
        fs::remove_file(dir.join(name)).unwrap();
    }

    #[test]
    fn packed_files_are_read_and_not_twice() {
        let dir = tempfile::tempdir().unwrap();
        append(dir.path(), "log.json.2", 0..3);
        append(dir.path(), "log.json.1", 3..6);
        append(dir.path(), "log.json", 6..8);
        pack(dir.path(), "log.json.2");
        assert_eq!(collect(dir.path(), LogOptions::default()), (0..8).collect::<Vec<_>>());
        let reading = generations(&compact(dir.path())).unwrap().remove(1);
        pack(dir.path(), "log.json.1");
        assert_eq!(
            reading.position(&generations(&compact(dir.path())).unwrap()),
            Some(1),
            "it is the same under another name"
        );
        fs::write(dir.path().join("log.json.2.gz"), "no archive").unwrap();
        assert_eq!(collect(dir.path(), LogOptions::default()), (3..8).collect::<Vec<_>>());
    }

    #[test]
    fn a_line_in_pieces_counts_once() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = File::create(dir.path().join("log.json")).unwrap();
        for (at, stream, text, partial) in [
            (1, Stream::Stdout, "a", false),
            (2, Stream::Stdout, "b1", true),
            (3, Stream::Stderr, "e1", true),
            (4, Stream::Stdout, "b2", true),
            (5, Stream::Stderr, "e2", false),
            (6, Stream::Stdout, "b3", false),
            (7, Stream::Stdout, "c", false),
        ] {
            let record = LogRecord::new(at, stream, text.as_bytes(), partial);
            writeln!(file, "{}", serde_json::to_string(&record).unwrap()).unwrap();
        }
        let with = |tail, since, until| collect(dir.path(), LogOptions { follow: false, tail, since, until });
        assert_eq!(with(Some(0), 0, 0), [0; 0]);
        assert_eq!(with(Some(1), 0, 0), [7]);
        assert_eq!(with(Some(2), 0, 0), [3, 5, 7]);
        assert_eq!(with(Some(3), 0, 0), [2, 3, 4, 5, 6, 7]);
        assert_eq!(with(None, 2, 3), [2, 3, 4, 5, 6], "by the time of a line's beginning");
        assert_eq!(with(None, 3, 0), [3, 5, 7]);
        // Following a log until a time in the past ends by itself.
        let options = LogOptions { follow: true, tail: None, since: 0, until: 1 };
        assert_eq!(collect(dir.path(), options), [1]);
    }

    #[test]
    fn following_survives_rotation_and_ends_with_the_container() {
        let dir = tempfile::tempdir().unwrap();
        append(dir.path(), "log.json", 0..5);
        let (send, mut receive) = mpsc::channel(10_000);
        let log = compact(dir.path());
        let follower = std::thread::spawn(move || {
            let options = LogOptions { follow: true, tail: Some(2), ..LogOptions::default() };
            read(&log, Position::default(), &options, &send);
        });
        let mut next = || receive.blocking_recv().map(|line| line.unwrap().at);
        assert_eq!((next(), next()), (Some(3), Some(4)));
        for round in 1..20u64 {
            append(dir.path(), "log.json", round * 10..round * 10 + 5);
            let _ = fs::rename(dir.path().join("log.json.1"), dir.path().join("log.json.2"));
            fs::rename(dir.path().join("log.json"), dir.path().join("log.json.1")).unwrap();
            append(dir.path(), "log.json", round * 10 + 5..round * 10 + 10);
            for n in round * 10..round * 10 + 10 {
                assert_eq!(next(), Some(n));
            }
        }
        fs::write(dir.path().join(EXIT_FILE), "{}").unwrap();
        assert_eq!(next(), None);
        follower.join().unwrap();
    }

    #[test]
    fn following_works_without_inotify() {
        let dir = tempfile::tempdir().unwrap();
        append(dir.path(), "log.json", 0..1);
        let (send, mut receive) = mpsc::channel(100);
        let log = compact(dir.path());
        let follower = std::thread::spawn(move || {
            let options = LogOptions { follow: true, ..LogOptions::default() };
            let mut reader = Reader::new(&log, Position::default(), &options, &send).unwrap();
            reader.run(&options, None)
        });
        let mut next = || receive.blocking_recv().map(|line| line.unwrap().at);
        assert_eq!(next(), Some(0));
        append(dir.path(), "log.json", 1..2);
        assert_eq!(next(), Some(1));
        fs::write(dir.path().join(EXIT_FILE), "{}").unwrap();
        assert_eq!(next(), None);
        follower.join().unwrap().unwrap();
    }
}
