//! Addresses of log servers.

use std::path::PathBuf;

/// Address of a log server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogAddress {
    /// The machine's own syslog, at its default socket.
    Machine,
    /// A unix stream socket.
    Stream(PathBuf),
    /// A unix datagram socket.
    Datagram(PathBuf),
    /// By UDP.
    Udp(String, u16),
    /// By TCP.
    Tcp(String, u16),
    /// By TCP with TLS.
    Tls(String, u16, LogTls),
}

/// Settings for TLS. Files are on the node, in PEM.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogTls {
    /// The CA that signs the server's certificate; none = one that the machine trusts.
    pub ca: Option<PathBuf>,
    /// Client certificate and key; none = no client authentication.
    pub own: Option<(PathBuf, PathBuf)>,
    /// Any certificate will do.
    pub skip_verify: bool,
}

/// Parses `HOST[:PORT]`. The host may be empty.
pub(super) fn host_and_port(text: &str) -> Option<(String, Option<u16>)> {
    // An IPv6 address is in brackets, since it contains colons itself.
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port.parse().ok()?)),
        _ => (text, None),
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    (!host.contains('/')).then(|| (host.to_owned(), port))
}
