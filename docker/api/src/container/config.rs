//! The body of `POST /containers/create`. Clients write it, and [`crate::container::create`] reads it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{container::host_config::HostConfig, json::empty, service::container_spec::HealthConfig};

/// The body of `POST /containers/create`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ContainerConfig {
    /// Host name; empty for the first digits of the id.
    #[serde(skip_serializing_if = "empty")]
    pub hostname: String,
    /// Domain name.
    #[serde(skip_serializing_if = "empty")]
    pub domainname: String,
    /// User, or user and group; empty for the image's.
    #[serde(skip_serializing_if = "empty")]
    pub user: String,
    /// Whether the client will attach to standard input; the daemon ignores it.
    #[serde(skip_serializing_if = "empty")]
    pub attach_stdin: bool,
    /// The same for standard output.
    #[serde(skip_serializing_if = "empty")]
    pub attach_stdout: bool,
    /// The same for standard error.
    #[serde(skip_serializing_if = "empty")]
    pub attach_stderr: bool,
    /// MAC on its first network, for clients up to API version 1.43.
    #[serde(skip_serializing_if = "empty")]
    pub mac_address: String,
    /// Whether it has no network, whatever else is said.
    #[serde(skip_serializing_if = "empty")]
    pub network_disabled: bool,
    /// Whether it has a terminal.
    #[serde(skip_serializing_if = "empty")]
    pub tty: bool,
    /// Whether its standard input is kept open.
    #[serde(skip_serializing_if = "empty")]
    pub open_stdin: bool,
    /// Whether its standard input is closed when the first attached client leaves.
    #[serde(skip_serializing_if = "empty")]
    pub stdin_once: bool,
    /// `NAME=value`.
    #[serde(skip_serializing_if = "empty")]
    pub env: Vec<String>,
    /// The command.
    #[serde(skip_serializing_if = "empty")]
    pub cmd: Words,
    /// Replaces the image's entrypoint; a single empty string removes it.
    #[serde(skip_serializing_if = "empty")]
    pub entrypoint: Words,
    /// The image.
    pub image: String,
    /// Labels.
    #[serde(skip_serializing_if = "empty")]
    pub labels: BTreeMap<String, String>,
    /// Mount points of anonymous volumes.
    #[serde(skip_serializing_if = "empty")]
    pub volumes: BTreeMap<String, Value>,
    /// Exposed ports: `80/tcp`.
    #[serde(skip_serializing_if = "empty")]
    pub exposed_ports: BTreeMap<String, Value>,
    /// Working directory; empty for the image's.
    #[serde(skip_serializing_if = "empty")]
    pub working_dir: String,
    /// The signal that stops it; empty for the image's.
    #[serde(skip_serializing_if = "empty")]
    pub stop_signal: String,
    /// Time limit for stopping, in seconds; -1 for none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_timeout: Option<i64>,
    /// Its health check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub healthcheck: Option<HealthConfig>,
    /// Settings that concern the host.
    pub host_config: HostConfig,
    /// Its endpoints.
    #[serde(skip_serializing_if = "empty")]
    pub networking_config: NetworkingConfig,
}

/// A command: a list of words, or a string that is one word.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "OneOrMore", into = "Vec<String>")]
pub struct Words(pub Vec<String>);

#[derive(Deserialize)]
#[serde(untagged)]
enum OneOrMore {
    One(String),
    More(Vec<String>),
}

impl From<OneOrMore> for Words {
    fn from(words: OneOrMore) -> Self {
        match words {
            OneOrMore::One(word) => Self(vec![word]),
            OneOrMore::More(words) => Self(words),
        }
    }
}

impl From<Words> for Vec<String> {
    fn from(words: Words) -> Self {
        words.0
    }
}

/// The endpoints of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NetworkingConfig {
    /// By network name or id.
    pub endpoints_config: BTreeMap<String, Option<Endpoint>>,
}

/// An endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Endpoint {
    /// Its addresses.
    #[serde(rename = "IPAMConfig", skip_serializing_if = "empty")]
    pub ipam: Ipam,
    /// Further DNS names on this network.
    #[serde(rename = "Aliases", skip_serializing_if = "empty")]
    pub aliases: Vec<String>,
    /// MAC address; derived from the IP address if empty.
    #[serde(rename = "MacAddress", skip_serializing_if = "empty")]
    pub mac: String,
    /// The endpoint with the highest priority provides the default gateway.
    #[serde(rename = "GwPriority", skip_serializing_if = "empty")]
    pub gateway_priority: i32,
    /// `container:alias`: names for other containers that only this one can resolve.
    #[serde(rename = "Links", skip_serializing_if = "empty")]
    pub links: Vec<String>,
    /// Options of the interface.
    #[serde(rename = "DriverOpts", skip_serializing_if = "empty")]
    pub driver_opts: BTreeMap<String, String>,
}

/// Requested addresses; chosen by the daemon if empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ipam {
    /// IPv4.
    #[serde(rename = "IPv4Address", skip_serializing_if = "empty")]
    pub v4: String,
    /// IPv6.
    #[serde(rename = "IPv6Address", skip_serializing_if = "empty")]
    pub v6: String,
    /// Additional link-local addresses, not managed by the network.
    #[serde(rename = "LinkLocalIPs", skip_serializing_if = "empty")]
    pub link_local: Vec<String>,
}
