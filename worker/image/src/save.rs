//! `docker save`: writes images as an archive. `docker load` restores them with the same ids.

use std::{
    collections::BTreeSet,
    io::{self, Read, Write},
};

use proto::parse::Reference;
use serde_json::{Value, json};

use crate::{
    Image, ImageError, ImagePin, ImageStore, Result, digest::hex_of, digest_of, stream::Digesting,
    tar_record::Rebuilt, tree::pack::Writer,
};

/// The images for an archive, and the names that they will have after loading.
#[derive(Debug)]
pub struct Selection {
    images: Vec<(Image, Vec<String>)>,
    _held: Vec<ImagePin>,
}

/// Whether a name has neither tag nor digest.
pub fn is_repository(name: &str) -> bool {
    !name.contains('@') && !name.rsplit('/').next().unwrap_or_default().contains(':')
}

/// A reader that verifies a layer's tar: it fails at the end if the digest is wrong.
struct Checked<R> {
    inner: Option<Digesting<R>>,
    diff_id: String,
}

impl<R: Read> Read for Checked<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(inner) = &mut self.inner else { return Ok(0) };
        let len = inner.read(buffer)?;
        if len == 0
            && !buffer.is_empty()
            && let Some(inner) = self.inner.take()
            && inner.digest() != self.diff_id
        {
            return Err(io::Error::other(format!("the files of layer {} have changed", self.diff_id)));
        }
        Ok(len)
    }
}

impl ImageStore {
    /// Rebuilds a layer's tar. If it no longer matches its digest, reading it fails at the end.
    pub(crate) fn layer_tar(&self, diff_id: &str) -> Result<(u64, impl Read + Send + use<>)> {
        let record = self.root.join("tars").join(hex_of(diff_id));
        let layer = self.layers_dir().join(hex_of(diff_id));
        let failed = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => ImageError::Conflict(format!(
                "layer {diff_id} was unpacked by an earlier version of rn and cannot be saved; remove the \
                 image, then pull or load it again"
            )),
            _ => ImageError::io("read", &record)(error),
        };
        let size = Rebuilt::size(&record).map_err(failed)?;
        let rebuilt = Rebuilt::open(&record, &layer).map_err(failed)?;
        Ok((size, Checked { inner: Some(Digesting::new(rebuilt)), diff_id: diff_id.to_owned() }))
    }

    /// Finds the images for these keys and protects them until they are saved. With `name:tag`, the archive has only that
    /// name; with `name`, all tags of it; with an id, no name.
    pub fn select(&self, keys: &[String]) -> Result<Selection> {
        let mut selection = Selection { images: Vec::new(), _held: Vec::new() };
        for key in keys {
            let bare = key.parse::<Reference>().ok().filter(|_| is_repository(key));
            let prefix = bare.map(|r| format!("{}:", r.name()));
            let all: Vec<(Image, Vec<String>)> = self
                .list()
                .into_iter()
                .filter_map(|image| {
                    let of_it = |tag: &&String| {
                        prefix
                            .as_ref()
                            .is_some_and(|p| tag.strip_prefix(p).is_some_and(|tag| !tag.contains('/')))
                    };
                    let tags: Vec<String> = image.tags.iter().filter(of_it).cloned().collect();
                    (!tags.is_empty()).then_some((image, tags))
                })
                .collect();
            let chosen = if all.is_empty() {
                let image = self.resolve(key)?;
                let tag = key.parse::<Reference>().ok().map(|r| r.tagged());
                let tags = tag.filter(|tag| image.tags.contains(tag)).into_iter().collect();
                vec![(image, tags)]
            } else {
                all
            };
            for (image, tags) in chosen {
                let (image, held) = self.resolve_and_hold(&image.id)?;
                selection._held.push(held);
                match selection.images.iter_mut().find(|(known, _)| known.id == image.id) {
                    Some((_, known)) => {
                        let new = tags.into_iter().filter(|tag| !known.contains(tag)).collect::<Vec<_>>();
                        known.extend(new);
                    }
                    None => selection.images.push((image, tags)),
                }
            }
        }
        // Report missing layers before anything is sent.
        for (image, _) in &selection.images {
            for diff_id in &image.document.rootfs.diff_ids {
                self.layer_tar(diff_id)?;
            }
        }
        Ok(selection)
    }

    /// Writes the archive as Docker does since version 25: an OCI layout, with a `manifest.json` for older readers. Blocks.
    pub fn save(&self, selection: &Selection, out: impl Write) -> io::Result<()> {
        let mut layout = Layout { tar: Writer::new(out), written: BTreeSet::new() };
        layout.tar.directory("blobs", 0)?;
        layout.tar.directory("blobs/sha256", 0)?;
        let (mut index, mut saved) = (Vec::new(), Vec::new());
        for (image, tags) in &selection.images {
            let diff_ids = &image.document.rootfs.diff_ids;
            let mut layers = Vec::new();
            for diff_id in diff_ids {
                let (size, layer) = self.layer_tar(diff_id).map_err(|e| io::Error::other(e.to_string()))?;
                layers.push(layout.blob("layer.v1.tar", diff_id, size, layer)?);
            }
            let config = layout.text("config.v1+json", &image.config_json)?;
            let manifest = json!({
                "schemaVersion": 2, "mediaType": media_type("manifest.v1+json"), "config": config, "layers": layers,
            });
            index.extend(named(layout.text("manifest.v1+json", &manifest.to_string())?, tags));
            let layers: Vec<String> = diff_ids.iter().map(|id| blob_path(id)).collect();
            let tags = if tags.is_empty() { json!(null) } else { json!(tags) };
            saved.push(json!({"Config": blob_path(&image.id), "RepoTags": tags, "Layers": layers}));
        }
        let index = json!({"schemaVersion": 2, "mediaType": media_type("index.v1+json"), "manifests": index});
        let version = json!({"imageLayoutVersion": "1.0.0"});
        for (name, content) in
            [("index.json", index), ("manifest.json", saved.into()), ("oci-layout", version)]
        {
            let text = content.to_string();
            layout.tar.file(name, text.len() as u64, 0, &mut text.as_bytes())?;
        }
        layout.tar.finish().map(drop)
    }
}

/// An OCI layout that is being written.
struct Layout<W> {
    tar: Writer<W>,
    written: BTreeSet<String>,
}

impl<W: Write> Layout<W> {
    /// Adds a blob unless it is there, and returns its descriptor.
    fn blob(&mut self, kind: &str, digest: &str, size: u64, mut content: impl Read) -> io::Result<Value> {
        if self.written.insert(digest.to_owned()) {
            self.tar.file(&blob_path(digest), size, 0, &mut content)?;
            // Also read the end, where a layer's digest is checked.
            io::copy(&mut content, &mut io::sink())?;
        }
        Ok(json!({"mediaType": media_type(kind), "digest": digest, "size": size}))
    }

    fn text(&mut self, kind: &str, text: &str) -> io::Result<Value> {
        self.blob(kind, &digest_of(text.as_bytes()), text.len() as u64, text.as_bytes())
    }
}

fn media_type(kind: &str) -> String {
    format!("application/vnd.oci.image.{kind}")
}

fn blob_path(digest: &str) -> String {
    format!("blobs/sha256/{}", hex_of(digest))
}

/// An image's entries in the index: one for each tag, or one without a name.
fn named(descriptor: Value, tags: &[String]) -> Vec<Value> {
    if tags.is_empty() {
        return vec![descriptor];
    }
    let entry = |name: Reference| {
        let mut entry = descriptor.clone();
        entry["annotations"] = json!({
            "io.containerd.image.name": name.at(name.registry()).tagged(),
            "org.opencontainers.image.ref.name": name.tag(),
        });
        entry
    };
    tags.iter().filter_map(|tag| tag.parse().ok()).map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repository_says_no_tag() {
        for name in ["app", "team/app", "127.0.0.1:5000/app"] {
            assert!(is_repository(name), "{name}");
        }
        for name in ["app:1", "127.0.0.1:5000/app:1", "app@sha256:00"] {
            assert!(!is_repository(name), "{name}");
        }
    }
}
