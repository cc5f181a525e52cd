//! WireGuard devices: encryption between two machines with keys that no third party has.
//!
//! The private key is generated with the device, given to the kernel and stored nowhere else: it lasts as long as the
//! device.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    os::fd::AsRawFd,
};

use proto::model::{Port, WireguardKey};
use ring::rand::{SecureRandom, SystemRandom};
use rtnetlink::LinkWireguard;

use super::{
    error::{Cause, unless},
    link,
    linux::Namespace,
    netlink::{
        abi::*,
        socket::Socket,
        wire::{Message, addr, attrs, u16_of},
    },
    observed::LinkKind,
    step::IpFamily,
};

/// The kind as `ip link` names it; also the name of the generic netlink family and of the kernel module.
pub(super) const KIND: &str = "wireguard";

/// A peer: the device of another machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WireguardPeer {
    /// Its public key.
    pub key: WireguardKey,
    /// The address and port at which it is reached.
    pub endpoint: SocketAddr,
    /// Its one address behind the device (`AllowedIPs`): packets to it are encrypted for this peer, and packets from this
    /// peer must have it.
    pub addr: IpAddr,
}

/// What was found of a device.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WireguardObserved {
    /// Its public key; `None` if it has no key yet.
    pub key: Option<WireguardKey>,
    /// Its UDP port.
    pub port: Port,
    /// Its peers.
    pub peers: BTreeMap<WireguardKey, WireguardCounts>,
}

/// What was found of a peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WireguardCounts {
    /// Its address behind the device; `None` if another peer has taken it over.
    pub addr: Option<IpAddr>,
    /// Its UDP port: the configured one, until a packet arrives from another.
    pub port: Port,
    /// Bytes received from it that were authentic.
    pub received: u64,
}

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
pub(super) fn read(payload: &[u8]) -> WireguardObserved {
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
            WGPEER_A_ENDPOINT => {
                // The port's place in a `sockaddr` of either family.
                let port = value.get(2..4).and_then(|port| port.try_into().ok());
                counts.port = port.map_or(0, Port::from_be_bytes);
            }
            WGPEER_A_RX_BYTES => counts.received = value.try_into().map_or(0, u64::from_ne_bytes),
            WGPEER_A_ALLOWEDIPS => {
                let mut addrs = attrs(value, 0).flat_map(|(_, allowed)| attrs(allowed, 0));
                let found = addrs.find(|(kind, _)| *kind == WGALLOWEDIP_A_IPADDR);
                counts.addr = found.and_then(|(_, value)| addr(value));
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
    // A peer that is split over two messages has its port and counters in the first and its address in the second.
    for (key, more) in parts.flat_map(|part| part.peers) {
        let peer = whole.peers.entry(key).or_default();
        peer.addr = peer.addr.or(more.addr);
        peer.port = peer.port.max(more.port);
        peer.received = peer.received.max(more.received);
    }
    Ok(Some(whole))
}

fn set(ns: &Namespace, name: &str, what: impl FnOnce(&mut Message)) -> Result<(), Cause> {
    ns.generic(|socket| {
        let mut m = Message::new(family(socket)?, 0, &genl(WG_CMD_SET_DEVICE));
        m.text(WGDEVICE_A_IFNAME, name);
        what(&mut m);
        socket.request(m)
    })
}

/// Makes a device in `ns` whose UDP socket stays on the host, with a new private key, and sets it up. An existing device
/// keeps its key.
pub(super) fn create(
    host: &Namespace,
    ns: &Namespace,
    name: &str,
    port: Port,
    mtu: u32,
) -> Result<(), Cause> {
    if link::find(ns, name)?.is_none() {
        // Its socket stays in the namespace where the device is created: see `link::create_vxlan`.
        let passing = link::passing_name();
        let place = link::place(ns)?;
        let new = LinkWireguard::new(&passing).setns_by_fd(place.as_raw_fd());
        link::create(host, link::describe(new, None, Some(mtu)))
            .map_err(|cause| cause.of_kind(KIND, KIND))?;
        link::arrive(ns, &passing, name, None)?;
    }
    link::settle(ns, name, (None, Some(mtu), None), |kind| *kind == LinkKind::Other(KIND.into()))?;
    let has_key = observe(ns, name)?.is_some_and(|seen| seen.key.is_some());
    let mut key = [0; 32];
    if !has_key {
        let drawn = SystemRandom::new().fill(&mut key);
        drawn.map_err(|_| Cause::Invalid("the system provides no random numbers for a key".into()))?;
    }
    let configured = set(ns, name, |m| {
        m.u16(WGDEVICE_A_LISTEN_PORT, port);
        if !has_key {
            m.bytes(WGDEVICE_A_PRIVATE_KEY, &key);
        }
    });
    configured.and_then(|()| link::set_up(ns, name, true)).map_err(|cause| match cause.errno() {
        Some(libc::EADDRINUSE) => Cause::PortInUse(port),
        _ => cause,
    })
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

/// Changes one attribute of one peer.
fn set_one(
    ns: &Namespace,
    name: &str,
    key: &WireguardKey,
    what: impl FnOnce(&mut Message),
) -> Result<(), Cause> {
    set(ns, name, |m| {
        m.nest(WGDEVICE_A_PEERS | NLA_F_NESTED, |m| {
            m.nest(NLA_F_NESTED, |m| {
                m.bytes(WGPEER_A_PUBLIC_KEY, &key.0);
                what(m);
            });
        });
    })
}

/// Adds a peer or updates its endpoint. If another peer has its address, that peer loses it.
pub(super) fn set_peer(ns: &Namespace, name: &str, peer: &WireguardPeer) -> Result<(), Cause> {
    let WireguardPeer { key, endpoint, addr } = peer;
    set_one(ns, name, key, |m| {
        m.u32(WGPEER_A_FLAGS, WGPEER_F_REPLACE_ALLOWEDIPS).bytes(WGPEER_A_ENDPOINT, &sockaddr(*endpoint));
        m.nest(WGPEER_A_ALLOWEDIPS | NLA_F_NESTED, |m| {
            m.nest(NLA_F_NESTED, |m| {
                m.u16(WGALLOWEDIP_A_FAMILY, IpFamily::of(*addr).number().into());
                m.addr(WGALLOWEDIP_A_IPADDR, *addr);
                m.u8(WGALLOWEDIP_A_CIDR_MASK, if addr.is_ipv4() { 32 } else { 128 });
            });
        });
    })
}

/// Removes a peer.
pub(super) fn del_peer(ns: &Namespace, name: &str, key: &WireguardKey) -> Result<(), Cause> {
    let removed = set_one(ns, name, key, |m| {
        m.u32(WGPEER_A_FLAGS, WGPEER_F_REMOVE_ME);
    });
    unless(removed, &[libc::ENODEV])
}
