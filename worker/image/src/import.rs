//! `docker import`: makes an image with a single layer from an archive of a root file system.

use std::io::Read;

use proto::{model::Timestamp, parse::Reference};

use crate::{ImageConfig, ImageDocument, ImageStore, Platform, Result, changes, digest_of, index::ImageFile};

/// Options of an import.
#[derive(Debug, Clone, Default)]
pub struct ImportOptions {
    /// `name[:tag]`; if empty, the image has only an id.
    pub reference: String,
    /// A comment for its history.
    pub message: String,
    /// Dockerfile instructions to apply: CMD, ENTRYPOINT, ENV, EXPOSE, LABEL, STOPSIGNAL, USER, VOLUME, WORKDIR.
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
        let mut config = ImageConfig::default();
        for change in &options.changes {
            changes::apply(&mut config, change)?;
        }
        let unpacked = self.unpack(archive)?;
        let layer = &unpacked.layer;
        let mut document = ImageDocument::of_layer(config, &layer.diff_id, &options.message);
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
            steps: Vec::new(),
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
