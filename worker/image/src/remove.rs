//! `docker image rm` and `docker image prune`, with Docker's rules and messages.

use std::collections::{BTreeMap, BTreeSet};

use proto::parse::Reference;

use crate::{
    ImageError, ImageStore, Result,
    digest::hex_of,
    index::{Index, repository},
    layers::UnusedLayers,
};

/// The containers that use images, by image id.
#[derive(Debug, Clone, Default)]
pub struct Users {
    /// Short ids of running containers, and of those about to run.
    pub live: BTreeMap<String, Vec<String>>,
    /// Short ids of containers that have ended.
    pub ended: BTreeMap<String, Vec<String>>,
}

/// How an image is removed.
#[derive(Debug, Clone, Copy, Default)]
pub struct RemoveOptions {
    /// Even if it has several names, or a container that has ended.
    pub force: bool,
    /// Keep the images without a name from which it was built.
    pub keep_parents: bool,
}

/// The result of a removal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Removed {
    /// Removed names.
    pub untagged: Vec<String>,
    /// The image that each of them has named.
    pub untagged_ids: Vec<String>,
    /// Deleted images.
    pub images: Vec<String>,
    /// Deleted images and layers.
    pub deleted: Vec<String>,
    /// Total size of the deleted layers in bytes.
    pub reclaimed: u64,
}

impl Removed {
    fn add_untagged(&mut self, names: Vec<String>, id: &str) {
        self.untagged_ids.extend(names.iter().map(|_| id.to_owned()));
        self.untagged.extend(names);
    }
}

/// Which unused images `docker image prune` removes.
#[derive(Debug, Clone, Default)]
pub struct PruneFilter {
    /// Also those that have a tag.
    pub all: bool,
    /// Only those made before this time, in ms since the epoch.
    pub until: Option<u64>,
    /// Only those with all of these labels; a label without a value matches any.
    pub labels: Vec<(String, Option<String>)>,
    /// Only those with none of these labels.
    pub not_labels: Vec<(String, Option<String>)>,
    /// Not those with these ids.
    pub keep: BTreeSet<String>,
}

fn short(id: &str) -> &str {
    hex_of(id).get(..12).unwrap_or(id)
}

impl ImageStore {
    /// Removes a name, and the image with its last name. An id removes all names of one repository, or with `force` of all
    /// repositories. The caller deletes the layers and adds their size.
    pub fn remove(
        &self,
        key: &str,
        options: RemoveOptions,
        users: &Users,
    ) -> Result<(Removed, UnusedLayers)> {
        let RemoveOptions { force, keep_parents } = options;
        let mut removed = Removed::default();
        {
            let mut index = self.change();
            let id = index.find(key).ok_or_else(|| ImageError::no_such_image(key))?;
            let parent = parent_of(&index, &id);
            match named(&index, key, &id) {
                Some(name) => self.remove_name(&mut index, &id, &name, force, users, &mut removed)?,
                None => self.remove_id(&mut index, &id, force, users, &mut removed)?,
            }
            if !keep_parents {
                self.remove_parents(&mut index, parent, users, &mut removed)?;
            }
        }
        let moved = self.remove_unused_layers(users, &mut removed)?;
        Ok((removed, moved))
    }

    /// Removes an image and its ancestors, up to the first that has a name, a child or a container.
    fn remove_parents(
        &self,
        index: &mut Index,
        mut parent: Option<String>,
        users: &Users,
        removed: &mut Removed,
    ) -> Result<()> {
        while let Some(id) = parent
            && index.names(&id).next().is_none()
            && !index.images.values().any(|(_, document)| document.parent == id)
            && self.user(users, &id).is_none()
        {
            parent = parent_of(index, &id);
            index.delete(&self.root, &id)?;
            removed.images.push(id.clone());
            removed.deleted.push(id);
        }
        Ok(())
    }

    fn remove_name(
        &self,
        index: &mut Index,
        id: &str,
        name: &str,
        force: bool,
        users: &Users,
        removed: &mut Removed,
    ) -> Result<()> {
        let single = is_single(index, id);
        if single
            && !force
            && let Some(container) = self.user(users, id)
        {
            return Err(ImageError::Conflict(format!(
                "conflict: unable to remove repository reference {name:?} (must force) - container {container} is using its \
                 referenced image {}",
                short(id)
            )));
        }
        let mut going = vec![name.to_owned()];
        // When a repository loses its last tag, its digests go too.
        let left = |n: &&str| *n != name && repository(n) == repository(name);
        if !name.contains('@') && index.names(id).filter(left).all(|n| n.contains('@')) {
            going.extend(index.names(id).filter(left).map(str::to_owned));
        }
        index.unname(&self.root, &going)?;
        removed.add_untagged(going, id);
        // An image that a container runs on is kept, now without a name.
        if index.names(id).next().is_none() && self.live_user(users, id).is_none() {
            index.delete(&self.root, id)?;
            removed.images.push(id.to_owned());
            removed.deleted.push(id.to_owned());
        }
        Ok(())
    }

    fn remove_id(
        &self,
        index: &mut Index,
        id: &str,
        force: bool,
        users: &Users,
        removed: &mut Removed,
    ) -> Result<()> {
        let conflict = |how: &str, why: String| {
            Err(ImageError::Conflict(format!("conflict: unable to delete {} ({how}) - {why}", short(id))))
        };
        // Even `force` does not remove the layers of a running container.
        if let Some(container) = self.live_user(users, id) {
            return conflict("cannot be forced", format!("image is being used by {container}"));
        }
        if !force && !is_single(index, id) {
            return conflict("must be forced", "image is referenced in multiple repositories".to_owned());
        }
        if !force && let Some(container) = users.ended.get(id).and_then(|c| c.first()) {
            return conflict(
                "must be forced",
                format!("image is being used by stopped container {container}"),
            );
        }
        self.delete(index, id, removed)
    }

    /// Removes an image with all its names.
    pub(crate) fn delete(&self, index: &mut Index, id: &str, removed: &mut Removed) -> Result<()> {
        let names: Vec<String> = index.names(id).map(str::to_owned).collect();
        index.unname(&self.root, &names)?;
        removed.add_untagged(names, id);
        index.delete(&self.root, id)?;
        removed.images.push(id.to_owned());
        removed.deleted.push(id.to_owned());
        Ok(())
    }

    /// Removes unused images that match the filter. The caller deletes the layers and adds their size.
    pub fn prune(&self, filter: &PruneFilter, users: &Users) -> Result<(Removed, UnusedLayers)> {
        let mut removed = Removed::default();
        {
            let mut index = self.change();
            let ids: Vec<String> = index.images.keys().cloned().collect();
            for id in ids {
                let Some(image) = index.image(&id) else { continue };
                let has = |(name, value): &(String, Option<String>)| {
                    let there = image.document.config.labels.get(name);
                    there.is_some_and(|there| value.as_ref().is_none_or(|value| value == there))
                };
                let wanted = (filter.all || image.tags.is_empty())
                    && filter.until.is_none_or(|until| image.created_at <= until)
                    && filter.labels.iter().all(has)
                    && !filter.not_labels.iter().any(has)
                    && !filter.keep.contains(&id)
                    && self.user(users, &id).is_none();
                if wanted {
                    self.delete(&mut index, &id, &mut removed)?;
                }
            }
        }
        let moved = self.remove_unused_layers(users, &mut removed)?;
        Ok((removed, moved))
    }
}

impl ImageStore {
    fn live_user(&self, users: &Users, id: &str) -> Option<String> {
        match users.live.get(id).and_then(|c| c.first()) {
            Some(container) => Some(format!("running container {container}")),
            None => self.held.has(id).then(|| "a container that is being created".to_owned()),
        }
    }

    /// A container that uses the image.
    pub(crate) fn user(&self, users: &Users, id: &str) -> Option<String> {
        let first = |map: &BTreeMap<String, Vec<String>>| map.get(id).and_then(|c| c.first()).cloned();
        first(&users.live)
            .or_else(|| first(&users.ended))
            .or_else(|| self.held.has(id).then(|| "that is being created".to_owned()))
    }
}

/// The image from which this one was built, if it is here.
fn parent_of(index: &Index, id: &str) -> Option<String> {
    let (_, document) = index.images.get(id)?;
    index.images.contains_key(&document.parent).then(|| document.parent.clone())
}

/// The name that `key` stands for; `None` if it is an id.
fn named(index: &Index, key: &str, id: &str) -> Option<String> {
    let reference: Reference = key.parse().ok()?;
    let name = match reference.digest() {
        Some(digest) => reference.canonical(digest).to_string(),
        None => reference.tagged(),
    };
    (index.tags.get(&name).map(String::as_str) == Some(id)).then_some(name)
}

/// Whether it has at most one tag, and only names of one repository.
fn is_single(index: &Index, id: &str) -> bool {
    let repositories: BTreeSet<&str> = index.names(id).map(repository).collect();
    repositories.len() <= 1 && index.names(id).filter(|name| !name.contains('@')).count() <= 1
}
