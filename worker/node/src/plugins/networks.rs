//! Creates networks through plugins, and gets subnets and addresses from them.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use futures::future::join_all;
use plugin::{IpamDriver, NetworkRequest, PluginError, PluginPool};
use proto::{
    error::ApiError,
    model::{
        EndpointSettings, IpamConfig, Mac, Network, NetworkId, NetworkScope, NetworkSpec, Subnet, SubnetAddr,
    },
    rules::{self, network::NULL_IPAM},
};

use super::{NetworkRecord, PluginNetworks, driver_of};

/// The plugin that assigns a network's addresses, if any.
fn ipam_of(spec: &NetworkSpec) -> Option<&str> {
    Some(spec.ipam_driver.as_str()).filter(|name| !rules::network::is_own_ipam(name) && *name != NULL_IPAM)
}

/// A random, locally administered unicast MAC.
fn random_mac() -> Mac {
    let [first, rest @ ..]: [u8; 6] = rand::random();
    let [a, b, c, d, e] = rest;
    Mac([first & 0xfc | 0x02, a, b, c, d, e])
}

/// Requests an address of one family: the wanted one, or any from the first subnet that has one. None if no subnet fits.
async fn address(
    driver: &IpamDriver,
    pools: &[PluginPool],
    v4: bool,
    wanted: &[IpAddr],
    mac: Mac,
) -> Result<Option<SubnetAddr>, PluginError> {
    let wanted = wanted.iter().copied().find(|addr| addr.is_ipv4() == v4);
    let fits = |pool: &&PluginPool| {
        pool.subnet.addr().is_ipv4() == v4 && wanted.is_none_or(|addr| pool.subnet.contains(&addr))
    };
    let mut given = Ok(None);
    for pool in pools.iter().filter(fits) {
        given = driver.request_address(pool, wanted, mac).await.map(Some);
        if !given.as_ref().is_err_and(|error| !error.is_open()) {
            break;
        }
    }
    given
}

/// The network in the plugins' protocol.
pub fn request(network: &Network) -> NetworkRequest {
    let allocation = network.allocation.as_ref();
    let mut options = network.spec.driver.options();
    options.extend(allocation.iter().flat_map(|a| a.driver_options.clone()));
    NetworkRequest {
        id: network.id.to_string(),
        options,
        internal: network.spec.internal,
        subnets: allocation.iter().flat_map(|a| &a.subnets).map(|s| (s.subnet, s.gateway)).collect(),
        auxiliary: network.spec.ipam.iter().flat_map(|config| config.aux_addresses.clone()).collect(),
    }
}

impl PluginNetworks {
    /// Whether a new network needs a plugin, as driver or as IPAM driver.
    pub fn concerns(spec: &NetworkSpec) -> bool {
        ipam_of(spec).is_some() || matches!(spec.driver, proto::model::NetworkDriver::Plugin(_))
    }

    /// Whether a plugin assigns the network's addresses.
    pub fn gives_addresses(spec: &NetworkSpec) -> bool {
        ipam_of(spec).is_some()
    }

    fn remember(&self, record: NetworkRecord) -> Result<(), ApiError> {
        let saved = self.0.records.save_network(&record);
        saved.map_err(|e| ApiError::internal(format!("cannot store what a plugin has created: {e}")))?;
        self.created().networks.insert(record.network.clone(), record);
        Ok(())
    }

    /// Before the first request to a network's IPAM plugin, requests again what earlier daemons have got from it, if it
    /// wants that. Not at the daemon's start, since the plugin may run in a container. `held`: all local networks, with the
    /// addresses of their containers.
    ///
    /// # Errors
    /// The plugin does not answer. The next request begins again then.
    pub(crate) async fn replay(
        &self,
        spec: &NetworkSpec,
        held: impl FnOnce() -> Vec<(Arc<Network>, Vec<IpAddr>)>,
    ) -> Result<(), ApiError> {
        let Some(name) = ipam_of(spec).map(str::to_owned) else { return Ok(()) };
        let _mine = self.0.informing.lock(&name).await;
        if self.created().informed.contains(&name) {
            return Ok(());
        }
        let failed = |error: PluginError| error.of(&format!("network {}", spec.name));
        let driver = self.0.plugins.ipam(&name).await.map_err(failed)?;
        if driver.needs_replay().await.map_err(failed)? {
            for (network, addrs) in held().into_iter().filter(|(n, _)| n.spec.ipam_driver == name) {
                let Some(mut record) = self.created().networks.get(&network.id).cloned() else { continue };
                for pool in record.ipam.iter_mut().flat_map(|(_, pools)| pools) {
                    let range = network.subnet_of(pool.gateway).and_then(|subnet| subnet.ip_range);
                    driver.replay(pool, range, &network.spec.ipam_options, &addrs).await.map_err(failed)?;
                }
                self.remember(record)?;
            }
        }
        self.created().informed.insert(name);
        Ok(())
    }

    /// Gets the subnets of a new network, if an IPAM plugin provides them.
    ///
    /// # Errors
    /// The plugin fails. It holds nothing for the network then.
    pub(crate) async fn subnets(&self, network: &Network) -> Result<Vec<Subnet>, ApiError> {
        let spec = &network.spec;
        let Some(name) = ipam_of(spec) else { return Ok(Vec::new()) };
        let object = format!("network {}", spec.name);
        let failed = |error: PluginError| error.of(&object);
        let driver = self.0.plugins.ipam(name).await.map_err(failed)?;
        let mut pools = Vec::new();
        for v6 in [false, true].into_iter().filter(|v6| if *v6 { spec.ipv6 } else { spec.ipv4 }) {
            let is_it = |config: &&IpamConfig| config.subnet.is_some_and(|s| s.addr().is_ipv6() == v6);
            let mut wanted: Vec<IpamConfig> = spec.ipam.iter().filter(is_it).cloned().collect();
            if wanted.is_empty() {
                wanted.push(IpamConfig::default());
            }
            for config in wanted {
                match driver.request_pool(v6, &config, &spec.ipam_options).await {
                    Ok(pool) => pools.push((pool, config.ip_range)),
                    Err(error) => {
                        join_all(pools.iter().map(|(pool, _)| driver.release_pool(pool))).await;
                        return Err(failed(error));
                    }
                }
            }
        }
        let subnet = |(pool, ip_range): &(PluginPool, _)| Subnet {
            subnet: pool.subnet,
            gateway: pool.gateway,
            ip_range: *ip_range,
        };
        let subnets = pools.iter().map(subnet).collect();
        let pools = pools.into_iter().map(|(pool, _)| pool).collect();
        let ipam = Some((name.to_owned(), pools));
        self.remember(NetworkRecord { network: network.id.clone(), driver: None, ipam })?;
        Ok(subnets)
    }

    /// Has a plugin create a network on this machine, if it is the network's driver.
    ///
    /// # Errors
    /// The plugin fails.
    pub(crate) async fn create(&self, network: &Network) -> Result<(), ApiError> {
        let Some(name) = driver_of(network) else { return Ok(()) };
        let failed = |error: PluginError| error.of(&format!("network {}", network.spec.name));
        let driver = self.0.plugins.network(name).await.map_err(failed)?;
        let made = driver.create_network(&request(network)).await;
        if let Err(error) = &made
            && error.is_open()
        {
            // It may have created the network anyway.
            let (driver, id) = (driver.clone(), network.id.to_string());
            self.0.releases.spawn(&network.id, async move { _ = driver.delete_network(&id).await });
        }
        made.map_err(failed)?;
        let known = self.created().networks.get(&network.id).cloned();
        let none = NetworkRecord { network: network.id.clone(), driver: None, ipam: None };
        self.remember(NetworkRecord { driver: Some(name.to_owned()), ..known.unwrap_or(none) })
    }

    /// Has plugins remove a network and take its subnets back. Skips plugins that are no longer installed.
    ///
    /// # Errors
    /// A plugin does not answer or refuses. It still has the network then.
    pub(crate) async fn remove(&self, id: &NetworkId, name: &str) -> Result<(), ApiError> {
        let Some(record) = self.created().networks.get(id).cloned() else { return Ok(()) };
        let failed = |error: PluginError| error.of(&format!("network {name}"));
        if let Some(plugin) = record.driver.as_ref().filter(|plugin| self.is_installed(plugin, id)) {
            let driver = self.0.plugins.network(plugin).await.map_err(failed)?;
            driver.delete_network(id.as_str()).await.map_err(failed)?;
        }
        // The driver has removed it, whatever happens to the rest.
        self.remember(NetworkRecord { driver: None, ..record.clone() })?;
        if let Some((plugin, pools)) =
            record.ipam.as_ref().filter(|(plugin, _)| self.is_installed(plugin, id))
        {
            let driver = self.0.plugins.ipam(plugin).await.map_err(failed)?;
            for pool in pools {
                driver.release_pool(pool).await.map_err(failed)?;
            }
        }
        self.created().networks.remove(id);
        if let Err(error) = self.0.records.forget_network(id) {
            tracing::warn!(network = %id, %error, "cannot delete the record of what a plugin has created");
        }
        Ok(())
    }

    fn is_installed(&self, plugin: &str, network: &NetworkId) -> bool {
        let there = self.0.plugins.exists(plugin);
        if !there {
            tracing::warn!(%network, plugin, "the plugin is no longer installed, so it is not told that the network is removed");
        }
        there
    }

    fn pools(&self, network: &NetworkId) -> Option<(String, Vec<PluginPool>)> {
        self.created().networks.get(network).and_then(|record| record.ipam.clone())
    }

    /// Gets addresses for a container from an IPAM plugin.
    ///
    /// # Errors
    /// The plugin fails. It holds no address for the container then.
    pub(crate) async fn addresses(
        &self,
        network: &Network,
        wanted: &EndpointSettings,
    ) -> Result<Vec<SubnetAddr>, ApiError> {
        let object = format!("network {}", network.spec.name);
        let (plugin, pools) = self.pools(&network.id).ok_or_else(|| {
            ApiError::internal(format!("{object}: the subnets that its plugin assigned are not known"))
                .help("remove the network and create it again")
        })?;
        let failed = |error: PluginError| error.of(&object);
        let driver = self.0.plugins.ipam(&plugin).await.map_err(failed)?;
        // Some plugins derive the address from it, so it has to be unique.
        let mac = wanted.mac.unwrap_or_else(random_mac);
        let mut addrs: Vec<SubnetAddr> = Vec::new();
        for v4 in [true, false] {
            match address(&driver, &pools, v4, &wanted.addrs, mac).await {
                Ok(addr) => addrs.extend(addr),
                Err(error) => {
                    self.release(&network.id, addrs);
                    return Err(failed(error));
                }
            }
        }
        let lost = wanted.addrs.iter().find(|addr| !addrs.iter().any(|a| a.addr == **addr));
        if let Some(lost) = lost.copied() {
            self.release(&network.id, addrs);
            return Err(ApiError::invalid(format!("{object}: the network has no subnet for address {lost}")));
        }
        Ok(addrs)
    }

    /// Returns a container's addresses in the background.
    pub(crate) fn release(&self, network: &NetworkId, addrs: Vec<SubnetAddr>) {
        let Some((plugin, pools)) = self.pools(network).filter(|_| !addrs.is_empty()) else { return };
        let this = self.clone();
        self.0.releases.spawn(network, async move {
            let driver = this.0.plugins.ipam(&plugin).await;
            for addr in addrs.iter().map(|addr| addr.addr) {
                let Some(pool) = pools.iter().find(|pool| pool.subnet.contains(&addr)) else { continue };
                let released = match &driver {
                    Ok(driver) => driver.release_address(&pool.id, addr).await,
                    Err(error) => Err(error.clone()),
                };
                if let Err(error) = released {
                    tracing::warn!(%addr, %error, "cannot return an address to its IPAM plugin");
                }
            }
        });
    }

    /// The scope that a plugin reports for its networks; `network` appears in errors.
    ///
    /// # Errors
    /// There is no such plugin, or it reports no scope.
    pub async fn scope(&self, driver: &str, network: &str) -> Result<NetworkScope, ApiError> {
        let failed = |error: PluginError| error.of(&format!("network {network}"));
        self.0.plugins.network(driver).await.map_err(failed)?.scope().await.map_err(failed)
    }

    /// For the leader: the options that a plugin wants all machines to receive with a swarm's network. Empty if the plugin
    /// is not installed here.
    ///
    /// # Errors
    /// The plugin refuses the network.
    pub async fn allocate(&self, network: &Network) -> Result<BTreeMap<String, String>, ApiError> {
        let Some(name) = driver_of(network).filter(|name| self.0.plugins.exists(name)) else {
            return Ok(BTreeMap::new());
        };
        let failed = |error: PluginError| error.of(&format!("network {}", network.spec.name));
        let driver = self.0.plugins.network(name).await.map_err(failed)?;
        driver.allocate_network(&request(network)).await.map_err(failed)
    }

    /// For the leader: tells the plugin that such a network was removed.
    pub async fn free(&self, network: &Network) {
        let Some(name) = driver_of(network).filter(|name| self.0.plugins.exists(name)) else { return };
        let freed = match self.0.plugins.network(name).await {
            Ok(driver) => driver.free_network(network.id.as_str()).await,
            Err(error) => Err(error),
        };
        if let Err(error) = freed {
            tracing::warn!(network = network.spec.name, %error, "cannot tell the driver to remove the network");
        }
    }
}
