//! The requests below `/rn/takeover`, by which `rnctl swarm takeover` works on each machine.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    ops::{Index, IndexMut},
};

use proto::model::{HandoverStep, Port, Protocol, Side};
use serde::{Deserialize, Serialize};

use crate::{file::Data, system::SystemInfo};

/// TCP port at which a daemon that is in no swarm answers the managers of the Docker swarm on its machine.
pub const PORT: Port = 7947;

/// One for each of the two daemons, or swarms.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Sides<T> {
    pub docker: T,
    pub rn: T,
}

impl<T> Sides<T> {
    pub fn from_fn(mut of: impl FnMut(Side) -> T) -> Self {
        Self { docker: of(Side::Docker), rn: of(Side::Rn) }
    }
}

impl<T> Index<Side> for Sides<T> {
    type Output = T;

    fn index(&self, side: Side) -> &T {
        match side {
            Side::Docker => &self.docker,
            Side::Rn => &self.rn,
        }
    }
}

impl<T> IndexMut<Side> for Sides<T> {
    fn index_mut(&mut self, side: Side) -> &mut T {
        match side {
            Side::Docker => &mut self.docker,
            Side::Rn => &mut self.rn,
        }
    }
}

/// The answer to `GET /rn/takeover/machine`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Machine {
    pub docker: SystemInfo,
    /// As given to `docker swarm init` or `join`; empty if it was not.
    pub listen_addr: String,
    pub data_path_addr: String,
    pub used_ports: BTreeSet<(Protocol, Port)>,
}

/// The answer to `GET /rn/takeover/secrets`: what a swarm's API does not reveal.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Secrets {
    /// By the secret's id.
    pub contents: BTreeMap<String, Data>,
    /// The header `X-Registry-Auth`, by the service's id.
    pub registry_auth: BTreeMap<String, String>,
}

/// The body of `POST /rn/takeover/ports`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PortsRequest {
    pub step: HandoverStep,
    pub ports: Vec<(Protocol, Port)>,
}

/// The answer to `GET /rn/takeover/connections`: client and server of each.
pub type Connections = BTreeSet<(SocketAddr, SocketAddr)>;

/// The answer to `GET /rn/takeover/settings`: how this daemon's file changes by dockerd's settings.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SettingsChanges {
    pub file: String,
    pub added: BTreeSet<String>,
    /// Those among them that apply after the daemon's next start.
    pub later: BTreeSet<String>,
    /// Why a key keeps another value than dockerd's.
    pub refused: BTreeMap<String, String>,
}

/// The body of `POST /rn/takeover/missing-paths`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct PathsRequest {
    pub paths: BTreeSet<String>,
}

/// The body of `POST /rn/takeover/images`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ImageRequest {
    pub to: Side,
    /// In either daemon.
    pub id: String,
    /// What is to lead to it afterwards.
    pub name: Option<String>,
}

/// The answer to `GET /rn/takeover/volumes`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Storage {
    pub volumes: BTreeMap<String, VolumeFiles>,
    /// None if the file system does not tell.
    pub free_bytes: Sides<Option<u64>>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct VolumeFiles {
    pub has_files: Sides<bool>,
    /// Their size, if they cannot be renamed.
    pub copy_bytes: Option<u64>,
    /// How much of that the other daemon has from an earlier copy.
    pub reusable_bytes: u64,
}

/// The body of `POST /rn/takeover/volumes/{name}`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct VolumeRequest {
    pub to: Side,
    /// The files stay with their daemon, and may be in use.
    #[serde(default)]
    pub only_precopy: bool,
}
