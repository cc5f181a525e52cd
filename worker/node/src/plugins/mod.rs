//! Networks and addresses that are managed by plugins.
//!
//! * `networks`: subnets, addresses, and networks as a whole. `endpoints`: interfaces of containers. `discovery`: tells
//!   plugins the machines of the swarm.
//! * `record`: what plugins have created, stored on disk so that it can be returned to them even after a reboot.
//! * `releases`: what is being returned to them in the background.
//! * During a call to a plugin, only the network or container concerned is locked.

mod discovery;
mod endpoints;
mod networks;
mod record;
mod releases;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    io,
    path::PathBuf,
    sync::Arc,
};

use concurrency::KeyedLocks;
use kernel::Kernel;
use network::reconciler::SandboxRequest;
use parking_lot::{Mutex, MutexGuard};
use plugin::Plugins;
use proto::model::{Network, NetworkDriver, NetworkId, WorkloadId};

pub use record::endpoint_id;
use record::{EndpointRecord, NetworkRecord, Records};
use releases::Releases;

/// What plugins have created.
#[derive(Default)]
struct Created {
    networks: BTreeMap<NetworkId, NetworkRecord>,
    /// True if the endpoint is from before this start of the daemon and no workload has claimed it yet.
    endpoints: BTreeMap<(WorkloadId, NetworkId), (EndpointRecord, bool)>,
    /// Sandbox requests of workloads with plugin interfaces, as last applied to the kernel.
    wired: HashMap<WorkloadId, SandboxRequest>,
    /// IPAM plugins that know what was held before this start of the daemon.
    informed: BTreeSet<String>,
}

struct Shared {
    plugins: Plugins,
    kernel: Arc<dyn Kernel>,
    records: Records,
    created: Mutex<Created>,
    /// Serialises creation and removal of a swarm's network on this machine.
    locks: KeyedLocks<NetworkId>,
    /// Holds up requests to an IPAM plugin while it is being informed.
    informing: KeyedLocks<String>,
    releases: Releases,
}

/// Networks and addresses that are managed by plugins. Cheap to clone.
#[derive(Clone)]
pub struct PluginNetworks(Arc<Shared>);

/// The plugin that is the network's driver, if any.
fn driver_of(network: &Network) -> Option<&str> {
    match &network.spec.driver {
        NetworkDriver::Plugin(plugin) => Some(&plugin.name),
        _ => None,
    }
}

impl PluginNetworks {
    /// Loads the records of what plugins have created.
    ///
    /// # Errors
    /// The directory cannot be created or read.
    pub fn open(dir: PathBuf, plugins: Plugins, kernel: Arc<dyn Kernel>) -> io::Result<Self> {
        let (records, networks, endpoints) = Records::open(dir)?;
        let created = Created {
            networks: networks.into_iter().map(|n| (n.network.clone(), n)).collect(),
            endpoints: endpoints
                .into_iter()
                .map(|e| ((e.workload.clone(), e.network.clone()), (e, true)))
                .collect(),
            ..Created::default()
        };
        Ok(Self(Arc::new(Shared {
            plugins,
            kernel,
            records,
            created: Mutex::new(created),
            locks: KeyedLocks::default(),
            informing: KeyedLocks::default(),
            releases: Releases::default(),
        })))
    }

    /// The plugins.
    pub fn plugins(&self) -> &Plugins {
        &self.0.plugins
    }

    pub(crate) fn releases(&self) -> &Releases {
        &self.0.releases
    }

    fn created(&self) -> MutexGuard<'_, Created> {
        self.0.created.lock()
    }
}
