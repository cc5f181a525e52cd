//! A container's networks in API responses.

use std::sync::Arc;

use docker_api::container::ContainerNetwork;
use network::assigned::Assigned;
use node::{
    containers::{ContainerStatus, mode::OF_CONTAINER},
    networks::LocalNetworks,
};
use proto::model::{
    Endpoint, EndpointSettings, HOST_NETWORK, NO_NETWORK, Network, NetworkId, SubnetAddr, TaskId, Workload,
};

/// All networks that this machine knows.
pub(super) struct KnownNetworks {
    /// The swarm's networks, from the assignments.
    pub(super) assigned: Arc<Assigned>,
    /// Local networks.
    pub(super) own: LocalNetworks,
}

impl KnownNetworks {
    fn get(&self, id: &NetworkId) -> Option<Arc<Network>> {
        // For networks that each node sets up by itself, this node knows more than the managers.
        self.own.get(id).or_else(|| self.assigned.networks.get(id).cloned())
    }

    /// Finds a network by the name that a user has given.
    fn find(&self, name: &str) -> Option<Arc<Network>> {
        let of_swarm =
            || self.assigned.networks.values().find(|n| n.id.as_str() == name || n.spec.name == name);
        self.own.find(name).or_else(|| of_swarm().cloned())
    }

    /// The networks of a task.
    pub(super) fn of_task(&self, task: &TaskId) -> Vec<ContainerNetwork> {
        let Some(task) = self.assigned.tasks.get(task) else { return Vec::new() };
        let workload = self.own.with_addresses(&Arc::new(Workload::of_task(task)));
        workload.endpoints.iter().map(|endpoint| self.container_network(endpoint, None)).collect()
    }

    /// The networks of a container started by hand. Includes its addresses while it has them.
    pub(super) fn by_hand(&self, seen: &ContainerStatus) -> Vec<ContainerNetwork> {
        let workload = seen.workload.as_ref().map(|workload| self.own.with_addresses(workload));
        let endpoints = workload.as_ref().map(|workload| workload.endpoints.as_slice()).unwrap_or_default();
        let one = |settings: &EndpointSettings| {
            if matches!(settings.network.as_str(), HOST_NETWORK | NO_NETWORK)
                || settings.network.starts_with(OF_CONTAINER)
            {
                return ContainerNetwork { name: settings.network.clone(), ..Default::default() };
            }
            let network = self.find(&settings.network);
            let endpoint = network.as_ref().and_then(|n| endpoints.iter().find(|e| e.network == n.id));
            match endpoint {
                Some(endpoint) => self.container_network(endpoint, Some(settings)),
                None => ContainerNetwork {
                    name: network.map_or_else(|| settings.network.clone(), |n| n.spec.name.clone()),
                    aliases: settings.aliases.clone(),
                    mac: settings.mac.map(|mac| mac.to_string()).unwrap_or_default(),
                    wanted_addrs: settings.addrs.iter().map(ToString::to_string).collect(),
                    settings: Some(settings.clone()),
                    ..Default::default()
                },
            }
        };
        seen.definition.networks.iter().map(one).collect()
    }

    fn container_network(
        &self,
        endpoint: &Endpoint,
        settings: Option<&EndpointSettings>,
    ) -> ContainerNetwork {
        let network = self.get(&endpoint.network);
        let gateway = |v4: bool| {
            let addr = endpoint.addrs.iter().map(|a| a.addr).find(|a| a.is_ipv4() == v4);
            let found = addr.and_then(|addr| network.as_ref()?.gateway_of(addr));
            found.map(|g| g.to_string()).unwrap_or_default()
        };
        let mac = proto::model::Mac::of_any(endpoint.addrs.iter().map(|a| a.addr));
        let mac =
            endpoint.mac.or(mac.filter(|_| network.as_ref().is_none_or(|n| n.spec.driver.has_own_macs())));
        ContainerNetwork {
            network_id: endpoint.network.to_string(),
            name: network.as_ref().map(|n| n.spec.name.clone()).unwrap_or_default(),
            addrs: endpoint.addrs.iter().map(SubnetAddr::to_string).collect(),
            mac: mac.map(|m| m.to_string()).unwrap_or_default(),
            gateway: gateway(true),
            gateway6: gateway(false),
            aliases: settings.map(|s| s.aliases.clone()).unwrap_or_default(),
            wanted_addrs: settings.into_iter().flat_map(|s| &s.addrs).map(ToString::to_string).collect(),
            settings: settings.cloned(),
        }
    }
}
