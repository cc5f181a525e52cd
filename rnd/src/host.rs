//! Addresses of the API (`-H`, `hosts`) and their certificates.

use std::{
    net::{IpAddr, SocketAddr, ToSocketAddrs},
    os::fd::RawFd,
    path::PathBuf,
    str::FromStr,
};

use anyhow::{Result, anyhow};

/// Docker's default ports, with and without TLS.
const PORTS: (u16, u16) = (2376, 2375);

/// An address as given by the user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Host {
    /// `unix:///run/rn/rn.sock`.
    Unix(PathBuf),
    /// `tcp://10.0.0.1:2376`; the port is optional.
    Tcp {
        /// A host name or address.
        name: String,
        /// The port; none = Docker's default.
        port: Option<u16>,
    },
    /// `fd://3`: a socket of a socket unit; without a number, all of them.
    Activated(Option<RawFd>),
}

impl Host {
    /// Whether other machines may be able to reach it.
    pub fn is_remote(&self) -> bool {
        match self {
            Self::Unix(_) => false,
            Self::Tcp { name, .. } => {
                name != "localhost" && !name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
            }
            Self::Activated(_) => true,
        }
    }
}

impl FromStr for Host {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let bad = |why: &str| anyhow!("host {text:?}: {why}");
        let unknown = || bad("it must be unix://PATH, tcp://ADDRESS[:PORT] or fd://");
        match text.split_once("://") {
            Some(("unix", "")) => Ok(Self::Unix("/var/run/docker.sock".into())),
            Some(("unix", path)) => Ok(Self::Unix(path.into())),
            Some(("tcp", at)) => tcp(at).ok_or_else(|| bad("it must be tcp://ADDRESS[:PORT]")),
            Some(("fd", "" | "*")) => Ok(Self::Activated(None)),
            Some(("fd", fd)) => {
                Ok(Self::Activated(Some(fd.parse().map_err(|_| bad("it must be fd:// or fd://NUMBER"))?)))
            }
            Some(_) => Err(unknown()),
            None => tcp(text).ok_or_else(unknown),
        }
    }
}

fn tcp(at: &str) -> Option<Host> {
    let at = at.strip_suffix('/').unwrap_or(at);
    if let Ok(addr) = at.parse::<SocketAddr>() {
        return Some(Host::Tcp { name: addr.ip().to_string(), port: Some(addr.port()) });
    }
    let bare = at.strip_prefix('[').and_then(|a| a.strip_suffix(']')).unwrap_or(at);
    if let Ok(addr) = bare.parse::<IpAddr>() {
        return Some(Host::Tcp { name: addr.to_string(), port: None });
    }
    let (name, port) = match at.rsplit_once(':') {
        Some((name, port)) => (name, Some(port.parse().ok()?)),
        None => (at, None),
    };
    let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    // As in Docker, an empty name means this machine.
    let name = if name.is_empty() { "localhost" } else { name };
    name.chars().all(good).then(|| Host::Tcp { name: name.to_owned(), port })
}

/// Certificate files (PEM) for the API on TCP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The CA for clients' certificates; none = clients need none.
    pub ca: Option<PathBuf>,
    /// A second CA, whose clients may only read.
    pub read_only_ca: Option<PathBuf>,
    /// The daemon's certificate, with intermediates.
    pub cert: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

/// An address to listen on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Listen {
    /// A unix socket.
    Unix(PathBuf),
    /// A TCP address, with TLS if there are certificates.
    Tcp(SocketAddr, Option<TlsFiles>),
}

impl Listen {
    /// The path of a unix socket.
    pub fn path(&self) -> Option<&PathBuf> {
        match self {
            Listen::Unix(path) => Some(path),
            Listen::Tcp(..) => None,
        }
    }

    /// Whether anybody who can reach it has access.
    pub fn is_open(&self) -> bool {
        match self {
            Listen::Unix(_) => false,
            Listen::Tcp(_, tls) => tls.as_ref().is_none_or(|tls| tls.ca.is_none()),
        }
    }
}

/// Resolves the addresses that the daemon opens itself, and assigns certificates to them.
///
/// # Errors
/// A name cannot be resolved.
pub fn listen(hosts: &[Host], tls: Option<&TlsFiles>) -> Result<Vec<Listen>> {
    let mut all = Vec::new();
    for host in hosts {
        let listen = match host {
            Host::Activated(_) => continue,
            Host::Unix(path) => Listen::Unix(std::path::absolute(path)?),
            Host::Tcp { name, port } => {
                let port = port.unwrap_or(if tls.is_some() { PORTS.0 } else { PORTS.1 });
                let addr = (name.as_str(), port).to_socket_addrs().ok().and_then(|mut all| all.next());
                let addr = addr.ok_or_else(|| anyhow!("host tcp://{name}: cannot resolve the name"))?;
                Listen::Tcp(addr, tls.cloned())
            }
        };
        if !all.contains(&listen) {
            all.push(listen);
        }
    }
    Ok(all)
}

/// The address in the user's notation.
pub fn listen_text(listen: &Listen) -> String {
    match listen {
        Listen::Unix(path) => format!("unix://{}", path.display()),
        Listen::Tcp(addr, _) => format!("tcp://{addr}"),
    }
}

/// A warning for an address that is open to everybody (Docker's message).
pub fn warning(listen: &Listen) -> String {
    let (scheme, lacks) = match listen {
        Listen::Tcp(_, Some(_)) => ("https", "TLS client verification"),
        Listen::Tcp(_, None) | Listen::Unix(_) => ("http", "encryption"),
    };
    let at = listen_text(listen).replacen("tcp", scheme, 1);
    format!(
        "API is accessible on {at} without {lacks}. Access to the remote API is equivalent to root access on the host: use --tlsverify"
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn files(ca: bool) -> TlsFiles {
        TlsFiles { ca: ca.then(|| "ca".into()), read_only_ca: None, cert: "cert".into(), key: "key".into() }
    }

    fn one(text: &str, tls: Option<&TlsFiles>) -> Result<Listen> {
        Ok(listen(&[text.parse()?], tls)?.remove(0))
    }

    #[test]
    fn hosts_are_written_as_dockers() {
        let tls = files(true);
        for (text, expected) in [
            ("tcp://10.0.0.1:1234", "10.0.0.1:1234"),
            ("tcp://10.0.0.1", "10.0.0.1:2376"),
            ("tcp://[::1]:7", "[::1]:7"),
            ("10.0.0.1:7", "10.0.0.1:7"),
            ("tcp://[fd00::1]", "[fd00::1]:2376"),
            ("tcp://0.0.0.0:2376/", "0.0.0.0:2376"),
        ] {
            assert_eq!(
                one(text, Some(&tls)).unwrap(),
                Listen::Tcp(expected.parse().unwrap(), Some(tls.clone()))
            );
        }
        let Listen::Tcp(addr, None) = one("tcp://", None).unwrap() else { panic!("no TLS was asked for") };
        assert!(addr.ip().is_loopback() && addr.port() == 2375);
        assert_eq!(one("unix:///run/docker.sock", None).unwrap(), Listen::Unix("/run/docker.sock".into()));
        for (bad, words) in [
            ("fd://x", "fd://NUMBER"),
            ("ssh://x", "unix://PATH, tcp://"),
            ("/run/x", "unix://PATH, tcp://"),
            ("tcp://x:99999", "ADDRESS[:PORT]"),
            ("tcp://a b", "ADDRESS[:PORT]"),
        ] {
            let error = bad.parse::<Host>().unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn tcp_without_client_certificates_is_open() {
        assert!(one("tcp://127.0.0.1:1", None).unwrap().is_open());
        assert!(!one("tcp://127.0.0.1:1", Some(&files(true))).unwrap().is_open());
        assert!(one("tcp://10.0.0.1:1", Some(&files(false))).unwrap().is_open());
        assert!(!one("unix:///x", Some(&files(true))).unwrap().is_open());
        let twice: Vec<Host> = ["unix:///x", "unix:///x"].iter().map(|h| h.parse().unwrap()).collect();
        assert_eq!(listen(&twice, None).unwrap().len(), 1);
    }
}
