//! Facts about the machine's own network: its devices and their MTUs, its addresses, and which address to advertise to other
//! machines.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::IpAddr,
    path::Path,
};

use ipnet::IpNet;
use proto::model::{Port, Protocol, SubnetAddr};

use super::{
    IpFamily, Kernel, KernelError, LinkKind, LinuxKernel, Ns, Route, Scope, error::Cause, linux::Namespace,
    netlink::socket::Socket, observed::ForeignRule, route_lookup, routing,
};

/// The largest IP packet (`IP_MAX_MTU`). The loopback device has a larger MTU, but bridges and VXLAN devices refuse one.
pub const MAX_MTU: u32 = 65_535;

/// A network device of the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Device {
    /// Its name.
    pub name: String,
    /// MTU in bytes, at most [`MAX_MTU`].
    pub mtu: u32,
    /// Whether it is administratively up.
    pub up: bool,
    /// Made by an rn daemon or by another network manager (`docker0`, bridges, veths, tunnels): addresses on it are not the
    /// machine's own.
    pub managed: bool,
    /// Its addresses, without link-local IPv6 ones.
    pub addrs: Vec<SubnetAddr>,
}

/// The host's network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostFacts {
    /// Ordered by index.
    pub devices: Vec<Device>,
    /// Destinations of the routes through the machine's own devices, in all tables, without default routes.
    pub routes: Vec<IpNet>,
    /// Other programs' routing rules.
    pub rules: Vec<ForeignRule>,
}

/// Why there is no address to advertise.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AdvertiseError {
    /// The machine has several addresses.
    #[error(
        "could not choose an IP address to advertise since this system has multiple addresses ({}): specify one with --advertise-addr",
        list(.0)
    )]
    Several(Vec<(String, IpAddr)>),
    /// The machine has no address.
    #[error("could not find the system's IP address: specify one with --advertise-addr")]
    None,
    /// Neither an address nor a device name.
    #[error("{0} is neither an IP address nor a network interface of this machine")]
    Unknown(String),
    /// The device has no address.
    #[error("interface {0} has no usable IP address")]
    NoAddress(String),
    /// 0.0.0.0 or ::.
    #[error("{0} cannot be advertised: other nodes could not reach it")]
    Unspecified(IpAddr),
}

fn list(found: &[(String, IpAddr)]) -> String {
    found.iter().map(|(dev, addr)| format!("{addr} on {dev}")).collect::<Vec<_>>().join(", ")
}

impl HostFacts {
    /// Reads the facts of the calling thread's namespace.
    pub fn read() -> Result<Self, KernelError> {
        let seen = LinuxKernel::new().observe(&Scope::host())?;
        let links = seen.ns(&Ns::Host).map(|ns| ns.links.clone()).unwrap_or_default();
        let mut by_index: BTreeMap<u32, Device> = BTreeMap::new();
        for (name, link) in links {
            let managed = match &link.kind {
                LinkKind::Bridge => {
                    link.alias.as_deref().is_some_and(|a| a.starts_with("rn:")) || is_docker(&name)
                }
                LinkKind::Veth => link.master.is_some(),
                LinkKind::Vxlan(vxlan) => !vxlan.local.is_unspecified(),
                LinkKind::SubInterface(..) | LinkKind::Other(_) => false,
            };
            let ours = link.alias.as_deref().is_some_and(|a| a.starts_with("rn:"));
            let addrs = link.addrs.iter().copied().collect();
            let device =
                Device { name, mtu: link.mtu.min(MAX_MTU), up: link.up, managed: managed || ours, addrs };
            by_index.insert(link.index, device);
        }
        let routes = routes().map_err(|cause| cause.of("ip route show table all"))?;
        let is_own = |index: &u32| by_index.get(index).is_none_or(|device| !device.managed);
        let mut routes: Vec<IpNet> =
            routes.into_iter().filter(|(_, index)| is_own(index)).map(|(dst, _)| dst).collect();
        routes.sort();
        routes.dedup();
        let rules = seen.ns(&Ns::Host).map(|ns| ns.foreign_rules.clone()).unwrap_or_default();
        Ok(Self { devices: by_index.into_values().collect(), routes, rules })
    }

    /// The device with this address.
    pub fn device_of(&self, addr: IpAddr) -> Option<&Device> {
        self.devices.iter().find(|d| d.addrs.iter().any(|a| a.addr == addr))
    }

    /// All addresses of the machine, without loopback ones.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.devices.iter().flat_map(|d| &d.addrs).map(|a| a.addr).filter(|a| !a.is_loopback())
    }

    /// Addresses at which other machines can reach this one, with their devices: those on devices that are up and were not
    /// made by a network manager.
    pub fn global(&self) -> impl Iterator<Item = (&Device, IpAddr)> + '_ {
        self.devices
            .iter()
            .filter(|d| d.up && !d.managed)
            .flat_map(|d| d.addrs.iter().map(move |a| (d, a.addr)))
            .filter(|(_, a)| is_global_unicast(*a))
    }

    /// The address to advertise. `wanted` is an address or a device name; without it, the machine's only address.
    pub fn advertise(&self, wanted: Option<&str>) -> Result<IpAddr, AdvertiseError> {
        let found: Vec<(String, IpAddr)> = match wanted {
            None => self.global().map(|(d, a)| (d.name.clone(), a)).collect(),
            Some(text) => {
                if let Ok(addr) = text.parse::<IpAddr>() {
                    return if addr.is_unspecified() {
                        Err(AdvertiseError::Unspecified(addr))
                    } else {
                        Ok(addr)
                    };
                }
                let device = self.devices.iter().find(|d| d.name == text);
                let device = device.ok_or_else(|| AdvertiseError::Unknown(text.to_owned()))?;
                let usable: Vec<_> = device.addrs.iter().map(|a| (text.to_owned(), a.addr)).collect();
                if usable.is_empty() {
                    return Err(AdvertiseError::NoAddress(text.to_owned()));
                }
                usable
            }
        };
        // If a device has one address of each family, the IPv4 one is used. Several of one family, or several devices, are
        // ambiguous.
        let v4: Vec<_> = found.iter().filter(|(_, a)| a.is_ipv4()).collect();
        let v6: Vec<_> = found.iter().filter(|(_, a)| a.is_ipv6()).collect();
        match (v4.as_slice(), v6.as_slice()) {
            ([], []) => Err(AdvertiseError::None),
            ([(_, only)], []) | ([], [(_, only)]) => Ok(*only),
            ([(dev, addr)], [(other, _)]) if dev == other => Ok(*addr),
            ([(_, addr)], _) if wanted.is_some() => Ok(*addr),
            _ => Err(AdvertiseError::Several(found)),
        }
    }
}

fn is_docker(name: &str) -> bool {
    name.starts_with("docker") || name.starts_with("br-")
}

fn is_global_unicast(addr: IpAddr) -> bool {
    let link_local = match addr {
        IpAddr::V4(a) => a.is_link_local() || a.is_broadcast(),
        IpAddr::V6(a) => a.is_unicast_link_local(),
    };
    !(addr.is_loopback() || addr.is_unspecified() || addr.is_multicast() || link_local)
}

/// Addresses in the calling thread's namespace with the index of their device, without link-local IPv6 ones.
///
/// # Errors
/// The kernel's answer.
pub fn addresses() -> Result<Vec<(u32, SubnetAddr)>, KernelError> {
    let ask = || {
        let mut socket = Socket::open(libc::NETLINK_ROUTE).map_err(Cause::system("open a netlink socket"))?;
        socket.dump(routing::addrs_of(0), |m| Ok(routing::read_addr(m)))
    };
    ask().map_err(|cause: Cause| cause.of("ip address show"))
}

/// The name of the device that has this address. Much cheaper than [`HostFacts::read`].
pub fn device_with(addr: IpAddr) -> Option<String> {
    let (index, _) = addresses().ok()?.into_iter().find(|(_, own)| own.addr == addr)?;
    name_of(index)
}

pub(super) fn name_of(index: u32) -> Option<String> {
    Some(nix::net::if_::if_indextoname(index).ok()?.to_string_lossy().into_owned())
}

/// The destinations of others' routes, each with the index of the outgoing device.
fn routes() -> Result<Vec<(IpNet, u32)>, Cause> {
    let mut socket = Socket::open(libc::NETLINK_ROUTE).map_err(Cause::system("open a netlink socket"))?;
    let mut found: Vec<(IpNet, u32)> = Vec::new();
    for family in [IpFamily::V4, IpFamily::V6] {
        let name = |index: u32| Some(index.to_string());
        found.extend(socket.dump(routing::all_routes(family), |m| {
            Ok(routing::read_foreign_route(m, name).and_then(|r| Some((r.dst, r.dev.parse().ok()?))))
        })?);
    }
    found.retain(|(dst, _)| is_subnet(dst));
    Ok(found)
}

/// Shorter prefixes are parts of a default route, as the two halves that OpenVPN adds.
fn is_subnet(dst: &IpNet) -> bool {
    dst.prefix_len() >= if dst.addr().is_ipv4() { 8 } else { 7 } && !dst.addr().is_loopback()
}

/// The IPv4 subnets that others' routes lead to, in any table, each with the name of its device if it has just one.
///
/// # Errors
/// The kernel's answer.
pub fn routed_subnets() -> Result<Vec<(IpNet, Option<String>)>, KernelError> {
    let ask = || {
        let mut socket = Socket::open(libc::NETLINK_ROUTE).map_err(Cause::system("open a netlink socket"))?;
        socket.dump(routing::all_routes(IpFamily::V4), |m| Ok(routing::read_foreign_destination(m)))
    };
    let routes = ask().map_err(|cause: Cause| cause.of("ip route show table all"))?;
    let devices: BTreeSet<u32> = routes.iter().filter_map(|(_, index)| *index).collect();
    let names: BTreeMap<u32, String> =
        devices.into_iter().filter_map(|index| Some((index, name_of(index)?))).collect();
    let named =
        |(dst, index): (IpNet, Option<u32>)| (dst, index.and_then(|index| names.get(&index).cloned()));
    Ok(routes.into_iter().filter(|(dst, _)| is_subnet(dst)).map(named).collect())
}

/// The route that a packet to `dst` would take, as `ip route get` shows it; none if it would be refused.
pub fn route_to(dst: IpAddr) -> Option<Route> {
    let way = route_lookup::way(&mut Socket::open(libc::NETLINK_ROUTE).ok()?, None, dst)?;
    Some(Route { via: way.via, src: way.source, ..Route::on_link(dst.into(), name_of(way.device)?) })
}

/// The smallest MTU among the routes to these addresses and their devices; none if there are no such routes.
pub fn smallest_mtu(from: Option<IpAddr>, to: impl IntoIterator<Item = IpAddr>) -> Option<u32> {
    let mut socket = Socket::open(libc::NETLINK_ROUTE).ok()?;
    let ways: Vec<_> = to.into_iter().filter_map(|to| route_lookup::way(&mut socket, from, to)).collect();
    let devices: BTreeSet<u32> = ways.iter().map(|way| way.device).collect();
    let of_device = |index| mtu(&name_of(index)?);
    ways.iter().filter_map(|way| way.mtu).chain(devices.into_iter().filter_map(of_device)).min()
}

/// The MTU that a device has now.
pub fn mtu(device: &str) -> Option<u32> {
    let link = super::link::find(&Namespace::open(&Ns::Host).ok()?, device).ok()??;
    Some(link.mtu)
}

pub fn mac(device: &str) -> Option<proto::model::Mac> {
    super::link::find(&Namespace::open(&Ns::Host).ok()?, device).ok()??.mac
}

/// A sysctl whose value is a number: `net/ipv4/ip_forward`.
pub fn number(key: &str) -> Option<u64> {
    fs::read_to_string(Path::new("/proc/sys").join(key)).ok()?.trim().parse().ok()
}

/// How much IPv6 a machine has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Ipv6 {
    /// New devices get it.
    #[default]
    On,
    /// The administrator has switched it off (`disable_ipv6`). A device or a namespace can still ask for it.
    Off,
    /// The kernel has none (`ipv6.disable=1`).
    Absent,
}

/// The state of IPv6 in this namespace.
pub fn ipv6() -> Ipv6 {
    // Setting `all` sets `default` too.
    match fs::read_to_string("/proc/sys/net/ipv6/conf/default/disable_ipv6") {
        Ok(text) if text.trim() != "0" => Ipv6::Off,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ipv6::Absent,
        Ok(_) | Err(_) => Ipv6::On,
    }
}

/// Whether `br_netfilter` sends bridged frames through the IP firewall.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BridgeNetfilter {
    /// The module is not loaded.
    Absent,
    /// Off, at least for one family.
    Off,
    /// On for both families.
    On,
}

/// The setting of `br_netfilter` in this namespace. In new namespaces it is always on.
pub fn bridge_netfilter() -> BridgeNetfilter {
    match (bridges_call("iptables"), bridges_call("ip6tables")) {
        (None, None) => BridgeNetfilter::Absent,
        (Some(true), Some(true)) => BridgeNetfilter::On,
        _ => BridgeNetfilter::Off,
    }
}

fn bridges_call(firewall: &str) -> Option<bool> {
    let text = fs::read_to_string(format!("/proc/sys/net/bridge/bridge-nf-call-{firewall}")).ok()?;
    Some(text.trim() == "1")
}

/// Whether the calling thread's network namespace has tables of `iptables-legacy`, of which nftables shows nothing.
pub fn has_legacy_iptables() -> bool {
    ["ip_tables_names", "ip6_tables_names"].into_iter().any(|list| {
        fs::read(Path::new("/proc/thread-self/net").join(list)).is_ok_and(|names| !names.is_empty())
    })
}

/// Whether the kernel can track SCTP connections; without that, SCTP ports cannot be published. If connection tracking is
/// not in use yet, assume that it can.
pub fn tracks_sctp() -> bool {
    let has = |setting: &str| Path::new("/proc/sys/net/netfilter").join(setting).exists();
    has("nf_conntrack_sctp_timeout_established") || !has("nf_conntrack_udp_timeout")
}

/// The program that uses a port of this namespace, if `/proc` tells: `nginx (pid 812)`. For error messages.
pub fn holder_of_port(protocol: Protocol, port: Port) -> Option<String> {
    let sockets: BTreeSet<String> = ["", "6"]
        .into_iter()
        .filter_map(|six| fs::read_to_string(format!("/proc/thread-self/net/{protocol}{six}")).ok())
        .flat_map(|table| bound_sockets(&table, port))
        .map(|inode| format!("socket:[{inode}]"))
        .collect();
    if sockets.is_empty() {
        return None;
    }
    for process in fs::read_dir("/proc").ok()?.flatten() {
        let Some(pid) = process.file_name().to_str().and_then(|n| n.parse::<u32>().ok()) else { continue };
        let Ok(fds) = fs::read_dir(process.path().join("fd")) else { continue };
        let holds = |fd: fs::DirEntry| {
            fs::read_link(fd.path()).is_ok_and(|to| to.to_str().is_some_and(|to| sockets.contains(to)))
        };
        if fds.flatten().any(holds) {
            let name = fs::read_to_string(process.path().join("comm")).unwrap_or_default();
            return Some(format!("{} (pid {pid})", name.trim()));
        }
    }
    None
}

pub(super) fn is_udp_port_bound(port: Port) -> bool {
    fs::read_to_string("/proc/thread-self/net/udp").is_ok_and(|table| !bound_sockets(&table, port).is_empty())
}

/// Inodes of the sockets bound to a local port, from a table in the format of `/proc/net/tcp`. Connections, which have a
/// remote port, are left out.
fn bound_sockets(table: &str, port: Port) -> Vec<String> {
    let port_of = |address: &str| u16::from_str_radix(address.rsplit_once(':')?.1, 16).ok();
    let parse = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let bound = port_of(fields.get(1)?)? == port && port_of(fields.get(2)?)? == 0;
        bound.then(|| fields.get(9).map(|inode| (*inode).to_owned()))?
    };
    table.lines().skip(1).filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use super::*;

    fn facts(devices: &[(&str, &[&str])]) -> HostFacts {
        let devices = devices.iter().map(|(name, addrs)| Device {
            name: (*name).into(),
            mtu: 1500,
            up: true,
            managed: name.starts_with("rn"),
            addrs: addrs.iter().map(|a| a.parse().unwrap()).collect(),
        });
        HostFacts { devices: devices.collect(), ..HostFacts::default() }
    }

    #[test]
    fn the_only_address_is_advertised() {
        let f = facts(&[
            ("lo", &["127.0.0.1/8", "::1/128"]),
            ("eth0", &["10.0.0.5/24"]),
            ("rn0", &["172.17.0.1/16"]),
        ]);
        assert_eq!(f.advertise(None), Ok("10.0.0.5".parse().unwrap()));
        assert_eq!(f.device_of("10.0.0.5".parse().unwrap()).unwrap().name, "eth0");
    }

    #[test]
    fn of_one_device_with_both_families_the_ipv4_address_is() {
        let f = facts(&[("eth0", &["10.0.0.5/24", "fd00::5/64"])]);
        assert_eq!(f.advertise(None), Ok("10.0.0.5".parse().unwrap()));
        assert_eq!(f.advertise(Some("eth0")), Ok("10.0.0.5".parse().unwrap()));
    }

    #[test]
    fn several_are_a_question() {
        let f = facts(&[("eth0", &["10.0.0.5/24"]), ("eth1", &["10.1.0.5/24", "10.1.0.6/24"])]);
        assert!(matches!(f.advertise(None), Err(AdvertiseError::Several(list)) if list.len() == 3));
        assert_eq!(f.advertise(Some("eth0")), Ok("10.0.0.5".parse().unwrap()));
        assert!(matches!(f.advertise(Some("eth1")), Err(AdvertiseError::Several(_))));
        assert_eq!(f.advertise(Some("10.1.0.6")), Ok("10.1.0.6".parse().unwrap()));
    }

    #[test]
    fn what_cannot_be_reached_is_refused() {
        let f = facts(&[("lo", &["127.0.0.1/8"]), ("eth0", &[])]);
        assert_eq!(f.advertise(None), Err(AdvertiseError::None));
        assert!(matches!(f.advertise(Some("0.0.0.0")), Err(AdvertiseError::Unspecified(_))));
        assert!(matches!(f.advertise(Some("eth7")), Err(AdvertiseError::Unknown(_))));
        assert!(matches!(f.advertise(Some("eth0")), Err(AdvertiseError::NoAddress(_))));
    }

    #[test]
    fn who_holds_a_port_is_named() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = socket.local_addr().unwrap().port();
        let holder = holder_of_port(Protocol::Tcp, port).unwrap();
        assert!(holder.ends_with(&format!("(pid {})", std::process::id())), "{holder}");
        let table =
            "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 41 1
   1: 0100007F:1F90 0100007F:D431 01 00000000:00000000 00:00000000 00000000     0        0 42 1
   2: 0100007F:1F91 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 43 1";
        assert_eq!(bound_sockets(table, 8080), ["41"]);
    }
}
