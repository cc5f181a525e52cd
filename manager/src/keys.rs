//! Symmetric keys shared by all nodes, for gossip and encrypted overlays.
//!
//! Key rings: three keys per subsystem, of which the second newest is used to encrypt. So every node has the newest key
//! before anyone uses it, and the oldest still decrypts messages in transit (swarmkit `manager/keymanager`).
//! After a rotation of the root CA, the rings turn as fast as the nodes follow, until no old key is left.

use proto::model::{ConditionCode, KeySubsystem, Millis, NetworkKey, NodeState, ProbeKey, Timestamp};

use crate::{
    control_loop::Plan,
    store::{command::Command, state::State},
};

/// Number of keys per subsystem.
pub const RING: usize = 3;
/// Length of a key in bytes: AES-128.
pub const KEY_LEN: usize = 16;
/// Time between rotations.
pub const ROTATION: Millis = Millis::secs(12 * 3600);
/// Minimum time between rotations when a node has used up a key early: long enough for all nodes to receive the previous
/// rotation, and much shorter than the rest of the key's life.
pub const WORN_ROTATION: Millis = Millis::secs(5 * 60);
/// Upper bound of the random initial Lamport time.
pub const INITIAL_SKEW: u64 = 1 << 16;

const SUBSYSTEMS: [KeySubsystem; 2] = [KeySubsystem::Gossip, KeySubsystem::Data];

/// The key rings of a new cluster and their Lamport clock. `fill` fills a key with random bytes.
pub fn initial(skew: u64, fill: &mut dyn FnMut(&mut [u8])) -> (Vec<NetworkKey>, u64) {
    let mut keys = Vec::new();
    let mut clock = skew % INITIAL_SKEW;
    for _ in 0..RING {
        clock += 1;
        keys.extend(SUBSYSTEMS.map(|subsystem| draw(subsystem, clock, fill)));
    }
    (keys, clock)
}

/// Rotates the key rings: each subsystem gets a new key and drops its oldest beyond [`RING`].
pub fn rotated(keys: &[NetworkKey], clock: u64, fill: &mut dyn FnMut(&mut [u8])) -> (Vec<NetworkKey>, u64) {
    let newest = keys.iter().map(|k| k.lamport).max().unwrap_or_default();
    let clock = clock.max(newest) + 1;
    let mut rings = Vec::new();
    for subsystem in SUBSYSTEMS {
        let mut ring: Vec<NetworkKey> = keys.iter().filter(|k| k.subsystem == subsystem).cloned().collect();
        ring.push(draw(subsystem, clock, fill));
        ring.sort_by_key(|k| k.lamport);
        rings.extend(ring.split_off(ring.len().saturating_sub(RING)));
    }
    (rings, clock)
}

fn draw(subsystem: KeySubsystem, lamport: u64, fill: &mut dyn FnMut(&mut [u8])) -> NetworkKey {
    let mut key = vec![0; KEY_LEN];
    fill(&mut key);
    NetworkKey { subsystem, lamport, key }
}

/// Rotates the keys every `period`. A new leader starts the period again, as in Swarm.
#[derive(Debug)]
pub struct KeyManager {
    period: Millis,
    /// The last observed Lamport clock, and since when it has that value.
    seen: Option<(u64, Timestamp)>,
}

impl KeyManager {
    /// A key manager with the given period, usually [`ROTATION`].
    pub fn new(period: Millis) -> Self {
        Self { period, seen: None }
    }

    /// Creates the first key rings of a cluster, and rotates them when due.
    pub fn plan(&mut self, state: &State, now: Timestamp, fill: &mut dyn FnMut(&mut [u8])) -> Plan {
        let mut plan = Plan::default();
        let Some(cluster) = &state.cluster else { return plan };
        if cluster.network_keys.is_empty() {
            let mut skew = [0; 8];
            fill(&mut skew);
            let (keys, clock) = initial(u64::from_be_bytes(skew), fill);
            plan.push(Command::SetNetworkKeys { keys, clock });
            return plan;
        }
        if cluster.key_renewal.is_some()
            && !state.nodes.values().any(|node| node.lacks_keys(cluster.key_clock))
        {
            let (keys, clock) = rotated(&cluster.network_keys, cluster.key_clock, fill);
            let mut secret = ProbeKey::default();
            fill(&mut secret.0);
            plan.push(Command::RenewKeys { keys, clock, secret });
            return plan;
        }
        let since = match self.seen {
            // A clock that was ahead must not put the rotation off for as long.
            Some((clock, since)) if clock == cluster.key_clock => since.min(now),
            _ => now,
        };
        self.seen = Some((cluster.key_clock, since));
        // Ignores nodes that are down: they use no keys, and could not withdraw their fault.
        let up = state.nodes.values().filter(|node| node.status.state == NodeState::Ready);
        let is_worn = up.flat_map(|node| &node.conditions).any(|c| c.kind.code() == ConditionCode::KeyWorn);
        let due = since.after(if is_worn { self.period.min(WORN_ROTATION) } else { self.period });
        if now < due {
            plan.wake(due);
        } else {
            let (keys, clock) = rotated(&cluster.network_keys, cluster.key_clock, fill);
            plan.push(Command::SetNetworkKeys { keys, clock });
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use proto::model::Condition;

    use super::*;
    use crate::{store::command::ObjectId, tests::fixture};

    fn counter() -> impl FnMut(&mut [u8]) {
        let mut n = 0u8;
        move |bytes| {
            n += 1;
            bytes.fill(n);
        }
    }

    fn primary(keys: &[NetworkKey], subsystem: KeySubsystem) -> &NetworkKey {
        let mut ring: Vec<&NetworkKey> = keys.iter().filter(|k| k.subsystem == subsystem).collect();
        ring.sort_by_key(|k| k.lamport);
        ring[1]
    }

    #[test]
    fn the_next_primary_is_known_before_it_is_used() {
        let mut fill = counter();
        let (mut keys, mut clock) = initial(70_000, &mut fill);
        assert_eq!(keys.len(), 2 * RING);
        assert!(clock < INITIAL_SKEW + 3);
        assert!(keys.iter().all(|k| k.key.len() == KEY_LEN && k.lamport <= clock));
        for _ in 0..5 {
            let before = keys.clone();
            (keys, clock) = rotated(&keys, clock, &mut fill);
            assert_eq!(keys.len(), 2 * RING);
            for subsystem in SUBSYSTEMS {
                assert!(
                    before.contains(primary(&keys, subsystem)),
                    "all nodes had it before it became primary"
                );
                assert!(
                    keys.contains(primary(&before, subsystem)),
                    "what was sent before can still be opened"
                );
            }
        }
    }

    #[test]
    fn a_rotation_is_due_once_per_period() {
        let mut state = fixture::state();
        let mut manager = KeyManager::new(Millis::secs(10));
        let mut fill = counter();
        let first = manager.plan(&state, Timestamp(0), &mut fill);
        fixture::apply(&mut state, first.commands, Timestamp(0));
        let at = |seconds: u64| Timestamp(0).after(Millis::secs(seconds));
        assert_eq!(
            manager.plan(&state, at(1), &mut fill),
            Plan { commands: Vec::new(), next_at: Some(at(11)) }
        );
        assert!(manager.plan(&state, at(10), &mut fill).commands.is_empty());
        let rotation = manager.plan(&state, at(11), &mut fill).commands;
        assert_eq!(rotation.len(), 1);
        assert!(fixture::apply(&mut state, rotation, at(11)).iter().all(Result::is_ok));
        assert_eq!(manager.plan(&state, at(12), &mut fill).next_at, Some(at(22)));
    }

    #[test]
    fn rotation_is_due_a_period_after_the_clock_was_set_back() {
        let mut state = fixture::state();
        let (mut manager, mut fill) = (KeyManager::new(Millis::secs(10)), counter());
        let at = |seconds: u64| Timestamp(0).after(Millis::secs(seconds));
        let first = manager.plan(&state, at(9000), &mut fill);
        fixture::apply(&mut state, first.commands, at(9000));
        assert_eq!(manager.plan(&state, at(9000), &mut fill).next_at, Some(at(9010)));
        assert_eq!(manager.plan(&state, at(1), &mut fill).next_at, Some(at(11)));
        assert_eq!(manager.plan(&state, at(11), &mut fill).commands.len(), 1);
    }

    #[test]
    fn a_key_that_a_node_has_worn_out_is_replaced_early() {
        let mut state = fixture::state();
        fixture::add_nodes(&mut state, &["n1"]);
        let (mut manager, mut fill) = (KeyManager::new(ROTATION), counter());
        let at = |seconds: u64| Timestamp(0).after(Millis::secs(seconds));
        let first = manager.plan(&state, at(0), &mut fill);
        fixture::apply(&mut state, first.commands, at(0));
        assert_eq!(manager.plan(&state, at(0), &mut fill).next_at, Some(at(12 * 3600)));
        let condition =
            Condition { kind: ConditionCode::KeyWorn.into(), message: "worn".into(), since: at(1000) };
        let object = ObjectId::Node(fixture::node_id("n1"));
        fixture::apply(&mut state, vec![Command::SetCondition { object, condition }], at(1000));
        let rotation = manager.plan(&state, at(1000), &mut fill).commands;
        assert_eq!(rotation.len(), 1);
        fixture::apply(&mut state, rotation, at(1000));
        // The node reports the worn key until it has received the new ones.
        assert_eq!(manager.plan(&state, at(1001), &mut fill).next_at, Some(at(1301)));
        fixture::report_node(&mut state, "n1", NodeState::Down);
        assert_eq!(manager.plan(&state, at(1001), &mut fill).next_at, Some(at(1001 + 12 * 3600)));
    }
}
