//! The section `deploy` of a service.

use serde::{Deserialize, Serialize};

use super::{Texts, empty};
use crate::shorthand::{self, Bytes, Span};

/// Settings for the deployment of a service.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Deploy {
    /// `replicated` (also if empty), `global`, `replicated-job` or `global-job`.
    #[serde(skip_serializing_if = "empty")]
    pub mode: String,
    /// Number of tasks; `None` for 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u64>,
    /// Labels of the service.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::texts")]
    pub labels: Texts,
    /// How it is updated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub update_config: Option<UpdateConfig>,
    /// How an update is rolled back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rollback_config: Option<UpdateConfig>,
    /// Limits and reservations of its tasks.
    #[serde(skip_serializing_if = "empty")]
    pub resources: Resources,
    /// When tasks are restarted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restart_policy: Option<RestartPolicy>,
    /// On which nodes tasks may run.
    #[serde(skip_serializing_if = "empty")]
    pub placement: Placement,
    /// `vip` or `dnsrr`; empty for vip.
    #[serde(skip_serializing_if = "empty")]
    pub endpoint_mode: String,
}

impl Deploy {
    /// Whether its tasks run to completion.
    pub fn is_job(&self) -> bool {
        self.mode.ends_with("-job")
    }
}

/// How a service is updated.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpdateConfig {
    /// How many tasks are replaced at the same time; `None` for 1, 0 for all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parallelism: Option<u64>,
    /// Pause between two groups.
    #[serde(skip_serializing_if = "empty")]
    pub delay: Span,
    /// `pause`, `continue` or `rollback`.
    #[serde(skip_serializing_if = "empty")]
    pub failure_action: String,
    /// How long a new task is monitored for failure.
    #[serde(skip_serializing_if = "empty")]
    pub monitor: Span,
    /// The fraction of tasks that may fail.
    #[serde(skip_serializing_if = "empty")]
    pub max_failure_ratio: f64,
    /// `stop-first` or `start-first`.
    #[serde(skip_serializing_if = "empty")]
    pub order: String,
}

/// Limits and reservations of tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// Upper limits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limits: Option<Amounts>,
    /// Resources reserved for a task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reservations: Option<Amounts>,
}

/// Amounts of resources.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Amounts {
    /// Number of processors: `0.5`.
    #[serde(skip_serializing_if = "empty", deserialize_with = "shorthand::scalar")]
    pub cpus: String,
    /// Memory in bytes.
    #[serde(skip_serializing_if = "empty")]
    pub memory: Bytes,
    /// Number of processes.
    #[serde(skip_serializing_if = "empty")]
    pub pids: i64,
    /// Generic resources.
    #[serde(skip_serializing_if = "empty")]
    pub generic_resources: Vec<GenericResource>,
    #[serde(skip_serializing_if = "empty")]
    pub devices: Vec<DeviceRequest>,
}

/// GPUs, or other devices that a vendor has described for CDI.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeviceRequest {
    pub capabilities: Vec<String>,
    /// A number or `all`, which is the default.
    #[serde(deserialize_with = "shorthand::scalar")]
    pub count: String,
    #[serde(deserialize_with = "shorthand::list")]
    pub device_ids: Vec<String>,
    pub driver: String,
}

/// A generic resource.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GenericResource {
    /// Its kind and amount.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub discrete_resource_spec: Option<DiscreteResource>,
}

/// Kind and amount of a generic resource.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiscreteResource {
    /// Its kind.
    pub kind: String,
    /// Its amount.
    pub value: i64,
}

/// When tasks are restarted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestartPolicy {
    /// `none`, `on-failure` or `any`.
    #[serde(skip_serializing_if = "empty")]
    pub condition: String,
    /// Pause before a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay: Option<Span>,
    /// Maximum number of restarts within the window.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<u64>,
    /// The window in which restarts are counted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<Span>,
}

/// On which nodes tasks may run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Placement {
    /// Conditions that a node must meet.
    #[serde(skip_serializing_if = "empty")]
    pub constraints: Vec<String>,
    /// Node labels over which tasks are spread.
    #[serde(skip_serializing_if = "empty")]
    pub preferences: Vec<Preference>,
    /// Maximum number of tasks per node; 0 for no limit.
    #[serde(skip_serializing_if = "empty")]
    pub max_replicas_per_node: u64,
}

/// A node label over which tasks are spread.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Preference {
    /// `node.labels.zone`.
    #[serde(skip_serializing_if = "empty")]
    pub spread: String,
}
