//! The one planner of a node's WireGuard device.
//!
//! While the swarm has a VPN, the crate `vpn` owns the device, and the reconciler only reads it. Otherwise it exists only for
//! encrypted overlays, and is a unit of the reconciler, so that it is ready before their first frame.

use std::net::IpAddr;

use kernel::{IpFamily, Links, NamespaceScope, Ns, Route, Scope, Step, WireguardObserved, WireguardPeer};
use proto::model::{Port, SubnetAddr, WireguardKey};

use super::diff::Diff;

/// The device's name in its namespace.
pub const DEVICE: &str = "wg0";

/// What [`peers`] needs.
pub fn scope(ns: &Ns) -> Scope {
    let device = NamespaceScope {
        links: Links::NONE,
        without_tables: true,
        wireguard: Some(DEVICE.into()),
        ..NamespaceScope::default()
    };
    Scope { namespaces: [(ns.clone(), device)].into(), ..Scope::default() }
}

/// The device with its addresses, as the namespace's default route.
pub(super) fn set_up(d: &mut Diff<'_>, port: Port, mtu: u32, addrs: &[IpAddr]) {
    let link = d.link(DEVICE);
    let device = d.seen.and_then(|seen| seen.wireguard.as_ref());
    let is_whole = device.is_some_and(|device| device.key.is_some() && device.port == port);
    if !is_whole || !link.is_some_and(|link| link.up) {
        d.steps.push(Step::CreateWireguard { ns: d.ns.clone(), name: DEVICE.into(), port, mtu });
    }
    d.mtu(DEVICE, link, mtu);
    d.addrs(DEVICE, link, &addrs.iter().copied().map(SubnetAddr::single).collect());
    let routes = addrs.iter().map(|own| Route::on_link(IpFamily::of(*own).all(), DEVICE));
    d.routes(&routes.collect(), |route| route.dev == DEVICE);
}

/// Makes `wanted` the device's only peers. They are set first, so that an address passes from an old key to a new one at once.
pub fn peers(ns: &Ns, wanted: &[WireguardPeer], device: &WireguardObserved) -> Vec<Step> {
    let is_set = |peer: &WireguardPeer| {
        let seen = device.peers.get(&peer.key);
        seen.is_some_and(|seen| seen.addrs == peer.addrs && peer.endpoint.or(seen.endpoint) == seen.endpoint)
    };
    let changed = wanted.iter().filter(|peer| !is_set(peer)).map(|peer| set_peer(ns, peer.clone()));
    let gone = device.peers.keys().filter(|key| wanted.iter().all(|peer| peer.key != **key));
    changed.chain(gone.map(|key| delete_peer(ns, *key))).collect()
}

/// Makes the kernel forget the peer's sessions and handshakes.
pub(super) fn reset_peer(ns: &Ns, peer: WireguardPeer) -> [Step; 2] {
    [delete_peer(ns, peer.key), set_peer(ns, peer)]
}

pub fn renew_key(ns: &Ns) -> Step {
    Step::RenewWireguardKey { ns: ns.clone(), link: DEVICE.into() }
}

fn set_peer(ns: &Ns, peer: WireguardPeer) -> Step {
    Step::SetWireguardPeer { ns: ns.clone(), link: DEVICE.into(), peer }
}

fn delete_peer(ns: &Ns, key: WireguardKey) -> Step {
    Step::DelWireguardPeer { ns: ns.clone(), link: DEVICE.into(), key }
}
