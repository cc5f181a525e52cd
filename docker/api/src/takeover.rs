//! The requests below `/rn/takeover`, by which `rnctl swarm takeover` works on each machine.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

use proto::model::{HandoverStep, Port, Protocol};
use serde::{Deserialize, Serialize};

use crate::{file::Data, system::SystemInfo};

/// TCP port at which a daemon that is in no swarm answers the managers of the Docker swarm on its machine.
pub const PORT: Port = 7947;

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

/// The answer to `GET /rn/takeover/secrets`: what Docker's API does not reveal.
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
