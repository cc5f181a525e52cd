//! buildx's builds, which this daemon passes on to a `buildkitd`.
//!
//! buildx calls BuildKit through `/grpc`, and BuildKit calls back through `/session`, for files and credentials. Only dockerd has the
//! exporter that buildx asks for, so [`messages`] asks for an archive in its place, which is taken out of the session and loaded.
//! [`daemon`]: finds or starts the `buildkitd`, with [`settings`]. [`cache`]: prunes it. [`grpc`]: carries calls.

pub mod cache;
mod daemon;
mod grpc;
mod messages;
mod settings;

use std::collections::BTreeMap;

use axum::{
    body::{Body, Bytes},
    extract::{Request, State},
    response::{IntoResponse, Response},
};
use futures::TryStreamExt;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use node::{engine::Engine, images::platform};
use parking_lot::Mutex;
use proto::error::ApiError;
use tokio::sync::OnceCell;
use tokio_util::io::{ReaderStream, StreamReader};

use self::grpc::Connection;
use super::{
    Answer,
    request::{Params, with_archive},
};
use crate::swarm::Swarm;

const SOLVE: &str = "/moby.buildkit.v1.Control/Solve";
const LIST_WORKERS: &str = "/moby.buildkit.v1.Control/ListWorkers";
const SESSION: &str = "/moby.buildkit.v1.Control/Session";
/// By which an exporter sends its archive to the client.
const SEND_FILE: &str = "/moby.filesync.v1.FileSend/DiffCopy";

const SESSION_HEADERS: &str = "x-docker-expose-session-";
const SESSION_ID: &str = "x-docker-expose-session-uuid";
const SESSION_METHOD: &str = "x-docker-expose-session-grpc-method";
const EXPORTER_INDEX: &str = "buildkit-attachable-exporter-id";

const SESSION_BUFFER_BYTES: usize = 64 << 10;

/// By session: the indexes of the exporters whose archives are for this daemon.
static LOADED_EXPORTERS: Mutex<BTreeMap<String, Vec<usize>>> = Mutex::new(BTreeMap::new());

/// `POST /grpc`.
///
/// The upgrade succeeds even if there is no BuildKit. buildx would not show why it is refused: it would start one by itself, and
/// build an image that never arrives here. The error of a call is shown.
pub async fn control(State(swarm): State<Swarm>, mut request: Request) -> Answer {
    let (upgrading, response) = upgrade(&mut request)?;
    tokio::spawn(async move {
        let buildkit = OnceCell::new();
        let forward = async |call: Request| {
            let buildkit =
                buildkit.get_or_init(|| daemon::connect_or_start(&swarm)).await.clone()?.connection;
            match call.uri().path() {
                SOLVE => buildkit.call(with_own_exporters(call).await?).await,
                LIST_WORKERS => {
                    let gateways = swarm.context.engine.host_gateways().await.unwrap_or_default();
                    let as_dockerds =
                        |workers: &[u8]| messages::as_dockerds_workers(workers, gateways.first().copied());
                    grpc::edit_answer(buildkit.call(call).await?, as_dockerds).await
                }
                _ => buildkit.call(call).await,
            }
        };
        grpc::serve(TokioIo::new(upgrading.await.ok()?), forward).await;
        Some(())
    });
    Ok(response)
}

async fn with_own_exporters(call: Request) -> Result<Request, ApiError> {
    let (head, body) = call.into_parts();
    let solve = messages::Solve::edit(&grpc::only_message(body).await?.0)?;
    if !solve.loaded_exporters.is_empty() {
        LOADED_EXPORTERS.lock().insert(solve.session, solve.loaded_exporters);
    }
    Ok(Request::from_parts(head, grpc::frame(&solve.request).into()))
}

/// `POST /session`.
pub async fn session(State(swarm): State<Swarm>, mut request: Request) -> Answer {
    let (upgrading, response) = upgrade(&mut request)?;
    let own = request.headers().iter().filter(|(name, _)| name.as_str().starts_with(SESSION_HEADERS));
    let headers: HeaderMap = own.map(|(name, value)| (name.clone(), value.clone())).collect();
    tokio::spawn(async move {
        let mut client = TokioIo::new(upgrading.await.ok()?);
        let id = text(&headers, SESSION_ID).to_owned();
        match daemon::connect(&swarm).await.filter(|_| headers.contains_key(SESSION_METHOD)) {
            Some(buildkit) => {
                if let Err(error) = relay_session(&swarm.context.engine, &buildkit, client, headers).await {
                    tracing::warn!(%error, "cannot pass a build's session on to BuildKit");
                }
            }
            // dockerode only wants its session to be open, and then sends a request that our own builder serves.
            None => _ = tokio::io::copy(&mut client, &mut tokio::io::sink()).await,
        }
        LOADED_EXPORTERS.lock().remove(&id)
    });
    Ok(response)
}

/// Returns when one side has closed it.
async fn relay_session(
    engine: &Engine,
    buildkit: &Connection,
    client: TokioIo<Upgraded>,
    mut headers: HeaderMap,
) -> Result<(), ApiError> {
    let id = text(&headers, SESSION_ID).to_owned();
    let (client, closed) = Connection::open(client).await?;
    let answer = async |call: Request| {
        let index = text(call.headers(), EXPORTER_INDEX).parse().unwrap_or_default();
        let is_ours = LOADED_EXPORTERS.lock().get(&id).is_some_and(|indexes| indexes.contains(&index));
        if !(is_ours && call.uri().path() == SEND_FILE) {
            return client.call(call).await;
        }
        let (archive, platform) =
            (Body::from_stream(grpc::messages::<Bytes>(call.into_body())), platform("")?);
        with_archive(archive, |tar| engine.images().load(tar, platform)).await?;
        Ok(tonic::Status::ok("").into_http())
    };

    // BuildKit's side is a connection inside a stream of messages.
    let (writer, written) = tokio::io::duplex(SESSION_BUFFER_BYTES);
    let outgoing = ReaderStream::with_capacity(written, SESSION_BUFFER_BYTES).map_ok(grpc::frame_bytes);
    headers.append(SESSION_METHOD, HeaderValue::from_static(SEND_FILE));
    let call = grpc::request(SESSION, headers, Body::from_stream(outgoing));
    let incoming =
        StreamReader::new(Box::pin(grpc::messages::<Bytes>(buildkit.call(call).await?.into_body())));
    tokio::select! {
        () = grpc::serve(tokio::io::join(incoming, writer), answer) => {}
        _ = closed => {}
    }
    Ok(())
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn upgrade(request: &mut Request) -> Result<(OnUpgrade, Response), ApiError> {
    if !request.headers().contains_key(header::UPGRADE) {
        return Err(ApiError::invalid("no upgrade proto in request"));
    }
    let mut response = Response::default();
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(header::UPGRADE, HeaderValue::from_static("h2c"));
    Ok((hyper::upgrade::on(request), response))
}

/// `POST /build/cancel`: it only knows the ids of builds by Docker's clients before version 23, so it never finds one. Other builds
/// end when their client disconnects.
pub async fn cancel(query: Params) -> Answer {
    if query.text("id").is_empty() {
        return Err(ApiError::invalid("build ID not provided").into());
    }
    Ok(StatusCode::OK.into_response())
}
