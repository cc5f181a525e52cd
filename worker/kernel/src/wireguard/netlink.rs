//! The kernel's own WireGuard, by generic netlink.

use std::{
    net::{IpAddr, SocketAddr},
    os::fd::AsRawFd,
};

use proto::model::{Port, WireguardKey};
use rtnetlink::LinkWireguard;

use super::{KIND, Setting, WireguardCounts, WireguardObserved, WireguardPeer};
use crate::{
    error::Cause,
    link,
    linux::Namespace,
    netlink::{
        abi::*,
        socket::Socket,
        wire::{Message, addr, attrs, u16_of},
    },
    step::IpFamily,
};

fn genl(command: u8) -> [u8; GENL_HEADER] {
    // All commands here are of version 1.
    [command, 1, 0, 0]
}

/// The number of the generic netlink family. It changes each time the module is loaded.
fn family(socket: &mut Socket) -> Result<u16, Cause> {
    let mut ask = Message::new(GENL_ID_CTRL, 0, &genl(CTRL_CMD_GETFAMILY));
    ask.text(CTRL_ATTR_FAMILY_NAME, KIND);
    let mut number = None;
    let asked = socket.get(ask, |m| {
        let mut found = attrs(m.payload, GENL_HEADER);
        number = found.find(|(kind, _)| *kind == CTRL_ATTR_FAMILY_ID).map(|(_, value)| u16_of(value));
        Ok(())
    });
    match asked {
        Err(cause) if cause.errno() != Some(libc::ENOENT) => Err(cause),
        _ => number.ok_or(Cause::NoModule { device: KIND, module: KIND }),
    }
}

/// Reads one message; a device can need several.
pub(crate) fn read(payload: &[u8]) -> WireguardObserved {
    let mut seen = WireguardObserved::default();
    for (kind, value) in attrs(payload, GENL_HEADER) {
        match kind {
            WGDEVICE_A_PUBLIC_KEY => seen.key = value.try_into().ok().map(WireguardKey),
            WGDEVICE_A_LISTEN_PORT => seen.port = u16_of(value),
            WGDEVICE_A_PEERS => seen.peers.extend(attrs(value, 0).filter_map(|(_, peer)| read_peer(peer))),
            _ => {}
        }
    }
    seen
}

fn read_peer(peer: &[u8]) -> Option<(WireguardKey, WireguardCounts)> {
    let (mut key, mut counts) = (None, WireguardCounts::default());
    for (kind, value) in attrs(peer, 0) {
        match kind {
            WGPEER_A_PUBLIC_KEY => key = value.try_into().ok().map(WireguardKey),
            WGPEER_A_ENDPOINT => counts.endpoint = read_sockaddr(value),
            WGPEER_A_LAST_HANDSHAKE_TIME => counts.has_handshake = value.iter().any(|byte| *byte != 0),
            WGPEER_A_TX_BYTES => counts.sent = value.try_into().map_or(0, u64::from_ne_bytes),
            WGPEER_A_RX_BYTES => counts.received = value.try_into().map_or(0, u64::from_ne_bytes),
            WGPEER_A_ALLOWEDIPS => {
                let all = attrs(value, 0).flat_map(|(_, allowed)| attrs(allowed, 0));
                counts.addrs = all
                    .filter(|(kind, _)| *kind == WGALLOWEDIP_A_IPADDR)
                    .filter_map(|(_, value)| addr(value))
                    .collect();
            }
            _ => {}
        }
    }
    Some((key?, counts))
}

/// The device; `None` if it does not exist.
pub(super) fn observe(ns: &Namespace, name: &str) -> Result<Option<WireguardObserved>, Cause> {
    let parts = ns.generic(|socket| {
        let mut ask = Message::new(family(socket)?, 0, &genl(WG_CMD_GET_DEVICE));
        ask.text(WGDEVICE_A_IFNAME, name);
        socket.dump(ask, |m| Ok(Some(read(m.payload))))
    });
    let parts = match parts {
        Err(Cause::NoModule { .. }) => return Ok(None),
        Err(cause) if matches!(cause.errno(), Some(libc::ENODEV | libc::EOPNOTSUPP)) => return Ok(None),
        parts => parts?,
    };
    let mut parts = parts.into_iter();
    let mut whole = parts.next().unwrap_or_default();
    // A peer that is split over two messages has its endpoint and counters in the first and its addresses in the second.
    for (key, more) in parts.flat_map(|part| part.peers) {
        let peer = whole.peers.entry(key).or_default();
        peer.addrs.extend(more.addrs);
        peer.endpoint = peer.endpoint.or(more.endpoint);
        peer.has_handshake |= more.has_handshake;
        peer.received = peer.received.max(more.received);
        peer.sent = peer.sent.max(more.sent);
    }
    Ok(Some(whole))
}

pub(super) fn set(ns: &Namespace, name: &str, setting: Setting<'_>) -> Result<(), Cause> {
    ns.generic(|socket| {
        let mut m = Message::new(family(socket)?, 0, &genl(WG_CMD_SET_DEVICE));
        m.text(WGDEVICE_A_IFNAME, name);
        match setting {
            Setting::Port(port) => _ = m.u16(WGDEVICE_A_LISTEN_PORT, port),
            Setting::PrivateKey(key) => _ = m.bytes(WGDEVICE_A_PRIVATE_KEY, key),
            Setting::Peer(peer) => about_peer(&mut m, &peer.key, |m| write_peer(m, peer)),
            Setting::NoPeer(key) => {
                about_peer(&mut m, key, |m| _ = m.u32(WGPEER_A_FLAGS, WGPEER_F_REMOVE_ME))
            }
        }
        socket.request(m)
    })
}

pub(crate) fn create(host: &Namespace, ns: &Namespace, name: &str, mtu: u32) -> Result<(), Cause> {
    // Its socket stays in the namespace where the device is created: see `link::create_vxlan`.
    let (passing, place) = (link::passing_name(), link::place(ns)?);
    let new = LinkWireguard::new(&passing).setns_by_fd(place.as_raw_fd());
    link::create(host, link::describe(new, None, Some(mtu))).map_err(|cause| cause.of_kind(KIND, KIND))?;
    link::arrive(ns, &passing, name, None)
}

fn read_sockaddr(bytes: &[u8]) -> Option<SocketAddr> {
    let is_ipv4 = u16::from_ne_bytes(*bytes.first_chunk()?) == u16::from(AF_INET);
    let port = Port::from_be_bytes(*bytes.get(2..)?.first_chunk()?);
    Some(SocketAddr::new(addr(bytes.get(if is_ipv4 { 4..8 } else { 8..24 })?)?, port))
}

/// `struct sockaddr_in` or `struct sockaddr_in6`.
fn sockaddr(addr: SocketAddr) -> Vec<u8> {
    let mut out = u16::from(IpFamily::of(addr.ip()).number()).to_ne_bytes().to_vec();
    out.extend(addr.port().to_be_bytes());
    match addr.ip() {
        IpAddr::V4(ip) => {
            out.extend(ip.octets());
            out.extend([0; 8]);
        }
        IpAddr::V6(ip) => {
            // Flow information and scope id are zero.
            out.extend([0; 4]);
            out.extend(ip.octets());
            out.extend([0; 4]);
        }
    }
    out
}

fn about_peer(m: &mut Message, key: &WireguardKey, what: impl FnOnce(&mut Message)) {
    m.nest(WGDEVICE_A_PEERS | NLA_F_NESTED, |m| {
        m.nest(NLA_F_NESTED, |m| {
            m.bytes(WGPEER_A_PUBLIC_KEY, &key.0);
            what(m);
        });
    });
}

fn write_peer(m: &mut Message, peer: &WireguardPeer) {
    m.u16(WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL, peer.keepalive_secs);
    if let Some(endpoint) = peer.endpoint {
        m.bytes(WGPEER_A_ENDPOINT, &sockaddr(endpoint));
    }
    m.nest(WGPEER_A_ALLOWEDIPS | NLA_F_NESTED, |m| {
        for addr in &peer.addrs {
            m.nest(NLA_F_NESTED, |m| {
                m.u16(WGALLOWEDIP_A_FAMILY, IpFamily::of(*addr).number().into());
                m.addr(WGALLOWEDIP_A_IPADDR, *addr);
                m.u8(WGALLOWEDIP_A_CIDR_MASK, if addr.is_ipv4() { 32 } else { 128 });
            });
        }
    });
}
