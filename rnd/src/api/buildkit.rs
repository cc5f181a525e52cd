//! What BuildKit's clients are told.

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use http::{HeaderValue, Request, StatusCode, header};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use proto::error::ApiError;
use tokio::io;

use super::{Answer, request::Params};

/// The way out is part of the message, since buildx shows nothing else.
const NO_BUILDKIT: &str =
    "rn has no BuildKit: set DOCKER_BUILDKIT=0 for docker build and docker compose, or use rnctl build";

/// `POST /session`, by which BuildKit would ask the client for credentials. Our builder has them from the build's request, but
/// dockerode sends that only when its session is open.
pub async fn session(mut request: Request<Body>) -> Answer {
    let (upgrading, response) = upgrade(&mut request)?;
    tokio::spawn(
        async move { io::copy(&mut TokioIo::new(upgrading.await.ok()?), &mut io::sink()).await.ok() },
    );
    Ok(response)
}

/// `POST /grpc`.
///
/// If the upgrade to HTTP/2 is refused, buildx does not show why: it starts BuildKit in a container, and builds an image
/// that never arrives here. So the upgrade succeeds, and each call fails with the way out, which buildx prints first.
pub async fn refuse(mut request: Request<Body>) -> Answer {
    let (upgrading, response) = upgrade(&mut request)?;
    tokio::spawn(fail_calls(upgrading));
    Ok(response)
}

fn upgrade(request: &mut Request<Body>) -> Result<(OnUpgrade, Response), ApiError> {
    if !request.headers().contains_key(header::UPGRADE) {
        return Err(ApiError::invalid("no upgrade proto in request"));
    }
    let mut response = Response::default();
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    response.headers_mut().insert(header::UPGRADE, HeaderValue::from_static("h2c"));
    Ok((hyper::upgrade::on(request), response))
}

/// Ends when the client disconnects.
async fn fail_calls(upgrading: OnUpgrade) -> Option<()> {
    let mut connection = h2::server::handshake(TokioIo::new(upgrading.await.ok()?)).await.ok()?;
    loop {
        let (_, mut respond) = connection.accept().await?.ok()?;
        let status = tonic::Status::unimplemented(NO_BUILDKIT);
        let _ = respond.send_response(status.into_http::<()>(), true);
    }
}

/// `POST /build/cancel`: it only knows the ids of BuildKit's builds, so it never finds one. A classic build ends when its
/// client disconnects.
pub async fn cancel(query: Params) -> Answer {
    if query.text("id").is_empty() {
        return Err(ApiError::invalid("build ID not provided").into());
    }
    Ok(StatusCode::OK.into_response())
}
