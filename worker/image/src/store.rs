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

use std::{fs, path::PathBuf, sync::Arc};

use concurrency::blocking;
use parking_lot::Mutex;
use proto::{model::Timestamp, parse::Reference};
use tokio::sync::watch;

use crate::{
    ImageDocument, ImageError, ImagePin, Result, UnpackLimit, implied,
    index::{Change, ImageFile, Index},
    layers::{PinnedImages, UnusedLayers},
    rootdir,
    users::{self, User},
};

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
    pub(crate) root: PathBuf,
    pub(crate) limit: UnpackLimit,
    /// The last complete state. Readers never wait for the disk.
    index: Mutex<Arc<Index>>,
    /// Writers take turns.
    pub(crate) writing: Mutex<()>,
    pub(crate) held: PinnedImages,
    /// Whether other nodes may copy images. Its receivers also hear of each change of the index.
    pub(crate) sharing: watch::Sender<bool>,
}

impl ImageStore {
    /// Opens the store and creates it if needed. Removes unfinished files that a crash left. Unused layers are removed
    /// later, since only the containers know which ones are in use.
    pub fn open(root: PathBuf, limit: UnpackLimit) -> Result<Self> {
        // It has the set-uid programs and the devices of any image.
        durable::create_private_dir(&root).map_err(ImageError::io("create", &root))?;
        for name in ["layers", "implied", "tars", "images", "partial", "new"] {
            fs::create_dir_all(root.join(name)).map_err(ImageError::io("create", &root.join(name)))?;
        }
        let new = root.join("new");
        let left =
            fs::read_dir(&new).map_err(ImageError::io("read", &new))?.flatten().map(|entry| entry.path());
        UnusedLayers::of(left.filter(|path| fs::remove_file(path).is_err()).collect()).delete_in_background();
        for dir in [root.clone(), root.join("images"), root.join("implied")] {
            durable::sweep(&dir).map_err(ImageError::io("read", &dir))?;
        }
        let index = Mutex::new(Arc::new(Index::load(&root)?));
        let (writing, held, sharing) = Default::default();
        Ok(Self { root, limit, index, writing, held, sharing })
    }

    pub(crate) fn index(&self) -> Arc<Index> {
        Arc::clone(&self.index.lock())
    }

    /// Begins a change, after that of another writer. Blocks.
    pub(crate) fn change(&self) -> Change<'_> {
        let turn = self.writing.lock();
        Change::new(Index::clone(&self.index()), &self.index, &self.sharing, turn)
    }

    /// The directory for unfinished files; it is emptied at start.
    pub fn new_dir(&self) -> PathBuf {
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

    /// Resolves `user[:group]` and further groups by the files of an image. Blocks.
    pub fn user_in(&self, image: &Image, who: &str, groups: &[String]) -> Result<User> {
        users::look_up(who, groups, |path| rootdir::read_layered(&self.layers_dir(), &image.layers, path))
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
        index.find(key).and_then(|id| index.image(&id)).ok_or_else(|| ImageError::no_such_image(key))
    }

    /// The same, but only the id.
    pub fn id_of(&self, key: &str) -> Option<String> {
        self.index().find(key)
    }

    /// The same, and protects the image from removal as long as the [`ImagePin`] lives.
    pub fn resolve_and_hold(&self, key: &str) -> Result<(Image, ImagePin)> {
        let image = self.resolve(key)?;
        let hold = self.hold([image.id.clone()]);
        // It may have been removed before we held it, so look again.
        Ok((self.resolve(&image.id).map_err(|_| ImageError::no_such_image(key))?, hold))
    }

    /// The file of a new image whose layers are here.
    pub(crate) fn file_of(
        &self,
        index: &Index,
        config: String,
        document: &ImageDocument,
        loaded: bool,
    ) -> ImageFile {
        let layer_sizes: Vec<u64> =
            document.rootfs.diff_ids.iter().map(|diff_id| self.size_of_layer(index, diff_id)).collect();
        let (created_at, size) = (Timestamp::now().0, layer_sizes.iter().sum());
        ImageFile {
            config,
            created_at,
            size,
            layer_sizes,
            built: false,
            loaded,
            taggings: Default::default(),
        }
    }

    /// Stores the digest under which a registry has an image.
    pub(crate) fn name_by_digest(&self, id: &str, name: &Reference, digest: &str) -> Result<()> {
        blocking(|| {
            let mut index = self.change();
            if let Some((file, document)) = index.images.get(id).filter(|(file, _)| file.loaded).cloned() {
                index.insert(&self.root, id, ImageFile { loaded: false, ..file }, document)?;
            }
            index.name(&self.root, &[name.canonical(digest).to_string()], id).map(drop)
        })
    }

    /// Gives an image another name, `name[:tag]`.
    pub fn tag(&self, key: &str, name: &str) -> Result<()> {
        let reference: Reference = name.parse()?;
        if reference.digest().is_some() {
            return Err(ImageError::Invalid(format!(
                "refusing to create a tag with a digest reference: {name:?}"
            )));
        }
        blocking(|| {
            let mut index = self.change();
            let id = index.find(key).ok_or_else(|| ImageError::no_such_image(key))?;
            index.name(&self.root, &[reference.tagged()], &id).map(drop)
        })
    }

    /// Gives an image the tags and digests under which another daemon has it. An archive has no digests, and a service that
    /// names one would pull the image again.
    pub fn adopt_names(&self, id: &str, names: &[Reference]) -> Result<()> {
        let stored =
            |name: &Reference| name.digest().map_or_else(|| name.tagged(), |d| name.canonical(d).to_string());
        let names: Vec<String> = names.iter().map(stored).collect();
        blocking(|| {
            let mut index = self.change();
            let id = index.find(id).ok_or_else(|| ImageError::no_such_image(id))?;
            index.name(&self.root, &names, &id).map(drop)
        })
    }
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
