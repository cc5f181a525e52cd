//! WireGuard between all nodes. It is the device of `plan/wireguard.rs`, whose namespace gets a link to the host and routes between the two.
//!
//! That namespace also relays. A node that cannot reach another sends it WireGuard's datagrams inside its own session with a
//! third, at a port that stands for the receiver. The third gives them the port that stands for the sender, so both see one
//! endpoint there. It has no key for them.

use std::{
    collections::BTreeMap,
    fmt::Write,
    net::{IpAddr, SocketAddr},
    path::Path,
};

use kernel::{
    ConntrackFilter, Family, IpFamily, LINK_GROUP, NamespaceScope, Ns, Observed, Route, Ruleset, Scope, Step,
    alias,
};
use proto::model::{Port, SubnetAddr, VPN_CONTAINER_SUBNET, VPN_DEVICE_SUBNET, VPN_SUBNET, VpnNumber};

use super::{
    Known, Layers,
    diff::Diff,
    wireguard::{self, DEVICE},
};
use crate::flows::DropReason::{HostPortClosed, NotListenAddr, WireguardBoundary};

/// The host's end of the link, and the name of the tables on both sides.
pub const LINK: &str = "rn-wg";
/// Its end in the device's namespace.
pub(super) const HOST_LINK: &str = "host";
/// TCP between the daemons then fits any path, also by a relay. Probes find the MTU only for overlays.
const MAX_SEGMENT_BYTES: u32 = 1080;
/// The first byte of WireGuard's own datagrams is at most this. That of probes is higher.
const LAST_MESSAGE_TYPE: u8 = 4;
/// Longer than a datagram takes to a relay and back.
const RELAYED_SECS: u32 = 1;

const SYSCTLS: [(&str, &str); 3] = [
    ("net/ipv4/ip_forward", "1"),
    // A relayed datagram leaves by the device at which it has arrived.
    ("net/ipv4/conf/all/send_redirects", "0"),
    ("net/ipv4/conf/wg0/send_redirects", "0"),
];

/// All but the device's peers, which change more often.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredVpn {
    pub daemon: String,
    pub ns: Ns,
    pub own: VpnNumber,
    pub port: Port,
    pub mtu: u32,
    /// While nodes change over, encrypted overlays still use this node's data-path address from outside.
    pub outer: Option<IpAddr>,
    /// The other nodes, with their WireGuard's ports.
    pub others: BTreeMap<VpnNumber, Port>,
    /// The one outer address at which the manager was told to listen. To be reached inside too, it listens at all.
    pub manager_listener: Option<SocketAddr>,
    /// The host's own ports that containers may reach at its inner address.
    pub container_ports: Vec<Port>,
}

/// What [`plan`] and [`removal`] need.
pub fn scope(ns: &Ns) -> Scope {
    let host = NamespaceScope { elements: [(Family::Inet, LINK.into())].into(), ..NamespaceScope::default() };
    let own = NamespaceScope {
        sysctls: SYSCTLS.map(|(key, _)| key.into()).into(),
        wireguard: Some(DEVICE.into()),
        ..host.clone()
    };
    let netns_dir = ns.path().and_then(Path::parent).map(Path::to_owned);
    Scope { namespaces: [(Ns::Host, host), (ns.clone(), own)].into(), netns_dir, descend: false }
}

pub fn plan(desired: &DesiredVpn, observed: &Observed) -> Vec<Step> {
    let DesiredVpn { ns, own, mtu, .. } = desired;
    let mut steps = Vec::new();
    let mut d = Diff { ns, seen: observed.ns(ns), steps: &mut steps };
    d.netns(&observed.stale);
    let (mut outer_end, inner_end) = (observed.link(&Ns::Host, LINK), d.link(HOST_LINK));
    let is_ours = outer_end.is_some_and(|link| link.owned_by(&desired.daemon).is_some());
    if is_ours && inner_end.is_none() {
        d.steps.push(Step::DeleteLink { ns: Ns::Host, link: LINK.into() });
        outer_end = None;
    }
    if !is_ours || inner_end.is_none() {
        let alias = alias(&desired.daemon, "vpn");
        d.steps.push(Step::CreateVpnLink {
            name: LINK.into(),
            alias,
            ns: ns.clone(),
            peer: HOST_LINK.into(),
            mtu: *mtu,
        });
    }
    d.mtu(HOST_LINK, inner_end, *mtu);
    d.addrs(HOST_LINK, inner_end, &[SubnetAddr::single(own.device())].into());
    d.up(HOST_LINK, inner_end);
    let to_host = Route::on_link(own.host().into(), HOST_LINK);
    let to_containers =
        Route { via: Some(own.host()), onlink: true, ..Route::on_link(own.containers().into(), HOST_LINK) };
    d.routes(&[to_host, to_containers].into(), |route| route.dev == HOST_LINK);
    if set_table(&mut d, relay_rules(desired)) {
        // A node's port may have changed. The next datagram of each pair gets its translation again.
        d.steps.push(Step::FlushConntrack {
            ns: ns.clone(),
            filters: vec![ConntrackFilter::family(IpFamily::V4)],
        });
    }

    let mut d = Diff { ns: &Ns::Host, seen: observed.ns(&Ns::Host), steps: &mut steps };
    set_table(&mut d, host_rules(desired));
    d.mtu(LINK, outer_end, *mtu);
    d.addrs(LINK, outer_end, &[SubnetAddr::single(own.host())].into());
    d.up(LINK, outer_end);
    let route = Route {
        via: Some(own.device()),
        src: Some(own.host()),
        onlink: true,
        ..Route::on_link(VPN_SUBNET.into(), LINK)
    };
    d.routes(&[route].into(), |route| route.dev == LINK);

    // Last, so that a node without WireGuard still sends nothing for these addresses to its default gateway.
    let mut d = Diff { ns, seen: observed.ns(ns), steps: &mut steps };
    wireguard::set_up(
        &mut d,
        desired.port,
        *mtu,
        &Vec::from_iter(desired.outer.into_iter().chain([own.device()])),
    );
    for (key, value) in SYSCTLS {
        d.sysctl(key, value);
    }
    steps
}

/// Leaves the device to encrypted overlays. Without any, the reconciler removes its namespace.
pub fn removal(daemon: &str, ns: &Ns, observed: &Observed) -> Vec<Step> {
    let mut steps = Vec::new();
    // Another daemon on the machine may have a VPN.
    if observed.link(&Ns::Host, LINK).is_none_or(|link| link.owned_by(daemon).is_some()) {
        steps.push(Step::DeleteLink { ns: Ns::Host, link: LINK.into() });
        for ns in [&Ns::Host, ns] {
            Diff { ns, seen: observed.ns(ns), steps: &mut steps }.no_table(Family::Inet, LINK);
        }
    }
    steps
}

/// Returns whether it has to be written.
fn set_table(d: &mut Diff<'_>, body: String) -> bool {
    let (before, ruleset) =
        (d.steps.len(), Ruleset { family: Family::Inet, table: LINK.into(), body, elements: Vec::new() });
    d.table(&ruleset, Layers::new(), &Known::new(), |_| true);
    d.steps.len() > before
}

/// `input`: hosts must not reach the VXLAN of encrypted overlays. It also keeps a datagram for an unknown node from leaving an
/// untranslated flow behind.
fn relay_rules(desired @ DesiredVpn { own, others, .. }: &DesiredVpn) -> String {
    let loop_guard = loop_guard(desired);
    let (device, mut receivers, mut senders) = (own.device(), String::new(), String::new());
    for (other, port) in others {
        let (host, relay) = (other.host(), own.relay_to(*other));
        let _ = writeln!(receivers, "  udp dport {} dnat ip to {host}:{port}", relay.port());
        let _ = writeln!(senders, "  ct status dnat ip saddr {host} udp sport {port} snat ip to {relay}");
    }
    format!(
        " set relayed {{ type mark; flags dynamic, timeout; timeout {RELAYED_SECS}s; size 65536; }}
 chain prerouting_raw {{
  type filter hook prerouting priority -300
  tcp flags & (syn | rst) == syn tcp option maxseg size set {MAX_SEGMENT_BYTES}
{loop_guard}  ip daddr != {device} notrack
 }}
 chain prerouting_nat {{
  type nat hook prerouting priority -100
{receivers} }}
 chain postrouting {{
  type nat hook postrouting priority 100
{senders}  ct status dnat drop # {WireguardBoundary}
 }}
 chain input {{
  type filter hook input priority 0
  ip saddr {VPN_SUBNET} ip saddr != {VPN_DEVICE_SUBNET} drop # {WireguardBoundary}
 }}
"
    )
}

/// Two nodes may take each other as their relay to a third at the same moment, and a datagram that goes round between them grows
/// and splits without end. So the set `relayed` notes the nodes that this one's device reaches by a relay, and no leg leads to those.
fn loop_guard(DesiredVpn { own, others, .. }: &DesiredVpn) -> String {
    if others.is_empty() {
        return String::new();
    }
    let numbers_by = |key: &dyn Fn(VpnNumber) -> String| {
        Vec::from_iter(others.keys().map(|other| format!("{} : {}", key(*other), other.0))).join(", ")
    };
    let by_port = numbers_by(&|other| own.relay_to(other).port().to_string());
    let by_addr = numbers_by(&|other| other.device().to_string());
    let receiver = format!("meta mark set udp dport map {{ {by_port} }}");
    let relay = format!("meta mark set ip daddr map {{ {by_addr} }}");
    let is_own = format!("ip saddr {} ip daddr {VPN_DEVICE_SUBNET}", own.host());
    let device = own.device();
    format!(
        "  {is_own} {receiver} @th,64,8 <= {LAST_MESSAGE_TYPE} update @relayed {{ meta mark }}
  {is_own} {relay} meta mark @relayed drop # {WireguardBoundary}
  ip daddr {device} {receiver} meta mark @relayed drop # {WireguardBoundary}
"
    )
}

/// An address inside proves its sender only if nobody outside can use one, and what is bound to one is meant for members.
///
/// A host's firewall lets in all that arrives on [`LINK`]. So containers get a source address of their own, with which they reach
/// published ports, but not the hosts' programs. Their translation has to come before that of the bridges.
fn host_rules(desired: &DesiredVpn) -> String {
    let inside = format!("{{ \"lo\", \"{LINK}\" }}");
    let listener = desired.manager_listener.map_or_else(String::new, |at| {
        let (ip, addr, port) = (if at.is_ipv4() { "ip" } else { "ip6" }, at.ip(), at.port());
        format!("  {ip} daddr {addr} accept\n  tcp dport {port} iifname != {inside} reject with tcp reset # {NotListenAddr}\n")
    });
    let open = |port: &Port| format!("  meta l4proto {{ tcp, udp }} th dport {port} accept\n");
    let open_ports: String = desired.container_ports.iter().map(open).collect();
    let containers = desired.own.containers();
    format!(
        " chain prerouting {{
  type filter hook prerouting priority -310
  ip daddr {VPN_SUBNET} iifname != {inside} iifgroup != {LINK_GROUP} drop # {WireguardBoundary}
 }}
 chain from_container {{
  ct state established,related accept
  icmp type echo-request accept
{open_ports}  reject with icmp type admin-prohibited # {HostPortClosed}
 }}
 chain input {{
  type filter hook input priority -20
  ip saddr {VPN_SUBNET} iifname != {inside} drop # {WireguardBoundary}
  ip saddr {VPN_CONTAINER_SUBNET} goto from_container
  ip daddr {VPN_SUBNET} iifname != {inside} goto from_container
{listener} }}
 chain forward {{
  type filter hook forward priority -20
  ip saddr {VPN_SUBNET} oifname \"{LINK}\" drop # {WireguardBoundary}
  ip daddr {VPN_DEVICE_SUBNET} drop # {WireguardBoundary}
 }}
 chain postrouting {{
  type nat hook postrouting priority 90
  oifname \"{LINK}\" fib saddr type != local snat ip to {containers}
 }}
"
    )
}
