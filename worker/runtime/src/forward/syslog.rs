//! The log driver `syslog`: message formats, and the connection to a server.

use std::{io, sync::Arc, time::Duration};

use chrono::{DateTime, Local, SecondsFormat};
use proto::model::{Syslog, SyslogAddress, SyslogFormat, SyslogTls};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
};
use tokio::{
    io::{AsyncWrite, AsyncWriteExt},
    net::{TcpStream, UdpSocket, UnixDatagram, UnixStream},
    time::timeout,
};
use tokio_rustls::TlsConnector;

use super::severity;
use crate::LogLine;

/// Sockets of the local syslog server; the first that exists is used (`/dev/log` is that of `syslog(3)`).
const MACHINE: [&str; 3] = ["/dev/log", "/var/run/syslog", "/var/run/log"];
/// Time limit for connecting and for sending a line.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

enum Socket {
    Unix(UnixDatagram),
    Udp(UdpSocket),
    Stream(Box<dyn AsyncWrite + Send + Unpin>),
}

/// A connection to a syslog server for one container.
pub(super) struct Connection {
    server: Syslog,
    tag: String,
    hostname: String,
    socket: Option<Socket>,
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

impl Connection {
    pub fn new(server: Syslog, tag: &str) -> Self {
        let hostname = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
        // These fields end at the first space, so they must not contain one.
        let word = |text: &str| text.replace(char::is_whitespace, "_");
        Self { server, tag: word(tag), hostname: word(&hostname.unwrap_or_else(|| "-".into())), socket: None }
    }

    /// Sends a line. After an error, the next call opens a new connection.
    pub async fn send(&mut self, line: &LogLine) -> io::Result<()> {
        let message = text(&self.server, &self.hostname, &self.tag, line);
        let sent = timeout(SEND_TIMEOUT, self.write(message))
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        if sent.is_err() {
            self.socket = None;
        }
        sent
    }

    async fn write(&mut self, mut message: Vec<u8>) -> io::Result<()> {
        let socket = match &mut self.socket {
            Some(socket) => socket,
            None => self.socket.insert(connect(&self.server.address).await?),
        };
        match socket {
            Socket::Unix(socket) => socket.send(&message).await.map(drop),
            Socket::Udp(socket) => socket.send(&message).await.map(drop),
            Socket::Stream(stream) => {
                let is_new = matches!(self.server.format, SyslogFormat::Rfc5424 | SyslogFormat::Rfc5424Micro);
                if is_new && matches!(self.server.address, SyslogAddress::Tls(..)) {
                    // The message is preceded by its length (RFC 5425, 4.3).
                    message.splice(0..0, format!("{} ", message.len()).into_bytes());
                } else {
                    message.push(b'\n');
                }
                stream.write_all(&message).await?;
                stream.flush().await
            }
        }
    }
}

async fn connect(address: &SyslogAddress) -> io::Result<Socket> {
    let datagrams = |path: &std::path::Path| -> io::Result<Socket> {
        let socket = UnixDatagram::unbound()?;
        socket.connect(path)?;
        Ok(Socket::Unix(socket))
    };
    Ok(match address {
        SyslogAddress::Machine => {
            let all = MACHINE.iter().map(|path| datagrams(path.as_ref()));
            return all
                .reduce(|found, next| found.or(next))
                .unwrap_or_else(|| Err(io::ErrorKind::NotFound.into()));
        }
        SyslogAddress::Datagram(path) => datagrams(path)?,
        SyslogAddress::Stream(path) => Socket::Stream(Box::new(UnixStream::connect(path).await?)),
        SyslogAddress::Udp(host, port) => {
            let servers: Vec<_> = tokio::net::lookup_host((host.as_str(), *port)).await?.collect();
            let first = servers.first().ok_or(io::ErrorKind::NotFound)?;
            let any = if first.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
            let socket = UdpSocket::bind(any).await?;
            socket.connect(first).await?;
            Socket::Udp(socket)
        }
        SyslogAddress::Tcp(host, port) => {
            Socket::Stream(Box::new(TcpStream::connect((host.as_str(), *port)).await?))
        }
        SyslogAddress::Tls(host, port, files) => {
            let name = ServerName::try_from(host.clone()).map_err(io::Error::other)?;
            let stream = TcpStream::connect((host.as_str(), *port)).await?;
            let connector = TlsConnector::from(Arc::new(tls(files)?));
            Socket::Stream(Box::new(connector.connect(name, stream).await?))
        }
    })
}

/// TLS settings, read anew for each connection because certificates are replaced.
fn tls(files: &SyslogTls) -> io::Result<ClientConfig> {
    let certificates = |path| -> io::Result<Vec<CertificateDer<'static>>> {
        CertificateDer::pem_file_iter(path)
            .map_err(io::Error::other)?
            .collect::<Result<_, _>>()
            .map_err(io::Error::other)
    };
    let mut roots = RootCertStore::empty();
    for authority in certificates(&files.ca)? {
        roots.add(authority).map_err(io::Error::other)?;
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(io::Error::other)?.with_root_certificates(roots);
    match &files.own {
        None => Ok(builder.with_no_client_auth()),
        Some((certificate, key)) => {
            let key = PrivateKeyDer::from_pem_file(key).map_err(io::Error::other)?;
            builder.with_client_auth_cert(certificates(certificate)?, key).map_err(io::Error::other)
        }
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
            let server = Syslog { address: SyslogAddress::Machine, facility: 3, format };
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
