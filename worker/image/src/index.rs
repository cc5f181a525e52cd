//! The index of the image store: images and their names, in memory and on disk.

use std::{
    collections::BTreeMap,
    fs,
    ops::{Deref, DerefMut},
    path::Path,
    sync::Arc,
};

use concurrency::blocking;
use durable::Loaded;
use parking_lot::{Mutex, MutexGuard};
use proto::{model::Timestamp, parse::Reference};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::{Image, ImageDocument, ImageError, Result, digest::hex_of, digest_of, origin::Tagging};

/// The file with the names of all images.
const TAGS_FILE: &str = "tags.json";

/// The stored file of an image.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ImageFile {
    /// Its configuration; the digest of this text is the image's id.
    pub config: String,
    /// When it was stored here, in ms since the epoch.
    pub created_at: u64,
    /// Total size of its unpacked layers in bytes.
    pub size: u64,
    /// Size of each layer, lowest first.
    #[serde(default)]
    pub layer_sizes: Vec<u64>,
    /// It was built here, so its history is the build cache. Release 1.0 had a list of steps instead.
    #[serde(
        default,
        alias = "steps",
        deserialize_with = "flag_or_list",
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub built: bool,
    /// It came from an archive. If it has a digest, that does not mean that a registry has it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub loaded: bool,
    /// How it got its tags. One that it has lost stays here until it gets another.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub taggings: BTreeMap<String, Tagging>,
}

fn flag_or_list<'de, D: serde::Deserializer<'de>>(deserializer: D) -> std::result::Result<bool, D::Error> {
    let value = serde_json::Value::deserialize(deserializer)?;
    Ok(value.as_bool().unwrap_or(value.is_array()))
}

/// Images by id, and ids by name. A name is `name:tag`, or `name@digest` for an image that a registry has under that digest.
#[derive(Debug, Clone, Default)]
pub struct Index {
    pub images: BTreeMap<String, (ImageFile, ImageDocument)>,
    pub tags: BTreeMap<String, String>,
    /// Sizes of the layers that this process has unpacked.
    pub fresh: BTreeMap<String, u64>,
}

/// A writer's copy of the index, which replaces that of the readers when it is dropped. It is only changed after the disk, so it
/// is right after an error too.
pub struct Change<'a> {
    index: Index,
    readers: &'a Mutex<Arc<Index>>,
    watchers: &'a watch::Sender<bool>,
    _turn: MutexGuard<'a, ()>,
}

impl<'a> Change<'a> {
    pub fn new(
        index: Index,
        readers: &'a Mutex<Arc<Index>>,
        watchers: &'a watch::Sender<bool>,
        turn: MutexGuard<'a, ()>,
    ) -> Self {
        Self { index, readers, watchers, _turn: turn }
    }
}

impl Deref for Change<'_> {
    type Target = Index;

    fn deref(&self) -> &Index {
        &self.index
    }
}

impl DerefMut for Change<'_> {
    fn deref_mut(&mut self) -> &mut Index {
        &mut self.index
    }
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        *self.readers.lock() = Arc::new(std::mem::take(&mut self.index));
        self.watchers.send_modify(|_| {});
    }
}

impl Index {
    /// Reads the store's directory. Damaged files are set aside; their images can be pulled again.
    pub fn load(root: &Path) -> Result<Self> {
        let mut index = Self::default();
        let failed = |e: durable::ReadError| ImageError::Io {
            what: "open the images".to_owned(),
            cause: e.to_string(),
        };
        let images = root.join("images");
        for entry in fs::read_dir(&images).map_err(ImageError::io("read", &images))? {
            let path = entry.map_err(ImageError::io("read", &images))?.path();
            if path.extension().is_none_or(|ext| ext != "json") {
                continue;
            }
            let Some(hex) = path.file_stem().and_then(|stem| stem.to_str()) else { continue };
            let id = format!("sha256:{hex}");
            match durable::load_or_set_aside(&path, |text| image_file(&id, text)).map_err(failed)? {
                Loaded::Whole(image) => drop(index.images.insert(id, image)),
                Loaded::Absent => {}
                Loaded::Damaged(aside) => {
                    tracing::error!("{aside}; the image is no longer known: pull or load it again");
                }
            }
        }
        let path = root.join(TAGS_FILE);
        let tags = durable::load_or_set_aside(&path, |text| {
            // For stores of earlier versions. If the disk is full already, the writer is told.
            let _ = durable::reserve(&path, text.len(), durable::PRIVATE);
            serde_json::from_slice(text)
        });
        if let Loaded::Damaged(aside) = tags.map_err(failed)?.map(|tags| index.tags = tags) {
            tracing::error!(
                "{aside}; images have lost their names: pull or load them again, or rnctl tag ID NAME"
            );
        }
        index.tags.retain(|_, id| index.images.contains_key(id));
        Ok(index)
    }

    /// Writes an image's file and adds the image.
    pub fn insert(
        &mut self,
        root: &Path,
        id: &str,
        mut file: ImageFile,
        document: ImageDocument,
    ) -> Result<()> {
        // An image that arrives again keeps its tags.
        if let Some((known, _)) = self.images.get(id).filter(|_| file.taggings.is_empty()) {
            file.taggings = known.taggings.clone();
        }
        let path = image_path(root, id);
        let text = serde_json::to_vec(&file).unwrap_or_default();
        blocking(|| durable::save(&path, &text, durable::PRIVATE)).map_err(ImageError::io("write", &path))?;
        self.images.insert(id.to_owned(), (file, document));
        Ok(())
    }

    /// Removes an image and its file.
    pub fn delete(&mut self, root: &Path, id: &str) -> Result<()> {
        let path = image_path(root, id);
        durable::remove(&path).map_err(ImageError::io("remove", &path))?;
        self.images.remove(id);
        Ok(())
    }

    /// Gives an image these names. Returns each name that was the last one of another image, with that image's id.
    pub fn name(&mut self, root: &Path, names: &[String], id: &str) -> Result<Vec<(String, String)>> {
        self.name_as(root, names, id, &Tagging { at: Timestamp::now().0, copied_from: None })
    }

    /// The same, and says how it got them.
    pub fn name_as(
        &mut self,
        root: &Path,
        names: &[String],
        id: &str,
        tagging: &Tagging,
    ) -> Result<Vec<(String, String)>> {
        let mut new = names.iter().filter(|name| !name.contains('@')).peekable();
        // First, so that no crash leaves a copy that looks like an original.
        if let Some((mut file, document)) = new.peek().and(self.images.get(id)).cloned() {
            file.taggings.retain(|tag, _| self.tags.get(tag).is_some_and(|to| to == id));
            file.taggings.extend(new.map(|tag| (tag.clone(), tagging.clone())));
            self.insert(root, id, file, document)?;
        }
        let (mut tags, mut orphans) = (self.tags.clone(), Vec::new());
        for name in names {
            match tags.insert(name.clone(), id.to_owned()) {
                Some(old) if old != id => orphans.push((name.clone(), old)),
                _ => {}
            }
        }
        self.replace_tags(root, tags)?;
        orphans.retain(|(_, old)| !self.tags.values().any(|to| to == old));
        Ok(orphans)
    }

    /// Removes these names. Works on a full disk.
    pub fn unname(&mut self, root: &Path, names: &[String]) -> Result<()> {
        let mut tags = self.tags.clone();
        names.iter().for_each(|name| drop(tags.remove(name)));
        self.replace_tags(root, tags)
    }

    fn replace_tags(&mut self, root: &Path, tags: BTreeMap<String, String>) -> Result<()> {
        let (path, text) = (root.join(TAGS_FILE), serde_json::to_vec_pretty(&tags).unwrap_or_default());
        durable::save_and_reserve(&path, &text, durable::PRIVATE).map_err(ImageError::io("write", &path))?;
        self.tags = tags;
        Ok(())
    }

    /// Finds an image by name, id, or unique prefix of an id.
    pub fn find(&self, key: &str) -> Option<String> {
        if let Ok(reference) = key.parse::<Reference>() {
            let name = match reference.digest() {
                Some(digest) => reference.canonical(digest).to_string(),
                None => reference.tagged(),
            };
            if let Some(id) = self.tags.get(&name) {
                return Some(id.clone());
            }
            // `name@<image id>`: the image must also have this name.
            if let Some(digest) = reference.digest()
                && self.images.contains_key(digest)
                && self.names(digest).any(|name| repository(name) == reference.name())
            {
                return Some(digest.to_owned());
            }
        }
        let prefix = hex_of(key);
        if prefix.is_empty() || !prefix.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return None;
        }
        let mut matching = self.images.keys().filter(|id| hex_of(id).starts_with(prefix));
        match (matching.next(), matching.next()) {
            (Some(id), None) => Some(id.clone()),
            _ => None,
        }
    }

    /// All names of an image.
    pub fn names<'a>(&'a self, id: &'a str) -> impl Iterator<Item = &'a str> {
        self.tags.iter().filter(move |(_, to)| *to == id).map(|(name, _)| name.as_str())
    }

    /// The public description of an image.
    pub fn image(&self, id: &str) -> Option<Image> {
        let (file, document) = self.images.get(id)?;
        let mut layers: Vec<std::path::PathBuf> = Vec::new();
        for diff_id in document.rootfs.diff_ids.iter().rev() {
            // Overlayfs accepts each directory only once. If a layer occurs twice, the lower one is hidden anyway.
            let layer = hex_of(diff_id).into();
            if !layers.contains(&layer) {
                layers.push(layer);
            }
        }
        let (digests, tags) = self.names(id).map(str::to_owned).partition(|name| name.contains('@'));
        Some(Image {
            id: id.to_owned(),
            tags,
            digests,
            created_at: document.created_at().unwrap_or(file.created_at),
            size: file.size,
            config_json: file.config.clone(),
            document: document.clone(),
            layers,
        })
    }

    /// Size of a layer that belongs to one of our images.
    pub fn layer_size(&self, diff_id: &str) -> Option<u64> {
        self.images.values().find_map(|(file, document)| {
            let at = document.rootfs.diff_ids.iter().position(|id| id == diff_id)?;
            match file.layer_sizes.get(at) {
                Some(size) => Some(*size),
                None => (document.rootfs.diff_ids.len() == 1).then_some(file.size),
            }
        })
    }
}

/// The name without its tag or digest.
pub fn repository(name: &str) -> &str {
    let name = name.split_once('@').map_or(name, |(name, _)| name);
    match name.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => repository,
        _ => name,
    }
}

/// Parses an image's file; an error if the configuration does not match the id.
fn image_file(id: &str, text: &[u8]) -> std::result::Result<(ImageFile, ImageDocument), String> {
    let file: ImageFile = serde_json::from_slice(text).map_err(|e| e.to_string())?;
    match digest_of(file.config.as_bytes()) {
        digest if digest == id => {}
        digest => return Err(format!("its configuration has the digest {digest}")),
    }
    let document = go_json::from_slice(&file.config).map_err(|e| e.to_string())?;
    Ok((file, document))
}

pub fn image_path(root: &Path, id: &str) -> std::path::PathBuf {
    root.join("images").join(format!("{}.json", hex_of(id)))
}
