//! Lists the images that other nodes may copy, and sends them.

use std::{
    cmp::Reverse,
    io::{self, Write},
};

use tokio::sync::watch;

use super::{Description, Part, SharedImage};
use crate::{Image, ImageError, ImagePin, ImageStore, Origin, Result};

/// zstd's fastest level: still faster than most networks, and about half the bytes.
const COMPRESSION: i32 = 1;

impl ImageStore {
    /// Lets other nodes copy images, or no longer. At first they may not.
    pub fn set_sharing(&self, is_on: bool) {
        self.sharing.send_replace(is_on);
    }

    /// Tells when [`shared`](Self::shared) may have changed.
    pub fn watch_shared(&self) -> watch::Receiver<bool> {
        self.sharing.subscribe()
    }

    /// The tags that other nodes may copy, the latest first. What came from a registry is for that to give or to refuse.
    pub fn shared(&self) -> Vec<SharedImage> {
        if !*self.sharing.borrow() {
            return Vec::new();
        }
        let index = self.index();
        let shared = index.origins().filter_map(|(tag, id, origin)| {
            let (tagged_at, is_copy) = match origin {
                Origin::Registry => return None,
                Origin::Here { at } => (at, false),
                Origin::Copy { at, .. } => (at, true),
            };
            let (_, document) = index.images.get(id)?;
            let (content, architecture) = (document.content(), document.architecture.clone());
            Some(SharedImage { tag: tag.into(), id: id.into(), content, architecture, tagged_at, is_copy })
        });
        let mut shared: Vec<_> = shared.collect();
        shared.sort_by_key(|image| Reverse(image.tagged_at));
        shared
    }

    /// Writes a part of a shared image. Blocks.
    pub fn send(&self, part: &Part, mut out: impl Write) -> io::Result<()> {
        match &part.layer {
            None => {
                let description = self.describe(part).unwrap_or_else(|e| Description::Refused(e.to_string()));
                serde_json::to_writer(&mut out, &description)?;
            }
            Some(layer) => {
                let (image, _pin) = self.shared_image(part).map_err(io::Error::other)?;
                if !image.document.rootfs.diff_ids.contains(layer) {
                    return Err(io::Error::other(format!("{} has no layer {layer:?}", part.name)));
                }
                let (_, tar) = self.layer_tar(layer).map_err(io::Error::other)?;
                zstd::stream::copy_encode(tar, &mut out, COMPRESSION)?;
            }
        }
        out.flush()
    }

    fn describe(&self, part: &Part) -> Result<Description> {
        let (image, _pin) = self.shared_image(part)?;
        let sizes = image.document.rootfs.diff_ids.iter().map(|layer| Ok(self.layer_tar(layer)?.0));
        Ok(Description::Image { tar_sizes: sizes.collect::<Result<_>>()?, config: image.config_json })
    }

    fn shared_image(&self, Part { name, id, .. }: &Part) -> Result<(Image, ImagePin)> {
        let (image, pin) = self.resolve_and_hold(&name.tagged())?;
        match *self.sharing.borrow() && image.id == *id && self.origin(name) != Some(Origin::Registry) {
            true => Ok((image, pin)),
            false => Err(ImageError::Conflict(format!("it does not share {id} as {name}"))),
        }
    }
}
