//! The assignments that the managers have sent to this node. Pure: each message is folded into [`Assigned`].

use std::sync::Arc;

use gossip::Roster;
use network::assigned::{Assigned, Fence};
use prost::Message;
use proto::{
    convert::Malformed,
    model::{
        Config, EndpointDigest, InvalidId, Network, NetworkId, Secret, ServiceOutline, Task,
        policy::SwarmPolicy,
    },
    pb::{self, assignments_message::Kind},
};

use super::roster;

/// Why a message was refused. The agent then opens a new stream, which begins with a complete set.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FoldError {
    /// A message in between was lost.
    #[error("assignments that apply to {applies_to:?} arrived at {at:?}")]
    ChainBreak {
        /// The message's predecessor.
        applies_to: String,
        /// The last message received.
        at: String,
    },
    /// The message is older than what this node knows: its sender has fallen behind.
    #[error("assignments of entry {offered} refused: {known} is known already")]
    Stale {
        /// The message's position.
        offered: Fence,
        /// The last known position.
        known: Fence,
    },
    /// Cannot be parsed.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// Cannot be parsed.
    #[error(transparent)]
    Id(#[from] InvalidId),
    /// Cannot be parsed.
    #[error("the fragments of the assignments do not fit together: {0}")]
    Fragments(#[from] prost::DecodeError),
}

/// Folds the messages of one stream.
#[derive(Debug, Clone)]
pub struct Fold {
    assigned: Assigned,
    /// `results_in` of the last message; none before the stream's complete set.
    at: Option<String>,
    /// The fragments of the next message so far.
    fragments: Vec<u8>,
}

impl Fold {
    /// For a new stream, starting with the assignments known so far.
    pub fn new(assigned: Assigned) -> Self {
        Self { assigned, at: None, fragments: Vec::new() }
    }

    /// The current assignments.
    pub fn assigned(&self) -> &Assigned {
        &self.assigned
    }

    /// Takes the stream's next message. Returns whether it was applied: a fragment waits for the last one.
    pub fn receive(&mut self, message: pb::AssignmentsMessage) -> Result<bool, FoldError> {
        let Some(fragment) = &message.fragment else { return self.apply(message).map(|()| true) };
        self.fragments.extend(&fragment.bytes);
        if fragment.last {
            let whole = pb::AssignmentsMessage::decode(std::mem::take(&mut self.fragments).as_slice())?;
            self.apply(whole)?;
        }
        Ok(fragment.last)
    }

    /// Applies a message, completely or not at all.
    pub fn apply(&mut self, message: pb::AssignmentsMessage) -> Result<(), FoldError> {
        let known = self.assigned.fence();
        let offered = Fence { epoch: message.epoch, generation: message.generation };
        if offered < known {
            return Err(FoldError::Stale { offered, known });
        }
        let results_in = message.results_in.clone();
        let next = match message.kind() {
            Kind::Complete => {
                let is_kept = message.roster.as_ref().is_some_and(|roster| roster.same_members);
                let members = self.assigned.roster.as_ref().filter(|_| is_kept).map(|r| r.members.clone());
                let roster = members.map(|members| Roster { members, ..Roster::default() });
                merged(Assigned { roster, ..Assigned::default() }, message)?
            }
            Kind::Incremental if self.at.as_deref() == Some(message.applies_to.as_str()) => {
                merged(self.assigned.clone(), message)?
            }
            Kind::Incremental => {
                let at = self.at.clone().unwrap_or_default();
                return Err(FoldError::ChainBreak { applies_to: message.applies_to, at });
            }
        };
        self.assigned = next;
        self.at = Some(results_in);
        Ok(())
    }
}

fn merged(mut base: Assigned, message: pb::AssignmentsMessage) -> Result<Assigned, FoldError> {
    (base.epoch, base.generation) = (message.epoch, message.generation);
    if let Some(node) = message.node {
        base.node = Some(Arc::new(node.try_into()?));
    }
    if let Some(policy) = message.policy {
        base.policy = policy.try_into()?;
    }
    for id in &message.removed_tasks {
        base.tasks.remove(id.as_str());
    }
    for id in &message.removed_networks {
        base.networks.remove(id.as_str());
        base.digests.remove(id.as_str());
        if let Some(roster) = &mut base.roster {
            roster.networks.remove(id.as_str());
        }
    }
    for id in &message.removed_services {
        Arc::make_mut(&mut base.services).remove(id.as_str());
    }
    for id in &message.removed_secrets {
        base.secrets.remove(id.as_str());
    }
    for id in &message.removed_configs {
        base.configs.remove(id.as_str());
    }
    for secret in message.secrets {
        let secret = Secret::try_from(secret)?;
        base.secrets.insert(secret.id.clone(), Arc::new(secret));
    }
    for config in message.configs {
        let config = Config::try_from(config)?;
        base.configs.insert(config.id.clone(), Arc::new(config));
    }
    for task in message.tasks {
        let task = Task::try_from(task)?;
        base.tasks.insert(task.id.clone(), Arc::new(task));
    }
    for network in message.networks {
        let network = Network::try_from(network)?;
        base.networks.insert(network.id.clone(), Arc::new(network));
    }
    for service in message.services {
        let service = ServiceOutline::try_from(service)?;
        Arc::make_mut(&mut base.services).insert(service.id.clone(), Arc::new(service));
    }
    for digest in message.digests {
        base.digests
            .insert(digest.network_id.parse()?, EndpointDigest { count: digest.count, hash: digest.hash });
    }
    follow_roster(&mut base, message.roster.as_ref())?;
    Ok(base)
}

/// Applies the changes of the roster, from which the digests follow. Without changes it is still confirmed for the new generation.
fn follow_roster(assigned: &mut Assigned, changes: Option<&pb::Roster>) -> Result<(), FoldError> {
    let as_of = assigned.fence();
    if let Some(changes) = changes {
        let roster = assigned.roster.get_or_insert_default();
        let before = roster.clone();
        if roster::merge(roster, changes)? {
            assigned.digests.clear();
        }
        for network in &changes.networks {
            let Some((network, digest)) = assigned.digests.remove_entry(network.network_id.as_str()) else {
                continue;
            };
            // A complete set may come with digests that count its tasks already.
            if before.networks.contains_key(&network) {
                let digest = roster.digest_following(&before, digest, &network);
                assigned.digests.insert(network, digest);
            }
        }
    }
    if let Some(roster) = &mut assigned.roster {
        roster.as_of = as_of;
        roster.ingress =
            assigned.networks.values().find(|network| network.spec.ingress).map(|n| n.id.clone());
        for network in assigned.networks.keys() {
            assigned.digests.entry(network.clone()).or_insert_with(|| roster.digest_of(network));
        }
    }
    Ok(())
}

/// The assignments as one complete message, for the disk. Leaves out secrets and configs, which the managers send again.
pub fn to_message(assigned: &Assigned) -> pb::AssignmentsMessage {
    let digest = |(id, d): (&NetworkId, &EndpointDigest)| pb::EndpointDigest {
        network_id: id.to_string(),
        count: d.count,
        hash: d.hash,
    };
    pb::AssignmentsMessage {
        kind: Kind::Complete.into(),
        epoch: assigned.epoch,
        generation: assigned.generation,
        tasks: assigned.tasks.values().map(|t| pb::Task::from(&**t)).collect(),
        networks: assigned.networks.values().map(|n| pb::Network::from(&**n)).collect(),
        services: assigned.services.values().map(|s| ServiceOutline::clone(s).into()).collect(),
        node: assigned.node.as_ref().map(|n| pb::Node::from(&**n)),
        digests: assigned.digests.iter().map(digest).collect(),
        roster: assigned.roster.as_ref().map(roster::to_message),
        policy: (assigned.policy != SwarmPolicy::default()).then(|| assigned.policy.clone().into()),
        ..pb::AssignmentsMessage::default()
    }
}

/// The assignments in a complete message.
pub fn from_message(message: pb::AssignmentsMessage) -> Result<Assigned, FoldError> {
    merged(Assigned::default(), message)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use proptest::prelude::*;
    use proto::model::TaskState;

    use std::collections::BTreeMap;

    use super::*;

    fn task(n: u8, desired: TaskState) -> Task {
        Task {
            slot: u64::from(n) + 1,
            node_id: Some("a".parse().unwrap()),
            desired,
            ..Task::new(format!("t{n}").parse().unwrap(), "s1".parse().unwrap(), "web".into())
        }
    }

    fn set(generation: u64, tasks: &BTreeMap<u8, TaskState>) -> Assigned {
        let tasks = tasks.iter().map(|(n, desired)| task(*n, *desired)).map(|t| (t.id.clone(), Arc::new(t)));
        let digest = EndpointDigest { count: generation, hash: 7 };
        Assigned {
            generation,
            tasks: tasks.collect(),
            digests: BTreeMap::from([("n1".parse().unwrap(), digest)]),
            ..Assigned::default()
        }
    }

    /// The message that a dispatcher sends for the difference between two sets.
    fn difference(before: &Assigned, after: &Assigned, from: u64) -> pb::AssignmentsMessage {
        pb::AssignmentsMessage {
            kind: Kind::Incremental.into(),
            applies_to: from.to_string(),
            results_in: (from + 1).to_string(),
            tasks: after
                .tasks
                .values()
                .filter(|t| before.tasks.get(&t.id) != Some(*t))
                .map(|t| pb::Task::from(&**t))
                .collect(),
            removed_tasks: before
                .tasks
                .keys()
                .filter(|id| !after.tasks.contains_key(*id))
                .map(ToString::to_string)
                .collect(),
            ..to_message(after)
        }
    }

    fn complete(set: &Assigned, results_in: u64) -> pb::AssignmentsMessage {
        pb::AssignmentsMessage { results_in: results_in.to_string(), ..to_message(set) }
    }

    #[test]
    fn members_outlive_a_session_only_if_the_leader_says_so() {
        let members = Arc::new([("a".parse().unwrap(), "192.0.2.1:7946".parse().unwrap())].into());
        let known = Assigned { roster: Some(Roster { members, ..Roster::default() }), ..Assigned::default() };
        for (same_members, left) in [(true, 1), (false, 0)] {
            let mut fold = Fold::new(known.clone());
            let roster = Some(pb::Roster { same_members, ..pb::Roster::default() });
            fold.apply(pb::AssignmentsMessage { roster, ..complete(&known, 1) }).unwrap();
            assert_eq!(fold.assigned().roster.as_ref().unwrap().members.len(), left);
        }
    }

    #[test]
    fn broken_chains_and_managers_that_lag_are_refused() {
        let old = set(5, &BTreeMap::from([(1, TaskState::Running)]));
        let new = set(9, &BTreeMap::from([(2, TaskState::Running)]));
        let at = |generation| Fence { epoch: 0, generation };
        let mut fold = Fold::new(new.clone());
        assert_eq!(fold.apply(complete(&old, 1)), Err(FoldError::Stale { offered: at(5), known: at(9) }));
        let first = difference(&old, &new, 3);
        assert!(
            matches!(fold.apply(first.clone()), Err(FoldError::ChainBreak { .. })),
            "no complete set yet"
        );
        fold.apply(complete(&new, 1)).unwrap();
        assert!(matches!(fold.apply(first), Err(FoldError::ChainBreak { .. })));
        assert_eq!(*fold.assigned(), new, "what is refused changes nothing");
    }

    #[test]
    fn a_new_epoch_is_newer_whatever_its_index() {
        let tasks = BTreeMap::from([(1, TaskState::Running)]);
        let (before, lagging) = (set(150, &tasks), Assigned { epoch: 7, ..set(101, &tasks) });
        let mut fold = Fold::new(before.clone());
        fold.apply(complete(&lagging, 1)).unwrap();
        assert_eq!(*fold.assigned(), lagging);
        assert_eq!(from_message(to_message(&lagging)).unwrap(), lagging, "as on disk");
        let stale = FoldError::Stale { offered: before.fence(), known: lagging.fence() };
        assert_eq!(fold.apply(complete(&before, 1)), Err(stale.clone()), "a manager that was left behind");
        assert_eq!(stale.to_string(), "assignments of entry 150 refused: 101 of epoch 7 is known already");
    }

    proptest! {
        #[test]
        fn increments_lead_where_the_complete_set_does(
            steps in proptest::collection::vec(
                proptest::collection::btree_map(
                    0u8..6,
                    prop_oneof![Just(TaskState::Ready), Just(TaskState::Running), Just(TaskState::Shutdown)],
                    0..6,
                ),
                1..8,
            ),
        ) {
            let sets: Vec<_> = steps.iter().enumerate().map(|(i, tasks)| set(i as u64 + 1, tasks)).collect();
            let mut fold = Fold::new(Assigned::default());
            fold.apply(complete(&sets[0], 0)).unwrap();
            for (i, pair) in sets.windows(2).enumerate() {
                fold.apply(difference(&pair[0], &pair[1], i as u64)).unwrap();
            }
            let last = sets.last().unwrap();
            prop_assert_eq!(fold.assigned(), last);
            // The set is also unchanged by its own encoding.
            let again = from_message(to_message(last)).unwrap();
            prop_assert_eq!(&again, last);
        }
    }
}
