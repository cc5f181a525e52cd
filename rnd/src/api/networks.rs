//! Networks of the swarm and of this machine.

use axum::{
    RequestExt,
    extract::{Request, State},
    response::Response,
};
use docker_api::{
    error::PAGE_NOT_FOUND,
    network::{
        self, NetworkCreateRequest, NetworkPruneResponse,
        connect::{Connect, Disconnect},
    },
    rn::NetworkUpdate,
};
use http::StatusCode;
use node::engine::Engine;
use proto::{
    error::{ApiError, Kind},
    model::{IpamConfig, Network, NetworkScope, Timestamp},
};
use serde_json::Value;

use super::{
    Answer,
    request::{Json, Key, Params, Version},
    respond::{done, json, json_with},
};
use crate::networks::{Networks, not_found};

/// `GET /networks`.
pub async fn list(State(networks): State<Networks>, Version(version): Version, query: Params) -> Answer {
    let filters = query.filters(&network::FILTERS)?;
    network::check_filters(&filters)?;
    let all = networks.list(filters.has("dangling")).await?.into_iter();
    let matching = all.filter(|(n, used)| network::matches(n, &filters, *used));
    json(&matching.map(|(n, _)| n.as_shown_in(version)).collect::<Vec<_>>())
}

/// `GET /networks/{id}`.
pub async fn inspect(
    State(networks): State<Networks>,
    Version(version): Version,
    Key(key): Key,
    query: Params,
) -> Answer {
    let scope = match query.text("scope") {
        "" => None,
        scope => Some(NetworkScope::parse(scope).ok_or_else(|| not_found(&key))?),
    };
    let mut found = networks.inspect(&key, scope, query.flag("verbose")).await?.as_shown_in(version);
    // Clients name a scope to look up an id, once for each service of a stack. That must not list all services each time.
    if version >= network::WITH_STATUS
        && scope != Some(NetworkScope::Swarm)
        && let Some(assigned) = networks.assigned_on(&found).await
    {
        found = found.with_status(&assigned);
    }
    json(&found)
}

/// `POST /networks/create`.
pub async fn create(
    State(networks): State<Networks>,
    Version(version): Version,
    Json(request): Json<NetworkCreateRequest>,
) -> Answer {
    json_with(StatusCode::CREATED, &networks.create(request.as_meant_in(version)).await?)
}

/// `DELETE /networks/{id}`.
pub async fn remove(State(networks): State<Networks>, Key(key): Key) -> Answer {
    networks.remove(key).await?;
    done()
}

/// `POST /rn/networks/{id}/update`: adds subnets, and returns the network.
pub async fn update(
    State(networks): State<Networks>,
    Key(key): Key,
    Json(update): Json<NetworkUpdate>,
) -> Answer {
    let subnets = update.subnets_add.into_iter().map(IpamConfig::try_from).collect::<Result<_, _>>()?;
    json(&network::network(&networks.add_subnets(key, subnets).await?))
}

/// `POST /networks/{id}/connect` and `/disconnect`. A network's name may contain slashes.
pub async fn to_one(
    State(networks): State<Networks>,
    State(engine): State<Engine>,
    Key(rest): Key,
    request: Request,
) -> Answer {
    match rest.rsplit_once('/') {
        Some((key, "connect")) => {
            let Json(body) = request.extract::<Json<Value>, _>().await?;
            connect(&networks, &engine, key.to_owned(), Connect::read(body)?).await
        }
        Some((key, "disconnect")) => {
            let Json(body) = request.extract::<Json<Disconnect>, _>().await?;
            disconnect(&networks, &engine, key.to_owned(), body).await
        }
        _ => Err(ApiError::not_found(PAGE_NOT_FOUND).into()),
    }
}

async fn connect(networks: &Networks, engine: &Engine, key: String, body: Connect) -> Answer {
    let id = engine.containers().resolve(&body.container)?;
    let container = engine.containers().inspect(&id)?;
    let name = match networks.find(key.clone()).await {
        Ok(target) => {
            target.check_attachable()?;
            target.name_in(&container.definition)
        }
        // It has to exist by the container's next start.
        Err(error) if error.kind == Kind::NotFound && !container.run.state.is_active() => key,
        Err(error) => return Err(error.into()),
    };
    engine.containers().connect(&id, body.endpoint_config.on(name)?).await?;
    Ok(Response::default())
}

async fn disconnect(networks: &Networks, engine: &Engine, key: String, body: Disconnect) -> Answer {
    body.check()?;
    let id = engine.containers().resolve(&body.container)?;
    let names = match networks.find(key.clone()).await {
        Ok(target) => target.names,
        // A container that does not run may be on a network that is gone.
        Err(_) if engine.containers().inspect(&id)?.definition.networks.iter().any(|n| n.network == key) => {
            vec![key]
        }
        Err(error) => return Err(error.into()),
    };
    engine.containers().disconnect(&id, names).await?;
    Ok(Response::default())
}

/// `POST /networks/prune`.
pub async fn prune(State(networks): State<Networks>, query: Params) -> Answer {
    let filters = query.filters(&["until", "label", "label!"])?;
    let until = network::pruned_until(&filters, Timestamp::now())?;
    let selected = |n: &Network| {
        filters.prunes(&n.spec.labels)
            && until.is_none_or(|until| n.meta.created_at.0.saturating_mul(1_000_000) < until)
    };
    let deleted = networks.prune(selected).await?;
    json(&NetworkPruneResponse { networks_deleted: Some(deleted).filter(|d| !d.is_empty()) })
}
