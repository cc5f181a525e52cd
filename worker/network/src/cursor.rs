//! Compares two large sorted maps in one walk, instead of searching one for each key of the other.

use std::{
    collections::{BTreeMap, btree_map},
    iter::Peekable,
};

/// Looks up keys in ascending order.
struct Cursor<'a, K, V>(Peekable<btree_map::Iter<'a, K, V>>);

impl<'a, K: Ord, V> Cursor<'a, K, V> {
    fn new(map: &'a BTreeMap<K, V>) -> Self {
        Self(map.iter().peekable())
    }

    /// The value of a key, which has to be greater than those before it.
    fn get(&mut self, key: &K) -> Option<&'a V> {
        while self.0.next_if(|(other, _)| *other < key).is_some() {}
        self.0.next_if(|(other, _)| *other == key).map(|(_, value)| value)
    }
}

/// The keys that only one of the maps has, or whose values differ.
pub(crate) fn changed_keys<'a, K: Ord, V: PartialEq>(
    before: &'a BTreeMap<K, V>,
    now: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = &'a K> {
    let (mut earlier, mut later) = (Cursor::new(before), Cursor::new(now));
    let gone = before.keys().filter(move |key| later.get(key).is_none());
    gone.chain(now.iter().filter(move |(key, value)| earlier.get(key) != Some(value)).map(|(key, _)| key))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_finds_what_the_map_does(map: BTreeMap<u8, u8>, keys: BTreeSet<u8>) {
            let mut cursor = Cursor::new(&map);
            for key in &keys {
                prop_assert_eq!(cursor.get(key), map.get(key));
            }
        }
    }
}
