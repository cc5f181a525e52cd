//! Information about the daemon.

use axum::{body::Body, extract::State, response::Response};
use docker_api::{
    image::auth::{AuthConfig, AuthStatus},
    system::{
        self,
        disk_usage::{self, DiskUsage, ObjectTypes},
        event::{self, EventMessage},
    },
};
use futures::StreamExt;
use http::{HeaderValue, StatusCode, header};
use node::engine::Engine;
use proto::{
    error::{ApiError, Kind},
    model::Timestamp,
};

use super::{
    Answer, info, instead,
    request::{Json, Params, Version},
    respond::{self, Refusal, json, json_lines},
};
use crate::swarm::Swarm;

/// `GET` and `HEAD /_ping`.
pub async fn ping(State(swarm): State<Swarm>) -> Response {
    let (state, is_manager) = info::summary(&swarm.state());
    let swarm = system::swarm_header(state, is_manager);
    let mut response = Response::new(Body::from("OK"));
    let headers = response.headers_mut();
    let fixed = [
        (header::CONTENT_TYPE, "text/plain; charset=utf-8"),
        (header::CACHE_CONTROL, "no-cache, no-store, must-revalidate"),
        (header::PRAGMA, "no-cache"),
        // 1 = the classic builder. Clients then use /build instead of BuildKit.
        (header::HeaderName::from_static("builder-version"), "1"),
        (header::HeaderName::from_static(docker_api::rn::FORWARDS_HEADER), "1"),
    ];
    for (name, value) in fixed {
        headers.insert(name, HeaderValue::from_static(value));
    }
    if let Ok(value) = HeaderValue::from_str(&swarm) {
        headers.insert("Swarm", value);
    }
    response
}

/// `GET /system/df`.
pub async fn disk_usage(State(engine): State<Engine>, Version(version): Version, query: Params) -> Answer {
    let wanted = ObjectTypes::of(query.texts("type"), version)?;
    let mut usage = DiskUsage { builds: wanted.builds, ..DiskUsage::default() };
    if wanted.containers {
        usage.containers = Some(engine.containers().list(true).await);
    }
    if wanted.images {
        let images = engine.images().list();
        let layers: Vec<_> = images.iter().map(|image| engine.images().layer_sizes(&image.id)).collect();
        usage.images = Some(images.into_iter().zip(layers).collect());
        usage.users = engine.images().users();
    }
    if wanted.volumes {
        usage.volumes = Some(engine.volumes().sizes(|_| true).await?);
    }
    json(&disk_usage::usage(&usage, version, query.flag("verbose"), Timestamp::now()))
}

/// `GET /events`.
pub async fn events(State(engine): State<Engine>, query: Params) -> Answer {
    let filters = query.filters(&event::FILTERS)?;
    filters.check_values("scope", &["local", "swarm"])?;
    let (since, until) = (query.time("since")?, query.time("until")?);
    if let (Some(since), Some(until)) = (since, until)
        && until < since
    {
        return Err(ApiError::invalid("`since` time cannot be after `until` time").into());
    }
    // Without either, only future events are sent.
    let events = engine.events_between(since.or(until.map(|_| 0)), until).map(EventMessage::from);
    json_lines(
        events.filter_map(move |event| std::future::ready(event.matches(&filters).then_some(Ok(event)))),
    )
}

/// `POST /auth`: checks credentials with a registry.
pub async fn auth(State(engine): State<Engine>, Json(auth): Json<AuthConfig>) -> Answer {
    match engine.images().login(auth.into()).await {
        Ok(token) => {
            json(&AuthStatus { status: "Login Succeeded".into(), identity_token: token.unwrap_or_default() })
        }
        Err(error) if error.kind == Kind::Denied => {
            respond::json_with(StatusCode::UNAUTHORIZED, &docker_api::error::body(&error))
        }
        Err(error) => Err(error.into()),
    }
}

/// `POST /build/prune`, which `docker system prune` also calls. Our own builder's steps are cached in their images.
pub async fn prune_builds(State(swarm): State<crate::swarm::Swarm>, query: Params) -> Answer {
    let of_buildkit = super::buildkit::cache::prune(&swarm, &query).await?;
    let (mut names, mut reclaimed) = swarm.context.engine.builds().prune().await;
    for record in of_buildkit {
        names.push(record.id);
        reclaimed += record.bytes;
    }
    json(
        &serde_json::json!({"CachesDeleted": Some(names).filter(|names| !names.is_empty()), "SpaceReclaimed": reclaimed}),
    )
}

/// `PUT /volumes/{name}`.
pub async fn no_cluster_volumes() -> Refusal {
    instead(
        "rn does not support cluster volumes",
        "each node has its own volumes; to share one, use a file server (volume create --opt type=nfs)",
    )
    .into()
}
