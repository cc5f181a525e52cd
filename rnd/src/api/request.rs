//! Extractors for requests, which parse like Docker.

use std::time::Duration;

use axum::{
    body::Body,
    extract::{FromRequest, FromRequestParts, Path, Request},
};
use docker_api::{
    image::auth,
    json,
    request::{query::Query, version::ApiVersion},
};
use futures::StreamExt;
use http::{HeaderMap, header, request::Parts};
use image::Chunks;
use proto::{
    error::{ApiError, Kind},
    model::RegistryAuth,
};
use serde::de::DeserializeOwned;
use tokio::{sync::mpsc, time::timeout};

use super::respond::Refusal;

/// Maximum size of a JSON body. The largest valid ones are configs and secrets, up to 1.5 MB in base64.
const BODY_LIMIT: usize = 4 << 20;

/// Time within which a JSON body has to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Chunks of an archive buffered for the disk.
const ARCHIVE_BUFFER: usize = 8;

/// Query parameters.
pub struct Params(pub Query);

impl std::ops::Deref for Params {
    type Target = Query;

    fn deref(&self) -> &Query {
        &self.0
    }
}

impl<S: Sync> FromRequestParts<S> for Params {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Refusal> {
        let text = parts.uri.query().unwrap_or_default();
        Ok(Self(Query::new(form_urlencoded::parse(text.as_bytes()).into_owned().collect())))
    }
}

/// API version in the path; without one, the newest.
pub struct Version(pub ApiVersion);

impl<S: Sync> FromRequestParts<S> for Version {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Refusal> {
        Ok(Self(parts.extensions.get().copied().unwrap_or(ApiVersion::NEWEST)))
    }
}

/// The variable part of a path: an id, a name or an id prefix.
pub struct Key(pub String);

impl<S: Send + Sync> FromRequestParts<S> for Key {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Refusal> {
        let Path(key) = Path::<String>::from_request_parts(parts, state)
            .await
            .map_err(|error| ApiError::invalid(error.body_text()))?;
        Ok(Self(key))
    }
}

/// A JSON body. Like Docker, requires the content type, so that web pages in a browser cannot send one.
pub struct Json<T>(pub T);

impl<S: Sync, T: DeserializeOwned> FromRequest<S> for Json<T> {
    type Rejection = Refusal;

    async fn from_request(request: Request, _: &S) -> Result<Self, Refusal> {
        let (parts, body) = request.into_parts();
        let kind = parts.headers.get(header::CONTENT_TYPE).map(|v| v.to_str().unwrap_or("?").to_owned());
        let body = whole(body).await?;
        if let Some(kind) = kind {
            let media = kind.split(';').next().unwrap_or_default().trim();
            if !media.eq_ignore_ascii_case("application/json") {
                return Err(ApiError::invalid(format!(
                    "unsupported Content-Type header ({media}): must be 'application/json'"
                ))
                .into());
            }
        } else if !body.is_empty() {
            return Err(
                ApiError::invalid("unsupported Content-Type header (): must be 'application/json'").into()
            );
        }
        Ok(Self(json::read(&body)?))
    }
}

/// The credentials for a registry that a request has.
pub fn credentials(headers: &HeaderMap) -> Option<RegistryAuth> {
    auth::header(headers.get(auth::HEADER)?.to_str().ok()?).map(RegistryAuth::from)
}

/// The same for a service. As in Docker they are for its image, whatever registry they name. They are stored with that
/// image's registry, so that no later image leads them to another.
pub fn credentials_for(image: &str, headers: &HeaderMap) -> Option<RegistryAuth> {
    let server = image.parse::<proto::parse::Reference>().ok()?.registry().to_owned();
    credentials(headers).map(|auth| RegistryAuth { server, ..auth })
}

/// Streams a body to `work`, which reads it on another thread.
pub async fn with_archive<F: Future>(body: Body, work: impl FnOnce(Chunks) -> F) -> F::Output {
    let (chunks, archive) = mpsc::channel(ARCHIVE_BUFFER);
    let feed = async move {
        let mut body = body.into_data_stream();
        while let Some(piece) = body.next().await {
            // A truncated body must not count as the complete archive.
            let piece = piece.map_err(std::io::Error::other);
            let last = piece.is_err();
            if chunks.send(piece).await.is_err() || last {
                return;
            }
        }
    };
    tokio::join!(work(archive.into()), feed).0
}

/// Reads a complete body.
pub(super) async fn whole(body: Body) -> Result<Vec<u8>, ApiError> {
    match timeout(BODY_TIMEOUT, axum::body::to_bytes(body, BODY_LIMIT)).await {
        Ok(Ok(bytes)) => Ok(bytes.into()),
        Ok(Err(error)) => Err(ApiError::invalid(format!(
            "error reading request body: {error}; a body has {BODY_LIMIT} bytes at most"
        ))),
        // An incomplete body is the client's fault.
        Err(_) => Err(ApiError {
            kind: Kind::Invalid,
            ..ApiError::timeout("error reading request body: it did not arrive in time")
        }),
    }
}
