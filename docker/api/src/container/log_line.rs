//! Formats log lines.

use std::collections::BTreeMap;

use proto::pb::LogLine;

use crate::time;

/// What the client wants to see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogSelection {
    /// Whether to show standard output.
    pub stdout: bool,
    /// Whether to show standard error.
    pub stderr: bool,
    /// Whether each line starts with its time.
    pub timestamps: bool,
    /// Whether each line starts with its details, such as its task.
    pub details: bool,
}

/// The origin of lines; all empty for a container started by hand.
#[derive(Debug, Clone, Copy)]
pub struct Origin<'a> {
    /// The service.
    pub service: &'a str,
    /// The task.
    pub task: &'a str,
    /// The node.
    pub node: &'a str,
}

/// A formatted line: time, details, text. `None` if the client does not want this stream.
pub fn text(line: &LogLine, origin: &Origin<'_>, shown: LogSelection) -> Option<Vec<u8>> {
    if !(if line.stderr { shown.stderr } else { shown.stdout }) {
        return None;
    }
    let mut text = Vec::with_capacity(line.data.len() + 32);
    if shown.timestamps {
        text.extend_from_slice(time::stamp(line.at_nanos).as_bytes());
        text.push(b' ');
    }
    if shown.details {
        let Origin { service, task, node } = origin;
        if !task.is_empty() {
            // Docker's clients read the task from these.
            let ids = format!(
                "com.docker.swarm.node.id={node},com.docker.swarm.service.id={service},com.docker.swarm.task.id={task}"
            );
            text.extend_from_slice(ids.as_bytes());
            text.extend((!line.details.is_empty()).then_some(b','));
        }
        text.extend_from_slice(line.details.as_bytes());
        text.push(b' ');
    }
    text.extend_from_slice(&line.data);
    if !line.partial && !line.unended {
        text.push(b'\n');
    }
    Some(text)
}

/// Maximum length of an assembled line in bytes; the rest is sent as further lines without a line end.
const LONGEST: usize = 1 << 20;

/// Incomplete lines, by source and stream. Nodes split long lines, and between the parts, lines of other tasks may arrive.
/// Clients read the task from the start of each line, so every line must be sent as a whole.
#[derive(Debug)]
pub struct Lines<S>(BTreeMap<(S, bool), LogLine>);

impl<S> Default for Lines<S> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<S: Ord + Clone> Lines<S> {
    /// Adds a part and returns the line once it is complete or has the maximum length.
    pub fn join(&mut self, source: &S, piece: LogLine) -> Option<LogLine> {
        let key = (source.clone(), piece.stderr);
        let line = match self.0.remove(&key) {
            None => piece,
            Some(mut open) => {
                open.data.extend(piece.data);
                open.partial = piece.partial;
                open
            }
        };
        if line.partial && line.data.len() < LONGEST {
            self.0.insert(key, line);
            return None;
        }
        // The next line may come from another source.
        Some(LogLine { unended: false, ..line })
    }

    /// The lines that are still incomplete at the end of the log.
    pub fn rest(self) -> impl Iterator<Item = (S, LogLine)> {
        self.0.into_iter().map(|((source, _), line)| (source, LogLine { partial: false, ..line }))
    }
}

/// A line with details, parsed by a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Line<'a> {
    /// Its time; empty if not requested.
    pub stamp: &'a str,
    /// The task.
    pub task: &'a str,
    /// The node.
    pub node: &'a str,
    /// All details, `key=value,…` in URL encoding, including task and node.
    pub origin: &'a str,
    /// The text, with its line end if there is one.
    pub text: &'a [u8],
}

impl<'a> Line<'a> {
    /// Parses a line; `None` if it does not name its task.
    pub fn read(line: &'a [u8], timestamps: bool) -> Option<Self> {
        let mut parts = line.splitn(if timestamps { 3 } else { 2 }, |b| *b == b' ');
        let mut word = || std::str::from_utf8(parts.next()?).ok();
        let stamp = if timestamps { word()? } else { "" };
        let origin = word()?;
        // There may be further details: labels and variables that the log options ask for.
        let named = |name: &str| {
            let value = |pair: &'a str| pair.split_once('=').filter(|(key, _)| *key == name).map(|(_, v)| v);
            origin.split(',').find_map(value)
        };
        let (task, node) = (named("com.docker.swarm.task.id")?, named("com.docker.swarm.node.id")?);
        Some(Self { stamp, task, node, origin, text: parts.next()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn piece(data: &str, stderr: bool, partial: bool) -> LogLine {
        LogLine { at_nanos: 1, stderr, data: data.into(), partial, ..LogLine::default() }
    }

    #[test]
    fn pieces_are_joined_by_source_and_output() {
        let mut lines = Lines::default();
        let text = |line: Option<LogLine>| line.map(|l| String::from_utf8_lossy(&l.data).into_owned());
        assert_eq!(text(lines.join(&"a", piece("one ", false, true))), None);
        assert_eq!(text(lines.join(&"b", piece("other", false, false))), Some("other".into()));
        assert_eq!(text(lines.join(&"a", piece("err", true, false))), Some("err".into()));
        assert_eq!(text(lines.join(&"a", piece("two", false, false))), Some("one two".into()));
        assert_eq!(text(lines.join(&"a", piece("cut", false, true))), None);
        let rest: Vec<_> = lines.rest().map(|(source, line)| (source, line.partial, line.data)).collect();
        assert_eq!(rest, [("a", false, b"cut".to_vec())]);
    }

    #[test]
    fn a_line_without_end_goes_out_as_it_grows() {
        let mut lines = Lines::default();
        let large = "x".repeat(LONGEST - 1);
        assert_eq!(lines.join(&"a", piece(&large, false, true)), None);
        let first = lines.join(&"a", piece("y", false, true));
        assert!(first.is_some_and(|line| line.partial && line.data.len() == LONGEST));
        assert!(lines.join(&"a", piece("z", false, false)).is_some_and(|line| line.data == b"z"));
    }

    #[test]
    fn what_goes_out_is_read_again() {
        let origin = Origin { service: "s", task: "t", node: "n" };
        let shown = LogSelection { stdout: true, stderr: true, timestamps: true, details: true };
        let stamped = text(&piece("a b c", false, false), &origin, shown).unwrap_or_default();
        let read = Line::read(&stamped, true);
        let stamp = "1970-01-01T00:00:00.000000001Z";
        let ids = "com.docker.swarm.node.id=n,com.docker.swarm.service.id=s,com.docker.swarm.task.id=t";
        assert_eq!(read, Some(Line { stamp, task: "t", node: "n", origin: ids, text: b"a b c\n" }));
        let told = LogLine { details: "tier=a+b,A=1".into(), ..piece("x", false, false) };
        let told = text(&told, &origin, shown).unwrap_or_default();
        let with_options = format!("{ids},tier=a+b,A=1");
        assert_eq!(Line::read(&told, true).map(|line| line.origin), Some(with_options.as_str()));
        let bare = text(&piece("", false, false), &origin, LogSelection { timestamps: false, ..shown });
        let bare = bare.unwrap_or_default();
        assert_eq!(
            Line::read(&bare, false),
            Some(Line { stamp: "", task: "t", node: "n", origin: ids, text: b"\n" })
        );
        for bad in [&b""[..], b"hello", b"hello world", b"\xff x"] {
            assert_eq!(Line::read(bad, false), None, "{bad:?}");
        }
    }

    #[test]
    fn lines_say_what_was_asked_for() {
        let line = LogLine {
            at_nanos: 1_700_000_000_000_000_000,
            stderr: true,
            data: b"hello".to_vec(),
            ..LogLine::default()
        };
        let origin = Origin { service: "s", task: "t", node: "n" };
        let all = LogSelection { stdout: true, stderr: true, timestamps: true, details: true };
        assert_eq!(
            text(&line, &origin, all).map(|t| String::from_utf8_lossy(&t).into_owned()).as_deref(),
            Some(
                "2023-11-14T22:13:20.000000000Z com.docker.swarm.node.id=n,com.docker.swarm.service.id=s,com.docker.swarm.task.id=t hello\n"
            )
        );
        assert_eq!(text(&line, &origin, LogSelection { stderr: false, ..all }), None);
        let plain = LogSelection { timestamps: false, details: false, ..all };
        assert_eq!(
            text(&LogLine { partial: true, ..line.clone() }, &origin, plain).as_deref(),
            Some(b"hello".as_slice())
        );
        let by_hand = Origin { service: "", task: "", node: "" };
        let told = LogLine { details: "A=1".into(), ..line };
        let detailed = text(&told, &by_hand, LogSelection { details: true, ..plain });
        assert_eq!(detailed.as_deref(), Some(b"A=1 hello\n".as_slice()));
        let last =
            LogLine { unended: true, at_nanos: 1, stderr: true, data: b"end".to_vec(), ..LogLine::default() };
        assert_eq!(text(&last, &origin, plain).as_deref(), Some(b"end".as_slice()));
        assert_eq!(
            Lines::default().join(&"task", last).map(|line| line.unended),
            Some(false),
            "others follow"
        );
    }
}
