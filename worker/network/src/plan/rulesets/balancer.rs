//! The tables of an overlay's load balancer. `plan/balancer.rs` describes the path of a packet.

use kernel::{Family, Ruleset};

use super::{BALANCER_TABLE, sandbox::virtual_addresses};
use crate::flows::DropReason::{IcmpRedirect, NoTask};

/// TCP, UDP and SCTP. By name, nft would need `/etc/protocols`.
const TRANSPORTS: &str = "{ 6, 17, 132 }";
/// Marks a translated request on its way from one table to the other.
const REQUEST: u32 = 1;

/// Translates packets that reach the overlay's bridge for a virtual IP. Pings are left to the bridge, which answers them.
///
/// `input` refuses virtual IPs without a backend before conntrack has stored the flow, which a sender without pauses would keep
/// alive for ever. `postrouting`: a task that is led to itself would drop a packet from its own address, so it sees
/// the gateway's. Masquerading could choose a virtual IP instead, which is no known caller.
pub fn balancer() -> Ruleset {
    let body = format!(
        "{} map itself4 {{ typeof ip saddr . ip daddr : ip saddr; }}
 map itself6 {{ typeof ip6 saddr . ip6 daddr : ip6 saddr; }}
 chain prerouting {{
  type nat hook prerouting priority dstnat
  meta l4proto != {TRANSPORTS} accept
  ip daddr vmap @service4
  ip6 daddr vmap @service6
 }}
 chain refuse {{
  meta l4proto 6 reject with tcp reset # {NoTask}
  reject # {NoTask}
 }}
 chain input {{
  type filter hook input priority 0
  meta l4proto != {TRANSPORTS} accept
  ip daddr @vip4 goto refuse
  ip6 daddr @vip6 goto refuse
 }}
 chain forward {{
  type filter hook forward priority 0
  ct status dnat ct direction original meta mark set {REQUEST}
 }}
 chain redirects {{
  type filter hook output priority 0
  icmpv6 type nd-redirect drop # {IcmpRedirect}
 }}
 chain postrouting {{
  type nat hook postrouting priority srcnat
  snat ip to ip saddr . ip daddr map @itself4
  snat ip6 to ip6 saddr . ip6 daddr map @itself6
 }}
",
        virtual_addresses()
    );
    Ruleset { family: Family::Inet, table: BALANCER_TABLE.into(), body, elements: Vec::new() }
}

/// Hands replies to the bridge itself, so that conntrack translates them back. `vxlan`: the bridge's port to other nodes.
///
/// The sets contain backend and client of translated requests, for longer than conntrack remembers an idle flow. They have no
/// ports, because fragments and ICMP errors have none either. `prerouting` is all that other frames meet.
///
/// `output`: the bridges of all nodes have the same MAC, and would complain about frames from it. `datagrams`: neighbour
/// discovery (ICMPv6 from type 128 on) must not be routed. `replies`: `bridge_mac` has one element, for packets without a mark,
/// so that the text is the same for all overlays.
pub fn replies(vxlan: &str) -> Ruleset {
    let body = format!(
        " map bridge_mac {{ typeof meta mark : ether daddr; }}
 set stream4 {{ typeof ip saddr . ip daddr; flags dynamic, timeout; timeout 5d; size 262144; }}
 set stream6 {{ typeof ip6 saddr . ip6 daddr; flags dynamic, timeout; timeout 5d; size 262144; }}
 set datagram4 {{ typeof ip saddr . ip daddr; flags dynamic, timeout; timeout 10m; size 262144; }}
 set datagram6 {{ typeof ip6 saddr . ip6 daddr; flags dynamic, timeout; timeout 10m; size 262144; }}
 chain requests {{
  meta mark set 0
  meta l4proto 6 update @stream4 {{ ip daddr . ip saddr }}
  meta l4proto 6 update @stream6 {{ ip6 daddr . ip6 saddr }}
  meta l4proto != 6 update @datagram4 {{ ip daddr . ip saddr }}
  meta l4proto != 6 update @datagram6 {{ ip6 daddr . ip6 saddr }}
 }}
 chain output {{
  type filter hook output priority 0
  meta mark {REQUEST} jump requests
  oifname \"{vxlan}\" ether saddr set 02:42:00:00:00:00
 }}
 chain replies {{
  ether daddr set meta mark map @bridge_mac meta pkttype set host
 }}
 chain datagrams {{
  meta l4proto != {{ 1, 17, 58, 132 }} accept
  icmpv6 type >= 128 accept
  ip saddr . ip daddr @datagram4 update @datagram4 {{ ip saddr . ip daddr }} goto replies
  ip6 saddr . ip6 daddr @datagram6 update @datagram6 {{ ip6 saddr . ip6 daddr }} goto replies
 }}
 chain prerouting {{
  type filter hook prerouting priority 0
  meta l4proto != 6 goto datagrams
  ip saddr . ip daddr @stream4 goto replies
  ip6 saddr . ip6 daddr @stream6 goto replies
 }}
"
    );
    Ruleset { family: Family::Bridge, table: BALANCER_TABLE.into(), body, elements: Vec::new() }
}
