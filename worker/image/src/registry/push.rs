//! Pushing an image.

use std::{
    fs::File,
    io::{self, Write},
    sync::PoisonError,
};

use flate2::{Compression, write::GzEncoder};
use futures::stream;
use proto::{model::PushStep, parse::Reference};
use serde_json::json;
use tokio::{io::AsyncReadExt, sync::watch, task::spawn_blocking};

use super::{Access, Credentials, LayerDescriptor, Registries, Session};
use crate::{
    Image, ImageError, Result,
    digest::{hex, hex_of},
    digest_of,
};

/// Docker's manifest format, which every registry accepts.
const MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
const CONFIG: &str = "application/vnd.docker.container.image.v1+json";
const LAYER: &str = "application/vnd.docker.image.rootfs.diff.tar.gzip";
/// How many bytes are read at a time.
const PIECE: usize = 64 << 10;

/// The result of a push.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pushed {
    /// The image's digest in the registry.
    pub digest: String,
    /// Size of its manifest in bytes.
    pub size: u64,
}

/// A writer that counts and digests the data.
struct Counted<W> {
    out: W,
    digest: ring::digest::Context,
    size: u64,
}

impl<W: Write> Write for Counted<W> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let len = self.out.write(data)?;
        self.digest.update(data.get(..len).unwrap_or_default());
        self.size += u64::try_from(len).unwrap_or_default();
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl Registries {
    /// Pushes an image to its registry, under this name. Layers that the registry already has are not sent. `progress` is
    /// called with the state of each layer and the first digits of its diff id.
    ///
    /// # Errors
    /// There is no such image, the registry refuses it, or a layer's tar cannot be rebuilt.
    pub async fn push(
        &self,
        name: &Reference,
        credentials: Option<&Credentials>,
        progress: &(dyn Fn(String, PushStep) + Send + Sync),
    ) -> Result<Pushed> {
        let (image, _held) =
            self.store.resolve_and_hold(&name.tagged()).map_err(|_| ImageError::NoSuchImage {
                image: name.tagged(),
                why: "there is none of this name to push".to_owned(),
            })?;
        for diff_id in &image.document.rootfs.diff_ids {
            progress(short(diff_id), PushStep::Preparing);
        }
        let session = self.open(name, credentials, Access::Push).await?;
        let mut layers = Vec::new();
        for (n, diff_id) in image.document.rootfs.diff_ids.iter().enumerate() {
            let again = image.document.rootfs.diff_ids.iter().take(n).position(|earlier| earlier == diff_id);
            let layer = match again.and_then(|at| layers.get(at).cloned()) {
                Some(known) => known,
                None => self.push_layer(&session, diff_id, progress).await?,
            };
            layers.push(layer);
        }
        let pushed = session.push_manifest(&image, &layers).await?;
        self.store.name_by_digest(&image.id, name, &pushed.digest)?;
        Ok(pushed)
    }

    async fn push_layer(
        &self,
        session: &Session,
        diff_id: &str,
        progress: &(dyn Fn(String, PushStep) + Send + Sync),
    ) -> Result<LayerDescriptor> {
        let tell = |step| progress(short(diff_id), step);
        let known = self.blobs.lock().unwrap_or_else(PoisonError::into_inner).get(diff_id).cloned();
        if let Some(known) = known
            && session.has_blob(&known.digest).await?
        {
            tell(PushStep::Exists);
            return Ok(known);
        }
        let (file, layer) = self.compressed(diff_id).await?;
        self.remember(diff_id, layer.clone());
        if session.has_blob(&layer.digest).await? {
            tell(PushStep::Exists);
            return Ok(layer);
        }
        // A registry answers only when it has all of the layer, so the time without an answer is not limited; a broken
        // connection still ends it.
        let untimed =
            self.http(session.image.registry(), None).map_err(|error| session.explain(error.into()))?;
        let total = layer.size;
        let (sent, mut seen) = watch::channel(0);
        {
            let sending = session.push_blob(&untimed, file, &layer, sent);
            tokio::pin!(sending);
            loop {
                tokio::select! {
                    done = &mut sending => {
                        done?;
                        break;
                    }
                    Ok(()) = seen.changed() => {
                        let current = *seen.borrow_and_update();
                        tell(PushStep::Pushing { current, total });
                    }
                }
            }
        }
        tell(PushStep::Pushed);
        Ok(layer)
    }

    /// Stores how registries have a layer.
    pub(super) fn remember(&self, diff_id: &str, layer: LayerDescriptor) {
        self.blobs.lock().unwrap_or_else(PoisonError::into_inner).insert(diff_id.to_owned(), layer);
    }

    /// Compresses a layer's tar into a temporary file.
    async fn compressed(&self, diff_id: &str) -> Result<(File, LayerDescriptor)> {
        let (store, diff_id) = (self.store.clone(), diff_id.to_owned());
        let compress = move || {
            let (_, mut tar) = store.layer_tar(&diff_id)?;
            let failed = |error: io::Error| ImageError::Io {
                what: format!("compress layer {diff_id}"),
                cause: error.to_string(),
            };
            let file = tempfile::tempfile_in(store.root.join("new")).map_err(failed)?;
            let digest = ring::digest::Context::new(&ring::digest::SHA256);
            let counted = Counted { out: file.try_clone().map_err(failed)?, digest, size: 0 };
            let mut gzip = GzEncoder::new(io::BufWriter::with_capacity(PIECE, counted), Compression::fast());
            io::copy(&mut tar, &mut gzip).map_err(failed)?;
            let counted =
                gzip.finish().and_then(|out| out.into_inner().map_err(io::IntoInnerError::into_error));
            let counted = counted.map_err(failed)?;
            let digest = format!("sha256:{}", hex(counted.digest.finish().as_ref()));
            let layer = LayerDescriptor { media_type: LAYER.to_owned(), digest, size: counted.size };
            Ok((file, layer))
        };
        spawn_blocking(compress)
            .await
            .map_err(|e| ImageError::Io { what: "compress a layer".to_owned(), cause: e.to_string() })?
    }
}

impl Session {
    async fn has_blob(&self, digest: &str) -> Result<bool> {
        self.client.has_blob(digest).await.map_err(|error| self.explain(error))
    }

    async fn push_blob(
        &self,
        http: &reqwest::Client,
        file: File,
        layer: &LayerDescriptor,
        sent: watch::Sender<u64>,
    ) -> Result<()> {
        use std::io::Seek;
        let mut file = file;
        let failed = |error: io::Error| ImageError::Io {
            what: "read a compressed layer".to_owned(),
            cause: error.to_string(),
        };
        file.rewind().map_err(failed)?;
        let pieces = stream::try_unfold(
            (tokio::fs::File::from_std(file), sent, 0),
            |(mut file, sent, at)| async move {
                let mut piece = vec![0; PIECE];
                let len = file.read(&mut piece).await?;
                if len == 0 {
                    return io::Result::Ok(None);
                }
                piece.truncate(len);
                let at = at + u64::try_from(len).unwrap_or_default();
                sent.send_replace(at);
                Ok(Some((bytes::Bytes::from(piece), (file, sent, at))))
            },
        );
        let pushed =
            self.client.put_blob(Some(http), &layer.digest, layer.size, reqwest::Body::wrap_stream(pieces));
        pushed.await.map_err(|error| self.explain(error))
    }

    async fn push_manifest(&self, image: &Image, layers: &[LayerDescriptor]) -> Result<Pushed> {
        let explain = |error| self.explain(error);
        if !self.has_blob(&image.id).await? {
            let (size, config) = (image.config_json.len() as u64, image.config_json.clone());
            self.client.put_blob(None, &image.id, size, config.into()).await.map_err(explain)?;
        }
        let one =
            |l: &LayerDescriptor| json!({"mediaType": l.media_type, "size": l.size, "digest": l.digest});
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": {"mediaType": CONFIG, "size": image.config_json.len(), "digest": image.id},
            "layers": layers.iter().map(one).collect::<Vec<_>>(),
        });
        let text = serde_json::to_vec_pretty(&manifest).unwrap_or_default();
        let (digest, size) = (digest_of(&text), u64::try_from(text.len()).unwrap_or(u64::MAX));
        self.client.put_manifest(&self.image, MANIFEST, text).await.map_err(explain)?;
        Ok(Pushed { digest, size })
    }
}

fn short(diff_id: &str) -> String {
    hex_of(diff_id).get(..12).unwrap_or(diff_id).to_owned()
}
