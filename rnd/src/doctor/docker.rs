//! What the dockerd runs from which this machine was taken over.

use std::collections::{BTreeMap, BTreeSet};

use diagnosis::facts::DockerFacts;
use docker_api::{service::Service, task::Task};
use dockerd::Dockerd;
use proto::{error::ApiError, model::TaskState};
use serde::Deserialize;

use crate::{api::takeover::peers::gossip_address, swarm::Swarm};

const SERVICE_LABEL: &str = "com.docker.swarm.service.name";

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Container {
    names: Vec<String>,
    labels: BTreeMap<String, String>,
}

/// None unless the takeover is still open. `own_containers` are names.
pub async fn facts(swarm: &Swarm, own_containers: BTreeSet<&str>) -> Option<DockerFacts> {
    let context = &swarm.context;
    context.defaults.borrow().docker_paths.as_ref()?.former_data_root.as_ref()?;
    gossip_address()?;
    let docker = Dockerd::at(context.config.takeover_socket.clone()?);
    let mut facts = DockerFacts::default();
    for mut container in docker.get::<Vec<Container>>("/containers/json").await.ok()? {
        if let Some(service) = container.labels.remove(SERVICE_LABEL) {
            facts.services.insert(service);
            continue;
        }
        let names = container.names.iter().map(|name| name.trim_start_matches('/'));
        facts.containers.extend(names.filter(|name| own_containers.contains(name)).map(str::to_owned));
    }
    // Only a manager knows them. A task whose volume has moved fails without ever running.
    facts.services.extend(wanted_services(&docker).await.unwrap_or_default());
    Some(facts)
}

async fn wanted_services(docker: &Dockerd) -> Result<Vec<String>, ApiError> {
    let mut tasks: Vec<Task> = docker.get("/tasks").await?;
    tasks.retain(|task| task.desired() <= TaskState::Running);
    let mut services: Vec<Service> = docker.get("/services").await?;
    services.retain(|service| tasks.iter().any(|task| task.service_id == service.id));
    Ok(services.into_iter().map(|service| service.spec.name).collect())
}
