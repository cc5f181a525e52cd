//! The daemon's listening sockets: unix, and TCP with or without TLS.

use std::{
    io,
    net::SocketAddr,
    os::{
        fd::OwnedFd,
        unix::{
            fs::{FileTypeExt, PermissionsExt, chown},
            net::{UnixListener as StdUnixListener, UnixStream as StdUnixStream},
        },
    },
    path::Path,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, bail};
use nix::unistd::Group;
use proto::model::Protocol;
use rustls::{RootCertStore, ServerConfig, crypto::ring, server::WebPkiClientVerifier};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use tokio::{
    io::AsyncWriteExt,
    net::{TcpListener, TcpStream, UnixListener},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};

use crate::{
    docker_paths,
    host::{Listen, TlsFiles, listen_text},
    port,
    systemd::KeptSockets,
};

/// Timeout for a TLS handshake.
pub const HANDSHAKE: Duration = Duration::from_secs(10);

/// First byte of a TLS handshake record (RFC 8446, 5.1).
const HANDSHAKE_RECORD: u8 = 22;

/// The answer of Go's server to clients without TLS, which they display.
const PLAIN: &[u8] = b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

/// The group of the unix sockets if none is configured, provided that it exists.
const DEFAULT_GROUP: &str = "docker";

/// A listening socket.
pub enum Listener {
    /// A unix socket.
    Unix(UnixListener),
    /// A TCP socket, with TLS if there are certificates.
    Tcp(TcpListener, Option<TlsAcceptor>),
}

/// The id of the unix sockets' group, which is configured by name or number.
///
/// # Errors
/// The configured one does not exist.
pub fn group(configured: Option<&str>) -> Result<Option<u32>> {
    let by_name = |name| Group::from_name(name).ok().flatten().map(|group| group.gid.as_raw());
    let Some(name) = configured else { return Ok(by_name(DEFAULT_GROUP)) };
    let id = by_name(name).or_else(|| name.parse().ok());
    id.map(Some)
        .with_context(|| format!("group {name} not found: create it, or set another group for the socket"))
}

/// Takes over a socket that a socket unit has opened. Its owner and mode are the unit's business.
///
/// # Errors
/// It is of no kind that the API is served on, or a certificate cannot be used.
pub fn adopt(socket: OwnedFd, tls: Option<&TlsFiles>) -> Result<(Listen, Listener)> {
    let socket = std::net::TcpListener::from(socket);
    socket.set_nonblocking(true)?;
    if let Ok(addr) = socket.local_addr() {
        let listener = Listener::Tcp(TcpListener::from_std(socket)?, tls.map(acceptor).transpose()?);
        return Ok((Listen::Tcp(addr, tls.cloned()), listener));
    }
    let socket = StdUnixListener::from(OwnedFd::from(socket));
    let path = socket.local_addr().ok().and_then(|addr| addr.as_pathname().map(Path::to_owned));
    let path =
        path.context("host fd://: the socket unit needs ListenStream= with a path or a TCP address")?;
    Ok((Listen::Unix(path), Listener::Unix(UnixListener::from_std(socket)?)))
}

/// Opens a listening socket.
///
/// # Errors
/// Another daemon answers there, the address cannot be had, or a certificate cannot be used.
pub fn open(listen: &Listen, group: Option<u32>, kept: &mut KeptSockets) -> Result<Listener> {
    match listen {
        Listen::Unix(path) => unix(path, kept).and_then(|socket| {
            if group.is_some() {
                chown(path, None, group).context("cannot set its group")?;
            }
            Ok(Listener::Unix(socket))
        }),
        Listen::Tcp(addr, tls) => {
            let tls = tls.as_ref().map(acceptor).transpose()?;
            Ok(Listener::Tcp(tcp(*addr)?, tls))
        }
    }
    .with_context(|| format!("cannot listen on {}", listen_text(listen)))
}

fn unix(path: &Path, kept: &mut KeptSockets) -> Result<UnixListener> {
    if let Some(listener) = kept.take(path) {
        listener.set_nonblocking(true)?;
        return Ok(UnixListener::from_std(listener)?);
    }
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    }
    match std::fs::symlink_metadata(path) {
        Ok(_) if docker_paths::is_link(path) => {
            std::fs::remove_file(path).context("cannot remove the link")?
        }
        Ok(meta) if !meta.file_type().is_socket() => {
            bail!("a file with that name exists and is not a socket")
        }
        Ok(_) if StdUnixStream::connect(path).is_ok() => {
            bail!("another daemon uses this socket: stop it, or start this one with another -H")
        }
        // Left by an earlier daemon.
        Ok(_) => std::fs::remove_file(path).context("cannot remove the old socket")?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error.into()),
    }
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o660))?;
    Ok(listener)
}

fn tcp(addr: SocketAddr) -> Result<TcpListener> {
    let listener = std::net::TcpListener::bind(addr)
        .map_err(|e| io::Error::new(e.kind(), port::reason(&e, Protocol::Tcp, addr)))?;
    listener.set_nonblocking(true)?;
    Ok(TcpListener::from_std(listener)?)
}

/// TLS with the daemon's certificate. If a CA is given, clients need a certificate from it.
fn acceptor(files: &TlsFiles) -> Result<TlsAcceptor> {
    let provider = Arc::new(ring::default_provider());
    let builder =
        ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions()?;
    let builder = match &files.ca {
        None => builder.with_no_client_auth(),
        Some(ca) => {
            let mut roots = RootCertStore::empty();
            for certificate in certificates(ca)? {
                roots.add(certificate).with_context(|| format!("authority {}", ca.display()))?;
            }
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
            builder.with_client_cert_verifier(verifier.build()?)
        }
    };
    let key = PrivateKeyDer::from_pem_file(&files.key)
        .with_context(|| format!("cannot read key {}", files.key.display()))?;
    let mut config = builder
        .with_single_cert(certificates(&files.cert)?, key)
        .with_context(|| format!("certificate {} and key {}", files.cert.display(), files.key.display()))?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let read = || CertificateDer::pem_file_iter(path)?.collect::<Result<Vec<_>, _>>();
    let all = read().with_context(|| format!("cannot read certificate {}", path.display()))?;
    if all.is_empty() {
        bail!("{} contains no certificate in PEM format", path.display());
    }
    Ok(all)
}

/// Performs the TLS handshake. Tells clients without TLS that they need it.
///
/// # Errors
/// The client has no valid certificate, or does not speak TLS.
pub async fn handshake(tls: &TlsAcceptor, mut stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
    let mut first = [0];
    if stream.peek(&mut first).await? == 1 && first != [HANDSHAKE_RECORD] {
        stream.write_all(PLAIN).await?;
        stream.shutdown().await?;
        return Err(io::Error::other("the client does not use TLS"));
    }
    tls.accept(stream).await
}
