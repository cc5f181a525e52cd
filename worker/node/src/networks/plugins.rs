//! Local networks whose driver or IPAM driver is a plugin. Other requests do not wait for the plugin.

use std::sync::Arc;

use ipam::pool::conflict;
use proto::{
    error::ApiError,
    model::{Network, NetworkAllocation, NetworkDriver, NetworkSpec},
    rules::network::is_own_ipam,
};

use super::{LocalNetworks, Networks, disk, new, wanted};
use crate::internal;

/// The error if a plugin assigns a subnet that another bridge already has.
fn overlapping(others: &Networks, network: &Network) -> Option<ApiError> {
    let is_bridge = |n: &Network| matches!(n.spec.driver, NetworkDriver::Bridge(_));
    if !is_bridge(network) {
        return None;
    }
    let held = wanted::held_by(others.values().filter(|other| is_bridge(other)));
    let mut mine = network.allocation.iter().flat_map(|a| &a.subnets).map(|s| s.subnet);
    let (subnet, theirs) = mine.find_map(|subnet| Some((subnet, conflict(&subnet, &held)?)))?;
    let (name, plugin) = (&network.spec.name, &network.spec.ipam_driver);
    Some(ApiError::conflict(format!(
        "network {name}: plugin {plugin} assigned subnet {subnet}, which overlaps with {} of network {}",
        theirs.subnet, theirs.holder
    )))
}

impl LocalNetworks {
    /// Creates such a network.
    pub(super) async fn create_with_plugins(&self, spec: NetworkSpec) -> Result<Arc<Network>, ApiError> {
        let mut network = {
            let mut stored = self.0.stored.lock().await;
            wanted::name(&spec, &stored.taken())?;
            let mut network = new(self.possible(&stored, spec).await?);
            if is_own_ipam(&network.spec.ipam_driver) {
                network = self.allocated(&stored, network).await?;
            }
            stored.coming.insert(network.id.clone(), Arc::new(network.clone()));
            network
        };
        let asked = self.ask_plugins(&mut network).await;
        let mut stored = self.0.stored.lock().await;
        stored.coming.remove(&network.id);
        let installed = match asked {
            Ok(()) => match overlapping(&stored.taken(), &network) {
                Some(error) => Err(error),
                None => self.install(&mut stored, network.clone()).await,
            },
            Err(error) => Err(error),
        };
        drop(stored);
        if installed.is_err()
            && let Err(error) = self.0.plugins.remove(&network.id, &network.spec.name).await
        {
            tracing::warn!(network = network.spec.name, %error, "cannot tell a plugin to remove a network that could not be created");
        }
        installed
    }

    /// Makes sure that a network's IPAM plugin, if it has one, knows what was held before this start of the daemon.
    pub(super) async fn inform_plugin(&self, spec: &NetworkSpec) -> Result<(), ApiError> {
        let with_addresses = |network: Arc<Network>| {
            let addrs = self.addresses(&network.id).into_values().flatten().map(|a| a.addr).collect();
            (network, addrs)
        };
        self.0.plugins.replay(spec, || self.list().into_iter().map(with_addresses).collect()).await
    }

    /// Requests subnets from the IPAM plugin first, then creates the network.
    async fn ask_plugins(&self, network: &mut Network) -> Result<(), ApiError> {
        if network.allocation.is_none() {
            self.inform_plugin(&network.spec).await?;
            let subnets = self.0.plugins.subnets(network).await?;
            network.allocation =
                Some(NetworkAllocation { subnets, ..wanted::without_subnets(&network.spec) });
        }
        self.0.plugins.create(network).await
    }

    /// Removes such a network, which nobody uses. Completes even if the caller stops waiting.
    pub(super) async fn remove_with_plugins(&self, network: Arc<Network>) -> Result<(), ApiError> {
        let this = self.clone();
        let removed = tokio::spawn(async move {
            this.0.plugins.releases().wait(&network.id).await;
            let told = this.0.plugins.remove(&network.id, &network.spec.name).await;
            let mut stored = this.0.stored.lock().await;
            let removed = match told {
                Ok(()) => stored.forget(&network.id).map_err(disk),
                Err(error) => Err(error),
            };
            stored.coming.remove(&network.id);
            if removed.is_err() {
                // The network stays.
                stored.networks.insert(network.id.clone(), network);
            }
            this.registry().set(stored.networks.clone());
            this.0.reconciler.set_networks(super::with_subnets(&stored.networks)).await;
            removed
        });
        removed.await.map_err(internal)?
    }
}
