//! The driver `local`: `<data root>/volumes/<name>` with the files in `_data`, and `volume.json` if the volume has labels or
//! options.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use concurrency::blocking;
use proto::{
    model::{ContainerId, Volume},
    rules::mount::is_volume_name,
};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::no_such;
use crate::{Result, RuntimeError, prepare::save_json};

pub const DATA_DIR: &str = "_data";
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

/// Deletes in the background what is left of removed volumes. Blocks.
pub fn sweep(root: &Path) -> Result<()> {
    let entries = fs::read_dir(root).map_err(RuntimeError::io("read", root))?;
    let is_removed = |entry: &fs::DirEntry| entry.file_name().to_string_lossy().starts_with(REMOVED);
    let left: Vec<PathBuf> = entries.flatten().filter(is_removed).map(|entry| entry.path()).collect();
    let is_free = |dir: &&PathBuf| mount_within(dir).is_ok_and(|mount| mount.is_none());
    std::thread::spawn(move || left.iter().filter(is_free).for_each(|dir| _ = fs::remove_dir_all(dir)));
    Ok(())
}

/// A mount point in this directory or below, as the kernel prints it. Deleting the directory would delete that file system's files.
fn mount_within(dir: &Path) -> io::Result<Option<String>> {
    let mut escaped = format!("{}/", dir.canonicalize()?.display());
    for special in ['\\', ' ', '\t', '\n'] {
        escaped = escaped.replace(special, &format!("\\{:03o}", u32::from(special)));
    }
    let mounts = fs::read("/proc/thread-self/mounts")?;
    let mounts = String::from_utf8_lossy(&mounts);
    let mut points = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    Ok(points.find(|point| format!("{point}/").starts_with(&escaped)).map(str::to_owned))
}

/// The names of the volumes. Blocks.
pub fn names(root: &Path) -> Result<Vec<String>> {
    let entries = fs::read_dir(root).map_err(RuntimeError::io("read", root))?;
    let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    Ok(names.filter(|name| is_volume_name(name)).collect())
}

/// Reads a volume, without its users; `None` if it does not exist. Blocks.
pub fn read(root: &Path, name: &str) -> Option<Volume> {
    let path = is_volume_name(name).then(|| root.join(name).join(DATA_DIR))?;
    let meta = fs::metadata(&path).ok().filter(fs::Metadata::is_dir)?;
    let made = meta.created().or_else(|_| meta.modified()).ok();
    let made = made.and_then(|at| at.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
    let VolumeMetadata { labels, options } = VolumeMetadata::read(root, name);
    let created_at = u64::try_from(made.as_millis()).unwrap_or(u64::MAX);
    Some(Volume { name: name.to_owned(), path, created_at, labels, options, ..Volume::default() })
}

/// Refuses what cannot be a volume's name.
pub fn check_name(name: &str) -> Result<()> {
    if is_volume_name(name) {
        return Ok(());
    }
    Err(RuntimeError::Invalid(format!(
        "create {name}: {name:?} includes invalid characters for a local volume name, only \"[a-zA-Z0-9][a-zA-Z0-9_.-]\" are \
         allowed. If you intended to pass a host directory, use absolute path"
    )))
}

/// A new path beside the volumes. Whatever is left there is deleted at the next start.
pub fn scratch_path(root: &Path) -> PathBuf {
    root.join(format!("{REMOVED}{}", ContainerId::random()))
}

/// Creates a directory for a volume's files, within one that only root can enter. Blocks.
pub fn create_data_dir(data: &Path) -> Result<()> {
    let parent = data.parent().map_or(Ok(()), durable::create_private_dir);
    parent.and_then(|()| fs::create_dir_all(data)).map_err(RuntimeError::io("create", data))
}

/// Whether a volume's directory has anything in it. Blocks.
pub fn has_files(data: &Path) -> Result<bool> {
    Ok(fs::read_dir(data).map_err(RuntimeError::io("read", data))?.next().is_some())
}

/// Puts a directory in the place of a volume's own. The kernel refuses if that has files. Blocks.
pub fn put_data(from: &Path, data: &Path) -> io::Result<()> {
    durable::rename(from, data)?;
    // The volume itself may be new.
    data.ancestors().nth(2).map_or(Ok(()), durable::sync_dir)
}

/// Creates a volume. Blocks.
pub fn create(
    root: &Path,
    name: &str,
    labels: &BTreeMap<String, String>,
    options: &BTreeMap<String, String>,
) -> Result<Volume> {
    check_name(name)?;
    let dir = root.join(name);
    durable::create_private_dir(&dir).map_err(RuntimeError::io("create", &dir))?;
    if !(labels.is_empty() && options.is_empty()) {
        let metadata = VolumeMetadata { labels: labels.clone(), options: options.clone() };
        save_json(&dir.join(METADATA_FILE), &metadata)?;
    }
    let data = dir.join(DATA_DIR);
    fs::create_dir_all(&data).map_err(RuntimeError::io("create", &data))?;
    read(root, name).ok_or_else(|| no_such(name))
}

/// Replaces the labels of a volume that has no options. Blocks.
pub fn set_labels(root: &Path, name: &str, labels: BTreeMap<String, String>) -> Result<()> {
    if VolumeMetadata::read(root, name).labels == labels {
        return Ok(());
    }
    save_json(&root.join(name).join(METADATA_FILE), &VolumeMetadata { labels, options: BTreeMap::new() })
}

/// Replaces a volume's options. Blocks.
pub fn set_options(root: &Path, name: &str, options: BTreeMap<String, String>) -> Result<()> {
    let metadata = VolumeMetadata { options, ..VolumeMetadata::read(root, name) };
    save_json(&root.join(name).join(METADATA_FILE), &metadata)
}

/// Removes a volume with all its files. `guard` is dropped as soon as the name is free, since deleting may take long.
pub async fn remove(root: &Path, name: &str, guard: impl Send) -> Result<()> {
    let (dir, away) = (root.join(name), scratch_path(root));
    match blocking(|| mount_within(&dir)) {
        Ok(None) => {}
        Ok(Some(point)) => {
            let why = format!(
                "remove {name}: volume is in use: a file system is mounted at {point}; unmount it first"
            );
            return Err(RuntimeError::Conflict(why));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(no_such(name)),
        Err(error) => return Err(RuntimeError::io("look for mounts in", &dir)(error)),
    }
    let (moved, _guard) = match blocking(|| durable::rename(&dir, &away)) {
        Ok(()) => {
            drop(guard);
            (away, None)
        }
        // A full disk may have no room even for the new name.
        Err(error) if durable::is_full(&error) => (dir, Some(guard)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(no_such(name)),
        Err(error) => return Err(RuntimeError::io("remove", &dir)(error)),
    };
    spawn_blocking(move || fs::remove_dir_all(&moved).map_err(RuntimeError::io("remove", &moved))).await?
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
}
