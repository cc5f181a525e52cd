//! The nftables tables, as text.
//!
//! A base chain is named after its hook, and after its priority if a table has several on one hook. `docs/internals/packets.md`
//! explains the chains. Names are part of a table's digest: a daemon that finds a table with different ones replaces it, in
//! one transaction.
//!
//! Rules depend only on what rarely changes: device names, subnets, this node's addresses. Services, tasks, nodes and
//! published ports are elements of maps, so rules are not rewritten when they come and go.
//!
//! Load balancing needs no rule per service either. `numgen random mod N` needs a constant N, so there is a small chain for
//! each N in [`SLOTS`]. A verdict map sends a service to the chain for its number of backends, and that chain picks the
//! slot. Each backend has one, so a service with three takes four elements.
//!
//! Each rule that drops or rejects ends in `# {Reason}`, which gives it a counter.

use std::{fmt::Write, net::Ipv4Addr};

use kernel::{Family, Ruleset};
use proto::model::Port;

use super::{
    egress_address::{self, Exits},
    names::{Marks, Names},
};
use crate::{
    desired::{BridgeSettings, GatewaySettings, GatewaySubnets, Mesh, Underlay},
    flows::DropReason::*,
};

mod balancer;
mod encryption;
mod host;
mod ranges;
pub mod records;
mod sandbox;

pub use balancer::{balancer, replies};
pub use encryption::{MARKING_TABLE, OVERLAY_TABLE, clear_text, marking, marking_on_bridge};
pub use host::{policy, transit};
pub use ranges::{CLIENT_SLOTS, client_chain, range_chain};
pub use sandbox::{callers, has_virtual_addresses, moved, resolver, sandbox, sandbox_by_nat};

/// Address of the resolver in a sandbox, as in Docker.
pub const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// The table in each task's sandbox.
pub const SANDBOX_TABLE: &str = "rn";
/// The tables of an overlay's load balancer.
pub const BALANCER_TABLE: &str = "rn";
/// The table that redirects connections to a dead task, see [`moved`].
const MOVED_TABLE: &str = "rn-moved";
/// The table that restricts a task's callers.
pub const CALLERS_TABLE: &str = "rn-callers";
/// The set in the mesh's table that counts connections to ports without a backend.
pub const REFUSED_PORTS: &str = "refused";
/// The administrator's table.
pub const USER_TABLE: &str = "rn-user";

/// Up to so many backends have a chain with exactly as many slots.
const MOST_EXACT_SLOTS: u32 = 16;
/// Further backends are ignored.
pub const MOST_SLOTS: u32 = 8192;
/// Possible numbers of slots. More than [`MOST_EXACT_SLOTS`] backends take the next power of two, and leave the last slots empty.
pub const SLOTS: [u32; 25] = [
    1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 32, 64, 128, 256, 512, 1024, 2048, 4096,
    MOST_SLOTS,
];
/// How often a chain draws among all its slots. At most one connection in 16 finds an empty one each time.
const DRAWS: usize = 4;

/// Number of slots for a number of backends; none without backends.
pub fn slots_for(backends: usize) -> Option<u32> {
    (backends > 0).then(|| SLOTS.into_iter().find(|slots| *slots as usize >= backends).unwrap_or(MOST_SLOTS))
}

/// Among how many slots each rule of a chain draws. A rule that finds an empty one does nothing. The last draws among the first half,
/// which is always full.
pub(crate) fn moduli(slots: u32) -> Vec<u32> {
    if slots <= MOST_EXACT_SLOTS {
        return vec![slots];
    }
    std::iter::repeat_n(slots, DRAWS).chain([slots / 2]).collect()
}

/// The text of a balancing chain. `rules`: those that translate by the slot that an expression gives.
fn balancing_chain(name: &str, slots: u32, first: &str, rules: impl Fn(&str) -> String) -> String {
    let draws: String = moduli(slots).into_iter().map(|n| rules(&format!("numgen random mod {n}"))).collect();
    format!(" chain {name} {{\n{first}{draws} }}\n")
}

/// Name of the chain for a number of slots.
pub fn chain(v4: bool, slots: u32) -> String {
    format!("{}-{slots}", if v4 { "four" } else { "six" })
}

/// Maps and chains for published ports of workloads on this machine. Looks up ports at a given address first, then ports at
/// all addresses, then long ranges ([`ranges`] explains their key).
///
/// `prerouting_nat`: the kernel drops packets from outside to 127.0.0.0/8, but only after translation. The machine's own
/// connections are translated in `output_nat`.
const HOST_PORTS: &str = " map host4 { typeof meta l4proto . th dport : ip daddr . th dport; }
 map host6 { typeof meta l4proto . th dport : ip6 daddr . th dport; }
 map address4 { typeof ip daddr . meta l4proto . th dport : ip daddr . th dport; }
 map address6 { typeof ip6 daddr . meta l4proto . th dport : ip6 daddr . th dport; }
 map range4 { typeof ip daddr . ct protocol . th dport : ip daddr; flags interval; }
 map range6 { typeof ip6 daddr . ct protocol . th dport : ip6 daddr; flags interval; }
 chain host_ports {
  ip6 daddr ::1 return
  ip6 saddr fe80::/10 return
  fib daddr type != local return
  dnat ip to ip daddr . meta l4proto . th dport map @address4
  dnat ip6 to ip6 daddr . meta l4proto . th dport map @address6
  dnat ip to meta l4proto . th dport map @host4
  dnat ip6 to meta l4proto . th dport map @host6
  dnat ip to ip daddr . ct protocol . th dport map @range4
  dnat ip6 to ip6 daddr . ct protocol . th dport map @range6
 }
 chain prerouting_nat {
  type nat hook prerouting priority dstnat
  ip daddr 127.0.0.0/8 return
  jump host_ports
 }
 chain output_nat {
  type nat hook output priority -100
  jump host_ports
 }
";

/// Lets a table translate published ports before dockerd's rules do, if `is_needed`. Usually both have the same priority, and
/// their order is that of their creation. Open connections are not affected: conntrack has their translation.
pub fn before_dockerd(mut ruleset: Ruleset, is_needed: bool) -> Ruleset {
    if is_needed {
        for (hook, usual) in [("prerouting", "dstnat"), ("output", "-100")] {
            let chain = |priority: &str| format!("type nat hook {hook} priority {priority}\n");
            ruleset.body = ruleset.body.replace(&chain(usual), &chain("-110"));
        }
    }
    ruleset
}

/// Filters what the machine itself receives. `bridges`: a device, or a set of them. `unruled`: rules that exempt a family from
/// `loopback`. `own`: further rules of this table.
///
/// `loopback`: `route_localnet` is enabled on bridges to make 127.0.0.1:PORT work, but containers must not reach the host's
/// loopback addresses that way. New flows are checked before another program's DNAT can hide that address, the rest on
/// `input`. A filter on `prerouting` would do both, at a cost for every forwarded packet.
///
/// `strays`: packets of translated connections that conntrack rejects, for instance because they are far outside of the TCP
/// window. They are not translated back, so this machine receives them, and would answer with a reset that ends the
/// connection. Those for its own sockets are left to them.
fn input(bridges: &str, unruled: &str, own: &str) -> String {
    let outgoing = records::text(records::OUTGOING);
    let note = records::rule(records::OUTGOING, &format!("iifname {bridges}"));
    format!(
        "{outgoing} chain loopback {{
{unruled}  ct status snat,dnat return
  drop # {HostLoopback}
 }}
 chain prerouting_early_nat {{
  type nat hook prerouting priority mangle
  ip daddr 127.0.0.0/8 iifname {bridges} jump loopback
{note} }}
 chain strays {{
  socket transparent <= 1 return
  drop # {InvalidState}
 }}
 chain input {{
  type filter hook input priority 0
  ip daddr 127.0.0.0/8 iifname {bridges} jump loopback
  ct state invalid meta l4proto 6 jump strays
{own} }}
"
    )
}

// Comparing device names is slower than comparing numbers, so rules compare numbers first.

/// The gateway bridge: host-mode ports, masquerading, and isolation of the tasks from each other. `settings` may allow
/// direct traffic between them, or disable masquerading.
///
/// `forward` also has the rules for the mesh device, because each base chain costs a forwarded packet about a percent.
pub fn gateway(names: &Names, subnets: &GatewaySubnets, settings: GatewaySettings) -> Ruleset {
    let (gw, mesh, v4, v6) = (&names.gateway_bridge, &names.mesh_device, subnets.v4, subnets.v6);
    let from_beyond = if settings.icc { format!("iifname != \"{gw}\" ") } else { String::new() };
    let (leaving, untranslated) = match settings.masquerade {
        true => (
            format!(
                "  oifname != \"{gw}\" ip saddr {v4} masquerade\n  oifname != \"{gw}\" ip6 saddr {v6} masquerade\n"
            ),
            format!("  ct state invalid iifname \"{gw}\" drop # {InvalidState}\n"),
        ),
        false => Default::default(),
    };
    let input = input(&format!("\"{gw}\""), "", "");
    let body = format!(
        "{HOST_PORTS}{input} set shadowed4 {{ typeof ip saddr . ip daddr; flags interval; }}
 set shadowed6 {{ typeof ip6 saddr . ip6 daddr; flags interval; }}
 chain clamp {{
  oifname \"{mesh}\" tcp option maxseg size set rt mtu
  iifname \"{mesh}\" tcp option maxseg size set rt mtu
  iifname \"{gw}\" tcp option maxseg size set rt mtu
 }}
 chain forward {{
  type filter hook forward priority 0
  tcp flags & (syn | rst) == syn jump clamp
  ct state established,related accept
  ct state invalid iifname \"{mesh}\" drop # {InvalidState}
{untranslated}  ct state new {from_beyond}oifname \"{gw}\" ct status & dnat == 0 drop # {NotPublished}
 }}
 chain redirects {{
  type filter hook output priority 0
  icmp type redirect oifname \"{gw}\" drop # {IcmpRedirect}
  icmpv6 type nd-redirect oifname \"{gw}\" drop # {IcmpRedirect}
 }}
 chain postrouting {{
  type nat hook postrouting priority 101
  oifname \"{gw}\" ip saddr {{ 127.0.0.0/8, {v4} }} ct status dnat masquerade
  oifname \"{gw}\" ip6 saddr {v6} ct status dnat masquerade
  oifname \"{gw}\" ct status dnat ip saddr . ip daddr @shadowed4 masquerade
  oifname \"{gw}\" ct status dnat ip6 saddr . ip6 daddr @shadowed6 masquerade
{leaving} }}
"
    );
    Ruleset { family: Family::Inet, table: names.gateway_table.clone(), body, elements: Vec::new() }
}

/// Sets and rules that few machines need: the sets, then the rules for links, for trusted interfaces and for chosen source
/// addresses. Without them the table is that of release 340869f3, which can adopt it but fails to replace it.
const BRIDGE_EXCEPTIONS: [&str; 4] = [
    " set trusted4 { typeof iifname . ip daddr . meta l4proto . th dport; }
 set trusted6 { typeof iifname . ip6 daddr . meta l4proto . th dport; }
 set linked4 { typeof ip saddr . ip daddr . meta l4proto . th dport; }
 set linked6 { typeof ip6 saddr . ip6 daddr . meta l4proto . th dport; }
 set icmp4 { typeof oifname; }
 set icmp6 { typeof oifname; }
 map source4 { typeof iifname : ip saddr; }
 map source6 { typeof iifname : ip6 saddr; }
",
    "  iifname . oifname @itself ip saddr . ip daddr . meta l4proto . th dport @linked4 accept
  iifname . oifname @itself ip6 saddr . ip6 daddr . meta l4proto . th dport @linked6 accept
",
    "  iifname . ip daddr . meta l4proto . th dport @trusted4 accept
  iifname . ip6 daddr . meta l4proto . th dport @trusted6 accept
  meta l4proto icmp oifname @icmp4 accept
  meta l4proto ipv6-icmp oifname @icmp6 accept
",
    "  meta nfproto ipv4 snat ip to iifname map @source4
  meta nfproto ipv6 snat ip6 to iifname map @source6
",
];

/// The local bridges: isolated from each other, with masquerading and published ports. Bridges and their options are
/// elements, so the rules are the same for any number of them. A family without rules of ours leaves each chain at once.
pub fn bridges(names: &Names, settings: &BridgeSettings, exceptions: bool) -> Ruleset {
    let unruled = match settings.filtered {
        [true, true] => "",
        [false, true] => "  meta nfproto ipv4 accept\n",
        [true, false] => "  meta nfproto ipv6 accept\n",
        [false, false] => "  accept\n",
    };
    let marked =
        settings.accept_mark.map(|(value, mask)| format!("  meta mark & {mask:#x} == {value:#x} accept\n"));
    let marked = marked.unwrap_or_default();
    // The relay would carry these to containers of other networks.
    let to_relay = format!(
        "  ip6 saddr fe80::/10 iifname @internal meta l4proto {{ 6, 17 }} ct state new drop # {InternalNetwork}\n"
    );
    let input = input("@bridges", unruled, &to_relay);
    let [sets, linked, trusted, sources] = if exceptions { BRIDGE_EXCEPTIONS } else { [""; 4] };
    // `postrouting`: a connection from a bridge to a published port may lead back to that bridge, or to a container with a
    // direct route to the client. Masquerading makes sure that answers return through this machine. External clients keep
    // their addresses.
    let body = format!(
        "{HOST_PORTS}{input} set bridges {{ typeof iifname; }}
 set itself {{ typeof iifname . oifname; }}
 set within {{ typeof iifname . oifname; }}
 set internal {{ typeof iifname; }}
 set masquerade4 {{ typeof iifname; }}
 set masquerade6 {{ typeof iifname; }}
 set open4 {{ typeof oifname; }}
 set open6 {{ typeof oifname; }}
 set routed4 {{ typeof ip daddr . meta l4proto . th dport; }}
 set routed6 {{ typeof ip6 daddr . meta l4proto . th dport; }}
{sets} chain forward {{
  type filter hook forward priority 0
{unruled}  tcp flags & (syn | rst) == syn iifname @bridges tcp option maxseg size set rt mtu
  ct state established,related accept
{marked}  ct state invalid meta nfproto ipv4 iifname @masquerade4 drop # {InvalidState}
  ct state invalid meta nfproto ipv6 iifname @masquerade6 drop # {InvalidState}
  iifname . oifname @within accept
{linked}  iifname . oifname @itself ct status & dnat == 0 drop # {IccDisabled}
  iifname @internal drop # {InternalNetwork}
  oifname @internal drop # {InternalNetwork}
  oifname != @bridges accept
  ct status dnat accept
  meta nfproto ipv4 oifname @open4 accept
  meta nfproto ipv6 oifname @open6 accept
  ip daddr . meta l4proto . th dport @routed4 accept
  ip6 daddr . meta l4proto . th dport @routed6 accept
{trusted}  drop # {NotPublished}
 }}
 chain redirects {{
  type filter hook output priority 0
{unruled}  icmp type redirect oifname @bridges drop # {IcmpRedirect}
  icmpv6 type nd-redirect oifname @bridges drop # {IcmpRedirect}
 }}
 chain postrouting {{
  type nat hook postrouting priority 101
{unruled}  ip saddr 127.0.0.0/8 oifname @bridges masquerade
  iifname . oifname @itself ct status dnat fib saddr type != local masquerade
  iifname . oifname @itself accept
{sources}  meta nfproto ipv4 iifname @masquerade4 masquerade
  meta nfproto ipv6 iifname @masquerade6 masquerade
 }}
"
    );
    Ruleset { family: Family::Inet, table: names.bridge_table.clone(), body, elements: Vec::new() }
}

/// Matches packets from containers. The bridges of local networks can have any name, but all of our devices are in one group.
pub(super) fn from_own_bridge() -> String {
    format!("iifgroup {} meta iifkind \"bridge\"", kernel::LINK_GROUP)
}

/// The routing mesh. `plan/mesh.rs` describes the path of a packet.
///
/// `refuse` answers TCP with a reset, since the kernel limits ICMP errors to about one per second and client.
pub fn mesh(
    names: &Names,
    subnets: &GatewaySubnets,
    mesh: &Mesh,
    marks: Marks,
    underlay: &Underlay,
    checks_reverse_paths: bool,
) -> Ruleset {
    let (vxlan, vtep) = (underlay.port, underlay.local);
    let outer = if vtep.is_ipv4() { "ip" } else { "ip6" };
    let (gw, dev) = (&names.gateway_bridge, &names.mesh_device);
    let (entered, came, mask) = (marks.entered(), marks.came(), marks.mask());
    let others = !mask;
    let mut body = String::from(
        " set no_backend4 { typeof meta l4proto . th dport; }
 set no_backend6 { typeof meta l4proto . th dport; }
 map port4 { typeof meta l4proto . th dport : verdict; }
 map port6 { typeof meta l4proto . th dport : verdict; }
 map backend4 { typeof meta l4proto . th dport . numgen random mod 65536 : ip daddr . th dport; }
 map backend6 { typeof meta l4proto . th dport . numgen random mod 65536 : ip6 daddr . th dport; }
 map task4 { typeof ip daddr : ip daddr; }
 map task6 { typeof ip6 daddr : ip6 daddr; }
 map node_mark { typeof ether saddr : meta mark; }
 map node_zone { typeof ether saddr : ct zone; }
 set hairpin4 { typeof ip saddr . ip daddr; }
 set hairpin6 { typeof ip6 saddr . ip6 daddr; }
 set shadowed4 { typeof ip saddr . ip daddr; flags interval; }
",
    );
    let mark = format!("meta mark set meta mark & {others:#010x} | {entered:#010x}");
    // Packets from the machine itself (`iif 0`) are routed again right after their translation, so they have to be marked
    // before it. Incoming ones are marked later, in `prerouting_filter`.
    let set = format!("  ct mark set ct mark & {others:#010x} | {entered:#010x}\n  iif 0 {mark}\n");
    for slots in SLOTS {
        for (v4, ip, n) in [(true, "ip", 4), (false, "ip6", 6)] {
            let rule =
                |slot: &str| format!("  dnat {ip} to meta l4proto . th dport . {slot} map @backend{n}\n");
            body += &balancing_chain(&chain(v4, slots), slots, &set, rule);
        }
    }
    // Few nodes need these, and some kernels lack `jhash`.
    let (range_lookups, range_refusals) = match mesh.needs_ranges() {
        true => (ranges::LOOKUPS, ranges::REFUSALS),
        false => ("", ""),
    };
    if mesh.needs_ranges() {
        body += ranges::MAPS;
        body += &ranges::chains(&set);
    }
    // Hairpin: this node connects to another one, and the chosen task is on this node. Without source NAT it would receive a
    // packet from outside with its own address as source. Containers on local bridges would be masqueraded to the mesh
    // device's first IPv4 address, which all nodes share.
    let own = |v4: bool| mesh.addrs.iter().find(|a| a.is_ipv4() == v4);
    let mut snat = String::new();
    if let Some(own) = own(true) {
        let _ = writeln!(
            snat,
            "  ct mark & {mask:#010x} == {entered:#010x} ip saddr {{ 127.0.0.0/8, {} }} snat ip to {own}
  oifname \"{dev}\" ct mark & {mask:#010x} == {entered:#010x} ip saddr . ip daddr @hairpin4 snat ip to {own}
  oifname \"{dev}\" ct mark & {mask:#010x} == {entered:#010x} meta nfproto ipv4 {} snat ip to {own}",
            subnets.v4,
            from_own_bridge()
        );
    }
    if let Some(own) = own(false) {
        let _ = writeln!(
            snat,
            "  ct mark & {mask:#010x} == {entered:#010x} ip6 saddr {} snat ip6 to {own}
  oifname \"{dev}\" ct mark & {mask:#010x} == {entered:#010x} ip6 saddr . ip6 daddr @hairpin6 snat ip6 to {own}",
            subnets.v6
        );
    }
    let Exits { maps, new_from_node, replies, postrouting } = egress_address::exits(mesh, dev, marks);
    body += maps;
    snat += &postrouting;
    let mark_came = format!("meta mark set meta mark & {others:#010x} | {came:#010x}");
    let ingress = mesh.subnets.iter().filter(|net| net.addr().is_ipv4());
    let outside_ingress: String = ingress.map(|net| format!("ip daddr != {} ", net.trunc())).collect();
    let (hidden, gateway_subnet) = (marks.hidden_client(), subnets.v4);
    let (hidden_mask, hidden_mark) = (mask | hidden, entered | hidden);
    let unmark = format!("meta mark set meta mark & {others:#010x}");
    let (first_mark, last_mark, reverse_path) = match checks_reverse_paths {
        false => (&mark, format!("{unmark} accept"), String::new()),
        true => (
            &mark_came,
            "goto reverse_path".to_owned(),
            format!(
                " chain reverse_path {{
  ct direction reply meta nfproto ipv4 {outside_ingress}{mark} accept
  ct direction original ip saddr != {gateway_subnet} ct status dnat {mark_came} accept
  {unmark}
 }}
"
            ),
        ),
    };
    // Packets of open connections should meet few chains and expressions. Chains of type `nat` only see first packets.
    // `from_node`, last rule: if a client connects to one task through two nodes from the same source port, both connections
    // look the same here. Separate zones tell them apart, and conntrack changes the source port of the second one's replies.
    // `prerouting_raw`: VXLAN packets are not tracked, because each direction would be a connection of its own.
    // `new_from_node`: protocols 1 and 58 are ICMP and ICMPv6; by name, nft would need `/etc/protocols`.
    // `prerouting_filter`: firewalls with a reverse path check look up the route with the packet's mark (firewalld for IPv6,
    // on `prerouting` at priority 10). So packets from other nodes have our mark during such a check, and packets that
    // enter the mesh here get it only afterwards.
    // `reverse_path`: the kernel's own check, for IPv4, finds the way back through the mesh device only by the mark. That does
    // not change the way forward (`plan/mesh_rules.rs`), except for a client whose address looks like one of `ingress` or of the
    // gateway bridge. Its packets pass because the check on that device is a loose one.
    // `prerouting_early_nat`: before other tables', since a flow meets no further chain of this type once it is translated.
    // `prerouting_nat`, first rule: see [`HOST_PORTS`]. Second rule: the main table would lead replies to this client onto a bridge.
    let _ = write!(
        body,
        " chain from_node {{
  ip daddr 127.0.0.0/8 drop # {HostLoopback}
  {first_mark}
  ct original zone set ether saddr map @node_zone
 }}
 chain prerouting_raw {{
  type filter hook prerouting priority -300
  iifname \"{dev}\" goto from_node
  udp dport {vxlan} {outer} daddr {vtep} notrack
 }}
 chain output_raw {{
  type filter hook output priority -300
  udp dport {vxlan} notrack
 }}
 chain new_from_node {{
  ct mark set ether saddr map @node_mark
  ct mark & {mask:#010x} != {came:#010x} drop # {MeshUnknownNode}
{new_from_node}  dnat ip to ip daddr map @task4
  dnat ip6 to ip6 daddr map @task6
  meta l4proto {{ 1, 58 }} fib daddr type local accept
  drop # {MeshUnknownTask}
 }}
 chain prerouting_early_nat {{
  type nat hook prerouting priority mangle
  iifname \"{dev}\" goto new_from_node
 }}
{reverse_path} chain prerouting_filter {{
  type filter hook prerouting priority filter + 20
  ct mark & {hidden_mask:#010x} == {hidden_mark:#010x} ct direction reply {unmark} | {hidden_mark:#010x} accept
  iifname \"{dev}\" {last_mark}
  ct direction original ct mark & {mask:#010x} == {entered:#010x} {mark} accept
  ct mark & {mask:#010x} == {came:#010x} ct direction reply iifname \"{gw}\" meta mark set ct mark
{replies} }}
 chain output_mangle {{
  type route hook output priority mangle
  ct direction original ct mark & {mask:#010x} == {entered:#010x} {mark}
{replies} }}
 chain published_ports {{
  ip6 daddr ::1 return
  fib daddr type != local return
  meta nfproto ipv4 meta l4proto . th dport vmap @port4
  meta nfproto ipv6 meta l4proto . th dport vmap @port6
{range_lookups} }}
 chain prerouting_nat {{
  type nat hook prerouting priority dstnat
  ip daddr 127.0.0.0/8 return
  ip saddr . ip daddr @shadowed4 fib saddr . iif oif missing ct mark set ct mark | {hidden:#010x}
  iifname != \"{dev}\" jump published_ports
 }}
 chain output_nat {{
  type nat hook output priority -100
  jump published_ports
 }}
 set {REFUSED_PORTS} {{ typeof tcp dport; flags dynamic, timeout; timeout 10s; size 4096; counter; }} # counts
 chain refuse {{
  tcp flags & (syn | ack) == syn update @{REFUSED_PORTS} {{ tcp dport }} # counts
  meta l4proto tcp reject with tcp reset # {NoTask}
  reject # {NoTask}
 }}
 chain input {{
  type filter hook input priority 0
  ct state established,related,untracked accept
  meta nfproto ipv4 meta l4proto . th dport @no_backend4 ct status & dnat == 0 jump refuse
  meta nfproto ipv6 meta l4proto . th dport @no_backend6 ct status & dnat == 0 jump refuse
{range_refusals} }}
 chain postrouting {{
  type nat hook postrouting priority srcnat
{snat} }}
"
    );
    Ruleset { family: Family::Inet, table: names.mesh_table.clone(), body, elements: Vec::new() }
}

/// Replies of the mesh: the mark identifies the node to which a reply has to go. It is cleared here, because the outer VXLAN
/// packet inherits it and would otherwise be routed back to this device.
pub fn mesh_egress(names: &Names, marks: Marks) -> Ruleset {
    let body = format!(
        " map node_mac {{ typeof meta mark : ether daddr; }}
 chain egress {{
  type filter hook egress device \"{}\" priority 0
  meta mark 0 accept
  meta mark & {:#010x} == {:#010x} ether daddr set meta mark map @node_mac
  meta mark set 0
 }}
",
        names.mesh_device,
        marks.mask(),
        marks.came()
    );
    Ruleset { family: Family::Netdev, table: names.mesh_table.clone(), body, elements: Vec::new() }
}

/// Restricts who may send VXLAN here (see `plan/underlay.rs`).
///
/// On the input hook, because fragments are reassembled there. The port is compared first, so other packets take only one
/// comparison.
pub fn underlay(names: &Names, vxlan: Port) -> Ruleset {
    let body = format!(
        " set bridges {{ typeof iifname; }}
 set member4 {{ typeof ip saddr; }}
 set member6 {{ typeof ip6 saddr; }}
 chain input {{
  type filter hook input priority -10
  udp dport {vxlan} jump members
 }}
 chain members {{
  iifname @bridges counter drop # {VxlanFromContainer}
  ip saddr @member4 return
  ip6 saddr @member6 return
  counter drop # {VxlanFromStranger}
 }}
 chain forward {{
  type filter hook forward priority -10
  udp dport {vxlan} iifname @bridges jump containers
 }}
 chain containers {{
  ip daddr @member4 counter drop # {VxlanFromContainer}
  ip6 daddr @member6 counter drop # {VxlanFromContainer}
 }}
"
    );
    Ruleset { family: Family::Inet, table: names.vxlan_table.clone(), body, elements: Vec::new() }
}

/// The administrator's table: created once, then never touched.
pub fn user() -> String {
    format!(
        "add table inet {USER_TABLE}\n\
         add chain inet {USER_TABLE} RN-USER {{ type filter hook forward priority -10; policy accept; }}\n"
    )
}
