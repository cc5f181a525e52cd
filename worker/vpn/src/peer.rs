//! Another node as a peer of this one's device. Pure.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::{Duration, Instant},
};

use kernel::{WireguardCounts, WireguardObserved, WireguardPeer};
use proto::model::{VpnNumber, VpnPeer, VpnStage, WireguardKey};

use crate::paths::Paths;

/// Keeps NAT open while the daemons are away. Linux forgets a flow after 30 s at the earliest.
const KEEPALIVE_SECS: u16 = 15;
/// How long the node with the higher number leaves the first handshake to the other.
const HANDSHAKE_PRECEDENCE: Duration = Duration::from_millis(1500);
/// A handshake and a keepalive. If the device has sent more between two looks, it has sent a packet.
const UPKEEP_BYTES: u64 = 148 + 32;

pub struct Peer {
    pub listed: VpnPeer,
    pub paths: Paths,
    key: Option<WireguardKey>,
    /// Since when its device has had this node's key.
    knows_us_since: Option<Instant>,
    /// The bytes from it, and when they have last grown.
    received: (u64, Option<Instant>),
    /// The bytes to it at the last look, and whether there was a packet among them since its last probe.
    sent: u64,
    is_busy: bool,
}

impl Peer {
    pub fn new(listed: VpnPeer, now: Instant) -> Self {
        Self {
            listed,
            paths: Paths::new(now),
            key: None,
            knows_us_since: None,
            received: (0, None),
            sent: 0,
            is_busy: false,
        }
    }

    pub fn endpoints(&self) -> &[SocketAddr] {
        self.listed.outer.as_ref().map_or(&[], |outer| &outer.endpoints)
    }

    /// What the device has for it.
    pub fn entry<'a>(
        &self,
        device: &'a WireguardObserved,
    ) -> Option<(&'a WireguardKey, &'a WireguardCounts)> {
        device.peers.get_key_value(&self.key?)
    }

    /// Whether packets can pass, as far as the device knows.
    pub fn has_session(&self, device: &WireguardObserved) -> bool {
        self.entry(device).is_some_and(|(_, entry)| entry.has_handshake && !entry.addrs.is_empty())
    }

    /// Whether packets reach it directly. A relay needs no daemon, so the device is asked instead of the probes.
    pub fn can_relay(&self, device: &WireguardObserved) -> bool {
        let endpoint = self.entry(device).and_then(|(_, entry)| entry.endpoint);
        self.has_session(device) && endpoint.is_some_and(|endpoint| VpnNumber::of(endpoint.ip()).is_none())
    }

    /// Whether its device sends, while its daemon has answered no probe that was sent `since` then.
    pub fn is_unattended(&self, since: Instant, now: Instant) -> bool {
        let silence = Duration::from_secs(3 * u64::from(KEEPALIVE_SECS));
        self.paths.latest_answer(now).is_none_or(|answer| answer.asked_at < since)
            && self.received.1.is_some_and(|at| now < at + silence)
    }

    /// The probes to send now, each with its source.
    pub fn due(
        &mut self,
        device: &WireguardObserved,
        idle_time: Duration,
        now: Instant,
    ) -> Vec<(SocketAddr, Option<Ipv4Addr>)> {
        let sent = self.entry(device).map_or(0, |(_, entry)| entry.sent);
        self.is_busy |= sent.saturating_sub(self.sent) > UPKEEP_BYTES;
        self.sent = sent;
        let idle_time = if self.is_busy { Duration::ZERO } else { idle_time };
        let due = self.paths.due(self.has_session(device), idle_time, now);
        self.is_busy &= due.is_empty();
        due
    }

    /// Returns whether that is news.
    pub fn set_knows_us(&mut self, knows_us: bool, now: Instant) -> bool {
        let before = self.knows_us_since;
        self.knows_us_since = knows_us.then(|| before.unwrap_or(now));
        self.knows_us_since != before
    }

    /// What the device should have for it; none until its key is known.
    ///
    /// WireGuard repeats a lost handshake only after five seconds, and two that cross are both lost. So at first the entry is only
    /// a key, which lets a handshake in but begins none. One node completes it as soon as the other has its key, the other later.
    pub fn wanted(
        &mut self,
        own: VpnNumber,
        stage: VpnStage,
        device: &WireguardObserved,
        now: Instant,
    ) -> Option<WireguardPeer> {
        let VpnPeer { number, outer, .. } = &self.listed;
        let outer = outer.as_ref().filter(|_| stage != VpnStage::Complete).map(|outer| outer.data_path);
        let addrs: BTreeSet<IpAddr> =
            [number.host(), number.containers(), number.device()].into_iter().chain(outer).collect();
        let adopted = || {
            device.peers.iter().find(|(_, entry)| entry.addrs.contains(&number.host())).map(|(key, _)| *key)
        };
        let key = self.paths.latest_answer(now).map(|answer| answer.key).or(self.key).or_else(adopted)?;
        if self.key.replace(key) != Some(key) {
            self.knows_us_since = self.knows_us_since.map(|_| now);
        }
        let entry = device.peers.get(&key);
        if let Some(entry) = entry.filter(|entry| entry.received != self.received.0) {
            self.received = (entry.received, Some(now));
        }

        // Without a path, the device keeps what it has: only the other daemon may be away.
        let endpoint = self.paths.current().map(|(endpoint, _)| endpoint);
        let delay = if own < *number { Duration::ZERO } else { HANDSHAKE_PRECEDENCE };
        let may_begin = endpoint.is_some() && self.knows_us_since.is_some_and(|since| now >= since + delay);
        Some(match may_begin || entry.is_some_and(|entry| entry.has_handshake || !entry.addrs.is_empty()) {
            true => WireguardPeer { key, endpoint, addrs, keepalive_secs: KEEPALIVE_SECS },
            false => WireguardPeer { key, endpoint: None, addrs: BTreeSet::new(), keepalive_secs: 0 },
        })
    }
}
