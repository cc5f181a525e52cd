//! The table of paths, and common response headers.

use std::convert::Infallible;

use axum::{
    Router,
    body::Body,
    response::{IntoResponse, Response},
    routing::{delete, get, post},
};
use docker_api::{
    error::PAGE_NOT_FOUND,
    request::version::{self, ApiVersion},
};
use http::{HeaderValue, Request, Uri, header, uri::PathAndQuery};
use proto::error::ApiError;
use tower::ServiceExt;

use super::{
    archive, buildkit, cni, containers, converged, doctor, dry_run, exec, files, flows, images, info, load,
    logs, networks, nodes, report, respond::Refusal, services, streams, swarm, system, tasks, trace, volumes,
    web_socket,
};
use crate::{managers::stale, swarm::Swarm};

/// All paths.
pub fn router(state: Swarm) -> Router {
    Router::new()
        .route("/_ping", get(system::ping))
        .route("/version", get(info::version))
        .route("/info", get(info::info))
        .route("/system/df", get(system::disk_usage))
        .route("/events", get(system::events))
        .route("/auth", post(system::auth))
        .route("/plugins", get(system::plugins))
        .route("/plugins/{*rest}", axum::routing::any(system::no_plugins))
        .route("/build", post(images::build))
        .route("/build/cancel", post(buildkit::cancel))
        .route("/build/prune", post(system::prune_builds))
        .route("/commit", post(images::commit))
        .route("/session", post(buildkit::refuse))
        .route("/grpc", post(buildkit::refuse))
        .route("/swarm", get(swarm::inspect))
        .route("/swarm/init", post(swarm::init))
        .route("/swarm/join", post(swarm::join))
        .route("/swarm/leave", post(swarm::leave))
        .route("/swarm/update", post(swarm::update))
        .route("/swarm/unlockkey", get(swarm::unlock_key))
        .route("/swarm/unlock", post(swarm::unlock))
        .route("/nodes", get(nodes::list))
        .route("/nodes/{id}", get(nodes::inspect).delete(nodes::remove))
        .route("/nodes/{id}/update", post(nodes::update))
        .route("/services", get(services::list))
        .route("/services/create", post(services::create))
        .route("/services/{id}", get(services::inspect).delete(services::remove))
        .route("/services/{id}/update", post(services::update))
        .route("/services/{id}/logs", get(logs::of_service))
        .route("/tasks", get(tasks::list))
        .route("/tasks/{id}", get(tasks::inspect))
        .route("/tasks/{id}/logs", get(logs::of_task))
        .route("/secrets", get(files::secrets))
        .route("/secrets/create", post(files::create_secret))
        .route("/secrets/{id}", get(files::secret).delete(files::remove_secret))
        .route("/secrets/{id}/update", post(files::update_secret))
        .route("/configs", get(files::configs))
        .route("/configs/create", post(files::create_config))
        .route("/configs/{id}", get(files::config).delete(files::remove_config))
        .route("/configs/{id}/update", post(files::update_config))
        .route("/networks", get(networks::list))
        .route("/networks/create", post(networks::create))
        .route("/networks/prune", post(networks::prune))
        .route("/networks/{*rest}", get(networks::inspect).post(networks::to_one).delete(networks::remove))
        .route("/distribution/{*rest}", get(images::in_registry))
        .route("/containers/json", get(containers::list))
        .route("/containers/create", post(containers::create))
        .route("/containers/prune", post(containers::prune))
        .route("/containers/{id}", delete(containers::remove))
        .route("/containers/{id}/{alias}", delete(containers::unlink))
        .route("/containers/{id}/json", get(containers::inspect))
        .route("/containers/{id}/top", get(exec::top))
        .route("/containers/{id}/start", post(containers::start))
        .route("/containers/{id}/stop", post(containers::stop))
        .route("/containers/{id}/restart", post(containers::restart))
        .route("/containers/{id}/kill", post(containers::kill))
        .route("/containers/{id}/rename", post(containers::rename))
        .route("/containers/{id}/pause", post(containers::pause))
        .route("/containers/{id}/unpause", post(containers::unpause))
        .route("/containers/{id}/update", post(containers::update))
        .route("/containers/{id}/stats", get(containers::stats))
        .route("/containers/{id}/archive", get(archive::get).head(archive::stat).put(archive::put))
        .route("/containers/{id}/export", get(archive::export))
        .route("/containers/{id}/changes", get(archive::changes))
        .route("/containers/{id}/wait", post(containers::wait))
        .route("/containers/{id}/logs", get(streams::logs))
        .route("/containers/{id}/attach", post(streams::attach))
        .route("/containers/{id}/attach/ws", get(web_socket::attach))
        .route("/containers/{id}/resize", post(streams::resize))
        .route("/containers/{id}/exec", post(exec::create))
        .route("/exec/{id}/start", post(exec::start))
        .route("/exec/{id}/resize", post(exec::resize))
        .route("/exec/{id}/json", get(exec::inspect))
        .route("/images/json", get(images::list))
        .route("/images/create", post(images::create))
        .route("/images/load", post(images::load))
        .route("/images/prune", post(images::prune))
        .route("/images/get", get(images::save))
        .route("/images/search", get(images::search))
        .route("/images/{*rest}", get(images::of_one).post(images::to_one).delete(images::remove))
        .route("/volumes", get(volumes::list))
        .route("/volumes/create", post(volumes::create))
        .route("/volumes/prune", post(volumes::prune))
        .route(
            "/volumes/{*id}",
            get(volumes::inspect).delete(volumes::remove).put(system::no_cluster_volumes),
        )
        .route("/rn/doctor", get(doctor::diagnose))
        .route("/rn/facts", get(doctor::facts))
        .route("/rn/converged", get(converged::watch))
        .route("/rn/swarm/raise-level", post(swarm::raise_level))
        .route("/rn/stats", get(containers::stats_of_many))
        .route("/rn/log", get(report::log))
        .route("/rn/assignments", get(report::assignments))
        .route("/rn/kernel", get(report::kernel_objects))
        .route("/rn/metrics", get(report::metrics))
        .route("/rn/services/check", post(services::check))
        .route("/rn/dry-run", post(dry_run::run))
        .route("/rn/dry-run/ports", post(dry_run::ports))
        .route("/rn/trace", post(trace::run))
        .route("/rn/trace/route", post(trace::route))
        .route("/rn/trace/listeners", post(trace::listeners))
        .route("/rn/trace/connect", post(trace::connect))
        .route("/rn/networks/{id}/update", post(networks::update))
        .route("/rn/flows", get(flows::list))
        .route("/rn/load", get(load::of_swarm))
        .route("/rn/load/local", get(load::of_machine))
        .route("/rn/cni/add", post(cni::add))
        .route("/rn/cni/check", post(cni::check))
        .route("/rn/cni/del", post(cni::delete))
        .route("/rn/cni/gc", post(cni::collect))
        .route("/rn/cni/status", get(cni::status))
        .fallback(not_found)
        .method_not_allowed_fallback(not_found)
        .with_state(state)
}

async fn not_found() -> Refusal {
    ApiError::not_found(PAGE_NOT_FOUND).into()
}

/// Answers a request. The API version in the path does not affect routing.
pub async fn answer(router: Router, mut request: Request<Body>) -> Result<Response, Infallible> {
    let mut response = match versioned(&mut request) {
        Ok(()) => stale::marked(router.oneshot(request)).await?,
        Err(error) => Refusal(error).into_response(),
    };
    let headers = response.headers_mut();
    let fixed = [
        ("Api-Version", ApiVersion::NEWEST.to_string()),
        ("Docker-Experimental", "false".into()),
        ("Ostype", "linux".into()),
        ("Server", format!("rn/{} (linux)", env!("CARGO_PKG_VERSION"))),
    ];
    for (name, value) in fixed {
        if let Ok(value) = HeaderValue::from_str(&value) {
            // Another node's answer keeps its own.
            headers.entry(name).or_insert(value);
        }
    }
    // Responses must not be cached, and browsers must not guess the type of streams.
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-cache"));
    Ok(response)
}

/// A request's URI as the client has sent it.
#[derive(Clone)]
pub struct SentUri(pub Uri);

/// Removes the version from the path, and slashes that clients leave at its end or before a container's name.
fn versioned(request: &mut Request<Body>) -> Result<(), ApiError> {
    let (named, rest) = version::split(request.uri().path());
    let named = named.unwrap_or(ApiVersion::NEWEST).check_supported()?;
    let mut text =
        format!("/{}", rest.split('/').filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/"));
    if let Some(query) = request.uri().query() {
        text.extend(["?", query]);
    }
    let path = PathAndQuery::try_from(text).map_err(|e| ApiError::invalid(e.to_string()))?;
    let sent = std::mem::replace(request.uri_mut(), Uri::from(path));
    request.extensions_mut().insert(SentUri(sent));
    request.extensions_mut().insert(named);
    Ok(())
}
