//! Tables in a task's sandbox: virtual IPs, the resolver, redirected connections, and who may call.

use std::{
    fmt::Write,
    net::{IpAddr, Ipv4Addr},
};

use kernel::{Element, Family, Part, Ruleset};
use proto::model::policy::PolicyMode;

use super::{CALLERS_TABLE, MOVED_TABLE, RESOLVER, SANDBOX_TABLE, SLOTS, balancing_chain, chain, records};
use crate::{
    flows::DropReason::{CallerNotAllowed, CallerUnknown, InvalidState, NoTask},
    plan::succession::Opening,
};

/// The source that questions to the resolver get on `lo`, by which their answers are recognised.
const ASKER: Ipv4Addr = Ipv4Addr::new(127, 0, 53, 1);

/// The resolver's ports.
const DNS_PORTS: &str = " map dns { typeof meta l4proto : th dport; }
 set dns_answers { typeof meta l4proto . th sport; }
";

/// Virtual IPs with their backends, and the chains that choose one.
pub(super) fn virtual_addresses() -> String {
    let mut body = String::from(
        " set vip4 { typeof ip daddr; }
 set vip6 { typeof ip6 daddr; }
 map service4 { typeof ip daddr : verdict; }
 map service6 { typeof ip6 daddr : verdict; }
 map backend4 { typeof ip daddr . numgen random mod 65536 : ip daddr; }
 map backend6 { typeof ip6 daddr . numgen random mod 65536 : ip6 daddr; }
",
    );
    for slots in SLOTS {
        for (v4, ip, n) in [(true, "ip", 4), (false, "ip6", 6)] {
            let rule = |slot: &str| format!("  dnat {ip} to {ip} daddr . {slot} map @backend{n}\n");
            body += &balancing_chain(&chain(v4, slots), slots, "", rule);
        }
    }
    body
}

/// Whether a table is that of a sandbox or of an overlay's load balancer.
pub fn has_virtual_addresses(ruleset: &Ruleset) -> bool {
    ruleset.body.contains(" set vip4 ")
}

/// The table in a sandbox: virtual IPs, and the redirection to the resolver. Identical for every task.
///
/// `resolver` changes ports packet by packet, without conntrack: each DNS query comes from a new port, and tracking them would cost
/// more than answering.
pub fn sandbox() -> Ruleset {
    sandbox_with(&format!(
        " chain resolver_replies {{
  udp sport set 53
  tcp sport set 53
 }}
 chain resolver {{
  type filter hook output priority raw
  oif != lo accept
  ip daddr {RESOLVER} udp dport 53 notrack udp dport set meta l4proto map @dns accept
  ip daddr {RESOLVER} tcp dport 53 notrack tcp dport set meta l4proto map @dns accept
  ip saddr {RESOLVER} meta l4proto . th sport @dns_answers notrack goto resolver_replies
 }}
"
    ))
}

/// The same where rules may not write headers. Queries are tracked and translated like any other flow. Overlays have no load
/// balancer there, so `forwarded` translates for a container that is a router.
pub fn sandbox_by_nat() -> Ruleset {
    sandbox_with(&format!(
        " chain resolver {{
  type nat hook output priority -101
  ip daddr {RESOLVER} udp dport 53 dnat ip to {RESOLVER} : meta l4proto map @dns
  ip daddr {RESOLVER} tcp dport 53 dnat ip to {RESOLVER} : meta l4proto map @dns
 }}
 chain forwarded {{
  type nat hook prerouting priority dstnat
  ip daddr vmap @service4
  ip6 daddr vmap @service6
 }}
"
    ))
}

/// Established connections match after two short rules; the rest only applies to first packets.
///
/// `unknown_connections` resets TCP connections that conntrack does not know, instead of balancing their packets to a task that does
/// not know them either. `refuse` handles virtual IPs without a backend.
fn sandbox_with(chains: &str) -> Ruleset {
    let mut body = DNS_PORTS.to_owned() + &virtual_addresses() + chains;
    let _ = write!(
        body,
        " chain unknown_connections {{
  type filter hook output priority -150
  ct state established,related,untracked accept
  ip daddr @vip4 tcp flags & (fin | syn | rst | ack) != syn ct state new,invalid reject with tcp reset # {InvalidState}
  ip6 daddr @vip6 tcp flags & (fin | syn | rst | ack) != syn ct state new,invalid reject with tcp reset # {InvalidState}
 }}
 chain refuse {{
  meta l4proto tcp reject with tcp reset # {NoTask}
  reject # {NoTask}
 }}
 chain virtual_addresses {{
  type nat hook output priority -100
  ip daddr vmap @service4
  ip6 daddr vmap @service6
  ip daddr @vip4 goto refuse
  ip6 daddr @vip6 goto refuse
 }}
"
    );
    Ruleset { family: Family::Inet, table: SANDBOX_TABLE.into(), body, elements: Vec::new() }
}

/// The redirection to the resolver in a sandbox that translates at its sockets. On `lo` and without conntrack, so that other
/// traffic does not pay for it. Sockets that were translated ask at the resolver's own port and expect answers from there, so
/// the others are told apart by a source address of their own.
pub fn resolver() -> Ruleset {
    let body = format!(
        "{DNS_PORTS} chain questions {{
  ip saddr 127.0.0.1 udp dport 53 udp dport set meta l4proto map @dns ip saddr set {ASKER}
  ip saddr 127.0.0.1 tcp dport 53 tcp dport set meta l4proto map @dns ip saddr set {ASKER}
 }}
 chain answers {{
  ip daddr set 127.0.0.1
  udp sport set 53
  tcp sport set 53
 }}
 chain ingress {{
  type filter hook ingress device \"lo\" priority 0
  ip daddr {RESOLVER} goto questions
  ip daddr {ASKER} ip saddr {RESOLVER} meta l4proto . th sport @dns_answers goto answers
 }}
"
    );
    Ruleset { family: Family::Netdev, table: SANDBOX_TABLE.into(), body, elements: Vec::new() }
}

/// Redirects connections to tasks on a dead node that were not established yet, for sandboxes that translate at sockets.
/// Each element has the destination and source port of the socket, and the new destination. Conntrack remembers the
/// translation, so the table stays as long as the sandbox.
pub fn moved(connections: &[(Opening, IpAddr)]) -> Ruleset {
    let body = " map moved4 { typeof ip daddr . tcp sport : ip daddr; }
 map moved6 { typeof ip6 daddr . tcp sport : ip6 daddr; }
 chain output_nat {
  type nat hook output priority -100
  dnat ip to ip daddr . tcp sport map @moved4
  dnat ip6 to ip6 daddr . tcp sport map @moved6
 }
";
    let of_family = |v4: bool| {
        let same = connections.iter().filter(|((lost, _), _)| lost.is_ipv4() == v4);
        same.map(|((lost, port), to)| Element::map([Part::from(*lost), Part::Port(*port)], [Part::from(*to)]))
            .collect::<Vec<_>>()
    };
    let elements = vec![("moved4".to_owned(), of_family(true)), ("moved6".to_owned(), of_family(false))];
    Ruleset { family: Family::Inet, table: MOVED_TABLE.into(), body: body.into(), elements }
}

/// Restricts who may open connections to a task. Applies to interfaces on overlays (`guarded`), not to the gateway bridge,
/// where published ports arrive. Known callers are accepted or refused; others are dropped, so that they try again.
///
/// `sets` and `narrowed`: those of callers that may connect to some ports only. An audit notes every new connection, so that
/// a suggestion misses none.
pub fn callers(sets: &str, narrowed: &str, mode: PolicyMode) -> Ruleset {
    let (attempts, note) =
        (records::text(records::ATTEMPTS), records::rule(records::ATTEMPTS, "ct state new"));
    let audit = if mode == PolicyMode::Audit { format!("{note}  accept\n") } else { String::new() };
    let body = format!(
        "{attempts}{sets} set guarded {{ typeof iifname; }}
 map caller4 {{ typeof ip saddr : verdict; }}
 map caller6 {{ typeof ip6 saddr : verdict; }}
 chain refuse {{
{narrowed}{note}  meta l4proto tcp reject with tcp reset # {CallerNotAllowed}
  reject # {CallerNotAllowed}
 }}
 chain input {{
  type filter hook input priority 0
  ct state established,related,untracked accept
  iifname != @guarded accept
{audit}  ip saddr vmap @caller4
  ip6 saddr vmap @caller6
  drop # {CallerUnknown}
 }}
"
    );
    Ruleset { family: Family::Inet, table: CALLERS_TABLE.into(), body, elements: Vec::new() }
}
