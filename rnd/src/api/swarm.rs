//! The swarm itself.

use axum::{extract::State, response::Response};
use docker_api::{
    rn::RaisedLevel,
    swarm::{
        SwarmSpec, UnlockKey,
        membership::{InitRequest, JoinRequest},
    },
};
use proto::{model::ClusterSpec, pb};

use super::{
    Answer,
    request::{Json, Params},
    respond::json,
};
use crate::{managers::Managers, swarm::Swarm};

/// `GET /swarm`.
pub async fn inspect(State(managers): State<Managers>) -> Answer {
    json(&docker_api::swarm::Swarm::from(&managers.cluster().await?))
}

/// `POST /swarm/init`: returns the node's id.
pub async fn init(State(swarm): State<Swarm>, Json(request): Json<InitRequest>) -> Answer {
    json(&swarm.init(request.try_into()?).await?.as_str())
}

/// `POST /swarm/join`.
pub async fn join(State(swarm): State<Swarm>, Json(request): Json<JoinRequest>) -> Answer {
    swarm.join(request).await?;
    Ok(Response::default())
}

/// `POST /swarm/leave`.
pub async fn leave(State(swarm): State<Swarm>, query: Params) -> Answer {
    swarm.leave(query.flag("force")).await?;
    Ok(Response::default())
}

/// `POST /swarm/update`.
pub async fn update(State(managers): State<Managers>, query: Params, Json(spec): Json<SwarmSpec>) -> Answer {
    let version = query.version()?;
    let now = managers.cluster().await?;
    let wanted: ClusterSpec = spec.onto(&now.spec)?;
    if wanted.labels.contains_key(proto::model::policy::PUBLISH_FROM_LABEL) {
        manager::level::require_border(now.level)?;
    }
    let request = pb::UpdateClusterRequest {
        version,
        spec: Some((&wanted).into()),
        rotate_worker_token: query.flag("rotateWorkerToken"),
        rotate_manager_token: query.flag("rotateManagerToken"),
        // Docker ignores this switch without autolock.
        rotate_unlock_key: query.flag("rotateManagerUnlockKey") && wanted.autolock,
        rotate_root: spec.rotate_root(&now.spec),
    };
    managers.control().update_cluster(request).await?;
    Ok(Response::default())
}

/// `POST /rn/swarm/raise-level`.
pub async fn raise_level(State(managers): State<Managers>) -> Answer {
    let reply = managers.control().raise_level(pb::RaiseLevelRequest {}).await?.into_inner();
    json(&RaisedLevel { level: reply.level })
}

/// `GET /swarm/unlockkey`.
pub async fn unlock_key(State(managers): State<Managers>) -> Answer {
    let reply = managers.control().get_unlock_key(pb::GetUnlockKeyRequest {}).await?.into_inner();
    json(&UnlockKey { unlock_key: reply.key })
}

/// `POST /swarm/unlock`.
pub async fn unlock(State(swarm): State<Swarm>, Json(key): Json<UnlockKey>) -> Answer {
    swarm.unlock(&key.unlock_key).await?;
    Ok(Response::default())
}
