//! Monitors encryption between nodes by the kernel's counters: if something from a node was decrypted, both have the same
//! keys and packets arrive.
//!
//! To have something to count, each node regularly sends a probe to the others. There are no answers, since the other side
//! does the same: each node reports the direction towards itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use gossip::{Generation, PeerView};
use kernel::{EspId, Ns, Observed, Step, VxlanProbe};
use proto::model::{OverlayEncryption, Timestamp, Vni, WireguardKey};

use crate::{
    desired::{NodeDesired, PairKey, Underlay},
    plan::tunnel,
};

/// Interval between probes while nothing arrives: each tick of the reconciler.
const PROBE_INTERVAL_SILENT: Duration = Duration::from_millis(900);
/// Interval between probes otherwise.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// In a large swarm that interval grows by this for each node, so that a node's probes do not. The two times below grow with it.
const TURN: Duration = Duration::from_millis(250);
/// How long a decrypted packet counts as proof: six probes.
const HEARD_TIMEOUT: Duration = Duration::from_secs(30);
/// When silence becomes a finding: after two probes, with time to spare.
const OVERDUE: Duration = Duration::from_secs(13);
/// ESP allows 2^32 packets per key, then the kernel stops (RFC 4303, 3.3.3). At half of that, new keys are requested from
/// the managers.
const WORN: u64 = 1 << 31;

/// Status of each node for which frames are encrypted.
#[derive(Debug, Default)]
pub(super) struct Pairs {
    seen: BTreeMap<PairKey, Seen>,
    worn: bool,
}

/// Identifies a counter in the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Counter {
    /// Packets decrypted by this XFRM state.
    State(EspId),
    /// Bytes received from the WireGuard peer with this key.
    Key(WireguardKey),
}

#[derive(Debug, Default)]
struct Seen {
    /// The counters at the last look; none before the first.
    decrypted: Option<BTreeMap<Counter, u64>>,
    /// When the counters last changed.
    heard: Option<(Instant, Timestamp)>,
    probed: Option<Instant>,
    /// Since when the node is alive, and should be sending probes.
    expected: Option<Instant>,
    /// When its WireGuard peer was last made anew.
    reset: Option<Instant>,
    /// The last start of its daemon.
    generation: Generation,
    /// How much longer than usual the probes between the two are apart.
    extra_pause: Duration,
}

impl Seen {
    /// A time that is meant for the usual interval.
    fn scaled(&self, time: Duration) -> Duration {
        time.mul_f64(1.0 + self.extra_pause.div_duration_f64(PROBE_INTERVAL))
    }

    fn is_heard(&self, now: Instant) -> bool {
        self.heard.is_some_and(|(at, _)| now.duration_since(at) < self.scaled(HEARD_TIMEOUT))
    }
}

/// The kernel's counters for another node, if they were observed.
fn counts(desired: &NodeDesired, seen: &Observed, (by, other): PairKey) -> Option<BTreeMap<Counter, u64>> {
    match by {
        OverlayEncryption::Esp => {
            let esp = seen.ns(&Ns::Host)?.esp.as_ref()?;
            let from = esp.states.iter().filter(|(id, _)| id.src == other);
            Some(from.map(|(id, state)| (Counter::State(*id), state.packets)).collect())
        }
        OverlayEncryption::Wireguard => {
            let device = seen.ns(&desired.tunnel.as_ref()?.ns)?.wireguard.as_ref()?;
            let from = device.peers.iter().filter(|(_, peer)| peer.addrs.contains(&other));
            Some(from.map(|(key, peer)| (Counter::Key(*key), peer.received)).collect())
        }
    }
}

/// The step that sends a probe to another node; none if there is nothing to encrypt it with.
fn probe(desired: &NodeDesired, (by, to): PairKey, vni: Vni) -> Option<Step> {
    let Underlay { addr, local, port, .. } = desired.underlay;
    let (ns, from, mark) = match by {
        OverlayEncryption::Esp => {
            (Ns::Host, local, desired.encryption.as_ref()?.pairs.get(&to)?.policy?.mark)
        }
        OverlayEncryption::Wireguard => (desired.tunnel.as_ref()?.ns.clone(), addr, 0),
    };
    Some(Step::SendProbe { ns, probe: VxlanProbe { from, to, port, vni, mark } })
}

impl Pairs {
    /// Processes observed counters.
    pub fn update(&mut self, desired: &NodeDesired, observed: &Observed, (now, clock): (Instant, Timestamp)) {
        let wanted: BTreeSet<PairKey> = desired.encrypted_pairs().map(|(pair, _)| pair).collect();
        self.seen.retain(|pair, _| wanted.contains(pair));
        for pair in wanted {
            let seen = self.seen.entry(pair).or_default();
            let Some(counts) = counts(desired, observed, pair) else { continue };
            // A flushed state starts again from zero, so fewer packets also count as new ones.
            let differ = |before: &BTreeMap<Counter, u64>| {
                counts.iter().any(|(counter, n)| *n > 0 && before.get(counter) != Some(n))
            };
            if seen.decrypted.as_ref().is_some_and(differ) {
                if !seen.is_heard(now) {
                    // The other node has its keys now, but may have missed our earlier probes.
                    seen.probed = None;
                }
                seen.heard = Some((now, clock));
            }
            seen.decrypted = Some(counts);
        }
        if let Some(esp) = observed.ns(&Ns::Host).and_then(|host| host.esp.as_ref()) {
            let in_use = desired.pairs().filter_map(|(_, pair)| pair.policy);
            let mut ids = in_use.map(|policy| EspId { src: policy.src, dst: policy.dst, spi: policy.spi });
            self.worn = ids.any(|id| esp.states.get(&id).is_some_and(|state| state.packets >= WORN));
        }
    }

    /// Sends a probe at once to new WireGuard peers. Of two nodes, the one that learns about the other last succeeds; the
    /// other's handshake has failed by then, and would only be repeated after five seconds.
    pub fn probe_new_peers(&mut self, steps: &[Step]) {
        for step in steps {
            if let Step::SetWireguardPeer { peer, .. } = step
                && let Some(addr) = peer.addrs.first()
                && let Some(seen) = self.seen.get_mut(&(OverlayEncryption::Wireguard, *addr))
            {
                seen.probed = None;
            }
        }
    }

    /// Makes the WireGuard peers of nodes anew that are alive but not heard. The kernel refuses a handshake that is dated
    /// before the peer's latest one, so a clock that was ahead would lock its node out until that time has come.
    pub fn resets(&mut self, desired: &NodeDesired, now: Instant) -> Vec<Step> {
        let Some(tunnel) = &desired.tunnel else { return Vec::new() };
        let mut steps = Vec::new();
        for addr in tunnel.peers.keys() {
            let Some(seen) = self.seen.get_mut(&(OverlayEncryption::Wireguard, *addr)) else { continue };
            let Some(expected) = seen.expected.filter(|_| !seen.is_heard(now)) else { continue };
            if now.duration_since(seen.reset.map_or(expected, |reset| reset.max(expected))) >= HEARD_TIMEOUT {
                seen.reset = Some(now);
                steps.extend(tunnel::reset_peer(tunnel, *addr));
            }
        }
        steps
    }

    /// The probes that are due.
    pub fn probes(&mut self, desired: &NodeDesired, now: Instant) -> Vec<Step> {
        let mut steps = Vec::new();
        for (pair, segment) in desired.encrypted_pairs() {
            let (Some(step), Some(seen)) = (probe(desired, pair, segment), self.seen.get_mut(&pair)) else {
                continue;
            };
            let pause = if seen.is_heard(now) { seen.scaled(PROBE_INTERVAL) } else { PROBE_INTERVAL_SILENT };
            if seen.probed.is_some_and(|at| now.duration_since(at) < pause) {
                continue;
            }
            seen.probed = Some(now);
            steps.push(step);
        }
        steps
    }

    /// Notes which of the nodes are alive.
    pub fn expect(&mut self, view: &PeerView, now: Instant) {
        if self.seen.is_empty() {
            return;
        }
        let alive: BTreeMap<_, _> =
            view.nodes.values().filter(|n| n.alive && n.settled).map(|n| (n.vtep, n)).collect();
        let round = TURN.saturating_mul(u32::try_from(view.nodes.len()).unwrap_or(u32::MAX));
        for ((_, other), seen) in &mut self.seen {
            let node = alive.get(other);
            seen.expected = node.map(|_| seen.expected.unwrap_or(now));
            let Some(node) = node else { continue };
            seen.extra_pause =
                if node.paces_probes { round.saturating_sub(PROBE_INTERVAL) } else { Duration::ZERO };
            // A daemon that has started has heard nobody yet.
            if std::mem::replace(&mut seen.generation, node.generation) != node.generation {
                seen.probed = None;
            }
        }
    }

    /// The nodes whose probes should have arrived.
    pub fn overdue(&self, now: Instant) -> Vec<PairKey> {
        let is_overdue = |seen: &Seen| {
            let is_old = |at: Instant| now.duration_since(at) >= seen.scaled(OVERDUE);
            seen.expected.is_some_and(is_old) && seen.heard.is_none_or(|(at, _)| is_old(at))
        };
        self.seen.iter().filter(|(_, seen)| is_overdue(seen)).map(|(pair, _)| *pair).collect()
    }

    /// Whether something from that node was decrypted recently.
    pub fn is_heard(&self, other: &PairKey, now: Instant) -> bool {
        self.seen.get(other).is_some_and(|seen| seen.is_heard(now))
    }

    /// When that was last the case for each node; none = not since this start.
    pub fn verified(&self) -> BTreeMap<PairKey, Option<Timestamp>> {
        self.seen.iter().map(|(other, seen)| (*other, seen.heard.map(|(_, clock)| clock))).collect()
    }

    /// Whether a key has been used for half of the packets that it allows.
    pub fn is_worn(&self) -> bool {
        self.worn
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use std::{
        net::{IpAddr, Ipv4Addr},
        sync::Arc,
    };

    use gossip::EndpointState;
    use kernel::{
        NsObserved, WireguardCounts, WireguardObserved,
        esp::{EspCounts, EspObserved},
    };

    use super::*;
    use crate::{fixture::World, services::ServiceTable};

    const OTHER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 2));

    /// A node with a task on an encrypted network, on which node b has a task too.
    fn desired(by: OverlayEncryption) -> NodeDesired {
        let mut w = World::new();
        w.encrypt("app", by);
        w.service("web", &["10.0.1.2"], 0, &[]);
        for (slot, node) in [(1, "a"), (2, "b")] {
            w.task("web", slot, node, 10 + slot as u32, EndpointState::Ready);
        }
        let table = Arc::new(ServiceTable::compute(&w.assigned, &w.view, &w.member.me));
        NodeDesired::compute(Some(w.swarm()), &w.local, table)
    }

    /// The state of the kernel after it has decrypted `decrypted` packets of the other node, and encrypted `encrypted`
    /// with each key.
    fn observed(desired: &NodeDesired, decrypted: u64, encrypted: u64) -> Observed {
        let count = |id: &EspId| EspCounts {
            packets: if id.src == OTHER { decrypted } else { encrypted },
            ..EspCounts::default()
        };
        let states = desired.pairs().flat_map(|(_, pair)| &pair.states);
        let states = states.map(|state| (state.id, count(&state.id))).collect();
        let host = NsObserved {
            esp: Some(EspObserved { states, ..EspObserved::default() }),
            ..NsObserved::default()
        };
        let device = desired.tunnel.iter().map(|tunnel| {
            let key = tunnel.peers[&OTHER].end.unwrap().key;
            let counts =
                WireguardCounts { addrs: [OTHER].into(), received: decrypted, ..WireguardCounts::default() };
            let device = WireguardObserved { peers: [(key, counts)].into(), ..WireguardObserved::default() };
            (tunnel.ns.clone(), NsObserved { wireguard: Some(device), ..NsObserved::default() })
        });
        Observed { namespaces: device.chain([(Ns::Host, host)]).collect(), ..Observed::default() }
    }

    #[test]
    fn what_was_decrypted_verifies_and_probes_become_rare() {
        for by in [OverlayEncryption::Esp, OverlayEncryption::Wireguard] {
            let (desired, mut pairs, start) = (desired(by), Pairs::default(), Instant::now());
            let other = (by, OTHER);
            let at = |ms| start + Duration::from_millis(ms);
            let look = |pairs: &mut Pairs, ms, decrypted| {
                pairs.update(&desired, &observed(&desired, decrypted, 0), (at(ms), Timestamp(ms)));
                pairs.probes(&desired, at(ms)).len()
            };
            assert_eq!(look(&mut pairs, 0, 7), 1);
            assert!(!pairs.is_heard(&other, at(0)), "who knows when those came");
            assert_eq!((look(&mut pairs, 100, 7), look(&mut pairs, 1000, 7)), (0, 1));
            assert_eq!(pairs.verified(), [(other, None)].into());
            assert_eq!(look(&mut pairs, 1100, 8), 1, "at once: the other one may be waiting");
            assert_eq!(pairs.verified(), [(other, Some(Timestamp(1100)))].into());
            assert_eq!((look(&mut pairs, 2100, 9), look(&mut pairs, 6200, 9)), (0, 1));
            assert!(pairs.is_heard(&other, at(32_000)) && !pairs.is_heard(&other, at(32_200)));
            assert_eq!(look(&mut pairs, 40_000, 9), 1);
            assert_eq!(look(&mut pairs, 41_000, 9), 1, "it has fallen silent");
        }
    }

    #[test]
    fn wireguard_peer_is_reset_only_while_its_node_is_alive_and_silent() {
        let (desired, mut pairs, start) =
            (desired(OverlayEncryption::Wireguard), Pairs::default(), Instant::now());
        let (alive, dead) = (World::new().view, PeerView::default());
        let mut resets = |seconds, view, decrypted| {
            let now = start + Duration::from_secs(seconds);
            pairs.update(&desired, &observed(&desired, decrypted, 0), (now, Timestamp(0)));
            pairs.expect(view, now);
            !pairs.resets(&desired, now).is_empty()
        };
        assert!(!resets(0, &alive, 0) && !resets(20, &alive, 1) && !resets(49, &alive, 1));
        assert!(resets(50, &alive, 1));
        assert!(!resets(79, &alive, 0) && resets(80, &alive, 0));
        assert!(!resets(200, &dead, 0) && !resets(201, &alive, 0));
    }

    #[test]
    fn probes_are_rarer_in_a_large_swarm_unless_the_other_node_is_of_an_earlier_release() {
        for (paces_probes, expected) in [(true, 2), (false, 20)] {
            let (desired, mut pairs, start) =
                (desired(OverlayEncryption::Esp), Pairs::default(), Instant::now());
            let mut view = World::new().view;
            let other = view.nodes.values().find(|node| node.vtep == OTHER).unwrap().clone();
            for node in (0..200).map(|n| format!("n{n}").parse().unwrap()).chain([other.node.clone()]) {
                view.nodes.insert(node, Arc::new(gossip::NodeFact { paces_probes, ..(*other).clone() }));
            }
            let probes = (0..=100).map(|second| {
                let now = start + Duration::from_secs(second);
                pairs.update(&desired, &observed(&desired, second, 0), (now, Timestamp(0)));
                pairs.expect(&view, now);
                pairs.probes(&desired, now).len()
            });
            assert_eq!(probes.skip(1).sum::<usize>(), expected);
        }
    }

    #[test]
    fn a_key_is_worn_long_before_its_end() {
        let (desired, mut pairs) = (desired(OverlayEncryption::Esp), Pairs::default());
        for (encrypted, worn) in [(WORN - 1, false), (WORN, true)] {
            pairs.update(&desired, &observed(&desired, 0, encrypted), (Instant::now(), Timestamp(0)));
            assert_eq!(pairs.is_worn(), worn);
        }
    }
}
