//! Images.

use std::sync::Arc;

use ::image::{Chunks, ImageError, ImportOptions, Loaded, Platform, PruneFilter};
use axum::{
    body::Body,
    extract::State,
    response::{IntoResponse, Response},
};
use docker_api::{
    error::PAGE_NOT_FOUND,
    image::{self, auth, failure},
    request::filters::Filters,
};
use futures::{Stream, StreamExt, stream};
use http::{HeaderMap, StatusCode};
use proto::{
    error::ApiError,
    model::RegistryAuth,
    parse::{InvalidReference, Reference},
};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::{
    Answer, Api, push,
    request::{Key, Params, Version},
    respond::{Refusal, json as answer, json_lines},
};

/// Chunks of an archive buffered for the disk.
const AHEAD: usize = 8;
/// Maximum number of bytes read from a refused body.
const DRAINED: usize = 4 << 20;

/// Creation time of the image in a filter's value.
fn made_at(api: &Api, filters: &Filters, name: &str) -> Result<Option<u64>, ApiError> {
    let key = filters.values(name).next();
    key.map(|key| Ok(api.local.image(key)?.created_at)).transpose()
}

/// `GET /images/json`.
pub async fn list(State(api): State<Api>, Version(version): Version, query: Params) -> Answer {
    let filters = query.filters(&image::FILTERS)?;
    let bounds = (made_at(&api, &filters, "before")?, made_at(&api, &filters, "since")?);
    let mut shown = Vec::new();
    for one in &api.local.images() {
        if image::matches(one, &filters, bounds)? {
            shown.push(image::summary(one, version));
        }
    }
    answer(&shown)
}

/// `GET /images/{name}/json`, `/history` and `/get`; the name may contain slashes.
pub async fn of_one(State(api): State<Api>, Key(rest): Key) -> Answer {
    match rest.rsplit_once('/') {
        Some((name, "json")) => answer(&image::inspect(&api.local.image(name)?)),
        Some((name, "get")) => push::archive_of(&api, &[name.to_owned()]).await,
        Some((name, "history")) => {
            let shown = api.local.image(name)?;
            let (images, id) = (Arc::clone(&api.daemon.runtime.images.store), shown.id.clone());
            let measure = move || {
                // A layer that occurs twice belongs to two steps.
                images.layer_sizes(&id).into_iter().rev().map(|(_, size)| size).collect::<Vec<_>>()
            };
            let sizes = tokio::task::spawn_blocking(measure).await.unwrap_or_default();
            answer(&image::history(&shown, &sizes))
        }
        _ => Err(ApiError::not_found(PAGE_NOT_FOUND).into()),
    }
}

/// `POST /images/{name}/tag` and `/push`.
pub async fn to_one(State(api): State<Api>, Key(rest): Key, query: Params, headers: HeaderMap) -> Answer {
    let source = match rest.rsplit_once('/') {
        Some((source, "tag")) => source,
        Some((name, "push")) => return push::push(api, name, query.text("tag"), &headers).await,
        _ => return Err(ApiError::not_found(PAGE_NOT_FOUND).into()),
    };
    let target = image::name(query.text("repo"), query.text("tag"));
    api.local.tag_image(source, &target)?;
    Ok(StatusCode::CREATED.into_response())
}

/// `DELETE /images/{name}`.
pub async fn remove(State(api): State<Api>, Key(key): Key, query: Params) -> Answer {
    let removed = api.local.remove_image(key, query.flag("force")).await?;
    answer(&image::removed(&removed.untagged, &removed.deleted))
}

/// `POST /images/prune`.
pub async fn prune(State(api): State<Api>, query: Params) -> Answer {
    let filters = query.filters(&image::PRUNE_FILTERS)?;
    let until = filters.values("until").map(|text| docker_api::time::timestamp("until", text));
    let until = until.collect::<Result<Vec<_>, _>>()?.into_iter().min();
    let labels = |key: &str| {
        let label = |text: &str| match text.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
            None => (text.to_owned(), None),
        };
        filters.values(key).map(label).collect()
    };
    let filter = PruneFilter {
        all: !filters.switch("dangling")?.unwrap_or(true),
        until: until.map(|nanos| nanos / 1_000_000),
        labels: labels("label"),
        not_labels: labels("label!"),
    };
    let removed = api.local.prune_images(filter).await?;
    let deleted = image::removed(&removed.untagged, &removed.deleted);
    let deleted = if deleted.is_empty() { Value::Null } else { deleted.into() };
    answer(&json!({"ImagesDeleted": deleted, "SpaceReclaimed": removed.reclaimed}))
}

/// `POST /images/create`: pulls or imports an image.
pub async fn create(State(api): State<Api>, query: Params, headers: HeaderMap, body: Body) -> Answer {
    match (query.text("fromImage"), query.text("fromSrc")) {
        ("", "") => Err(ApiError::invalid("fromImage or fromSrc is required").into()),
        ("", "-") => import(api, &query, body).await,
        ("", source) => Err(ApiError::unsupported(format!(
            "rn cannot import from {source:?}; download it yourself and import the file (fromSrc=-)"
        ))
        .into()),
        (from, _) => {
            let name = image::name(from, query.text("tag"));
            let header = headers.get(auth::HEADER).and_then(|v| v.to_str().ok()).unwrap_or_default();
            pull(&api, name, header, query.text("platform")).await
        }
    }
}

/// Pulls an image or, without tag and digest, all of the repository.
async fn pull(api: &Api, name: String, header: &str, platform: &str) -> Answer {
    let reference: Reference =
        name.parse().map_err(|e: InvalidReference| ApiError::from(ImageError::from(e)))?;
    let auth = auth::header(header)?.map(RegistryAuth::from);
    let images = match reference.is_name_only() {
        true => api.local.tags(&reference, auth.clone()).await?,
        false => vec![reference],
    };
    let mut pulling = api.local.pull_images(images, auth, platform)?.boxed();
    // An error before the first message becomes the HTTP status; a later one is the last line.
    let first = match pulling.next().await {
        Some(Err(error)) => return Err(error.into()),
        first => first,
    };
    let lines = stream::iter(first).chain(pulling).flat_map(|progress| {
        stream::iter(match progress {
            Ok(progress) => image::progress(progress),
            Err(error) => vec![failure(&error)],
        })
    });
    json_lines(lines.map(Ok::<_, ApiError>))
}

/// A body as a reader for another thread.
pub(super) fn archive(body: Body) -> (Chunks, impl Future<Output = ()> + Send) {
    let (chunks, archive) = mpsc::channel(AHEAD);
    let feed = async move {
        let mut body = body.into_data_stream();
        while let Some(piece) = body.next().await {
            // A truncated body must not count as the complete archive.
            let piece = piece.map_err(std::io::Error::other);
            let last = piece.is_err();
            if chunks.send(piece).await.is_err() {
                break;
            }
            if last {
                return;
            }
        }
        // Nobody needs the rest, but a client that is still sending would not read the answer.
        let mut left = DRAINED;
        while let Some(Ok(piece)) = body.next().await {
            match left.checked_sub(piece.len()) {
                Some(rest) => left = rest,
                None => return,
            }
        }
    };
    (archive.into(), feed)
}

/// A single line, or an error with its HTTP status.
fn lines(list: Vec<Value>) -> Result<Response, Refusal> {
    let list: std::pin::Pin<Box<dyn Stream<Item = Result<Value, ApiError>> + Send>> =
        Box::pin(stream::iter(list.into_iter().map(Ok)));
    json_lines(list)
}

async fn import(api: Api, query: &Params, body: Body) -> Answer {
    let reference = image::name(query.text("repo"), query.text("tag"));
    let options = ImportOptions {
        reference: reference.clone(),
        message: query.text("message").to_owned(),
        changes: query.texts("changes").map(str::to_owned).collect(),
    };
    let platform = query.text("platform");
    if !platform.is_empty() && Platform::parse(platform).map_err(ApiError::from)? != Platform::own() {
        return Err(ApiError::unsupported(format!(
            "an import for {platform} is not supported by rn; leave it out"
        ))
        .into());
    }
    let (archive, feed) = archive(body);
    let (id, ()) = tokio::join!(api.daemon.runtime.images.import(archive, options), feed);
    let id = id.map_err(ApiError::from)?;
    api.local.image_event("import", &id, &reference);
    lines(vec![json!({ "status": id })])
}

/// `POST /images/load`.
pub async fn load(State(api): State<Api>, query: Params, body: Body) -> Answer {
    let platform = match query.text("platform") {
        "" => Platform::own(),
        text => Platform::parse(text).map_err(ApiError::from)?,
    };
    let (archive, feed) = archive(body);
    let (loaded, ()) = tokio::join!(api.daemon.runtime.images.load(archive, platform), feed);
    let mut said = Vec::new();
    let loaded = match loaded.map_err(ApiError::from) {
        Ok(loaded) => loaded,
        // Clients expect the error among the lines.
        Err(error) => return lines(vec![failure(&error)]),
    };
    for Loaded { id, tags, renamed } in loaded {
        api.local.image_event("load", &id, tags.first().unwrap_or(&id));
        for (tag, before) in renamed {
            said.push(json!({"stream": format!(
                "The image {tag} already exists, renaming the old one with ID {before} to empty string\n"
            )}));
        }
        if tags.is_empty() {
            said.push(json!({"stream": format!("Loaded image ID: {id}\n")}));
        }
        said.extend(tags.iter().map(|tag| json!({"stream": format!("Loaded image: {tag}\n")})));
    }
    lines(said)
}
