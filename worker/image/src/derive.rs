//! Building images: adds layers one by one, then creates the image.

use std::io::Read;

use proto::parse::Reference;

use crate::{ImageDocument, ImageError, ImagePin, ImageStore, Result, digest_of, index::ImageFile};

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
    pub fn put(&self, document: ImageDocument, names: &[Reference]) -> Result<String> {
        self.put_image(document, names, false)
    }

    /// The same for an image that was built here, whose steps later builds reuse.
    pub fn put_built(&self, document: ImageDocument, names: &[Reference]) -> Result<String> {
        self.put_image(document, names, true)
    }

    fn put_image(&self, document: ImageDocument, names: &[Reference], built: bool) -> Result<String> {
        let text = document.to_json();
        let id = digest_of(text.as_bytes());
        let mut index = self.change();
        let diff_ids = &document.rootfs.diff_ids;
        if let Some(missing) = diff_ids.iter().find(|diff_id| !self.has_layer(diff_id)) {
            return Err(ImageError::BadImage(format!("this machine does not have the layer {missing}")));
        }
        let file = ImageFile { built, ..self.file_of(&index, text, &document, false) };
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

    /// Looks for a build that has had the steps of `document` and then that of `key`: among the images that were built
    /// here, or only among `sources` (ids). If there is one, `document` gets its layers and its history up to that step.
    /// They are kept as long as the [`ImagePin`] lives.
    pub fn reuse_step(
        &self,
        document: &mut ImageDocument,
        key: &str,
        sources: Option<&[String]>,
    ) -> Option<ImagePin> {
        let keys = || document.history.iter().map(|step| step.cache_key.as_str()).chain([key]);
        let count = document.history.len() + 1;
        let index = self.index();
        let candidates = index.images.iter().filter(|(id, (file, earlier))| {
            sources.map_or(file.built, |sources| sources.contains(id))
                && earlier.history.iter().take(count).map(|step| step.cache_key.as_str()).eq(keys())
        });
        // The newest, so that a build without the cache renews it.
        let (_, (_, earlier)) = candidates.max_by_key(|(_, (file, _))| file.created_at)?;
        let (history, later) = earlier.history.split_at_checked(count)?;
        let later_layers = later.iter().filter(|step| !step.empty_layer).count();
        let layers =
            earlier.rootfs.diff_ids.get(..earlier.rootfs.diff_ids.len().checked_sub(later_layers)?)?;
        let (history, layers) = (history.to_vec(), layers.to_vec());
        drop(index);
        let pin = self.hold(layers.clone());
        // One may have been removed before we held it.
        if !layers.iter().all(|layer| self.has_layer(layer)) {
            return None;
        }
        document.created = history.last()?.created.clone();
        (document.history, document.rootfs.diff_ids) = (history, layers);
        Some(pin)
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
        for key in ["one", "two"] {
            let (layer, _pin) = store.add(layer(key)).unwrap();
            document.add_step(key, "", Some(layer));
            document.history.last_mut().unwrap().cache_key = key.to_owned();
        }
        let reused = |keys: &[&str], sources: Option<&[String]>| {
            let mut again = ImageDocument::scratch();
            keys.iter().all(|key| store.reuse_step(&mut again, key, sources).is_some()).then_some(again)
        };
        let id = store.put(document.clone(), &[]).unwrap();
        assert_eq!(reused(&["one"], None), None, "only a build here is trusted without being named");
        assert_eq!(reused(&["one", "two"], Some(&[id])).unwrap(), document);
        store.put_built(document.clone(), &[]).unwrap();
        assert_eq!(reused(&["one"], None).unwrap().rootfs.diff_ids, document.rootfs.diff_ids[..1]);
        assert_eq!((reused(&["two"], None), reused(&["one"], Some(&[]))), (None, None));
        document.rootfs.diff_ids.push("sha256:00".to_owned());
        assert!(store.put(document, &[]).is_err());
    }
}
