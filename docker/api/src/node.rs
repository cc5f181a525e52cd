//! Nodes.

use std::collections::BTreeMap;

use proto::{
    error::ApiError,
    model::{Availability, LOG_DRIVERS, Node, NodeSpec, NodeState, Reachability, Role},
};
use serde::{Deserialize, Serialize};

use crate::{
    json::empty,
    request::filters::Filters,
    rn::NodeExtra,
    service::generic::{self, GenericResource},
    swarm::{ObjectMeta, TlsInfo},
};

/// Filters of the node list.
pub const FILTERS: [&str; 6] = ["id", "name", "membership", "role", "label", "node.label"];

/// The user's settings for a node: the body of `POST /nodes/{id}/update`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DockerNodeSpec {
    /// A name in addition to the host name.
    #[serde(skip_serializing_if = "empty")]
    pub name: String,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// `worker` or `manager`.
    pub role: String,
    /// `active`, `pause` or `drain`.
    pub availability: String,
}

impl From<&NodeSpec> for DockerNodeSpec {
    fn from(spec: &NodeSpec) -> Self {
        Self {
            name: spec.name.clone(),
            labels: spec.labels.clone(),
            role: spec.role.as_str().into(),
            availability: availability_text(spec.availability).into(),
        }
    }
}

impl TryFrom<DockerNodeSpec> for NodeSpec {
    type Error = ApiError;

    fn try_from(spec: DockerNodeSpec) -> Result<Self, ApiError> {
        let role = match spec.role.as_str() {
            "worker" => Role::Worker,
            "manager" => Role::Manager,
            other => {
                return Err(ApiError::invalid(format!("invalid Role: {other:?}")).help("worker or manager"));
            }
        };
        if spec.availability.is_empty() {
            return Err(ApiError::invalid("invalid Availability: \"\"").help("active, pause or drain"));
        }
        Ok(Self {
            name: spec.name,
            labels: spec.labels,
            role,
            availability: availability(&spec.availability)?,
        })
    }
}

/// Parses `active`, `pause` or `drain`; empty for active.
///
/// # Errors
/// It is none of these; Docker's message.
pub fn availability(text: &str) -> Result<Availability, ApiError> {
    match text.to_ascii_lowercase().as_str() {
        "" | "active" => Ok(Availability::Active),
        "pause" => Ok(Availability::Pause),
        "drain" => Ok(Availability::Drain),
        _ => Err(ApiError::invalid(format!("invalid Availability: {text:?}")).help("active, pause or drain")),
    }
}

fn availability_text(availability: Availability) -> &'static str {
    match availability {
        Availability::Active => "active",
        Availability::Pause => "pause",
        Availability::Drain => "drain",
    }
}

/// A node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DockerNode {
    /// Its id.
    #[serde(rename = "ID")]
    pub id: String,
    /// Version and times.
    #[serde(flatten)]
    pub meta: ObjectMeta,
    /// The user's settings.
    pub spec: DockerNodeSpec,
    /// What the node reports about itself.
    pub description: NodeDescription,
    /// Its state.
    pub status: NodeStatus,
    /// Its role as a manager.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub manager_status: Option<ManagerStatus>,
    /// Fields that Docker does not have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rn: Option<NodeExtra>,
}

/// What a node reports about itself.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeDescription {
    /// Host name.
    pub hostname: String,
    /// Architecture and operating system.
    pub platform: Platform,
    /// Its resources.
    pub resources: NodeResources,
    /// Its daemon.
    pub engine: EngineDescription,
    /// The root CA that it trusts.
    #[serde(rename = "TLSInfo", skip_serializing_if = "empty")]
    pub tls_info: TlsInfo,
}

/// Architecture and operating system.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Platform {
    /// `x86_64`, `aarch64`, …
    #[serde(rename = "Architecture", skip_serializing_if = "empty")]
    pub architecture: String,
    /// `linux`.
    #[serde(rename = "OS", skip_serializing_if = "empty")]
    pub os: String,
}

/// The resources of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeResources {
    /// Processors in billionths.
    #[serde(rename = "NanoCPUs", skip_serializing_if = "empty")]
    pub nano_cpus: u64,
    /// Memory in bytes.
    #[serde(rename = "MemoryBytes", skip_serializing_if = "empty")]
    pub memory_bytes: u64,
    /// Generic resources that its administrator defined.
    #[serde(rename = "GenericResources", skip_serializing_if = "empty")]
    pub generic_resources: Vec<GenericResource>,
}

/// The daemon of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct EngineDescription {
    /// Its version.
    #[serde(skip_serializing_if = "empty")]
    pub engine_version: String,
    /// Its labels.
    #[serde(skip_serializing_if = "empty")]
    pub labels: BTreeMap<String, String>,
    /// Its drivers.
    #[serde(skip_serializing_if = "empty")]
    pub plugins: Vec<PluginDescription>,
}

/// A driver that a node has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PluginDescription {
    /// `Network`, `Volume`, `Log`.
    #[serde(rename = "Type")]
    pub kind: String,
    /// Its name.
    pub name: String,
}

/// The state of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeStatus {
    /// `unknown`, `down`, `ready`, `disconnected`.
    pub state: String,
    /// Why it is in this state.
    #[serde(skip_serializing_if = "empty")]
    pub message: String,
    /// Its address.
    #[serde(skip_serializing_if = "empty")]
    pub addr: String,
}

/// The role of a manager.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ManagerStatus {
    /// Whether it is the leader.
    #[serde(skip_serializing_if = "empty")]
    pub leader: bool,
    /// `unknown`, `unreachable`, `reachable`.
    pub reachability: String,
    /// Its address and port.
    pub addr: String,
}

/// A node in the form of Docker's API; `root_pem` is the root CA that it trusts, if known.
pub fn node(node: &Node, root_pem: &str) -> DockerNode {
    let tls_info = TlsInfo::of_pem(root_pem);
    let description = node.description.as_ref().map(|d| NodeDescription {
        hostname: d.hostname.clone(),
        platform: Platform { architecture: d.arch.clone(), os: d.os.clone() },
        resources: NodeResources {
            nano_cpus: d.nano_cpus,
            memory_bytes: d.memory_bytes,
            generic_resources: generic::listed(&d.generic_resources),
        },
        engine: EngineDescription {
            engine_version: d.engine_version.clone(),
            labels: d.engine_labels.clone(),
            plugins: LOG_DRIVERS
                .map(|name| ("Log", name))
                .into_iter()
                .chain([("Network", "host"), ("Network", "overlay"), ("Volume", "local")])
                .map(|(kind, name)| PluginDescription { kind: kind.into(), name: name.into() })
                .collect(),
        },
        tls_info,
    });
    DockerNode {
        id: node.id.to_string(),
        meta: ObjectMeta::from(&node.meta),
        spec: DockerNodeSpec::from(&node.spec),
        description: description.unwrap_or_default(),
        status: NodeStatus {
            state: match node.status.state {
                NodeState::Unknown => "unknown",
                NodeState::Down => "down",
                NodeState::Ready => "ready",
                NodeState::Disconnected => "disconnected",
            }
            .into(),
            message: node.status.message.clone(),
            addr: node.status.addr.map(|a| a.to_string()).unwrap_or_default(),
        },
        manager_status: node.manager_status.as_ref().map(|m| ManagerStatus {
            leader: m.leader,
            reachability: match m.reachability {
                Reachability::Unknown => "unknown",
                Reachability::Unreachable => "unreachable",
                Reachability::Reachable => "reachable",
            }
            .into(),
            addr: m.addr.map(|a| a.to_string()).unwrap_or_default(),
        }),
        rn: NodeExtra::of(node),
    }
}

/// Checks the values of filters.
///
/// # Errors
/// A value is not valid.
pub fn check_filters(filters: &Filters) -> Result<(), ApiError> {
    filters.check_values("role", &["worker", "manager"])?;
    filters.check_values("membership", &["accepted", "pending"])
}

/// Whether a node matches the filters.
pub fn matches(node: &Node, filters: &Filters) -> bool {
    let engine = node.description.as_ref().map(|d| d.engine_labels.clone()).unwrap_or_default();
    let name = if node.spec.name.is_empty() { node.hostname() } else { &node.spec.name };
    filters.begins("id", node.id.as_str())
        && (filters.begins("name", name) || filters.begins("name", node.hostname()))
        && filters.exact("role", node.spec.role.as_str())
        // All nodes here have been accepted.
        && filters.exact("membership", "accepted")
        && filters.labels("label", &engine)
        && filters.labels("node.label", &node.spec.labels)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::prelude::*;

    use super::*;
    use crate::json::read;

    #[test]
    fn words_are_checked() {
        for (body, words) in [
            (r#"{"Role":"boss","Availability":"active"}"#, "invalid Role: \"boss\""),
            (r#"{"Role":"worker","Availability":"x"}"#, "invalid Availability: \"x\""),
            (r#"{"Role":"worker"}"#, "invalid Availability"),
            (r#"{"Availability":"active"}"#, "invalid Role"),
        ] {
            let error = NodeSpec::try_from(read::<DockerNodeSpec>(body.as_bytes()).unwrap()).unwrap_err();
            assert!(error.message.contains(words), "{error}");
        }
    }

    proptest! {
        #[test]
        fn a_spec_survives_a_client(name in "[a-z]{0,5}", manager: bool, pick in 0usize..3) {
            let spec = NodeSpec {
                name,
                labels: BTreeMap::from([("a".to_owned(), String::new())]),
                role: if manager { Role::Manager } else { Role::Worker },
                availability: [Availability::Active, Availability::Pause, Availability::Drain][pick],
            };
            let sent = serde_json::to_vec(&DockerNodeSpec::from(&spec)).unwrap();
            prop_assert_eq!(NodeSpec::try_from(read::<DockerNodeSpec>(&sent).unwrap()).unwrap(), spec);
        }
    }
}
