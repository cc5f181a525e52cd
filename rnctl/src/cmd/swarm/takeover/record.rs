//! What a takeover has done, and what it needs for the way back. The manager's daemon stores it, so later releases must read it.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

use docker_api::{service::spec::ServiceSpec, takeover::Sides};
use proto::model::{Port, Protocol, Side};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::Mutex;

use super::formation::Ports;
use crate::{
    api::{Client, Response},
    exit::Failure,
};

/// A node's id in Docker's swarm, by which the record names machines.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MachineId(pub String);

/// A volume, by its machine and its name.
pub type VolumeId = (MachineId, String);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// The takeover has created rn's swarm, so going back dissolves it.
    pub owns_swarm: bool,
    pub ports: Option<Ports>,
    pub is_formed: bool,
    /// The machines that have their role and labels. What users change afterwards is left alone.
    pub joined: BTreeSet<MachineId>,
    /// Docker's id of each network, secret and config that was brought, by kind and name.
    pub brought: BTreeMap<String, String>,
    pub groups: Vec<Group>,
    /// What nodes had before they were paused or activated for a moment, so that a task goes where its data is.
    pub availabilities: Vec<(Side, MachineId, String)>,
    pub is_finishing: bool,
}

impl Record {
    pub fn service(&self, name: &str) -> Option<&ServiceMove> {
        self.groups.iter().flat_map(|group| &group.services).find(|service| service.name == name)
    }

    pub fn container(&self, machine: &MachineId, name: &str) -> Option<&ContainerMove> {
        let mut all = self.groups.iter().flat_map(|group| &group.containers);
        all.find(|container| container.machine == *machine && container.name == name)
    }

    /// Adds a group, whose members leave those with which they have moved before.
    pub fn begin(&mut self, new: Group) {
        let volumes = new.all_volumes();
        for old in &mut self.groups {
            // The volumes of a member that has left stay on record, in case they have not left with it.
            old.volumes = old.all_volumes();
            old.volumes.retain(|volume| !volumes.contains(volume));
            old.services.retain(|service| new.services.iter().all(|other| other.name != service.name));
            old.containers.retain(|container| !new.containers.iter().any(|other| other.is(container)));
        }
        self.groups
            .retain(|old| !(old.services.is_empty() && old.containers.is_empty() && old.volumes.is_empty()));
        self.groups.push(new);
    }
}

/// The steps of a move, in order. Each can be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    Prepare,
    Start,
    Swap,
    Ready,
    Switch,
    Drain,
    Stop,
    Release,
    Done,
}

/// Services and containers that move together.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Group {
    pub name: String,
    pub to: Side,
    /// The first one that is not complete.
    pub step: Step,
    pub services: Vec<ServiceMove>,
    pub containers: Vec<ContainerMove>,
    /// Besides those of its members.
    #[serde(default)]
    pub volumes: BTreeSet<VolumeId>,
}

impl Group {
    pub fn has_one_member(&self) -> bool {
        self.services.len() + self.containers.len() == 1
    }

    pub fn is_done(&self) -> bool {
        self.step == Step::Done
    }

    /// Only the names of groups that are on their way are unique.
    pub fn is_moving_as(&self, name: &str) -> bool {
        !self.is_done() && self.name == name
    }

    pub fn all_volumes(&self) -> BTreeSet<VolumeId> {
        let of_services = self.services.iter().flat_map(|service| &service.volumes);
        let of_containers = self.containers.iter().flat_map(|container| &container.volumes);
        of_services.chain(of_containers).chain(&self.volumes).cloned().collect()
    }

    /// The services that start on the new side while they still run on the old one.
    pub fn overlapping(&self) -> Vec<&ServiceMove> {
        self.services.iter().filter(|service| !service.stops_first).collect()
    }

    /// A name by which a command finds it.
    pub fn handle(&self) -> &str {
        let services = self.services.iter().map(|service| service.stack.as_ref().unwrap_or(&service.name));
        let containers = self.containers.iter().map(|container| &container.name);
        services
            .chain(containers)
            .chain(self.volumes.iter().map(|(_, name)| name))
            .next()
            .unwrap_or(&self.name)
    }

    /// Whether the user may mean it by a name: a stack's, a service's, a container's or a volume's.
    pub fn is_named(&self, name: &str) -> bool {
        self.services.iter().any(|service| service.name == name || service.stack.as_deref() == Some(name))
            || self
                .containers
                .iter()
                .any(|container| container.name == name || container.project.as_deref() == Some(name))
            || self.volumes.iter().any(|(_, volume)| volume == name)
            || self.name == name
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scale {
    Replicated(u64),
    Global,
    /// It has done its work, which a new task would do again. So the service that it leaves behind is not touched.
    Finished,
    /// Its tasks have completed, and the next ones wait for their restart delay.
    Waiting,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ServiceMove {
    pub name: String,
    pub stack: Option<String>,
    pub scale: Scale,
    /// With the ids that nodes have in Docker.
    pub constraints: Vec<String>,
    /// The machine of each task, in the order of the slots.
    pub placement: Vec<MachineId>,
    /// How many tasks ran. As many must run on the other side.
    pub running: usize,
    pub is_tied_to_slots: bool,
    /// It cannot run on both sides at once.
    pub stops_first: bool,
    pub ports: Vec<(Protocol, Port)>,
    pub volumes: BTreeSet<VolumeId>,
    /// What its tasks run, in [portable](super::definition::portable) form. Release 1.0 recorded none.
    #[serde(default)]
    pub definition: Option<ServiceSpec>,
    /// Where it has another definition, which is to be replaced before it starts there.
    #[serde(default)]
    pub is_outdated: Sides<bool>,
    /// The id of its image on each machine that has one.
    #[serde(default)]
    pub images: BTreeMap<MachineId, String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ContainerMove {
    pub machine: MachineId,
    pub name: String,
    #[serde(default)]
    pub project: Option<String>,
    /// Docker's container has none while it is stopped, or dockerd's next start would start it.
    #[serde(default)]
    pub restart_policy: Value,
    pub volumes: BTreeSet<VolumeId>,
    /// The containers of its machine that are to be ready before it starts.
    #[serde(default)]
    pub after: Vec<String>,
    /// Those of the original and its copy. A container with another id has been made by the user, and may be different.
    #[serde(default)]
    pub ids: Sides<Option<String>>,
    /// Where the container of this name has another definition.
    #[serde(default)]
    pub is_outdated: Sides<bool>,
}

impl ContainerMove {
    pub fn is(&self, other: &Self) -> bool {
        self.machine == other.machine && self.name == other.name
    }
}

const PATH: [&str; 3] = ["rn", "takeover", "record"];

/// The record, and the right to change it.
pub struct Journal {
    rn: Client,
    record: RefCell<Record>,
    /// Keeps the writes of concurrent steps in order.
    writing: Mutex<()>,
    _lock: Option<Response>,
}

impl Journal {
    pub async fn open(rn: &Client, only_to_read: bool) -> Result<Self, Failure> {
        let too_old = |failure: Failure| match failure.is_too_old() {
            true => {
                Failure::local("this rnd cannot take a swarm over").with_help("upgrade it on all machines")
            }
            false => failure,
        };
        let _lock = match only_to_read {
            true => None,
            false => Some(rn.post(&["rn", "takeover", "lock"]).send().await.map_err(too_old)?),
        };
        let record: Option<Record> = rn.get(&PATH).json().await.map_err(too_old)?;
        Ok(Self {
            rn: rn.clone(),
            record: record.unwrap_or_default().into(),
            writing: Mutex::default(),
            _lock,
        })
    }

    pub fn read(&self) -> Record {
        self.record.borrow().clone()
    }

    /// Returns when the change is on the disk.
    pub async fn update(&self, change: impl FnOnce(&mut Record)) -> Result<(), Failure> {
        let _turn = self.writing.lock().await;
        change(&mut self.record.borrow_mut());
        self.rn.put(&PATH).body(&self.read()).done().await
    }

    /// Replaces the group of the same name that is on its way.
    pub async fn save(&self, group: &Group) -> Result<(), Failure> {
        let replace = |known: &mut Group| known.clone_from(group);
        self.update(|record| {
            record.groups.iter_mut().filter(|known| known.is_moving_as(&group.name)).for_each(replace)
        })
        .await
    }

    pub async fn remove(&self) -> Result<(), Failure> {
        self.rn.delete(&PATH).done().await
    }
}
