//! Chooses this node's listen and advertise addresses, at first and when the machine's addresses have changed.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use kernel::facts::HostFacts;
use proto::{error::ApiError, model::AddressFlags};
use serde::{Deserialize, Serialize};

use crate::Machine;

/// TCP port of the managers.
pub const CONTROL_PORT: u16 = 2377;

/// The content of `swarm/membership.json`: the parameters of `swarm init` or `swarm join`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// Listen address of this node's manager.
    pub listen_addr: SocketAddr,
    /// Address at which other nodes reach this one.
    pub advertise_addr: SocketAddr,
    /// Address to which other nodes send VXLAN.
    pub data_path_addr: IpAddr,
    /// UDP port of VXLAN, if known.
    pub data_path_port: u16,
    /// The given managers.
    pub managers: Vec<SocketAddr>,
    /// The device that has the advertised address, if it is one of the machine's own. Used to find the new address after a
    /// change.
    #[serde(default)]
    pub advertise_device: Option<String>,
    /// The device with the data-path address.
    #[serde(default)]
    pub data_path_device: Option<String>,
    /// The other devices that had addresses when these were chosen. The node does not move to one of them while its own is
    /// away: a VPN or a private network may come up after the daemon, or restart.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub other_devices: BTreeSet<String>,
    /// Whether this node has restored the swarm from a backup, and some of its nodes have yet to follow.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_restored: bool,
    /// The epoch of the last manager that this node was pointed to.
    #[serde(default)]
    pub followed_epoch: u64,
    /// UDP port of gossip, unless the daemon's settings name one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gossip_port: Option<u16>,
}

impl Addresses {
    /// Docker's rules: the flag, else the machine's only address. Where Docker gives up, the `fallback` of a joining node, which
    /// is its source address towards the manager, or the one address at which the node listens.
    pub fn choose(
        machine: &Machine,
        flags: &AddressFlags,
        fallback: Option<IpAddr>,
    ) -> Result<Self, ApiError> {
        let facts = &machine.network;
        let listen_addr = listen_addr(machine, &flags.listen)?;
        let (host, port) = host_port(&flags.advertise, listen_addr.port(), "--advertise-addr")?;
        let host = Some(host).filter(|host| !host.is_empty());
        let listening = facts.global().map(|(_, own)| own).find(|own| *own == listen_addr.ip());
        let guess = fallback.or(listening).filter(|_| host.is_none());
        let ip = facts
            .advertise(host.as_deref())
            .or_else(|error| guess.ok_or_else(|| ApiError::invalid(error.to_string())))?;
        let data_path_addr = match flags.data_path.as_str() {
            "" => ip,
            text => data_path_addr(facts, text)?,
        };
        let chosen = Addresses {
            listen_addr,
            advertise_addr: SocketAddr::new(ip, port),
            data_path_addr,
            data_path_port: 4789,
            managers: Vec::new(),
            advertise_device: None,
            data_path_device: None,
            other_devices: BTreeSet::new(),
            has_restored: false,
            followed_epoch: 0,
            gossip_port: None,
        };
        Ok(chosen.located(facts))
    }

    /// The same with the devices that have its addresses now. An address that none has keeps the device that it had.
    fn located(self, facts: &HostFacts) -> Self {
        let device =
            |addr: IpAddr, old: Option<String>| facts.device_of(addr).map(|d| d.name.clone()).or(old);
        let advertise_device = device(self.advertise_addr.ip(), self.advertise_device);
        let data_path_device = device(self.data_path_addr, self.data_path_device);
        let is_other = |name: &String| {
            [&advertise_device, &data_path_device].iter().any(|own| own.as_ref() != Some(name))
        };
        let other_devices = facts.global().map(|(device, _)| device.name.clone()).filter(is_other).collect();
        Self { advertise_device, data_path_device, other_devices, ..self }
    }

    /// The same with what an earlier version has not stored; none if nothing is missing, or the machine lacks the addresses.
    pub(crate) fn completed(&self, facts: &HostFacts) -> Option<Self> {
        facts.device_of(self.advertise_addr.ip()).and(facts.device_of(self.data_path_addr))?;
        let located = self.clone().located(facts);
        (!located.other_devices.is_subset(&self.other_devices)).then_some(located)
    }

    /// The same, advertised at the address from which a manager has seen this node. So is the data path, unless it was chosen.
    pub fn seen_at(self, seen: IpAddr, is_data_path_chosen: bool, facts: &HostFacts) -> Self {
        let (data_path_addr, data_path_device) =
            if is_data_path_chosen { (self.data_path_addr, self.data_path_device) } else { (seen, None) };
        let advertise_addr = SocketAddr::new(seen, self.advertise_addr.port());
        Self { advertise_addr, advertise_device: None, data_path_addr, data_path_device, ..self }
            .located(facts)
    }

    /// The new addresses if the machine's have changed; none if they have not, or if no replacement is known.
    pub(crate) fn moved(&self, facts: &HostFacts) -> Option<Self> {
        let current = |addr: IpAddr, device: &Option<String>| match device {
            Some(device) if facts.device_of(addr).is_none() => {
                successor(facts, addr, device, &self.other_devices)
            }
            _ => Some(addr),
        };
        let advertise = self.advertise_addr.ip();
        let ip = current(advertise, &self.advertise_device)?;
        let data_path_addr = if self.data_path_addr == advertise {
            ip
        } else {
            current(self.data_path_addr, &self.data_path_device)?
        };
        if ip == advertise && data_path_addr == self.data_path_addr {
            return None;
        }
        let listen = if self.listen_addr.ip() == advertise { ip } else { self.listen_addr.ip() };
        let moved = Self {
            listen_addr: SocketAddr::new(listen, self.listen_addr.port()),
            advertise_addr: SocketAddr::new(ip, self.advertise_addr.port()),
            data_path_addr,
            ..self.clone()
        };
        Some(moved.located(facts))
    }
}

/// For one socket with IPv4 and IPv6, if the kernel has both.
pub(crate) fn any_addr(machine: &Machine) -> IpAddr {
    if machine.has_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() }
}

/// The address of `--listen-addr`, which may name an interface.
fn listen_addr(machine: &Machine, text: &str) -> Result<SocketAddr, ApiError> {
    let any = any_addr(machine);
    if text.is_empty() {
        return Ok(SocketAddr::new(any, CONTROL_PORT));
    }
    let (host, port) = host_port(text, CONTROL_PORT, "--listen-addr")?;
    let invalid = |error| ApiError::invalid(format!("--listen-addr: {error}"));
    let addr = match host.parse::<IpAddr>() {
        Ok(addr) if addr == Ipv4Addr::UNSPECIFIED => any,
        Ok(addr) => addr,
        Err(_) => machine.network.advertise(Some(&host)).map_err(invalid)?,
    };
    Ok(SocketAddr::new(addr, port))
}

/// The address of `--data-path-addr`, which may name an interface.
fn data_path_addr(facts: &HostFacts, text: &str) -> Result<IpAddr, ApiError> {
    if text.parse::<SocketAddr>().is_ok() {
        return Err(ApiError::invalid(format!("--data-path-addr {text:?}: a port is not allowed here"))
            .help("the port is the same for the whole swarm: swarm init --data-path-port"));
    }
    facts.advertise(Some(text)).map_err(|e| ApiError::invalid(format!("--data-path-addr: {e}")))
}

/// The replacement for an address that is gone: the only one of the same family on its device, else on the machine,
/// unless that is on one of the devices that were `passed_over`.
fn successor(
    facts: &HostFacts,
    gone: IpAddr,
    device: &str,
    passed_over: &BTreeSet<String>,
) -> Option<IpAddr> {
    let same = |addr: &IpAddr| addr.is_ipv4() == gone.is_ipv4();
    let only = |found: Vec<IpAddr>| match found.as_slice() {
        [only] => Some(*only),
        _ => None,
    };
    let on_device = facts.global().filter(|(d, _)| d.name == device).map(|(_, a)| a).filter(same).collect();
    let is_new = |addr: &IpAddr| facts.device_of(*addr).is_some_and(|d| !passed_over.contains(&d.name));
    only(on_device).or_else(|| only(facts.global().map(|(_, a)| a).filter(same).collect()).filter(is_new))
}

/// Splits `HOST[:PORT]`, which was given to `flag`.
pub fn host_port(text: &str, default: u16, flag: &str) -> Result<(String, u16), ApiError> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    if bare.parse::<IpAddr>().is_ok() {
        return Ok((bare.to_owned(), default));
    }
    if let Ok(addr) = text.parse::<SocketAddr>() {
        return Ok((addr.ip().to_string(), addr.port()));
    }
    match text.rsplit_once(':') {
        None => Ok((text.to_owned(), default)),
        Some((host, port)) => match port.parse() {
            Ok(port) if !host.is_empty() => Ok((host.to_owned(), port)),
            _ => Err(ApiError::invalid(format!("{flag} {text:?} is not an address"))
                .help("use IP, INTERFACE, IP:PORT or INTERFACE:PORT; IPv6 with a port as [IP]:PORT")),
        },
    }
}
