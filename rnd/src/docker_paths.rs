//! Decides whether Docker's paths are this daemon's, and puts a link to its socket where Docker has its own.
//!
//! dockerd and its socket unit replace whatever is at their path, so the link keeps no Docker from starting.

use std::{
    env,
    ffi::OsString,
    fs, io,
    os::unix::{
        ffi::OsStringExt,
        fs::{FileTypeExt, symlink},
        net::UnixStream,
    },
    path::{Path, PathBuf},
};

use node::docker_paths::{ALIKE, DockerPaths, is_socket};

use crate::{config::Config, host::Listen};

/// Docker's socket. `/var/run` is `/run`.
const SOCKET: &str = "/run/docker.sock";

/// The default socket, as seen from [`SOCKET`]. Being relative, it also works in containers that have `/run` mounted elsewhere.
const LINK: &str = "rn/rn.sock";

/// In the data root of a machine whose Docker swarm was taken over. Its tasks mean this daemon by Docker's paths. It has
/// Docker's data root, or nothing if release 1.0 wrote it.
const TAKEN_OVER: &str = "taken-over";

/// Where dockerd may be installed, besides `PATH`.
const PROGRAMS: [&str; 5] = ["/usr/bin", "/usr/sbin", "/usr/local/bin", "/usr/local/sbin", "/snap/bin"];

/// Whether this is the link that [`take`] creates.
pub fn is_link(path: &Path) -> bool {
    is_socket(path) && fs::read_link(path).is_ok_and(|target| target == Path::new(LINK))
}

/// Where binds of Docker's paths lead; none if to what is at these paths. The daemon must listen already.
pub fn take(config: &Config) -> Option<DockerPaths> {
    if config.docker_paths == Some(false) {
        release(config);
        return None;
    }
    let path = Path::new(SOCKET);
    let there = fs::canonicalize(path).ok();
    let is_ours = there.is_some() && sockets(config).any(|own| fs::canonicalize(own).ok() == there);
    let is_free = !is_ours
        && !is_docker_installed()
        && if has_default_socket(config) { link(path) } else { fs::symlink_metadata(path).is_err() };
    let is_wanted = config.docker_paths == Some(true) || config.data_root.join(TAKEN_OVER).exists();
    if !(is_ours || is_free || is_wanted) {
        tracing::info!(
            "{SOCKET} is another program's; with \"docker-paths\": true, containers that mount it reach this daemon"
        );
        return None;
    }
    for dir in ALIKE {
        // They can be mounted before anything is in them. If this fails, so does the mount, and says why.
        let _ = fs::create_dir_all(config.data_root.join(dir));
    }
    tracing::info!("binds of {SOCKET} and /var/lib/docker lead to this daemon");
    let former =
        durable::load(&config.data_root.join(TAKEN_OVER)).ok().flatten().filter(|root| !root.is_empty());
    Some(DockerPaths {
        socket: sockets(config).next()?.clone(),
        data_root: config.data_root.clone(),
        former_data_root: former.map(|root| OsString::from_vec(root).into()),
    })
}

/// Records the data root of the dockerd whose swarm is taken over, or that none is, and returns where binds of Docker's paths lead then.
pub fn set_taken_over(config: &Config, former_root: Option<&str>) -> io::Result<Option<DockerPaths>> {
    let marker = config.data_root.join(TAKEN_OVER);
    match former_root {
        Some(root) => durable::save(&marker, root.as_bytes(), durable::PRIVATE)?,
        None => durable::remove(&marker)?,
    }
    Ok(take(config))
}

/// Removes the link, if it leads to this daemon.
pub fn release(config: &Config) {
    if has_default_socket(config) && is_link(Path::new(SOCKET)) {
        let _ = fs::remove_file(SOCKET);
    }
}

fn sockets(config: &Config) -> impl Iterator<Item = &PathBuf> {
    config.hosts.iter().filter_map(Listen::path)
}

/// Whether this is the machine's daemon. Others leave the machine's paths alone.
fn has_default_socket(config: &Config) -> bool {
    sockets(config).any(|socket| *socket == Path::new(SOCKET).with_file_name(LINK))
}

fn is_docker_installed() -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path).chain(PROGRAMS.map(PathBuf::from)).any(|dir| dir.join("dockerd").is_file())
}

/// Creates the link, unless the path is in use. Returns whether it was free.
fn link(path: &Path) -> bool {
    let is_dead = || UnixStream::connect(path).is_err_and(|e| e.kind() == io::ErrorKind::ConnectionRefused);
    let cleared = match fs::symlink_metadata(path).map(|there| there.file_type()) {
        Err(_) => true,
        // Left by a Docker that was removed.
        Ok(kind) if kind.is_socket() => is_dead() && fs::remove_file(path).is_ok(),
        // `-v` creates an empty one for a missing source.
        Ok(kind) => kind.is_dir() && fs::remove_dir(path).is_ok(),
    };
    if cleared {
        match symlink(LINK, path) {
            Ok(()) => tracing::info!("created {SOCKET} as a link to {LINK}"),
            Err(error) => tracing::warn!(%error, "cannot create {SOCKET}: clients need DOCKER_HOST"),
        }
    }
    cleared
}
