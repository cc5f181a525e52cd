//! Named volumes: `<data root>/volumes/<name>` with the files in `_data`, and `volume.json` if the volume has labels or
//! options.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use proto::{
    model::{ContainerId, EventKind, Mount, MountKind},
    rules::mount::is_volume_name,
};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::{ShimRuntime, panicked};
use crate::{Event, Result, RuntimeError, blocking, image, private_dir};

const ABOUT: &str = "volume.json";
/// How the directories of removed volumes begin until their files are deleted; no name of a volume begins like this.
const REMOVED: &str = ".removed-";

/// A volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Volume {
    /// Its name, unique on this machine.
    pub name: String,
    /// The directory with its files.
    pub path: PathBuf,
    /// When it was created, in ms since the epoch.
    pub created_at: u64,
    /// Its labels; empty if a container created it.
    pub labels: BTreeMap<String, String>,
    /// Options of the local driver: `type`, `o` and `device`, as for `mount(8)`. Empty for a plain directory.
    pub options: BTreeMap<String, String>,
    /// The containers that use it, and those that will.
    pub users: BTreeSet<ContainerId>,
}

impl Volume {
    /// Whether no user has named it.
    pub fn is_anonymous(&self) -> bool {
        is_anonymous(&self.name)
    }
}

/// 64 hexadecimal digits as in Docker; or, for a mount of a container, its id and the mount's number.
fn is_anonymous(name: &str) -> bool {
    let (id, number) = name.split_once('-').unwrap_or((name, "0"));
    id.len() == 64 && id.bytes().all(|b| b.is_ascii_hexdigit()) && number.parse::<usize>().is_ok()
}

/// The content of `volume.json`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct VolumeMetadata {
    labels: BTreeMap<String, String>,
    options: BTreeMap<String, String>,
}

impl VolumeMetadata {
    fn read(root: &Path, name: &str) -> Self {
        let about = durable::load_as(&root.join(name).join(ABOUT), |text| serde_json::from_slice(text));
        about.map(Option::unwrap_or_default).unwrap_or_else(|error| {
            tracing::warn!(%error, volume = name, "cannot read the settings of a volume");
            Self::default()
        })
    }
}

/// Adds the options of existing volumes to mounts that do not set any. Blocks.
pub(super) fn complete(root: &Path, mounts: &mut [Mount]) {
    let silent = |m: &&mut Mount| {
        m.kind == MountKind::Volume && m.driver_options.is_empty() && is_volume_name(&m.source)
    };
    for mount in mounts.iter_mut().filter(silent) {
        mount.driver_options = VolumeMetadata::read(root, &mount.source).options;
    }
}

/// Deletes in the background what is left of removed volumes. Blocks.
pub(super) fn sweep(root: &Path) -> Result<()> {
    let entries = fs::read_dir(root).map_err(RuntimeError::io("read", root))?;
    let is_removed = |entry: &fs::DirEntry| entry.file_name().to_string_lossy().starts_with(REMOVED);
    let left: Vec<PathBuf> = entries.flatten().filter(is_removed).map(|entry| entry.path()).collect();
    std::thread::spawn(move || left.iter().for_each(|dir| _ = fs::remove_dir_all(dir)));
    Ok(())
}

fn no_such(name: &str) -> RuntimeError {
    RuntimeError::NoSuchVolume(name.to_owned())
}

/// Reads a volume; `None` if it does not exist.
fn read(root: &Path, name: &str, users: &BTreeMap<String, BTreeSet<ContainerId>>) -> Option<Volume> {
    let path = root.join(name).join("_data");
    let meta = fs::metadata(&path).ok().filter(fs::Metadata::is_dir)?;
    let made = meta.created().or_else(|_| meta.modified()).ok();
    let made = made.and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    let VolumeMetadata { labels, options } = VolumeMetadata::read(root, name);
    Some(Volume {
        name: name.to_owned(),
        path,
        created_at: u64::try_from(made.as_millis()).unwrap_or(u64::MAX),
        labels,
        options,
        users: users.get(name).cloned().unwrap_or_default(),
    })
}

impl ShimRuntime {
    /// Which containers use which volumes, or will use them.
    fn volume_users(&self) -> BTreeMap<String, BTreeSet<ContainerId>> {
        let mut users = BTreeMap::<String, BTreeSet<ContainerId>>::new();
        let table = self.table();
        for (id, entry) in &table.containers {
            for mount in entry.record.mounts.iter().filter(|mount| !mount.volume.is_empty()) {
                users.entry(mount.volume.clone()).or_default().insert(id.clone());
            }
        }
        for (id, volumes) in &table.claims {
            for volume in volumes {
                users.entry(volume.clone()).or_default().insert(id.clone());
            }
        }
        users
    }

    /// The volumes that were made for this container, unless others use them.
    pub(super) fn anonymous_volumes(&self, id: &ContainerId) -> BTreeSet<String> {
        let (users, prefix) = (self.volume_users(), format!("{id}-"));
        let entries = fs::read_dir(self.config.volumes()).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let is_shared = |name: &str| users.get(name).is_some_and(|users| users.iter().any(|user| user != id));
        names.filter(|name| name.starts_with(&prefix) && is_anonymous(name) && !is_shared(name)).collect()
    }

    /// Removes the anonymous volumes of a container that has been deleted, unless others use them.
    pub async fn remove_anonymous_volumes(&self, id: &ContainerId) {
        for name in self.anonymous_volumes(id) {
            // As in Docker, the container's removal has succeeded all the same.
            if let Err(error) = self.remove_volume(&name).await {
                tracing::warn!(container = %id, %error, "cannot remove an anonymous volume");
            }
        }
    }

    /// All volumes, sorted by name. Blocks.
    pub fn volumes(&self) -> Result<Vec<Volume>> {
        let root = self.config.volumes();
        let users = self.volume_users();
        let entries = fs::read_dir(&root).map_err(RuntimeError::io("read", &root))?;
        let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        let names = names.filter(|name| !name.starts_with(REMOVED));
        let mut all: Vec<Volume> = names.filter_map(|name| read(&root, &name, &users)).collect();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(all)
    }

    /// Finds a volume. Blocks.
    ///
    /// # Errors
    /// There is no such volume.
    pub fn volume(&self, name: &str) -> Result<Volume> {
        let found = is_volume_name(name).then(|| read(&self.config.volumes(), name, &self.volume_users()));
        found.flatten().ok_or_else(|| no_such(name))
    }

    /// Creates a volume. If there is one with this name, it is returned unchanged. Blocks.
    ///
    /// # Errors
    /// The name is not valid, or the disk is full.
    pub fn create_volume(
        &self,
        name: &str,
        labels: BTreeMap<String, String>,
        options: BTreeMap<String, String>,
    ) -> Result<Volume> {
        if name.len() < 2 || !is_volume_name(name) {
            return Err(RuntimeError::Invalid(format!(
                "create {name}: {name:?} includes invalid characters for a local volume name, only \"[a-zA-Z0-9][a-zA-Z0-9_.-]\" are \
                 allowed. If you intended to pass a host directory, use absolute path"
            )));
        }
        let root = self.config.volumes();
        let users = self.volume_users();
        if let Some(there) = read(&root, name, &users) {
            return Ok(there);
        }
        let dir = root.join(name);
        private_dir(&dir)?;
        if !(labels.is_empty() && options.is_empty()) {
            let text = serde_json::to_vec(&VolumeMetadata { labels, options }).unwrap_or_default();
            image::save_record(&dir.join(ABOUT), &text)?;
        }
        let data = dir.join("_data");
        fs::create_dir_all(&data).map_err(RuntimeError::io("create", &data))?;
        self.events.publish(Event::local(EventKind::Volume, "create", name).with("driver", "local"));
        read(&root, name, &users).ok_or_else(|| no_such(name))
    }

    /// Removes a volume with all its files.
    ///
    /// # Errors
    /// There is no such volume, or a container uses it.
    pub async fn remove_volume(&self, name: &str) -> Result<()> {
        // No container can be created meanwhile.
        let alone = self.alone().await;
        let users = self.volume(name)?.users;
        if !users.is_empty() {
            let ids: Vec<&str> = users.iter().map(ContainerId::as_str).collect();
            return Err(RuntimeError::Conflict(format!(
                "remove {name}: volume is in use - [{}]",
                ids.join(", ")
            )));
        }
        let root = self.config.volumes();
        let (dir, away) = (root.join(name), root.join(format!("{REMOVED}{}", ContainerId::random())));
        // Deleting the files may take long, so others may go on. A full disk may have no room even for the new name.
        let (doomed, _alone) = match blocking(|| durable::rename(&dir, &away)) {
            Ok(()) => {
                drop(alone);
                (away, None)
            }
            Err(error) if durable::is_full(&error) => (dir, Some(alone)),
            Err(error) => return Err(RuntimeError::io("remove", &dir)(error)),
        };
        let removed =
            spawn_blocking(move || fs::remove_dir_all(&doomed).map_err(RuntimeError::io("remove", &doomed)));
        removed.await.map_err(panicked)??;
        self.events.publish(Event::local(EventKind::Volume, "destroy", name).with("driver", "local"));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn what_is_left_of_removed_volumes_is_deleted() {
        let root = tempfile::tempdir().unwrap();
        let (removed, kept) = (root.path().join(".removed-a"), root.path().join("data"));
        for dir in [&removed, &kept] {
            fs::create_dir_all(dir.join("_data")).unwrap();
        }
        sweep(root.path()).unwrap();
        for _ in 0..1000 {
            if !removed.exists() {
                break;
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        assert!(!removed.exists() && kept.join("_data").exists());
    }

    #[test]
    fn who_mounts_a_volume_gets_what_it_was_made_of() {
        let root = tempfile::tempdir().unwrap();
        let options = |kind: &str| BTreeMap::from([("type".to_owned(), kind.to_owned())]);
        let about = VolumeMetadata { options: options("nfs"), ..VolumeMetadata::default() };
        fs::create_dir(root.path().join("data")).unwrap();
        image::save_record(&root.path().join("data").join(ABOUT), &serde_json::to_vec(&about).unwrap())
            .unwrap();
        let mount = |kind: &str, source: &str| Mount {
            kind: kind.parse().unwrap(),
            source: source.into(),
            ..Mount::default()
        };
        let own = Mount { driver_options: options("tmpfs"), ..mount("volume", "data") };
        let mut mounts = [mount("volume", "data"), mount("volume", "other"), mount("bind", "data"), own];
        complete(root.path(), &mut mounts);
        assert_eq!(
            mounts.map(|mount| mount.driver_options),
            [options("nfs"), BTreeMap::new(), BTreeMap::new(), options("tmpfs")]
        );
    }
}
