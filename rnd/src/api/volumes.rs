//! Volumes.

use axum::extract::State;
use docker_api::volume::{self, VolumeCreate};
use http::StatusCode;
use node::engine::Engine;
use proto::model::Volume;
use serde_json::{Value, json};

use super::{
    Answer,
    request::{Json, Key, Params},
    respond::{done, json, json_with},
};

/// `GET /volumes`.
pub async fn list(State(engine): State<Engine>, query: Params) -> Answer {
    let filters = query.filters(&volume::FILTERS)?;
    let mut shown = Vec::new();
    for one in &engine.volumes().list()? {
        if volume::matches(one, &filters)? {
            shown.push(volume::volume(one));
        }
    }
    json(&json!({"Volumes": shown, "Warnings": null}))
}

/// `POST /volumes/create`.
pub async fn create(State(engine): State<Engine>, Json(wanted): Json<VolumeCreate>) -> Answer {
    wanted.check()?;
    let created = engine.volumes().create(wanted.name, wanted.labels, wanted.driver_opts)?;
    json_with(StatusCode::CREATED, &volume::volume(&created))
}

/// `GET /volumes/{name}`.
pub async fn inspect(State(engine): State<Engine>, Key(name): Key) -> Answer {
    json(&volume::volume(&engine.volumes().get(&name)?))
}

/// `DELETE /volumes/{name}`. With `force`, a missing volume is no error.
pub async fn remove(State(engine): State<Engine>, Key(name): Key, query: Params) -> Answer {
    engine.volumes().remove(&name, query.flag("force")).await?;
    done()
}

/// `POST /volumes/prune`: removes volumes that no container uses. Without `all`, only anonymous ones.
pub async fn prune(State(engine): State<Engine>, query: Params) -> Answer {
    let filters = query.filters(&volume::PRUNE_FILTERS)?;
    let all = filters.switch("all")?.unwrap_or(false);
    let selected = |volume: &Volume| (all || volume.is_anonymous()) && filters.prunes(&volume.labels);
    let (removed, reclaimed) = engine.volumes().prune(selected).await?;
    let removed = if removed.is_empty() { Value::Null } else { removed.into() };
    json(&json!({"VolumesDeleted": removed, "SpaceReclaimed": reclaimed}))
}
