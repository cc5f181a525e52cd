//! `docker load`: reads images from archives written by `docker save` (old and new format), and from OCI layouts in a tar.

use std::{collections::BTreeMap, io::Read};

use layout::Entry;
use proto::parse::Reference;
use spool::Spool;

use crate::{ImageDocument, ImageError, ImageStore, Result, digest_of, manifest::Platform, space::Space};

mod layout;
mod spool;

pub use spool::MAX_TEXT;

/// An image that was loaded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loaded {
    /// Its id.
    pub id: String,
    /// Its tags, `name:tag`.
    pub tags: Vec<String>,
    /// Tags that were taken from another image which thereby lost its last name: the tag, and that image's id.
    pub renamed: Vec<(String, String)>,
}

/// Where an image comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Archive,
    Registry,
}

impl ImageStore {
    /// Loads all images of an archive, a tar, compressed or not. If an image comes for several platforms, only that for
    /// `platform` is loaded. Blocks.
    pub fn load(&self, archive: impl Read, platform: &Platform) -> Result<Vec<Loaded>> {
        let dir = self.staging("load-")?;
        let space = Space::of(dir.path(), self.limit)?;
        let spool = Spool::read(dir, archive, &space)?;
        let entries = layout::entries(&spool, platform)?;
        let mut loaded = Vec::new();
        for entry in entries {
            loaded.push(self.load_one(&spool, entry)?);
        }
        Ok(loaded)
    }

    fn load_one(&self, spool: &Spool, entry: Entry) -> Result<Loaded> {
        let config = spool.text(&entry.config)?;
        let document = read_document(&config)?;
        let diff_ids = &document.rootfs.diff_ids;
        if diff_ids.len() != entry.layers.len() {
            return Err(ImageError::BadArchive(format!(
                "an image has {} layers, its configuration names {}",
                entry.layers.len(),
                diff_ids.len()
            )));
        }
        let _hold = self.hold(diff_ids.iter().cloned());
        for (diff_id, layer) in diff_ids.iter().zip(&entry.layers) {
            if !self.has_layer(diff_id) {
                self.add_layer(spool.open(layer)?, diff_id)?;
            }
        }
        self.install_from(Source::Archive, config, document, &entry.names, entry.digest.as_deref())
    }

    /// Creates an image that was pulled.
    pub(super) fn install(
        &self,
        config: String,
        document: ImageDocument,
        names: &[Reference],
        digest: Option<&str>,
    ) -> Result<Loaded> {
        self.install_from(Source::Registry, config, document, names, digest)
    }

    /// Creates an image from its configuration. All its layers must be here and held. `digest` is that of its manifest.
    fn install_from(
        &self,
        source: Source,
        config: String,
        document: ImageDocument,
        names: &[Reference],
        digest: Option<&str>,
    ) -> Result<Loaded> {
        let id = digest_of(config.as_bytes());
        let mut index = self.change();
        let file = self.file_of(&index, config, &document, source == Source::Archive);
        index.insert(&self.root, &id, file, document)?;
        // An image that was requested by digest is not necessarily the one that has the tag.
        let tags: Vec<String> =
            names.iter().filter(|name| name.digest().is_none()).map(Reference::tagged).collect();
        let canonical =
            digest.into_iter().flat_map(|d| names.iter().map(|name| name.canonical(d).to_string()));
        let all: Vec<String> = tags.iter().cloned().chain(canonical).collect();
        let renamed = index.name(&self.root, &all, &id)?;
        Ok(Loaded {
            id,
            tags,
            renamed: renamed.into_iter().filter(|(name, _)| !name.contains('@')).collect(),
        })
    }
}

/// For the fuzz target: reads an archive without storing its images.
#[cfg(any(test, fuzzing))]
pub(super) fn look(dir: tempfile::TempDir, archive: &[u8], platform: &Platform) {
    let Ok(space) = Space::of(dir.path(), super::UnpackLimit::Bytes(16 << 20)) else { return };
    let Ok(spool) = Spool::read(dir, archive, &space) else { return };
    for entry in layout::entries(&spool, platform).into_iter().flatten() {
        if let Ok(config) = spool.text(&entry.config) {
            let _ = read_document(&config);
        }
    }
}

/// Parses an image's configuration.
pub(super) fn read_document(config: &str) -> Result<ImageDocument> {
    let document: ImageDocument = go_json::from_slice(config)
        .map_err(|e| ImageError::BadImage(format!("unreadable image configuration: {e}")))?;
    let whole = |id: &String| {
        id.strip_prefix("sha256:")
            .is_some_and(|hex| hex.len() == 64 && hex.bytes().all(|b| b.is_ascii_hexdigit()))
    };
    // BuildKit makes images without any layer.
    if (document.rootfs.diff_ids.is_empty() && document.rootfs.kind.is_empty())
        || !document.rootfs.diff_ids.iter().all(whole)
    {
        return Err(ImageError::BadImage("the image's configuration names no layers".to_owned()));
    }
    Ok(document)
}

/// Merges entries with the same configuration into one image that has all their names.
fn merge(entries: Vec<Entry>) -> Vec<Entry> {
    let mut merged: Vec<Entry> = Vec::new();
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    for entry in entries {
        match seen.get(&entry.config) {
            Some(at) => {
                if let Some(known) = merged.get_mut(*at) {
                    let new: Vec<Reference> =
                        entry.names.into_iter().filter(|name| !known.names.contains(name)).collect();
                    known.names.extend(new);
                    known.digest = known.digest.take().or(entry.digest);
                }
            }
            None => {
                seen.insert(entry.config.clone(), merged.len());
                merged.push(entry);
            }
        }
    }
    merged
}
