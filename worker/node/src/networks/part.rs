//! This node's part of swarm-scoped networks with a local driver. Options and subnets come from the local configuration
//! network that the network's spec names. The part exists from the first workload to the last. The managers know who is on
//! the network but assign no addresses there; each node does. The same goes for tasks on the default bridge.

use std::sync::Arc;

use kernel::{Ns, Scope};
use network::desired::netns_file;
use proto::{
    error::ApiError,
    model::{
        BRIDGE_NETWORK, Endpoint, EndpointSettings, Network, NetworkId, SubnetAddr, Workload, WorkloadId,
    },
};

use super::{LocalNetworks, Networks, Stored, lan, registry::Registry, with_subnets};

fn wants_default_bridge(workload: &Workload) -> bool {
    workload.task().is_some_and(|task| task.spec.is_on_default_bridge())
}

/// The default bridge, if the workload is a task that is to be on it.
fn default_bridge_of(workload: &Workload, registry: &Registry) -> Option<NetworkId> {
    Some(wants_default_bridge(workload).then(|| registry.find(BRIDGE_NETWORK))??.id.clone())
}

impl LocalNetworks {
    /// The workload, completed with addresses that this node has assigned and what plugins have chosen.
    pub fn with_addresses(&self, workload: &Arc<Workload>) -> Arc<Workload> {
        let registry = self.registry();
        let is_part = |e: &Endpoint| registry.networks().get(&e.network).is_some_and(|n| n.spec.swarm_scoped);
        let given = |e: &Endpoint| self.0.plugins.interface(&e.network, &workload.id);
        let bridge = default_bridge_of(workload, &registry);
        let bridge = bridge.filter(|id| workload.endpoints.iter().all(|e| e.network != *id));
        if bridge.is_none() && !workload.endpoints.iter().any(|e| is_part(e) || given(e).is_some()) {
            return Arc::clone(workload);
        }
        let mut completed = Workload::clone(workload);
        for endpoint in &mut completed.endpoints {
            if is_part(endpoint) {
                endpoint.addrs =
                    registry.addresses_of(&endpoint.network, &workload.id).cloned().unwrap_or_default();
            }
            if let Some(interface) = given(endpoint) {
                interface.complete(endpoint);
            }
        }
        if let Some(id) = bridge
            && let Some(addrs) = registry.addresses_of(&id, &workload.id)
        {
            let number = completed.endpoints.last().map_or(0, |last| last.number + 1);
            let endpoint = Endpoint::new(id, number, addrs.clone());
            completed.endpoints.push(endpoint.without_disabled(workload.spec.disables_ipv6()));
        }
        Arc::new(completed)
    }

    /// Assigns a workload's missing addresses on such networks, and returns those networks. `known`: the networks as the
    /// managers know them.
    ///
    /// # Errors
    /// The configuration network does not exist here, the kernel refuses, no address is free, or a requested one is taken.
    /// Nothing has changed then.
    pub(crate) async fn assign_addresses(
        &self,
        workload: &Arc<Workload>,
        known: &Networks,
    ) -> Result<Vec<NetworkId>, ApiError> {
        let mut taken = Vec::from_iter(self.assign_on_default_bridge(workload).await?);
        for endpoint in &workload.endpoints {
            let network = known.get(&endpoint.network).filter(|n| n.spec.swarm_scoped);
            let Some(network) = network else { continue };
            match self.assign_on(network, &workload.id, endpoint).await {
                Ok(true) => taken.push(network.id.clone()),
                Ok(false) => {}
                Err(error) => {
                    self.release_addresses(&workload.id, |id| taken.contains(id)).await;
                    return Err(error);
                }
            }
        }
        Ok(taken)
    }

    /// Returns the bridge if a task has got new addresses there.
    async fn assign_on_default_bridge(&self, workload: &Workload) -> Result<Option<NetworkId>, ApiError> {
        if !wants_default_bridge(workload) {
            return Ok(None);
        }
        let mut stored = self.0.stored.lock().await;
        let id = stored.default_network().map(|bridge| bridge.id.clone()).ok_or_else(|| {
            ApiError::not_found(format!("network {BRIDGE_NETWORK} not found: it is disabled on this node"))
        })?;
        if self.registry().addresses_of(&id, &workload.id).is_some() {
            return Ok(None);
        }
        self.ready(&mut stored, &id).await?;
        self.registry().join(&id, &workload.id, &[], &[])?;
        Ok(Some(id))
    }

    async fn assign_on(
        &self,
        network: &Network,
        workload: &WorkloadId,
        endpoint: &Endpoint,
    ) -> Result<bool, ApiError> {
        let mut stored = self.0.stored.lock().await;
        let id = &network.id;
        if self.registry().addresses_of(id, workload).is_some() {
            return Ok(false);
        }
        if !stored.networks.contains_key(id) {
            // Subnets in the swarm's spec have no effect, as in Docker.
            let mut part = network.clone();
            part.spec.ipam.clear();
            let part = self.complete(&stored, part).await?;
            self.install(&mut stored, part).await?;
        }
        let joined = self.join_part(id, workload, endpoint);
        if joined.is_err() {
            self.remove_empty_parts(&mut stored).await;
        }
        joined.map(|()| true)
    }

    fn join_part(&self, id: &NetworkId, workload: &WorkloadId, endpoint: &Endpoint) -> Result<(), ApiError> {
        let mut registry = self.registry();
        let taken = !registry.addresses(id).is_empty();
        let settings = EndpointSettings {
            mac: endpoint.mac,
            addrs: endpoint.addrs.iter().map(|a| a.addr).collect(),
            ..EndpointSettings::default()
        };
        if let Some(part) = registry.networks().get(id) {
            lan::endpoint(part, &settings, taken)?;
        }
        registry.join(id, workload, &settings.addrs, &[]).map(drop)
    }

    /// Releases a workload's addresses on the selected networks. Its interfaces there are already removed.
    pub(crate) async fn release_addresses(&self, workload: &WorkloadId, left: impl Fn(&NetworkId) -> bool) {
        self.release_where(|id, who| who == workload && left(id)).await;
    }

    /// After a restart, releases the addresses of all other workloads.
    pub(crate) async fn release_all_but(&self, alive: &[Arc<Workload>]) {
        let is_on = |id: &NetworkId, w: &Workload| w.endpoints.iter().any(|e| e.network == *id);
        self.release_where(|id, who| !alive.iter().any(|w| w.id == *who && is_on(id, w))).await;
    }

    /// Releases addresses on swarm-scoped networks, and removes unused parts.
    async fn release_where(&self, leaves: impl Fn(&NetworkId, &WorkloadId) -> bool) {
        {
            let mut registry = self.registry();
            if let Some(id) = registry.find(BRIDGE_NETWORK).map(|bridge| bridge.id.clone()) {
                // Other containers release theirs themselves.
                let there = registry.addresses(&id).into_keys();
                for task in there.filter(|who| matches!(who, WorkloadId::Task(_)) && leaves(&id, who)) {
                    registry.leave(&id, &task);
                }
            }
        }
        // Usually there are none.
        let has_parts = self.registry().networks().values().any(|n| n.spec.swarm_scoped);
        if !has_parts {
            return;
        }
        let mut stored = self.0.stored.lock().await;
        {
            let mut registry = self.registry();
            let parts = stored.networks.values().filter(|n| n.spec.swarm_scoped);
            for id in parts.map(|n| &n.id) {
                let addresses = registry.addresses(id);
                for who in addresses.keys().filter(|who| leaves(id, who)) {
                    registry.leave(id, who);
                }
            }
        }
        self.remove_empty_parts(&mut stored).await;
    }

    async fn remove_empty_parts(&self, stored: &mut Stored) {
        let is_empty = |n: &&Arc<Network>| n.spec.swarm_scoped && self.registry().addresses(&n.id).is_empty();
        let empty: Vec<NetworkId> = stored.networks.values().filter(is_empty).map(|n| n.id.clone()).collect();
        if empty.is_empty() {
            return;
        }
        for id in &empty {
            stored.networks.remove(id);
            if let Err(error) = stored.forget(id) {
                // The next start of the daemon will find it unused.
                tracing::warn!(network = %id, %error, "cannot delete this node's part of a network from disk");
            }
        }
        self.registry().set(stored.networks.clone());
        self.0.reconciler.set_networks(with_subnets(&stored.networks)).await;
    }

    /// After a restart, recovers the workloads' addresses from their sandboxes. Blocks for some milliseconds.
    pub(crate) fn recover_addresses(&self, workloads: &[Arc<Workload>]) {
        let lost: Vec<_> = {
            let registry = self.registry();
            let is_part = |id: &NetworkId| registry.networks().get(id).is_some_and(|n| n.spec.swarm_scoped);
            let on = workloads.iter().flat_map(|w| {
                let parts = w.endpoints.iter().map(|e| e.network.clone()).filter(is_part);
                parts.chain(default_bridge_of(w, &registry)).map(move |id| (w, id))
            });
            let lost = on.filter(|(w, id)| registry.addresses_of(id, &w.id).is_none());
            let parts = lost.filter_map(|(w, id)| Some((registry.networks().get(&id)?.clone(), w)));
            parts.map(|(part, w)| (part, &w.id, Ns::Path(self.0.netns_dir.join(netns_file(w))))).collect()
        };
        if lost.is_empty() {
            return;
        }
        let seen = match self.0.kernel.observe(&Scope::of(lost.iter().map(|(.., netns)| netns.clone()))) {
            Ok(seen) => seen,
            // They get new addresses, as if they were new.
            Err(error) => return tracing::warn!(%error, "cannot read the addresses of containers"),
        };
        for (part, workload, netns) in lost {
            let links = seen.ns(&netns).into_iter().flat_map(|ns| ns.links.values());
            let addrs = links.flat_map(|link| &link.addrs).filter(|a| part.subnet_of(a.addr).is_some());
            let addrs: Vec<SubnetAddr> = addrs.copied().collect();
            if !addrs.is_empty() {
                self.registry().hold(&part.id, workload, &addrs);
            }
        }
    }
}
