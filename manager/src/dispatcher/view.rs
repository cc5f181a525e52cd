//! Data from which all nodes' assignments are derived. It is computed once per revision, from the one before, and shares with that
//! what has not changed. On the way it finds out whom the changes concern. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use proto::model::{NetworkId, Node, NodeId, Service, ServiceOutline};

use super::{roster::Roster, session::Directory};
use crate::{
    host_ports::{self, HostPorts},
    store::{change::Edit, state::State},
};

/// The state, indexed for what each node would otherwise have to search.
#[derive(Default)]
pub struct View {
    /// The underlying state.
    pub state: Arc<State>,
    /// Which services nodes need.
    pub services: Arc<ServiceIndex>,
    /// The roster of all networks.
    pub roster: Roster,
    /// The ways into the cluster.
    pub directory: Arc<Directory>,
    pub host_ports: Arc<HostPorts>,
}

/// The services that a node needs beside those of its own tasks.
#[derive(Default)]
pub struct ServiceIndex {
    /// Those on each network.
    pub on: BTreeMap<NetworkId, Vec<Arc<Service>>>,
    /// Those with mesh ports, which every node needs.
    pub meshed: Vec<Arc<Service>>,
}

impl ServiceIndex {
    fn of(state: &State) -> Self {
        let mut index = Self::default();
        for service in state.services.values() {
            for network in networks(service, state) {
                index.on.entry(network).or_default().push(service.clone());
            }
            if service.spec.uses_ingress() {
                index.meshed.push(service.clone());
            }
        }
        index
    }
}

fn networks(service: &Service, state: &State) -> Vec<NetworkId> {
    let configs = service.spec.task.networks.iter();
    configs.filter_map(|config| Some(state.networks.get(config.target.as_str())?.id.clone())).collect()
}

/// A set of nodes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Audience {
    /// It has all of them.
    pub is_everybody: bool,
    /// It has those with tasks on these networks,
    pub networks: BTreeSet<NetworkId>,
    /// and these.
    pub nodes: BTreeSet<NodeId>,
}

impl Audience {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Its nodes; none for all.
    pub fn resolve(self, view: &View) -> Option<BTreeSet<NodeId>> {
        let has_ingress =
            view.state.ingress_network().is_some_and(|ingress| self.networks.contains(&ingress.id));
        if self.is_everybody || has_ingress {
            return None;
        }
        let on_networks = self.networks.iter().flat_map(|network| view.roster.nodes(network));
        Some(on_networks.cloned().chain(self.nodes).collect())
    }
}

/// Whom changes concern.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Concerned {
    /// Nodes that have to act.
    pub urgently: Audience,
    /// Nodes that only have to know.
    pub soon: Audience,
    /// Nodes whose roster has other tasks. Gossip has told them, and the roster only confirms or revokes that.
    pub eventually: Audience,
}

impl View {
    /// Indexes `state`.
    #[cfg(test)]
    pub fn of(state: Arc<State>) -> Self {
        Self::default().following(state, &mut Concerned::default())
    }

    /// The view of a later state. Adds whom the differences concern.
    pub fn following(&self, state: Arc<State>, concerned: &mut Concerned) -> Self {
        let before = &self.state;
        let nodes = state.nodes.edits_since(&before.nodes);
        let tasks = state.tasks.edits_since(&before.tasks);
        let roster = self.roster.following([before, &state], &tasks, !nodes.is_empty(), concerned);
        let Concerned { urgently, soon, .. } = concerned;
        urgently.nodes.extend(nodes.iter().filter_map(Edit::either).map(|node| node.id.clone()));
        let moved = tasks.iter().flat_map(|edit| edit.old.iter().chain(&edit.new));
        urgently.nodes.extend(moved.filter_map(|task| task.node_id.clone()));
        for moving in state.volume_moves.edits_since(&before.volume_moves).iter().filter_map(Edit::either) {
            urgently.nodes.extend([moving.from.clone(), moving.to.clone()]);
        }
        // A task may start in a new subnet at once, and its callers need the route.
        let networks = state.networks.edits_since(&before.networks);
        urgently.networks.extend(networks.iter().filter_map(Edit::either).map(|network| network.id.clone()));

        let mut services = state.services.edits_since(&before.services);
        let outline =
            |service: &Arc<Service>| (ServiceOutline::from(&**service), service.spec.uses_ingress());
        services.retain(|edit| edit.old.as_ref().map(outline) != edit.new.as_ref().map(outline));
        for service in services.iter().flat_map(|edit| edit.old.iter().chain(&edit.new)) {
            soon.is_everybody |= service.spec.uses_ingress();
            soon.networks.extend(self::networks(service, &state));
            soon.nodes.extend(state.tasks_by_service(&service.id).filter_map(|task| task.node_id.clone()));
        }
        let is_indexed = services.is_empty() && networks.is_empty();
        let services = if is_indexed { self.services.clone() } else { Arc::new(ServiceIndex::of(&state)) };

        let directory =
            (!nodes.is_empty()).then(|| Directory::of(&state)).filter(|new| *new != *self.directory);
        let outer = |node: &Option<Arc<Node>>| Some(node.as_ref()?.vpn_report()?.outer.clone());
        soon.is_everybody |= directory.is_some()
            || nodes.iter().any(|edit| outer(&edit.old) != outer(&edit.new))
            || before.cluster != state.cluster
            || before.ingress_network().map(|n| &n.id) != state.ingress_network().map(|n| &n.id)
            || state.secrets.edits_since(&before.secrets).iter().any(|edit| edit.new.is_none())
            || state.configs.edits_since(&before.configs).iter().any(|edit| edit.new.is_none());
        let directory = directory.map_or_else(|| self.directory.clone(), Arc::new);

        let mut edited = tasks.iter().flat_map(|edit| edit.old.iter().chain(&edit.new));
        let is_outdated =
            before.cluster != state.cluster || edited.any(|task| host_ports::of_task(task).next().is_some());
        let host_ports = if is_outdated { Arc::new(HostPorts::of(&state)) } else { self.host_ports.clone() };
        soon.is_everybody |= is_outdated && host_ports != self.host_ports;
        Self { state, services, roster, directory, host_ports }
    }
}
