//! A fake daemon that answers Docker's API from memory, on a Unix socket.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    Router,
    body::Body,
    extract::{FromRequestParts, Request},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::get,
};
use docker_api::{request::query::Query, service::Service, swarm::membership::JoinRequest};
use http::{HeaderValue, StatusCode, request::Parts};
use hyper::server::conn::http1;
use hyper_util::{rt::TokioIo, service::TowerToHyperService};
use parking_lot::{Mutex, MutexGuard};
use proto::error::ApiError;
use serde::{Serialize, de::DeserializeOwned};
use tokio::net::UnixListener;

use crate::{machine, networks, services, swarm};

/// The API version in its paths.
const VERSION: &str = "1.47";

pub const SERVICE: &str = "svc0000000000000000000web";
pub const NODE: &str = "node000000000000000000001";

/// A command that was to run in a container.
#[derive(Clone)]
pub struct Exec {
    pub container: String,
    pub cmd: Vec<String>,
    pub env: Vec<String>,
}

/// The state of the fake daemon.
#[derive(Default)]
pub struct State {
    /// Services by id.
    pub services: BTreeMap<String, Service>,
    /// How often tasks were listed. They make progress each time.
    pub polls: u64,
    /// Number of polls until all tasks are running.
    pub slow: u64,
    /// Number of updates that are refused because of a concurrent change.
    pub races: u64,
    pub imported: Option<(String, Vec<String>, usize)>,
    pub exec: Option<Exec>,
    pub joined: Option<JoinRequest>,
    /// Whether this node is a worker.
    pub worker: bool,
    /// Milliseconds since a leader was last heard, if there is none.
    pub leaderless: Option<u64>,
    /// Number of lines of `/rn/converged` in which something is still missing.
    pub unsettled: u64,
    /// An error that occurs while logs are read.
    pub trouble: String,
}

/// The fake daemon.
#[derive(Clone, Default)]
pub struct Fake(Arc<Mutex<State>>);

impl Fake {
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// The state, for requests that only managers answer.
    pub fn managed(&self) -> Result<MutexGuard<'_, State>, Refusal> {
        let state = self.state();
        if state.worker {
            return Err(ApiError::precondition("this node is not a manager")
                .help("run it on a manager")
                .into());
        }
        Ok(state)
    }
}

/// Serves the connections of a listener.
pub async fn serve(listener: UnixListener, fake: Fake) {
    let paths = Router::new()
        .merge(machine::router())
        .merge(networks::router())
        .merge(services::router())
        .merge(swarm::router())
        .with_state(fake.clone());
    let router = Router::new()
        .route("/_ping", get(async || "OK"))
        .nest(&format!("/v{VERSION}"), paths)
        .fallback(async || none(docker_api::error::PAGE_NOT_FOUND.into()))
        .layer(middleware::from_fn_with_state(fake, signed));
    let service = TowerToHyperService::new(router);
    while let Ok((stream, _)) = listener.accept().await {
        let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone());
        tokio::spawn(connection.with_upgrades());
    }
}

/// Adds the headers that identify the server and the version of its state.
async fn signed(
    axum::extract::State(fake): axum::extract::State<Fake>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    headers.insert("Api-Version", HeaderValue::from_static(VERSION));
    headers.insert("Server", HeaderValue::from_static("rn/0.1.0 (linux)"));
    if let Some(silence) = fake.state().leaderless {
        headers.insert("Rn-Stale", silence.into());
    }
    response
}

/// An error response.
pub struct Refusal(ApiError);

impl From<ApiError> for Refusal {
    fn from(error: ApiError) -> Self {
        Self(error)
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(docker_api::error::status(&self.0)).unwrap();
        json(status, &docker_api::error::body(&self.0))
    }
}

pub type Answer = Result<Response, Refusal>;

pub fn json(status: StatusCode, value: &impl Serialize) -> Response {
    (status, Body::from(serde_json::to_vec(value).unwrap())).into_response()
}

pub fn ok(value: &impl Serialize) -> Answer {
    Ok(json(StatusCode::OK, value))
}

/// Answers that an object does not exist.
pub fn none(text: String) -> Answer {
    Err(ApiError::not_found(text).into())
}

/// The query parameters.
pub struct Params(pub Query);

impl<S: Sync> FromRequestParts<S> for Params {
    type Rejection = !;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, !> {
        let text = parts.uri.query().unwrap_or_default();
        Ok(Self(Query::new(form_urlencoded::parse(text.as_bytes()).into_owned().collect())))
    }
}

/// Parses the request's body.
pub async fn body<T: DeserializeOwned>(request: Request) -> Result<T, Refusal> {
    let bytes = axum::body::to_bytes(request.into_body(), 1 << 20).await.unwrap();
    Ok(docker_api::json::read(&bytes)?)
}
