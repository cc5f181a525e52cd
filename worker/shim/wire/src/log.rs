//! The records of a container's log files, in both forms.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    time::{SystemTime, UNIX_EPOCH},
};

use chrono::{DateTime, SecondsFormat};
use serde::{Deserialize, Serialize};

use crate::LOG_FILE;

/// The current time in ns since the epoch.
pub fn now_nanos() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| u64::try_from(since.as_nanos()).unwrap_or(u64::MAX))
}

/// The stream from which a line came.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "u8", into = "u8")]
pub enum Stream {
    /// Standard output, or a terminal.
    Stdout,
    /// Standard error.
    Stderr,
}

impl From<u8> for Stream {
    fn from(number: u8) -> Self {
        if number == 2 { Stream::Stderr } else { Stream::Stdout }
    }
}

impl From<Stream> for u8 {
    fn from(stream: Stream) -> Self {
        match stream {
            Stream::Stdout => 1,
            Stream::Stderr => 2,
        }
    }
}

impl Stream {
    /// Docker's name for it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Stream::Stdout => "stdout",
            Stream::Stderr => "stderr",
        }
    }
}

/// The name of a container's log file and the form of its records. `.1`, `.2`, … are older files, and may be compressed
/// (`.1.gz`). The comment of a compressed file is the inode of the original, so that a reader of the original finds its
/// place.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogForm {
    /// `log.json`, for files that only rn reads. Earlier shims know no other form.
    #[default]
    Compact,
    /// `<id>-json.log` as Docker's `json-file` writes it, for which log collectors look.
    JsonFile,
}

impl LogForm {
    /// The name of the current file in the container's directory.
    pub fn file_name(self, id: &str) -> String {
        match self {
            Self::Compact => LOG_FILE.to_owned(),
            Self::JsonFile => format!("{id}-json.log"),
        }
    }

    /// The other form, in which an earlier run of the container may have left files.
    #[must_use]
    pub const fn other(self) -> Self {
        match self {
            Self::Compact => Self::JsonFile,
            Self::JsonFile => Self::Compact,
        }
    }
}

/// A record of [`LogForm::JsonFile`]. The last two fields are not Docker's, and rare.
#[derive(Serialize, Deserialize)]
struct JsonFileRecord<'a> {
    /// With the newline, if the line ends here. Bytes that are not UTF-8 are replaced.
    log: String,
    #[serde(borrow)]
    stream: Cow<'a, str>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    attrs: Option<&'a BTreeMap<String, String>>,
    #[serde(borrow)]
    time: Cow<'a, str>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    hex: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    unended: bool,
}

/// A line of output without its newline. In [`LogForm::Compact`]: `{"t":<ns since the epoch>,"s":1|2,"l":"text"}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogRecord {
    /// When it was read, in ns since the epoch.
    #[serde(rename = "t")]
    pub at: u64,
    /// Its stream.
    #[serde(rename = "s")]
    pub stream: Stream,
    /// The text, if it is UTF-8.
    #[serde(rename = "l", default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The bytes in hexadecimal, if it is not UTF-8.
    #[serde(rename = "x", default, skip_serializing_if = "Option::is_none")]
    pub hex: Option<String>,
    /// The line continues in the next record of the same stream.
    #[serde(rename = "p", default, skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
    /// The stream ended here, without a newline.
    #[serde(rename = "u", default, skip_serializing_if = "std::ops::Not::not")]
    pub unended: bool,
}

impl LogRecord {
    /// Creates a record from these bytes.
    pub fn new(at: u64, stream: Stream, bytes: &[u8], partial: bool) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => Self { at, stream, text: Some(text.to_owned()), hex: None, partial, unended: false },
            Err(_) => {
                let digit = |n: u8| char::from_digit(u32::from(n), 16).unwrap_or_default();
                let hex = bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect();
                Self { at, stream, text: None, hex: Some(hex), partial, unended: false }
            }
        }
    }

    /// Appends it as a line of a log file. Only [`LogForm::JsonFile`] has attributes.
    pub fn write(self, form: LogForm, attrs: &BTreeMap<String, String>, to: &mut Vec<u8>) {
        let written = match form {
            LogForm::Compact => serde_json::to_writer(&mut *to, &self),
            LogForm::JsonFile => serde_json::to_writer(&mut *to, &self.into_json_file(attrs)),
        };
        if written.is_ok() {
            to.push(b'\n');
        }
    }

    fn into_json_file(self, attrs: &BTreeMap<String, String>) -> JsonFileRecord<'_> {
        let Self { at, stream, text, hex, partial, unended } = self;
        let replaced = || String::from_utf8_lossy(&unhex(hex.as_deref().unwrap_or_default())).into_owned();
        let mut log = text.unwrap_or_else(replaced);
        if !partial && !unended {
            log.push('\n');
        }
        let time = DateTime::from_timestamp_nanos(i64::try_from(at).unwrap_or(i64::MAX));
        JsonFileRecord {
            log,
            stream: stream.as_str().into(),
            attrs: Some(attrs).filter(|attrs| !attrs.is_empty()),
            time: time.to_rfc3339_opts(SecondsFormat::Nanos, true).into(),
            hex,
            unended,
        }
    }

    /// Parses a line of a log file in either form; none if it is damaged.
    pub fn read(line: &[u8]) -> Option<Self> {
        if !line.starts_with(br#"{"log":"#) {
            return serde_json::from_slice(line).ok();
        }
        let JsonFileRecord { mut log, stream, time, hex, unended, .. } = serde_json::from_slice(line).ok()?;
        let ends = log.ends_with('\n');
        log.truncate(log.len() - usize::from(ends));
        Some(Self {
            at: DateTime::parse_from_rfc3339(&time).ok()?.timestamp_nanos_opt()?.try_into().ok()?,
            stream: if stream == Stream::Stderr.as_str() { Stream::Stderr } else { Stream::Stdout },
            text: hex.is_none().then_some(log),
            hex,
            partial: !ends && !unended,
            unended,
        })
    }

    /// The original bytes.
    pub fn into_bytes(self) -> Vec<u8> {
        match (self.text, self.hex) {
            (Some(text), _) => text.into_bytes(),
            (None, hex) => unhex(hex.as_deref().unwrap_or_default()),
        }
    }
}

fn unhex(hex: &str) -> Vec<u8> {
    let pairs = hex.as_bytes().as_chunks::<2>().0.iter();
    pairs.filter_map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_survive_whether_or_not_they_are_text() {
        for bytes in [&b"plain"[..], b"", "gr\u{fc}n\t\"quoted\"".as_bytes(), &[0xff, 0x00, 0x41]] {
            assert_eq!(LogRecord::new(1, Stream::Stderr, bytes, false).into_bytes(), bytes);
        }
    }

    #[test]
    fn records_survive_both_forms() {
        let line =
            |bytes: &[u8], partial| LogRecord::new(1_700_000_000_000_000_001, Stream::Stderr, bytes, partial);
        let unended = LogRecord { unended: true, ..line(b"last", false) };
        for record in
            [line(b"", false), line(b"a\r", false), line(b"part", true), line(&[0xff], false), unended]
        {
            for form in [LogForm::Compact, LogForm::JsonFile] {
                let mut text = Vec::new();
                record.clone().write(form, &[("tag".into(), "web".into())].into(), &mut text);
                assert_eq!(LogRecord::read(&text).as_ref(), Some(&record), "{form:?}");
            }
        }
    }

    #[test]
    fn json_file_has_dockers_form() {
        let record = LogRecord::new(1_700_000_000_123_456_789, Stream::Stdout, b"hello", false);
        let mut text = Vec::new();
        record.write(LogForm::JsonFile, &[("tag".into(), "web".into())].into(), &mut text);
        let dockers = r#"{"log":"hello\n","stream":"stdout","attrs":{"tag":"web"},"time":"2023-11-14T22:13:20.123456789Z"}"#;
        assert_eq!(String::from_utf8_lossy(&text), format!("{dockers}\n"));
    }
}
