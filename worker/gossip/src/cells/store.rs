//! All facts and records, in one chitchat instance for each shard that has any.

use std::collections::{BTreeMap, BTreeSet, btree_map};

use chitchat::{ChitchatMessage, DeletionStatus, NodeState, VersionedValue};
use proto::model::{NodeId, TaskId};

use super::{
    instance::{Instance, is_reader, member},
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
    instances: BTreeMap<Shard, Instance>,
    /// The version of each state's last [`Update`].
    versions: BTreeMap<Shard, BTreeMap<NodeId, Seq>>,
    serialiser: Box<dyn Serialiser>,
}

impl Store {
    pub(super) fn new(serialiser: Box<dyn Serialiser>) -> Self {
        Self { instances: BTreeMap::new(), versions: BTreeMap::new(), serialiser }
    }

    /// Zero if there is no such state.
    pub(super) fn version(&self, scope: &Scope, owner: &NodeId) -> Seq {
        self.versions
            .get(&Shard::of(scope, owner))
            .and_then(|owners| owners.get(owner))
            .copied()
            .unwrap_or_default()
    }

    pub(super) fn stamp(&self, scope: &Scope, owner: &NodeId) -> Stamp {
        Stamp { scope: scope.clone(), owner: owner.clone(), version: self.version(scope, owner) }
    }

    pub(super) fn has(&self, stamp: &Stamp) -> bool {
        self.version(&stamp.scope, &stamp.owner) >= stamp.version
    }

    pub(super) fn stamps(&self) -> impl Iterator<Item = Stamp> {
        self.versions.keys().flat_map(|shard| self.stamps_in(shard))
    }

    pub(super) fn stamps_in<'a>(&'a self, shard: &'a Shard) -> impl Iterator<Item = Stamp> {
        let owners = self.versions.get(shard).into_iter().flatten();
        owners.map(|(owner, version)| Stamp {
            scope: shard.scope.clone(),
            owner: owner.clone(),
            version: *version,
        })
    }

    async fn instance(&mut self, shard: &Shard) -> Option<&mut Instance> {
        match self.instances.entry(shard.clone()) {
            btree_map::Entry::Occupied(open) => Some(open.into_mut()),
            btree_map::Entry::Vacant(place) => {
                let opened = Instance::open().await;
                Some(place.insert(
                    opened.inspect_err(|error| tracing::error!(%error, "cannot start chitchat")).ok()?,
                ))
            }
        }
    }

    /// None if the delta is old, or begins behind what is here.
    pub(super) async fn import(&mut self, delta: &Delta) -> Option<Update> {
        let Stamp { scope, owner, version } = &delta.to;
        let known = self.version(scope, owner);
        let has_gap = matches!(delta.base, Base::Version(from) if from > known);
        if known >= *version || has_gap || delta.entries.iter().any(|entry| entry.version > *version) {
            return None;
        }
        let (id, instance) = (member(owner), self.instance(&Shard::of(scope, owner)).await?);
        let import = |chitchat: &mut chitchat::Chitchat| {
            let state = chitchat.node_state(&id);
            let (collected, held) = state.map(NodeState::monotonic_property).unwrap_or_default();
            let (kept, collected) = match delta.base {
                Base::Version(from) if from <= held => {
                    (state.into_iter().flat_map(values).collect(), collected)
                }
                // A pull has begun to replace the state.
                Base::Version(_) => return None,
                Base::Reset(reset) => (Vec::new(), collected.max(reset)),
            };
            let values = kept.into_iter().chain(delta.entries.iter().map(value));
            chitchat.reset_node_state_if_update(&id, values, *version, collected);
            update(scope, owner, chitchat.node_state(&id)?, known)
        };
        let update = instance.with(import).await?;
        self.note(&update.to);
        Some(update)
    }

    fn note(&mut self, stamp: &Stamp) {
        self.versions
            .entry(Shard::of(&stamp.scope, &stamp.owner))
            .or_default()
            .insert(stamp.owner.clone(), stamp.version);
    }

    /// What a node needs that has version `from` of a state.
    pub(super) async fn delta(&self, scope: &Scope, owner: &NodeId, from: Seq) -> Option<Delta> {
        let read = |chitchat: &mut chitchat::Chitchat| {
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
        self.instances.get(&Shard::of(scope, owner))?.with(read).await
    }

    /// The first half of chitchat's exchange: what this node has of a shard.
    pub(super) async fn request(&mut self, shard: &Shard) -> Option<Vec<u8>> {
        let syn = self.instance(shard).await?.syn().await?;
        self.serialiser.encode(syn).await
    }

    /// The second half: what the sender of the request lacks.
    pub(super) async fn reply(&mut self, shard: &Shard, request: &[u8]) -> Option<Vec<u8>> {
        let instance = self.instances.get_mut(shard)?;
        let syn = self
            .serialiser
            .decode(request)
            .await
            .filter(|e| matches!(e.message, ChitchatMessage::Syn { .. }))?;
        self.serialiser.encode(instance.call(syn).await?).await
    }

    pub(super) async fn absorb(&mut self, shard: &Shard, reply: &[u8]) -> Vec<Update> {
        let Some(instance) = self.instances.get_mut(shard).filter(|_| !reply.is_empty()) else {
            return Vec::new();
        };
        let syn_ack = self.serialiser.decode(reply).await;
        let Some(syn_ack) = syn_ack.filter(|e| matches!(e.message, ChitchatMessage::SynAck { .. })) else {
            return Vec::new();
        };
        // The third message would push what the source lacks. That is for its own pulls.
        instance.call(syn_ack).await;
        let versions = self.versions.get(shard);
        let read = |chitchat: &mut chitchat::Chitchat| -> Vec<Update> {
            let changed = chitchat.node_states().values().filter_map(|state| {
                let owner = owner_of(state, shard)?;
                let known = versions.and_then(|owners| owners.get(&owner)).copied().unwrap_or_default();
                update(&shard.scope, &owner, state, known)
            });
            changed.collect()
        };
        let updates = instance.with(read).await;
        updates.iter().for_each(|update| self.note(&update.to));
        updates
    }

    /// Removes the other states of a shard. chitchat cannot do that, so those that stay move into a new instance.
    pub(super) async fn retain(&mut self, shard: &Shard, keeps: impl Fn(&NodeId) -> bool) {
        let Some(old) = self.instances.remove(shard) else { return };
        let stays =
            |state: &&NodeState| state.max_version() > 0 && owner_of(state, shard).is_some_and(|o| keeps(&o));
        let read = |chitchat: &mut chitchat::Chitchat| {
            let mut members =
                chitchat.node_states().values().filter(|state| !is_reader(state.chitchat_id())).peekable();
            let is_tidy =
                members.peek().is_some() && members.clone().all(|state| stays(&state)) && !old.has_failed();
            (!is_tidy).then(|| members.filter(stays).cloned().collect::<Vec<_>>())
        };
        let Some(staying) = old.with(read).await else {
            self.instances.insert(shard.clone(), old);
            return;
        };
        if let Some(owners) = self.versions.get_mut(shard) {
            owners.retain(|owner, _| keeps(owner));
        }
        for state in staying {
            let Some(instance) = self.instance(shard).await else { return };
            let (collected, version) = state.monotonic_property();
            let import = |chitchat: &mut chitchat::Chitchat| {
                chitchat.reset_node_state_if_update(state.chitchat_id(), values(&state), version, collected);
            };
            instance.with(import).await;
        }
    }

    pub(super) fn close(&mut self, scope: &Scope) {
        self.instances.retain(|shard, _| shard.scope != *scope);
        self.versions.retain(|shard, _| shard.scope != *scope);
    }
}

/// None for a member that does not belong in this shard.
fn owner_of(state: &NodeState, shard: &Shard) -> Option<NodeId> {
    let owner = state.chitchat_id().node_id.parse().ok()?;
    (cell_of(&owner) == shard.cell && member(&owner) == *state.chitchat_id()).then_some(owner)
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

fn values(state: &NodeState) -> impl Iterator<Item = (String, VersionedValue)> {
    state.key_values_including_deleted().map(|(key, stored)| (key.to_owned(), stored.clone()))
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
