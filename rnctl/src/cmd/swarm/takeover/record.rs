//! What a takeover has done, and what it needs for the way back. The manager's daemon stores it, so later releases must read it.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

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
}

impl Group {
    pub fn is_done(&self) -> bool {
        self.step == Step::Done
    }

    /// Whether the user may mean it by a name: a stack's, a service's or a container's.
    pub fn is_named(&self, name: &str) -> bool {
        self.services.iter().any(|service| service.name == name || service.stack.as_deref() == Some(name))
            || self.containers.iter().any(|container| container.name == name)
            || self.name == name
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scale {
    Replicated(u64),
    Global,
    /// It has done its work, which a task in rn would do again. Docker's service is not touched, for the same reason.
    Finished,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ServiceMove {
    pub name: String,
    pub stack: Option<String>,
    pub scale: Scale,
    /// As they were in Docker.
    pub constraints: Vec<String>,
    /// The machine of each task, in the order of the slots.
    pub placement: Vec<MachineId>,
    /// How many tasks ran. As many must run on the other side.
    pub running: usize,
    pub is_tied_to_slots: bool,
    /// It cannot run on both sides at once.
    pub stops_first: bool,
    pub ports: Vec<(Protocol, Port)>,
    pub volumes: BTreeSet<(MachineId, String)>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ContainerMove {
    pub machine: MachineId,
    pub name: String,
    /// Docker's container has none while it is stopped, or dockerd's next start would start it.
    #[serde(default)]
    pub restart_policy: Value,
    pub volumes: BTreeSet<(MachineId, String)>,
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

    /// Replaces the group of the same name.
    pub async fn save(&self, group: &Group) -> Result<(), Failure> {
        let replace = |known: &mut Group| known.clone_from(group);
        self.update(|record| {
            record.groups.iter_mut().filter(|known| known.name == group.name).for_each(replace)
        })
        .await
    }

    pub async fn remove(&self) -> Result<(), Failure> {
        self.rn.delete(&PATH).done().await
    }
}
