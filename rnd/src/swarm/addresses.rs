//! Chooses this node's listen and advertise addresses, at first and when the machine's addresses have changed.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use kernel::facts::{self, HostFacts, Ipv6};
use proto::error::ApiError;
use serde::{Deserialize, Serialize};

/// TCP port of the managers.
pub(super) const CONTROL_PORT: u16 = 2377;

/// The stored parameters of `swarm init` or `swarm join`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Membership {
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

impl Membership {
    /// Docker's rules: the flag, else the daemon's default, else the machine's only address. Where Docker gives up, the one
    /// address at which the node listens.
    pub(super) fn choose(
        default_advertise: Option<&str>,
        advertise: &str,
        listen: &str,
        data_path: &str,
        manager: Option<SocketAddr>,
    ) -> Result<Membership, ApiError> {
        let facts = HostFacts::read().map_err(|e| ApiError::internal(e.to_string()))?;
        let listen_addr = listen_addr(&facts, listen)?;
        let wanted = Some(advertise).filter(|a| !a.is_empty()).or(default_advertise);
        let (host, port) = match wanted {
            Some(text) => {
                let (host, port) = host_port(text, listen_addr.port(), "--advertise-addr")?;
                (Some(host), port)
            }
            None => (None, listen_addr.port()),
        };
        let ip = match (facts.advertise(host.as_deref()), manager) {
            (Ok(ip), _) => ip,
            // A joining node is advertised at the address that the manager sees, or that the route to the manager uses.
            (Err(_), Some(manager)) if host.is_none() => route_to(manager).ok_or_else(|| {
                ApiError::invalid(format!("there is no route to manager {manager}"))
                    .help("specify --advertise-addr")
            })?,
            (Err(_), None) if host.is_none() && facts.global().any(|(_, own)| own == listen_addr.ip()) => {
                listen_addr.ip()
            }
            (Err(error), _) => return Err(ApiError::invalid(error.to_string())),
        };
        if facts.device_of(ip).is_none() && !ip.is_loopback() {
            tracing::info!(%ip, "no interface has the advertise address, so NAT is expected to lead it here");
        }
        let data_path_addr = match data_path {
            "" => ip,
            text => data_path_addr(&facts, text)?,
        };
        let chosen = Membership {
            listen_addr,
            advertise_addr: SocketAddr::new(ip, port),
            data_path_addr,
            data_path_port: 4789,
            managers: manager.into_iter().collect(),
            advertise_device: None,
            data_path_device: None,
            other_devices: BTreeSet::new(),
            has_restored: false,
            followed_epoch: 0,
            gossip_port: None,
        };
        Ok(chosen.located(&facts))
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
    pub(super) fn completed(&self) -> Option<Self> {
        let is_here = is_own(self.advertise_addr.ip()) && is_own(self.data_path_addr);
        let located = self.clone().located(&HostFacts::read().ok().filter(|_| is_here)?);
        (!located.other_devices.is_subset(&self.other_devices)).then_some(located)
    }

    /// The addresses that apply in a swarm with WireGuard. They are never stored.
    pub(super) fn with_vpn(&self, table: &proto::model::VpnTable) -> Self {
        let listed = table.peers.iter().filter_map(|peer| peer.manager);
        if !table.own.is_inside {
            return Self { managers: listed.chain(self.managers.iter().copied()).collect(), ..self.clone() };
        }
        let (addr, port, device) =
            (table.own.number.host(), self.listen_addr.port(), Some(network::plan::vpn::LINK.to_owned()));
        Self {
            listen_addr: SocketAddr::new(any_addr(), port),
            advertise_addr: SocketAddr::new(addr, port),
            data_path_addr: addr,
            managers: listed.collect(),
            advertise_device: device.clone(),
            data_path_device: device,
            ..self.clone()
        }
    }

    /// Where this node reaches its own manager. Few routers lead a machine's public address back to it.
    pub(super) fn own_manager(&self) -> SocketAddr {
        let ip = match self.listen_addr.ip() {
            ip if !ip.is_unspecified() => ip,
            _ if self.advertise_device.is_some() => self.advertise_addr.ip(),
            _ => Ipv4Addr::LOCALHOST.into(),
        };
        SocketAddr::new(ip, self.listen_addr.port())
    }

    /// The same, advertised at the address from which a manager has seen this node. So is the data path, unless it was chosen.
    pub(super) fn seen_at(self, seen: IpAddr, is_data_path_chosen: bool) -> Self {
        let (data_path_addr, data_path_device) =
            if is_data_path_chosen { (self.data_path_addr, self.data_path_device) } else { (seen, None) };
        let advertise_addr = SocketAddr::new(seen, self.advertise_addr.port());
        Self { advertise_addr, advertise_device: None, data_path_addr, data_path_device, ..self }
            .located(&HostFacts::read().unwrap_or_default())
    }

    /// The new addresses if the machine's have changed; none if they have not, or if no replacement is known.
    pub fn moved(&self) -> Option<Self> {
        let stayed = |addr: IpAddr, device: &Option<String>| device.is_none() || is_own(addr);
        let advertise = self.advertise_addr.ip();
        let (here, data) =
            (stayed(advertise, &self.advertise_device), stayed(self.data_path_addr, &self.data_path_device));
        if here && data {
            return None;
        }
        let facts = HostFacts::read().ok()?;
        let new = |stays: bool, addr: IpAddr, device: &Option<String>| {
            if stays { Some(addr) } else { successor(&facts, addr, device.as_deref()?, &self.other_devices) }
        };
        let ip = new(here, advertise, &self.advertise_device)?;
        let data_path_addr = if self.data_path_addr == advertise {
            ip
        } else {
            new(data, self.data_path_addr, &self.data_path_device)?
        };
        let listen = if self.listen_addr.ip() == advertise { ip } else { self.listen_addr.ip() };
        let moved = Self {
            listen_addr: SocketAddr::new(listen, self.listen_addr.port()),
            advertise_addr: SocketAddr::new(ip, self.advertise_addr.port()),
            data_path_addr,
            ..self.clone()
        };
        Some(moved.located(&facts))
    }

    /// Whether the kernel confirms all addresses that were on a device.
    pub fn has_its_addresses(&self) -> bool {
        let Ok(all) = facts::addresses() else { return false };
        [(self.advertise_addr.ip(), &self.advertise_device), (self.data_path_addr, &self.data_path_device)]
            .iter()
            .all(|(addr, device)| device.is_none() || all.iter().any(|(_, own)| own.addr == *addr))
    }
}

/// For one socket with IPv4 and IPv6, if the kernel has both.
fn any_addr() -> IpAddr {
    if facts::ipv6() == Ipv6::Absent { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

/// The address of `--listen-addr`, which may name an interface.
fn listen_addr(facts: &HostFacts, text: &str) -> Result<SocketAddr, ApiError> {
    let any_ipv4 = IpAddr::from([0, 0, 0, 0]);
    let any = any_addr();
    if text.is_empty() {
        return Ok(SocketAddr::new(any, CONTROL_PORT));
    }
    let (host, port) = host_port(text, CONTROL_PORT, "--listen-addr")?;
    let addr = match host.parse::<IpAddr>() {
        Ok(addr) if addr == any_ipv4 => any,
        Ok(addr) => addr,
        Err(_) => {
            facts.advertise(Some(&host)).map_err(|e| ApiError::invalid(format!("--listen-addr: {e}")))?
        }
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

/// Whether the machine has this address; in doubt it has. Binding a socket to it would prove nothing on a machine with
/// `ip_nonlocal_bind`, as those with keepalived are.
fn is_own(addr: IpAddr) -> bool {
    facts::addresses().map_or(true, |all| all.iter().any(|(_, own)| own.addr == addr))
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

fn host_port(text: &str, default: u16, flag: &str) -> Result<(String, u16), ApiError> {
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

pub(super) fn manager_addr(text: &str) -> Result<SocketAddr, ApiError> {
    use std::net::ToSocketAddrs;
    let bad = |why: String| {
        ApiError::invalid(format!("manager address {text:?}: {why}"))
            .help("use HOST[:PORT]; the default port is 2377")
    };
    let (host, port) = host_port(text, CONTROL_PORT, "address")?;
    let mut found =
        (host.trim_matches(['[', ']']), port).to_socket_addrs().map_err(|e| bad(e.to_string()))?;
    found.next().ok_or_else(|| bad("no address".into()))
}

/// The source address that the kernel would use towards `manager`. Sends no packet.
fn route_to(manager: SocketAddr) -> Option<IpAddr> {
    let any: SocketAddr = if manager.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0u16; 8], 0).into() };
    let socket = std::net::UdpSocket::bind(any).ok()?;
    socket.connect(manager).ok()?;
    socket.local_addr().ok().map(|a| a.ip())
}
