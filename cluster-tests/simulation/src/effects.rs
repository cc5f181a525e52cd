//! Checks that each change by a user happens exactly once, even if the request is repeated within the cluster, and never if the
//! user was told that it failed.

use std::collections::BTreeMap;

use manager::store::State;
use proto::model::Service;

use crate::{
    invariants::Broken,
    users::{LedgerEntries, NUMBER},
};

/// The effects of users' changes seen so far. Each change can be identified, for example by a unique name or number.
#[derive(Default)]
pub struct Effects {
    /// The id of the object created under each name.
    made: BTreeMap<String, String>,
    /// The version of the spec that each update created.
    updated: BTreeMap<u64, u64>,
}

impl Effects {
    /// Checks another state.
    ///
    /// # Errors
    /// A change that happened twice, or although it was refused.
    pub fn look(&mut self, state: &State, book: &LedgerEntries) -> Result<(), Broken> {
        let twice = |what: &str| Err(format!("a change is carried out twice (invariant 14): {what}"));
        let networks = state.networks.values().map(|n| (n.spec.name.as_str(), n.id.as_str()));
        let services = state.services.values().map(|s| (s.spec.name.as_str(), s.id.as_str()));
        let secrets = state.secrets.values().map(|s| (s.spec.name.as_str(), s.id.as_str()));
        let places = state.tasks.values();
        let places = places.filter_map(|t| Some((t.attached_container.as_ref()?.as_str(), t.id.as_str())));
        for (name, id) in networks.chain(services).chain(secrets).chain(places) {
            let first = self.made.entry(name.to_owned()).or_insert_with(|| id.to_owned());
            if first != id {
                return twice(&format!("{name} was {first} and is {id}"));
            }
        }
        // A rollback brings an earlier update's number back.
        let is_rolled_back = |s: &Service| s.update_status.as_ref().is_some_and(|s| s.state.is_rollback());
        for service in state.services.values().filter(|service| !is_rolled_back(service)) {
            let (number, version) = (number(service), service.spec_version.0);
            // Services are all created with the number 0.
            let first = *self.updated.entry(number).or_insert(version);
            if number != 0 && first != version {
                return twice(&format!("update {number} at {first} and {version}"));
            }
        }
        none_refused(state, book)
    }
}

fn number(service: &Service) -> u64 {
    service.spec.labels.get(NUMBER).and_then(|n| n.parse().ok()).unwrap_or(0)
}

/// Checks that nothing exists whose creation was refused.
///
/// # Errors
/// The object.
pub fn none_refused(state: &State, book: &LedgerEntries) -> Result<(), Broken> {
    // If a user was told "no such service", the service may have been created by that user and then removed by another one.
    for (name, update) in book.refused.iter().filter(|(name, _)| !book.removing.contains(name)) {
        let service = state.services.values().find(|s| s.spec.name == *name);
        let there = match update {
            Some(update) => service.is_some_and(|service| number(service) == *update),
            None => {
                service.is_some()
                    || state.networks.values().any(|n| n.spec.name == *name)
                    || state.secrets.values().any(|s| s.spec.name == *name)
            }
        };
        if there {
            return Err(format!("a refused change is carried out (invariant 14): {name}, update {update:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use manager::store::{
        apply::apply,
        command::{Command, Proposal, RULES},
    };
    use proto::model::{Meta, Network, NetworkId, NetworkSpec, Revision, Timestamp};

    use super::*;

    fn with_network(name: &str) -> State {
        let network = Network {
            id: NetworkId::random(),
            meta: Meta::default(),
            spec: NetworkSpec { name: name.into(), ..NetworkSpec::default() },
            allocation: None,
            conditions: Vec::new(),
        };
        let mut state = State::default();
        let commands = vec![Command::CreateNetwork(Box::new(network))];
        let made = apply(&mut state, Revision(1), &Proposal { commands, at: Timestamp(1), rules: RULES });
        assert_eq!(made.outcomes, [Ok(())]);
        state
    }

    #[test]
    fn what_happens_twice_or_though_it_was_refused_is_seen() {
        let (state, mut effects, mut book) =
            (with_network("net1"), Effects::default(), LedgerEntries::default());
        effects.look(&state, &book).unwrap();
        effects.look(&state, &book).unwrap();
        let twice = effects.look(&with_network("net1"), &book).unwrap_err();
        assert!(twice.contains("twice (invariant 14)"), "{twice}");

        book.refused.push(("net2".into(), None));
        effects.look(&state, &book).unwrap();
        let refused = effects.look(&with_network("net2"), &book).unwrap_err();
        assert!(refused.contains("refused change is carried out"), "{refused}");
    }
}
