//! Distributes the slots of a published port over its backends.
//!
//! For each new flow the kernel picks a slot, at random or by the client's address, and looks up the slot's backend.

use std::collections::BTreeMap;

use super::rulesets::{CLIENT_SLOTS, MOST_SLOTS};
use crate::desired::{MeshBackend, MeshTargets};

/// The least number of slots if services share a port. No share deviates by more than a thousandth.
const SHARED_SLOTS: u32 = 1024;
/// Where a backend has several slots, it has so many at least, so that none gets more than an eighth more than another.
const SLOTS_PER_BACKEND: usize = 8;

/// The backend of each slot, for one family; empty without backends.
pub(super) fn slots(to: &MeshTargets, v4: bool) -> Vec<&MeshBackend> {
    let mut shares: Vec<(i64, Vec<&MeshBackend>)> = Vec::new();
    for (weight, backends) in &to.shares {
        let backends: Vec<&MeshBackend> = backends.iter().filter(|b| b.addr.is_ipv4() == v4).collect();
        if !backends.is_empty() {
            shares.push((i64::from(*weight), backends));
        }
    }
    let count: usize = shares.iter().map(|(_, backends)| backends.len()).sum();
    let least = u32::try_from(SLOTS_PER_BACKEND * count).unwrap_or(u32::MAX).min(MOST_SLOTS);
    let slots = match (to.client_affinity, shares.as_mut_slice()) {
        (_, []) => return Vec::new(),
        (true, _) => CLIENT_SLOTS.into_iter().find(|slots| *slots >= least).unwrap_or(MOST_SLOTS),
        (false, [(_, backends)]) => return std::mem::take(backends),
        (false, _) => least.next_power_of_two().max(SHARED_SLOTS),
    };
    let owners = deal(&shares.iter().map(|(weight, _)| *weight).collect::<Vec<_>>(), slots);
    let mut drawn = vec![0usize; shares.len()];
    let mut table = Vec::with_capacity(slots as usize);
    for (slot, owner) in (0..slots).zip(owners) {
        let backends = &shares[owner].1;
        let backend = if to.client_affinity {
            backends.iter().max_by_key(|backend| score(backend.replica_key, slot)).copied()
        } else {
            backends.get(drawn[owner] % backends.len()).copied()
        };
        drawn[owner] += 1;
        table.extend(backend);
    }
    table
}

/// Orders backends so that each has the slot that it `had`, as far as there are as many slots. The others fill the holes. So the kernel
/// is told of one slot for a backend that comes, and of two for one that goes.
pub(super) fn keeping_slots<'a, T: Ord + Clone + 'a>(
    backends: Vec<T>,
    had: impl Iterator<Item = Option<&'a T>>,
) -> Vec<T> {
    let mut unplaced = BTreeMap::<T, usize>::new();
    for backend in backends {
        *unplaced.entry(backend).or_default() += 1;
    }
    let stays = |had: Option<&'a T>| {
        let count = unplaced.get_mut(had?)?;
        *count = count.checked_sub(1)?;
        had.cloned()
    };
    let slots: Vec<Option<T>> = had.map(stays).collect();
    let mut others = unplaced.into_iter().flat_map(|(backend, count)| std::iter::repeat_n(backend, count));
    slots.into_iter().filter_map(|slot| slot.or_else(|| others.next())).collect()
}

/// Distributes slots by weight, evenly mixed (nginx' smooth weighted round robin): the next slot goes to the share that is
/// most behind.
fn deal(weights: &[i64], slots: u32) -> Vec<usize> {
    // A share without a weight is the only one.
    let weights: Vec<i64> = weights.iter().map(|weight| (*weight).max(1)).collect();
    let total: i64 = weights.iter().sum();
    let mut credit = vec![0i64; weights.len()];
    let next = |_| {
        credit.iter_mut().zip(&weights).for_each(|(credit, weight)| *credit += weight);
        let first = (0..credit.len()).max_by_key(|share| (credit[*share], std::cmp::Reverse(*share)));
        let first = first.unwrap_or_default();
        credit[first] -= total;
        first
    };
    (0..slots).map(next).collect()
}

/// The score of a backend for a slot; the highest one gets it (rendezvous hashing). So adding or removing a backend changes
/// only its own slots. Mixed like in splitmix64.
fn score(replica_key: u64, slot: u32) -> u64 {
    let mut x = replica_key ^ u64::from(slot).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backends(places: std::ops::Range<u8>) -> Vec<MeshBackend> {
        let one = |replica_key: u8| MeshBackend {
            replica_key: replica_key.into(),
            addr: [10, 0, 0, replica_key].into(),
            port: 80,
        };
        places.map(one).collect()
    }

    fn counts(to: &MeshTargets) -> BTreeMap<u64, usize> {
        let mut counts = BTreeMap::new();
        slots(to, true).iter().for_each(|b| *counts.entry(b.replica_key).or_default() += 1);
        counts
    }

    #[test]
    fn one_service_has_a_slot_for_each_task() {
        let to = MeshTargets { shares: vec![(0, backends(1..4))], client_affinity: false };
        assert_eq!(counts(&to), [(1, 1), (2, 1), (3, 1)].into());
        assert_eq!(slots(&to, false).len(), 0);
        let nobody = MeshTargets { shares: vec![(3, vec![])], client_affinity: true };
        assert_eq!(slots(&nobody, true).len(), 0);
    }

    #[test]
    fn backends_keep_their_slots_and_the_last_fills_a_hole() {
        let after = |backends: &[u8]| {
            keeping_slots(backends.to_vec(), [4, 2, 3, 1].iter().map(Some).chain([None]).take(backends.len()))
        };
        assert_eq!(after(&[1, 2, 3, 4]), [4, 2, 3, 1]);
        assert_eq!(after(&[0, 1, 2, 3, 4]), [4, 2, 3, 1, 0]);
        assert_eq!(after(&[1, 3, 4]), [4, 1, 3]);
        assert_eq!(after(&[2, 2, 3, 4]), [4, 2, 3, 2], "two tasks at one address");
    }

    #[test]
    fn weights_are_kept_whatever_the_number_of_tasks() {
        let shares = vec![(1, backends(1..2)), (2, backends(2..4)), (7, backends(4..5)), (9, vec![])];
        let counts = counts(&MeshTargets { shares, client_affinity: false });
        for (replica_key, wanted) in [(1, 0.1), (2, 0.1), (3, 0.1), (4, 0.7)] {
            let part = counts[&replica_key] as f64 / 1024.0;
            assert!((part - wanted).abs() < 0.001, "{replica_key}: {part}");
        }
    }

    #[test]
    fn clients_stay_when_others_come_and_go() {
        let table = |places| {
            let to = MeshTargets { shares: vec![(0, backends(places))], client_affinity: true };
            slots(&to, true).into_iter().copied().collect::<Vec<_>>()
        };
        let (three, five) = (table(1..4), table(1..6));
        assert_eq!((three.len(), five.len()), (1024, 1024));
        let moved = three
            .iter()
            .zip(&five)
            .filter(|(a, b)| a != b)
            .inspect(|(_, b)| assert!(b.replica_key > 3))
            .count();
        // Two of five tasks are new, so they get two fifths of the slots.
        assert!((350..470).contains(&moved), "{moved} of 1024");
        assert!(
            counts(&MeshTargets { shares: vec![(0, backends(1..6))], client_affinity: true })
                .values()
                .all(|n| (160..260).contains(n))
        );
    }
}
