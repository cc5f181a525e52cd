//! Image operations that also need to know which containers use an image.

use std::{io::Read, sync::Arc};

use proto::model::EventKind;
use tokio::{sync::mpsc, task::spawn_blocking};

use super::{
    Pieces, ShimRuntime,
    files::{AHEAD, Sender},
    panicked,
};
use crate::{
    ContainerState, Credentials, Event, Image, ImagePin, ImageStore, ImportOptions, Loaded, Platform,
    Progress, PruneFilter, Reference, Registries, Removed, Result, RuntimeError, Users, image::Doomed,
};

/// Deletes the layers of removed images, which may take long. Meanwhile containers can be created.
async fn delete((mut removed, doomed): (Removed, Doomed)) -> Result<Removed> {
    removed.reclaimed = spawn_blocking(move || doomed.delete()).await.map_err(panicked)??;
    Ok(removed)
}

impl ShimRuntime {
    /// The image store. To remove images, use [`ShimRuntime::remove_image`], which respects containers that use them.
    pub fn images(&self) -> &Arc<ImageStore> {
        &self.images
    }

    /// The client for registries.
    pub fn registries(&self) -> &Registries {
        &self.registries
    }

    /// Makes an image from an archive of a root file system and returns its id.
    pub async fn import(
        &self,
        archive: impl Read + Send + 'static,
        options: ImportOptions,
    ) -> Result<String> {
        let images = Arc::clone(&self.images);
        spawn_blocking(move || images.import(archive, &options)).await.map_err(panicked)?
    }

    /// Loads the images of an archive.
    pub async fn load(&self, archive: impl Read + Send + 'static, platform: Platform) -> Result<Vec<Loaded>> {
        let images = Arc::clone(&self.images);
        spawn_blocking(move || images.load(archive, &platform)).await.map_err(panicked)?
    }

    /// Writes images as an archive, from which [`ShimRuntime::load`] and `docker load` restore the same images.
    ///
    /// # Errors
    /// An image does not exist, or one of its layers cannot be rebuilt. Later errors end the archive.
    pub async fn save(&self, keys: &[String]) -> Result<Pieces> {
        let (images, keys) = (Arc::clone(&self.images), keys.to_vec());
        let chosen = spawn_blocking(move || images.select(&keys)).await.map_err(panicked)??;
        let (pieces, archive) = mpsc::channel(AHEAD);
        let images = Arc::clone(&self.images);
        // Only the reader of the archive waits for this.
        drop(spawn_blocking(move || {
            if let Err(error) = images.save(&chosen, Sender::new(pieces.clone())) {
                let _ = pieces.blocking_send(Err(error));
            }
        }));
        Ok(archive)
    }

    /// Removes a name, and the image with its last name. An error if a container uses the image.
    pub async fn remove_image(&self, key: &str, force: bool) -> Result<Removed> {
        let alone = self.alone().await;
        let (images, key, users) = (Arc::clone(&self.images), key.to_owned(), self.users());
        let removed =
            spawn_blocking(move || images.remove(&key, force, &users)).await.map_err(panicked)??;
        drop(alone);
        delete(removed).await
    }

    /// Removes unused images that match the filter.
    pub async fn prune_images(&self, filter: PruneFilter) -> Result<Removed> {
        let alone = self.alone().await;
        let (images, users) = (Arc::clone(&self.images), self.users());
        let removed = spawn_blocking(move || images.prune(&filter, &users)).await.map_err(panicked)??;
        drop(alone);
        delete(removed).await
    }

    pub(super) fn users(&self) -> Users {
        let mut users = Users::default();
        let table = self.table();
        for (id, entry) in &table.containers {
            let map = match *entry.state.borrow() {
                ContainerState::Exited(_) => &mut users.ended,
                ContainerState::Created { .. } | ContainerState::Running { .. } => &mut users.live,
            };
            map.entry(entry.record.image_id.clone()).or_default().push(id.short().to_owned());
        }
        for (id, image) in &table.prepared {
            users.ended.entry(image.clone()).or_default().push(id.short().to_owned());
        }
        users
    }

    /// Returns the image, and pulls it if it is not here.
    pub(super) async fn bring_image(
        &self,
        reference: &str,
        credentials: Option<Credentials>,
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<(Image, ImagePin)> {
        let missing = match self.images.resolve_and_hold(reference) {
            Ok(found) => return Ok(found),
            Err(error) => error,
        };
        // A string that is no valid name can only be an id.
        let Ok(name) = reference.parse::<Reference>() else { return Err(missing) };
        match self.registries.ensure(&name, credentials.as_ref(), progress).await {
            Ok(()) => {
                self.events.publish(
                    Event::local(EventKind::Image, "pull", &name.to_string()).with("name", name.name()),
                );
                self.images.resolve_and_hold(reference)
            }
            Err(error @ RuntimeError::NoSuchImage { .. }) => Err(error),
            Err(error) => Err(RuntimeError::NoSuchImage { image: name.to_string(), why: error.to_string() }),
        }
    }
}
