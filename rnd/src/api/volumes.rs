//! Volumes.

use std::time::Duration;

use axum::{body::Body, extract::State};
use docker_api::volume::{self, VolumeCreate};
use http::StatusCode;
use node::engine::Engine;
use proto::model::{LocalVolumes, Volume};
use serde_json::json;

use super::{
    Answer,
    request::{Json, Key, Params, Version, with_archive},
    respond::{self, TAR, done, json, json_with},
};
use crate::swarm::Swarm;

/// Local volumes work without the managers, so a leader that does not answer is not waited for any longer.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// A service that is created next is placed by the leader's lists. With an outdated one, its task could start with an empty volume.
async fn await_report(swarm: &Swarm, is_current: impl Fn(&LocalVolumes) -> bool) {
    let links = swarm.with_member(|member| member.links.clone());
    if let Some(mut links) = links.filter(|links| links.status.borrow().manager.is_some()) {
        let _ = tokio::time::timeout(REPORT_TIMEOUT, links.reported_volumes.wait_for(is_current)).await;
    }
}

async fn await_listed(swarm: &Swarm, volume: Volume) {
    let names = LocalVolumes::of(vec![volume]).names();
    await_report(swarm, |listed| names.iter().all(|name| listed.contains(name))).await;
}

/// Without this, a volume that is created again would count as listed while the report of its removal is still on its way.
async fn await_unlisted(swarm: &Swarm, names: &[String]) {
    await_report(swarm, |listed| !names.iter().any(|name| listed.contains(name))).await;
}

/// `GET /volumes`.
pub async fn list(State(engine): State<Engine>, query: Params) -> Answer {
    let filters = query.filters(&volume::FILTERS)?;
    filters.switch("dangling")?;
    let (all, warnings) = engine.volumes().list().await?;
    let mut shown = Vec::new();
    for one in &all {
        if volume::matches(one, &filters)? {
            shown.push(volume::volume(one));
        }
    }
    json(&json!({"Volumes": shown, "Warnings": Some(warnings).filter(|all| !all.is_empty())}))
}

/// `POST /volumes/create`.
pub async fn create(
    State(engine): State<Engine>,
    State(swarm): State<Swarm>,
    Json(wanted): Json<VolumeCreate>,
) -> Answer {
    let created = engine.volumes().create(wanted.wanted()?).await?;
    await_listed(&swarm, created.clone()).await;
    json_with(StatusCode::CREATED, &volume::volume(&created))
}

/// `GET /volumes/{name}`.
pub async fn inspect(State(engine): State<Engine>, Key(name): Key) -> Answer {
    json(&volume::volume(&engine.volumes().get(&name).await?))
}

/// `DELETE /volumes/{name}`. With `force`, a missing volume is no error.
pub async fn remove(
    State(engine): State<Engine>,
    State(swarm): State<Swarm>,
    Key(name): Key,
    query: Params,
) -> Answer {
    engine.volumes().remove(&name, query.flag("force")).await?;
    await_unlisted(&swarm, &[name]).await;
    done()
}

/// `POST /volumes/prune`: removes volumes that no container uses. Without `all`, only anonymous ones.
pub async fn prune(
    State(engine): State<Engine>,
    State(swarm): State<Swarm>,
    Version(version): Version,
    query: Params,
) -> Answer {
    let filters = query.filters(&volume::PRUNE_FILTERS)?;
    let all = volume::prunes_all(&filters, version)?;
    let selected = |volume: &Volume| (all || volume.is_anonymous()) && filters.prunes(&volume.labels);
    let (removed, reclaimed) = engine.volumes().prune(selected).await?;
    await_unlisted(&swarm, &removed).await;
    json(&json!({"VolumesDeleted": removed, "SpaceReclaimed": reclaimed}))
}

/// `GET /rn/volumes/{id}/export`.
pub async fn export(State(engine): State<Engine>, Key(name): Key) -> Answer {
    respond::archive(TAR, engine.volumes().export(&name).await?)
}

/// `POST /rn/volumes/{id}/import`.
pub async fn import(
    State(engine): State<Engine>,
    State(swarm): State<Swarm>,
    Key(name): Key,
    body: Body,
) -> Answer {
    with_archive(body, |tar| engine.volumes().import(&name, tar)).await?;
    await_listed(&swarm, engine.volumes().get(&name).await?).await;
    done()
}
