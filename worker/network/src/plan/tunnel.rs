//! WireGuard-encrypted overlays. Their frames leave through the WireGuard device, or not at all.
//!
//! The device is alone in a namespace without another way out; only its own UDP socket, which carries encrypted packets, is
//! in the host's namespace. The VXLAN devices of these overlays have their sockets in that namespace, too. So clear text
//! never reaches the host's routes, firewall and programs, and no firewall rule is involved.
//!
//! Nodes use the same addresses in that namespace as outside. Each address is bound to the key that its node has published.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use kernel::{IpFamily, Links, NamespaceScope, Route, Scope, Step, WireguardCounts, WireguardPeer};
use proto::model::{SubnetAddr, WireguardEnd, WireguardKey};

use super::{Focus, Planner, Unit, UnitKey, diff::Diff};
use crate::desired::{NodeDesired, Tunnel};

/// The WireGuard device in its namespace.
const DEVICE: &str = "wg0";

/// Adds the units that differ between two desired states. Returns whether the tunnel is no longer needed.
pub(super) fn between(old: &NodeDesired, new: &NodeDesired, keys: &mut BTreeSet<UnitKey>) -> bool {
    if old.tunnel != new.tunnel {
        keys.insert(UnitKey::Tunnel);
    }
    old.tunnel.is_some() && new.tunnel.is_none()
}

fn selected<'a>(desired: &'a NodeDesired, focus: &Focus) -> Option<&'a Tunnel> {
    desired.tunnel.as_ref().filter(|_| focus.includes(&UnitKey::Tunnel))
}

/// Adds what has to be observed for a plan.
pub(super) fn add_scope(desired: &NodeDesired, focus: &Focus, scope: &mut Scope) {
    if let Some(tunnel) = selected(desired, focus) {
        scope.namespaces.entry(tunnel.ns.clone()).or_default().wireguard = Some(DEVICE.into());
    }
}

/// Observes only the device.
pub fn device(tunnel: &Tunnel) -> Scope {
    let wanted =
        NamespaceScope { links: Links::NONE, wireguard: Some(DEVICE.into()), ..NamespaceScope::default() };
    Scope { namespaces: [(tunnel.ns.clone(), wanted)].into(), ..Scope::default() }
}

pub(super) fn plan(p: &Planner<'_>, focus: &Focus) -> Option<Unit> {
    let tunnel = selected(p.desired, focus)?;
    let mut unit = Unit::new(UnitKey::Tunnel);
    let (ns, own) = (&tunnel.ns, p.desired.underlay.addr);
    let seen = p.observed.ns(ns);
    let mut d = Diff { ns, seen, steps: &mut unit.steps };
    d.netns(&p.observed.stale);

    let link = d.link(DEVICE);
    let device = seen.and_then(|seen| seen.wireguard.as_ref());
    let is_whole = device.is_some_and(|device| device.key.is_some() && device.port == tunnel.port);
    if !is_whole || !link.is_some_and(|link| link.up) {
        let (name, port) = (DEVICE.to_owned(), tunnel.port);
        d.steps.push(Step::CreateWireguard { ns: ns.clone(), name, port, mtu: tunnel.mtu });
    }
    d.mtu(DEVICE, link, tunnel.mtu);
    d.addrs(DEVICE, link, &[SubnetAddr::single(own)].into());
    d.routes(&[Route::on_link(IpFamily::of(own).all(), DEVICE)].into(), |_| true);

    let none = BTreeMap::new();
    let known = device.map_or(&none, |device| &device.peers);
    for (addr, peer) in &tunnel.peers {
        let Some(end) = peer.end else { continue };
        // The kernel follows a peer whose port changes, but not if both sides change at once.
        let is_known = |seen: &WireguardCounts| (seen.addr, seen.port) == (Some(*addr), end.port);
        if !known.get(&end.key).is_some_and(is_known) {
            d.steps.push(set_peer(tunnel, *addr, end));
        }
    }

    let keys: BTreeSet<WireguardKey> = tunnel.peers.values().filter_map(|peer| Some(peer.end?.key)).collect();
    // A node that has not published a key since its start may still have its previous one.
    let is_open = |seen: &WireguardCounts| {
        let peer = seen.addr.and_then(|addr| tunnel.peers.get(&addr));
        peer.is_some_and(|peer| peer.end.is_none())
    };
    let gone = known.iter().filter(|(key, seen)| !keys.contains(*key) && !is_open(seen));
    d.steps.extend(gone.map(|(key, _)| del_peer(tunnel, *key)));
    Some(unit)
}

/// Makes the kernel forget the sessions and handshakes of the node at `addr`.
pub fn reset_peer(tunnel: &Tunnel, addr: IpAddr) -> Vec<Step> {
    let end = tunnel.peers.get(&addr).and_then(|peer| peer.end);
    end.into_iter().flat_map(|end| [del_peer(tunnel, end.key), set_peer(tunnel, addr, end)]).collect()
}

fn set_peer(tunnel: &Tunnel, addr: IpAddr, end: WireguardEnd) -> Step {
    let peer = WireguardPeer { key: end.key, endpoint: (addr, end.port).into(), addr };
    Step::SetWireguardPeer { ns: tunnel.ns.clone(), link: DEVICE.into(), peer }
}

fn del_peer(tunnel: &Tunnel, key: WireguardKey) -> Step {
    Step::DelWireguardPeer { ns: tunnel.ns.clone(), link: DEVICE.into(), key }
}
