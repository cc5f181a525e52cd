//! The thread that probes the paths, and tells the device which to use.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::{Duration, Instant},
};

use diagnosis::facts::{VpnFacts, VpnPath, VpnRoute};
use kernel::{KernelError, WireguardPeer, shared_port::Datagram};
use membership::VpnSpec;
use proto::model::{Port, VpnNumber, VpnStage};
use tokio::{sync::watch, time::sleep_until};

use crate::{
    Device,
    paths::{Answer, PATH_TIMEOUT, idle_time},
    peer::Peer,
    probe::{self, Probe},
};

const PASS_INTERVAL: Duration = Duration::from_millis(500);
/// The same while a handshake is expected.
const HANDSHAKE_INTERVAL: Duration = Duration::from_millis(40);
/// News that comes within this time shares a pass.
const NEWS_DELAY: Duration = Duration::from_millis(5);
/// How many relays are tried for a node. As many others take turns while there is no path.
const RELAYS: usize = 2;
const BLOCKED: &str =
    "the host's firewall drops what arrives on rn-wg; let it in, as by: ufw allow in on rn-wg";

/// Stamps of probes. They begin at a random number, so that answers to an earlier daemon mean nothing.
struct Clock {
    start: Instant,
    offset: u64,
}

impl Clock {
    fn stamp(&self) -> u64 {
        self.offset.wrapping_add(self.start.elapsed().as_micros() as u64)
    }

    fn recent(&self, stamp: u64, now: Instant) -> Option<Instant> {
        let at = self.start.checked_add(Duration::from_micros(stamp.wrapping_sub(self.offset)))?;
        (now.checked_duration_since(at)? < PATH_TIMEOUT).then_some(at)
    }
}

pub struct Actor<D> {
    port: Port,
    input: VpnSpec,
    device: D,
    /// A direct probe has come for an address that the machine does not have. It is known anew when its addresses change.
    is_translated: bool,
    /// Probes for them may still wait in the socket.
    former_addrs: Vec<IpAddr>,
    peers: BTreeMap<VpnNumber, Peer>,
    clock: Clock,
    key_generation: u64,
    /// Since when the key has been waiting for its renewal.
    key_due_since: Option<Instant>,
    passes: usize,
}

impl<D: Device> Actor<D> {
    pub fn new(port: Port, device: D, input: VpnSpec) -> Self {
        Self {
            device,
            is_translated: false,
            former_addrs: Vec::new(),
            peers: BTreeMap::new(),
            clock: Clock { start: Instant::now(), offset: rand::random() },
            key_generation: input.key_generation,
            key_due_since: None,
            passes: 0,
            port,
            input,
        }
    }

    /// Ends when `inputs` does.
    pub async fn run(mut self, mut inputs: watch::Receiver<VpnSpec>, status: watch::Sender<VpnFacts>) {
        let mut next_pass = Instant::now();
        loop {
            let is_news = tokio::select! {
                changed = inputs.changed() => {
                    let Ok(()) = changed else { return };
                    let input = inputs.borrow_and_update().clone();
                    if input.own_addrs != self.input.own_addrs {
                        self.is_translated = false;
                        self.former_addrs.clone_from(&self.input.own_addrs);
                    }
                    self.input = input;
                    true
                }
                datagram = self.device.receive() => self.hear(&datagram).unwrap_or(false),
                () = sleep_until(next_pass.into()) => {
                    let error = self.pass().err().map(|error| error.to_string());
                    let error = error.or_else(|| self.device.is_blocked().then(|| BLOCKED.into()));
                    let is_meeting = |peer: &Peer| peer.paths.current().is_some() && !peer.has_session(self.device.seen());
                    let is_urgent = error.is_none() && self.peers.values().any(is_meeting);
                    next_pass = Instant::now() + if is_urgent { HANDSHAKE_INTERVAL } else { PASS_INTERVAL };
                    self.report(error, &status);
                    false
                }
            };
            if is_news {
                next_pass = next_pass.min(Instant::now() + NEWS_DELAY);
            }
        }
    }

    fn pass(&mut self) -> Result<(), KernelError> {
        self.passes += 1;
        self.follow_table();
        let key = self.device.seen().key;
        self.device.reconcile(&self.input, Instant::now())?;
        let now = Instant::now();
        if self.key_generation != self.input.key_generation {
            self.try_key_renewal(now)?;
        }
        if self.device.seen().key != key {
            self.peers.values_mut().for_each(|peer| _ = peer.set_knows_us(false, now));
        }
        self.choose_paths(now);
        let wanted = self.wanted_peers(now);
        self.device.set_peers(&wanted)?;
        let idle_time = idle_time(self.peers.len());
        let due = Vec::from_iter(
            self.peers
                .iter_mut()
                .map(|(number, peer)| (*number, peer.due(self.device.seen(), idle_time, now))),
        );
        for (number, paths) in due {
            paths.into_iter().for_each(|(remote, local)| self.send(number, remote, local, None));
        }
        Ok(())
    }

    /// Only a daemon can tell its device of the new key. One may have just ended, so all are asked again first.
    fn try_key_renewal(&mut self, now: Instant) -> Result<(), KernelError> {
        let due_since = *self.key_due_since.get_or_insert_with(|| {
            self.peers.values_mut().for_each(|peer| peer.paths.hurry());
            now
        });
        if !self.peers.values().any(|peer| peer.is_unattended(due_since, now)) {
            self.device.renew_key()?;
            self.key_generation = self.input.key_generation;
            self.key_due_since = None;
            tracing::info!("WireGuard has a new key");
        }
        Ok(())
    }

    fn follow_table(&mut self) {
        let mut known = std::mem::take(&mut self.peers);
        for listed in &self.input.table.peers {
            let same = known.remove(&listed.number).filter(|peer| peer.listed.node == listed.node);
            let mut peer = same.unwrap_or_else(|| Peer::new(listed.clone(), Instant::now()));
            peer.listed.clone_from(listed);
            self.peers.insert(listed.number, peer);
        }
    }

    fn choose_paths(&mut self, now: Instant) {
        let device = self.device.seen();
        let mut relays = Vec::from_iter(self.peers.values().filter(|peer| peer.can_relay(device)));
        relays.sort_by_key(|peer| (!peer.paths.is_direct(), peer.listed.manager.is_none()));
        let relays = Vec::from_iter(relays.into_iter().map(|peer| peer.listed.number));
        for (number, peer) in &mut self.peers {
            let in_turn = if peer.paths.current().is_some() { 0 } else { RELAYS };
            let others = relays.iter().filter(|relay| *relay != number);
            let tried = others
                .clone()
                .take(RELAYS)
                .chain(others.cycle().skip(self.passes * RELAYS % relays.len().max(1)).take(in_turn));
            let roamed = peer.entry(device).and_then(|(_, entry)| entry.endpoint);
            let mut published = peer.endpoints().to_vec();
            if let Some(port) = published.first().map(SocketAddr::port).filter(|_| in_turn > 0) {
                published.extend(self.input.given_addrs.iter().map(|addr| SocketAddr::new(*addr, port)));
            }
            for endpoint in
                published.into_iter().chain(roamed).chain(tried.map(|relay| relay.relay_to(*number)))
            {
                peer.paths.suggest(endpoint, now);
            }
            peer.paths.choose(roamed, |relay| relays.contains(&relay), now);
        }
    }

    fn wanted_peers(&mut self, now: Instant) -> Vec<WireguardPeer> {
        let (table, device) = (&self.input.table, self.device.seen());
        let mut wanted = Vec::new();
        for peer in self.peers.values_mut() {
            let Some(entry) = peer.wanted(table.own.number, table.stage, device, now) else { continue };
            // The other node waits to hear that this device has its key.
            if !device.peers.contains_key(&entry.key) {
                peer.paths.hurry();
            }
            wanted.push(entry);
        }
        // Encrypted overlays may have peers whose daemons have not answered yet.
        for (key, entry) in device.peers.iter().filter(|_| table.stage != VpnStage::Complete) {
            let is_outside =
                !entry.addrs.is_empty() && entry.addrs.iter().all(|addr| VpnNumber::of(*addr).is_none());
            if is_outside && wanted.iter().all(|peer| peer.key != *key) {
                wanted.push(WireguardPeer::unchanged(*key, entry));
            }
        }
        wanted
    }

    /// Sends a probe, or the answer to one.
    fn send(&self, to: VpnNumber, remote: SocketAddr, local: Option<Ipv4Addr>, question: Option<&Probe>) {
        let (Some(peer), Some(sender_key)) = (self.peers.get(&to), self.device.seen().key) else { return };
        let (stamp, endpoint) =
            question.map_or((self.clock.stamp(), remote), |question| (question.stamp, question.endpoint));
        let receiver_key = peer.entry(self.device.seen()).map(|(key, _)| *key);
        let probe = Probe { is_answer: question.is_some(), stamp, endpoint, sender_key, receiver_key };
        if let Some(payload) = probe.seal(self.input.table.own.number, &peer.listed.key, rand::random()) {
            self.device.send(&Datagram { remote, local, payload });
        }
    }

    /// Returns whether the device may have to change; none if the datagram is ignored.
    fn hear(&mut self, Datagram { remote, local, payload }: &Datagram) -> Option<bool> {
        let (now, number) = (Instant::now(), probe::sender(payload)?);
        // Both legs of a relayed path have to be direct. Otherwise two neighbours may each take the other as their relay.
        if let Some(relay) = VpnNumber::of(remote.ip()) {
            self.peers.get(&relay).filter(|relay| relay.can_relay(self.device.seen()))?;
        }
        let peer = self.peers.get_mut(&number)?;
        let mut keys = std::iter::once(&peer.listed.key).chain(&peer.listed.other_key);
        let probe = keys.find_map(|key| Probe::open(payload, key))?;
        let is_news = peer.set_knows_us(probe.receiver_key == self.device.seen().key, now);
        if probe.is_answer {
            let asked_at = self.clock.recent(probe.stamp, now)?;
            peer.paths.was_answered(
                probe.endpoint,
                Answer { asked_at, round_trip: now - asked_at, key: probe.sender_key },
            );
            return Some(
                is_news || peer.paths.current().is_none_or(|(_, known)| known.key != probe.sender_key),
            );
        }
        let asked_at = probe.endpoint.ip();
        let is_own = self.input.own_addrs.contains(&asked_at) || self.former_addrs.contains(&asked_at);
        if !self.is_translated && !is_own && VpnNumber::of(asked_at).is_none() {
            tracing::info!(addr = %asked_at, "a probe has come for another address: this node is behind NAT");
            self.is_translated = true;
        }
        let needs_proof = peer.paths.was_probed(*remote, *local, probe.sender_key, now);
        // The answer goes first, so that the other node does not ask back in its turn.
        self.send(number, *remote, *local, Some(&probe));
        if needs_proof {
            self.send(number, *remote, *local, None);
        }
        Some(is_news)
    }

    fn report(&self, error: Option<String>, status: &watch::Sender<VpnFacts>) {
        let route = |peer: &Peer| {
            let (endpoint, answer) = peer.paths.current().filter(|_| peer.has_session(self.device.seen()))?;
            let relay = VpnNumber::of(endpoint.ip())
                .and_then(|relay| Some(self.peers.get(&relay)?.listed.hostname.clone()));
            let is_published = peer.listed.outer.is_none() || peer.endpoints().contains(&endpoint);
            Some(VpnRoute { endpoint, relay, is_published, rtt_micros: answer.round_trip.as_micros() as u64 })
        };
        let path = |peer: &Peer| VpnPath {
            node: peer.listed.node.clone(),
            hostname: peer.listed.hostname.clone(),
            route: route(peer),
        };
        let now = VpnFacts {
            port: self.port,
            is_translated: self.is_translated,
            error,
            paths: self.peers.values().map(path).collect(),
        };
        let before = status.send_replace(now.clone());
        if let Some(error) = now.error.as_ref().filter(|_| now.error != before.error) {
            tracing::error!(error, "cannot set WireGuard up; trying again");
        }
        let way = |route: Option<&VpnRoute>| route.map_or_else(|| "none".to_owned(), VpnRoute::way);
        for path in
            now.paths.iter().filter(|path| way(path.route.as_ref()) != way(before.route_to(&path.node)))
        {
            tracing::info!(node = %path.node, path = way(path.route.as_ref()), "a path has changed");
        }
    }
}
