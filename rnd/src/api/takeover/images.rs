//! Copies images between the two daemons of this machine.

use axum::{
    body::Body,
    extract::{Request, State},
};
use docker_api::takeover::ImageRequest;
use dockerd::Dockerd;
use http::{Method, header};
use node::{
    engine::Engine,
    images::{Images, platform},
};
use proto::{
    error::{ApiError, Kind},
    model::Side,
    parse::Reference,
};
use serde::Deserialize;

use super::{dockerd, internal};
use crate::{
    api::{
        Answer,
        request::{Json, whole, with_archive},
        respond::{self, json},
    },
    nodes,
    swarm::Swarm,
};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct DockerImage {
    id: String,
    repo_digests: Vec<String>,
}

/// `POST /rn/takeover/images`: returns the image's id in the daemon that gets it. With containerd's store, Docker has other ids.
pub async fn copy(
    State(swarm): State<Swarm>,
    State(engine): State<Engine>,
    Json(request): Json<ImageRequest>,
) -> Answer {
    let (docker, images) = (dockerd(&swarm)?, engine.images());
    let id = match request.to {
        Side::Rn => to_rn(&docker, images, &request).await?,
        Side::Docker => to_docker(&docker, images, &request).await?,
    };
    json(&id)
}

async fn inspect(docker: &Dockerd, key: &str) -> Result<Option<DockerImage>, ApiError> {
    match docker.get(&format!("/images/{key}/json")).await {
        Err(error) if error.kind == Kind::NotFound => Ok(None),
        found => found.map(Some),
    }
}

fn missing(request: &ImageRequest) -> ApiError {
    ApiError::not_found(format!(
        "neither daemon has the image {}",
        request.name.as_ref().unwrap_or(&request.id)
    ))
}

async fn send(docker: &Dockerd, method: Method, path: &str, body: Body) -> Result<Body, ApiError> {
    let request = Request::builder().method(method).uri(path).header(header::HOST, "localhost");
    let request = request.body(body).map_err(internal)?;
    let (head, body) = nodes::send(docker.connect().await?, "dockerd", request).await?.into_parts();
    if head.status.is_success() {
        return Ok(body);
    }
    Err(docker_api::error::read(head.status.as_u16(), &whole(body).await?))
}

async fn to_rn(docker: &Dockerd, images: &Images, request: &ImageRequest) -> Result<String, ApiError> {
    let theirs = inspect(docker, &request.id).await?;
    let mut names = theirs.as_ref().map(|image| image.repo_digests.clone()).unwrap_or_default();
    let known = [&request.id].into_iter().chain(&names).find_map(|key| images.get(key).ok());
    let id = match (known, theirs) {
        (Some(image), _) => image.id,
        (None, None) => return Err(missing(request)),
        (None, Some(theirs)) => {
            let archive =
                send(docker, Method::GET, &format!("/images/{}/get", theirs.id), Body::empty()).await?;
            let platform = platform("")?;
            let loaded = with_archive(archive, |tar| images.load(tar, platform)).await?;
            loaded.into_iter().next().ok_or_else(|| internal("dockerd's archive has no image"))?.id
        }
    };
    if let Some(name) = &request.name {
        names.push(name.clone());
        // A stack file has only the tag, and may be deployed while the registry is away.
        let tag = name.split_once('@').map(|(tag, _)| tag).filter(|tag| images.get(tag).is_err());
        names.extend(tag.map(str::to_owned));
    }
    images.adopt_names(&id, &names)?;
    Ok(id)
}

async fn to_docker(docker: &Dockerd, images: &Images, request: &ImageRequest) -> Result<String, ApiError> {
    let name: Option<Reference> = request.name.as_ref().and_then(|name| name.parse().ok());
    let id = match inspect(docker, &request.id).await? {
        Some(theirs) => theirs.id,
        None => load(docker, images, request).await?,
    };
    // Docker takes a digest only from a registry.
    if let Some(name) = name.filter(|name| name.digest().is_none()) {
        let path = format!("/images/{id}/tag?repo={}", name.tagged());
        send(docker, Method::POST, &path, Body::empty()).await.map(drop)?;
    }
    Ok(id)
}

/// Returns the id that dockerd has given it.
async fn load(docker: &Dockerd, images: &Images, request: &ImageRequest) -> Result<String, ApiError> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Progress {
        stream: String,
        error: String,
    }
    let ours = images.get(&request.id).map_err(|_| missing(request))?;
    let archive = respond::archive_body(images.save(&[ours.id]).await?);
    let answer = whole(send(docker, Method::POST, "/images/load?quiet=1", archive).await?).await?;
    let mut said = String::new();
    for Progress { stream, error } in serde_json::Deserializer::from_slice(&answer).into_iter().flatten() {
        if let Some(id) = stream.strip_prefix("Loaded image ID: ") {
            return Ok(id.trim().to_owned());
        }
        said += &error;
    }
    Err(internal(format!("dockerd does not load the image {}: {said}", request.id)))
}
