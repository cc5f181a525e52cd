//! Data from which all nodes' assignments are derived; computed once per revision and shared.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use proto::model::{EndpointDigest, NetworkId, Service, TaskState};

use super::roster::Roster;
use crate::store::state::State;

/// The state, indexed for what each node would otherwise have to search.
#[derive(Default)]
pub struct View {
    /// The underlying state.
    pub state: Arc<State>,
    /// The services on each network.
    pub services: BTreeMap<NetworkId, Vec<Arc<Service>>>,
    /// The services with mesh ports, which every node needs.
    pub meshed: Vec<Arc<Service>>,
    /// Digests of the running endpoints on each network, including `ingress`, for nodes that know no rosters.
    pub digests: BTreeMap<NetworkId, EndpointDigest>,
    /// The roster of all networks.
    pub roster: Roster,
}

impl View {
    /// Indexes `state`.
    pub fn of(state: Arc<State>) -> Self {
        let mut view = Self::default();
        for service in state.services.values() {
            for config in &service.spec.task.networks {
                if let Some(network) = state.networks.get(config.target.as_str()) {
                    view.services.entry(network.id.clone()).or_default().push(service.clone());
                }
            }
            if service.spec.uses_ingress() {
                view.meshed.push(service.clone());
            }
        }
        let ingress = state.ingress_network().map(|n| n.id.clone());
        for task in state.tasks.values().filter(|t| t.status.state == TaskState::Running) {
            let Some(allocation) = &task.allocation else { continue };
            for attachment in &allocation.attachments {
                view.digests.entry(attachment.network.clone()).or_default().add(&task.id);
            }
            if let Some(ingress) = ingress.as_ref().filter(|_| !allocation.ingress_addrs.is_empty()) {
                view.digests.entry(ingress.clone()).or_default().add(&task.id);
            }
        }
        view.roster = Roster::of(&state);
        view.state = state;
        view
    }
}

/// The newest view. The first caller at a new revision computes it.
#[derive(Default)]
pub struct ViewCache(Mutex<Arc<View>>);

impl ViewCache {
    /// The view of `state`, or of a newer one that was already requested.
    pub fn get(&self, state: Arc<State>) -> Arc<View> {
        let mut newest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Any non-empty state has a higher revision than the default view.
        if newest.state.revision < state.revision {
            *newest = Arc::new(View::of(state));
        }
        newest.clone()
    }
}
