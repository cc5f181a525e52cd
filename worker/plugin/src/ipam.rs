//! IPAM plugins, which provide subnets and addresses (libnetwork `ipams/remote/api`).

use std::{collections::BTreeMap, net::IpAddr};

use ipnet::IpNet;
use proto::model::{IpamConfig, Mac, SubnetAddr};
use serde::Deserialize;
use serde_json::json;

use crate::{Empty, Plugin, PluginError, error::CallError};

/// Key for the gateway, both in a pool's data and as type of a requested address.
const GATEWAY: &str = "com.docker.network.gateway";
const ADDRESS_TYPE: &str = "RequestAddressType";
const MAC: &str = "com.docker.network.endpoint.macaddress";
const REQUEST_POOL: &str = "IpamDriver.RequestPool";

/// An IPAM plugin.
#[derive(Debug, Clone)]
pub struct IpamDriver(pub(crate) Plugin);

/// A subnet provided by a plugin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PluginPool {
    /// The plugin's id for it.
    pub id: String,
    /// The subnet.
    pub subnet: IpNet,
    /// Its gateway.
    pub gateway: IpAddr,
    /// Addresses that the user has reserved in it.
    pub auxiliary: Vec<IpAddr>,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "PascalCase")]
struct AddressSpaces {
    local_default_address_space: String,
}

#[derive(Deserialize, Default)]
#[serde(default, rename_all = "PascalCase")]
struct IpamCapabilities {
    #[serde(rename = "RequiresMACAddress")]
    requires_mac_address: bool,
    requires_request_replay: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RequestedPool {
    #[serde(rename = "PoolID")]
    pool_id: String,
    pool: IpNet,
    #[serde(default)]
    data: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RequestedAddress {
    address: SubnetAddr,
}

fn unless_refused<T>(answer: Result<T, PluginError>) -> Result<Option<T>, PluginError> {
    match answer {
        Err(error) if !error.is_open() => Ok(None),
        answer => answer.map(Some),
    }
}

impl IpamDriver {
    fn garbled(&self, method: &str, why: String) -> PluginError {
        self.0.failed(method, CallError::Garbled(why))
    }

    async fn capabilities(&self) -> Result<IpamCapabilities, PluginError> {
        match self.0.call("IpamDriver.GetCapabilities", &Empty {}).await {
            Err(PluginError::Call { trouble: CallError::UnknownMethod, .. }) => {
                Ok(IpamCapabilities::default())
            }
            said => said,
        }
    }

    async fn pool(
        &self,
        v6: bool,
        wanted: Option<IpNet>,
        range: Option<IpNet>,
        options: &BTreeMap<String, String>,
    ) -> Result<RequestedPool, PluginError> {
        let spaces: AddressSpaces = self.0.call("IpamDriver.GetDefaultAddressSpaces", &Empty {}).await?;
        let written = |net: Option<IpNet>| net.map(|net| net.to_string()).unwrap_or_default();
        let request = json!({
            "AddressSpace": spaces.local_default_address_space,
            "Pool": written(wanted),
            "SubPool": written(range),
            "Options": options,
            "V6": v6,
        });
        self.0.call(REQUEST_POOL, &request).await
    }

    /// Requests a subnet of one family, a given one or any, with its gateway and auxiliary addresses.
    ///
    /// # Errors
    /// None is available, or the answer is invalid.
    pub async fn request_pool(
        &self,
        v6: bool,
        config: &IpamConfig,
        options: &BTreeMap<String, String>,
    ) -> Result<PluginPool, PluginError> {
        let given = self.pool(v6, config.subnet, config.ip_range, options).await?;
        let id = given.pool_id.clone();
        let gateway = self.gateway(v6, config, &given).await;
        if gateway.is_err() {
            _ = self.release(&id).await;
        }
        let mut pool = PluginPool { id, subnet: given.pool, gateway: gateway?, auxiliary: Vec::new() };
        for addr in config.aux_addresses.values() {
            if let Err(error) = self.address(&pool.id, pool.subnet, Some(*addr), json!({})).await {
                _ = self.release_pool(&pool).await;
                return Err(error);
            }
            pool.auxiliary.push(*addr);
        }
        Ok(pool)
    }

    /// Checks a new subnet, and finds or requests its gateway.
    async fn gateway(
        &self,
        v6: bool,
        config: &IpamConfig,
        given: &RequestedPool,
    ) -> Result<IpAddr, PluginError> {
        let subnet = given.pool;
        let wrong = |why: String| Err(self.garbled(REQUEST_POOL, why));
        if subnet != subnet.trunc() {
            return wrong(format!("{subnet} is not a subnet"));
        }
        if subnet.addr().is_ipv6() != v6 {
            return wrong(format!("{subnet} belongs to the other address family"));
        }
        if config.subnet.is_some_and(|wanted| wanted != subnet) {
            return wrong(format!("{subnet} is not the requested subnet"));
        }
        let named = given.data.as_ref().and_then(|data| data.get(GATEWAY));
        let Some(named) = named.filter(|_| config.gateway.is_none()) else {
            let requested =
                self.address(&given.pool_id, subnet, config.gateway, json!({ADDRESS_TYPE: GATEWAY}));
            return Ok(requested.await?.addr);
        };
        match named.split('/').next().unwrap_or_default().parse::<IpAddr>() {
            Ok(gateway) if subnet.contains(&gateway) => Ok(gateway),
            Ok(gateway) => wrong(format!("the gateway {gateway} is not in {subnet}")),
            Err(error) => wrong(format!("{GATEWAY}: {error}")),
        }
    }

    /// Whether the plugin stores nothing, and relies on each new daemon to [`Self::replay`] what it holds.
    ///
    /// # Errors
    /// It does not say.
    pub async fn needs_replay(&self) -> Result<bool, PluginError> {
        Ok(self.capabilities().await?.requires_request_replay)
    }

    /// Requests a subnet again, which may get another id, and all addresses in use there. `held` are those of containers.
    /// Refusals do not count: a plugin that has outlived the last daemon still has them.
    ///
    /// # Errors
    /// It does not answer.
    pub async fn replay(
        &self,
        pool: &mut PluginPool,
        range: Option<IpNet>,
        options: &BTreeMap<String, String>,
        held: &[IpAddr],
    ) -> Result<(), PluginError> {
        let v6 = pool.subnet.addr().is_ipv6();
        if let Some(given) = unless_refused(self.pool(v6, Some(pool.subnet), range, options).await)? {
            pool.id = given.pool_id;
        }
        let auxiliary = pool.auxiliary.iter().map(|addr| (*addr, json!({})));
        for (addr, options) in auxiliary.chain([(pool.gateway, json!({ADDRESS_TYPE: GATEWAY}))]) {
            unless_refused(self.address(&pool.id, pool.subnet, Some(addr), options).await)?;
        }
        for addr in held.iter().filter(|addr| pool.subnet.contains(*addr)) {
            let Some(mac) = Mac::of_any([*addr]) else { continue };
            unless_refused(self.request_address(pool, Some(*addr), mac).await)?;
        }
        Ok(())
    }

    /// Returns a subnet, with its gateway and auxiliary addresses.
    ///
    /// # Errors
    /// The plugin may still hold it.
    pub async fn release_pool(&self, pool: &PluginPool) -> Result<(), PluginError> {
        for addr in pool.auxiliary.iter().chain([&pool.gateway]) {
            _ = self.release_address(&pool.id, *addr).await;
        }
        self.release(&pool.id).await
    }

    async fn release(&self, pool: &str) -> Result<(), PluginError> {
        self.0.notify("IpamDriver.ReleasePool", &json!({"PoolID": pool})).await
    }

    /// Requests an address in a subnet: a given one, or any. Some plugins derive it from `mac`.
    ///
    /// # Errors
    /// None is available, or the returned one is outside the subnet.
    pub async fn request_address(
        &self,
        pool: &PluginPool,
        wanted: Option<IpAddr>,
        mac: Mac,
    ) -> Result<SubnetAddr, PluginError> {
        let options = match self.capabilities().await?.requires_mac_address {
            true => json!({MAC: mac.to_string()}),
            false => json!({}),
        };
        self.address(&pool.id, pool.subnet, wanted, options).await
    }

    async fn address(
        &self,
        pool: &str,
        subnet: IpNet,
        wanted: Option<IpAddr>,
        options: serde_json::Value,
    ) -> Result<SubnetAddr, PluginError> {
        let method = "IpamDriver.RequestAddress";
        let written = wanted.map(|addr| addr.to_string()).unwrap_or_default();
        let request = json!({"PoolID": pool, "Address": written, "Options": options});
        let RequestedAddress { address } = self.0.call(method, &request).await?;
        let wrong = match wanted {
            _ if !subnet.contains(&address.addr) => Some(format!("{address} is outside of {subnet}")),
            Some(wanted) if wanted != address.addr => {
                Some(format!("{address} is not the requested address {wanted}"))
            }
            _ => None,
        };
        match wrong {
            None => Ok(SubnetAddr { prefix: subnet.prefix_len(), ..address }),
            Some(why) => {
                _ = self.release_address(pool, address.addr).await;
                Err(self.garbled(method, why))
            }
        }
    }

    /// Returns an address.
    ///
    /// # Errors
    /// The plugin may still hold it.
    pub async fn release_address(&self, pool: &str, addr: IpAddr) -> Result<(), PluginError> {
        self.0
            .notify("IpamDriver.ReleaseAddress", &json!({"PoolID": pool, "Address": addr.to_string()}))
            .await
    }
}
