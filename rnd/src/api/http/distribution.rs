//! Image information from registries.

use axum::extract::State;
use docker_api::{
    error::PAGE_NOT_FOUND,
    image::{
        auth,
        distribution::{self, DistributionInspect},
    },
};
use http::HeaderMap;
use image::{Credentials, ImageError};
use proto::{
    error::ApiError,
    parse::{InvalidReference, Reference},
};

use super::{Answer, Api, request::Key, respond::json};

/// `GET /distribution/{name}/json`; the name may contain slashes.
pub async fn inspect(State(api): State<Api>, Key(rest): Key, headers: HeaderMap) -> Answer {
    let Some(name) = rest.strip_suffix("/json") else {
        return Err(ApiError::not_found(PAGE_NOT_FOUND).into());
    };
    let reference: Reference =
        name.parse().map_err(|e: InvalidReference| ApiError::from(ImageError::from(e)))?;
    // An image without a registry's name that was loaded or imported is only known here.
    let here = api.daemon.runtime.images.store.resolve(name).ok();
    if here.is_some_and(|image| image.digests.is_empty()) && !reference.names_registry() {
        return Err(ApiError::not_found(format!(
            "image {name} was loaded on this node and is not from a registry"
        ))
        .into());
    }
    let header = headers.get(auth::HEADER).and_then(|v| v.to_str().ok()).unwrap_or_default();
    let credentials = auth::header(header)?
        .filter(|auth| !auth.username.is_empty() && auth.registry() == reference.registry())
        .map(|auth| Credentials { username: auth.username, password: auth.password });
    let resolved = api
        .daemon
        .runtime
        .images
        .registries
        .resolve(&reference, credentials.as_ref())
        .await
        .map_err(ApiError::from)?;
    let platforms = resolved.platforms.iter().map(|p| distribution::platform(&p.to_string()));
    json(&DistributionInspect {
        descriptor: distribution::Descriptor {
            media_type: resolved.media_type,
            digest: resolved.digest,
            size: resolved.size,
        },
        platforms: platforms.collect(),
    })
}
