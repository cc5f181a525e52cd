//! Managed plugins.

use std::time::Duration;

use axum::{body::Body, extract::State, response::Response};
use docker_api::{error::PAGE_NOT_FOUND, image};
use futures::{StreamExt, stream};
use http::HeaderMap;
use node::managed_plugins::{Installation, ManagedPlugin};
use proto::{error::ApiError, model::plugin_name};
use serde::de::DeserializeOwned;

use super::{
    Answer, images, instead,
    request::{Key, Params, credentials, whole},
    respond::{done, json},
};
use crate::swarm::Swarm;

const ENABLE_TIMEOUT: Duration = Duration::from_secs(30);

/// A body that is a list.
async fn list_in<T: DeserializeOwned>(body: Body) -> Result<Vec<T>, ApiError> {
    go_json::from_slice(whole(body).await?)
        .map_err(|error| ApiError::invalid(format!("invalid JSON: {error}")))
}

/// `GET /plugins`.
pub async fn list(State(swarm): State<Swarm>, query: Params) -> Answer {
    let filters = query.filters(&["capability", "enabled", "enable"])?;
    let enabled = filters.switch("enabled")?.or(filters.switch("enable")?);
    let mut all = swarm.context.managed_plugins.list();
    all.retain(|plugin| {
        enabled.is_none_or(|enabled| plugin.enabled == enabled)
            && filters.any("capability", |kind| plugin.config.implements(kind))
    });
    json(&all)
}

/// `GET /plugins/privileges` and `/plugins/{name}/json`; the name may contain slashes.
pub async fn of_one(State(swarm): State<Swarm>, Key(rest): Key, query: Params, headers: HeaderMap) -> Answer {
    let plugins = &swarm.context.managed_plugins;
    match rest.strip_suffix("/json") {
        Some(key) => json(&plugins.get(key)?),
        None if rest == "privileges" => {
            json(&plugins.privileges(query.text("remote"), credentials(&headers)).await?)
        }
        None => Err(ApiError::not_found(PAGE_NOT_FOUND).into()),
    }
}

/// `POST /plugins/pull`, and `/plugins/{name}/enable`, `/disable`, `/set` and `/upgrade`.
pub async fn to_one(
    State(swarm): State<Swarm>,
    Key(rest): Key,
    query: Params,
    headers: HeaderMap,
    body: Body,
) -> Answer {
    let plugins = &swarm.context.managed_plugins;
    let (key, verb) = rest.rsplit_once('/').unwrap_or((query.text("name"), &rest));
    match verb {
        "pull" | "upgrade" => {
            let upgrades = verb == "upgrade";
            let name = if upgrades { plugins.get(key)?.name } else { key.to_owned() };
            let (remote, granted) = (query.text("remote").to_owned(), list_in(body).await?);
            let shown = if name.is_empty() { remote.clone() } else { name.clone() };
            let mut pulling = plugins.install(Installation {
                remote,
                name,
                upgrades,
                granted,
                auth: credentials(&headers),
            })?;
            // An error before the first message becomes the HTTP status; a later one is the last line.
            let first = pulling.next().await.transpose()?;
            let mut response = images::progress(stream::iter(first.map(Ok)).chain(pulling), image::progress)?;
            response.headers_mut().extend(
                shown.parse().map(|name| (http::HeaderName::from_static("docker-plugin-name"), name)),
            );
            return Ok(response);
        }
        "enable" => {
            let seconds = query.number::<u64>("timeout")?.filter(|seconds| *seconds > 0);
            plugins.enable(key.to_owned(), seconds.map_or(ENABLE_TIMEOUT, Duration::from_secs)).await?;
        }
        "disable" => disable(&swarm, &plugins.get(key)?, query.flag("force")).await?,
        "set" => {
            return plugins.set(key, &list_in(body).await?).await.map_err(Into::into).and_then(|()| done());
        }
        "create" | "push" => {
            return Err(instead("rn does not package plugins", "create and push it with dockerd").into());
        }
        _ => return Err(ApiError::not_found(PAGE_NOT_FOUND).into()),
    }
    Ok(Response::default())
}

/// `DELETE /plugins/{name}`.
pub async fn remove(State(swarm): State<Swarm>, Key(key): Key, query: Params) -> Answer {
    let plugins = &swarm.context.managed_plugins;
    let plugin = plugins.get(&key)?;
    if plugin.enabled && query.flag("force") {
        disable(&swarm, &plugin, true).await?;
    }
    json(&plugins.remove(&key).await?)
}

async fn disable(swarm: &Swarm, plugin: &ManagedPlugin, force: bool) -> Result<(), ApiError> {
    if !force && let Some(user) = swarm.context.engine.user_of_plugin(plugin_name(&plugin.name)) {
        let error = ApiError::conflict(format!("plugin {} is in use by {user}", plugin.name));
        return Err(error.help("stop or remove that first, or add --force"));
    }
    swarm.context.managed_plugins.disable(&plugin.name).await
}
