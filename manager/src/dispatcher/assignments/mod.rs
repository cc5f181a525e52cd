//! The assignments of one node: a pure function of the state, and the difference between two of them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use proto::{
    model::{
        Config, ConfigId, EndpointDigest, Network, NetworkId, Node, NodeId, Revision, Secret, SecretId,
        Service, ServiceId, ServiceOutline, Task, TaskId, TaskState, UNCONFINED, policy::SwarmPolicy,
    },
    pb,
};

use super::{
    roster::Roster,
    view::{ServiceIndex, View},
};
use crate::store::{apply::file::FileKind, state::State};

/// Everything that a node needs to know.
#[derive(Clone)]
pub struct AssignmentSet {
    /// The cluster's epoch, to which `generation` belongs.
    pub epoch: u64,
    /// The log entry up to which this is complete.
    pub generation: Revision,
    /// The node itself.
    pub node: Arc<Node>,
    /// The node's tasks. Ended ones are included until they are deleted, since their logs can still be read.
    pub tasks: BTreeMap<TaskId, Arc<Task>>,
    /// The networks of tasks that have not ended, and the ingress network.
    pub networks: BTreeMap<NetworkId, Arc<Network>>,
    /// Services on those networks, all services with mesh ports, and those of the node's own tasks, whose templates may use
    /// the services' labels.
    pub services: Arc<BTreeMap<ServiceId, Arc<Service>>>,
    /// What they were chosen from, beside the networks.
    sources: (Arc<ServiceIndex>, BTreeSet<ServiceId>),
    /// Secrets of tasks that have not ended.
    pub secrets: BTreeMap<SecretId, Arc<Secret>>,
    /// Configs of tasks that have not ended.
    pub configs: BTreeMap<ConfigId, Arc<Config>>,
    /// Digests of the running endpoints on those networks.
    pub digests: BTreeMap<NetworkId, EndpointDigest>,
    /// The roster of those networks.
    pub roster: Option<Roster>,
    pub policy: SwarmPolicy,
}

impl AssignmentSet {
    /// The assignments of `node`; none if it is no longer in the cluster. They share the services of `before` if those are the
    /// same.
    pub fn of(view: &View, node: &NodeId, before: Option<&Self>) -> Option<Self> {
        let state = &view.state;
        let node = state.nodes.get(node)?.clone();
        // A global service's task has its node from the start, but may lack addresses until the scheduler has placed it.
        let placed = state.tasks_by_node(&node.id).filter(|t| t.status.state >= TaskState::Assigned);
        let tasks: BTreeMap<_, _> = placed.map(|t| (t.id.clone(), with_apparmor(t, state))).collect();
        let attached =
            tasks.values().filter(|t| !t.status.state.is_terminal()).filter_map(|t| t.allocation.as_ref());
        let attached = attached.flat_map(|a| &a.attachments).filter_map(|a| state.networks.get(&a.network));
        let networks: BTreeMap<_, _> =
            attached.chain(state.ingress_network()).map(|n| (n.id.clone(), n.clone())).collect();
        let own = tasks.values().filter(|t| !t.status.state.is_terminal());
        let own: BTreeSet<ServiceId> = own.map(|t| t.service_id.clone()).collect();
        let index = &view.services;
        let same = before.filter(|before| {
            Arc::ptr_eq(&before.sources.0, index)
                && before.sources.1 == own
                && before.networks.keys().eq(networks.keys())
        });
        let services = same.map(|before| before.services.clone()).unwrap_or_else(|| {
            let seen = networks.keys().filter_map(|id| index.on.get(id)).flatten();
            let all = seen.chain(&index.meshed).chain(own.iter().filter_map(|id| state.services.get(id)));
            Arc::new(all.map(|s| (s.id.clone(), s.clone())).collect())
        });
        let (secrets, configs) = (used::<Secret>(state, &tasks), used::<Config>(state, &tasks));
        let epoch = state.cluster.as_ref().map_or(0, |c| c.epoch);
        let generation = state.revision;
        Some(Self {
            epoch,
            generation,
            node,
            tasks,
            networks,
            services,
            secrets,
            configs,
            sources: (index.clone(), own),
            digests: BTreeMap::new(),
            roster: None,
            policy: state.cluster.as_deref().map(SwarmPolicy::of).unwrap_or_default(),
        })
    }

    /// With the roster.
    pub fn with_roster(self, view: &View) -> Self {
        Self { roster: Some(view.roster.on(self.networks.keys())), ..self }
    }

    /// With digests, for a node that knows no rosters.
    pub fn with_digests(self, view: &View) -> Self {
        Self {
            digests: self.networks.keys().map(|id| (id.clone(), view.roster.digest_of(id))).collect(),
            ..self
        }
    }

    /// The node knows its volumes itself.
    fn node(&self) -> pb::Node {
        Node { volumes: None, claims: Vec::new(), ..Node::clone(&self.node) }.into()
    }

    /// The complete set, as the first message of a stream. `members_digest`: of those that the node knows.
    pub fn complete(&self, members_digest: Option<u64>) -> pb::AssignmentsMessage {
        pb::AssignmentsMessage {
            kind: pb::assignments_message::Kind::Complete.into(),
            epoch: self.epoch,
            generation: self.generation.0,
            tasks: self.tasks.values().map(|t| pb::Task::from(&**t)).collect(),
            networks: self.networks.values().map(|n| pb::Network::from(&**n)).collect(),
            services: self.services.values().map(|s| service(s)).collect(),
            secrets: self.secrets.values().map(|s| (**s).clone().into()).collect(),
            configs: self.configs.values().map(|c| (**c).clone().into()).collect(),
            node: Some(self.node()),
            digests: digests(self.digests.iter()),
            roster: self.roster.as_ref().map(|roster| roster.complete(members_digest)),
            policy: (self.policy != SwarmPolicy::default()).then(|| self.policy.clone().into()),
            ..pb::AssignmentsMessage::default()
        }
    }

    /// The changes since `before`; none if nothing changed that matters to the worker.
    pub fn since(&self, before: &Self) -> Option<pb::AssignmentsMessage> {
        let (tasks, removed_tasks) = diff(&before.tasks, &self.tasks, same_task);
        let (networks, removed_networks) = diff(&before.networks, &self.networks, same_network);
        let none = BTreeMap::new();
        let is_shared = Arc::ptr_eq(&before.services, &self.services);
        let [old, new] = if is_shared { [&none; 2] } else { [&*before.services, &*self.services] };
        let (services, removed_services) = diff(old, new, same_service);
        let (secrets, removed_secrets) = diff(&before.secrets, &self.secrets, same_file);
        let (configs, removed_configs) = diff(&before.configs, &self.configs, same_file);
        let rosters = self.roster.as_ref().zip(before.roster.as_ref());
        let message = pb::AssignmentsMessage {
            kind: pb::assignments_message::Kind::Incremental.into(),
            epoch: self.epoch,
            generation: self.generation.0,
            tasks: tasks.map(|t| pb::Task::from(&**t)).collect(),
            removed_tasks,
            networks: networks.map(|n| pb::Network::from(&**n)).collect(),
            removed_networks,
            services: services.map(|s| service(s)).collect(),
            removed_services,
            secrets: secrets.map(|s| (**s).clone().into()).collect(),
            removed_secrets,
            configs: configs.map(|c| (**c).clone().into()).collect(),
            removed_configs,
            node: (!same_node(&before.node, &self.node)).then(|| self.node()),
            digests: digests(
                self.digests.iter().filter(|(id, digest)| before.digests.get(*id) != Some(*digest)),
            ),
            roster: rosters.and_then(|(roster, before)| roster.since(before, self.networks.keys())),
            policy: (self.policy != before.policy).then(|| self.policy.clone().into()),
            ..pb::AssignmentsMessage::default()
        };
        let empty = message.tasks.is_empty()
            && message.removed_tasks.is_empty()
            && message.networks.is_empty()
            && message.removed_networks.is_empty()
            && message.services.is_empty()
            && message.removed_services.is_empty()
            && message.secrets.is_empty()
            && message.removed_secrets.is_empty()
            && message.configs.is_empty()
            && message.removed_configs.is_empty()
            && message.node.is_none()
            && message.digests.is_empty()
            && message.roster.is_none()
            && message.policy.is_none();
        (!empty).then_some(message)
    }
}

/// The task without AppArmor, if its service was stored so at a level whose specs have no word for that.
fn with_apparmor(task: &Arc<Task>, state: &State) -> Arc<Task> {
    let mut task = task.clone();
    let is_off = state.services.get(&task.service_id).is_some_and(|s| s.spec.is_written_without_apparmor());
    if is_off && task.spec.container.machine.confinement.apparmor.is_none() {
        Arc::make_mut(&mut task).spec.container.machine.confinement.apparmor = Some(UNCONFINED.to_owned());
    }
    task
}

fn service(service: &Service) -> pb::Service {
    ServiceOutline::from(service).into()
}

/// The secrets or configs of tasks that have not ended.
fn used<K: FileKind>(state: &State, tasks: &BTreeMap<TaskId, Arc<Task>>) -> BTreeMap<K::Id, Arc<K>> {
    let live = tasks.values().filter(|t| !t.status.state.is_terminal());
    let references = live.flat_map(|t| K::references(&t.spec.container)).filter_map(|r| r.id.as_ref());
    references.filter_map(|id| Some((id.clone(), K::rows(state).get(id)?.clone()))).collect()
}

/// New and changed objects, and the ids of removed ones.
fn diff<'a, K: Ord + ToString, V>(
    before: &'a BTreeMap<K, Arc<V>>,
    after: &'a BTreeMap<K, Arc<V>>,
    same: fn(&V, &V) -> bool,
) -> (impl Iterator<Item = &'a Arc<V>>, Vec<String>) {
    let changed = after.iter().filter_map(move |(id, new)| match before.get(id) {
        Some(old) if Arc::ptr_eq(old, new) || same(old, new) => None,
        _ => Some(new),
    });
    let removed = before.keys().filter(|id| !after.contains_key(*id)).map(ToString::to_string).collect();
    (changed, removed)
}

// A worker's own reports must not come back as changes, so only what the worker acts on is compared. The rest is either
// immutable (a task's spec) or only of interest to users (conditions, times).

fn same_task(a: &Task, b: &Task) -> bool {
    a.desired == b.desired
        && a.start_after == b.start_after
        && a.allocation == b.allocation
        && a.node_id == b.node_id
}

fn same_network(a: &Network, b: &Network) -> bool {
    a.allocation == b.allocation
}

fn same_service(a: &Service, b: &Service) -> bool {
    ServiceOutline::from(a) == ServiceOutline::from(b)
}

/// Content is immutable, and labels do not matter to workers.
fn same_file<K>(_: &K, _: &K) -> bool {
    true
}

fn same_node(a: &Node, b: &Node) -> bool {
    a.spec == b.spec
        && a.role == b.role
        && a.ingress_addrs == b.ingress_addrs
        && a.description == b.description
}

fn digests<'a>(
    digests: impl Iterator<Item = (&'a NetworkId, &'a EndpointDigest)>,
) -> Vec<pb::EndpointDigest> {
    digests
        .map(|(id, d)| pb::EndpointDigest { network_id: id.to_string(), count: d.count, hash: d.hash })
        .collect()
}

#[cfg(test)]
mod tests;
