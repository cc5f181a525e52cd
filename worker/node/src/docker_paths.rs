//! Lets bind mounts of Docker's socket and data root lead to this daemon's.
//!
//! Nothing is created at `/var/lib/docker`: a dockerd that is installed later would take our volumes and containers for its
//! own.

use std::path::{Path, PathBuf};

use proto::{
    error::ApiError,
    model::{Mount, MountKind},
};

const DATA_ROOT: &str = "/var/lib/docker";
/// The directories of a data root that have the same layout in both.
pub const ALIKE: [&str; 2] = ["volumes", "containers"];

/// Whether this is the path of Docker's socket.
pub fn is_socket(path: &Path) -> bool {
    path == Path::new("/var/run/docker.sock") || path == Path::new("/run/docker.sock")
}

/// What stands for Docker's paths.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DockerPaths {
    /// A unix socket of the API.
    pub socket: PathBuf,
    /// The data root.
    pub data_root: PathBuf,
    /// That of the dockerd from which this machine was taken over.
    pub former_data_root: Option<PathBuf>,
}

impl DockerPaths {
    /// Replaces the sources of bind mounts.
    pub(crate) fn redirect(&self, mounts: &mut [Mount]) {
        for mount in mounts.iter_mut().filter(|mount| mount.kind == MountKind::Bind) {
            if let Some(ours) = self.ours(Path::new(&mount.source), Path::exists) {
                mount.source = ours.display().to_string();
            }
        }
    }

    /// Refuses an empty volume while Docker has files in the one of that name. Blocks.
    pub(crate) fn check_volumes(&self, mounts: &[Mount]) -> Result<(), ApiError> {
        let Some(former) = &self.former_data_root else { return Ok(()) };
        for name in mounts.iter().filter(|mount| mount.is_local_data()).map(|mount| &mount.source) {
            let dir = |root: &Path| root.join("volumes").join(name).join("_data");
            let has_files = |root: &Path| dir(root).read_dir().is_ok_and(|mut all| all.next().is_some());
            if has_files(former) && !has_files(&self.data_root) {
                let message =
                    format!("volume {name} is empty here, and has files in {}", dir(former).display());
                return Err(ApiError::conflict(message).help(format!(
                    "bring them with rnctl swarm takeover --stack {name}; after --finish, move them by hand, or remove \
                     Docker's volume"
                )));
            }
        }
        Ok(())
    }

    fn ours(&self, path: &Path, exists: impl Fn(&Path) -> bool) -> Option<PathBuf> {
        if is_socket(path) {
            return Some(self.socket.clone());
        }
        let below = path.strip_prefix(DATA_ROOT).ok()?;
        let mut names = below.iter();
        let Some(dir) = names.next() else { return Some(self.data_root.clone()) };
        // Who names a volume that Docker has left behind wants the files in it.
        let is_dockers = names.next().is_some() && exists(path);
        (ALIKE.iter().any(|alike| dir == *alike) && !is_dockers).then(|| self.data_root.join(below))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_both_have_is_redirected() {
        let paths =
            DockerPaths { socket: "/x/rn.sock".into(), data_root: "/data".into(), former_data_root: None };
        for (source, expected) in [
            ("/var/run/docker.sock", Some("/x/rn.sock")),
            ("/run//docker.sock", Some("/x/rn.sock")),
            ("/var/lib/docker/", Some("/data")),
            ("/var/lib/docker/containers", Some("/data/containers")),
            ("/var/lib/docker/volumes/new/_data", Some("/data/volumes/new/_data")),
            ("/var/lib/docker/volumes/old/_data", None),
            ("/var/lib/docker/mine", None),
            ("/var/lib/docker-data", None),
            ("/var/lib", None),
        ] {
            let found = paths.ours(Path::new(source), |path| !path.iter().any(|name| name == "new"));
            assert_eq!(found.as_deref(), expected.map(Path::new), "{source}");
        }
    }
}
