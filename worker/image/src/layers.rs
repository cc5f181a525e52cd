//! Layers: unpacked once, shared by all images that have them, and deleted with the last of these.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::Read,
    path::{Path, PathBuf},
    sync::Arc,
};

use concurrency::blocking;
use parking_lot::{Mutex, MutexGuard};
use proto::model::ContainerId;

use crate::{
    ImageError, ImageStore, Removed, Result, Users,
    digest::hex_of,
    implied,
    index::Index,
    space::Space,
    unpack::{self, Layer},
};

/// Images (ids) and layers (diff ids) that are in use by an operation such as a build, with the number of uses.
#[derive(Debug, Clone, Default)]
pub struct PinnedImages(Arc<Mutex<BTreeMap<String, usize>>>);

impl PinnedImages {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, usize>> {
        self.0.lock()
    }

    /// Whether it is in use.
    pub fn has(&self, key: &str) -> bool {
        self.lock().contains_key(key)
    }
}

/// Protects images and layers from removal as long as it lives.
#[derive(Debug)]
pub struct ImagePin {
    held: PinnedImages,
    keys: Vec<String>,
}

impl Drop for ImagePin {
    fn drop(&mut self) {
        let mut held = self.held.lock();
        for key in &self.keys {
            match held.get_mut(key) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(held.remove(key)),
            }
        }
    }
}

/// An unpacked layer that is not yet in its final place.
pub(crate) struct Unpacked {
    staging: tempfile::TempDir,
    /// The data from which its tar can be rebuilt.
    record: tempfile::NamedTempFile,
    pub(crate) layer: Layer,
}

/// Layers that no image has any more, moved away but not deleted yet.
#[derive(Debug, Default)]
pub struct UnusedLayers(Vec<PathBuf>);

impl UnusedLayers {
    pub(crate) fn of(dirs: Vec<PathBuf>) -> Self {
        Self(dirs)
    }

    /// For a starting daemon, which must not wait for this.
    pub fn delete_in_background(self) {
        if !self.0.is_empty() {
            std::thread::spawn(move || {
                if let Err(error) = self.delete() {
                    tracing::warn!(%error, "cannot delete unused layers; tried again at the next start");
                }
            });
        }
    }

    /// Deletes them and returns their size in bytes. Needs no lock. Blocks.
    ///
    /// # Errors
    /// A file cannot be deleted; it is tried again at the next start.
    pub fn delete(self) -> Result<u64> {
        let mut reclaimed = 0;
        for dir in self.0 {
            reclaimed += bytes_below(&dir);
            fs::remove_dir_all(&dir).map_err(ImageError::io("remove", &dir))?;
        }
        Ok(reclaimed)
    }
}

impl ImageStore {
    /// Protects layers (diff ids) and images (ids) from removal, even before they exist.
    pub(crate) fn hold(&self, keys: impl IntoIterator<Item = String>) -> ImagePin {
        let keys: Vec<String> = keys.into_iter().collect();
        // Wait for a removal that is in progress.
        let _turn = self.writing.try_lock().unwrap_or_else(|| blocking(|| self.writing.lock()));
        let mut held = self.held.lock();
        for key in &keys {
            *held.entry(key.clone()).or_default() += 1;
        }
        drop(held);
        ImagePin { held: self.held.clone(), keys }
    }

    /// Whether the store has the unpacked layer.
    pub(crate) fn has_layer(&self, diff_id: &str) -> bool {
        self.layers_dir().join(hex_of(diff_id)).exists()
    }

    /// A temporary directory for something unfinished.
    pub(crate) fn staging(&self, prefix: &str) -> Result<tempfile::TempDir> {
        let new = self.root.join("new");
        tempfile::Builder::new()
            .prefix(prefix)
            .tempdir_in(&new)
            .map_err(ImageError::io("create a directory in", &new))
    }

    /// Unpacks a tar, compressed or not, and syncs it to disk; [`commit`](Self::commit) puts it in its place.
    pub(crate) fn unpack(&self, input: impl Read + Send + 'static) -> Result<Unpacked> {
        let staging = self.staging("layer-")?;
        let new = self.root.join("new");
        let record = tempfile::Builder::new()
            .prefix("tar-")
            .tempfile_in(&new)
            .map_err(ImageError::io("create a file in", &new))?;
        let file = record.reopen().map_err(ImageError::io("open", record.path()))?;
        let layer = unpack::unpack(input, file, staging.path(), Space::of(staging.path(), self.limit)?)?;
        sync_file_system(staging.path())?;
        Ok(Unpacked { staging, record, layer })
    }

    /// Moves an unpacked layer to its final place, unless it is already there.
    pub(crate) fn commit(&self, _index: &mut Index, unpacked: Unpacked) -> Result<Layer> {
        let Unpacked { staging, record, layer } = unpacked;
        let target = self.layers_dir().join(layer.hex());
        let tar = self.root.join("tars").join(layer.hex());
        if !target.exists() || !tar.exists() {
            durable::rename(record.path(), &tar).map_err(ImageError::io("rename to", &tar))?;
        }
        if !target.exists() {
            implied::save(&self.root.join("implied"), &layer)?;
            durable::rename(staging.path(), &target).map_err(ImageError::io("rename to", &target))?;
            let _ = staging.keep();
        }
        Ok(layer)
    }

    /// Unpacks a layer whose digest is not known, and returns that.
    pub(crate) fn add_any_layer(&self, input: impl Read + Send + 'static) -> Result<(String, ImagePin)> {
        let unpacked = self.unpack(input)?;
        let pin = self.hold([unpacked.layer.diff_id.clone()]);
        let mut index = self.change();
        let layer = self.commit(&mut index, unpacked)?;
        index.fresh.insert(layer.diff_id.clone(), layer.size);
        Ok((layer.diff_id, pin))
    }

    /// Unpacks the layer with this digest, if it is not here yet. The caller must hold it.
    pub(crate) fn add_layer(&self, input: impl Read + Send + 'static, diff_id: &str) -> Result<()> {
        if self.has_layer(diff_id) {
            return Ok(());
        }
        let unpacked = self.unpack(input)?;
        let layer = &unpacked.layer;
        if layer.diff_id != diff_id {
            return Err(ImageError::BadImage(format!(
                "a layer's content is {}, the image's configuration says {diff_id}",
                layer.diff_id
            )));
        }
        let mut index = self.change();
        let layer = self.commit(&mut index, unpacked)?;
        index.fresh.insert(diff_id.to_owned(), layer.size);
        Ok(())
    }

    /// Size of a stored layer.
    pub(crate) fn size_of_layer(&self, index: &Index, diff_id: &str) -> u64 {
        index
            .fresh
            .get(diff_id)
            .copied()
            .or_else(|| index.layer_size(diff_id))
            .unwrap_or_else(|| bytes_below(&self.layers_dir().join(hex_of(diff_id))))
    }

    /// Digests and sizes of an image's layers, lowest first. Blocks.
    pub fn layer_sizes(&self, id: &str) -> Vec<(String, u64)> {
        let index = self.index();
        let Some((_, document)) = index.images.get(id) else { return Vec::new() };
        let diff_ids = &document.rootfs.diff_ids;
        diff_ids.iter().map(|diff_id| (diff_id.clone(), self.size_of_layer(&index, diff_id))).collect()
    }

    /// Moves layers away that no image uses and nothing holds. Moves none while a container runs whose image is unknown, for
    /// example because its file was damaged: the container may be using them.
    pub fn remove_unused_layers(&self, users: &Users, removed: &mut Removed) -> Result<UnusedLayers> {
        let mut moved = Vec::new();
        {
            let mut index = self.change();
            let unknown = users.live.iter().find(|(id, _)| !index.images.contains_key(*id));
            if let Some((image, containers)) = unknown {
                tracing::warn!(%image, ?containers, "not removing unused layers: the images of some containers are not known");
                return Ok(UnusedLayers::default());
            }
            let used: BTreeSet<&str> = index
                .images
                .values()
                .flat_map(|(_, document)| &document.rootfs.diff_ids)
                .map(|id| hex_of(id))
                .collect();
            let unused = |hex: &str| !used.contains(hex) && !self.held.has(&format!("sha256:{hex}"));
            let layers = self.layers_dir();
            for entry in fs::read_dir(&layers).map_err(ImageError::io("read", &layers))? {
                let entry = entry.map_err(ImageError::io("read", &layers))?;
                let name = entry.file_name();
                if name.to_str().is_some_and(unused) {
                    // Move it away first. Otherwise a crash could leave half a layer in its place, or somebody could start
                    // to use it. Not into a new directory, for which a full disk has no room.
                    let away = self.new_dir().join(format!("moved-{}", ContainerId::random()));
                    durable::rename(&entry.path(), &away).map_err(ImageError::io("move", &entry.path()))?;
                    moved.push((name.to_string_lossy().into_owned(), away));
                }
            }
            for (hex, _) in &moved {
                for kind in ["implied", "tars"] {
                    let path = self.root.join(kind).join(hex);
                    durable::remove(&path).map_err(ImageError::io("remove", &path))?;
                }
            }
            let gone: Vec<String> = moved.iter().map(|(hex, _)| format!("sha256:{hex}")).collect();
            index.fresh.retain(|id, _| !gone.contains(id));
            removed.deleted.extend(gone);
        }
        Ok(UnusedLayers(moved.into_iter().map(|(_, away)| away).collect()))
    }
}

/// Total size of the files below a directory; files with several names count once.
fn bytes_below(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let (mut total, mut seen) = (0, BTreeSet::new());
    let mut dirs: Vec<PathBuf> = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let Ok(meta) = entry.metadata() else { continue };
            if meta.is_dir() {
                dirs.push(entry.path());
            } else if meta.is_file() && (meta.nlink() == 1 || seen.insert(meta.ino())) {
                total += meta.len();
            }
        }
    }
    total
}

/// One call instead of thousands: syncs the whole file system.
fn sync_file_system(dir: &Path) -> Result<()> {
    use std::os::fd::AsRawFd;
    let file = fs::File::open(dir).map_err(ImageError::io("open", dir))?;
    // SAFETY: takes a descriptor, touches no memory.
    nix::errno::Errno::result(unsafe { libc::syncfs(file.as_raw_fd()) })
        .map_err(|error| ImageError::io("sync", dir)(error.into()))
        .map(drop)
}
