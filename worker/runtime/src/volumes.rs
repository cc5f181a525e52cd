//! Named volumes: `<data root>/volumes/<name>` with the files in `_data`, and `volume.json` if the volume has labels or
//! options.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::UNIX_EPOCH,
};

use concurrency::blocking;
use proto::{
    model::{ContainerId, Event, EventKind, Mount, MountKind, Volume},
    rules::mount::is_volume_name,
};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use crate::{Events, Result, RuntimeError, prepare::save_json, table::Table};

const METADATA_FILE: &str = "volume.json";
/// How the directories of removed volumes begin until their files are deleted; no name of a volume begins like this.
const REMOVED: &str = ".removed-";

/// The content of `volume.json`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct VolumeMetadata {
    labels: BTreeMap<String, String>,
    options: BTreeMap<String, String>,
}

impl VolumeMetadata {
    fn read(root: &Path, name: &str) -> Self {
        let about =
            durable::load_as(&root.join(name).join(METADATA_FILE), |text| serde_json::from_slice(text));
        about.map(Option::unwrap_or_default).unwrap_or_else(|error| {
            tracing::warn!(%error, volume = name, "cannot read the settings of a volume");
            Self::default()
        })
    }
}

/// Adds the options of existing volumes to mounts that do not set any. Blocks.
pub fn complete(root: &Path, mounts: &mut [Mount]) {
    let has_no_options = |m: &&mut Mount| {
        m.kind == MountKind::Volume && m.driver_options.is_empty() && is_volume_name(&m.source)
    };
    for mount in mounts.iter_mut().filter(has_no_options) {
        mount.driver_options = VolumeMetadata::read(root, &mount.source).options;
    }
}

/// Deletes in the background what is left of removed volumes. Blocks.
fn sweep(root: &Path) -> Result<()> {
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

/// The volumes of this machine.
#[derive(Debug)]
pub struct Volumes {
    root: PathBuf,
    table: Arc<Table>,
    events: Arc<Events>,
}

impl Volumes {
    /// Blocks.
    pub(crate) fn open(root: PathBuf, table: Arc<Table>, events: Arc<Events>) -> Result<Self> {
        sweep(&root)?;
        Ok(Self { root, table, events })
    }

    /// The volumes that were made for this container, unless others use them.
    pub(crate) fn anonymous(&self, id: &ContainerId) -> BTreeSet<String> {
        let (users, prefix) = (self.table.volume_users(), format!("{id}-"));
        let entries = fs::read_dir(&self.root).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let is_shared = |name: &str| users.get(name).is_some_and(|users| users.iter().any(|user| user != id));
        let is_own = |name: &str| name.strip_prefix(&prefix).is_some_and(|n| n.parse::<usize>().is_ok());
        names.filter(|name| is_own(name) && !is_shared(name)).collect()
    }

    /// Removes the anonymous volumes of a container that has been deleted, unless others use them.
    pub async fn remove_anonymous(&self, id: &ContainerId) {
        for name in self.anonymous(id) {
            // As in Docker, the container's removal has succeeded all the same.
            if let Err(error) = self.remove(&name).await {
                tracing::warn!(container = %id, %error, "cannot remove an anonymous volume");
            }
        }
    }

    /// All volumes, sorted by name. Blocks.
    pub fn list(&self) -> Result<Vec<Volume>> {
        let root = &self.root;
        let users = self.table.volume_users();
        let entries = fs::read_dir(root).map_err(RuntimeError::io("read", root))?;
        let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        let names = names.filter(|name| !name.starts_with(REMOVED));
        let mut all: Vec<Volume> = names.filter_map(|name| read(root, &name, &users)).collect();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(all)
    }

    /// Finds a volume. Blocks.
    pub fn get(&self, name: &str) -> Result<Volume> {
        let found = is_volume_name(name).then(|| read(&self.root, name, &self.table.volume_users()));
        found.flatten().ok_or_else(|| no_such(name))
    }

    /// Creates a volume. If there is one with this name, it is returned unchanged. Blocks.
    pub fn create(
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
        let root = &self.root;
        let users = self.table.volume_users();
        if let Some(there) = read(root, name, &users) {
            return Ok(there);
        }
        let dir = root.join(name);
        durable::create_private_dir(&dir).map_err(RuntimeError::io("create", &dir))?;
        if !(labels.is_empty() && options.is_empty()) {
            save_json(&dir.join(METADATA_FILE), &VolumeMetadata { labels, options })?;
        }
        let data = dir.join("_data");
        fs::create_dir_all(&data).map_err(RuntimeError::io("create", &data))?;
        self.events.publish(Event::local(EventKind::Volume, "create", name).with("driver", "local"));
        read(root, name, &users).ok_or_else(|| no_such(name))
    }

    /// Removes a volume with all its files.
    ///
    /// # Errors
    /// There is no such volume, or a container uses it.
    pub async fn remove(&self, name: &str) -> Result<()> {
        // No container can be created meanwhile.
        let exclusive = self.table.exclusive().await;
        let users = blocking(|| self.get(name))?.users;
        if !users.is_empty() {
            let ids: Vec<&str> = users.iter().map(ContainerId::as_str).collect();
            return Err(RuntimeError::Conflict(format!(
                "remove {name}: volume is in use - [{}]",
                ids.join(", ")
            )));
        }
        let root = &self.root;
        let (dir, away) = (root.join(name), root.join(format!("{REMOVED}{}", ContainerId::random())));
        // Deleting the files may take long, so others may go on. A full disk may have no room even for the new name.
        let (moved, _exclusive) = match blocking(|| durable::rename(&dir, &away)) {
            Ok(()) => {
                drop(exclusive);
                (away, None)
            }
            Err(error) if durable::is_full(&error) => (dir, Some(exclusive)),
            Err(error) => return Err(RuntimeError::io("remove", &dir)(error)),
        };
        let removed =
            spawn_blocking(move || fs::remove_dir_all(&moved).map_err(RuntimeError::io("remove", &moved)));
        removed.await??;
        self.events.publish(Event::local(EventKind::Volume, "destroy", name).with("driver", "local"));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn sweep_deletes_removed_volumes() {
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
    fn mounts_inherit_their_volumes_options() {
        let root = tempfile::tempdir().unwrap();
        let options = |kind: &str| BTreeMap::from([("type".to_owned(), kind.to_owned())]);
        let about = VolumeMetadata { options: options("nfs"), ..VolumeMetadata::default() };
        fs::create_dir(root.path().join("data")).unwrap();
        save_json(&root.path().join("data").join(METADATA_FILE), &about).unwrap();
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
