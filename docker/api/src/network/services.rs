//! The services and tasks on a network, for `network inspect --verbose`.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    net::IpAddr,
};

use proto::model::{self, PublishMode};
use serde::{Deserialize, Serialize};

use crate::{network::NetworkInspect, service::endpoint::PortConfig};

/// A service on a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceInfo {
    /// Its virtual IP.
    #[serde(rename = "VIP")]
    pub vip: String,
    /// Its published ports; only on the network of the routing mesh.
    #[serde(rename = "Ports")]
    pub ports: Vec<String>,
    /// Not used here.
    #[serde(rename = "LocalLBIndex")]
    pub local_lb_index: u32,
    /// Its tasks.
    #[serde(rename = "Tasks")]
    pub tasks: Vec<TaskInfo>,
}

/// A task on a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskInfo {
    /// Its name.
    #[serde(rename = "Name")]
    pub name: String,
    /// The id of its endpoint: the task's id.
    #[serde(rename = "EndpointID")]
    pub endpoint_id: String,
    /// Its address.
    #[serde(rename = "EndpointIP")]
    pub endpoint_ip: String,
    /// Further details: its node's address.
    #[serde(rename = "Info")]
    pub info: BTreeMap<String, String>,
}

/// An endpoint on a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkEndpoint {
    /// Its service; for a container started by hand, one that does not exist.
    pub service: model::ServiceId,
    /// The task.
    pub task: model::TaskId,
    /// The task's name.
    pub name: String,
    /// Its addresses on the network.
    pub addrs: Vec<IpAddr>,
    /// Its node's address.
    pub host: Option<IpAddr>,
}

/// The JSON has room for one address: IPv4 if there is one.
fn shown(addrs: &[IpAddr]) -> String {
    addrs.iter().min_by_key(|addr| addr.is_ipv6()).map(ToString::to_string).unwrap_or_default()
}

impl From<NetworkEndpoint> for TaskInfo {
    fn from(endpoint: NetworkEndpoint) -> Self {
        Self {
            name: endpoint.name,
            endpoint_id: endpoint.task.to_string(),
            endpoint_ip: shown(&endpoint.addrs),
            info: endpoint.host.into_iter().map(|addr| ("Host IP".to_owned(), addr.to_string())).collect(),
        }
    }
}

/// The endpoints on a network, as the managers know them.
pub fn endpoints(
    network: &NetworkInspect,
    tasks: &[model::Task],
    nodes: &[model::Node],
) -> Vec<NetworkEndpoint> {
    let running = tasks.iter().filter(|task| task.status.state == model::TaskState::Running);
    let there = running.filter_map(|task| {
        let allocation = task.allocation.as_ref()?;
        let attached = allocation.attachments.iter().find(|a| a.network.as_str() == network.id);
        let addrs = match attached {
            Some(attached) => attached.addrs.iter().map(|a| a.addr).collect(),
            None if network.ingress && !allocation.ingress_addrs.is_empty() => {
                allocation.ingress_addrs.clone()
            }
            None => return None,
        };
        let node = nodes.iter().find(|node| Some(&node.id) == task.node_id.as_ref());
        Some(NetworkEndpoint {
            service: task.service_id.clone(),
            task: task.id.clone(),
            name: task.name(),
            addrs,
            host: node.and_then(|node| node.description.as_ref()?.advertise_addr.or(node.status.addr)),
        })
    });
    there.collect()
}

/// The services on a network by name; containers started by hand have an empty name.
pub fn services_on<'a>(
    network: &NetworkInspect,
    services: impl IntoIterator<Item = &'a model::ServiceOutline>,
    endpoints: Vec<NetworkEndpoint>,
) -> BTreeMap<String, ServiceInfo> {
    let mut names = BTreeMap::new();
    let mut all = BTreeMap::new();
    for service in services {
        let is_meshed = network.ingress && service.endpoint.uses_ingress();
        if !is_meshed && !service.networks.iter().any(|n| n.target == network.id) {
            continue;
        }
        names.insert(&service.id, &service.name);
        let vip = service.vips.iter().find(|v| v.network.as_str() == network.id);
        let ports =
            service.ports.iter().filter(|port| is_meshed && port.mode == PublishMode::Ingress).cloned();
        let ports = PortConfig::all(&ports.collect::<Vec<_>>());
        let there = ServiceInfo {
            vip: vip.map(|vip| shown(&vip.addrs)).unwrap_or_default(),
            ports: ports
                .iter()
                .map(|p| format!("Target: {}, Publish: {}", p.target_port, p.published_port))
                .collect(),
            ..ServiceInfo::default()
        };
        all.insert(service.name.clone(), there);
    }
    for endpoint in endpoints {
        let name = names.get(&endpoint.service).map(|name| name.as_str()).unwrap_or_default();
        match all.entry(name.to_owned()) {
            Entry::Occupied(mut there) => there.get_mut().tasks.push(endpoint.into()),
            Entry::Vacant(none) => {
                _ = none.insert(ServiceInfo { tasks: vec![endpoint.into()], ..ServiceInfo::default() })
            }
        }
    }
    all
}
