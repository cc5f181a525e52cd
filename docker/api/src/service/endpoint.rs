//! How clients reach a service: its mode and published ports.

use std::collections::BTreeSet;

use proto::{
    error::ApiError,
    model::{self, EndpointMode, MeshOptions, Port, Protocol, PublishMode},
};
use serde::{Deserialize, Serialize};

use crate::json::empty;

/// How clients reach a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct EndpointSpec {
    /// `vip` or `dnsrr`; empty for vip.
    #[serde(skip_serializing_if = "empty")]
    pub mode: String,
    /// Published ports.
    #[serde(skip_serializing_if = "empty")]
    pub ports: Vec<PortConfig>,
}

/// A published port.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PortConfig {
    /// A name for it.
    #[serde(skip_serializing_if = "empty")]
    pub name: String,
    /// `tcp`, `udp` or `sctp`; empty for tcp.
    #[serde(skip_serializing_if = "empty")]
    pub protocol: String,
    /// Port of the task.
    #[serde(skip_serializing_if = "empty")]
    pub target_port: u32,
    /// Port of the nodes; 0 to let the managers choose.
    #[serde(skip_serializing_if = "empty")]
    pub published_port: u32,
    /// `ingress` (on all nodes) or `host` (on the task's node); empty for ingress.
    #[serde(skip_serializing_if = "empty")]
    pub publish_mode: String,
}

fn number(name: &str, value: u32) -> Result<Port, ApiError> {
    Port::try_from(value)
        .map_err(|_| ApiError::invalid(format!("invalid {name}: {value}: a port is at most 65535")))
}

impl TryFrom<PortConfig> for model::PortConfig {
    type Error = ApiError;

    fn try_from(port: PortConfig) -> Result<Self, ApiError> {
        let protocol = match port.protocol.to_ascii_lowercase().as_str() {
            "" => Protocol::Tcp,
            text => text.parse().map_err(ApiError::invalid)?,
        };
        let mode = match port.publish_mode.to_ascii_lowercase().as_str() {
            "" | "ingress" => PublishMode::Ingress,
            "host" => PublishMode::Host,
            other => {
                return Err(
                    ApiError::invalid(format!("invalid PublishMode: {other:?}")).help("ingress or host")
                );
            }
        };
        Ok(Self {
            name: port.name,
            protocol,
            target: number("TargetPort", port.target_port)?,
            published: number("PublishedPort", port.published_port)?,
            last_published: None,
            mode,
            host_ip: None,
            mesh: MeshOptions::default(),
            from: None,
        })
    }
}

impl From<&model::PortConfig> for PortConfig {
    fn from(port: &model::PortConfig) -> Self {
        Self {
            name: port.name.clone(),
            protocol: port.protocol.as_str().into(),
            target_port: port.target.into(),
            published_port: port.published.into(),
            publish_mode: match port.mode {
                PublishMode::Ingress => "ingress",
                PublishMode::Host => "host",
            }
            .into(),
        }
    }
}

impl PortConfig {
    /// The ports in Docker's form: a port that is published on several addresses appears once.
    pub fn all(ports: &[model::PortConfig]) -> Vec<Self> {
        let mut seen = BTreeSet::new();
        let mut is_new = |port: &&model::PortConfig| {
            let same = (port.protocol, port.published, port.target, port.mode);
            port.host_ip.is_none() || port.published == 0 || seen.insert(same)
        };
        ports.iter().filter(|port| is_new(port)).map(Self::from).collect()
    }
}

/// Settings that Docker does not have are labels of the service, see `reach`.
impl TryFrom<EndpointSpec> for model::EndpointSpec {
    type Error = ApiError;

    fn try_from(spec: EndpointSpec) -> Result<Self, ApiError> {
        let mode = match spec.mode.as_str() {
            "" | "vip" => EndpointMode::Vip,
            "dnsrr" => EndpointMode::DnsRr,
            other => {
                return Err(
                    ApiError::invalid(format!("invalid ResolutionMode: {other:?}")).help("vip or dnsrr")
                );
            }
        };
        let ports = spec.ports.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
        Ok(Self { mode, ports, callers: None })
    }
}

impl From<&model::EndpointSpec> for EndpointSpec {
    fn from(spec: &model::EndpointSpec) -> Self {
        Self {
            mode: match spec.mode {
                EndpointMode::Vip => "vip",
                EndpointMode::DnsRr => "dnsrr",
            }
            .into(),
            ports: PortConfig::all(&spec.ports),
        }
    }
}
