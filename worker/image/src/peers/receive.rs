//! Copies an image from another node, and believes nothing that does not follow from its id.

use std::{
    collections::BTreeMap,
    io::{self, Read},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use concurrency::blocking;
use futures::TryStreamExt;
use proto::{error::ApiError, model::LayerStep, parse::Reference};
use tokio::{sync::mpsc, task::spawn_blocking, time::timeout};

use super::{Description, Located, Part, PartStream, Peer, Peers};
use crate::{
    Chunks, ImageDocument, ImageError, ImageStore, Origin, Platform, Progress,
    archive::{MAX_TEXT, read_document},
    digest_of,
    origin::Tagging,
};

/// How long a node may send nothing. A lost connection is noticed sooner.
const STALL: Duration = Duration::from_secs(60);
/// Pieces of a layer that wait for the disk.
const QUEUED_PIECES: usize = 8;
/// Quoting may double a configuration.
const MAX_DESCRIPTION: u64 = 3 * MAX_TEXT;
/// How many characters of a node's own words are shown.
const MAX_QUOTE: usize = 300;

type Result<T> = std::result::Result<T, ApiError>;

impl ImageStore {
    /// Copies the layers of an image that are not here from one node, and gives it the tag. Complete layers are kept for the
    /// next attempt.
    pub async fn copy(
        self: &Arc<Self>,
        name: &Reference,
        image: &Located,
        (peers, from): (&dyn Peers, &Peer),
        progress: &(dyn Fn(Progress) + Send + Sync),
    ) -> Result<()> {
        let part = |layer| Part { name: name.clone(), id: image.id.clone(), layer };
        let (config, tar_sizes) = description(peers.fetch(from, part(None)).await?).await?;
        let document = checked(&config, &image.id)?;
        let layers = &document.rootfs.diff_ids;
        let _hold = self.keep(&image.id, &document);
        let sizes = tar_sizes.into_iter().chain(std::iter::repeat(0));
        let missing: BTreeMap<_, _> =
            layers.iter().zip(sizes).filter(|(id, _)| !self.has_layer(id)).collect();
        let tell = |layer: &str, current, total| {
            progress(Progress::Layer {
                id: layer.to_owned(),
                step: LayerStep::Downloading { current, total },
            });
        };
        progress(Progress::Copying { from: from.name.clone() });
        missing.iter().for_each(|(layer, total)| tell(layer, 0, *total));
        for (layer, total) in missing {
            let pieces = peers.fetch(from, part(Some(layer.clone()))).await?;
            self.receive_layer(layer, pieces, |current| tell(layer, current, total)).await?;
            tell(layer, total, total);
        }
        Ok(blocking(|| self.install_copy(name, image, config, document))?)
    }

    /// Unpacks a layer while it arrives.
    async fn receive_layer(
        self: &Arc<Self>,
        layer: &str,
        mut pieces: PartStream,
        tell: impl Fn(u64),
    ) -> Result<()> {
        let (feed, queue) = mpsc::channel(QUEUED_PIECES);
        let passed = Arc::new(AtomicU64::new(0));
        let tar = zstd::Decoder::new(Chunks::from(queue)).map_err(internal)?;
        let tar = Counted { inner: tar, passed: passed.clone() };
        let (store, wanted) = (self.clone(), layer.to_owned());
        let unpacking = spawn_blocking(move || store.add_layer(tar, &wanted));
        while let Some(piece) = next(&mut pieces).await?
            && feed.send(Ok(piece.into())).await.is_ok()
        {
            tell(passed.load(Ordering::Relaxed));
        }
        drop((feed, pieces));
        unpacking.await.map_err(internal)?.map_err(|error| match error {
            ImageError::BadArchive(why) => ApiError::invalid(format!("cannot unpack layer {layer}: {why}")),
            error => error.into(),
        })
    }

    fn install_copy(
        &self,
        name: &Reference,
        image: &Located,
        config: String,
        document: ImageDocument,
    ) -> crate::Result<()> {
        let mut index = self.change();
        // Somebody has loaded or pulled an image under this tag meanwhile.
        if matches!(index.origin(name), Some(Origin::Here { .. } | Origin::Registry)) {
            return Ok(());
        }
        if !index.images.contains_key(&image.id) {
            let file = self.file_of(&index, config, &document, true);
            index.insert(&self.root, &image.id, file, document)?;
        }
        let tagging = Tagging { at: image.tagged_at.0, copied_from: Some(image.origin.name.clone()) };
        index.name_as(&self.root, &[name.tagged()], &image.id, &tagging).map(drop)
    }
}

async fn next(pieces: &mut PartStream) -> Result<Option<Vec<u8>>> {
    let silent = |_| ApiError::timeout(format!("it has sent nothing for {STALL:?}"));
    timeout(STALL, pieces.try_next()).await.map_err(silent)?.map_err(internal)
}

/// An image's configuration, and the sizes of its layers.
async fn description(mut pieces: PartStream) -> Result<(String, Vec<u64>)> {
    let mut text = Vec::new();
    while text.len() as u64 <= MAX_DESCRIPTION
        && let Some(piece) = next(&mut pieces).await?
    {
        text.extend(piece);
    }
    match serde_json::from_slice(&text) {
        Ok(Description::Image { config, tar_sizes }) => Ok((config, tar_sizes)),
        Ok(Description::Refused(why)) => {
            Err(ApiError::denied(why.chars().filter(|c| !c.is_control()).take(MAX_QUOTE).collect::<String>()))
        }
        Err(_) => Err(ApiError::invalid("its description of the image is incomplete or unreadable")),
    }
}

/// Parses a configuration, if it is that of the image `id` and for this machine.
fn checked(config: &str, id: &str) -> Result<ImageDocument> {
    let sent = digest_of(config.as_bytes());
    if sent != id {
        return Err(ApiError::invalid(format!("it has sent the image {sent} in place of {id}")));
    }
    let (document, own) = (read_document(config)?, Platform::own());
    match document.architecture.is_empty() || document.architecture == own.architecture {
        true => Ok(document),
        false => Err(ApiError::invalid(format!("its image is not for {own}"))),
    }
}

fn internal(error: impl ToString) -> ApiError {
    ApiError::internal(error.to_string())
}

/// A reader whose progress another thread can see.
struct Counted<R> {
    inner: R,
    passed: Arc<AtomicU64>,
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.passed.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}
