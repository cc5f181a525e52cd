//! Swarm-wide networks of third-party drivers: the leader asks the plugin once for the options that every node receives.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use proto::{
    error::{ApiError, Kind},
    model::{Network, NetworkAllocation, NetworkDriver, NetworkId},
};
use tokio::time::timeout;

use crate::store::{Store, command::Command};

/// How long to wait for a new network's subnets.
pub(crate) const ALLOCATION: Duration = Duration::from_secs(10);

/// The network plugins on the leader's machine.
#[async_trait]
pub trait NetworkPlugins: Send + Sync + 'static {
    /// Asks the plugin for a network's options on all nodes. The network has its subnets already.
    ///
    /// # Errors
    /// The plugin refuses the network.
    async fn allocate(&self, network: &Network) -> Result<BTreeMap<String, String>, ApiError>;

    /// Tells the plugin that the network was removed.
    async fn free(&self, network: &Network);
}

/// Asks the plugin about a new network, and removes the network if the plugin refuses it.
pub(crate) async fn allocate(
    plugins: Option<&Arc<dyn NetworkPlugins>>,
    store: &Store,
    id: &NetworkId,
) -> Result<(), ApiError> {
    let Some(plugins) = plugins else { return Ok(()) };
    // `Unavailable` would make the client try again, which cannot succeed: the network is removed below.
    let refused = |error: ApiError| match error.kind {
        Kind::Unavailable => ApiError { kind: Kind::Precondition, ..error },
        _ => error,
    };
    let done = async {
        let network = timeout(ALLOCATION, allocated(store, id)).await.map_err(|_| no_subnet(store, id))??;
        let driver_options = plugins.allocate(&network).await.map_err(refused)?;
        let Some(allocation) = network.allocation.as_ref().filter(|_| !driver_options.is_empty()) else {
            return Ok(());
        };
        let allocation = NetworkAllocation { driver_options, ..allocation.clone() };
        Ok(store.propose_one(Command::AllocateNetwork { id: id.clone(), allocation }).await?)
    };
    let done: Result<(), ApiError> = done.await;
    if done.is_err()
        && let Err(error) = store.propose_one(Command::RemoveNetwork(id.clone())).await
    {
        tracing::warn!(network = %id, %error, "cannot remove a network that its driver refused");
    }
    done
}

/// Why a network has no subnets yet, from its condition.
fn no_subnet(store: &Store, id: &NetworkId) -> ApiError {
    let state = store.read();
    let network = state.networks.get(id);
    let name = network.map_or(id.as_str(), |network| network.spec.name.as_str());
    let why = network.and_then(|network| network.conditions.first());
    let why = why.map(|condition| format!(": {}", condition.message)).unwrap_or_default();
    ApiError::timeout(format!("network {name} did not get a subnet within {} s{why}", ALLOCATION.as_secs()))
        .help("it has been removed; create it again with a free --subnet")
}

async fn allocated(store: &Store, id: &NetworkId) -> Result<Network, ApiError> {
    let mut changed = store.watch();
    loop {
        changed.mark_unchanged();
        let network = store.read().find_network(id.as_str())?;
        if network.allocation.is_some() {
            return Ok((*network).clone());
        }
        changed.changed().await.map_err(|_| ApiError::unavailable("the manager is stopping"))?;
    }
}

/// Tells the plugin that a network was removed.
pub(crate) async fn free(plugins: Option<&Arc<dyn NetworkPlugins>>, network: &Network) {
    if let (Some(plugins), NetworkDriver::Plugin(_)) = (plugins, &network.spec.driver) {
        plugins.free(network).await;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;
    use crate::store::fixtures::{cluster, network, subnets};

    struct Down;

    #[async_trait]
    impl NetworkPlugins for Down {
        async fn allocate(&self, _: &Network) -> Result<BTreeMap<String, String>, ApiError> {
            Err(ApiError::unavailable("plugin third does not answer"))
        }

        async fn free(&self, _: &Network) {}
    }

    #[tokio::test]
    async fn a_driver_that_does_not_answer_is_the_last_word() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::for_tests(dir.path()).await.unwrap();
        let id = network(1).id;
        for command in [
            Command::InitCluster(Box::new(cluster())),
            Command::CreateNetwork(Box::new(network(1))),
            Command::AllocateNetwork { id: id.clone(), allocation: subnets(1) },
        ] {
            store.propose_one(command).await.unwrap();
        }
        let down: Arc<dyn NetworkPlugins> = Arc::new(Down);
        let error = allocate(Some(&down), &store, &id).await.unwrap_err();
        assert_eq!(error.kind, Kind::Precondition, "{error:?}");
        assert!(store.read().networks.is_empty());
        store.shutdown().await;
    }
}
