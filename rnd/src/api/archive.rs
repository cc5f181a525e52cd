//! Copying files to and from containers.

use axum::{body::Body, extract::State, response::Response};
use docker_api::container::archive::{self, STAT_HEADER};
use http::HeaderValue;
use node::{engine::Engine, files::WriteOptions};
use proto::{error::ApiError, model::PathStat};

use super::{
    Answer,
    request::{Key, Params, with_archive},
    respond::{self, TAR, json},
};

fn path(query: &Params) -> Result<&str, ApiError> {
    match query.text("path") {
        "" => Err(ApiError::invalid("bad parameter: 'path' cannot be empty")),
        path => Ok(path),
    }
}

fn with_stat(mut response: Response, stat: &PathStat) -> Answer {
    let stat = archive::stat_header(stat);
    let value = HeaderValue::from_str(&stat).map_err(|error| ApiError::internal(error.to_string()))?;
    response.headers_mut().insert(STAT_HEADER, value);
    Ok(response)
}

/// `HEAD /containers/{id}/archive`.
pub async fn stat(State(engine): State<Engine>, Key(key): Key, query: Params) -> Answer {
    let id = engine.containers().resolve(&key)?;
    with_stat(Response::default(), &engine.files().stat(&id, path(&query)?).await?)
}

/// `GET /containers/{id}/archive`.
pub async fn get(State(engine): State<Engine>, Key(key): Key, query: Params) -> Answer {
    let id = engine.containers().resolve(&key)?;
    let (stat, pieces) = engine.files().read(&id, path(&query)?).await?;
    with_stat(respond::archive(TAR, pieces)?, &stat)
}

/// `PUT /containers/{id}/archive`.
pub async fn put(State(engine): State<Engine>, Key(key): Key, query: Params, body: Body) -> Answer {
    let id = engine.containers().resolve(&key)?;
    let dir = path(&query)?;
    let how =
        WriteOptions { keep_kinds: query.flag("noOverwriteDirNonDir"), chown: query.flag("copyUIDGID") };
    with_archive(body, |tar| engine.files().write(&id, dir, tar, how)).await?;
    Ok(Response::default())
}

/// `GET /containers/{id}/export`.
pub async fn export(State(engine): State<Engine>, Key(key): Key) -> Answer {
    let id = engine.containers().resolve(&key)?;
    // As in Docker.
    respond::archive("application/octet-stream", engine.files().export(&id).await?)
}

/// `GET /containers/{id}/changes`.
pub async fn changes(State(engine): State<Engine>, Key(key): Key) -> Answer {
    let id = engine.containers().resolve(&key)?;
    json(&archive::changes(&engine.files().changes(&id).await?))
}
