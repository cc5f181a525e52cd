//! The networks, secrets and configs that one swarm has and the other needs.

use std::fmt;

use docker_api::{
    file::{File, FileSpec},
    network::{NetworkCreateRequest, NetworkInspect},
    service::{Service, spec::ServiceSpec},
};
use ipnet::IpNet;
use proto::model::{self, Side};
use serde_json::Value;

use super::{
    definition::is_parked,
    found,
    machines::Machines,
    record::{Journal, Record},
    survey::Survey,
};
use crate::{
    api::Client,
    cmd::stack::import::{convert, make, swarm::Swarm},
    exit::Failure,
};

#[derive(Debug, Clone)]
pub enum Request {
    Network(NetworkCreateRequest),
    Secret(FileSpec),
    Config(FileSpec),
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Network(network) = self else { return Ok(()) };
        write!(f, ": {}", network.driver)?;
        network.ipam.config.iter().try_for_each(|config| write!(f, ", {}", config.subnet))
    }
}

#[derive(Debug, Clone)]
pub struct Object {
    /// With its kind: `secret key`.
    pub name: String,
    /// In the swarm that has it.
    id: String,
    /// The other swarm has an earlier one of that name.
    pub replaces: bool,
    /// The user has removed or replaced it in the other swarm, so it only matters to a service that needs it.
    pub is_dismissed: bool,
    pub request: Result<Request, String>,
}

/// A network as Docker has it, which is without IPv6 unless it was asked for.
pub fn network(theirs: &NetworkInspect) -> Result<NetworkCreateRequest, String> {
    let request = convert::network(theirs)?;
    let enable_ipv6 = theirs.config_from.network.is_empty().then_some(theirs.enable_ipv6);
    Ok(NetworkCreateRequest {
        enable_ipv6,
        ingress: theirs.ingress,
        config_only: theirs.config_only,
        ..request
    })
}

/// The secrets and configs of a swarm with their names as objects, and how to create each.
fn files(swarm: &Swarm) -> impl Iterator<Item = (String, &File, fn(FileSpec) -> Request)> {
    let kinds: [(&str, &[File], fn(FileSpec) -> Request); 2] =
        [("secret", &swarm.secrets, Request::Secret), ("config", &swarm.configs, Request::Config)];
    kinds.into_iter().flat_map(|(kind, files, request)| {
        files.iter().map(move |file| (format!("{kind} {}", file.spec.name), file, request))
    })
}

/// The names of the secrets and configs that a service uses, as objects.
pub fn files_of(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    spec.task_template.container_spec.iter().flat_map(|container| {
        let secrets = container.secrets.iter().map(|secret| format!("secret {}", secret.name));
        secrets.chain(container.configs.iter().map(|config| format!("config {}", config.name)))
    })
}

fn overlap(one: &NetworkInspect, other: &NetworkInspect) -> bool {
    let subnets = |network: &NetworkInspect| -> Vec<IpNet> {
        network.ipam.config.iter().filter_map(|config| config.subnet.parse().ok()).collect()
    };
    let others = subnets(other);
    subnets(one).iter().any(|one| others.iter().any(|other| one.contains(other) || other.contains(one)))
}

impl Object {
    /// Those that the swarm `to` does not have as the other one has them. Pure.
    pub fn all(survey: &Survey, record: &Record, to: Side) -> Vec<Self> {
        let (source, target) = (&survey.swarms[to.other()], &survey.swarms[to]);
        let mut all = Vec::new();
        let is_overlay = |network: &&NetworkInspect| network.scope == "swarm";
        for theirs in source.networks.iter().filter(is_overlay).filter(|network| !network.ingress) {
            if target.networks.iter().any(|network| network.name == theirs.name) {
                continue;
            }
            // Both swarms give the same subnet to their next network.
            let is_taken = target.networks.iter().filter(is_overlay).any(|network| overlap(network, theirs));
            let request = network(theirs)
                .map(|request| if is_taken { convert::with_free_subnets(request) } else { request });
            let name = format!("network {}", theirs.name);
            all.push(Self {
                is_dismissed: record.brought.get(&name) == Some(&theirs.id),
                name,
                id: theirs.id.clone(),
                replaces: false,
                request: request.map(Request::Network),
            });
        }
        for (name, file, request) in files(source) {
            let twin = files(target).find(|(other, ..)| *other == name).map(|(_, twin, _)| twin);
            let is_unread = |file: &File| file.spec.data.0.is_empty() && file.spec.driver.is_none();
            let is_same = |twin: &File| {
                is_unread(file)
                    || is_unread(twin)
                    || (&twin.spec.data, &twin.spec.templating) == (&file.spec.data, &file.spec.templating)
            };
            // Contents never change, so Docker's id tells which of the two has been replaced.
            let docker_id = if to == Side::Rn { Some(&file.id) } else { twin.map(|twin| &twin.id) };
            let newer = record
                .brought
                .get(&name)
                .map(|id| if Some(id) == docker_id { Side::Rn } else { Side::Docker });
            if twin.is_some_and(is_same) {
                continue;
            }
            let user = target
                .services
                .iter()
                .map(|service| &service.spec)
                .find(|spec| !is_parked(spec) && files_of(spec).any(|used| used == name));
            let request = match (twin, user) {
                (Some(_), _) if newer != Some(to.other()) => {
                    Err(format!("{to} has another one of that name; remove one of the two"))
                }
                (Some(_), Some(user)) => {
                    Err(format!("{to} has an older one, which service {} uses there", user.name))
                }
                _ if is_unread(file) => Err(format!(
                    "its content is not in this manager's files; give it with --secret {}=FILE",
                    file.spec.name
                )),
                _ => match model::FileSpec::try_from(file.spec.clone()) {
                    Ok(_) => Ok(request(file.spec.clone())),
                    Err(error) => Err(convert::one_line(&error)),
                },
            };
            let is_dismissed = newer == Some(to) && (to == Side::Rn || twin.is_some());
            all.push(Self { name, id: file.id.clone(), replaces: twin.is_some(), is_dismissed, request });
        }
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }
}

pub async fn bring(
    machines: &Machines,
    survey: &Survey,
    to: Side,
    object: &Object,
    journal: &Journal,
) -> Result<(), Failure> {
    let Ok(request) = &object.request else { return Ok(()) };
    let manager = machines.manager(to);
    let (kinds, name) = match request {
        Request::Network(network) => ("networks", &network.name),
        Request::Secret(spec) => ("secrets", &spec.name),
        Request::Config(spec) => ("configs", &spec.name),
    };
    if object.replaces {
        detach(&manager, &survey.swarms[to], object).await?;
        found(manager.delete(&[kinds, name]).done().await)?;
    }
    match request {
        Request::Network(request) => {
            bring_configuration(machines, survey, to, &request.config_from.network).await?;
            make::network(&manager, request).await?;
        }
        Request::Secret(spec) | Request::Config(spec) => make::file(&manager, kinds, spec).await?,
    }
    let docker_id = match to {
        Side::Rn => object.id.clone(),
        Side::Docker => {
            let made: Value = manager.get(&[kinds, name]).json().await?;
            made["ID"].as_str().or(made["Id"].as_str()).unwrap_or_default().to_owned()
        }
    };
    journal.update(|record| _ = record.brought.insert(object.name.clone(), docker_id)).await
}

/// Takes a secret or config from the parked services that have it. They get their definition again before they start.
async fn detach(manager: &Client, swarm: &Swarm, object: &Object) -> Result<(), Failure> {
    for user in
        swarm.services.iter().filter(|service| files_of(&service.spec).any(|used| used == object.name))
    {
        let mut service: Service = manager.get(&["services", &user.id]).json().await?;
        let container = service.spec.task_template.container_spec.get_or_insert_default();
        container.secrets.retain(|secret| format!("secret {}", secret.name) != object.name);
        container.configs.retain(|config| format!("config {}", config.name) != object.name);
        let update =
            manager.post(&["services", &user.id, "update"]).query("version", service.meta.version.index);
        update.body(&service.spec).done().await?;
    }
    Ok(())
}

/// Each machine has its own settings for a network that is made with `--config-from`.
async fn bring_configuration(
    machines: &Machines,
    survey: &Survey,
    to: Side,
    name: &str,
) -> Result<(), Failure> {
    let bring = machines.each(async |machine| {
        let inventory = survey.machines.get(&machine.id);
        let mut theirs = inventory.into_iter().flat_map(|inventory| &inventory.engines[to.other()].networks);
        let Some(theirs) = theirs.find(|network| network.config_only && network.name == name) else {
            return Ok(());
        };
        if found(machine.client(to).get(&["networks", name]).done().await)?.is_some() {
            return Ok(());
        }
        let request = NetworkCreateRequest {
            name: name.to_owned(),
            config_only: true,
            ipam: theirs.ipam.clone(),
            enable_ipv6: Some(theirs.enable_ipv6),
            options: theirs.options.clone(),
            labels: theirs.labels.clone(),
            ..NetworkCreateRequest::default()
        };
        make::network(&machine.client(to), &request).await
    });
    bring.await.map(drop)
}
