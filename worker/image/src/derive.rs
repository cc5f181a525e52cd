//! Building images: adds layers one by one, then creates the image.

use std::io::Read;

use proto::parse::Reference;
use serde::{Deserialize, Serialize};

use crate::{ImageDocument, ImageError, ImagePin, ImageStore, Result, digest_of, index::ImageFile};

/// A step of a build, kept as build cache.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuildStep {
    /// Identifies this step together with all earlier ones and their inputs.
    pub key: String,
    /// How many layers the image had after it.
    pub layers: usize,
}

impl ImageStore {
    /// Stores a tar as a layer and returns its digest. The layer is kept as long as the [`ImagePin`] lives or an image uses it.
    /// Blocks.
    pub fn add(&self, archive: impl Read + Send + 'static) -> Result<(String, ImagePin)> {
        let unpacked = self.unpack(archive)?;
        let diff_id = unpacked.layer.diff_id.clone();
        let pin = self.hold([diff_id.clone()]);
        let mut index = self.change();
        let layer = self.commit(&mut index, unpacked)?;
        index.fresh.insert(diff_id.clone(), layer.size);
        Ok((diff_id, pin))
    }

    /// Creates an image from layers that are already stored and returns its id. Blocks.
    pub fn put(&self, document: ImageDocument, steps: Vec<BuildStep>, names: &[Reference]) -> Result<String> {
        let text = document.to_json();
        let id = digest_of(text.as_bytes());
        let mut index = self.change();
        let diff_ids = &document.rootfs.diff_ids;
        if let Some(missing) = diff_ids.iter().find(|diff_id| !self.has_layer(diff_id)) {
            return Err(ImageError::BadImage(format!("this machine does not have the layer {missing}")));
        }
        let file = ImageFile { steps, ..self.file_of(&index, text, &document, false) };
        index.insert(&self.root, &id, file, document)?;
        if !names.is_empty() {
            let names: Vec<String> = names.iter().map(Reference::tagged).collect();
            index.name(&self.root, &names, &id)?;
        }
        Ok(id)
    }

    /// Protects an image and its layers from removal.
    pub fn keep(&self, id: &str, document: &ImageDocument) -> ImagePin {
        self.hold(document.rootfs.diff_ids.iter().cloned().chain([id.to_owned()]))
    }

    /// The image with these layers whose build has ended with this step.
    pub fn built_image(&self, key: &str, layers: &[String]) -> Option<String> {
        let index = self.index();
        let ended = index.images.iter().filter(|(_, (file, document))| {
            file.steps.last().is_some_and(|step| step.key == key) && document.rootfs.diff_ids == layers
        });
        ended.max_by_key(|(_, (file, _))| file.created_at).map(|(id, _)| id.clone())
    }

    /// Looks for this step in the build cache, or only in that of `images` (ids). Returns the layers up to that step, which
    /// are kept as long as the [`ImagePin`] lives.
    pub fn built(&self, key: &str, images: Option<&[String]>) -> Option<(Vec<String>, ImagePin)> {
        let layers = {
            let index = self.index();
            let found = index.images.iter().filter_map(|(id, (file, document))| {
                if images.is_some_and(|images| !images.contains(id)) {
                    return None;
                }
                let step = file.steps.iter().find(|step| step.key == key)?;
                Some((file.created_at, document.rootfs.diff_ids.get(..step.layers)?))
            });
            // The newest, so that a build without the cache renews it.
            found.max()?.1.to_vec()
        };
        let pin = self.hold(layers.clone());
        // One may have been removed before we held it.
        layers.iter().all(|layer| self.has_layer(layer)).then_some((layers, pin))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::UnpackLimit;

    fn layer(name: &str) -> std::io::Cursor<Vec<u8>> {
        let mut tar = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_size(1);
        header.set_mode(0o644);
        tar.append_data(&mut header, name, &b"x"[..]).unwrap();
        std::io::Cursor::new(tar.into_inner().unwrap())
    }

    #[test]
    fn a_build_goes_on_where_an_earlier_one_had_the_same_steps() {
        let dir = tempfile::tempdir().unwrap();
        let store = ImageStore::open(dir.path().to_owned(), UnpackLimit::default()).unwrap();
        let mut document = ImageDocument::scratch();
        let mut steps = Vec::new();
        for (n, key) in ["one", "two"].into_iter().enumerate() {
            let (layer, _pin) = store.add(layer(key)).unwrap();
            document.add_step(key, "", Some(layer));
            steps.push(BuildStep { key: key.to_owned(), layers: n + 1 });
        }
        let id = store.put(document.clone(), steps, &["app:1".parse().unwrap()]).unwrap();
        assert_eq!(store.resolve("app:1").unwrap().document.rootfs.diff_ids.len(), 2);
        let (layers, _pin) = store.built("one", None).unwrap();
        assert_eq!(layers, document.rootfs.diff_ids[..1]);
        assert!(store.built("one", Some(&[])).is_none() && store.built("three", None).is_none());
        assert!(store.built("two", Some(&[id])).is_some());
        document.rootfs.diff_ids.push("sha256:00".to_owned());
        assert!(store.put(document, Vec::new(), &[]).is_err());
    }
}
