//! The log driver `journald`: sends each line to the systemd journal as a datagram (systemd.io, "Native Journal Protocol").

use std::{io, path::PathBuf};

use tokio::net::UnixDatagram;

use super::{
    severity,
    split_lines::{Part, SplitLines},
};
use crate::{ContainerRecord, LogLine};

/// The socket of journald.
const SOCKET: &str = "/run/systemd/journal/socket";

/// A connection to the journal for one container.
pub(super) struct Journal {
    socket: Option<UnixDatagram>,
    path: PathBuf,
    /// Fields that are the same for all lines.
    fields: Vec<u8>,
    split: SplitLines,
}

/// Adds a field. If the value contains a newline, it is preceded by its length.
fn field(to: &mut Vec<u8>, name: &str, value: &[u8]) {
    to.extend_from_slice(name.as_bytes());
    if value.contains(&b'\n') {
        to.push(b'\n');
        to.extend_from_slice(&u64::try_from(value.len()).unwrap_or_default().to_le_bytes());
    } else {
        to.push(b'=');
    }
    to.extend_from_slice(value);
    to.push(b'\n');
}

/// Turns a key into a valid field name: capital letters, digits and underscores, starting with a letter.
fn name(key: &str) -> String {
    let letter = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    key.chars().map(letter).collect::<String>().trim_start_matches('_').to_owned()
}

impl Journal {
    pub fn new(record: &ContainerRecord) -> Self {
        let mut fields = Vec::new();
        // The same field names as Docker's.
        for (name, value) in [
            ("CONTAINER_ID", record.id.short()),
            ("CONTAINER_ID_FULL", record.id.as_str()),
            ("CONTAINER_NAME", &record.name),
            ("CONTAINER_TAG", &record.logging.tag),
            ("IMAGE_NAME", &record.image),
            ("SYSLOG_IDENTIFIER", &record.logging.tag),
        ] {
            field(&mut fields, name, value.as_bytes());
        }
        for (key, value) in &record.logging.attributes {
            field(&mut fields, &name(key), value.as_bytes());
        }
        Self { socket: None, path: SOCKET.into(), fields, split: SplitLines::default() }
    }

    fn message(&self, line: &LogLine, part: Option<&Part>) -> Vec<u8> {
        let mut message = self.fields.clone();
        field(&mut message, "PRIORITY", severity(line).to_string().as_bytes());
        let at = i64::try_from(line.at).map(chrono::DateTime::from_timestamp_nanos).unwrap_or_default();
        let at = at.to_rfc3339_opts(chrono::SecondsFormat::Nanos, true);
        field(&mut message, "SYSLOG_TIMESTAMP", at.as_bytes());
        if let Some(part) = part {
            field(&mut message, "CONTAINER_PARTIAL_ID", part.id.as_str().as_bytes());
            field(&mut message, "CONTAINER_PARTIAL_ORDINAL", part.ordinal.to_string().as_bytes());
            field(&mut message, "CONTAINER_PARTIAL_LAST", (!line.partial).to_string().as_bytes());
        }
        if line.partial {
            field(&mut message, "CONTAINER_PARTIAL_MESSAGE", b"true");
        }
        field(&mut message, "MESSAGE", &line.data);
        message
    }

    pub async fn send(&mut self, line: &LogLine) -> io::Result<()> {
        let part = self.split.part(line);
        let message = self.message(line, part.as_ref());
        let socket = match &self.socket {
            Some(socket) => socket,
            None => self.socket.insert(UnixDatagram::unbound()?),
        };
        socket.send_to(&message, &self.path).await?;
        self.split.note_sent(line, part);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use shim_wire::Stream;

    use super::*;

    #[test]
    fn a_message_is_a_list_of_fields() {
        let mut fields = Vec::new();
        field(&mut fields, &name("com.example.tier"), b"front");
        field(&mut fields, &name("_1"), b"a\nb");
        assert_eq!(fields, b"COM_EXAMPLE_TIER=front\n1\n\x03\0\0\0\0\0\0\0a\nb\n");
        let journal = Journal {
            socket: None,
            path: SOCKET.into(),
            fields: b"A=b\n".to_vec(),
            split: SplitLines::default(),
        };
        let line = LogLine {
            at: 1,
            stream: Stream::Stderr,
            data: b"oops".to_vec(),
            partial: true,
            unended: false,
            details: "".into(),
        };
        assert_eq!(
            String::from_utf8_lossy(&journal.message(&line, None)),
            "A=b\nPRIORITY=3\nSYSLOG_TIMESTAMP=1970-01-01T00:00:00.000000001Z\nCONTAINER_PARTIAL_MESSAGE=true\nMESSAGE=oops\n"
        );
        let first = journal.message(&line, journal.split.part(&line).as_ref());
        assert!(
            String::from_utf8_lossy(&first)
                .contains("CONTAINER_PARTIAL_ORDINAL=1\nCONTAINER_PARTIAL_LAST=false\n")
        );
    }
}
