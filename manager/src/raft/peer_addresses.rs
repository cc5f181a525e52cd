//! Addresses of the other managers. They are only hints, since managers are identified by their certificates. There are
//! up to three per member: from Raft's configuration, from its own messages, and from the daemon (by gossip). They are
//! tried in turn until one answers.

use std::{
    collections::HashMap,
    fmt,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};
use proto::model::NodeId;

use super::Member;

/// How long an address may fail before the next one is tried. A new connection over a slow link needs several round
/// trips.
const PATIENCE: Duration = Duration::from_secs(1);
/// How often a member is tried on the other side of the swarm's WireGuard, if gossip has it there.
const CROSSING_INTERVAL: Duration = Duration::from_secs(10);

/// Looks up a node's address in other sources than the managers' state.
pub type AddressLookup = Arc<dyn Fn(&NodeId) -> Option<IpAddr> + Send + Sync>;

/// A lookup without results.
pub fn no_hints() -> AddressLookup {
    Arc::new(|_| None)
}

/// The addresses of each manager. Clones share one list.
#[derive(Clone)]
pub(crate) struct PeerAddresses {
    hints: AddressLookup,
    lines: Arc<Mutex<HashMap<u64, AddressHints>>>,
}

/// Addresses of one member.
#[derive(Debug, Default)]
struct AddressHints {
    /// The address in use.
    current: Option<SocketAddr>,
    /// The address in its last message.
    said: Option<SocketAddr>,
    /// Since when `current` has failed.
    failing: Option<Instant>,
    crossed_at: Option<Instant>,
}

impl fmt::Debug for PeerAddresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.lines().fmt(f)
    }
}

impl PeerAddresses {
    pub(crate) fn new(hints: AddressLookup) -> Self {
        Self { hints, lines: Arc::default() }
    }

    fn lines(&self) -> MutexGuard<'_, HashMap<u64, AddressHints>> {
        self.lines.lock()
    }

    /// The address to use for a member now.
    pub(crate) fn of(&self, raft_id: u64, member: &Member) -> Option<SocketAddr> {
        let configured = member.addr?;
        let hinted = member.node_id.as_ref().and_then(|id| (self.hints)(id));
        let mut lines = self.lines();
        let line = lines.entry(raft_id).or_default();
        let hinted = hinted.map(|ip| SocketAddr::new(ip, configured.port()));
        hinted.inspect(|hinted| line.follow_across(*hinted, Instant::now()));
        let candidates: Vec<SocketAddr> =
            [Some(configured), line.said, hinted].into_iter().flatten().collect();
        Some(line.choose(&candidates, configured, Instant::now()))
    }

    /// Records that the member answered.
    pub(crate) fn answered(&self, raft_id: u64) {
        self.lines().entry(raft_id).or_default().failing = None;
    }

    /// Records that the member did not answer at its current address.
    pub(crate) fn silent(&self, raft_id: u64) {
        self.lines().entry(raft_id).or_default().failing.get_or_insert_with(Instant::now);
    }

    /// Records the address that a member sent. It need not be verified: whoever connects to it checks the certificate.
    pub(crate) fn said(&self, raft_id: u64, addr: SocketAddr) {
        let mut lines = self.lines();
        let line = lines.entry(raft_id).or_default();
        if line.said != Some(addr) {
            line.said = Some(addr);
            if line.failing.is_some() {
                (line.current, line.failing) = (Some(addr), None);
            }
        }
    }
}

impl AddressHints {
    /// A manager listens on both sides, so its old address never fails.
    fn follow_across(&mut self, hinted: SocketAddr, now: Instant) {
        let is_across = self
            .current
            .is_some_and(|current| !proto::model::VpnNumber::are_on_one_side(current.ip(), hinted.ip()));
        if is_across && self.crossed_at.is_none_or(|at| now >= at + CROSSING_INTERVAL) {
            (self.current, self.failing, self.crossed_at) = (Some(hinted), None, Some(now));
        }
    }

    fn choose(&mut self, candidates: &[SocketAddr], first: SocketAddr, now: Instant) -> SocketAddr {
        let at = self.current.and_then(|c| candidates.iter().position(|a| *a == c));
        let (Some(current), Some(at)) = (self.current, at) else {
            (self.current, self.failing) = (Some(first), None);
            return first;
        };
        if self.failing.is_none_or(|since| now.duration_since(since) < PATIENCE) {
            return current;
        }
        let others = candidates[at + 1..].iter().chain(&candidates[..at]);
        let next = others.copied().find(|a| *a != current).unwrap_or(current);
        (self.current, self.failing) = (Some(next), Some(now));
        next
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;

    fn addr(host: u8) -> SocketAddr {
        SocketAddr::from(([192, 0, 2, host], 2377))
    }

    #[test]
    fn a_silent_address_gives_way_to_the_next_and_comes_round_again() {
        let (mut line, start) = (AddressHints::default(), Instant::now());
        let all = [addr(1), addr(2), addr(3)];
        assert_eq!(line.choose(&all, addr(1), start), addr(1));
        line.failing = Some(start);
        assert_eq!(line.choose(&all, addr(1), start + PATIENCE / 2), addr(1), "not in haste");
        let seen: Vec<_> = (1..=3).map(|n| line.choose(&all, addr(1), start + PATIENCE * n)).collect();
        assert_eq!(seen, [addr(2), addr(3), addr(1)]);
        assert_eq!(line.choose(&[addr(4)], addr(4), start), addr(4), "an address that nobody names is left");
    }

    #[test]
    fn what_a_member_says_is_believed_while_it_is_not_reached() {
        let node = NodeId::random();
        let member = Member { node_id: Some(node.clone()), addr: Some(addr(1)) };
        let places = PeerAddresses::new(no_hints());
        assert_eq!(places.of(7, &member), Some(addr(1)));
        places.said(7, addr(2));
        assert_eq!(places.of(7, &member), Some(addr(1)), "it answers where it is");
        places.silent(7);
        places.said(7, addr(3));
        assert_eq!(places.of(7, &member), Some(addr(3)));
        let hint = IpAddr::from([192, 0, 2, 9]);
        let places = PeerAddresses::new(Arc::new(move |id| (*id == node).then_some(hint)));
        assert_eq!(places.of(7, &member), Some(addr(1)));
        places.lines().get_mut(&7).unwrap().failing = Some(Instant::now() - PATIENCE * 2);
        assert_eq!(places.of(7, &member), Some(addr(9)));
    }
}
