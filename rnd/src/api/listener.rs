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
};

use anyhow::{Context, Result, bail};
use nix::unistd::Group;
use proto::model::Protocol;
use tokio::net::{TcpListener, UnixListener};

use super::{access::Role, tls::Tls};
use crate::{
    docker_paths,
    host::{Listen, TlsFiles, listen_text},
    port,
    systemd::KeptSockets,
};

/// The group of the unix sockets if none is configured, provided that it exists.
const DEFAULT_GROUP: &str = "docker";

/// A listening socket.
pub enum Listener {
    /// A unix socket, and what its clients are.
    Unix(UnixListener, Role),
    /// A TCP socket, with TLS if there are certificates.
    Tcp(TcpListener, Option<Tls>),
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
        let listener = Listener::Tcp(TcpListener::from_std(socket)?, tls.map(Tls::load).transpose()?);
        return Ok((Listen::Tcp(addr, tls.cloned()), listener));
    }
    let socket = StdUnixListener::from(OwnedFd::from(socket));
    let path = socket.local_addr().ok().and_then(|addr| addr.as_pathname().map(Path::to_owned));
    let path =
        path.context("host fd://: the socket unit needs ListenStream= with a path or a TCP address")?;
    Ok((Listen::Unix(path), Listener::Unix(UnixListener::from_std(socket)?, Role::Admin)))
}

/// Opens a listening socket.
///
/// # Errors
/// Another daemon answers there, the address cannot be had, or a certificate cannot be used.
pub fn open(listen: &Listen, group: Option<u32>, kept: &mut KeptSockets) -> Result<Listener> {
    match listen {
        Listen::Unix(path) => open_unix(path, group, Role::Admin, kept),
        Listen::Tcp(addr, tls) => {
            let tls = tls.as_ref().map(Tls::load).transpose()?;
            Ok(Listener::Tcp(
                tcp(*addr).with_context(|| format!("cannot listen on {}", listen_text(listen)))?,
                tls,
            ))
        }
    }
}

/// Opens a unix socket whose clients have this role.
///
/// # Errors
/// Another daemon answers there, or the path cannot be had.
pub fn open_unix(path: &Path, group: Option<u32>, role: Role, kept: &mut KeptSockets) -> Result<Listener> {
    let opened = unix(path, kept).and_then(|socket| {
        if group.is_some() {
            chown(path, None, group).context("cannot set its group")?;
        }
        Ok(Listener::Unix(socket, role))
    });
    opened.with_context(|| format!("cannot listen on unix://{}", path.display()))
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
