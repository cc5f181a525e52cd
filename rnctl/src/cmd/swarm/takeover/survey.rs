//! Reads all that the plan depends on. Changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use docker_api::{
    network::NetworkInspect,
    system::SystemInfo,
    takeover::{self, Secrets},
    task::Task,
};
use proto::model::Side;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    about, found,
    machines::{Machine, Machines},
    record::MachineId,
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
    pub mounts: Vec<MountPoint>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MountPoint {
    /// Empty unless it is a volume.
    pub name: String,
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

/// What is on one machine.
#[derive(Debug, Clone, Default)]
pub struct Inventory {
    pub name: String,
    pub facts: takeover::Machine,
    pub containers: Vec<Container>,
    /// Of those that run and are no tasks, by id.
    pub details: BTreeMap<String, Details>,
    pub volumes: Vec<Volume>,
    pub networks: Vec<NetworkInspect>,
    pub rn: SystemInfo,
    pub rn_containers: BTreeSet<String>,
    /// The names of Docker's volumes under which rn has files too.
    pub rn_volumes: BTreeSet<String>,
}

impl Inventory {
    async fn read(machine: &Machine) -> Result<Self, Failure> {
        let (docker, rn) = (machine.client(Side::Docker), &machine.rn);
        let (containers, volumes) = (Container::list(&docker, true).await?, Volume::list(&docker).await?);
        let mut details = BTreeMap::new();
        for Container { id, .. } in containers.iter().filter(|c| c.runs() && c.service().is_none()) {
            details.extend(found(Details::read(&docker, id).await)?.map(|read| (id.clone(), read)));
        }
        let mut rn_volumes = BTreeSet::new();
        for Volume { name, .. } in Volume::list(rn).await?.into_iter().filter(Volume::has_own_files) {
            if volumes.iter().any(|theirs| theirs.name == name)
                && rn.get(&["rn", "takeover", "volumes", &name]).json().await?
            {
                rn_volumes.insert(name);
            }
        }
        Ok(Self {
            name: machine.name.clone(),
            facts: machine.facts.clone(),
            networks: docker.get(&["networks"]).json().await?,
            rn: rn.get(&["info"]).json().await?,
            rn_containers: Container::list(rn, true).await?.iter().map(|c| c.name().to_owned()).collect(),
            containers,
            details,
            volumes,
            rn_volumes,
        })
    }
}

#[derive(Clone, Default)]
pub struct Survey {
    /// With the contents of secrets, as far as they could be read.
    pub docker: Swarm,
    pub cluster: docker_api::swarm::ClusterInfo,
    pub tasks: Vec<Task>,
    /// None before it is formed.
    pub rn: Option<Swarm>,
    pub machines: BTreeMap<MachineId, Inventory>,
}

impl Survey {
    /// `given`: contents of secrets by name.
    pub async fn read(machines: &Machines, given: BTreeMap<String, Vec<u8>>) -> Result<Self, Failure> {
        let manager = machines.manager(Side::Docker);
        let mut docker =
            Swarm::read(&manager).await.map_err(about("Docker"))?.with_contents(&manager).await?;
        if let Some(name) = given.keys().find(|name| !docker.secrets.iter().any(|s| s.spec.name == **name)) {
            return Err(Failure::local(format!(
                "--secret {name}: Docker's swarm has no secret of that name"
            )));
        }
        let mut stored = secrets(&machines.rn).await?.contents;
        for secret in &mut docker.secrets {
            let content =
                given.get(&secret.spec.name).cloned().or_else(|| Some(stored.remove(&secret.id)?.0));
            secret.spec.data.0 = content.unwrap_or_default();
        }
        let is_formed = machines.all.iter().any(|machine| machine.rn_id.is_some());
        let inventories =
            machines.each(async |machine| Ok((machine.id.clone(), Inventory::read(machine).await?)));
        Ok(Self {
            docker,
            cluster: manager.get(&["swarm"]).json().await?,
            tasks: manager.get(&["tasks"]).json().await?,
            rn: if is_formed { Some(Swarm::read(&machines.rn).await?) } else { None },
            machines: inventories.await?.into_iter().collect(),
        })
    }

    pub fn name_of<'a>(&'a self, machine: &'a MachineId) -> &'a str {
        self.machines.get(machine).map_or(&machine.0, |inventory| &inventory.name)
    }
}

pub async fn secrets(rn: &Client) -> Result<Secrets, Failure> {
    rn.get(&["rn", "takeover", "secrets"]).json().await
}
