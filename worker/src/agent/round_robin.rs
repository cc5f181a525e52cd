//! The order in which a node tries its managers for a session.

use std::{collections::BTreeSet, net::SocketAddr};

use rand::seq::IteratorRandom;

/// The addresses that have failed since the last session, the latest last.
#[derive(Debug, Default)]
pub(super) struct RoundRobin(Vec<SocketAddr>);

impl RoundRobin {
    /// A random address that has not failed, which spreads the nodes over the managers. Later rounds keep the order of the first,
    /// so that a manager that has come back waits for one attempt at each of the others at most.
    pub(super) fn next(&self, candidates: &BTreeSet<SocketAddr>) -> Option<SocketAddr> {
        let untried = candidates.iter().filter(|addr| !self.0.contains(addr)).choose(&mut rand::rng());
        untried.or_else(|| self.0.iter().find(|addr| candidates.contains(addr))).copied()
    }

    pub(super) fn failed(&mut self, addr: SocketAddr) {
        self.0.retain(|other| *other != addr);
        self.0.push(addr);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addrs<const N: usize>(hosts: [u8; N]) -> [SocketAddr; N] {
        hosts.map(|host| ([192, 0, 2, host], 2377).into())
    }

    fn set<const N: usize>(hosts: [u8; N]) -> BTreeSet<SocketAddr> {
        addrs(hosts).into()
    }

    #[test]
    fn round_robin_tries_each_manager_once_between_two_attempts_at_another() {
        let (mut order, all) = (RoundRobin::default(), set([1, 2, 3, 4, 5]));
        let mut attempt =
            |candidates: &BTreeSet<SocketAddr>| order.next(candidates).inspect(|addr| order.failed(*addr));
        let tried: Vec<_> = (0..20).map(|_| attempt(&all).unwrap()).collect();
        assert!(tried.windows(5).all(|round| all == round.iter().copied().collect()), "{tried:?}");
        let [new] = addrs([9]);
        assert_eq!(attempt(&set([1, 2, 9])), Some(new), "a new one comes first");
        assert_eq!(attempt(&set([9])), Some(new), "the only one is tried again");
        assert_eq!(attempt(&set([])), None);
    }
}
