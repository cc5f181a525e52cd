//! Compares two large sorted maps in one walk, instead of searching one for each key of the other.

use std::{
    collections::{BTreeMap, btree_map},
    iter::Peekable,
};

/// Looks up keys in ascending order.
pub(crate) struct Cursor<'a, K, V>(Peekable<btree_map::Iter<'a, K, V>>);

impl<'a, K: Ord, V> Cursor<'a, K, V> {
    pub(crate) fn new(map: &'a BTreeMap<K, V>) -> Self {
        Self(map.iter().peekable())
    }

    /// The value of a key, which has to be greater than those before it.
    pub(crate) fn get(&mut self, key: &K) -> Option<&'a V> {
        while self.0.next_if(|(other, _)| *other < key).is_some() {}
        self.0.next_if(|(other, _)| *other == key).map(|(_, value)| value)
    }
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
