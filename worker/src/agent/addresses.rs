//! Which managers' addresses a node tries, and in what order.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use rand::seq::IteratorRandom;

/// How long there must have been no session before the addresses from `swarm join` are tried again. Shorter than the time after
/// which the managers replace a silent node's tasks: for a node behind a load balancer, these may be the only way to them.
pub(super) const RECALL_GIVEN: Duration = Duration::from_secs(8);

/// The managers' addresses to try after `silence` without a session. `listed`: those that the managers have sent. `own`: that
/// of this node's own manager. `given`: those from `swarm join`.
pub(super) fn to_try(
    listed: BTreeSet<SocketAddr>,
    own: Option<SocketAddr>,
    given: &[SocketAddr],
    silence: Duration,
) -> BTreeSet<SocketAddr> {
    // A given manager may have been removed since. Its certificate remains valid for a while, and it could assign tasks. But
    // if all others have new addresses, one that was given may be the only way back.
    let recalled = if listed.is_empty() || silence >= RECALL_GIVEN { given } else { &[] };
    listed.into_iter().chain(own).chain(recalled.iter().copied()).collect()
}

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
    fn given_managers_are_tried_first_and_last() {
        let [own] = addrs([9]);
        let (given, short) = (addrs([1]), RECALL_GIVEN / 2);
        let tried = |listed: &[SocketAddr], own, silence| {
            to_try(listed.iter().copied().collect(), own, &given, silence)
        };
        assert_eq!(tried(&[], None, Duration::ZERO), set([1]), "before the first session");
        assert_eq!(tried(&[], Some(own), Duration::ZERO), set([1, 9]));
        assert_eq!(tried(&addrs([2, 3]), None, short), set([2, 3]), "it may have been removed");
        assert_eq!(tried(&addrs([2, 3]), Some(own), short), set([2, 3, 9]));
        assert_eq!(tried(&addrs([1, 2]), None, short), set([1, 2]), "it is still a manager");
        assert_eq!(tried(&addrs([2, 3]), None, RECALL_GIVEN), set([1, 2, 3]), "the others are gone");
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
