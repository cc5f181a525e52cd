//! Reads all that the plan depends on. Changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use docker_api::{
    address::Address,
    network::NetworkInspect,
    node::DockerNode,
    service::Service,
    system::SystemInfo,
    takeover::{self, PathsRequest, Secrets, SettingsChanges, Sides, Storage, VolumeFiles},
    task::Task,
    volume_move::Move,
};
use proto::{model::Side, parse::Reference};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    about, found,
    machines::{Machine, Machines},
    record::{MachineId, VolumeId},
};
use crate::{api::Client, cmd::stack::import::swarm::Swarm, exit::Failure};

pub const SERVICE_LABEL: &str = "com.docker.swarm.service.name";

/// A container as a list shows it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Container {
    pub id: String,
    pub names: Vec<String>,
    #[serde(rename = "ImageID")]
    pub image_id: String,
    pub labels: BTreeMap<String, String>,
    pub state: String,
    /// In seconds since the epoch.
    pub created: i64,
    pub mounts: Vec<MountPoint>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MountPoint {
    #[serde(rename = "Type")]
    pub kind: String,
    /// Empty unless it is a volume.
    pub name: String,
    pub source: String,
    pub destination: String,
    #[serde(rename = "RW")]
    pub is_writable: bool,
}

impl Container {
    pub async fn list(daemon: &Client, also_stopped: bool) -> Result<Vec<Self>, Failure> {
        daemon.get(&["containers", "json"]).flag("all", also_stopped).json().await
    }

    /// Those that links give it have a second slash.
    pub fn name(&self) -> &str {
        let mut names = self.names.iter().map(|name| name.trim_start_matches('/'));
        names.find(|name| !name.contains('/')).unwrap_or(&self.id)
    }

    pub fn service(&self) -> Option<&str> {
        self.labels.get(SERVICE_LABEL).map(String::as_str)
    }

    pub fn runs(&self) -> bool {
        !matches!(self.state.as_str(), "created" | "exited" | "dead" | "removing")
    }

    pub fn volumes(&self) -> impl Iterator<Item = &MountPoint> {
        self.mounts.iter().filter(|mount| !mount.name.is_empty())
    }

    /// The paths of the machine that it mounts.
    pub fn binds(&self) -> impl Iterator<Item = &String> {
        self.mounts.iter().filter(|mount| mount.kind == "bind").map(|mount| &mount.source)
    }
}

/// An image as a list shows it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Image {
    pub id: String,
    pub repo_tags: Vec<String>,
    pub repo_digests: Vec<String>,
}

impl Image {
    fn is_named(&self, name: &str) -> bool {
        let canonical = |name: &str| {
            let name: Reference = name.parse().ok()?;
            Some(name.digest().map_or_else(|| name.tagged(), |digest| name.canonical(digest).to_string()))
        };
        let wanted = canonical(name);
        let mut names = self.repo_tags.iter().chain(&self.repo_digests);
        self.id == name || wanted.is_some() && names.any(|own| canonical(own) == wanted)
    }
}

/// A volume as a list shows it, and as it is created.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Volume {
    pub name: String,
    pub driver: String,
    pub labels: BTreeMap<String, String>,
    #[serde(rename(serialize = "DriverOpts"))]
    pub options: BTreeMap<String, String>,
}

impl Volume {
    pub async fn list(daemon: &Client) -> Result<Vec<Self>, Failure> {
        #[derive(Default, Deserialize)]
        #[serde(default, rename_all = "PascalCase")]
        struct List {
            volumes: Vec<Volume>,
        }
        Ok(daemon.get(&["volumes"]).json::<List>().await?.volumes)
    }

    /// Whether its files are in the daemon's data root, and not on a server or a device.
    pub fn has_own_files(&self) -> bool {
        self.driver == "local" && !self.options.contains_key("device")
    }
}

/// A difference between a container's files and its image.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Change {
    pub path: String,
}

/// A container that was started by hand.
#[derive(Debug, Clone, Default)]
pub struct Details {
    pub inspected: Value,
    pub changes: Vec<Change>,
}

impl Details {
    pub async fn read(daemon: &Client, container: &str) -> Result<Self, Failure> {
        let changes: Option<_> = daemon.get(&["containers", container, "changes"]).json().await?;
        let inspected = daemon.get(&["containers", container, "json"]).json().await?;
        Ok(Self { inspected, changes: changes.unwrap_or_default() })
    }
}

/// What one daemon has.
#[derive(Debug, Clone, Default)]
pub struct Engine {
    pub info: SystemInfo,
    pub containers: Vec<Container>,
    /// Of those that run and are no tasks, by id.
    pub details: BTreeMap<String, Details>,
    pub volumes: Vec<Volume>,
    pub networks: Vec<NetworkInspect>,
    pub images: Vec<Image>,
}

impl Engine {
    async fn read(daemon: &Client) -> Result<Self, Failure> {
        let containers = Container::list(daemon, true).await?;
        let mut details = BTreeMap::new();
        for Container { id, .. } in containers.iter().filter(|c| c.runs() && c.service().is_none()) {
            details.extend(found(Details::read(daemon, id).await)?.map(|read| (id.clone(), read)));
        }
        Ok(Self {
            info: daemon.get(&["info"]).json().await?,
            volumes: Volume::list(daemon).await?,
            networks: daemon.get(&["networks"]).json().await?,
            images: daemon.get(&["images", "json"]).json().await?,
            containers,
            details,
        })
    }

    pub fn image(&self, name: &str) -> Option<&Image> {
        self.images.iter().find(|image| image.is_named(name))
    }

    pub fn container(&self, name: &str) -> Option<&Container> {
        self.containers.iter().find(|container| container.name() == name)
    }

    pub fn tasks_of<'a>(&'a self, service: &'a str) -> impl Iterator<Item = &'a Container> {
        self.containers.iter().filter(move |container| container.service() == Some(service))
    }
}

/// What is on one machine.
#[derive(Debug, Clone, Default)]
pub struct Inventory {
    pub name: String,
    pub facts: takeover::Machine,
    pub rn_id: Option<String>,
    pub engines: Sides<Engine>,
    pub storage: Storage,
    /// Empty once it has joined.
    pub settings: SettingsChanges,
    /// What running containers have mounted, and is not there any more.
    pub missing_paths: BTreeSet<String>,
}

impl Inventory {
    async fn read(machine: &Machine) -> Result<Self, Failure> {
        let rn = &machine.rn;
        let engines =
            Sides { docker: Engine::read(&machine.client(Side::Docker)).await?, rn: Engine::read(rn).await? };
        let running = engines.docker.containers.iter().chain(&engines.rn.containers).filter(|c| c.runs());
        let mounted = PathsRequest { paths: running.flat_map(Container::binds).cloned().collect() };
        let settings = match machine.rn_id {
            Some(_) => SettingsChanges::default(),
            None => rn.get(&["rn", "takeover", "settings"]).json().await?,
        };
        Ok(Self {
            name: machine.name.clone(),
            facts: machine.facts.clone(),
            rn_id: machine.rn_id.clone(),
            storage: rn.get(&["rn", "takeover", "volumes"]).json().await?,
            missing_paths: rn.post(&["rn", "takeover", "missing-paths"]).body(&mounted).json().await?,
            engines,
            settings,
        })
    }
}

#[derive(Clone, Default)]
pub struct Survey {
    /// With the contents of secrets, as far as they could be read. rn's is empty before it is formed.
    pub swarms: Sides<Swarm>,
    pub tasks: Sides<Vec<Task>>,
    pub is_formed: bool,
    /// Docker's settings.
    pub cluster: docker_api::swarm::ClusterInfo,
    pub floating_addresses: Vec<Address>,
    /// Those between rn's nodes.
    pub volume_moves: Vec<Move>,
    /// Those that answer with both daemons.
    pub machines: BTreeMap<MachineId, Inventory>,
}

impl Survey {
    /// `given`: contents of Docker's secrets by name. `has_begun`: there is a record, without which rn reveals no secret.
    pub async fn read(
        machines: &Machines,
        given: &BTreeMap<String, Vec<u8>>,
        has_begun: bool,
    ) -> Result<Self, Failure> {
        let mut survey =
            Self { is_formed: machines.all.iter().any(|machine| machine.rn_id.is_some()), ..Self::default() };
        survey.cluster = machines.manager(Side::Docker).get(&["swarm"]).json().await?;
        survey.read_swarm(machines, Side::Docker).await.map_err(about(Side::Docker))?;
        survey.read_secrets(machines, Side::Docker).await?;
        for (name, content) in given {
            let secret = survey.swarms.docker.secrets.iter_mut().find(|secret| secret.spec.name == *name);
            let unknown =
                || Failure::local(format!("--secret {name}: Docker's swarm has no secret of that name"));
            secret.ok_or_else(unknown)?.spec.data.0.clone_from(content);
        }
        if survey.is_formed {
            survey.read_swarm(machines, Side::Rn).await?;
            survey.floating_addresses = machines.rn.get(&["rn", "addresses"]).json().await?;
            survey.volume_moves = machines.rn.get(&["rn", "volume-moves"]).json().await?;
        }
        if survey.is_formed && has_begun {
            survey.read_secrets(machines, Side::Rn).await?;
        }
        let inventories =
            machines.each(async |machine| Ok((machine.id.clone(), Inventory::read(machine).await?)));
        survey.machines = inventories.await?.into_iter().collect();
        Ok(survey)
    }

    async fn read_swarm(&mut self, machines: &Machines, side: Side) -> Result<(), Failure> {
        let manager = machines.manager(side);
        self.swarms[side] = Swarm::read(&manager).await?.with_contents(&manager).await?;
        self.tasks[side] = manager.get(&["tasks"]).json().await?;
        Ok(())
    }

    async fn read_secrets(&mut self, machines: &Machines, side: Side) -> Result<(), Failure> {
        let mut stored = secrets(&machines.rn, side).await?.contents;
        for secret in &mut self.swarms[side].secrets {
            secret.spec.data = stored.remove(&secret.id).unwrap_or_default();
        }
        Ok(())
    }

    pub fn service(&self, side: Side, name: &str) -> Option<&Service> {
        self.swarms[side].services.iter().find(|service| service.spec.name == name)
    }

    pub fn tasks_of(&self, side: Side, service: &Service) -> Vec<&Task> {
        self.tasks[side].iter().filter(|task| task.service_id == service.id).collect()
    }

    /// The machine of a node, unless one of its daemons is away.
    pub fn machine_of(&self, side: Side, node: &str) -> Option<&MachineId> {
        let is_it = |(id, machine): &(&MachineId, &Inventory)| match side {
            Side::Docker => id.0 == node,
            Side::Rn => machine.rn_id.as_deref() == Some(node),
        };
        self.machines.iter().find(is_it).map(|(id, _)| id)
    }

    pub fn node_of(&self, side: Side, machine: &MachineId) -> Option<&DockerNode> {
        let id = match side {
            Side::Docker => &machine.0,
            Side::Rn => self.machines.get(machine)?.rn_id.as_ref()?,
        };
        self.swarms[side].nodes.iter().find(|node| node.id == *id)
    }

    /// The nodes of a swarm whose machines do not answer with both daemons.
    pub fn absent_nodes(&self, side: Side) -> impl Iterator<Item = &DockerNode> {
        self.swarms[side].nodes.iter().filter(move |node| self.machine_of(side, &node.id).is_none())
    }

    pub fn hostname<'a>(&'a self, side: Side, node: &'a str) -> &'a str {
        let known = self.swarms[side].nodes.iter().find(|known| known.id == node);
        known.map_or(node, |known| &known.description.hostname)
    }

    pub fn name_of<'a>(&'a self, machine: &'a MachineId) -> &'a str {
        self.hostname(Side::Docker, &machine.0)
    }

    pub fn files(&self, (machine, name): &VolumeId) -> VolumeFiles {
        let files = self.machines.get(machine).and_then(|machine| machine.storage.volumes.get(name));
        files.copied().unwrap_or_default()
    }
}

pub async fn secrets(rn: &Client, of: Side) -> Result<Secrets, Failure> {
    rn.get(&["rn", "takeover", "secrets"]).flag("rn", of == Side::Rn).json().await
}
