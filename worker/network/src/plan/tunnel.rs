//! WireGuard-encrypted overlays. Their frames leave through the WireGuard device, or not at all.
//!
//! The device is alone in a namespace without another way out; only its own UDP socket, which carries encrypted packets, is
//! in the host's namespace. The VXLAN devices of these overlays have their sockets in that namespace, too. So clear text
//! never reaches the host's routes, firewall and programs, and no firewall rule is involved.
//!
//! Nodes use the same addresses in that namespace as outside. Each address is bound to the key that its node has published.
//! If the whole swarm is inside WireGuard, these overlays share that device, and `plan/vpn.rs` sets its addresses and peers.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use kernel::{IpFamily, Links, NamespaceScope, Route, Scope, Step, WireguardCounts, WireguardPeer};
use proto::model::{SubnetAddr, VpnNumber, WireguardEnd, WireguardKey};

use super::{Focus, Planner, Unit, UnitKey, diff::Diff};
use crate::desired::{NodeDesired, Tunnel};

/// The WireGuard device in its namespace.
pub const DEVICE: &str = "wg0";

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

/// The device with its addresses, as the namespace's default route.
pub(super) fn set_up(d: &mut Diff<'_>, port: proto::model::Port, mtu: u32, addrs: &[IpAddr]) {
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

/// The address in the device's namespace of the node with this data-path address.
pub(super) fn addr_of(vtep: IpAddr) -> IpAddr {
    VpnNumber::of(vtep).map_or(vtep, VpnNumber::device)
}

pub(super) fn plan(p: &Planner<'_>, focus: &Focus) -> Option<Unit> {
    let tunnel = selected(p.desired, focus)?;
    let mut unit = Unit::new(UnitKey::Tunnel);
    let (ns, own) = (&tunnel.ns, p.desired.underlay.addr);
    let seen = p.observed.ns(ns);
    let mut d = Diff { ns, seen, steps: &mut unit.steps };
    if p.desired.underlay.vpn.is_some() || d.link(super::vpn::HOST_LINK).is_some() {
        return Some(unit);
    }
    d.netns(&p.observed.stale);
    set_up(&mut d, tunnel.port, tunnel.mtu, &[own]);
    let device = seen.and_then(|seen| seen.wireguard.as_ref());

    let none = BTreeMap::new();
    let known = device.map_or(&none, |device| &device.peers);
    for (addr, peer) in &tunnel.peers {
        let Some(end) = peer.end else { continue };
        // The kernel follows a peer whose port changes, but not if both sides change at once.
        let is_known = |seen: &WireguardCounts| {
            seen.addrs.iter().eq([addr]) && seen.endpoint.is_some_and(|at| at.port() == end.port)
        };
        if !known.get(&end.key).is_some_and(is_known) {
            d.steps.push(set_peer(tunnel, *addr, end));
        }
    }

    let keys: BTreeSet<WireguardKey> = tunnel.peers.values().filter_map(|peer| Some(peer.end?.key)).collect();
    // A node that has not published a key since its start may still have its previous one.
    let is_open = |seen: &WireguardCounts| {
        let peer = seen.addrs.iter().find_map(|addr| tunnel.peers.get(addr));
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
    let peer = WireguardPeer::at(end.key, (addr, end.port).into(), addr);
    Step::SetWireguardPeer { ns: tunnel.ns.clone(), link: DEVICE.into(), peer }
}

fn del_peer(tunnel: &Tunnel, key: WireguardKey) -> Step {
    Step::DelWireguardPeer { ns: tunnel.ns.clone(), link: DEVICE.into(), key }
}
