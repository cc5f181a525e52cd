//! The gateway bridge: created by a user, or automatic.

use std::sync::Arc;

use kernel::{Ns, Scope};
use proto::model::Network;

use super::Engine;
use crate::{
    error::NetworkError,
    plan::{self, UnitKey, names::Names},
    reconciler::{Config, chosen_gateway, gateway::GatewayStore},
};

impl Engine {
    /// Its subnets and the workloads' host numbers.
    pub(super) fn store(&mut self) -> Result<&mut GatewayStore, NetworkError> {
        if self.store.is_none() {
            let opened =
                GatewayStore::open(&self.config, &self.local.names.gateway_bridge, self.kernel.as_ref())?;
            (self.local.gateway, self.local.gateway_settings) = (opened.subnets(), opened.settings());
            self.store = Some(opened);
        }
        self.store.as_mut().ok_or(NetworkError::Stopping)
    }

    /// Replaces the gateway bridge by the one that a user has created, or by an automatic one once it is needed.
    pub fn set_gateway(&mut self, made: Option<Arc<Network>>) -> Result<(), NetworkError> {
        let on_it = self.local.sandboxes.values().find(|s| s.gateway_host.is_some());
        let holder = match (&self.member, on_it) {
            // It is not known yet which sandboxes from before this start are still in use.
            _ if !self.local.settled => Some("a container from before the daemon's start".to_owned()),
            (Some(_), _) => Some("this machine's swarm".to_owned()),
            (None, Some(s)) => Some(s.workload.described()),
            (None, None) => None,
        };
        if let Some(holder) = holder {
            return Err(NetworkError::GatewayInUse(holder));
        }
        let seen = self.kernel.observe(&Scope::host()).map_err(|e| NetworkError::Host(e.into()))?;
        for step in seen.ns(&Ns::Host).iter().flat_map(|host| plan::gateway::removal(&self.local.names, host))
        {
            self.kernel.execute(&step).map_err(|e| NetworkError::Host(e.into()))?;
        }
        GatewayStore::forget_all(&self.config)?;
        (self.config.gateway, self.store) = (made, None);
        self.local.names = names(&self.config);
        (self.local.gateway, self.local.gateway_settings) = Default::default();
        // Nothing that is known about the kernel's state is valid any more.
        self.last = None;
        self.known = plan::Known::new();
        self.failed.remove(&UnitKey::Gateway);
        if self.config.gateway.is_some() {
            self.store()?;
        }
        Ok(())
    }
}

/// Names of this daemon's kernel objects. The user may choose that of the gateway bridge.
pub(super) fn names(config: &Config) -> Names {
    let mut names = config.names.clone();
    if let Some(device) = config.gateway.as_deref().and_then(chosen_gateway::device) {
        names.gateway_bridge.clone_from(device);
    }
    names
}
