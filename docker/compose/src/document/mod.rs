//! The sections of a compose file as types. They accept short and long forms, and are written in the long form, as by
//! `docker stack config`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::shorthand::{self, Bytes, Span};

mod deploy;
mod objects;
mod references;

pub use deploy::{
    Amounts, Deploy, DeviceRequest, DiscreteResource, GenericResource, Placement, Preference, Resources,
    RestartPolicy, UpdateConfig,
};
pub use objects::{External, FileObject, Ipam, IpamSubnet, Network, Volume};
pub use references::{Condition, Dependencies, Dependency, EnvFile, Extends, Include};

/// A map of strings: labels, options and the like.
pub type Texts = BTreeMap<String, String>;
/// Fields whose names start with `x-`.
pub type Extensions = BTreeMap<String, Value>;

fn empty<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A compose file, or several merged ones.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Compose {
    /// `3.8`.
    #[serde(skip_serializing_if = "empty")]
    pub version: String,
    /// The stack's name, unless the command gives one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Other files whose sections are added; empty after loading.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::includes")]
    pub include: Vec<Include>,
    /// Services by their names in the file.
    pub services: BTreeMap<String, Service>,
    /// Networks by their names in the file, including those with an empty section.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::sections")]
    pub networks: BTreeMap<String, Network>,
    /// Volumes by their names in the file.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::sections")]
    pub volumes: BTreeMap<String, Volume>,
    /// Secrets by their names in the file.
    #[serde(skip_serializing_if = "empty")]
    pub secrets: BTreeMap<String, FileObject>,
    /// Configs by their names in the file.
    #[serde(skip_serializing_if = "empty")]
    pub configs: BTreeMap<String, FileObject>,
    /// Fields whose names start with `x-`.
    #[serde(flatten)]
    pub extensions: Extensions,
}

/// A service.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Service {
    /// Ignored by stacks.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "shorthand::build")]
    pub build: Option<Value>,
    /// Additional capabilities.
    #[serde(skip_serializing_if = "empty")]
    pub cap_add: Vec<String>,
    /// Default capabilities that it does not get.
    #[serde(skip_serializing_if = "empty")]
    pub cap_drop: Vec<String>,
    /// Ignored by stacks.
    #[serde(skip_serializing_if = "empty")]
    pub cgroupns_mode: String,
    /// Ignored by stacks.
    #[serde(skip_serializing_if = "empty")]
    pub cgroup_parent: String,
    /// Replaces the image's command.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::command")]
    pub command: Vec<String>,
    /// Configs.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::file_references")]
    pub configs: Vec<FileReference>,
    /// Ignored by stacks.
    #[serde(skip_serializing_if = "empty")]
    pub container_name: String,
    /// For Windows.
    #[serde(skip_serializing_if = "empty")]
    pub credential_spec: CredentialSpec,
    /// Short for `deploy.resources.limits.cpus`.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::scalar")]
    pub cpus: String,
    /// The services that are deployed before it.
    #[serde(skip_serializing_if = "empty")]
    pub depends_on: Dependencies,
    /// Settings for its deployment.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::or_default")]
    pub deploy: Deploy,
    /// Devices of the node: `host[:container[:permissions]]`.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::devices")]
    pub devices: Vec<String>,
    /// DNS servers.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::list")]
    pub dns: Vec<String>,
    /// Options of the resolver.
    #[serde(skip_serializing_if = "empty")]
    pub dns_opt: Vec<String>,
    /// Search domains.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::list")]
    pub dns_search: Vec<String>,
    /// Ignored by stacks.
    #[serde(skip_serializing_if = "empty")]
    pub domainname: String,
    /// Replaces the image's entrypoint.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::command")]
    pub entrypoint: Vec<String>,
    /// Environment variables; `None` keeps the image's value.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::variables")]
    pub environment: BTreeMap<String, Option<String>>,
    /// Files with environment variables.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::env_files")]
    pub env_file: Vec<EnvFile>,
    /// Has no effect in stacks.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::list")]
    pub expose: Vec<String>,
    /// The service that it is based on; `None` after loading.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "shorthand::extends")]
    pub extends: Option<Extends>,
    /// Ignored by stacks.
    #[serde(skip_serializing_if = "empty")]
    pub external_links: Vec<String>,
    /// Lines for `/etc/hosts`: `name:address`.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::hosts")]
    pub extra_hosts: Vec<String>,
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::gpus")]
    pub gpus: Vec<DeviceRequest>,
    /// Further groups of its user.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::list")]
    pub group_add: Vec<String>,
    /// Its host name.
    #[serde(skip_serializing_if = "empty")]
    pub hostname: String,
    /// Its health check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub healthcheck: Option<Healthcheck>,
    /// Its image.
    #[serde(skip_serializing_if = "empty")]
    pub image: String,
    /// Whether to add an init process.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub init: Option<bool>,
    /// Ignored by stacks.
    #[serde(skip_serializing_if = "empty")]
    pub ipc: String,
    /// For Windows.
    #[serde(skip_serializing_if = "empty")]
    pub isolation: String,
    /// Labels of its containers.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::texts")]
    pub labels: Texts,
    /// Files with more of them; empty after loading.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::list")]
    pub label_file: Vec<String>,
    /// Ignored by stacks.
    #[serde(skip_serializing_if = "empty")]
    pub links: Vec<String>,
    /// The log driver.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub logging: Option<Logging>,
    /// Ignored by stacks.
    #[serde(skip_serializing_if = "empty")]
    pub mac_address: String,
    /// Short for `deploy.resources.limits.memory`.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::limit")]
    pub mem_limit: Bytes,
    /// Short for `deploy.resources.reservations.memory`.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::limit")]
    pub mem_reservation: Bytes,
    /// Ignored by stacks.
    #[serde(skip_serializing_if = "empty")]
    pub network_mode: String,
    /// Its networks by their names in the file; if empty, `default`.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::service_networks")]
    pub networks: BTreeMap<String, Option<ServiceNetwork>>,
    /// Ignored by stacks.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::or_default")]
    pub pid: String,
    /// Short for `deploy.resources.limits.pids`.
    #[serde(skip_serializing_if = "empty")]
    pub pids_limit: i64,
    /// Published ports.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::ports")]
    pub ports: Vec<Port>,
    /// Whether it asks for all privileges of the node.
    #[serde(skip_serializing_if = "empty")]
    pub privileged: bool,
    /// If there are any, it is only deployed when one of them is active.
    #[serde(skip_serializing_if = "empty")]
    pub profiles: Vec<String>,
    /// Whether its root file system is read-only.
    #[serde(skip_serializing_if = "empty")]
    pub read_only: bool,
    /// Restart policy as for containers; `deploy.restart_policy` takes precedence.
    #[serde(skip_serializing_if = "empty")]
    pub restart: String,
    /// Short for `deploy.replicas`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scale: Option<u64>,
    /// Secrets.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::file_references")]
    pub secrets: Vec<FileReference>,
    /// Ignored by stacks.
    #[serde(skip_serializing_if = "empty")]
    pub security_opt: Vec<String>,
    /// Ignored by stacks.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::scalar")]
    pub shm_size: String,
    /// Whether its standard input is kept open.
    #[serde(skip_serializing_if = "empty")]
    pub stdin_open: bool,
    /// Time limit for stopping.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_grace_period: Option<Span>,
    /// The signal that stops it.
    #[serde(skip_serializing_if = "empty")]
    pub stop_signal: String,
    /// Kernel parameters.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::texts")]
    pub sysctls: Texts,
    /// Short for `volumes` of the type `tmpfs`. Docker ignores it.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::list")]
    pub tmpfs: Vec<String>,
    /// Whether it has a terminal.
    #[serde(skip_serializing_if = "empty")]
    pub tty: bool,
    /// Resource limits of its processes.
    #[serde(skip_serializing_if = "empty")]
    pub ulimits: BTreeMap<String, Ulimit>,
    /// Its user.
    #[serde(skip_serializing_if = "empty")]
    pub user: String,
    /// The higher, the earlier it is killed when memory runs out.
    #[serde(skip_serializing_if = "empty")]
    pub oom_score_adj: i64,
    /// Ignored by stacks.
    #[serde(skip_serializing_if = "empty")]
    pub userns_mode: String,
    /// Its mounts.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::volumes")]
    pub volumes: Vec<ServiceVolume>,
    /// Its working directory.
    #[serde(skip_serializing_if = "empty")]
    pub working_dir: String,
    /// Fields whose names start with `x-`.
    #[serde(flatten)]
    pub extensions: Extensions,
}

/// A reference from a service to a config or secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileReference {
    /// Its name in the file.
    #[serde(skip_serializing_if = "empty")]
    pub source: String,
    /// Path in the container; if empty, the name of the source.
    #[serde(skip_serializing_if = "empty")]
    pub target: String,
    /// User id of its owner; empty for 0.
    #[serde(skip_serializing_if = "empty")]
    pub uid: String,
    /// Id of its group; empty for 0.
    #[serde(skip_serializing_if = "empty")]
    pub gid: String,
    /// Its permissions; `None` for 0444.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<u32>,
}

/// Windows credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CredentialSpec {
    /// A config.
    #[serde(skip_serializing_if = "empty")]
    pub config: String,
    /// A file.
    #[serde(skip_serializing_if = "empty")]
    pub file: String,
    /// A value in the Windows registry.
    #[serde(skip_serializing_if = "empty")]
    pub registry: String,
}

/// A health check.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Healthcheck {
    /// `["CMD", …]`.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::health_test")]
    pub test: Vec<String>,
    /// Time limit of one check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<Span>,
    /// Time between two checks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interval: Option<Span>,
    /// Failures in a row after which it is unhealthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retries: Option<u32>,
    /// Time after the start during which failures do not count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_period: Option<Span>,
    /// Time between two checks during the start period.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_interval: Option<Span>,
    /// Whether to switch the health check off.
    #[serde(skip_serializing_if = "empty")]
    pub disable: bool,
}

/// The log driver of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Logging {
    /// Its name.
    #[serde(skip_serializing_if = "empty")]
    pub driver: String,
    /// Its options.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::texts")]
    pub options: Texts,
}

/// Settings of a service on a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceNetwork {
    /// Further DNS names on this network.
    #[serde(skip_serializing_if = "empty")]
    pub aliases: Vec<String>,
    /// Options of the driver.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::texts")]
    pub driver_opts: Texts,
    /// Has no effect in stacks.
    #[serde(skip_serializing_if = "empty")]
    pub ipv4_address: String,
    /// Has no effect in stacks.
    #[serde(skip_serializing_if = "empty")]
    pub ipv6_address: String,
}

/// A published port.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Port {
    /// `ingress` or `host`.
    #[serde(skip_serializing_if = "empty")]
    pub mode: String,
    /// Port of the tasks.
    #[serde(skip_serializing_if = "empty")]
    pub target: u32,
    /// Port of the nodes; 0 to let the managers choose.
    #[serde(skip_serializing_if = "empty")]
    pub published: u32,
    /// `tcp`, `udp` or `sctp`.
    #[serde(skip_serializing_if = "empty")]
    pub protocol: String,
    /// A name for people.
    #[serde(skip_serializing_if = "empty")]
    pub name: String,
    /// The address of the nodes at which it answers; empty for all.
    #[serde(skip_serializing_if = "empty")]
    pub host_ip: String,
}

/// A resource limit of processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Ulimit {
    /// The same value for the soft and the hard limit.
    Single(i64),
    /// Different values.
    Both {
        /// The soft limit.
        soft: i64,
        /// The hard limit.
        hard: i64,
    },
}

/// A mount of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceVolume {
    /// `volume`, `bind`, `tmpfs`, …
    #[serde(rename = "type", skip_serializing_if = "empty")]
    pub kind: String,
    /// A path on the host, or the name of a volume in the file.
    #[serde(skip_serializing_if = "empty")]
    pub source: String,
    /// Path in the container.
    #[serde(skip_serializing_if = "empty")]
    pub target: String,
    /// Whether it is read-only.
    #[serde(skip_serializing_if = "empty")]
    pub read_only: bool,
    /// For Docker Desktop; ignored.
    #[serde(skip_serializing_if = "empty")]
    pub consistency: String,
    /// Options for `bind`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bind: Option<BindOptions>,
    /// Options for `volume`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<VolumeOptions>,
    /// Options for `tmpfs`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tmpfs: Option<TmpfsOptions>,
}

/// Options of a bind mount.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BindOptions {
    /// Mount propagation.
    #[serde(skip_serializing_if = "empty")]
    pub propagation: String,
    /// Create the source as a directory if it does not exist.
    #[serde(skip_serializing_if = "empty")]
    pub create_host_path: bool,
    /// What happens to mounts below the source: `enabled`, `disabled`, `writable` or `readonly`.
    #[serde(skip_serializing_if = "empty")]
    pub recursive: String,
}

/// Options of a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeOptions {
    /// Do not copy the image's content into a new volume.
    #[serde(skip_serializing_if = "empty")]
    pub nocopy: bool,
    /// Use only this subdirectory.
    #[serde(skip_serializing_if = "empty")]
    pub subpath: String,
    /// Further labels for a new volume.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::texts")]
    pub labels: Texts,
}

/// Options of a tmpfs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TmpfsOptions {
    /// Its size in bytes.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::size")]
    pub size: u64,
    /// Permissions of its root directory.
    #[serde(skip_serializing_if = "empty")]
    pub mode: u32,
    /// `exec`, `uid=1000`, `gid=1000`: what the short form can say and the specification has no key for.
    #[serde(skip_serializing_if = "empty")]
    pub options: Vec<String>,
}
