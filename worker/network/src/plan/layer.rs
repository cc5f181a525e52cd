//! A part of a table's elements. It is persistent, so two versions are compared by what they do not share.

use std::{collections::BTreeMap, sync::Arc};

use kernel::{Element, ElementChange, Part, Value};
use persistent::{Change, Multimap};

use super::elements::{self, Elements};

type Set = Multimap<Arc<[Part]>, Option<Value>>;

/// Elements by the name of their set or map. One that several objects need stays until the last of them is gone.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Layer(BTreeMap<String, Set>);

/// The elements of a table, in parts without common keys.
pub type Layers = Vec<Layer>;

impl From<Elements> for Layer {
    fn from(elements: Elements) -> Self {
        let set = |(name, all): (String, std::collections::BTreeSet<Element>)| {
            (name, all.into_iter().map(|element| (element.key.into(), element.value)).collect())
        };
        Self(elements.into_iter().filter(|(_, all)| !all.is_empty()).map(set).collect())
    }
}

impl Layer {
    pub(super) fn value(&self, set: &str, key: &[Part]) -> Option<&Value> {
        self.0.get(set)?.get(key).last()?.as_ref()
    }

    /// Replaces the elements that an object had by those that it has now.
    pub(super) fn replace(&mut self, old: &Elements, new: &Elements) {
        for ElementChange { set: name, del, add } in elements::changes(old, new) {
            let set = self.0.entry(name).or_default();
            for element in del {
                set.remove(element.key.as_slice(), &element.value);
            }
            for element in add {
                set.insert(element.key.into(), element.value);
            }
        }
        self.0.retain(|_, set| !set.is_empty());
    }

    /// The layer after these changes of the objects from which it was made. `elements`: those of one object.
    pub(super) fn following<'a, K: 'a, V: 'a>(
        &self,
        changes: impl Iterator<Item = Change<'a, K, V>>,
        elements: impl Fn(&K, &V) -> Elements,
    ) -> Self {
        let mut next = self.clone();
        for Change { key, old, new } in changes {
            let [old, new] =
                [old, new].map(|object| object.map(|object| elements(key, object)).unwrap_or_default());
            next.replace(&old, &new);
        }
        next
    }
}

/// The elements of all layers.
pub(super) fn whole(layers: &[Layer]) -> Elements {
    let mut whole = Elements::new();
    for (name, set) in layers.iter().flat_map(|layer| &layer.0) {
        whole.entry(name.clone()).or_default().extend(set.greatest().map(|(key, value)| element(key, value)));
    }
    whole
}

/// What leads from the elements in some layers to those in others.
pub(super) fn changes(before: &[Layer], now: &[Layer]) -> Vec<ElementChange> {
    let (no_layer, no_set) = (Layer::default(), Set::default());
    let mut merged = BTreeMap::new();
    for place in 0..before.len().max(now.len()) {
        let [before, now] = [before, now].map(|layers| &layers.get(place).unwrap_or(&no_layer).0);
        for name in now.keys().chain(before.keys().filter(|name| !now.contains_key(*name))) {
            let [before, now] = [before, now].map(|layer| layer.get(name).unwrap_or(&no_set));
            for Change { key, old, new } in now.changes_since(before) {
                let change = merged.entry(name).or_insert_with(|| ElementChange {
                    set: name.clone(),
                    del: Vec::new(),
                    add: Vec::new(),
                });
                change.del.extend(old.map(|value| element(key, value)));
                change.add.extend(new.map(|value| element(key, value)));
            }
        }
    }
    merged.into_values().collect()
}

fn element(key: &[Part], value: &Option<Value>) -> Element {
    Element { key: key.to_vec(), value: value.clone() }
}
