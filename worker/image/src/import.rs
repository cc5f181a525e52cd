//! `docker import`: makes an image with a single layer from an archive of a root file system.

use std::io::Read;

use proto::{model::Timestamp, parse::Reference};

use crate::{ImageDocument, ImageStore, Platform, Result, digest_of, index::ImageFile};

/// Options of an import.
#[derive(Debug, Clone, Default)]
pub struct ImportOptions {
    /// `name[:tag]`; if empty, the image has only an id.
    pub reference: String,
    /// A comment for its history.
    pub message: String,
    /// Dockerfile instructions that change its configuration.
    pub changes: Vec<String>,
    /// What its programs are for; `None` for this machine.
    pub platform: Option<Platform>,
}

impl ImageStore {
    /// Creates an image from a tar of a root file system, compressed or not, and returns its id. Blocks.
    pub fn import(&self, archive: impl Read + Send + 'static, options: &ImportOptions) -> Result<String> {
        let reference = match options.reference.as_str() {
            "" => None,
            text => Some(text.parse::<Reference>()?),
        };
        let mut changed = ImageDocument::scratch();
        changed.apply_changes(&options.changes)?;
        let unpacked = self.unpack(archive)?;
        let layer = &unpacked.layer;
        let mut document = ImageDocument::of_layer(changed.config, &layer.diff_id, &options.message);
        if let Some(platform) = &options.platform {
            document.set_platform(platform);
        }
        let text = document.to_json();
        let id = digest_of(text.as_bytes());
        let file = ImageFile {
            config: text,
            created_at: Timestamp::now().0,
            size: layer.size,
            layer_sizes: vec![layer.size],
            built: false,
            loaded: false,
            taggings: Default::default(),
        };
        let mut index = self.change();
        self.commit(&mut index, unpacked)?;
        index.insert(&self.root, &id, file, document)?;
        if let Some(reference) = reference {
            index.name(&self.root, &[reference.tagged()], &id)?;
        }
        Ok(id)
    }
}
