//! WireGuard devices: the kernel's, or `wireguard-go`'s where it has none.
//!
//! The private key is generated with the device, given to it and stored nowhere else.

pub(super) mod netlink;
pub(super) mod userspace;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

use proto::model::{Port, WireguardKey};
use ring::rand::{SecureRandom, SystemRandom};

use super::{
    error::{Cause, unless},
    link,
    linux::Namespace,
    observed::LinkKind,
};

/// The kind as `ip link` names it; also the name of the generic netlink family and of the kernel module.
pub(super) const KIND: &str = "wireguard";
/// Nobody has the private key for it.
const TEMPORARY_PEER: WireguardKey = WireguardKey(*b"rn removes these addresses now..");

/// A peer: the device of another machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WireguardPeer {
    /// Its public key.
    pub key: WireguardKey,
    /// Where it is reached; none leaves the device with what it has learnt.
    pub endpoint: Option<SocketAddr>,
    /// Its addresses behind the device (`AllowedIPs`): packets to them are encrypted for this peer, and packets from this
    /// peer must have one. Another peer that has one of them loses it.
    pub addrs: BTreeSet<IpAddr>,
    /// 0 for none.
    pub keepalive_secs: u16,
}

impl WireguardPeer {
    /// A peer with one address, and no NAT to keep open.
    pub fn at(key: WireguardKey, endpoint: SocketAddr, addr: IpAddr) -> Self {
        Self { key, endpoint: Some(endpoint), addrs: [addr].into(), keepalive_secs: 0 }
    }

    /// A peer that is to stay as it was found.
    pub fn unchanged(key: WireguardKey, seen: &WireguardCounts) -> Self {
        Self { key, endpoint: None, addrs: seen.addrs.clone(), keepalive_secs: 0 }
    }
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
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WireguardCounts {
    /// Its addresses behind the device.
    pub addrs: BTreeSet<IpAddr>,
    /// The configured one, until a packet arrives from another.
    pub endpoint: Option<SocketAddr>,
    /// Bytes received from it that were authentic.
    pub received: u64,
    /// Bytes sent to it.
    pub sent: u64,
    pub has_handshake: bool,
}

#[derive(Clone, Copy)]
enum Setting<'a> {
    Port(Port),
    PrivateKey(&'a [u8; 32]),
    /// It keeps the addresses that it has already.
    Peer(&'a WireguardPeer),
    NoPeer(&'a WireguardKey),
}

fn is_in_userspace(ns: &Namespace, name: &str) -> Result<bool, Cause> {
    Ok(link::find(ns, name)?.is_some_and(|link| link.kind == LinkKind::Other(userspace::KIND.into())))
}

fn set(ns: &Namespace, name: &str, setting: Setting<'_>) -> Result<(), Cause> {
    if is_in_userspace(ns, name)? { userspace::set(ns, setting) } else { netlink::set(ns, name, setting) }
}

/// The device; `None` if it does not exist.
pub(super) fn observe(ns: &Namespace, name: &str) -> Result<Option<WireguardObserved>, Cause> {
    if is_in_userspace(ns, name)? { userspace::observe(ns).map(Some) } else { netlink::observe(ns, name) }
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
        match netlink::create(host, ns, name, mtu) {
            Err(Cause::NoModule { .. }) => userspace::create(host, ns, name, port, mtu)?,
            created => created?,
        }
    }
    let is_wireguard = |kind: &LinkKind| matches!(kind, LinkKind::Other(kind) if [KIND, userspace::KIND].contains(&kind.as_str()));
    link::settle(ns, name, (None, Some(mtu), None), is_wireguard)?;
    if observe(ns, name)?.is_none_or(|seen| seen.key.is_none()) {
        renew_key(ns, name)?;
    }
    set(ns, name, Setting::Port(port)).and_then(|()| link::set_up(ns, name, true)).map_err(|cause| {
        match cause.errno() {
            Some(libc::EADDRINUSE) => Cause::PortInUse(port),
            _ => cause,
        }
    })?;
    if is_in_userspace(ns, name)? { userspace::await_socket(host, port) } else { Ok(()) }
}

pub(super) fn renew_key(ns: &Namespace, name: &str) -> Result<(), Cause> {
    let mut key = [0; 32];
    let drawn = SystemRandom::new().fill(&mut key);
    drawn.map_err(|_| Cause::Invalid("the system provides no random numbers for a key".into()))?;
    set(ns, name, Setting::PrivateKey(&key))
}

/// WireGuard replaces a peer's addresses by removing them all first, and drops their packets meanwhile. It can remove a single
/// one only since Linux 6.16. So those that have to go are given to a temporary peer, and are removed with it.
pub(super) fn set_peer(ns: &Namespace, name: &str, peer: &WireguardPeer) -> Result<(), Cause> {
    set(ns, name, Setting::Peer(peer))?;
    let Some(seen) = observe(ns, name)?.and_then(|mut device| device.peers.remove(&peer.key)) else {
        return Ok(());
    };
    let surplus = &seen.addrs - &peer.addrs;
    if surplus.is_empty() {
        return Ok(());
    }
    let temporary = WireguardPeer { key: TEMPORARY_PEER, endpoint: None, addrs: surplus, keepalive_secs: 0 };
    set(ns, name, Setting::Peer(&temporary))?;
    del_peer(ns, name, &TEMPORARY_PEER)
}

pub(super) fn del_peer(ns: &Namespace, name: &str, key: &WireguardKey) -> Result<(), Cause> {
    match set(ns, name, Setting::NoPeer(key)) {
        Err(Cause::NoModule { .. }) => Ok(()),
        removed => unless(removed, &[libc::ENODEV]),
    }
}
