//! Digests of states. An object that has not changed is the same one in all states of a manager, so it is only read once.

use std::{
    any::Any,
    collections::HashMap,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use manager::store::{
    State,
    kind::{Kind, Rows},
};
use prost::Message;
use proto::model::{Cluster, Config, IdempotencyRecord, Network, Node, Secret, Service, Task};

/// The digests of all objects seen so far.
#[derive(Default)]
pub struct Digests {
    /// By address. The objects are kept, so that no other one gets the same address.
    known: HashMap<usize, (Arc<dyn Any + Send + Sync>, u64)>,
}

impl Digests {
    /// The digest of everything that raft replicates. It is the same for equal states, on all managers.
    pub fn of(&mut self, state: &State) -> u64 {
        let mut hasher = DefaultHasher::new();
        state.revision.hash(&mut hasher);
        self.add::<Cluster>(state, &mut hasher);
        self.add::<Node>(state, &mut hasher);
        self.add::<Network>(state, &mut hasher);
        self.add::<Service>(state, &mut hasher);
        self.add::<Secret>(state, &mut hasher);
        self.add::<Config>(state, &mut hasher);
        self.add::<Task>(state, &mut hasher);
        self.add::<IdempotencyRecord>(state, &mut hasher);
        hasher.finish()
    }

    fn add<K: Kind>(&mut self, state: &State, hasher: &mut DefaultHasher) {
        for object in K::rows(state).all() {
            let (_, digest) = self.known.entry(Arc::as_ptr(object).addr()).or_insert_with(|| {
                let mut hasher = DefaultHasher::new();
                (K::NAME, K::Message::from(K::clone(object)).encode_to_vec()).hash(&mut hasher);
                (Arc::clone(object) as _, hasher.finish())
            });
            digest.hash(hasher);
        }
    }
}
