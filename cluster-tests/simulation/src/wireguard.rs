//! A model of the kernel's WireGuard, with the relay rules in its namespace. It outlives the daemon, but not a power failure.

use std::{net::SocketAddr, time::Instant};

use kernel::{KernelError, WireguardObserved, WireguardPeer, shared_port::Datagram};
use membership::VpnSpec;
use proto::model::{Port, VpnNumber, WireguardKey};
use rand::RngExt;
use tokio::sync::mpsc;

use crate::{
    net::{Inner, Net},
    site::{Arrival, WIREGUARD_PORT},
    udp,
};

/// The counter of the trace for the probes of paths, and their answers.
pub const PROBES: &str = "WireGuard probes";
/// Each packet counts as a full one, so that none is taken for the device's upkeep.
const PACKET_BYTES: u64 = 1500;

pub struct Wireguard {
    pub own: VpnNumber,
    /// The nodes for which it relays.
    others: Vec<VpnNumber>,
    device: WireguardObserved,
}

impl Inner {
    /// The way of a packet to an inner address, or to the port of a relay.
    pub fn carry_inside(&mut self, from: usize, port: Port, to: SocketAddr) -> Option<Arrival> {
        let (own, number) = (self.hosts[from].wireguard.as_ref()?.own, VpnNumber::of(to.ip())?);
        let peers = &mut self.hosts[from].wireguard.as_mut()?.device.peers;
        if let Some(peer) = peers.values_mut().find(|peer| peer.addrs.contains(&number.host())) {
            peer.sent += PACKET_BYTES;
        }
        if to.ip() == number.host() {
            let host = if number == own { from } else { self.tunnel(from, number, true)? };
            return Some(Arrival { host, source: SocketAddr::new(own.host(), port) });
        }
        let relay = self.tunnel(from, number, false)?;
        let others = &self.hosts[relay].wireguard.as_ref()?.others;
        let receiver =
            *others.iter().find(|other| number.relay_to(**other) == to).filter(|_| others.contains(&own))?;
        Some(Arrival { host: self.tunnel(relay, receiver, false)?, source: number.relay_to(own) })
    }

    /// The host at which a packet for this peer is decrypted. That one follows the sender's endpoint.
    fn tunnel(&mut self, from: usize, to: VpnNumber, may_relay: bool) -> Option<usize> {
        let Wireguard { own, device, .. } = self.hosts[from].wireguard.as_ref()?;
        let (own, own_key) = (*own, device.key?);
        let (key, peer) = device.peers.iter().find(|(_, peer)| peer.addrs.contains(&to.host()))?;
        let (key, has_session) = (*key, peer.has_handshake);
        let endpoint =
            peer.endpoint.filter(|endpoint| may_relay || VpnNumber::of(endpoint.ip()).is_none())?;
        let Arrival { host, source } = self.carry(from, WIREGUARD_PORT, endpoint)?;
        let far = &mut self.hosts[host].wireguard.as_mut()?.device;
        let entry = far.peers.get_mut(&own_key).filter(|_| far.key == Some(key))?;
        entry.endpoint = Some(source);
        entry.received += 1;
        let is_allowed = entry.addrs.contains(&own.host());
        if !(has_session && entry.has_handshake) {
            self.carry(host, WIREGUARD_PORT, source).filter(|back| back.host == from)?;
            for (host, key) in [(from, key), (host, own_key)] {
                self.hosts[host].wireguard.as_mut()?.device.peers.get_mut(&key)?.has_handshake = true;
            }
        }
        is_allowed.then_some(host)
    }

    /// The devices send to all their peers, which also begins handshakes.
    pub fn keep_alive(&mut self, host: usize) {
        let peers = self.hosts[host].wireguard.iter().flat_map(|wireguard| wireguard.device.peers.values());
        let numbers: Vec<_> =
            peers.filter_map(|peer| peer.addrs.iter().find_map(|addr| VpnNumber::of(*addr))).collect();
        for number in numbers {
            self.tunnel(host, number, true);
        }
    }
}

/// A daemon's handle of its host's device.
pub struct Device {
    net: Net,
    host: usize,
    seen: WireguardObserved,
    probes: mpsc::Receiver<udp::Datagram>,
}

impl Device {
    pub fn open(net: Net, host: usize) -> Self {
        Self { probes: net.bind(host, WIREGUARD_PORT), net, host, seen: WireguardObserved::default() }
    }

    fn change(&mut self, change: impl FnOnce(&mut WireguardObserved)) {
        let mut inner = self.net.inner();
        if let Some(wireguard) = &mut inner.hosts[self.host].wireguard {
            change(&mut wireguard.device);
            self.seen.clone_from(&wireguard.device);
        }
    }
}

fn new_device() -> WireguardObserved {
    WireguardObserved {
        key: Some(WireguardKey(rand::rng().random())),
        port: WIREGUARD_PORT,
        ..Default::default()
    }
}

impl vpn::Device for Device {
    fn reconcile(&mut self, VpnSpec { table, .. }: &VpnSpec, _: Instant) -> Result<(), KernelError> {
        let slot = &mut self.net.inner().hosts[self.host].wireguard;
        let device = slot.take().map_or_else(new_device, |running| running.device);
        self.seen.clone_from(&device);
        *slot = Some(Wireguard {
            own: table.own.number,
            others: table.peers.iter().map(|peer| peer.number).collect(),
            device,
        });
        Ok(())
    }

    fn seen(&self) -> &WireguardObserved {
        &self.seen
    }

    fn is_blocked(&self) -> bool {
        false
    }

    fn set_peers(&mut self, wanted: &[WireguardPeer]) -> Result<(), KernelError> {
        let mut is_new = false;
        self.change(|device| {
            device.peers.retain(|key, _| wanted.iter().any(|peer| peer.key == *key));
            for peer in wanted {
                let entry = device.peers.entry(peer.key).or_default();
                is_new |= !entry.has_handshake && peer.endpoint.is_some();
                entry.endpoint = peer.endpoint.or(entry.endpoint);
                entry.addrs.clone_from(&peer.addrs);
            }
        });
        if is_new {
            self.net.inner().keep_alive(self.host);
        }
        Ok(())
    }

    fn renew_key(&mut self) -> Result<(), KernelError> {
        self.change(|device| *device = new_device());
        self.net.inner().trace.count("WireGuard keys renewed", 1);
        Ok(())
    }

    fn send(&self, Datagram { remote, payload, .. }: &Datagram) {
        self.net.inner().trace.count(PROBES, 1);
        self.net.send_datagram(self.host, WIREGUARD_PORT, *remote, payload.clone());
    }

    async fn receive(&mut self) -> Datagram {
        let Some((remote, payload)) = self.probes.recv().await else { return std::future::pending().await };
        if VpnNumber::of(remote.ip()).is_some() {
            self.net.inner().trace.count("probes through a relay", 1);
        }
        Datagram { remote, local: None, payload }
    }
}
