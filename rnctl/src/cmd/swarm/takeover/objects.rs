//! The networks, secrets and configs of Docker's swarm.

use std::fmt;

use docker_api::{
    file::{File, FileSpec},
    network::{NetworkCreateRequest, NetworkInspect},
};
use proto::model;

use super::{
    about, found,
    machines::Machines,
    record::{Journal, Record},
    survey::Survey,
};
use crate::{
    cmd::stack::import::{convert, make},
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
    docker_id: String,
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

impl Object {
    /// Those that rn does not have, or that Docker has replaced since they were brought. Pure.
    pub fn all(survey: &Survey, record: &Record) -> Vec<Self> {
        let file = |kind: &str, file: &File, request: fn(FileSpec) -> Request| {
            let (spec, name) = (file.spec.clone(), &file.spec.name);
            let request = match model::FileSpec::try_from(spec.clone()) {
                _ if spec.data.0.is_empty() && spec.driver.is_none() => Err(format!(
                    "its content is not in this manager's files; give it with --secret {name}=FILE"
                )),
                Ok(_) => Ok(request(spec)),
                Err(error) => Err(convert::one_line(&error)),
            };
            Self { name: format!("{kind} {name}"), docker_id: file.id.clone(), request }
        };
        let networks =
            survey.docker.networks.iter().filter(|n| n.scope == "swarm" && !n.ingress).map(|theirs| Self {
                name: format!("network {}", theirs.name),
                docker_id: theirs.id.clone(),
                request: network(theirs).map(Request::Network),
            });
        let secrets = survey.docker.secrets.iter().map(|secret| file("secret", secret, Request::Secret));
        let configs = survey.docker.configs.iter().map(|config| file("config", config, Request::Config));

        let ours = survey.rn.iter().flat_map(|rn| {
            let networks = rn.networks.iter().map(|network| format!("network {}", network.name));
            let secrets = rn.secrets.iter().map(|secret| format!("secret {}", secret.spec.name));
            networks
                .chain(secrets)
                .chain(rn.configs.iter().map(|config| format!("config {}", config.spec.name)))
        });
        let ours: Vec<String> = ours.collect();
        let is_missing = |object: &Self| {
            !ours.contains(&object.name)
                || record.brought.get(&object.name).is_some_and(|id| *id != object.docker_id)
        };
        let mut all: Vec<Self> = networks.chain(secrets).chain(configs).filter(is_missing).collect();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }
}

pub async fn bring(
    machines: &Machines,
    survey: &Survey,
    objects: &[Object],
    journal: &Journal,
) -> Result<(), Failure> {
    for object in objects {
        let create = async {
            let Ok(request) = &object.request else { return Ok(()) };
            let (kinds, name) = match request {
                Request::Network(network) => ("networks", &network.name),
                Request::Secret(spec) => ("secrets", &spec.name),
                Request::Config(spec) => ("configs", &spec.name),
            };
            if journal.read().brought.get(&object.name).is_some_and(|id| *id != object.docker_id) {
                found(machines.rn.delete(&[kinds, name]).done().await)?;
            }
            journal
                .update(|record| _ = record.brought.insert(object.name.clone(), object.docker_id.clone()))
                .await?;
            match request {
                Request::Network(request) => {
                    bring_configuration(machines, survey, &request.config_from.network).await?;
                    make::network(&machines.rn, request).await
                }
                Request::Secret(spec) | Request::Config(spec) => make::file(&machines.rn, kinds, spec).await,
            }
        };
        create.await.map_err(about(&object.name))?;
    }
    Ok(())
}

/// Each machine has its own settings for a network that is made with `--config-from`.
async fn bring_configuration(machines: &Machines, survey: &Survey, name: &str) -> Result<(), Failure> {
    let bring = machines.each(async |machine| {
        let mut theirs =
            survey.machines.get(&machine.id).into_iter().flat_map(|inventory| &inventory.networks);
        let Some(theirs) = theirs.find(|network| network.config_only && network.name == name) else {
            return Ok(());
        };
        if found(machine.rn.get(&["networks", name]).done().await)?.is_some() {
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
        make::network(&machine.rn, &request).await
    });
    bring.await.map(drop)
}
