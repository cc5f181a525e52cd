//! The stored local networks.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use concurrency::blocking;
use kernel::{Kernel, Ns, Scope};
use network::plan::names::Names;
use prost::Message;
use proto::{
    error::ApiError,
    model::{BRIDGE_NETWORK, Network, NetworkDriver, NetworkId, NetworkSpec},
    pb,
};

use super::{DefaultBridge, Networks, default_bridge, disk, gateway, new, with_subnets};
use crate::internal;

/// The stored networks, combined with the daemon's settings.
pub(crate) struct Stored {
    pub(super) dir: PathBuf,
    pub(super) networks: Networks,
    /// Networks that plugins are about to create or remove. Their names and subnets count as taken.
    pub(super) coming: Networks,
    /// The gateway bridge, if a user has created it.
    pub(super) gateway: Option<Arc<Network>>,
    /// The spec of [`BRIDGE_NETWORK`] according to the settings; none = disabled.
    pub(super) bridge: Option<NetworkSpec>,
    /// Whether it was logged that the new settings wait for containers to leave.
    pub(super) told: bool,
}

impl Stored {
    /// Loads `<data-root>/networks`, one file per network. The first start creates [`BRIDGE_NETWORK`], unless `bridge` is
    /// none.
    ///
    /// # Errors
    /// The directory cannot be created, read or written, or the default network's settings are impossible.
    pub(crate) fn open(
        dir: PathBuf,
        names: &Names,
        bridge: Option<&DefaultBridge>,
        kernel: &dyn Kernel,
    ) -> Result<Self, ApiError> {
        let mut networks = Self::read(&dir).map_err(disk)?;
        let mut stored = Self {
            gateway: gateway::taken_out(&mut networks),
            networks,
            coming: Networks::new(),
            dir,
            bridge: None,
            told: false,
        };
        // A bridge of the administrator's that is no longer configured must not be created by us.
        let named = bridge.and_then(|settings| settings.existing.as_deref());
        let is_left = |device: &str| device != names.default_bridge && Some(device) != named;
        let left = stored.default_network().filter(|n| match &n.spec.driver {
            NetworkDriver::Bridge(options) => options.device.as_deref().is_some_and(is_left),
            _ => false,
        });
        if let Some(id) = left.map(|n| n.id.clone()) {
            stored.forget(&id).map_err(disk)?;
            stored.networks.remove(&id);
        }
        let Some(settings) = bridge else { return Ok(stored) };
        let now = stored.default_network().cloned();
        let there = match &settings.existing {
            None => Vec::new(),
            Some(device) => {
                let host = kernel.observe(&Scope::host()).map_err(internal)?;
                host.link(&Ns::Host, device).map(|l| l.addrs.iter().copied().collect()).unwrap_or_default()
            }
        };
        let spec = settings.spec(names, now.as_ref().and_then(|n| n.allocation.as_ref()), &there)?;
        default_bridge::check(&spec, &stored.networks)?;
        let subnets: Vec<_> = spec.ipam.iter().filter_map(|config| config.subnet).collect();
        for router in settings.out_of_reach(&subnets) {
            tracing::warn!(
                "default-gateway {router} is in no subnet of the default bridge, so containers cannot reach \
                 it: they use this machine as gateway instead"
            );
        }
        if now.is_none() {
            let network = new(spec.clone());
            stored.save(&network).map_err(disk)?;
            stored.networks.insert(network.id.clone(), Arc::new(network));
        }
        stored.bridge = Some(spec);
        Ok(stored)
    }

    fn read(dir: &Path) -> io::Result<Networks> {
        use std::os::unix::fs::DirBuilderExt;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        durable::sweep(dir)?;
        let mut networks = Networks::new();
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            if path.extension().is_some() {
                continue;
            }
            let kept = durable::load_or_set_aside(&path, read).map_err(io::Error::other)?;
            let network = kept.or_tell(|aside| {
                tracing::error!(
                    "{aside}; a network of this machine is lost: create it again with rnctl network create"
                );
            });
            networks.extend(network.map(|n| (n.id.clone(), Arc::new(n))));
        }
        Ok(networks)
    }

    pub(super) fn default_network(&self) -> Option<&Arc<Network>> {
        self.networks.values().find(|n| n.spec.name == BRIDGE_NETWORK)
    }

    /// Path and content of a network's file.
    pub(super) fn record(&self, network: &Network) -> (PathBuf, Vec<u8>) {
        (self.dir.join(network.id.as_str()), pb::Network::from(network).encode_to_vec())
    }

    pub(super) fn save(&self, network: &Network) -> io::Result<()> {
        let (path, bytes) = self.record(network);
        blocking(|| durable::save(&path, &bytes, durable::PRIVATE))
    }

    /// Deletes a network's file.
    pub(super) fn forget(&self, id: &NetworkId) -> io::Result<()> {
        blocking(|| durable::remove(&self.dir.join(id.as_str())))
    }

    /// Networks whose names and subnets are not available to others.
    pub(super) fn taken(&self) -> Networks {
        let gateway = self.gateway.iter().map(|n| (&n.id, n));
        let all = self.networks.iter().chain(&self.coming).chain(gateway);
        all.map(|(id, n)| (id.clone(), Arc::clone(n))).collect()
    }

    /// Networks with subnets, which are those that the kernel needs.
    pub(crate) fn with_subnets(&self) -> Networks {
        with_subnets(&self.networks)
    }
}

fn read(bytes: &[u8]) -> Result<Network, ApiError> {
    let message = pb::Network::decode(bytes).map_err(internal)?;
    Ok(Network::try_from(message)?)
}
