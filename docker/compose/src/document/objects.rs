//! Objects that services use: networks, volumes, secrets and configs.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Extensions, Texts, empty};
use crate::shorthand;

/// Whether an object exists already and is not managed by the stack.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Value", try_from = "Value")]
pub struct External {
    /// Whether it is external.
    pub external: bool,
    /// Its name; only in old files.
    pub name: String,
}

/// A network.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Network {
    /// Its name in the swarm; if empty, derived from the names of the stack and in the file.
    #[serde(skip_serializing_if = "empty")]
    pub name: String,
    /// Its driver.
    #[serde(skip_serializing_if = "empty")]
    pub driver: String,
    /// Options of the driver.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::texts")]
    pub driver_opts: Texts,
    /// Its subnets.
    #[serde(skip_serializing_if = "empty")]
    pub ipam: Ipam,
    /// Whether it exists already.
    #[serde(skip_serializing_if = "empty")]
    pub external: External,
    /// Whether it is internal: no access to other networks.
    #[serde(skip_serializing_if = "empty")]
    pub internal: bool,
    /// Whether containers started by hand can be connected.
    #[serde(skip_serializing_if = "empty")]
    pub attachable: bool,
    /// Whether it has IPv4.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enable_ipv4: Option<bool>,
    /// Whether it has IPv6.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enable_ipv6: Option<bool>,
    /// Labels.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::texts")]
    pub labels: Texts,
    /// Fields whose names start with `x-`.
    #[serde(flatten)]
    pub extensions: Extensions,
}

/// The subnets of a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ipam {
    /// The IPAM driver.
    #[serde(skip_serializing_if = "empty")]
    pub driver: String,
    /// Subnets.
    #[serde(skip_serializing_if = "empty")]
    pub config: Vec<IpamSubnet>,
    /// Options of the driver.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::texts")]
    pub options: Texts,
}

/// A subnet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IpamSubnet {
    /// `10.1.0.0/24`.
    #[serde(skip_serializing_if = "empty")]
    pub subnet: String,
    /// The part of it that containers' addresses are taken from.
    #[serde(skip_serializing_if = "empty")]
    pub ip_range: String,
    /// Its gateway.
    #[serde(skip_serializing_if = "empty")]
    pub gateway: String,
    /// Reserved addresses.
    #[serde(skip_serializing_if = "empty")]
    pub aux_addresses: Texts,
}

/// A volume.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Volume {
    /// Its name on the nodes; if empty, derived from the names of the stack and in the file.
    #[serde(skip_serializing_if = "empty")]
    pub name: String,
    /// Its driver.
    #[serde(skip_serializing_if = "empty")]
    pub driver: String,
    /// Options of the driver.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::texts")]
    pub driver_opts: Texts,
    /// Whether it exists already.
    #[serde(skip_serializing_if = "empty")]
    pub external: External,
    /// Labels.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::texts")]
    pub labels: Texts,
    /// Fields whose names start with `x-`.
    #[serde(flatten)]
    pub extensions: Extensions,
}

/// A secret or a config.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileObject {
    /// Its name in the swarm; if empty, derived from the names of the stack and in the file.
    #[serde(skip_serializing_if = "empty")]
    pub name: String,
    /// Path of the file with its content.
    #[serde(skip_serializing_if = "empty")]
    pub file: String,
    /// The variable with its content.
    #[serde(skip_serializing_if = "empty")]
    pub environment: String,
    /// Its content; after loading, also the variable's value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content: Option<String>,
    /// Whether it exists already.
    #[serde(skip_serializing_if = "empty")]
    pub external: External,
    /// Labels.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::texts")]
    pub labels: Texts,
    /// A driver that stores its content.
    #[serde(skip_serializing_if = "empty")]
    pub driver: String,
    /// Options of the driver.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::texts")]
    pub driver_opts: Texts,
    /// The driver that expands its content as a template.
    #[serde(skip_serializing_if = "empty")]
    pub template_driver: String,
    /// Fields whose names start with `x-`.
    #[serde(flatten)]
    pub extensions: Extensions,
}
