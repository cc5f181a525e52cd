//! The replicated state: tables in memory. They are persistent maps, so a clone for readers or for a snapshot is cheap.

use std::{borrow::Borrow, net::IpAddr, sync::Arc};

use ipnet::IpNet;
use persistent::OrdMap;
use proto::model::{
    Cluster, Config, GenericResources, IdempotencyRecord, Network, NetworkId, Node, NodeId, PortConfig,
    Revision, Secret, Service, ServiceId, Task, VolumeMove,
};

use super::{
    change::{Change, Edit},
    index::{Index, Owner, holds_resources},
    kind::{KINDS, Kind, Rows},
    snapshot,
};

/// An object that equals only itself, so that a comparison of two tables never looks into one.
struct Version<K>(Arc<K>);

impl<K> Version<K> {
    fn shared(&self) -> Arc<K> {
        Arc::clone(&self.0)
    }
}

impl<K> Clone for Version<K> {
    fn clone(&self) -> Self {
        Self(self.shared())
    }
}

impl<K> PartialEq for Version<K> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// All objects of one kind, with an index of their unique names.
pub struct Table<K: Kind> {
    objects: OrdMap<K::Id, Version<K>>,
    /// Ids by lower-case name. There is only more than one if they were created when names were still case-sensitive.
    /// Shared, because a change copies a whole chunk of them.
    names: OrdMap<Arc<str>, Arc<[K::Id]>>,
}

impl<K: Kind> Clone for Table<K> {
    fn clone(&self) -> Self {
        Self { objects: self.objects.clone(), names: self.names.clone() }
    }
}

impl<K: Kind> Default for Table<K> {
    fn default() -> Self {
        Self { objects: OrdMap::new(), names: OrdMap::new() }
    }
}

impl<K: Kind> Table<K> {
    /// The object with this id.
    pub fn get<Q: Ord + ?Sized>(&self, id: &Q) -> Option<&Arc<K>>
    where
        K::Id: Borrow<Q>,
    {
        self.objects.get(id).map(|version| &version.0)
    }

    /// The object with exactly this name.
    pub fn named(&self, name: &str) -> Option<&Arc<K>> {
        self.named_in_any_case(name).find(|object| object.unique_name() == Some(name))
    }

    /// Objects with this name, whatever its case, in id order.
    pub fn named_in_any_case(&self, name: &str) -> impl Iterator<Item = &Arc<K>> {
        let ids = self.names.get(name.to_ascii_lowercase().as_str());
        ids.into_iter().flat_map(|ids| ids.iter()).filter_map(|id| self.get(id))
    }

    /// All objects in id order.
    pub fn iter(&self) -> impl Iterator<Item = (&K::Id, &Arc<K>)> {
        self.objects.iter().map(|(id, version)| (id, &version.0))
    }

    /// All objects in id order.
    pub fn values(&self) -> impl Iterator<Item = &Arc<K>> {
        self.objects.values().map(|version| &version.0)
    }

    /// Number of objects.
    pub fn len(&self) -> usize {
        self.objects.len()
    }

    /// Whether the table is empty.
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    /// What differs from an earlier version.
    pub fn edits_since(&self, before: &Self) -> Vec<Edit<K>> {
        let changes = persistent::changes(&before.objects, &self.objects);
        changes
            .map(|change| Edit { old: change.old.map(Version::shared), new: change.new.map(Version::shared) })
            .collect()
    }

    /// Only for [`State::set`].
    pub(super) fn set(&mut self, edit: &Edit<K>) {
        let Some(id) = edit.either().map(|object| object.id()) else { return };
        let name = |object: &Option<Arc<K>>| -> Option<Arc<str>> {
            Some(object.as_deref()?.unique_name()?.to_ascii_lowercase().into())
        };
        let (before, after) = (name(&edit.old), name(&edit.new));
        if before != after {
            if let Some(name) = before {
                let ids = self.names.get(&name).into_iter().flat_map(|ids| ids.iter());
                let left: Arc<[K::Id]> = ids.filter(|other| *other != id).cloned().collect();
                if left.is_empty() {
                    self.names.remove(&name);
                } else {
                    self.names.insert(name, left);
                }
            }
            if let Some(name) = after {
                let mut ids = self.names.get(&name).map_or_else(Vec::new, |ids| ids.to_vec());
                if let Err(place) = ids.binary_search(id) {
                    ids.insert(place, id.clone());
                    self.names.insert(name, ids.into());
                }
            }
        }
        match &edit.new {
            Some(new) => self.objects.insert(id.clone(), Version(new.clone())),
            None => self.objects.remove(id),
        };
    }
}

/// Everything that Raft replicates. Only [`super::apply`] changes it.
#[derive(Clone, Default)]
pub struct State {
    /// The last applied entry.
    pub revision: Revision,
    /// The cluster; `None` before `swarm init`.
    pub cluster: Option<Arc<Cluster>>,
    /// All nodes.
    pub nodes: Table<Node>,
    /// All networks.
    pub networks: Table<Network>,
    /// All services.
    pub services: Table<Service>,
    /// All secrets.
    pub secrets: Table<Secret>,
    /// All configs.
    pub configs: Table<Config>,
    /// All tasks.
    pub tasks: Table<Task>,
    /// Records of users' latest changes.
    pub idempotency_records: Table<IdempotencyRecord>,
    /// Moves of volumes that are under way, and the latest that are over.
    pub volume_moves: Table<VolumeMove>,
    /// Look-up tables derived from the above, so that nobody has to scan them.
    index: Index,
}

impl State {
    /// All tasks of a service, whatever their state, in id order.
    pub fn tasks_by_service<'a>(&'a self, id: &ServiceId) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        self.index.tasks_by_service(id).filter_map(|id| self.tasks.get(id))
    }

    /// All tasks on a node, whatever their state, in id order.
    pub fn tasks_by_node<'a>(&'a self, id: &NodeId) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        self.index.tasks_by_node(id).filter_map(|id| self.tasks.get(id))
    }

    /// The generic resources of a node that no task uses, other than the `ignored` ones.
    pub fn generic_resources_left(&self, node: &Node, ignored: impl Fn(&Task) -> bool) -> GenericResources {
        let mut left = node.description.as_ref().map(|d| d.generic_resources.clone()).unwrap_or_default();
        if !left.0.is_empty() {
            let holding = self.tasks_by_node(&node.id).filter(|task| holds_resources(task) && !ignored(task));
            holding.for_each(|task| left.take(&task.generic_resources));
        }
        left
    }

    /// The network of the routing mesh.
    pub fn ingress_network(&self) -> Option<&Arc<Network>> {
        self.networks.get(self.index.ingress()?)
    }

    /// The record of the oldest change that is still remembered.
    pub(super) fn oldest_idempotency_record(&self) -> Option<&Arc<IdempotencyRecord>> {
        self.idempotency_records.get(self.index.oldest_idempotency_key()?)
    }

    /// The owner of `addr` on `network`.
    pub fn address_owner(&self, network: &NetworkId, addr: IpAddr) -> Option<&Owner> {
        self.index.address_owner(network, addr)
    }

    /// The owner of each address in use in a subnet of a network.
    pub fn address_owners(&self, network: &NetworkId, subnet: IpNet) -> impl Iterator<Item = &Owner> {
        self.index.address_owners(network, subnet)
    }

    /// A service that publishes a port which rules out this one ([`PortConfig::excludes`]), and how it publishes it.
    /// `asking` itself is ignored.
    pub fn port_holder(
        &self,
        port: &PortConfig,
        asking: Option<&ServiceId>,
    ) -> Option<(&ServiceId, &PortConfig)> {
        self.index.port_holder(port, asking)
    }

    /// The encoded state. It is the same on all managers at the same revision.
    pub fn to_bytes(&self) -> Vec<u8> {
        snapshot::encode(self)
    }

    /// Applies a change to its table and to the index. Tables are changed in no other way.
    pub(crate) fn set(&mut self, change: &Change) {
        change.put_into(self);
    }

    /// [`Self::set`] for one kind.
    pub(super) fn set_edit<K: Kind>(&mut self, edit: &Edit<K>) {
        K::index(&mut self.index, edit);
        K::rows_mut(self).edit(edit);
    }

    /// Stores an object without any checks. For loading from disk, and for tests.
    pub(crate) fn put<K: Kind>(&mut self, object: K) {
        let old = K::rows(self).in_place_of(&object).cloned();
        self.set_edit(&Edit { old, new: Some(Arc::new(object)) });
    }

    /// The changes that lead from `self` to `to`.
    pub(crate) fn diff(&self, to: &Self) -> Vec<Change> {
        let mut changes = Vec::new();
        for kind in KINDS {
            (kind.diff)(self, to, &mut changes);
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::store::fixtures::{id, network};

    /// A prime number, so that the multiples of any step visit all numbers in a mixed order.
    const COUNT: usize = 3001;

    fn scattered(step: usize) -> impl Iterator<Item = usize> {
        (0..COUNT).map(move |n| n * step % COUNT)
    }

    #[track_caller]
    fn has(state: &State, expected: &BTreeSet<NetworkId>) {
        assert_eq!(state.networks.len(), expected.len());
        assert!(state.networks.iter().map(|(id, _)| id).eq(expected));
        for n in 0..COUNT {
            let (key, name): (NetworkId, _) = (id("network", n), format!("net{n}"));
            assert_eq!(state.networks.get(&key).map(|network| &network.id), expected.get(&key));
            assert_eq!(state.networks.named(&name).map(|network| &network.id), expected.get(&key));
        }
    }

    /// Thousands of objects need many chunks. In other tests, all objects fit into one.
    #[test]
    fn a_large_table_keeps_what_was_put_there_and_so_does_the_state_of_before() {
        let mut state = State::default();
        for n in scattered(1237) {
            state.put(network(n));
        }
        let all: BTreeSet<NetworkId> = (0..COUNT).map(|n| id("network", n)).collect();
        let before = state.clone();
        let mut left = all.clone();
        for n in scattered(577).filter(|n| n % 5 != 0) {
            let key: NetworkId = id("network", n);
            let old = state.networks.get(&key).cloned();
            state.set_edit(&Edit { old, new: None });
            left.remove(&key);
        }
        has(&state, &left);
        has(&before, &all);
    }
}
