//! The image store: `<data root>/images`.
//!
//! ```text
//! layers/<sha256 of the tar>/   an unpacked layer; never changed, and shared by all images that have it
//! implied/<sha256 of the tar>   directories that a layer contains without listing them; only if there are any
//! tars/<sha256 of the tar>      with the layer's files, the data from which its original tar can be rebuilt
//! images/<image id>.json        an image: its OCI configuration, which names its layers, and some data of ours
//! tags.json                     names: name:tag, and name@digest for what came from a registry
//! partial/<sha256 of the blob>  the part of a layer that was downloaded so far
//! new/                          unfinished files and directories; emptied at start
//! ```
//! Everything is completed first and then renamed into place. So a crash can only leave files in `new/` and layers that no
//! image uses; both are removed at the next start.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use super::{Result, RuntimeError, blocking, private_dir};

mod archive;
mod changes;
mod config;
mod derive;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod implied;
mod import;
mod index;
mod kind;
mod layers;
mod manifest;
pub mod registry;
mod remove;
mod save;
mod space;
mod stream;
mod tar_record;
mod unpack;

pub use archive::Loaded;
pub use changes::apply as apply_change;
pub use config::{ImageConfig, ImageContainer, ImageDocument};
pub use derive::BuildStep;
pub use import::ImportOptions;
use index::{Change, Index};
pub(crate) use layers::Doomed;
pub use layers::Pin;
use layers::PinnedImages;
pub use proto::parse::Reference;
pub use remove::{PruneFilter, Removed, Users};
pub use save::{Selection, is_repository};
pub use space::UnpackLimit;
pub use stream::Chunks;
pub(crate) use stream::decompressed_tar;

/// An image in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// `sha256:…`, the digest of its configuration.
    pub id: String,
    /// Its tags, `name:tag`.
    pub tags: Vec<String>,
    /// Its names in registries, `name@sha256:…`.
    pub digests: Vec<String>,
    /// When it was made, or for an import when it was stored here; in ms since the epoch.
    pub created_at: u64,
    /// Total size of its unpacked layers in bytes.
    pub size: u64,
    /// Its OCI configuration; `id` is the digest of this text.
    pub config_json: String,
    /// The same, parsed.
    pub document: ImageDocument,
    /// The directories of its layers, relative to [`ImageStore::layers_dir`], topmost first.
    pub layers: Vec<PathBuf>,
}

/// The images on this node.
#[derive(Debug)]
pub struct ImageStore {
    root: PathBuf,
    limit: UnpackLimit,
    /// The last complete state. Readers never wait for the disk.
    index: Mutex<Arc<Index>>,
    /// Writers take turns.
    writing: Mutex<()>,
    held: PinnedImages,
}

impl ImageStore {
    /// Opens the store and creates it if needed. Removes unfinished files that a crash left. Unused layers are removed
    /// later, since only the containers know which ones are in use.
    pub fn open(root: PathBuf, limit: UnpackLimit) -> Result<Self> {
        private_dir(&root)?;
        for name in ["layers", "implied", "tars", "images", "partial", "new"] {
            fs::create_dir_all(root.join(name)).map_err(RuntimeError::io("create", &root.join(name)))?;
        }
        let new = root.join("new");
        let left =
            fs::read_dir(&new).map_err(RuntimeError::io("read", &new))?.flatten().map(|entry| entry.path());
        Doomed::of(left.filter(|path| fs::remove_file(path).is_err()).collect()).delete_in_background();
        for dir in [root.clone(), root.join("images"), root.join("implied")] {
            durable::sweep(&dir).map_err(RuntimeError::io("read", &dir))?;
        }
        let index = Mutex::new(Arc::new(Index::load(&root)?));
        Ok(Self { root, limit, index, writing: Mutex::default(), held: PinnedImages::default() })
    }

    fn index(&self) -> Arc<Index> {
        Arc::clone(&self.index.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Begins a change, after that of another writer. Blocks.
    fn change(&self) -> Change<'_> {
        let turn = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        Change::new(Index::clone(&self.index()), &self.index, turn)
    }

    /// The directory for unfinished files; it is emptied at start.
    pub(crate) fn new_dir(&self) -> PathBuf {
        self.root.join("new")
    }

    /// The directory of the layers.
    pub fn layers_dir(&self) -> PathBuf {
        self.root.join("layers")
    }

    /// The directories that a container's own layer, on top of these, must have from the start: its root, and directories
    /// that a layer contains without listing them. Each comes with the directory from which it takes owner, mode and times.
    pub fn directories_on_top(&self, layers: &[PathBuf]) -> Result<Vec<(PathBuf, PathBuf)>> {
        implied::on_top(&self.root.join("implied"), &self.layers_dir(), layers)
    }

    /// All images, newest first.
    pub fn list(&self) -> Vec<Image> {
        let index = self.index();
        let mut images: Vec<Image> = index.images.keys().filter_map(|id| index.image(id)).collect();
        images.sort_by_key(|image| std::cmp::Reverse(image.created_at));
        images
    }

    /// The configuration of an image; its digest is the id.
    pub fn config_json(&self, id: &str) -> Option<String> {
        self.index().images.get(id).map(|(file, _)| file.config.clone())
    }

    /// Finds an image by name, id, or unique prefix of an id.
    pub fn resolve(&self, key: &str) -> Result<Image> {
        let index = self.index();
        index.find(key).and_then(|id| index.image(&id)).ok_or_else(|| RuntimeError::no_such_image(key))
    }

    /// The same, but only the id.
    pub fn id_of(&self, key: &str) -> Option<String> {
        self.index().find(key)
    }

    /// The same, and protects the image from removal as long as the [`Pin`] lives.
    pub fn resolve_and_hold(&self, key: &str) -> Result<(Image, Pin)> {
        let image = self.resolve(key)?;
        let hold = self.hold([image.id.clone()]);
        // It may have been removed before we held it, so look again.
        Ok((self.resolve(&image.id).map_err(|_| RuntimeError::no_such_image(key))?, hold))
    }

    /// Whether the image with this name came from the name's registry, or was pushed there.
    pub(crate) fn is_from_registry(&self, name: &Reference) -> bool {
        let index = self.index();
        let Some(id) = index.find(&name.tagged()) else { return false };
        let is_digest = |known: &str| known.contains('@') && index::repository(known) == name.name();
        index.images.get(&id).is_some_and(|(file, _)| !file.loaded) && index.names(&id).any(is_digest)
    }

    /// Stores the digest under which a registry has an image.
    fn name_by_digest(&self, id: &str, name: &Reference, digest: &str) -> Result<()> {
        blocking(|| {
            let mut index = self.change();
            if let Some((file, document)) = index.images.get(id).filter(|(file, _)| file.loaded).cloned() {
                index.insert(&self.root, id, index::ImageFile { loaded: false, ..file }, document)?;
            }
            index.name(&self.root, &[name.canonical(digest).to_string()], id).map(drop)
        })
    }

    /// Gives an image another name, `name[:tag]`.
    pub fn tag(&self, key: &str, name: &str) -> Result<()> {
        let reference: Reference = name.parse()?;
        if reference.digest().is_some() {
            return Err(RuntimeError::Invalid(format!(
                "refusing to create a tag with a digest reference: {name:?}"
            )));
        }
        blocking(|| {
            let mut index = self.change();
            let id = index.find(key).ok_or_else(|| RuntimeError::no_such_image(key))?;
            index.name(&self.root, &[reference.tagged()], &id).map(drop)
        })
    }
}

fn hex_of(id: &str) -> &str {
    id.strip_prefix("sha256:").unwrap_or(id)
}

/// The digest of these bytes, `sha256:…`.
pub fn digest_of(bytes: &[u8]) -> String {
    format!("sha256:{}", hex(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref()))
}

/// The bytes in hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Replaces a file atomically and durably: after a power failure it has either the old or the new content.
pub fn save_record(path: &Path, content: &[u8]) -> Result<()> {
    blocking(|| durable::save(path, content, durable::PRIVATE)).map_err(RuntimeError::io("write", path))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::disallowed_methods)]

    use super::*;

    #[test]
    fn interrupted_writes_leave_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let open = || ImageStore::open(dir.path().to_owned(), UnpackLimit::default()).unwrap();
        drop(open());
        let left = [".tags.json.7-0.new", "images/.a.json.7-1.new", "implied/.a.7-2.new", "new/layer-x"];
        left.iter().for_each(|name| fs::write(dir.path().join(name), "x").unwrap());
        drop(open());
        assert!(left.iter().all(|name| !dir.path().join(name).exists()));
    }
}
