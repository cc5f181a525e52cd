//! Requests of the CNI plugin `rn-cni` to the daemon, under `/rn/cni/`. Answers have the form of the CNI specification 1.1.

use std::net::IpAddr;

use ipnet::IpNet;
use proto::{
    error::ApiError,
    model::{EndpointSettings, Mac, PortConfig, PublishMode, SubnetAddr},
};
use serde::{Deserialize, Serialize};

use crate::json::empty;

/// Identifies an interface to the container runtime.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CniInterfaceKey {
    /// The container's id.
    #[serde(rename = "ContainerID")]
    pub container_id: String,
    /// The interface's name in the container.
    pub if_name: String,
}

/// The body of `POST /rn/cni/add`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CniAdd {
    /// The container's id in its runtime.
    #[serde(rename = "ContainerID")]
    pub container_id: String,
    /// The interface's name in the container.
    pub if_name: String,
    /// File of its network namespace.
    pub netns: String,
    /// Name of the runtime's network configuration.
    pub config: String,
    /// The network, by name or id.
    pub network: String,
    /// The container's name, if the runtime sends one.
    pub name: String,
    /// Requested addresses, at most one per family.
    #[serde(skip_serializing_if = "empty")]
    pub addrs: Vec<IpAddr>,
    /// Requested MAC.
    #[serde(skip_serializing_if = "empty")]
    pub mac: Option<Mac>,
    /// Further DNS names on this network.
    #[serde(skip_serializing_if = "empty")]
    pub aliases: Vec<String>,
    /// Published ports.
    #[serde(skip_serializing_if = "empty")]
    pub ports: Vec<CniPort>,
}

/// A published port.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CniPort {
    /// Port on the host.
    pub host_port: u16,
    /// Port in the container.
    pub container_port: u16,
    /// `tcp`, `udp` or `sctp`; empty for tcp.
    pub protocol: String,
    /// Publish only on this address; all if absent.
    #[serde(rename = "HostIP", skip_serializing_if = "empty")]
    pub host_ip: Option<IpAddr>,
}

/// The body of `POST /rn/cni/gc`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CniCollect {
    /// Name of the runtime's network configuration.
    pub config: String,
    /// Interfaces that still exist; all others are removed.
    pub valid: Vec<CniInterfaceKey>,
}

impl TryFrom<CniPort> for PortConfig {
    type Error = ApiError;

    fn try_from(port: CniPort) -> Result<Self, ApiError> {
        let (target, published) = (port.container_port, port.host_port);
        if target == 0 || published == 0 {
            return Err(ApiError::invalid(format!(
                "port mapping {published}:{target}: a port is 1 to 65535"
            )));
        }
        let protocol = match port.protocol.to_ascii_lowercase().as_str() {
            "" => Default::default(),
            text => text.parse().map_err(ApiError::invalid)?,
        };
        let mode = PublishMode::Host;
        Ok(Self { protocol, target, published, mode, host_ip: port.host_ip, ..Self::default() })
    }
}

impl CniAdd {
    /// The endpoint settings for `network`, which is the name that the daemon knows.
    pub fn endpoint(&self, network: String) -> EndpointSettings {
        EndpointSettings {
            network,
            aliases: self.aliases.clone(),
            addrs: self.addrs.clone(),
            mac: self.mac,
            ..EndpointSettings::default()
        }
    }
}

/// The result of `ADD`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CniResult {
    /// `1.1.0`.
    pub cni_version: String,
    /// The requested interface first, then the others that belong to it.
    pub interfaces: Vec<CniInterface>,
    /// The addresses.
    pub ips: Vec<CniIp>,
    /// The routes.
    #[serde(skip_serializing_if = "empty")]
    pub routes: Vec<CniRoute>,
    /// DNS settings.
    pub dns: CniDns,
}

/// An interface.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CniInterface {
    /// Its name.
    pub name: String,
    /// Its MAC.
    pub mac: String,
    /// Its MTU.
    #[serde(skip_serializing_if = "empty")]
    pub mtu: u32,
    /// Its network namespace.
    pub sandbox: String,
}

/// An address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CniIp {
    /// The address with its prefix length.
    pub address: SubnetAddr,
    /// The default gateway, if the default route is on this network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<IpAddr>,
    /// Index of its interface in the list.
    pub interface: usize,
}

/// A route.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CniRoute {
    /// Destination.
    pub dst: IpNet,
    /// Next hop; `None` if the destination is on the link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gw: Option<IpAddr>,
}

/// DNS settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CniDns {
    /// DNS servers.
    #[serde(skip_serializing_if = "empty")]
    pub nameservers: Vec<String>,
    /// Search domains.
    #[serde(skip_serializing_if = "empty")]
    pub search: Vec<String>,
    /// Resolver options.
    #[serde(skip_serializing_if = "empty")]
    pub options: Vec<String>,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proto::model::Protocol;

    use super::*;

    #[test]
    fn what_the_plugin_writes_the_daemon_reads() {
        let add = CniAdd {
            container_id: "c".into(),
            if_name: "eth0".into(),
            netns: "/run/netns/x".into(),
            addrs: vec!["10.0.0.5".parse().unwrap()],
            mac: Some("02:42:0a:00:00:05".parse().unwrap()),
            ports: vec![CniPort {
                host_port: 8080,
                container_port: 80,
                protocol: "TCP".into(),
                host_ip: None,
            }],
            ..CniAdd::default()
        };
        let text = serde_json::to_vec(&add).unwrap();
        let read: CniAdd = crate::json::read(&text).unwrap();
        assert_eq!(read, add);
        let port = PortConfig::try_from(read.ports[0].clone()).unwrap();
        assert_eq!((port.protocol, port.target, port.published), (Protocol::Tcp, 80, 8080));
        for bad in [CniPort::default(), CniPort { protocol: "icmp".into(), ..read.ports[0].clone() }] {
            assert!(PortConfig::try_from(bad).is_err());
        }
    }
}
