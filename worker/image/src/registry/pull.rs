//! Pulling an image.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    time::{Duration, SystemTime},
};

use futures::{StreamExt, TryStreamExt, stream};
use proto::{model::LayerStep, parse::Reference};
use tokio::{sync::OwnedMutexGuard, task::spawn_blocking};

use super::{
    Client, Credentials, LayerDescriptor, Patience, Platform, Registries, Source, blob::BlobDownload,
};
use crate::ImagePin;
use crate::{
    ImageError, Result, archive,
    digest::hex_of,
    manifest::{Descriptor, Manifest, select},
};

/// As dockerd's `max-concurrent-downloads`.
const CONCURRENT: usize = 3;
/// Partial downloads are deleted after this time.
const PARTIAL_LIFE: Duration = Duration::from_secs(24 * 3600);

/// A progress message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// The pull has begun.
    Started {
        /// The tag or digest.
        what: String,
        /// The repository.
        from: String,
    },
    /// The layers come from another node.
    Copying {
        /// Its name.
        from: String,
    },
    /// A layer.
    Layer {
        /// First digits of its digest.
        id: String,
        /// Its state.
        step: LayerStep,
    },
    /// The digest of the image.
    Digest(String),
}

/// The result of a pull.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pulled {
    /// The image's id.
    pub id: String,
    /// Its digest in the registry.
    pub digest: String,
    /// Whether the name stood for another image, or for none, before.
    pub newer: bool,
    /// Tags that were taken from another image which thereby lost its last name: the tag, and that image's id.
    pub renamed: Vec<(String, String)>,
}

const MAX_INDEX_DEPTH: usize = 4;
const PLUGIN_CONFIG: &str = "application/vnd.docker.plugin.v1+json";

impl Registries {
    /// Pulls an image, even if it is already here. `progress` is called with each step.
    pub async fn pull(
        &self,
        image: &Reference,
        credentials: Option<&Credentials>,
        platform: &Platform,
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<Pulled> {
        let _mine = self.locks.lock(&image.to_string()).await;
        self.pull_now(image, credentials, platform, progress).await
    }

    /// Pulls an image unless it is already here.
    pub async fn ensure(
        &self,
        image: &Reference,
        credentials: Option<&Credentials>,
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<()> {
        let _mine = self.locks.lock(&image.to_string()).await;
        if self.store.resolve(&image.to_string()).is_ok() {
            return Ok(());
        }
        self.pull_now(image, credentials, &Platform::own(), progress).await.map(drop)
    }

    async fn pull_now(
        &self,
        image: &Reference,
        credentials: Option<&Credentials>,
        platform: &Platform,
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<Pulled> {
        // Not only after a success: they may be what fills the disk.
        self.forget_old_partials();
        self.ask_in_turn(image, credentials, |source| self.pull_from(source, image, platform, progress)).await
    }

    async fn pull_from(
        &self,
        source: Source,
        image: &Reference,
        platform: &Platform,
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<Pulled> {
        let before = self.store.resolve(&image.to_string()).ok().map(|image| image.id);
        let client = &self.open(&source, Patience::LONG).await?;
        let (bytes, digest) = client.manifest(&source.image).await?;
        let what = image.digest().or(image.tag()).unwrap_or("latest").to_owned();
        progress(Progress::Started { what, from: image.repository() });
        let mut manifest = Manifest::parse(&bytes)?;
        for _ in 0..MAX_INDEX_DEPTH {
            let Manifest::Index(list) = &manifest else { break };
            let chosen = select(list, platform)?.digest.clone();
            let (bytes, _) = client.manifest(&source.image.canonical(&chosen)).await?;
            manifest = Manifest::parse(&bytes)?;
        }
        let Manifest::Image { config, layers } = manifest else {
            return Err(ImageError::BadImage(format!(
                "{image}: more than {MAX_INDEX_DEPTH} indexes within each other"
            )));
        };
        let is_plugin = config.media_type == PLUGIN_CONFIG;
        let config = String::from_utf8(self.configuration(client, &config).await?)
            .map_err(|_| ImageError::BadImage("the image's configuration is not UTF-8".to_owned()))?;
        let (config, _layers) = match is_plugin {
            true => self.plugin_layers(client, &config, &layers, progress).await?,
            false => (config, Vec::new()),
        };
        let document = archive::read_document(&config)?;
        let diff_ids = document.rootfs.diff_ids.clone();
        if diff_ids.len() != layers.len() {
            return Err(ImageError::BadImage(format!(
                "{image} has {} layers, its configuration names {}",
                layers.len(),
                diff_ids.len()
            )));
        }
        // Protects the layers from removal until the image exists.
        let _hold = self.store.hold(diff_ids.iter().cloned());
        for layer in &layers {
            progress(Progress::Layer { id: short(layer), step: LayerStep::Waiting });
        }
        // A layer that occurs twice is downloaded once. If one blob claims to be two different layers, unpacking the second
        // finds out.
        let mut seen = BTreeSet::new();
        let mut distinct: Vec<(Descriptor, String)> = layers.into_iter().zip(diff_ids).collect();
        distinct.retain(|(layer, diff_id)| seen.insert((layer.digest.clone(), diff_id.clone())));
        stream::iter(distinct)
            .map(Ok)
            .try_for_each_concurrent(CONCURRENT, |(layer, diff_id)| async move {
                self.layer(client, layer, diff_id, progress).await
            })
            .await?;
        progress(Progress::Digest(digest.clone()));
        let (store, names, known) = (self.store.clone(), [image.clone()], digest.clone());
        let loaded =
            spawn_blocking(move || store.install(config, document, &names, Some(&known)))
                .await
                .map_err(|e| ImageError::io("run", "a blocking task".as_ref())(std::io::Error::other(e)))??;
        Ok(Pulled {
            newer: before.as_ref() != Some(&loaded.id),
            id: loaded.id,
            digest,
            renamed: loaded.renamed,
        })
    }

    async fn layer(
        &self,
        client: &Client,
        layer: Descriptor,
        diff_id: String,
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<()> {
        let id = short(&layer);
        let tell = |step| progress(Progress::Layer { id: id.clone(), step });
        if self.store.has_layer(&diff_id) {
            tell(LayerStep::Exists);
            return Ok(());
        }
        // Another pull may be downloading the same blob.
        let _mine = self.lock_blob(&layer.digest).await;
        if !self.store.has_layer(&diff_id) {
            let total = layer.size;
            let path = self
                .blob(client, &layer)
                .into_file(&|current| tell(LayerStep::Downloading { current, total }))
                .await?;
            tell(LayerStep::Downloaded);
            let (store, id) = (self.store.clone(), diff_id.clone());
            let unpacked = spawn_blocking(move || {
                let file = File::open(&path).map_err(ImageError::io("open", &path))?;
                let result = store.add_layer(file, &id);
                // No longer needed, whether unpacking succeeded or not.
                let _ = fs::remove_file(&path);
                result
            });
            unpacked
                .await
                .map_err(|e| ImageError::io("run", "a blocking task".as_ref())(std::io::Error::other(e)))??;
            if layer.media_type.ends_with("gzip") {
                self.remember(&diff_id, LayerDescriptor { digest: layer.digest.clone(), size: layer.size });
            }
        }
        tell(LayerStep::Complete);
        Ok(())
    }

    /// Unpacks a plugin's layers, and returns its configuration with their ids. dockerd has written those of the compressed blobs.
    async fn plugin_layers(
        &self,
        client: &Client,
        config: &str,
        layers: &[Descriptor],
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<(String, Vec<ImagePin>)> {
        let (mut diff_ids, mut pins) = (Vec::new(), Vec::new());
        for layer in layers {
            let _mine = self.lock_blob(&layer.digest).await;
            let tell = |current| {
                progress(Progress::Layer {
                    id: short(layer),
                    step: LayerStep::Downloading { current, total: layer.size },
                });
            };
            let path = self.blob(client, layer).into_file(&tell).await?;
            let added = concurrency::blocking(|| {
                let added = File::open(&path)
                    .map_err(ImageError::io("open", &path))
                    .and_then(|file| self.store.add_any_layer(file));
                let _ = fs::remove_file(&path);
                added
            });
            let (diff_id, pin) = added?;
            diff_ids.push(diff_id);
            pins.push(pin);
        }
        let mut config: serde_json::Map<_, _> = serde_json::from_str(config)
            .map_err(|error| ImageError::BadImage(format!("the plugin's configuration: {error}")))?;
        config.insert("rootfs".to_owned(), serde_json::json!({"type": "layers", "diff_ids": diff_ids}));
        Ok((serde_json::Value::from(config).to_string(), pins))
    }

    /// Downloads an image's configuration.
    pub(super) async fn configuration(&self, client: &Client, config: &Descriptor) -> Result<Vec<u8>> {
        let _mine = self.lock_blob(&config.digest).await;
        self.blob(client, config).into_memory().await
    }

    fn blob<'a>(&self, client: &'a Client, descriptor: &'a Descriptor) -> BlobDownload<'a> {
        BlobDownload { client, descriptor, dir: self.store.root.join("partial"), limit: self.store.limit }
    }

    async fn lock_blob(&self, digest: &str) -> OwnedMutexGuard<()> {
        // `@` keeps this key apart from image names.
        self.locks.lock(&format!("@{digest}")).await
    }

    fn forget_old_partials(&self) {
        let dir = self.store.root.join("partial");
        let old = SystemTime::now().checked_sub(PARTIAL_LIFE);
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let modified = entry.metadata().and_then(|m| m.modified()).ok();
            if modified.zip(old).is_some_and(|(modified, old)| modified < old) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }
}

fn short(layer: &Descriptor) -> String {
    hex_of(&layer.digest).get(..12).unwrap_or(&layer.digest).to_owned()
}
