//! Persistent maps. A clone costs nothing and shares all with its original, so a change copies only one path of the tree, and a
//! comparison of two versions visits only what they do not share. So whatever is derived from a map can follow its changes at a
//! cost that does not depend on its size.

mod multimap;

use imbl::ordmap::DiffItem;
pub use imbl::{OrdMap, OrdSet};
pub use multimap::Multimap;

/// A key whose value differs between two versions of a map.
#[derive(Debug, PartialEq, Eq)]
pub struct Change<'a, K, V> {
    pub key: &'a K,
    /// None if the key is new.
    pub old: Option<&'a V>,
    /// None if the key is gone.
    pub new: Option<&'a V>,
}

impl<'a, K, V> Change<'a, K, V> {
    /// The old value and the new one, as far as they exist.
    pub fn values(&self) -> impl Iterator<Item = &'a V> + use<'a, K, V> {
        self.old.into_iter().chain(self.new)
    }
}

/// The differences between two maps, ordered by key.
pub fn changes<'a, K: Ord, V: PartialEq>(
    before: &'a OrdMap<K, V>,
    now: &'a OrdMap<K, V>,
) -> impl Iterator<Item = Change<'a, K, V>> {
    before.diff(now).map(|item| match item {
        DiffItem::Add(key, new) => Change { key, old: None, new: Some(new) },
        DiffItem::Update { old: (key, old), new: (_, new) } => Change { key, old: Some(old), new: Some(new) },
        DiffItem::Remove(key, old) => Change { key, old: Some(old), new: None },
    })
}

/// Gives a key this value, or removes it. A map that says so already remains shared with its clones.
pub fn assign<K: Ord + Clone, V: PartialEq + Clone>(map: &mut OrdMap<K, V>, key: &K, value: Option<V>) {
    if map.get(key) == value.as_ref() {
        return;
    }
    match value {
        Some(value) => map.insert(key.clone(), value),
        None => map.remove(key),
    };
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn changes_are_the_keys_whose_values_differ(
            first in vec((0u16..2000, 0u8..3), 0..1500),
            edits in vec((0u16..2000, any::<Option<bool>>()), 0..60),
        ) {
            let model: BTreeMap<u16, u8> = first.into_iter().collect();
            let before: OrdMap<u16, u8> = model.clone().into_iter().collect();
            let mut now = before.clone();
            for (key, value) in &edits {
                assign(&mut now, key, value.map(u8::from));
            }
            let keys: BTreeSet<&u16> = edits.iter().map(|(key, _)| key).collect();
            let all = keys.into_iter().map(|key| Change { key, old: model.get(key), new: now.get(key) });
            let expected: Vec<_> = all.filter(|change| change.old != change.new).collect();
            prop_assert_eq!(changes(&before, &now).collect::<Vec<_>>(), expected);
        }
    }
}
