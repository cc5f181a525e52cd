//! All facts and records, in one chitchat instance for each scope.
//!
//! chitchat's exchange always covers a whole instance, and adds the peer's members to it. So each runs on a copy of one shard.

use std::collections::{BTreeMap, BTreeSet, btree_map};

use chitchat::{Chitchat, ChitchatMessage, DeletionStatus, NodeState, VersionedValue};
use proto::model::{NodeId, TaskId};

use super::{
    instance::{Depth, Instance, adopt, member, owner_of, values},
    message::{Base, Delta, Entry, Stamp},
    shard::{Scope, Shard, cell_of},
};
use crate::{
    record::{Seq, task_of_key},
    wire::Serialiser,
};

/// This key on a network says that its owner has published all its records there since its start.
pub(super) const SETTLED_KEY: &str = "settled";

/// A state has reached a new version.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Update {
    pub(super) to: Stamp,
    /// What has changed since its last update.
    pub(super) entries: Vec<Entry>,
    /// All tasks that it has an entry for, if its owner has settled.
    pub(super) tasks: Option<BTreeSet<TaskId>>,
}

pub(super) struct Store {
    instances: BTreeMap<Scope, Instance>,
    /// The version of each state's last [`Update`]; zero for one that has only arrived in part.
    versions: BTreeMap<Shard, BTreeMap<NodeId, Seq>>,
    serialiser: Box<dyn Serialiser>,
}

impl Store {
    pub(super) fn new(serialiser: Box<dyn Serialiser>) -> Self {
        Self { instances: BTreeMap::new(), versions: BTreeMap::new(), serialiser }
    }

    /// Zero if there is no such state.
    pub(super) fn version(&self, scope: &Scope, owner: &NodeId) -> Seq {
        let owners = self.versions.get(&Shard::of(scope, owner));
        owners.and_then(|owners| owners.get(owner)).copied().unwrap_or_default()
    }

    pub(super) fn stamp(&self, scope: &Scope, owner: &NodeId) -> Stamp {
        Stamp { scope: scope.clone(), owner: owner.clone(), version: self.version(scope, owner) }
    }

    pub(super) fn has(&self, stamp: &Stamp) -> bool {
        self.version(&stamp.scope, &stamp.owner) >= stamp.version
    }

    pub(super) fn owners(&self, scope: &Scope) -> impl Iterator<Item = &NodeId> + use<'_> {
        self.versions.range(Shard::all_of(scope)).flat_map(|(_, owners)| owners.keys())
    }

    /// FNV-1a of a shard's owners and their versions.
    pub(super) fn checksum(&self, shard: &Shard) -> u64 {
        let versions = self.versions.get(shard).into_iter().flatten();
        let bytes = versions.flat_map(|(owner, version)| owner.as_str().bytes().chain(version.to_le_bytes()));
        bytes
            .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
    }

    /// Changes an owner's state.
    async fn change(
        &mut self,
        scope: &Scope,
        owner: &NodeId,
        change: impl FnOnce(&mut Chitchat),
    ) -> Option<Update> {
        let known =
            self.versions.entry(Shard::of(scope, owner)).or_default().entry(owner.clone()).or_default();
        let instance = match self.instances.entry(scope.clone()) {
            btree_map::Entry::Occupied(open) => open.into_mut(),
            btree_map::Entry::Vacant(place) => place.insert(Instance::open().await?),
        };
        let changed = |chitchat: &mut Chitchat| {
            change(chitchat);
            update(scope, owner, chitchat.node_state(&member(owner))?, *known)
        };
        let update = instance.with(changed).await?;
        *known = update.to.version;
        Some(update)
    }

    /// None if the delta is old, or begins behind what is here.
    pub(super) async fn import(&mut self, delta: &Delta) -> Option<Update> {
        let Stamp { scope, owner, version } = &delta.to;
        let known = self.version(scope, owner);
        let has_gap = matches!(delta.base, Base::Version(from) if from > known);
        if known >= *version || has_gap || delta.entries.iter().any(|entry| entry.version > *version) {
            return None;
        }
        let import = |chitchat: &mut Chitchat| {
            let id = member(owner);
            let state = chitchat.node_state(&id);
            let (collected, held) = state.map(NodeState::monotonic_property).unwrap_or_default();
            let (kept, collected) = match delta.base {
                Base::Version(from) if from <= held => {
                    (state.into_iter().flat_map(values).collect(), collected)
                }
                // A pull has begun to replace the state.
                Base::Version(_) => return,
                Base::Reset(reset) => (Vec::new(), collected.max(reset)),
            };
            let values = kept.into_iter().chain(delta.entries.iter().map(value));
            chitchat.reset_node_state_if_update(&id, values, *version, collected);
        };
        self.change(scope, owner, import).await
    }

    /// What a node needs that has version `from` of a state.
    pub(super) async fn delta(&self, scope: &Scope, owner: &NodeId, from: Seq) -> Option<Delta> {
        let read = |chitchat: &mut Chitchat| {
            let state = chitchat.node_state(&member(owner))?;
            let (collected, version) = state.monotonic_property();
            // A fact is one key, so each of its deltas is whole, and leaves no gap.
            let (base, from) = if from < collected || *scope == Scope::Cluster {
                (Base::Reset(collected), 0)
            } else {
                (Base::Version(from), from)
            };
            let to = Stamp { scope: scope.clone(), owner: owner.clone(), version };
            Some(Delta { to, base, entries: entries_after(state, from) }.fitted())
        };
        self.instances.get(scope)?.with(read).await
    }

    async fn copy(&self, shard: &Shard, depth: Depth) -> Option<Instance> {
        let Some(instance) = self.instances.get(&shard.scope) else { return Instance::open().await };
        instance.copy(self.versions.get(shard).into_iter().flat_map(BTreeMap::keys), depth).await
    }

    /// The first half of chitchat's exchange: what this node has of a shard.
    pub(super) async fn request(&mut self, shard: &Shard) -> Option<Vec<u8>> {
        let syn = self.copy(shard, Depth::Versions).await?.syn().await?;
        self.serialiser.encode(syn).await
    }

    /// The second half: what the sender of the request lacks.
    pub(super) async fn reply(&mut self, shard: &Shard, request: &[u8]) -> Option<Vec<u8>> {
        let syn = self.serialiser.decode(request).await;
        let syn = syn.filter(|syn| matches!(syn.message, ChitchatMessage::Syn { .. }))?;
        let syn_ack = self.copy(shard, Depth::Values).await?.call(syn).await?;
        self.serialiser.encode(syn_ack).await
    }

    /// Takes the new states in a reply that are wanted. There is no update for one that has only arrived in part.
    pub(super) async fn absorb(
        &mut self,
        shard: &Shard,
        reply: &[u8],
        is_wanted: impl Fn(&Self, &Stamp) -> bool,
    ) -> Option<Vec<Option<Update>>> {
        let syn_ack = self.serialiser.decode(reply).await;
        let syn_ack = syn_ack.filter(|syn_ack| matches!(syn_ack.message, ChitchatMessage::SynAck { .. }))?;
        let mut copy = self.copy(shard, Depth::Values).await?;
        // The third message would push what the source lacks. That is for its own pulls.
        copy.call(syn_ack).await?;
        let is_new = |owner: &NodeId, state: &NodeState| {
            let version = state.max_version().max(state.last_gc_version());
            let stamp = Stamp { scope: shard.scope.clone(), owner: owner.clone(), version };
            cell_of(owner) == shard.cell && !self.has(&stamp) && is_wanted(self, &stamp)
        };
        let mut updates = Vec::new();
        for state in copy.states(is_new).await {
            let owner = owner_of(&state)?;
            updates.push(self.change(&shard.scope, &owner, |chitchat| adopt(chitchat, &state)).await);
        }
        Some(updates)
    }

    /// chitchat cannot remove a state, so those that stay move into a new instance.
    pub(super) async fn remove(&mut self, scope: &Scope, owners: &BTreeSet<NodeId>) -> Option<()> {
        let staying = self.owners(scope).filter(|owner| !owners.contains(*owner));
        let instance = self.instances.get(scope)?.copy(staying, Depth::Values).await?;
        self.instances.insert(scope.clone(), instance);
        for (_, versions) in self.versions.range_mut(Shard::all_of(scope)) {
            versions.retain(|owner, _| !owners.contains(owner));
        }
        Some(())
    }

    pub(super) fn close(&mut self, scope: &Scope) {
        self.instances.remove(scope);
        self.versions.retain(|shard, _| shard.scope != *scope);
    }
}

/// None if the state is no newer than `known`, or has only arrived in part.
fn update(scope: &Scope, owner: &NodeId, state: &NodeState, known: Seq) -> Option<Update> {
    let (collected, version) = state.monotonic_property();
    if version <= known || version < collected {
        return None;
    }
    let tasks = || state.key_values_including_deleted().filter_map(|(key, _)| task_of_key(key)).collect();
    Some(Update {
        to: Stamp { scope: scope.clone(), owner: owner.clone(), version },
        entries: entries_after(state, known),
        tasks: (state.get(SETTLED_KEY) == Some("true")).then(tasks),
    })
}

fn entries_after(state: &NodeState, version: Seq) -> Vec<Entry> {
    let entry = |(key, stored): (&str, &VersionedValue)| Entry {
        key: key.to_owned(),
        version: stored.version,
        value: (!stored.is_deleted()).then(|| stored.value.clone()),
    };
    state.key_values_including_deleted().filter(|(_, stored)| stored.version > version).map(entry).collect()
}

fn value(entry: &Entry) -> (String, VersionedValue) {
    let status = match entry.value {
        Some(_) => DeletionStatus::Set,
        None => DeletionStatus::Deleted(tokio::time::Instant::now()),
    };
    (
        entry.key.clone(),
        VersionedValue { value: entry.value.clone().unwrap_or_default(), version: entry.version, status },
    )
}
