//! The list of replicated kinds of objects. State, snapshots, database rows, index, events and look-ups are generic over
//! it.
//!
//! * [`Kind`]: the interface of a kind. [`kinds!`] implements it from one row per kind.
//! * [`Derived`]: the parts that each kind implements itself: its unique name, its index entries, its events.
//! * [`Rows`]: where the [`State`] stores the objects of a kind.

use std::{fmt, sync::Arc};

use prost::Message;
use proto::{
    convert::Malformed,
    model::{
        Cluster, ClusterId, Config, ConfigId, EventKind, IdempotencyKey, IdempotencyRecord, Meta, MoveId,
        Network, NetworkId, Node, NodeId, Secret, SecretId, Service, ServiceId, Task, TaskId, VolumeMove,
    },
    pb,
};
use ring::digest::{Context, Digest, SHA256};

use super::{
    change::{Change, Edit},
    index::Index,
    state::{State, Table},
};
use crate::events::{self, ClusterEvent};

/// What is derived from an object. By default nothing.
pub trait Derived: Sized {
    /// The name, if names of this kind are unique.
    fn unique_name(&self) -> Option<&str> {
        None
    }

    /// Updates the index after an edit.
    fn index(_index: &mut Index, _edit: &Edit<Self>) {}

    /// The event that an edit causes; `None` for internal changes.
    fn event(_edit: &Edit<Self>) -> Option<ClusterEvent> {
        None
    }
}

/// A kind of replicated object.
pub trait Kind: Derived + Clone + PartialEq + fmt::Debug + Send + Sync + 'static {
    /// Its name in messages to users, and the family of its rows on disk.
    const NAME: &'static str;
    /// Identifies an object of this kind.
    type Id: Ord + Clone + fmt::Display;
    /// The encoding of an object.
    type Message: Message + Default + From<Self> + TryInto<Self, Error = Malformed>;
    /// Where the state stores the objects.
    type Rows: Rows<Self>;

    /// The object's id.
    fn id(&self) -> &Self::Id;
    /// The object's id as text.
    fn id_str(&self) -> &str;
    /// Version and times.
    fn meta(&self) -> &Meta;
    /// Mutable version and times.
    fn meta_mut(&mut self) -> &mut Meta;
    /// Converts an edit to a change.
    fn change(edit: Edit<Self>) -> Change;
    /// The objects of this kind.
    fn rows(state: &State) -> &Self::Rows;
    /// The objects of this kind, to be changed only by [`State::set`].
    fn rows_mut(state: &mut State) -> &mut Self::Rows;
}

/// Stores the objects of one kind: a [`Table`], or an `Option` if there is at most one.
pub trait Rows<K: Kind> {
    /// The key of an object's row on disk.
    fn key(object: &K) -> &str;
    /// The stored object that `object` replaces.
    fn in_place_of(&self, object: &K) -> Option<&Arc<K>>;
    /// All objects in key order.
    fn all(&self) -> impl Iterator<Item = &Arc<K>>;
    /// Applies an edit.
    fn edit(&mut self, edit: &Edit<K>);
}

impl<K: Kind> Rows<K> for Table<K> {
    fn key(object: &K) -> &str {
        object.id_str()
    }

    fn in_place_of(&self, object: &K) -> Option<&Arc<K>> {
        self.get(object.id())
    }

    fn all(&self) -> impl Iterator<Item = &Arc<K>> {
        self.values()
    }

    fn edit(&mut self, edit: &Edit<K>) {
        self.set(edit);
    }
}

impl<K: Kind> Rows<K> for Option<Arc<K>> {
    fn key(_: &K) -> &str {
        "default"
    }

    fn in_place_of(&self, _: &K) -> Option<&Arc<K>> {
        self.as_ref()
    }

    fn all(&self) -> impl Iterator<Item = &Arc<K>> {
        self.iter()
    }

    fn edit(&mut self, edit: &Edit<K>) {
        self.clone_from(&edit.new);
    }
}

/// The row on disk of a changed object.
pub(super) struct Row {
    pub family: &'static str,
    pub key: String,
    /// `None` if the object was removed.
    pub value: Option<Vec<u8>>,
}

impl Row {
    fn of<K: Kind>(edit: &Edit<K>) -> Option<Self> {
        let key = K::Rows::key(edit.either()?).to_owned();
        let value = edit.new.as_deref().map(|new| K::Message::from(new.clone()).encode_to_vec());
        Some(Self { family: K::NAME, key, value })
    }
}

/// A kind as a value, for loops over all kinds.
pub(super) struct KindOf {
    /// [`Kind::NAME`].
    pub name: &'static str,
    /// Decodes an object and stores it in the state, without any checks.
    pub load: fn(&mut State, &[u8]) -> Result<(), String>,
    /// Appends the changes that lead from one state to another.
    pub diff: fn(&State, &State, &mut Vec<Change>),
    /// Hashes all objects in key order.
    pub hash: fn(&State) -> Digest,
}

impl KindOf {
    const fn of<K: Kind>() -> Self {
        Self { name: K::NAME, load: load::<K>, diff: diff::<K>, hash: hash::<K> }
    }
}

fn load<K: Kind>(state: &mut State, bytes: &[u8]) -> Result<(), String> {
    let message = K::Message::decode(bytes).map_err(|e| e.to_string())?;
    let object: K = message.try_into().map_err(|e| e.to_string())?;
    state.put(object);
    Ok(())
}

fn hash<K: Kind>(state: &State) -> Digest {
    let mut context = Context::new(&SHA256);
    for object in K::rows(state).all() {
        context.update(&K::Message::from(K::clone(object)).encode_length_delimited_to_vec());
    }
    context.finish()
}

/// Compares pointers first, which are equal for unchanged objects.
fn diff<K: Kind>(from: &State, to: &State, out: &mut Vec<Change>) {
    let (old, new) = (K::rows(from), K::rows(to));
    let gone = old.all().filter(|object| new.in_place_of(object).is_none());
    out.extend(gone.map(|object| K::change(Edit { old: Some(object.clone()), new: None })));
    for object in new.all() {
        let before = old.in_place_of(object);
        if before.is_none_or(|b| !Arc::ptr_eq(b, object) && b != object) {
            out.push(K::change(Edit { old: before.cloned(), new: Some(object.clone()) }));
        }
    }
}

/// Generates from the list: [`Kind`] for each kind, [`Change`], the encoding of a snapshot, and [`KINDS`].
macro_rules! kinds {
    ($(
        $(#[$doc:meta])*
        $kind:ident { name: $name:literal, id: $id:ty, rows: $rows:ident as $in:ty, snapshot: $tag:tt }
    )*) => {
        $(impl Kind for $kind {
            const NAME: &'static str = $name;
            type Id = $id;
            type Message = pb::$kind;
            type Rows = $in;

            fn id(&self) -> &$id {
                &self.id
            }

            fn id_str(&self) -> &str {
                self.id.as_str()
            }

            fn meta(&self) -> &Meta {
                &self.meta
            }

            fn meta_mut(&mut self) -> &mut Meta {
                &mut self.meta
            }

            fn change(edit: Edit<Self>) -> Change {
                Change::$kind(edit)
            }

            fn rows(state: &State) -> &$in {
                &state.$rows
            }

            fn rows_mut(state: &mut State) -> &mut $in {
                &mut state.$rows
            }
        })*

        /// All kinds, in the order of the list.
        pub(super) const KINDS: &[KindOf] = &[$(KindOf::of::<$kind>()),*];

        pub(super) mod list {
            use super::*;

            /// A changed object.
            #[derive(Debug, Clone, PartialEq)]
            pub enum Change {
                $($(#[$doc])* $kind(Edit<$kind>),)*
            }

            impl Change {
                /// Applies the edit to the table and to the index.
                pub(in crate::store) fn put_into(&self, state: &mut State) {
                    match self {
                        $(Change::$kind(edit) => state.set_edit(edit),)*
                    }
                }

                /// The row to write.
                pub(in crate::store) fn row(&self) -> Option<Row> {
                    match self {
                        $(Change::$kind(edit) => Row::of(edit),)*
                    }
                }

                /// The event for users; `None` for internal changes.
                pub fn event(&self) -> Option<ClusterEvent> {
                    match self {
                        $(Change::$kind(edit) => $kind::event(edit),)*
                    }
                }
            }

            /// The encoding of the whole state. Append-only, like everything that is replicated.
            #[derive(Clone, PartialEq, Message)]
            pub(in crate::store) struct StateMessage {
                $(#[prost(message, repeated, tag = $tag)]
                $rows: Vec<pb::$kind>,)*
            }

            impl StateMessage {
                pub(in crate::store) fn of(state: &State) -> Self {
                    Self { $($rows: state.$rows.all().map(|o| pb::$kind::from((**o).clone())).collect()),* }
                }

                /// Stores all objects in the state, without any checks.
                pub(in crate::store) fn put_into(self, state: &mut State) -> Result<(), Malformed> {
                    $(for message in self.$rows {
                        state.put($kind::try_from(message)?);
                    })*
                    Ok(())
                }
            }
        }
    };
}

// `snapshot` is the number of the field in a snapshot, and must never change. Objects are loaded in the order of this
// list. Networks come before nodes, services and tasks, because the index needs the ingress network to enter addresses on
// it.
kinds! {
    /// The cluster.
    Cluster { name: "cluster", id: ClusterId, rows: cluster as Option<Arc<Cluster>>, snapshot: "1" }
    /// A network.
    Network { name: "network", id: NetworkId, rows: networks as Table<Network>, snapshot: "3" }
    /// A node.
    Node { name: "node", id: NodeId, rows: nodes as Table<Node>, snapshot: "2" }
    /// A service.
    Service { name: "service", id: ServiceId, rows: services as Table<Service>, snapshot: "4" }
    /// A secret.
    Secret { name: "secret", id: SecretId, rows: secrets as Table<Secret>, snapshot: "6" }
    /// A config.
    Config { name: "config", id: ConfigId, rows: configs as Table<Config>, snapshot: "7" }
    /// A task.
    Task { name: "task", id: TaskId, rows: tasks as Table<Task>, snapshot: "5" }
    /// A record of a user's change that was applied.
    IdempotencyRecord {
        name: "idempotency_record",
        id: IdempotencyKey,
        rows: idempotency_records as Table<IdempotencyRecord>,
        snapshot: "8"
    }
    /// A move of volumes.
    VolumeMove { name: "volume_move", id: MoveId, rows: volume_moves as Table<VolumeMove>, snapshot: "9" }
}

impl Derived for Cluster {
    fn event(edit: &Edit<Self>) -> Option<ClusterEvent> {
        events::floating_address(edit)
    }
}

impl Derived for Network {
    fn unique_name(&self) -> Option<&str> {
        Some(&self.spec.name)
    }

    fn index(index: &mut Index, edit: &Edit<Self>) {
        index.network(edit);
    }

    fn event(edit: &Edit<Self>) -> Option<ClusterEvent> {
        events::network(edit)
    }
}

impl Derived for Node {
    fn index(index: &mut Index, edit: &Edit<Self>) {
        index.node(edit);
    }

    fn event(edit: &Edit<Self>) -> Option<ClusterEvent> {
        events::node(edit)
    }
}

impl Derived for Service {
    fn unique_name(&self) -> Option<&str> {
        Some(&self.spec.name)
    }

    fn index(index: &mut Index, edit: &Edit<Self>) {
        index.service(edit);
    }

    fn event(edit: &Edit<Self>) -> Option<ClusterEvent> {
        events::service(edit)
    }
}

impl Derived for Task {
    fn index(index: &mut Index, edit: &Edit<Self>) {
        index.task(edit);
    }
}

impl Derived for Secret {
    fn unique_name(&self) -> Option<&str> {
        Some(&self.spec.name)
    }

    fn event(edit: &Edit<Self>) -> Option<ClusterEvent> {
        events::file(EventKind::Secret, edit, &edit.either()?.spec)
    }
}

impl Derived for Config {
    fn unique_name(&self) -> Option<&str> {
        Some(&self.spec.name)
    }

    fn event(edit: &Edit<Self>) -> Option<ClusterEvent> {
        events::file(EventKind::Config, edit, &edit.either()?.spec)
    }
}

impl Derived for IdempotencyRecord {
    fn index(index: &mut Index, edit: &Edit<Self>) {
        index.idempotency_record(edit);
    }
}

impl Derived for VolumeMove {}
