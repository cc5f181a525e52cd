//! Images that may go when the disk is short of space: those that can be had again, or that nobody can ask for.
//!
//! The time of an image's last use is that of its file. Changing that needs no room on the disk.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    time::SystemTime,
};

use crate::{
    ImageStore, Origin, Removed, Result, UnusedLayers, Users,
    index::{Index, image_path},
};

/// An image that this machine may do without.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdleImage {
    /// Its id.
    pub id: String,
    /// Its tags and digests.
    pub names: Vec<String>,
    /// The tags that it was copied under, which no registry gives back.
    pub copied: Vec<String>,
    /// When it arrived, or a container was last started from it.
    pub used_at: SystemTime,
}

impl ImageStore {
    /// Notes that an image is used now.
    pub fn touch(&self, id: &str) {
        // At worst it is removed before another one.
        let _ = File::open(image_path(&self.root, id)).and_then(|file| file.set_modified(SystemTime::now()));
    }

    /// The images that are not originals, the least recently used first. Blocks.
    pub fn idle(&self) -> Vec<IdleImage> {
        let index = self.index();
        let mut origins = BTreeMap::<&str, Vec<_>>::new();
        index.origins().for_each(|(tag, id, origin)| origins.entry(id).or_default().push((tag, origin)));
        let idle = index.images.iter().filter_map(|(id, (file, _))| {
            let mut copied = Vec::new();
            let tags = origins.remove(id.as_str()).unwrap_or_default();
            let names = names_of(&index, id);
            // One that was loaded, imported or committed without a tag is meant to be used by its id.
            let is_pulled = !file.loaded && !names.is_empty();
            if tags.is_empty() && !is_pulled && file.taggings.is_empty() && !file.built {
                return None;
            }
            for (tag, origin) in tags {
                match origin {
                    Origin::Here { .. } => return None,
                    Origin::Copy { .. } => copied.push(tag.to_owned()),
                    Origin::Registry => {}
                }
            }
            Some(IdleImage { id: id.clone(), names, copied, used_at: self.used_at(id)? })
        });
        let mut idle: Vec<_> = idle.collect();
        idle.sort_by_key(|image| image.used_at);
        idle
    }

    /// Removes an idle image, unless it has a container, or was used or named since. The caller deletes the layers and adds
    /// their size.
    pub fn evict(&self, image: &IdleImage, users: &Users) -> Result<(Removed, UnusedLayers)> {
        let IdleImage { id, names, used_at, .. } = image;
        let mut removed = Removed::default();
        {
            let mut index = self.change();
            let is_as_it_was = self.used_at(id) == Some(*used_at) && names_of(&index, id) == *names;
            if !is_as_it_was || self.user(users, id).is_some() {
                return Ok(Default::default());
            }
            self.delete(&mut index, id, &mut removed)?;
        }
        let moved = self.remove_unused_layers(users, &mut removed)?;
        Ok((removed, moved))
    }

    fn used_at(&self, id: &str) -> Option<SystemTime> {
        fs::metadata(image_path(&self.root, id)).and_then(|file| file.modified()).ok()
    }
}

fn names_of(index: &Index, id: &str) -> Vec<String> {
    index.names(id).map(str::to_owned).collect()
}
