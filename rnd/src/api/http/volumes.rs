//! Volumes.

use axum::extract::State;
use docker_api::volume::{self, VolumeCreate, VolumeInfo};
use http::StatusCode;
use proto::{
    error::ApiError,
    model::{ContainerId, Volume},
};
use runtime::{RuntimeError, ShimRuntime};
use serde_json::{Value, json};

use super::{
    Answer, Api,
    request::{Json, Key, Params},
    respond::{Refusal, done, json as answer, json_with},
};

impl Api {
    /// Runs a blocking function of the runtime on another thread.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ShimRuntime) -> Result<T, RuntimeError> + Send + 'static,
    ) -> Result<T, Refusal> {
        let runtime = self.daemon.runtime.clone();
        let done = tokio::task::spawn_blocking(move || work(&runtime)).await;
        let done = done.map_err(|e| ApiError::internal(e.to_string()))?;
        Ok(done.map_err(ApiError::from)?)
    }
}

/// As clients see it.
pub(super) fn info(volume: Volume) -> VolumeInfo {
    VolumeInfo {
        name: volume.name,
        mountpoint: volume.path.display().to_string(),
        created_at: volume.created_at,
        labels: volume.labels,
        options: volume.options,
        used: !volume.users.is_empty(),
    }
}

/// `GET /volumes`.
pub async fn list(State(api): State<Api>, query: Params) -> Answer {
    let filters = query.filters(&volume::FILTERS)?;
    let mut shown = Vec::new();
    for volume in api.blocking(|runtime| runtime.volumes.list()).await? {
        let volume = info(volume);
        if volume.matches(&filters)? {
            shown.push(volume.json());
        }
    }
    answer(&json!({"Volumes": shown, "Warnings": null}))
}

/// `POST /volumes/create`.
pub async fn create(State(api): State<Api>, Json(wanted): Json<VolumeCreate>) -> Answer {
    wanted.check()?;
    // In the format of Docker's names.
    let name = if wanted.name.is_empty() { ContainerId::random().to_string() } else { wanted.name };
    let make = move |runtime: &ShimRuntime| runtime.volumes.create(&name, wanted.labels, wanted.driver_opts);
    let made = api.blocking(make).await?;
    json_with(StatusCode::CREATED, &info(made).json())
}

/// `GET /volumes/{name}`.
pub async fn inspect(State(api): State<Api>, Key(name): Key) -> Answer {
    let volume = api.blocking(move |runtime| runtime.volumes.get(&name)).await?;
    answer(&info(volume).json())
}

/// `DELETE /volumes/{name}`. With `force`, a missing volume is no error.
pub async fn remove(State(api): State<Api>, Key(name): Key, query: Params) -> Answer {
    match api.daemon.runtime.volumes.remove(&name).await {
        Err(RuntimeError::NoSuchVolume(_)) if query.flag("force") => done(),
        removed => {
            removed.map_err(ApiError::from)?;
            done()
        }
    }
}

/// `POST /volumes/prune`: removes volumes that no container uses. Without `all`, only anonymous ones.
pub async fn prune(State(api): State<Api>, query: Params) -> Answer {
    let filters = query.filters(&volume::PRUNE_FILTERS)?;
    let all = filters.switch("all")?.unwrap_or(false);
    let (mut removed, mut reclaimed) = (Vec::new(), 0);
    for volume in api.blocking(|runtime| runtime.volumes.list()).await? {
        let wanted = (all || volume.is_anonymous())
            && filters.labels("label", &volume.labels)
            && !(filters.has("label!") && filters.labels("label!", &volume.labels));
        if !wanted || !volume.users.is_empty() {
            continue;
        }
        let path = volume.path.clone();
        let size = node::disk_usage::size_of_dir(path).await;
        // Skips volumes that were taken into use meanwhile.
        if api.daemon.runtime.volumes.remove(&volume.name).await.is_ok() {
            reclaimed += size;
            removed.push(volume.name);
        }
    }
    let removed = if removed.is_empty() { Value::Null } else { removed.into() };
    answer(&json!({"VolumesDeleted": removed, "SpaceReclaimed": reclaimed}))
}
