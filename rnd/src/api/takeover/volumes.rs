//! The files of local volumes, which either daemon may have.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use axum::extract::State;
use concurrency::blocking;
use docker_api::takeover::{Sides, Storage, VolumeFiles, VolumeRequest};
use dockerd::volume::{self, End};
use proto::{
    error::ApiError,
    model::{RunState, Side},
    rules::mount::is_volume_name,
};
use serde_json::{Value, json};

use super::{dockerd, internal};
use crate::{
    api::{
        Answer,
        request::{Json, Key},
        respond::{done, json},
    },
    disk::Space,
    swarm::Swarm,
};

/// The directories with each daemon's volumes.
async fn roots(swarm: &Swarm) -> Result<Sides<PathBuf>, ApiError> {
    let docker = Path::new(&dockerd(swarm)?.info().await?.docker_root_dir).join("volumes");
    Ok(Sides { docker, rn: swarm.context.paths.data_root.join("volumes") })
}

/// `GET /rn/takeover/volumes`.
pub async fn list(State(swarm): State<Swarm>) -> Answer {
    let roots = roots(&swarm).await?;
    let mut storage = blocking(|| storage(&roots)).map_err(internal)?;
    for side in [Side::Docker, Side::Rn] {
        storage.free_bytes[side] = Space::of(&roots[side]).await.map(|space| space.free_bytes);
    }
    json(&storage)
}

/// Blocks.
fn storage(roots: &Sides<PathBuf>) -> io::Result<Storage> {
    let entries = roots.docker.read_dir()?.chain(roots.rn.read_dir()?);
    let names: BTreeSet<String> =
        entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect();
    let mut storage = Storage::default();
    for name in names {
        let dirs = Sides::from_fn(|side| roots[side].join(&name));
        if !(dirs.docker.is_dir() || dirs.rn.is_dir()) || !is_volume_name(&name) {
            continue;
        }
        // A volume may be a mount of its own.
        let existing = Sides::from_fn(|side| if dirs[side].is_dir() { &dirs[side] } else { &roots[side] });
        let is_copied = !volume::can_rename(existing.docker, existing.rn);
        let mut files = VolumeFiles::default();
        for side in [Side::Docker, Side::Rn] {
            files.has_files[side] = volume::has_files(&dirs[side], &dirs[side.other()])?;
            if is_copied && files.has_files[side] {
                files.copy_bytes = Some(volume::size(&dirs[side])?);
                files.reusable_bytes = volume::reusable_size(&dirs[side.other()])?;
            }
        }
        storage.volumes.insert(name, files);
    }
    Ok(storage)
}

/// `POST /rn/takeover/volumes/{name}`: moves a volume's files to one of the daemons, or prepares that.
pub async fn transfer(
    State(swarm): State<Swarm>,
    Key(name): Key,
    Json(request): Json<VolumeRequest>,
) -> Answer {
    if !is_volume_name(&name) {
        return Err(ApiError::invalid(format!("{name:?} is not the name of a local volume")).into());
    }
    let roots = roots(&swarm).await?;
    let dirs = Sides::from_fn(|side| roots[side].join(&name));
    let is_in_use = is_in_use(&swarm, &name).await?;
    let end = |side: Side| End { dir: &dirs[side], is_in_use: is_in_use[side] };
    let to = request.to;
    let operation = if request.only_precopy { volume::precopy } else { volume::transfer };
    blocking(|| operation(end(to.other()), end(to)))
        .map_err(|error| ApiError::conflict(format!("cannot move volume {name} to {to}: {error}")))?;
    if !request.only_precopy {
        tracing::info!(volume = name, "the volume's files are {to}'s now");
    }
    done()
}

async fn is_in_use(swarm: &Swarm, name: &str) -> Result<Sides<bool>, ApiError> {
    let engine = &swarm.context.engine;
    let filters: String =
        form_urlencoded::byte_serialize(json!({ "volume": [name] }).to_string().as_bytes()).collect();
    let their_users: Vec<Value> = dockerd(swarm)?.get(&format!("/containers/json?filters={filters}")).await?;
    let our_users = engine.volumes().get(name).await.map(|volume| volume.users).unwrap_or_default();
    let runs = |id| {
        let container = engine.containers().inspect(id);
        container.is_ok_and(|view| !matches!(view.run.state, RunState::Created | RunState::Exited))
    };
    Ok(Sides { docker: !their_users.is_empty(), rn: our_users.iter().any(runs) })
}
