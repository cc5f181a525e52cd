//! A persistent map with any number of values for a key.

use std::{borrow::Borrow, sync::Arc};

use crate::{Change, OrdMap, changes};

/// A key's values are sorted, and one that was inserted twice has to be removed twice. So several sources can contribute to it, in
/// any order, and each can take its part back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Multimap<K: Ord, V>(OrdMap<K, Arc<Vec<V>>>);

impl<K: Ord, V> Default for Multimap<K, V> {
    fn default() -> Self {
        Self(OrdMap::new())
    }
}

impl<K: Ord + Clone, V: Ord + Clone> Multimap<K, V> {
    pub fn insert(&mut self, key: K, value: V) {
        let values = self.0.entry(key).or_insert_with(|| Arc::new(Vec::with_capacity(1)));
        let place = values.partition_point(|other| *other <= value);
        Arc::make_mut(values).insert(place, value);
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q, value: &V)
    where
        K: Borrow<Q>,
    {
        let values = self.get(key);
        let Ok(place) = values.binary_search(value) else { return };
        if values.len() == 1 {
            self.0.remove(key);
        } else if let Some(values) = self.0.get_mut(key) {
            Arc::make_mut(values).remove(place);
        }
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> &[V]
    where
        K: Borrow<Q>,
    {
        self.0.get(key).map_or(&[], |values| values.as_slice())
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each key with the greatest of its values, which makes it a plain map.
    pub fn greatest(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.iter().filter_map(|(key, values)| Some((key, values.last()?)))
    }

    /// The changes of that plain map.
    pub fn changes_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = Change<'a, K, V>> {
        let greatest = |values: Option<&'a Arc<Vec<V>>>| values?.last();
        changes(&before.0, &self.0)
            .map(move |Change { key, old, new }| Change { key, old: greatest(old), new: greatest(new) })
            .filter(|change| change.old != change.new)
    }
}

impl<K: Ord + Clone, V: Ord + Clone> FromIterator<(K, V)> for Multimap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut all = Self::default();
        for (key, value) in entries {
            all.insert(key, value);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_stays_until_its_last_source_has_removed_it() {
        let all: Multimap<&str, u8> = [("a", 2), ("a", 1), ("a", 2)].into_iter().collect();
        let mut left = all.clone();
        left.remove(&"a", &2);
        left.remove(&"a", &7);
        assert_eq!(left.changes_since(&all).count(), 0);
        left.remove(&"a", &2);
        assert_eq!(
            Vec::from_iter(left.changes_since(&all)),
            [Change { key: &"a", old: Some(&2), new: Some(&1) }]
        );
        left.remove(&"a", &1);
        assert_eq!(left, Multimap::default());
    }
}
