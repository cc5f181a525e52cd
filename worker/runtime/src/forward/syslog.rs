//! The log driver `syslog`.

use std::io;

use chrono::{DateTime, Local, SecondsFormat};
use proto::model::{LogAddress, Syslog, SyslogFormat};

use super::{connection::Connection, severity};
use crate::{LogLine, logging::hostname};

/// Sends the lines of one container to a syslog server.
pub(super) struct Client {
    server: Syslog,
    tag: String,
    hostname: String,
    connection: Connection,
}

/// The message for a line, in the formats of dockerd's driver.
fn text(server: &Syslog, hostname: &str, tag: &str, line: &LogLine) -> Vec<u8> {
    let priority = u16::from(server.facility) * 8 + u16::from(severity(line));
    let at: DateTime<Local> =
        i64::try_from(line.at).map(DateTime::from_timestamp_nanos).unwrap_or_default().into();
    let pid = std::process::id();
    let new = |seconds| {
        format!("<{priority}>1 {} {hostname} {tag} {pid} {tag} - ", at.to_rfc3339_opts(seconds, true))
    };
    let old = at.format("%b %e %H:%M:%S");
    let head = match server.format {
        SyslogFormat::Unix => format!("<{priority}>{old} {tag}[{pid}]: "),
        SyslogFormat::Rfc3164 => format!("<{priority}>{old} {hostname} {tag}[{pid}]: "),
        SyslogFormat::Rfc5424 => new(SecondsFormat::Secs),
        SyslogFormat::Rfc5424Micro => new(SecondsFormat::Micros),
    };
    [head.as_bytes(), &line.data].concat()
}

impl Client {
    pub fn new(server: Syslog, tag: &str) -> Self {
        // These fields end at the first space, so they must not contain one.
        let word = |text: &str| text.replace(char::is_whitespace, "_");
        let connection = Connection::new(server.address.clone());
        Self { server, tag: word(tag), hostname: word(&hostname()), connection }
    }

    pub async fn send(&mut self, line: &LogLine) -> io::Result<()> {
        // As in Docker.
        if line.data.is_empty() {
            return Ok(());
        }
        let mut message = text(&self.server, &self.hostname, &self.tag, line);
        match (&self.server.address, self.server.format) {
            (LogAddress::Machine | LogAddress::Datagram(_) | LogAddress::Udp(..), _) => {}
            // The message is preceded by its length (RFC 5425, 4.3).
            (LogAddress::Tls(..), SyslogFormat::Rfc5424 | SyslogFormat::Rfc5424Micro) => {
                message.splice(0..0, format!("{} ", message.len()).into_bytes());
            }
            _ => message.push(b'\n'),
        }
        self.connection.send(&message, &[]).await
    }
}

#[cfg(test)]
mod tests {
    use shim_wire::Stream;

    use super::*;

    #[test]
    fn lines_look_as_dockers() {
        let line = LogLine {
            at: 1_700_000_000_123_456_789,
            stream: Stream::Stderr,
            data: b"hello".to_vec(),
            partial: false,
            unended: false,
            details: "".into(),
        };
        let shown = |format| {
            let server = Syslog { address: LogAddress::Machine, facility: 3, format };
            String::from_utf8_lossy(&text(&server, "host", "web", &line)).into_owned()
        };
        let pid = std::process::id();
        let unix = shown(SyslogFormat::Unix);
        assert!(unix.starts_with("<27>Nov 1") && unix.ends_with(&format!(" web[{pid}]: hello")), "{unix}");
        let old = shown(SyslogFormat::Rfc3164);
        assert!(old.ends_with(&format!(" host web[{pid}]: hello")), "{old}");
        let new = shown(SyslogFormat::Rfc5424Micro);
        assert!(new.starts_with("<27>1 2023-11-1") && new.contains(".123456"), "{new}");
        assert!(new.ends_with(&format!(" host web {pid} web - hello")), "{new}");
    }
}
