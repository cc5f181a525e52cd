//! The rules that keep connections open when an address moves. Pure.
//!
//! A connection's translation is in the conntrack of the node at which it has entered, and goes on working there without
//! the address. So the holder passes TCP that it does not know to the node that held the address before, unchanged, and that
//! one to its own predecessor. Replies go straight to the client.

use std::net::IpAddr;

use kernel::{Family, Ruleset};
use proto::model::{AddressClaim, ClaimState, NodeId};

use crate::election::Rival;

/// A TCP packet that opens no connection.
const MIDSTREAM: &str = "tcp flags & (syn | ack) != syn";

/// Each address has a table of its own, since two daemons may share a machine. `dup` does not exist for the family `inet`.
pub fn table(addr: IpAddr) -> (Family, String) {
    (
        if addr.is_ipv4() { Family::Ip } else { Family::Ip6 },
        format!("rn-floating-{addr}").replace([':', '.'], "-"),
    )
}

/// None while this node has no part in a handover. `is_loose`: conntrack takes a connection up in the middle, as it does by default.
pub fn ruleset(
    addr: IpAddr,
    device: &str,
    (me, own): (&NodeId, &AddressClaim),
    rivals: &[Rival<'_>],
    is_loose: bool,
) -> Option<Ruleset> {
    let serves = |rival: &&Rival<'_>| rival.claim.is_draining || (rival.is_alive && rival.claim.holds());
    let mut chain = Vec::from_iter(
        rivals
            .iter()
            .filter(serves)
            .filter_map(|rival| Some(((rival.claim.term, rival.node), rival.claim.neighbour?))),
    );
    chain.sort();
    let earlier = chain.iter().rfind(|(place, _)| *place < (own.term, me)).map(|(_, (addr, _))| *addr);
    // Nodes that disagree about their order pass packets in a circle, and `dup` would let the hop limit wrap around.
    let (family, table) = table(addr);
    let hop_limit = if addr.is_ipv4() { "ip ttl" } else { "ip6 hoplimit" };
    let pass_to = |node: IpAddr| format!("dup to {node} device \"{device}\" drop");
    // Other invalid packets belong to a connection of this node, which the last one in the chain would reset.
    let closing = if is_loose { "tcp flags & (fin | rst) != 0" } else { MIDSTREAM };
    let unknown = |verdict: &str| {
        vec![
            format!("ct state new {MIDSTREAM} {verdict}"),
            format!("ct state invalid {closing} {verdict}"),
            format!("ct state invalid meta l4proto {{ 1, 58 }} {verdict}"),
        ]
    };

    let rules = match (&own.state, earlier) {
        (ClaimState::Holding | ClaimState::Yielding(_), Some(earlier)) => unknown(&pass_to(earlier)),
        // For a moment both nodes answer ARP. The successor's clients will try again there.
        (ClaimState::Yielding(_), None) => unknown("drop"),
        _ if own.is_draining => {
            let mut rules = vec!["ct status dnat accept".to_owned()];
            // A neighbour that has missed the announcement sends new connections here too.
            let holder =
                rivals.iter().filter(|rival| rival.claim.holds()).max_by_key(|rival| rival.claim.term);
            if let Some((holder, _)) = holder.and_then(|holder| holder.claim.neighbour) {
                let members = rivals
                    .iter()
                    .filter(|rival| rival.claim.term != 0)
                    .filter_map(|rival| rival.claim.neighbour);
                let macs = Vec::from_iter(members.map(|(_, mac)| format!("ether saddr != {mac}")));
                rules.push(format!("{} {}", macs.join(" "), pass_to(holder)));
            }
            rules.extend(earlier.iter().flat_map(|earlier| unknown(&pass_to(*earlier))));
            rules.extend([
                format!("ct state new,established {MIDSTREAM} reject with tcp reset"),
                "drop".to_owned(),
            ]);
            rules
        }
        _ => return None,
    };
    // After conntrack, and before any translation.
    let body = format!(
        " chain handover {{\n  {hop_limit} <= 1 drop\n  {}\n }}
 chain prerouting {{
  type filter hook prerouting priority -160
  {family} daddr {addr} iifname \"{device}\" goto handover
 }}
",
        rules.join("\n  ")
    );
    Some(Ruleset { family, table, body, elements: Vec::new() })
}
