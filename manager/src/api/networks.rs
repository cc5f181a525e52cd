//! RPCs for networks.

use std::time::Duration;

use proto::{
    error::{ApiError, Reason},
    model::{IpamConfig, Meta, Network, NetworkDriver, NetworkId, NetworkSpec, TaskState},
    pb,
};
use tokio::time::{Instant, timeout, timeout_at};

use super::{Api, Validated, idempotency::Attempt, validate};
use crate::{
    allocator::further_subnets,
    plugins,
    store::{command::Command, state::State},
};

/// How long `network rm` waits for tasks that are already stopping, so that it works right after `service rm`. Their
/// default grace period is 10 s.
const STOPPING: Duration = Duration::from_secs(15);

impl Api {
    /// Creates a network, and waits until it has its subnets or a condition that says why not.
    pub(super) async fn new_network(
        &self,
        attempt: &Attempt,
        spec: NetworkSpec,
    ) -> Result<Network, ApiError> {
        let is_plugins = matches!(spec.driver, NetworkDriver::Plugin(_));
        let id = self.once(attempt, self.judged(|state| creation(state, spec.clone()))).await?;
        if is_plugins {
            let network = self.store.read().find_network(&id)?;
            plugins::allocate(self.plugins.as_ref(), &self.store, &network.id).await?;
        } else {
            let is_open = |network: &Network| network.lacks_subnets() && network.conditions.is_empty();
            let mut changed = self.store.watch();
            let decided =
                changed.wait_for(|_| !self.store.read().find_network(&id).is_ok_and(|n| is_open(&n)));
            // The network exists in any case, and the next leader gives it its subnets.
            let _ = timeout(plugins::ALLOCATION, decided).await;
        }
        Ok((*self.store.read().find_network(&id)?).clone())
    }

    /// Adds subnets to an overlay. Its tasks are not affected.
    pub(super) async fn extend_network(
        &self,
        attempt: &Attempt,
        key: &str,
        ipam: Vec<IpamConfig>,
    ) -> Result<Network, ApiError> {
        let extended = self.once(attempt, async {
            let state = self.fresh().await?;
            let network = state.find_network(key)?;
            validate::network::extend(&state, &network, &ipam)?;
            let subnets = further_subnets(&network, &ipam, &state).map_err(|error| {
                ApiError::precondition(format!("network {}: {error}", network.spec.name)).help(
                    "use another subnet, or a smaller one: --subnet-add 0.0.0.0/28 adds any free one of that \
                     size",
                )
            })?;
            Ok((network.id.to_string(), Command::AddSubnets { id: network.id.clone(), ipam, subnets }))
        });
        let id = extended.await?;
        Ok((*self.store.read().find_network(&id)?).clone())
    }

    /// Removes a network that nothing uses.
    pub(super) async fn drop_network(
        &self,
        attempt: &Attempt,
        key: &str,
    ) -> Result<pb::RemoveReply, ApiError> {
        let mut found = None;
        let removed = self.once(attempt, async {
            let network = found.insert(self.fresh().await?.find_network(key)?);
            let deadline = Instant::now() + STOPPING;
            let mut changed = self.store.watch();
            loop {
                changed.mark_unchanged();
                match in_use(&self.store.read(), network) {
                    Use::Free => break,
                    Use::Permanent(error) => return Err(error),
                    Use::Stopping(error) => {
                        if timeout_at(deadline, changed.changed()).await.is_err() {
                            return Err(error);
                        }
                    }
                }
            }
            Ok((network.id.to_string(), Command::RemoveNetwork(network.id.clone())))
        });
        let id = removed.await?;
        if let Some(network) = found.filter(|network| network.id.as_str() == id) {
            plugins::free(self.plugins.as_ref(), &network).await;
        }
        Ok(pb::RemoveReply { id })
    }
}

pub(super) fn creation(state: &State, spec: NetworkSpec) -> Validated {
    validate::network::create(state, &spec)?;
    let network = Network {
        id: NetworkId::random(),
        meta: Meta::default(),
        spec,
        allocation: None,
        conditions: Vec::new(),
    };
    Ok((network.id.to_string(), Command::CreateNetwork(Box::new(network))))
}

enum Use {
    Free,
    /// In use by something that does not go away.
    Permanent(ApiError),
    /// Only in use by tasks that are stopping.
    Stopping(ApiError),
}

fn in_use(state: &State, network: &Network) -> Use {
    let refusal = |message: String| ApiError::precondition(message).because(Reason::InUse);
    let name = &network.spec.name;
    let id = network.id.as_str();
    for service in state.services.values() {
        if network.spec.ingress && service.spec.uses_ingress() {
            return Use::Permanent(
                ApiError::precondition(format!(
                    "ingress network cannot be removed because service {} depends on it",
                    service.spec.name
                ))
                .help("remove the services that publish ports in ingress mode first"),
            );
        }
        if service.spec.task.networks.iter().any(|n| n.target == id) {
            return Use::Permanent(
                refusal(format!("network {name} is in use by service {}", service.spec.name)).help(format!(
                    "remove the service: rnctl service rm {0}; or disconnect it: rnctl service update \
                     --network-rm {name} {0}",
                    service.spec.name
                )),
            );
        }
    }
    let mut stopping = None;
    for task in state.tasks.values().filter(|t| !t.status.state.is_terminal()) {
        let by_spec = task.spec.networks.iter().any(|n| n.target == id);
        let meshed = task.allocation.as_ref().is_some_and(|a| !a.ingress_addrs.is_empty());
        if !(by_spec || network.spec.ingress && meshed) {
            continue;
        }
        let node = task.node_id.as_ref().map(|n| format!(" on node {}", label(state, n))).unwrap_or_default();
        let what = format!("network {name} is in use by {}{node}", task.described());
        if task.attached_container.is_some() {
            return Use::Permanent(refusal(what).help(format!(
                "remove it there: rnctl rm -f {}; if the node is lost, remove the node: rnctl node rm",
                task.name()
            )));
        }
        if task.desired < TaskState::Shutdown {
            return Use::Permanent(refusal(what));
        }
        stopping.get_or_insert_with(|| {
            refusal(format!("{what}, which is shutting down")).help(
                "try again when it has stopped, at the latest after its service's --stop-grace-period; if \
                 its node is lost, remove the node: rnctl node rm",
            )
        });
    }
    stopping.map_or(Use::Free, Use::Stopping)
}

fn label<'a>(state: &'a State, node: &'a proto::model::NodeId) -> &'a str {
    state.nodes.get(node).map_or(node.as_str(), |n| validate::node::label(n))
}
