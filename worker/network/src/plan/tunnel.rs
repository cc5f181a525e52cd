//! WireGuard-encrypted overlays. Their frames leave through the WireGuard device, or not at all.
//!
//! The device is alone in a namespace without another way out; only its own UDP socket, which carries encrypted packets, is
//! in the host's namespace. The VXLAN devices of these overlays have their sockets in that namespace, too. So clear text
//! never reaches the host's routes, firewall and programs, and no firewall rule is involved.
//!
//! Nodes use the same addresses in that namespace as outside. Each address is bound to the key that its node has published.
//! If the swarm has a VPN, these overlays use its device as it is.

use std::{collections::BTreeSet, net::IpAddr};

use kernel::{Scope, Step, WireguardCounts, WireguardObserved, WireguardPeer};
use proto::model::{VpnNumber, WireguardEnd, WireguardKey};

use super::{
    Focus, Planner, Unit, UnitKey,
    diff::Diff,
    wireguard::{self, DEVICE},
};
use crate::desired::{NodeDesired, Tunnel};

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
    wireguard::set_up(&mut d, tunnel.port, tunnel.mtu, &[own]);
    let absent = WireguardObserved::default();
    let device = seen.and_then(|seen| seen.wireguard.as_ref()).unwrap_or(&absent);
    let wanted: Vec<_> =
        tunnel.peers.iter().filter_map(|(addr, peer)| wanted_peer(*addr, peer.end, device)).collect();
    d.steps.extend(wireguard::peers(ns, &wanted, device));
    Some(unit)
}

fn wanted_peer(addr: IpAddr, end: Option<WireguardEnd>, device: &WireguardObserved) -> Option<WireguardPeer> {
    // A node that has not published a key since its start may still have its previous one. The kernel follows a peer
    // whose port changes, but not if both sides change at once.
    let is_valid = |(key, seen): &(&WireguardKey, &WireguardCounts)| match end {
        None => seen.addrs.contains(&addr),
        Some(end) => {
            **key == end.key
                && seen.addrs.iter().eq([&addr])
                && seen.endpoint.is_some_and(|at| at.port() == end.port)
        }
    };
    match device.peers.iter().find(is_valid) {
        Some((key, seen)) => Some(WireguardPeer::unchanged(*key, seen)),
        None => Some(published_peer(addr, end?)),
    }
}

fn published_peer(addr: IpAddr, end: WireguardEnd) -> WireguardPeer {
    WireguardPeer::at(end.key, (addr, end.port).into(), addr)
}

/// Makes the kernel forget the sessions and handshakes of the node at `addr`.
pub fn reset_peer(tunnel: &Tunnel, addr: IpAddr) -> Vec<Step> {
    let end = tunnel.peers.get(&addr).and_then(|peer| peer.end);
    end.into_iter().flat_map(|end| wireguard::reset_peer(&tunnel.ns, published_peer(addr, end))).collect()
}
