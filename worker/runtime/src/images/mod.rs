//! The images of this machine, as far as containers and the async runtime have a say in them.

use std::{io::Read, sync::Arc};

use image::{
    BuildContext, Credentials, IdleImage, Image, ImageError, ImagePin, ImageStore, ImportOptions, Loaded,
    Origin, Peers, Pieces, Platform, Progress, PruneFilter, Registries, RemoveOptions, Removed, UnusedLayers,
    Users,
};
use parking_lot::Mutex;
use proto::{
    model::{Event, EventKind},
    parse::Reference,
};
use tokio::task::spawn_blocking;

use crate::{Events, Result, ShimConfig, table::Table};

mod copy;
mod refresh;

pub use refresh::Freshness;

/// Pulls images for containers, and removes none that a container uses.
#[derive(Debug)]
pub struct Images {
    /// To remove images, use [`Images::remove`].
    pub store: Arc<ImageStore>,
    /// The client for registries.
    pub registries: Registries,
    peers: Mutex<Option<Arc<dyn Peers>>>,
    refreshing: refresh::Attempts,
    table: Arc<Table>,
    events: Arc<Events>,
}

impl Images {
    /// Blocks.
    pub(crate) fn open(config: &ShimConfig, table: Arc<Table>, events: Arc<Events>) -> Result<Self> {
        let store = Arc::new(ImageStore::open(config.data_root.join("images"), config.unpack_limit)?);
        let registries = Registries::new(store.clone(), config.registries.clone());
        let (peers, refreshing) = Default::default();
        Ok(Self { store, registries, peers, refreshing, table, events })
    }

    /// Sets the other nodes from which images may be copied.
    pub fn set_peers(&self, peers: Option<Arc<dyn Peers>>) {
        *self.peers.lock() = peers;
    }

    /// The other nodes, if there may be any.
    pub fn peers(&self) -> Option<Arc<dyn Peers>> {
        self.peers.lock().clone()
    }

    /// Runs blocking work with the store.
    async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ImageStore) -> image::Result<T> + Send + 'static,
    ) -> Result<T> {
        let store = Arc::clone(&self.store);
        Ok(spawn_blocking(move || work(&store)).await??)
    }

    /// Makes an image from an archive of a root file system and returns its id.
    pub async fn import(
        &self,
        archive: impl Read + Send + 'static,
        options: ImportOptions,
    ) -> Result<String> {
        self.with_store(move |store| store.import(archive, &options)).await
    }

    /// Loads the images of an archive.
    pub async fn load(&self, archive: impl Read + Send + 'static, platform: Platform) -> Result<Vec<Loaded>> {
        self.with_store(move |store| store.load(archive, &platform)).await
    }

    /// Writes images as an archive, from which [`Images::load`] and `docker load` restore the same images.
    pub async fn save(&self, keys: &[String]) -> Result<Pieces> {
        let (store, keys) = (Arc::clone(&self.store), keys.to_vec());
        let selection = self.with_store(move |store| store.select(&keys)).await?;
        Ok(image::streamed(move |out| store.save(&selection, out))?)
    }

    /// Unpacks the files sent for a build.
    pub async fn context(&self, archive: impl Read + Send + 'static) -> Result<BuildContext> {
        self.with_store(move |store| BuildContext::open(archive, &store.new_dir())).await
    }

    /// The containers of each image, started or not.
    pub fn users(&self) -> Users {
        self.table.image_users()
    }

    /// Removes a name, and the image with its last name. An error if a container uses the image.
    pub async fn remove(&self, key: &str, options: RemoveOptions) -> Result<Removed> {
        let key = key.to_owned();
        self.remove_with(move |store, users| store.remove(&key, options, users)).await
    }

    /// Removes unused images that match the filter.
    pub async fn prune(&self, filter: PruneFilter) -> Result<Removed> {
        self.remove_with(move |store, users| store.prune(&filter, users)).await
    }

    /// Removes an idle image, unless it has been put to use since.
    pub async fn evict(&self, image: IdleImage) -> Result<Removed> {
        self.remove_with(move |store, users| store.evict(&image, users)).await
    }

    async fn remove_with(
        &self,
        remove: impl FnOnce(&ImageStore, &Users) -> image::Result<(Removed, UnusedLayers)> + Send + 'static,
    ) -> Result<Removed> {
        let exclusive = self.table.removal.write().await;
        let users = self.table.image_users();
        let (removed, layers) = self.with_store(move |store| remove(store, &users)).await?;
        // Deleting the layers may take long. Meanwhile containers can be created.
        drop(exclusive);
        Ok(Removed { reclaimed: spawn_blocking(move || layers.delete()).await??, ..removed })
    }

    /// Deletes layers that a crash has left. All containers must be in the table.
    pub(crate) async fn sweep(&self) {
        let users = self.table.image_users();
        match self.with_store(move |store| store.remove_unused_layers(&users, &mut Removed::default())).await
        {
            Ok(unused) => unused.delete_in_background(),
            Err(error) => {
                tracing::warn!(%error, "cannot remove unused layers; tried again with the next image")
            }
        }
    }

    /// Returns the image, and pulls it if it is not here.
    pub(crate) async fn ensure(
        &self,
        reference: &str,
        credentials: Option<Credentials>,
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> image::Result<(Image, ImagePin)> {
        // A string that is no valid name can only be an id.
        if let (None, Ok(name)) = (self.store.id_of(reference), reference.parse::<Reference>()) {
            let pulled = self.pull_missing(&name, credentials.as_ref(), progress).await;
            pulled.map_err(|why| ImageError::NoSuchImage { image: name.to_string(), why })?;
        }
        self.store.resolve_and_hold(reference).inspect(|(image, _)| self.store.touch(&image.id))
    }

    /// Pulls an image unless it is here, or says why the registry has not given it.
    async fn pull_missing(
        &self,
        name: &Reference,
        credentials: Option<&Credentials>,
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> std::result::Result<(), String> {
        self.registries.ensure(name, credentials, progress).await.map_err(copy::reason)?;
        self.pulled(name);
        Ok(())
    }

    pub(crate) async fn refresh(
        &self,
        reference: &str,
        credentials: Option<&Credentials>,
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Freshness {
        let Some(name) = reference.parse::<Reference>().ok().filter(|name| name.digest().is_none()) else {
            return Freshness::Current;
        };
        let attempt = async {
            match (self.store.origin(&name), self.peers()) {
                (Some(Origin::Registry), _) => match self.pull_if_moved(&name, credentials, progress).await {
                    Ok(()) => Freshness::Current,
                    Err(error) => Freshness::Unchecked(error.to_string()),
                },
                (Some(Origin::Here { .. }), _) => match self.rival(&name).await {
                    Some(node) => Freshness::Rivalled(node),
                    None if name.names_registry() => Freshness::Own,
                    None => Freshness::Current,
                },
                (Some(Origin::Copy { from, at }), _) => {
                    self.renew_copy(&name, (from, at), credentials, progress).await
                }
                // What looks like a tag may be an id.
                (None, Some(peers)) if self.store.id_of(reference).is_none() => {
                    self.obtain(&*peers, &name, credentials, progress).await
                }
                (None, _) => Freshness::Current,
            }
        };
        self.refreshing.share(name.tagged(), credentials, attempt).await
    }

    /// Asks before it pulls: the question has a time limit, and the usual answer needs no room on the disk.
    async fn pull_if_moved(
        &self,
        name: &Reference,
        credentials: Option<&Credentials>,
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<()> {
        let there = name.canonical(&self.registries.resolve(name, credentials).await?.digest);
        let here = self.store.id_of(&name.tagged());
        if here.is_none() || here != self.store.id_of(&there.to_string()) {
            self.pull(name, credentials, progress).await?;
        }
        Ok(())
    }

    async fn pull(
        &self,
        name: &Reference,
        credentials: Option<&Credentials>,
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<()> {
        self.registries.pull(name, credentials, &Platform::own(), progress).await?;
        self.pulled(name);
        Ok(())
    }

    fn pulled(&self, name: &Reference) {
        let event = Event::local(EventKind::Image, "pull", &name.to_string());
        self.events.publish(event.with("name", name.name()));
    }
}
