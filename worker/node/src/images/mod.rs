//! Images: on this machine, in archives and in registries. Every change publishes its event.

mod collect;
mod commit;

use std::{collections::BTreeMap, io::Read, sync::Arc};

use concurrency::blocking;
use futures::{Stream, StreamExt, future::ready};
use image::{
    Chunks, Credentials, Image, ImageError, ImportOptions, Loaded, Part, Pieces, Platform, Progress,
    PruneFilter, Pushed, RegistryConfig, RemoveOptions, Removed, Resolved, SearchResult, SharedImage,
    is_repository,
};
use proto::{
    error::{ApiError, Kind},
    model::{ContainerId, Event, EventKind, ImageView, PullProgress, PushProgress, RegistryAuth},
    parse::Reference,
};
use runtime::ShimRuntime;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, WatchStream};

pub use self::{collect::Scope, commit::CommitOptions};
use crate::{containers::Containers, internal};

/// Messages of progress buffered for a client. A slower one misses some about layers, but no result.
const PROGRESS_BUFFER: usize = 64;

/// The progress of a pull or a push, which stops when this is dropped.
pub type Transfer<T> = ReceiverStream<Result<T, ApiError>>;

/// The images of this machine. Cheap to clone. A `key` is a name, an id or the start of one; a `platform` is
/// `os/arch[/variant]`, or empty for this machine's.
#[derive(Clone)]
pub struct Images {
    pub(crate) runtime: Arc<ShimRuntime>,
    pub(crate) containers: Containers,
}

impl Images {
    /// Newest first.
    pub fn list(&self) -> Vec<ImageView> {
        self.runtime.images.store.list().into_iter().map(view).collect()
    }

    /// The ids of an image and of those that were built or committed on it, directly or not.
    pub fn descendants(&self, key: &str) -> Vec<String> {
        let store = &self.runtime.images.store;
        let (mut found, mut others) = (Vec::from_iter(store.id_of(key)), store.list());
        while let Some(n) = others.iter().position(|image| found.contains(&image.document.parent)) {
            found.push(others.swap_remove(n).id);
        }
        found
    }

    /// A single image.
    pub fn get(&self, key: &str) -> Result<ImageView, ApiError> {
        Ok(view(self.runtime.images.store.resolve(key)?))
    }

    /// Fails if there is such an image, and it is for none of these platforms. No platform stands for any.
    pub fn check_platform(&self, key: &str, wanted: &[Platform]) -> Result<(), ApiError> {
        let Some((Image { document, .. }, first)) =
            self.runtime.images.store.resolve(key).ok().zip(wanted.first())
        else {
            return Ok(());
        };
        let is_same_variant =
            |other: &str| other.is_empty() || ["", other].contains(&document.variant.as_str());
        let fits = |platform: &Platform| document.is_for(platform) && is_same_variant(&platform.variant);
        if wanted.iter().any(fits) {
            return Ok(());
        }
        Err(ApiError::not_found(format!(
            "image with reference {key} was found but does not match the specified platform: wanted {first}, actual: {}/{}",
            document.os, document.architecture
        )))
    }

    /// Its OCI configuration; none if the image was removed by force.
    pub fn config_json(&self, id: &str) -> Option<String> {
        self.runtime.images.store.config_json(id)
    }

    /// Digest and size of each layer of an image, the lowest first.
    pub fn layer_sizes(&self, id: &str) -> Vec<(String, u64)> {
        blocking(|| self.runtime.images.store.layer_sizes(id))
    }

    /// The number of containers by image id.
    pub fn users(&self) -> BTreeMap<String, usize> {
        let image::Users { live, ended } = self.runtime.images.users();
        let mut counts = BTreeMap::new();
        for (image, containers) in live.into_iter().chain(ended) {
            *counts.entry(image).or_default() += containers.len();
        }
        counts
    }

    /// Adds a name to an image.
    pub fn tag(&self, key: &str, name: &str) -> Result<(), ApiError> {
        if reference(name)?.name() == "sha256" {
            return Err(ApiError::invalid(
                "refusing to create an ambiguous tag using digest algorithm as name",
            ));
        }
        blocking(|| self.runtime.images.store.tag(key, name))?;
        self.publish_named("tag", name);
        Ok(())
    }

    /// Gives an image the tags and digests under which another daemon has it.
    pub fn adopt_names(&self, id: &str, names: &[String]) -> Result<(), ApiError> {
        let names: Vec<Reference> = names.iter().map(|name| reference(name)).collect::<Result<_, _>>()?;
        Ok(self.runtime.images.store.adopt_names(id, &names)?)
    }

    /// Removes an image, or one of its names. Completes even if the caller stops waiting.
    pub async fn remove(&self, key: String, options: RemoveOptions) -> Result<Removed, ApiError> {
        let this = self.clone();
        let removal = tokio::spawn(async move {
            Ok(this.runtime.images.remove(&key, options).await.inspect(|r| this.publish_removed(r))?)
        });
        removal.await.map_err(internal)?
    }

    /// Removes unused images. Completes even if the caller stops waiting.
    pub async fn prune(&self, filter: PruneFilter) -> Result<Removed, ApiError> {
        let this = self.clone();
        let removal = tokio::spawn(async move {
            let removed = this.runtime.images.prune(filter).await?;
            this.publish_removed(&removed);
            let event = Event::local(EventKind::Image, "prune", "").with("reclaimed", removed.reclaimed);
            this.runtime.events().publish(event);
            Ok(removed)
        });
        removal.await.map_err(internal)?
    }

    /// Makes an image of a container and returns its id. Completes even if the caller stops waiting, or the
    /// container would stay paused.
    pub async fn commit(
        &self,
        id: ContainerId,
        name: Option<&str>,
        options: CommitOptions,
    ) -> Result<String, ApiError> {
        let (runtime, name) = (self.runtime.clone(), name.map(reference).transpose()?);
        let definition = self.containers.watch(&id).map(|status| status.borrow().definition.clone());
        let commit = async move { commit::commit(&runtime, &id, definition.as_ref(), name, options).await };
        tokio::spawn(commit).await.map_err(internal)?
    }

    /// Makes an image of a root file system and returns its id.
    pub async fn import(
        &self,
        archive: impl Read + Send + 'static,
        options: ImportOptions,
    ) -> Result<String, ApiError> {
        let name = options.reference.clone();
        let id = self.runtime.images.import(archive, options).await?;
        self.publish("import", &id, &name);
        Ok(id)
    }

    /// The same for an archive on a web server.
    pub async fn import_from(&self, address: &str, options: ImportOptions) -> Result<String, ApiError> {
        self.import(self.runtime.images.registries.download(address).await?.file, options).await
    }

    /// Loads what [`Images::save`] or `docker save` has written.
    pub async fn load(&self, archive: Chunks, platform: Platform) -> Result<Vec<Loaded>, ApiError> {
        let loaded = self.runtime.images.load(archive, platform).await?;
        for Loaded { id, tags, .. } in &loaded {
            self.publish("load", id, tags.first().unwrap_or(id));
        }
        Ok(loaded)
    }

    /// An archive with these images.
    pub async fn save(&self, keys: &[String]) -> Result<Pieces, ApiError> {
        let pieces = self.runtime.images.save(keys).await?;
        keys.iter().for_each(|key| self.publish_named("save", key));
        Ok(pieces)
    }

    /// Pulls an image or, without tag and digest, all of the repository. An error is the last message; complete
    /// layers are kept for the next attempt.
    pub async fn pull(
        &self,
        name: &str,
        auth: Option<RegistryAuth>,
        platform: &str,
    ) -> Result<Transfer<PullProgress>, ApiError> {
        let name = reference(name)?;
        let credentials = auth.and_then(Credentials::new);
        let names = match name.is_name_only() {
            true => {
                self.runtime.images.registries.tags(&name, credentials.as_ref()).await.map_err(not_pulled)?
            }
            false => vec![name],
        };
        Ok(self.pull_each(names, credentials, self::platform(platform)?))
    }

    pub(crate) fn pull_each(
        &self,
        names: Vec<Reference>,
        credentials: Option<Credentials>,
        platform: Platform,
    ) -> Transfer<PullProgress> {
        let this = self.clone();
        transfer(async move |out| {
            let report = |progress| match progress {
                Progress::Started { what, from } => {
                    _ = out.try_send(Ok(PullProgress::Started { what, from }))
                }
                Progress::Layer { id, step } => _ = out.try_send(Ok(PullProgress::Layer { id, step })),
                // Part of the result, and only for tasks.
                Progress::Digest(_) | Progress::Copying { .. } => {}
            };
            for image in names {
                let pulling =
                    this.runtime.images.registries.pull(&image, credentials.as_ref(), &platform, &report);
                let (pulled, name) = (pulling.await.map_err(not_pulled)?, image.to_string());
                this.publish("pull", &name, image.name());
                let _ = out
                    .send(Ok(PullProgress::Done { digest: pulled.digest, newer: pulled.newer, name }))
                    .await;
            }
            Ok(())
        })
    }

    /// Pushes an image or, without a tag, all of the repository. After an error it goes on with the next tag.
    pub fn push(&self, name: &str, auth: Option<RegistryAuth>) -> Result<Transfer<PushProgress>, ApiError> {
        let (whole, store) = (reference(name)?, &self.runtime.images.store);
        if whole.digest().is_some() {
            return Err(ApiError::invalid("cannot push a digest reference"));
        }
        let repository = whole.name().to_owned();
        let names: Vec<Reference> = match is_repository(name) {
            false => vec![whole],
            true => {
                let prefix = format!("{repository}:");
                let tags = store.list().into_iter().flat_map(|image| image.tags);
                tags.filter(|t| t.strip_prefix(&prefix).is_some_and(|tag| !tag.contains('/')))
                    .map(|tag| reference(&tag))
                    .collect::<Result<_, _>>()?
            }
        };
        let is_missing = names.is_empty() || names.iter().any(|name| store.id_of(&name.tagged()).is_none());
        let (this, credentials) = (self.clone(), auth.and_then(Credentials::new));
        Ok(transfer(async move |out| {
            let missing = format!("An image does not exist locally with the tag: {repository}");
            let _ = out.send(Ok(PushProgress::Started { repository })).await;
            if is_missing {
                return Err(ApiError::not_found(missing));
            }
            let report = |id, step| _ = out.try_send(Ok(PushProgress::Layer { id, step }));
            for name in names {
                let pushed = this.runtime.images.registries.push(&name, credentials.as_ref(), &report).await;
                let done = pushed.map(|Pushed { digest, size }| {
                    this.publish("push", &name.to_string(), name.name());
                    PushProgress::Done { tag: name.tag().unwrap_or("latest").to_owned(), digest, size }
                });
                let _ = out.send(done.map_err(Into::into)).await;
            }
            Ok(())
        }))
    }

    /// What a name stands for in its registry.
    pub async fn resolve(&self, name: &str, auth: Option<RegistryAuth>) -> Result<Resolved, ApiError> {
        let reference = reference(name)?;
        // An image without a registry's name that was loaded or imported is only known here.
        let here = self.runtime.images.store.resolve(name).ok();
        if here.is_some_and(|image| image.digests.is_empty()) && !reference.names_registry() {
            return Err(ApiError::not_found(format!(
                "image {name} was loaded on this node and is not from a registry"
            )));
        }
        let credentials = auth.and_then(Credentials::new);
        let resolved = self.runtime.images.registries.resolve(&reference, credentials.as_ref()).await;
        resolved.map_err(|error| match error {
            ImageError::NoSuchImage { why, .. } => ApiError::not_found(why),
            error => error.into(),
        })
    }

    /// Checks credentials with their registry. Returns the identity token, if it issues one.
    pub async fn login(&self, auth: RegistryAuth) -> Result<Option<String>, ApiError> {
        let server = auth.server.clone();
        Ok(self.runtime.images.registries.login(&server, Credentials::new(auth).as_ref()).await?)
    }

    /// Searches Docker Hub, or the registry that the term begins with.
    pub async fn search(
        &self,
        term: &str,
        limit: u32,
        auth: Option<RegistryAuth>,
    ) -> Result<Vec<SearchResult>, ApiError> {
        let credentials = auth.and_then(Credentials::new);
        Ok(self.runtime.images.registries.search(term, limit, credentials.as_ref()).await?)
    }

    /// Applies new settings to later pulls and pushes.
    pub fn configure(&self, config: RegistryConfig) {
        self.runtime.images.registries.configure(config);
    }

    /// Lets other nodes copy images from this one, or no longer.
    pub fn set_sharing(&self, is_on: bool) {
        self.runtime.images.store.set_sharing(is_on);
    }

    /// The images that other nodes may copy: now, and after each change.
    pub fn shared(&self) -> impl Stream<Item = Vec<SharedImage>> + Send + use<> {
        let (store, mut last) = (self.runtime.images.store.clone(), None);
        WatchStream::new(store.watch_shared()).filter_map(move |_| {
            let now = store.shared();
            ready((last.replace(now.clone()).as_ref() != Some(&now)).then_some(now))
        })
    }

    /// A part of such an image.
    pub fn send(&self, part: Part) -> Result<Pieces, ApiError> {
        let store = self.runtime.images.store.clone();
        Ok(image::streamed(move |out| store.send(&part, out))?)
    }

    fn publish_named(&self, action: &str, key: &str) {
        if let Some(id) = self.runtime.images.store.id_of(key) {
            self.publish(action, &id, key);
        }
    }

    pub(crate) fn publish(&self, action: &str, id: &str, name: &str) {
        let mut event = Event::local(EventKind::Image, action, id);
        if let Ok(image) = self.runtime.images.store.resolve(id) {
            event.attributes.extend(image.document.config.labels);
        }
        self.runtime.events().publish(if name.is_empty() { event } else { event.with("name", name) });
    }

    fn publish_removed(&self, removed: &Removed) {
        for (name, id) in removed.untagged.iter().zip(&removed.untagged_ids) {
            self.publish("untag", id, name);
        }
        for id in &removed.images {
            self.publish("delete", id, id);
        }
    }
}

/// Runs `work` for as long as somebody reads what it sends.
pub(crate) fn transfer<T: Send + 'static, F>(
    work: impl FnOnce(mpsc::Sender<Result<T, ApiError>>) -> F,
) -> Transfer<T>
where
    F: Future<Output = Result<(), ApiError>> + Send + 'static,
{
    let (sender, receiver) = mpsc::channel(PROGRESS_BUFFER);
    let work = work(sender.clone());
    tokio::spawn(async move {
        tokio::select! {
            result = work => if let Err(error) = result { _ = sender.send(Err(error)).await },
            () = sender.closed() => {}
        }
    });
    receiver.into()
}

fn view(Image { id, tags, digests, created_at, size, config_json, .. }: Image) -> ImageView {
    ImageView { id, tags, digests, created_at, size, config_json }
}

pub(crate) fn reference(name: &str) -> Result<Reference, ApiError> {
    Ok(name.parse::<Reference>().map_err(ImageError::from)?)
}

/// Parses `os/arch[/variant]`, or the JSON of newer clients; empty = this machine's.
pub fn platform(text: &str) -> Result<Platform, ApiError> {
    match text {
        "" => Ok(Platform::own()),
        json if json.starts_with('{') => {
            let read: Platform =
                go_json::from_slice(json).map_err(|e| ApiError::invalid(format!("invalid platform: {e}")))?;
            Ok(Platform::parse(&read.to_string())?)
        }
        text => Ok(Platform::parse(text)?),
    }
}

/// As in Docker, an image that is denied is not found: registries do not tell the two apart.
fn not_pulled(error: ImageError) -> ApiError {
    match error {
        ImageError::NoSuchImage { image, why } => {
            ApiError::not_found(format!("manifest for {image} not found: {why}"))
        }
        ImageError::Registry { denied: true, .. } => ApiError { kind: Kind::NotFound, ..error.into() },
        error => error.into(),
    }
}
