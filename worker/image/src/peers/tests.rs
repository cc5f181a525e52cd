//! Two stores, with a peer between them that may change what is sent.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use futures::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;

use super::*;
use crate::{ImageDocument, ImageStore, Origin, UnpackLimit};

fn store() -> (tempfile::TempDir, Arc<ImageStore>) {
    let dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(dir.path().to_owned(), UnpackLimit::default()).unwrap();
    store.set_sharing(true);
    (dir, Arc::new(store))
}

/// Builds an image with a layer for each file. Returns its id and its layers.
fn build(store: &ImageStore, tag: &str, files: &[&str]) -> (String, Vec<String>) {
    let mut document = ImageDocument::scratch();
    for file in files {
        let (mut tar, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
        header.set_size(1);
        header.set_mode(0o644);
        tar.append_data(&mut header, file, &b"x"[..]).unwrap();
        let (layer, _pin) = store.add(io::Cursor::new(tar.into_inner().unwrap())).unwrap();
        document.add_step(file, "", Some(layer));
    }
    let layers = document.rootfs.diff_ids.clone();
    (store.put(document, &[tag.parse().unwrap()]).unwrap(), layers)
}

fn sent(store: &ImageStore, part: &Part) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    store.send(part, &mut bytes).map(|()| bytes)
}

struct Sender<F>(F);

impl<F> Debug for Sender<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Sender")
    }
}

impl<F: Fn(Part) -> Vec<u8> + Send + Sync> Peers for Sender<F> {
    fn locate<'a>(&'a self, _: &'a Reference) -> BoxFuture<'a, Result<Located, ApiError>> {
        unreachable!()
    }

    fn fetch<'a>(&'a self, _: &'a Peer, part: Part) -> BoxFuture<'a, Result<PartStream, ApiError>> {
        async { Ok(stream::iter([Ok(self.0(part))]).boxed()) }.boxed()
    }

    fn demand<'a>(&'a self, _: &'a [(String, String)]) -> BoxFuture<'a, Result<Vec<Demand>, ApiError>> {
        unreachable!()
    }
}

async fn copy(
    to: &Arc<ImageStore>,
    id: &str,
    answer: impl Fn(Part) -> Vec<u8> + Send + Sync,
) -> Result<(), ApiError> {
    let peer = Peer { id: NodeId::random(), name: "one".into() };
    let (id, origin) = (id.to_owned(), peer.clone());
    let image = Located { id, content: String::new(), tagged_at: Timestamp(7), origin, holders: Vec::new() };
    to.copy(&"app:1".parse().unwrap(), &image, (&Sender(answer), &peer), &|_| {}).await
}

#[tokio::test]
async fn copy_takes_only_missing_layers_and_only_what_the_id_stands_for() {
    let ((_one, from), (dir, to)) = (store(), store());
    let (id, layers) = build(&from, "app:1", &["base", "top"]);
    let (other, others) = build(&from, "other:1", &["base", "else"]);
    build(&to, "base:1", &["base"]);
    let honest = |part: Part| sent(&from, &part).unwrap();
    let of_other = |layer| honest(Part { name: "other:1".parse().unwrap(), id: other.clone(), layer });

    let error = copy(&to, &id, |_| of_other(None)).await.unwrap_err();
    assert!(error.message.contains("in place of"), "{error}");
    let swapped =
        |part: Part| if part.layer.is_some() { of_other(others.last().cloned()) } else { honest(part) };
    let error = copy(&to, &id, swapped).await.unwrap_err();
    assert!(error.message.contains("a layer's content is"), "{error}");
    let cut = |part: Part| if part.layer.is_some() { honest(part)[..40].to_vec() } else { honest(part) };
    let error = copy(&to, &id, cut).await.unwrap_err();
    assert!(error.message.contains("cannot unpack layer"), "{error}");
    assert!(to.list().len() == 1 && std::fs::read_dir(to.layers_dir()).unwrap().count() == 1);

    let asked = Mutex::new(Vec::new());
    let noting = |part: Part| {
        asked.lock().extend(part.layer.clone());
        honest(part)
    };
    copy(&to, &id, noting).await.unwrap();
    assert_eq!(*asked.lock(), layers[1..]);
    let reopened = ImageStore::open(dir.path().to_owned(), UnpackLimit::default()).unwrap();
    assert_eq!(reopened.id_of("app:1"), Some(id.clone()));
    let name = "app:1".parse().unwrap();
    assert_eq!(reopened.origin(&name), Some(Origin::Copy { at: Timestamp(7), from: "one".into() }));

    // What is built here takes the tag, and keeps it.
    let (own, _) = build(&to, "app:1", &["own"]);
    copy(&to, &id, honest).await.unwrap();
    assert_eq!(to.id_of("app:1"), Some(own));
}

#[test]
fn tag_from_a_clock_that_was_ahead_is_not_the_latest() {
    let (_dir, store) = store();
    let (id, _) = build(&store, "early:1", &["early"]);
    let ahead = crate::origin::Tagging { at: Timestamp::now().0 + 86_400_000, copied_from: None };
    let tags: Vec<String> = store.shared().into_iter().map(|image| image.tag).collect();
    store.change().name_as(&store.root, &tags, &id, &ahead).unwrap();
    let (later, _) = build(&store, "later:1", &["later"]);
    assert_eq!(store.shared().into_iter().map(|image| image.id).collect::<Vec<_>>(), [later, id]);
}

#[test]
fn send_gives_nothing_but_the_shared_image() {
    let (_dir, store) = store();
    let (id, layers) = build(&store, "app:1", &["top"]);
    let (other, others) = build(&store, "other:1", &["else"]);
    let name: Reference = "app:1".parse().unwrap();
    let gives = |id: &str, layer: &str| {
        sent(&store, &Part { name: name.clone(), id: id.into(), layer: Some(layer.into()) }).is_ok()
    };
    assert!(gives(&id, &layers[0]) && !gives(&id, &others[0]) && !gives(&other, &others[0]));
    store.set_sharing(false);
    assert!(!gives(&id, &layers[0]) && store.shared().is_empty());
    store.set_sharing(true);
    store.name_by_digest(&id, &name, &other).unwrap();
    assert!(!gives(&id, &layers[0]) && store.shared().len() == 1, "it is the registry's to give");
}
