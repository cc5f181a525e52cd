//! Assigns and releases addresses of containers on local networks.

use std::net::IpAddr;

use proto::{
    error::ApiError,
    model::{ContainerId, EndpointSettings, NetworkId, SubnetAddr, WorkloadId},
};

use super::{LocalNetworks, endpoint, lan};
use crate::plugins::PluginNetworks;

impl LocalNetworks {
    /// Refuses requested addresses that are impossible on the network. Accepts any if the network is not a local one.
    ///
    /// # Errors
    /// An address is outside the network's subnets.
    pub(crate) fn check(&self, wanted: &EndpointSettings) -> Result<(), ApiError> {
        self.find(&wanted.network).map_or(Ok(()), |network| endpoint::check(&network, &wanted.addrs))
    }

    /// Assigns addresses to a container, which keeps them until [`Self::leave`]. It gets its `earlier` ones if they are free.
    ///
    /// # Errors
    /// The network is full or was removed, or a requested address is taken.
    pub async fn join(
        &self,
        id: &NetworkId,
        container: &ContainerId,
        endpoint: &EndpointSettings,
        earlier: &[IpAddr],
    ) -> Result<Vec<SubnetAddr>, ApiError> {
        let addrs = self.assign(id, &container.into(), endpoint, earlier).await?;
        if let Some(network) = self.get(id) {
            self.publish("connect", &network, Some(container));
        }
        Ok(addrs)
    }

    async fn assign(
        &self,
        id: &NetworkId,
        container: &WorkloadId,
        endpoint: &EndpointSettings,
        earlier: &[IpAddr],
    ) -> Result<Vec<SubnetAddr>, ApiError> {
        let network = {
            // Locked until the address is assigned, since a network can only be changed while nobody uses it.
            let mut stored = self.0.stored.lock().await;
            let network = self.ready(&mut stored, id).await?;
            let mut registry = self.registry();
            let taken = registry.addresses(id).keys().any(|who| who != container);
            lan::endpoint(&network, endpoint, taken)?;
            if !PluginNetworks::gives_addresses(&network.spec) {
                return registry.join(id, container, &endpoint.addrs, earlier);
            }
            network
        };
        self.0.plugins.releases().wait(id).await;
        self.inform_plugin(&network.spec).await?;
        let addrs = self.0.plugins.addresses(&network, endpoint).await?;
        let joined = self.registry().join_with(id, container, &addrs);
        if joined.is_err() {
            self.0.plugins.release(id, addrs.clone());
        }
        joined.map(|()| addrs)
    }

    /// Records addresses that a container has from before this start of the daemon.
    pub fn holds(&self, id: &NetworkId, container: &ContainerId, addrs: &[SubnetAddr]) {
        self.registry().hold(id, &container.into(), addrs);
    }

    /// Gives the addresses of a container that has ended before this start of the daemon back to the network's IPAM plugin, if
    /// it has one. Those that have found another holder meanwhile stay.
    pub fn release_stale(&self, id: &NetworkId, addrs: &[SubnetAddr]) {
        let held: Vec<SubnetAddr> = self.addresses(id).into_values().flatten().collect();
        self.0.plugins.release(id, addrs.iter().filter(|addr| !held.contains(addr)).copied().collect());
    }

    /// Releases a container's addresses on a network.
    pub fn leave(&self, id: &NetworkId, container: &ContainerId) {
        let workload = WorkloadId::from(container);
        let was_there = {
            // Whoever sees that the addresses are free has to find their release in progress.
            let mut registry = self.registry();
            let was_there = registry.addresses_of(id, &workload).is_some();
            self.0.plugins.release(id, registry.leave(id, &workload));
            was_there
        };
        if was_there && let Some(network) = self.get(id) {
            self.publish("disconnect", &network, Some(container));
        }
    }
}
