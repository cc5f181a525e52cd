//! Listing, creating and removing containers.

use axum::extract::{Path, State};
use docker_api::{
    container::{
        self, Bounds, Container, ListedContainer, create,
        inspect::{self, Inspected},
    },
    error,
    request::filters::Filters,
};
use http::StatusCode;
use image::Platform;
use node::containers::Definition;
use proto::{
    error::ApiError,
    model::{BRIDGE_NETWORK, ContainerId, Routing, Timestamp},
    pb,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    Answer, Api,
    request::{Json, Key, Params, Version},
    respond::{done, json as answer, json_with},
};

/// Filters of `POST /containers/prune`.
const PRUNE_FILTERS: [&str; 3] = ["until", "label", "label!"];

impl Api {
    /// Finds a container by name, id or unique id prefix.
    pub(super) fn container(&self, key: &str) -> Result<ContainerId, ApiError> {
        match self.daemon.containers.find(key) {
            Some(id) => Ok(id),
            None => Ok(self.daemon.runtime.find(key)?),
        }
    }

    /// All containers, newest first.
    pub(super) async fn listed(&self, with_size: bool) -> Vec<ListedContainer> {
        let mut all = Vec::new();
        for container in self.local.containers(true).await {
            let size = if with_size { Some(self.size(&container).await) } else { None };
            all.push(ListedContainer { container, size });
        }
        all
    }

    /// The definition as clients see it, with links in Docker's format: `/db:/web/alias`.
    fn as_seen(&self, definition: &Definition) -> pb::ContainerDefinition {
        let mut shown = pb::ContainerDefinition::from(definition);
        let name = |id: &str| {
            let seen = id.parse().ok().and_then(|id| self.daemon.containers.watch(&id));
            seen.map_or_else(|| id.to_owned(), |seen| seen.borrow().definition.name.clone())
        };
        for endpoint in shown.networks.iter_mut().filter(|n| n.network == BRIDGE_NETWORK) {
            for link in &mut endpoint.links {
                if let Some((id, alias)) = link.split_once(':') {
                    *link = format!("/{}:/{}/{alias}", name(id), definition.name);
                }
            }
        }
        shown
    }

    /// `-P`: publishes all exposed ports of the container and its image on free ports, unless they are published already.
    fn publish_all(&self, definition: &mut pb::ContainerDefinition) {
        let image = definition.spec.as_ref().map(|spec| spec.image.as_str()).unwrap_or_default();
        let image = self.daemon.runtime.images.store.resolve(image).ok();
        let exposed = image.iter().flat_map(|image| image.document.config.exposed_ports.keys());
        let of_image = create::exposed(exposed);
        // Invalid ports in an image are ignored.
        for port in definition.exposed.clone().into_iter().chain(of_image.unwrap_or_default()) {
            let same = |p: &pb::PortConfig| (p.target_port, p.protocol) == (port.target_port, port.protocol);
            if !definition.ports.iter().any(same) {
                definition.ports.push(port);
            }
        }
    }

    /// A warning for published ports that have no effect in the container's network mode.
    fn unpublished(&self, definition: &pb::ContainerDefinition) -> Option<String> {
        let networks = self.daemon.engine.networks();
        let on: Option<Vec<_>> = definition.networks.iter().map(|n| networks.find(&n.network)).collect();
        let on = on.filter(|on| !on.is_empty() && !definition.ports.is_empty())?;
        let on_devices = on.iter().all(|n| n.spec.driver.routing() != Routing::Segment);
        let names: Vec<&str> = on.iter().map(|n| n.spec.name.as_str()).collect();
        on_devices.then(|| {
            format!(
                "Published ports are discarded on network {}: the container is reached at its own address there, with all of its ports",
                names.join(", ")
            )
        })
    }

    /// Size of a container's own files, and their size together with its image.
    async fn size(&self, container: &Container) -> (u64, u64) {
        let runtime = &self.daemon.runtime;
        let image = runtime.images.store.resolve(&container.image_id).map(|i| i.size).unwrap_or_default();
        let written = match container.id.parse() {
            Ok(id) => runtime.written_dir(&id),
            Err(_) => return (0, image),
        };
        let written = tokio::task::spawn_blocking(move || disk_usage(&written)).await.unwrap_or_default();
        (written, written.saturating_add(image))
    }
}

/// Size of all files below a directory. Files that disappear meanwhile are skipped.
pub(super) fn disk_usage(dir: &std::path::Path) -> u64 {
    let mut sum = 0;
    let mut left = vec![dir.to_owned()];
    while let Some(dir) = left.pop() {
        for entry in std::fs::read_dir(&dir).into_iter().flatten().flatten() {
            // For a symbolic link, that of the link itself.
            match entry.metadata() {
                Ok(meta) if meta.is_dir() => left.push(entry.path()),
                Ok(meta) => sum += meta.len(),
                Err(_) => {}
            }
        }
    }
    sum
}

/// `GET /containers/json`.
pub async fn list(State(api): State<Api>, query: Params) -> Answer {
    let filters = query.filters(&container::FILTERS)?;
    container::check(&filters)?;
    let limit = query.number::<i64>("limit")?.and_then(|n| usize::try_from(n).ok()).filter(|n| *n > 0);
    let all = query.flag("all") || limit.is_some() || filters.has("status");
    let listed = api.listed(query.flag("size")).await;
    let images = &api.daemon.runtime.images.store;
    let bounds = Bounds {
        before: bound(&api, &listed, &filters, "before")?,
        since: bound(&api, &listed, &filters, "since")?,
        ancestors: filters.values("ancestor").filter_map(|key| images.id_of(key)).collect(),
    };
    let now = Timestamp::now();
    let shown: Vec<Value> = listed
        .iter()
        .filter(|l| all || matches!(l.container.state.as_str(), "running" | "paused" | "restarting"))
        .filter(|l| container::matches(l, &filters, &bounds))
        .take(limit.unwrap_or(usize::MAX))
        .map(|l| container::summary(l, now))
        .collect();
    answer(&shown)
}

/// Creation time of the container in a filter's value.
fn bound(
    api: &Api,
    listed: &[ListedContainer],
    filters: &Filters,
    name: &str,
) -> Result<Option<u64>, ApiError> {
    let Some(key) = filters.values(name).next() else { return Ok(None) };
    let id = api.container(key)?;
    Ok(listed.iter().find(|l| l.container.id == id.as_str()).map(|l| l.container.created_at))
}

/// `POST /containers/create`.
pub async fn create(State(api): State<Api>, query: Params, Json(body): Json<Value>) -> Answer {
    let platform = query.text("platform");
    if !platform.is_empty() && Platform::parse(platform).map_err(ApiError::from)? != Platform::own() {
        return Err(ApiError::unsupported(format!(
            "platform {platform} is not this machine's, which is {}",
            Platform::own()
        ))
        .into());
    }
    let mut wanted = create::read(body, query.text("name"))?;
    if wanted.publish_all {
        api.publish_all(&mut wanted.definition);
    }
    for from in &wanted.volumes_from {
        api.add_volumes_of(&mut wanted.definition, from)?;
    }
    let warnings: Vec<String> =
        wanted.warnings.into_iter().chain(api.unpublished(&wanted.definition)).collect();
    let id = api.local.create_container(wanted.definition)?;
    if let Some(size) = wanted.console {
        api.consoles.put(id.clone(), size);
    }
    json_with(StatusCode::CREATED, &json!({"Id": id.as_str(), "Warnings": warnings}))
}

/// The part of an image's configuration that matters here.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ImageConfig {
    config: Value,
}

/// `GET /containers/{id}/json`.
pub async fn inspect(State(api): State<Api>, Key(key): Key, query: Params) -> Answer {
    let detail = api.local.container_detail(&key).await?;
    let by_hand = detail.container.id.parse().ok().and_then(|id| api.daemon.containers.watch(&id));
    let definition = by_hand.map(|seen| api.as_seen(&seen.borrow().definition));
    // The image may have been removed by force.
    let image = api.daemon.runtime.images.store.config_json(&detail.container.image_id);
    let image = image.and_then(|text| serde_json::from_str::<ImageConfig>(&text).ok());
    let image_config = image.unwrap_or_default().config;
    let size = if query.flag("size") { Some(api.size(&detail.container).await) } else { None };
    answer(&inspect::inspect(Inspected { detail, definition, image_config, size }))
}

/// `DELETE /containers/{id}`. With `v`, the container's anonymous volumes too.
pub async fn remove(
    State(api): State<Api>,
    Key(key): Key,
    Version(version): Version,
    query: Params,
) -> Answer {
    if query.flag("link") {
        return Err(
            ApiError::invalid("Conflict, cannot remove the default link name of the container").into()
        );
    }
    let id = api.local.by_hand(&key)?;
    let removed = api.daemon.containers.remove(&id, query.flag("force")).await;
    removed.map_err(|error| error::removal(error, id.as_str(), version))?;
    api.consoles.take(&id);
    if query.flag("v") {
        api.daemon.runtime.volumes.remove_anonymous(&id).await;
    }
    done()
}

/// `DELETE /containers/{parent}/{alias}?link=1`: removes a link, not the linked container.
pub async fn unlink(
    State(api): State<Api>,
    Path((parent, alias)): Path<(String, String)>,
    query: Params,
) -> Answer {
    if !query.flag("link") {
        return Err(ApiError::not_found(format!("No such container: {parent}/{alias}")).into());
    }
    let id = api.local.by_hand(&parent)?;
    api.daemon.containers.unlink(&id, &alias).await?;
    done()
}

/// `POST /containers/prune`: removes all containers that do not run.
pub async fn prune(State(api): State<Api>, query: Params) -> Answer {
    let filters = query.filters(&PRUNE_FILTERS)?;
    let until = filters.values("until").map(|text| docker_api::time::timestamp("until", text));
    let until = until.collect::<Result<Vec<_>, _>>()?.into_iter().min();
    let (mut removed, mut reclaimed) = (Vec::new(), 0);
    for listed in api.listed(true).await {
        let container = &listed.container;
        let wanted = matches!(container.state.as_str(), "created" | "exited")
            && until.is_none_or(|until| container.created_at.saturating_mul(1_000_000) < until)
            && filters.labels("label", &container.labels)
            && !(filters.has("label!") && filters.labels("label!", &container.labels));
        let Some(id) = container.id.parse().ok().filter(|_| wanted) else { continue };
        // Leaves out containers of tasks, and those started meanwhile.
        if api.daemon.containers.watch(&id).is_some()
            && api.daemon.containers.remove(&id, false).await.is_ok()
        {
            api.consoles.take(&id);
            reclaimed += listed.size.map_or(0, |(written, _)| written);
            removed.push(id.to_string());
        }
    }
    answer(
        &json!({"ContainersDeleted": if removed.is_empty() { Value::Null } else { removed.into() }, "SpaceReclaimed": reclaimed}),
    )
}
