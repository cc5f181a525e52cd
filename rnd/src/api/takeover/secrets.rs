//! What the API of neither swarm reveals, and the other one needs.

use axum::extract::State;
use base64::{Engine, engine::general_purpose::URL_SAFE};
use docker_api::{file::Data, takeover::Secrets};
use proto::{error::ApiError, model::Service};
use serde_json::json;

use super::{dockerd, record};
use crate::{
    api::{Answer, request::Params, respond::json},
    swarm::Swarm,
};

/// `GET /rn/takeover/secrets`: Docker's or, with `rn=true`, those of this swarm.
pub async fn read(State(swarm): State<Swarm>, query: Params) -> Answer {
    if query.flag("rn") {
        return json(&ours(&swarm).await?);
    }
    let secrets = dockerd(&swarm)?.secrets().await?;
    tracing::info!("read the secrets of Docker's swarm, for its takeover");
    json(&secrets)
}

async fn ours(swarm: &Swarm) -> Result<Secrets, ApiError> {
    if !record::exists(swarm) {
        return Err(ApiError::denied("this swarm's secrets are only read for the way back from a takeover"));
    }
    let store = swarm.with_member(|member| member.local_manager.store()).flatten();
    let store = store.ok_or_else(|| ApiError::unavailable("this node is not a manager"))?;
    let state = store.read_index().await?;
    tracing::info!("read the secrets of this swarm, for a takeover");
    let contents =
        state.secrets.values().map(|secret| (secret.id.to_string(), Data(secret.spec.data.0.clone())));
    let headers =
        state.services.values().filter_map(|service| Some((service.id.to_string(), auth_header(service)?)));
    Ok(Secrets { contents: contents.collect(), registry_auth: headers.collect() })
}

fn auth_header(service: &Service) -> Option<String> {
    let auth = service.spec.task.container.pull_auth.as_ref()?;
    let header = json!({"username": auth.username, "password": auth.password, "serveraddress": auth.server});
    Some(URL_SAFE.encode(header.to_string()))
}
