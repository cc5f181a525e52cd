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

/// The entries of `map` whose keys `other` lacks.
pub(crate) fn only_in<'a, K: Ord, V>(
    map: &'a BTreeMap<K, V>,
    other: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, &'a V)> {
    let mut other = Cursor::new(other);
    map.iter().filter(move |(key, _)| other.get(key).is_none())
}

/// The entries of `map` that `other` lacks, or has with another value.
pub(crate) fn differing<'a, K: Ord, V: PartialEq>(
    map: &'a BTreeMap<K, V>,
    other: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, &'a V)> {
    let mut other = Cursor::new(other);
    map.iter().filter(move |(key, value)| other.get(key) != Some(value))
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
