//! What the daemons have acknowledged, and so what has to be there. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::roster::HostId;

/// Something that a command writes and that can be read back. Names are never used twice.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    Network(String),
    Secret(String),
    /// The number of replicas of a service.
    Replicas(String),
    /// The variable `REVISION` of a service.
    Revision(String),
    /// A container started by hand, with the overlay that it was started on.
    Container {
        host: HostId,
        name: String,
        overlay: Option<String>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    Absent,
    Present,
    Number(usize),
    Global,
    Running,
    /// The container runs, but not on its overlay.
    Detached,
    Stopped,
}

/// The values that each key may have.
#[derive(Debug, Clone, Default)]
pub struct Ledger(BTreeMap<Key, BTreeSet<Value>>);

impl Ledger {
    /// A command that has failed may have taken effect nevertheless.
    pub fn record(&mut self, writes: &[(Key, Value)], is_acknowledged: bool) {
        for (key, value) in writes {
            let possible = self.0.entry(key.clone()).or_insert_with(|| [Value::Absent].into());
            if is_acknowledged {
                possible.clear();
            } else if matches!(key, Key::Container { .. }) {
                // `run` and `rm --force` have two steps each.
                possible.insert(Value::Stopped);
            }
            possible.insert(*value);
        }
    }

    /// A node that is drained or leaves cannot keep its containers on overlays.
    pub fn release_overlays(&mut self, of: HostId) {
        for (key, possible) in &mut self.0 {
            let is_attached = matches!(key, Key::Container { host, overlay: Some(_), .. } if *host == of);
            if is_attached && possible.contains(&Value::Running) {
                possible.extend([Value::Detached, Value::Stopped]);
            }
        }
    }

    /// The swarm's objects are as they were `then`. Containers stay, and keep those overlays that existed.
    pub fn go_back_to(&mut self, then: Self) {
        let is_container = |key: &Key| matches!(key, Key::Container { .. });
        for (key, possible) in &mut self.0 {
            match key {
                Key::Container { overlay: Some(name), .. }
                    if !then.0.contains_key(&Key::Network(name.clone())) =>
                {
                    if possible.remove(&Value::Running) {
                        possible.insert(Value::Detached);
                    }
                }
                key if is_container(key) => {}
                key => *possible = then.0.get(key).cloned().unwrap_or_else(|| [Value::Absent].into()),
            }
        }
    }

    /// Every key that a command has tried to write.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.0.keys()
    }

    /// How `found` contradicts the ledger, among the keys that `is_visible` where it was read.
    pub fn contradictions(
        &self,
        found: &BTreeMap<Key, Value>,
        is_visible: impl Fn(&Key) -> bool,
    ) -> Vec<String> {
        let never = BTreeSet::from([Value::Absent]);
        let keys: BTreeSet<&Key> = self.keys().filter(|key| is_visible(key)).chain(found.keys()).collect();
        let contradiction = |key: &Key| {
            let (value, possible) =
                (found.get(key).unwrap_or(&Value::Absent), self.0.get(key).unwrap_or(&never));
            (!possible.contains(value)).then(|| format!("{key:?} is {value:?}, not one of {possible:?}"))
        };
        keys.into_iter().filter_map(contradiction).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allows(ledger: &Ledger, replicas: Option<usize>) -> bool {
        let found = replicas.map(|n| (Key::Replicas("web".into()), Value::Number(n)));
        ledger.contradictions(&found.into_iter().collect(), |_| true).is_empty()
    }

    #[test]
    fn ledger_demands_acknowledged_writes_and_permits_failed_ones() {
        let write = |n| [(Key::Replicas("web".into()), Value::Number(n))];
        let mut ledger = Ledger::default();
        assert!(allows(&ledger, None) && !allows(&ledger, Some(1)));
        ledger.record(&write(1), true);
        assert!(allows(&ledger, Some(1)) && !allows(&ledger, None));
        ledger.record(&write(2), false);
        assert!(allows(&ledger, Some(1)) && allows(&ledger, Some(2)) && !allows(&ledger, Some(3)));
        ledger.record(&write(3), true);
        assert!(allows(&ledger, Some(3)) && !allows(&ledger, Some(2)));
    }
}
