//! The tables that keep the host's routing as it was. Most hosts have one of them or neither.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    net::IpAddr,
};

use ipnet::IpNet;
use kernel::{Family, IpFamily, Ruleset};

use crate::{flows::DropReason::NotForwarding, plan::names::Marks};

/// Drops what is forwarded past our devices (`plan/transit.rs`).
///
/// `bridged`: with `br_netfilter`, frames that stay on a bridge pass this hook too, and need no forwarding.
pub fn transit(table: &str, closed: &[IpFamily]) -> Ruleset {
    let rule = |family: &IpFamily| match family {
        IpFamily::V4 => format!("  meta nfproto ipv4 iifname != @routing drop # {NotForwarding}\n"),
        IpFamily::V6 => format!("  meta nfproto ipv6 drop # {NotForwarding}\n"),
    };
    let drops: String = closed.iter().map(rule).collect();
    let body = format!(
        " set own {{ typeof iifname; }}
 set routing {{ typeof iifname; }}
 set bridged {{ typeof iifname . oifname; }}
 chain forward {{
  type filter hook forward priority 0
  iifname @own accept
  oifname @own accept
  iifname . oifname @bridged accept
{drops} }}
"
    );
    Ruleset { family: Family::Inet, table: table.to_owned(), body, elements: Vec::new() }
}

/// Marks the packets of connections by the machine's address that the other side sees (`plan/policy.rs`): the one that a client has
/// called, or the one that `sources` has for a container's subnet. It comes after the mesh's chain, and leaves a packet alone that
/// has another program's mark.
pub fn policy(
    table: &str,
    addrs_by_mark: &BTreeMap<u32, BTreeSet<IpAddr>>,
    sources: &BTreeMap<IpNet, IpAddr>,
    marks: Marks,
) -> Ruleset {
    let (mut outgoing, mut rules) = (String::new(), String::new());
    for (mark, addrs) in addrs_by_mark {
        for addr in addrs {
            let ip = if addr.is_ipv4() { "ip" } else { "ip6" };
            let set = format!("meta mark set meta mark | {mark:#010x} accept");
            let _ = writeln!(rules, "  ct original {ip} daddr {addr} {set}");
            for (subnet, _) in sources.iter().filter(|(_, source)| *source == addr) {
                let _ = writeln!(
                    outgoing,
                    "  ct status & dnat == 0 meta mark 0 ct original {ip} saddr {subnet} {set}"
                );
            }
        }
    }
    let entered = marks.entered();
    let body = format!(
        " chain prerouting {{
  type filter hook prerouting priority filter + 30
{outgoing}  ct status & dnat == 0 accept
  meta mark != 0 meta mark != {entered:#010x} accept
{rules} }}
"
    );
    Ruleset { family: Family::Inet, table: table.to_owned(), body, elements: Vec::new() }
}
