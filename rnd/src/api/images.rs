//! Images: local ones, archives, registries, commits and builds.

use ::image::{ImportOptions, Loaded, PruneFilter, RemoveOptions, Resolved};
use axum::{body::Body, extract::State, response::IntoResponse};
use docker_api::{
    build,
    error::PAGE_NOT_FOUND,
    image::{
        self,
        distribution::{self, Descriptor, DistributionInspect},
        push,
        search::{Search, SearchResult},
    },
};
use futures::{Stream, StreamExt, stream};
use http::{HeaderMap, StatusCode};
use node::{
    engine::Engine,
    images::{CommitOptions, platform},
};
use proto::{
    error::{ApiError, Kind},
    model::RegistryAuth,
    parse::Reference,
};
use serde_json::{Value, json};

use super::{
    Answer,
    request::{Key, Params, Version, credentials, whole, with_archive},
    respond::{self, TAR, json, json_lines, json_with},
};
use crate::swarm::Swarm;

/// A filter of ours: prune no image that a service or its rollback needs. Unlike a parameter, an earlier release refuses it.
const KEEP_NEEDED: &str = "rn.keep-needed";

/// Sends progress as lines of JSON. Clients expect errors among them.
pub(super) fn progress<T: 'static>(
    steps: impl Stream<Item = Result<T, ApiError>> + Send + 'static,
    render: impl Fn(T) -> Vec<Value> + Send + 'static,
) -> Answer {
    let lines = steps.map(move |step| step.map_or_else(|error| vec![image::failure(&error)], &render));
    json_lines(lines.flat_map(stream::iter).map(Ok))
}

/// A name stands for one platform's image here. A request that names only others does not mean that one.
fn check_platforms(engine: &Engine, key: &str, query: &Params) -> Result<(), ApiError> {
    let named = query.texts("platform").chain(query.texts("platforms")).filter(|text| !text.is_empty());
    let wanted: Vec<::image::Platform> = named.map(platform).collect::<Result<_, _>>()?;
    engine.images().check_platform(key, &wanted)
}

/// `GET /images/json`.
pub async fn list(State(engine): State<Engine>, Version(version): Version, query: Params) -> Answer {
    let filters = query.filters(&image::FILTERS)?;
    let created =
        |name| filters.values(name).next().map(|key| engine.images().get(key).map(|i| i.created_at));
    let bounds = (created("before").transpose()?, created("since").transpose()?);
    let mut shown = Vec::new();
    let users = engine.images().users();
    for one in engine.images().list() {
        if image::matches(&one, &filters, bounds)? {
            let containers = users.get(&one.id).copied().unwrap_or_default();
            shown.push(image::listed(one, containers, &filters, version));
        }
    }
    json(&shown)
}

/// `GET /images/{name}/json`, `/history` and `/get`; the name may contain slashes.
pub async fn of_one(State(engine): State<Engine>, Key(rest): Key, query: Params) -> Answer {
    if let Some((name, _)) = rest.rsplit_once('/') {
        check_platforms(&engine, name, &query)?;
    }
    match rest.rsplit_once('/') {
        Some((name, "json")) => json(&image::inspect(&engine.images().get(name)?)),
        Some((name, "get")) => respond::archive(TAR, engine.images().save(&[name.to_owned()]).await?),
        Some((name, "history")) => {
            let shown = engine.images().get(name)?;
            let layers = engine.images().layer_sizes(&shown.id);
            let sizes: Vec<_> = layers.into_iter().rev().map(|(_, size)| size).collect();
            json(&image::history(&shown, &sizes))
        }
        _ => Err(ApiError::not_found(PAGE_NOT_FOUND).into()),
    }
}

/// `POST /images/{name}/tag` and `/push`.
pub async fn to_one(
    State(engine): State<Engine>,
    Key(rest): Key,
    query: Params,
    headers: HeaderMap,
) -> Answer {
    let tagged = |name| image::name(name, query.text("tag"));
    match rest.rsplit_once('/') {
        // As in Docker.
        Some((key, "tag")) if query.text("repo").is_empty() => {
            engine.images().get(key)?;
            Ok(StatusCode::OK.into_response())
        }
        Some((key, "tag")) => {
            engine.images().tag(key, &tagged(query.text("repo")))?;
            Ok(StatusCode::CREATED.into_response())
        }
        Some((name, "push")) => {
            check_platforms(&engine, &tagged(name), &query)?;
            progress(engine.images().push(&tagged(name), credentials(&headers))?, push::progress)
        }
        _ => Err(ApiError::not_found(PAGE_NOT_FOUND).into()),
    }
}

/// `DELETE /images/{name}`.
pub async fn remove(State(engine): State<Engine>, Key(key): Key, query: Params) -> Answer {
    check_platforms(&engine, &key, &query)?;
    let options = RemoveOptions { force: query.flag("force"), keep_parents: query.flag("noprune") };
    let removed = engine.images().remove(key, options).await?;
    json(&image::removed(&removed.untagged, &removed.deleted))
}

/// `POST /images/prune`.
pub async fn prune(State(engine): State<Engine>, query: Params) -> Answer {
    let filters = query.filters(&[&image::PRUNE_FILTERS[..], &[KEEP_NEEDED]].concat())?;
    let labels = |key: &str| {
        let label = |text: &str| match text.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
            None => (text.to_owned(), None),
        };
        filters.values(key).map(label).collect()
    };
    let filter = PruneFilter {
        all: !filters.switch("dangling")?.unwrap_or(true),
        until: filters.until()?.map(|nanos| nanos / 1_000_000),
        labels: labels("label"),
        not_labels: labels("label!"),
        keep: match filters.switch(KEEP_NEEDED)? {
            Some(true) => engine.images().needed().await?,
            Some(false) | None => Default::default(),
        },
    };
    let removed = engine.images().prune(filter).await?;
    let deleted = image::removed(&removed.untagged, &removed.deleted);
    let deleted = if deleted.is_empty() { Value::Null } else { deleted.into() };
    json(&json!({"ImagesDeleted": deleted, "SpaceReclaimed": removed.reclaimed}))
}

/// `POST /images/create`: pulls or imports an image.
pub async fn create(State(engine): State<Engine>, query: Params, headers: HeaderMap, body: Body) -> Answer {
    match (query.text("fromImage"), query.text("fromSrc")) {
        ("", "") => Err(ApiError::invalid("fromImage or fromSrc is required").into()),
        ("", _) => import(&engine, &query, body).await,
        (from, _) => {
            let name = image::name(from, query.text("tag"));
            let mut pulling =
                engine.images().pull(&name, credentials(&headers), query.text("platform")).await?;
            // An error before the first message becomes the HTTP status; a later one is the last line.
            let first = pulling.next().await.transpose()?;
            progress(stream::iter(first.map(Ok)).chain(pulling), image::progress)
        }
    }
}

async fn import(engine: &Engine, query: &Params, body: Body) -> Answer {
    let options = ImportOptions {
        reference: image::name(query.text("repo"), query.text("tag")),
        message: query.text("message").to_owned(),
        changes: query.texts("changes").map(str::to_owned).collect(),
        platform: Some(platform(query.text("platform"))?),
    };
    let id = match query.text("fromSrc") {
        "-" => with_archive(body, |tar| engine.images().import(tar, options)).await?,
        address if address.contains("://") => engine.images().import_from(address, options).await?,
        address => engine.images().import_from(&format!("http://{address}"), options).await?,
    };
    json_lines(stream::iter([Ok(json!({ "status": id }))]))
}

/// `POST /images/load`.
pub async fn load(State(engine): State<Engine>, query: Params, body: Body) -> Answer {
    let platform = platform(query.text("platform"))?;
    let loaded = with_archive(body, |tar| engine.images().load(tar, platform)).await;
    progress(stream::iter([loaded]), load_report)
}

fn load_report(loaded: Vec<Loaded>) -> Vec<Value> {
    let mut lines = Vec::new();
    for Loaded { id, tags, renamed } in loaded {
        for (tag, before) in renamed {
            lines.push(json!({"stream": format!(
                "The image {tag} already exists, renaming the old one with ID {before} to empty string\n"
            )}));
        }
        if tags.is_empty() {
            lines.push(json!({"stream": format!("Loaded image ID: {id}\n")}));
        }
        lines.extend(tags.iter().map(|tag| json!({"stream": format!("Loaded image: {tag}\n")})));
    }
    lines
}

/// `GET /images/get`: several images in one archive.
pub async fn save(State(engine): State<Engine>, query: Params) -> Answer {
    let names: Vec<String> = query
        .texts("names")
        .flat_map(|names| names.split(','))
        .map(str::to_owned)
        .filter(|n| !n.is_empty())
        .collect();
    if names.is_empty() {
        return Err(ApiError::invalid("the names of the images to save are missing (names)").into());
    }
    names.iter().try_for_each(|name| check_platforms(&engine, name, &query))?;
    respond::archive(TAR, engine.images().save(&names).await?)
}

/// `GET /images/search`.
pub async fn search(State(engine): State<Engine>, query: Params, headers: HeaderMap) -> Answer {
    let search = Search::read(&query)?;
    let found = engine.images().search(search.term, search.limit, credentials(&headers)).await?;
    let shown = found.into_iter().map(|::image::SearchResult { name, description, stars, is_official }| {
        SearchResult { star_count: stars, is_official, name, is_automated: false, description }
    });
    json(&shown.filter(|result| search.admits(result)).collect::<Vec<_>>())
}

/// `GET /distribution/{name}/json`; the name may contain slashes.
pub async fn in_registry(
    State(engine): State<Engine>,
    State(swarm): State<Swarm>,
    Key(rest): Key,
    headers: HeaderMap,
) -> Answer {
    let Some(name) = rest.strip_suffix("/json") else {
        return Err(ApiError::not_found(PAGE_NOT_FOUND).into());
    };
    let own = credentials(&headers).filter(|auth| ::image::Credentials::new(auth.clone()).is_some());
    let stored = if own.is_none() { stored_credentials(&swarm, name) } else { None };
    let resolved = match (stored.is_some(), engine.images().resolve(name, own.or(stored)).await) {
        // They may have expired, for an image that needs none.
        (true, Err(error)) if matches!(error.kind, Kind::Denied | Kind::NotFound) => {
            engine.images().resolve(name, None).await
        }
        (_, resolved) => resolved,
    };
    let Resolved { media_type, digest, size, platforms, .. } = resolved?;
    let platforms = platforms.iter().map(|p| distribution::platform(&p.to_string())).collect();
    json(&DistributionInspect { descriptor: Descriptor { media_type, digest, size }, platforms })
}

/// The credentials with which a service pulls from the image's repository. An update from a client without any keeps them, so
/// its tag has to be resolved with them, or the service would never see that tag move.
fn stored_credentials(swarm: &Swarm, image: &str) -> Option<RegistryAuth> {
    let image: Reference = image.parse().ok()?;
    let state = swarm.with_member(|member| member.local_manager.store())??.read();
    let of_repository = state.services.values().filter(|service| {
        let spec = &service.spec.task.container;
        spec.pull_auth.as_ref().is_some_and(|auth| auth.server == image.registry())
            && spec.image.parse::<Reference>().is_ok_and(|other| other.name() == image.name())
    });
    of_repository.max_by_key(|service| service.spec_version)?.spec.task.container.pull_auth.clone()
}

/// `POST /commit`.
pub async fn commit(State(engine): State<Engine>, query: Params, body: Body) -> Answer {
    let id = engine.containers().resolve(query.text("container"))?;
    let name = Some(query.text("repo")).filter(|r| !r.is_empty()).map(|r| image::name(r, query.text("tag")));
    let config = match whole(body).await?.trim_ascii() {
        b"" | b"null" => Default::default(),
        config => docker_api::json::read(config)?,
    };
    let options = CommitOptions {
        config,
        changes: query.texts("changes").map(str::to_owned).collect(),
        comment: query.text("comment").to_owned(),
        author: query.text("author").to_owned(),
        pause: query.flag_or("pause", true),
    };
    let image = engine.images().commit(id, name.as_deref(), options).await?;
    json_with(StatusCode::CREATED, &json!({ "Id": image }))
}

/// `POST /build`.
pub async fn build(State(engine): State<Engine>, query: Params, headers: HeaderMap, body: Body) -> Answer {
    let header = |name: &str| headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default();
    let (mut options, quiet) = (build::options(&query, header(build::REGISTRIES))?, query.flag("q"));
    options.secrets = build::secrets(header(build::SECRETS));
    // dockerode sends those of its session this way too.
    if let Some(auth) = credentials(&headers) {
        options.credentials.entry(image::auth::registry(&auth.server).to_owned()).or_insert(auth);
    }
    let steps = with_archive(body, |context| engine.builds().start(context, options)).await?;
    progress(steps.map(Ok), move |step| build::progress(step, quiet))
}
