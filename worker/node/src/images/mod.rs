//! Image operations.

use std::sync::Arc;

use ::image::{Credentials, Image, Platform, Progress, PruneFilter, Removed};
use docker_api::image::{self, PullProgress};
use futures::Stream;
use proto::{
    error::ApiError,
    model::{Event, EventKind, LayerStep, RegistryAuth},
    parse::Reference,
};
use runtime::RuntimeError;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{Local, to_its_end};

fn shown(image: Image) -> image::Image {
    image::Image {
        id: image.id,
        tags: image.tags,
        created_at: image.created_at,
        size: image.size,
        config_json: image.config_json,
        digests: image.digests,
    }
}

/// Parses `os/arch[/variant]`; empty = this machine's.
fn platform(text: &str) -> Result<Platform, ApiError> {
    if text.is_empty() { Ok(Platform::own()) } else { Ok(Platform::parse(text)?) }
}

impl Local {
    /// All images.
    pub fn images(&self) -> Vec<image::Image> {
        self.daemon.runtime.images.store.list().into_iter().map(shown).collect()
    }

    /// A single image.
    ///
    /// # Errors
    /// It does not exist.
    pub fn image(&self, key: &str) -> Result<image::Image, ApiError> {
        Ok(shown(self.daemon.runtime.images.store.resolve(key)?))
    }

    /// Adds a name to an image.
    ///
    /// # Errors
    /// The image does not exist, or the name is invalid.
    pub fn tag_image(&self, source: &str, target: &str) -> Result<(), ApiError> {
        let images = &self.daemon.runtime.images.store;
        images.tag(source, target)?;
        if let Ok(image) = images.resolve(target) {
            self.image_event("tag", &image.id, target);
        }
        Ok(())
    }

    /// Removes an image, or one of its names.
    ///
    /// # Errors
    /// It does not exist, or is in use and `force` is not set.
    pub async fn remove_image(&self, key: String, force: bool) -> Result<Removed, ApiError> {
        let local = self.clone();
        to_its_end(async move {
            let removed = local.daemon.runtime.images.remove(&key, force).await?;
            local.removal_events(&removed);
            Ok::<_, RuntimeError>(removed)
        })
        .await
    }

    /// Removes unused images.
    ///
    /// # Errors
    /// An image could not be deleted.
    pub async fn prune_images(&self, filter: PruneFilter) -> Result<Removed, ApiError> {
        let local = self.clone();
        to_its_end(async move {
            let removed = local.daemon.runtime.images.prune(filter).await?;
            local.removal_events(&removed);
            let event = Event::local(EventKind::Image, "prune", "").with("reclaimed", removed.reclaimed);
            local.daemon.runtime.events().publish(event);
            Ok::<_, RuntimeError>(removed)
        })
        .await
    }

    /// All images of a repository, by their tags.
    ///
    /// # Errors
    /// The registry does not have it, or does not answer.
    pub async fn tags(
        &self,
        repository: &Reference,
        auth: Option<RegistryAuth>,
    ) -> Result<Vec<Reference>, ApiError> {
        let credentials = credentials(auth, repository);
        Ok(self.daemon.runtime.images.registries.tags(repository, credentials.as_ref()).await?)
    }

    /// Pulls images one after another and streams the progress. Stops when the stream is dropped; complete layers are kept
    /// for the next attempt.
    ///
    /// # Errors
    /// The platform is invalid. A later error is the stream's last message.
    pub fn pull_images(
        &self,
        images: Vec<Reference>,
        auth: Option<RegistryAuth>,
        platform: &str,
    ) -> Result<impl Stream<Item = Result<PullProgress, ApiError>> + Send + use<>, ApiError> {
        let platform = self::platform(platform)?;
        let (sender, receiver) = mpsc::channel(64);
        let daemon = Arc::clone(&self.daemon);
        tokio::spawn(async move {
            let hear = |progress| {
                if let Some(message) = told_of(progress) {
                    // Progress of downloads may be dropped for slow clients, but not the few other messages.
                    let _ = sender.try_send(Ok(message));
                }
            };
            for image in images {
                let credentials = credentials(auth.clone(), &image);
                let pulling =
                    daemon.runtime.images.registries.pull(&image, credentials.as_ref(), &platform, &hear);
                let result = tokio::select! {
                    result = pulling => result,
                    () = sender.closed() => return,
                };
                let pulled = match result {
                    Ok(pulled) => pulled,
                    Err(error) => {
                        let _ = sender.send(Err(error.into())).await;
                        return;
                    }
                };
                let name = image.to_string();
                let event = Event::local(EventKind::Image, "pull", &name).with("name", image.name());
                daemon.runtime.events().publish(event);
                let done = PullProgress::Done { digest: pulled.digest, newer: pulled.newer, name };
                if sender.send(Ok(done)).await.is_err() {
                    return;
                }
            }
        });
        Ok(ReceiverStream::new(receiver))
    }

    /// Checks credentials with a registry.
    ///
    /// # Errors
    /// They are refused, or the registry does not answer.
    pub async fn login(&self, auth: RegistryAuth) -> Result<(), ApiError> {
        let credentials = Credentials { username: auth.username, password: auth.password };
        Ok(self.daemon.runtime.images.registries.login(&auth.server, &credentials).await?)
    }

    pub(crate) fn image_event(&self, action: &str, id: &str, name: &str) {
        let event = Event::local(EventKind::Image, action, id);
        self.daemon.runtime.events().publish(if name.is_empty() { event } else { event.with("name", name) });
    }

    fn removal_events(&self, removed: &Removed) {
        for name in &removed.untagged {
            self.image_event("untag", name, name);
        }
        for id in &removed.images {
            self.image_event("delete", id, id);
        }
    }
}

/// The credentials, if they are for the image's registry.
fn credentials(auth: Option<RegistryAuth>, reference: &Reference) -> Option<Credentials> {
    let auth = auth.filter(|a| !a.username.is_empty() && a.server == reference.registry())?;
    Some(Credentials { username: auth.username, password: auth.password })
}

fn told_of(progress: Progress) -> Option<PullProgress> {
    Some(match progress {
        Progress::Started { what, from } => PullProgress::Started { what, from },
        Progress::Layer { id, step } => {
            let step = match step {
                LayerStep::Waiting => image::LayerStep::Waiting,
                LayerStep::Exists => image::LayerStep::Exists,
                LayerStep::Downloading { current, total } => image::LayerStep::Downloading { current, total },
                LayerStep::Downloaded => image::LayerStep::Downloaded,
                LayerStep::Complete => image::LayerStep::Complete,
            };
            PullProgress::Layer { id, step }
        }
        // Part of the result.
        Progress::Digest(_) => return None,
    })
}
