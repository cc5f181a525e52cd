//! Mesh ports that need more than a port number: long ranges, ports at one address, and ports with client affinity.
//!
//! Their maps have an interval in each field, so a range of any length is one element. The kernel copies such a map for each
//! transaction that changes it, so ordinary ports are in other maps.
//!
//! Only a range has its slots in such a map (`range_backend4`); the port stays the same, and only the address changes. Those of a
//! single port are in hash maps (`address_backend4`, or `backend4` at all addresses), because the kernel goes through a whole
//! interval map for each element that it deletes, and is not preempted: a thousand slots stop a processor for seconds.
//!
//! Keys of interval maps have `ct protocol`, not `meta l4proto`: there, nft 1.0.6 (Debian 12) converts the byte order of the
//! latter although it is one byte, and Linux 7.3 refuses such a rule.

use super::{MOST_SLOTS, SLOTS, balancing_chain};

/// Numbers of slots for client affinity. They do not follow the number of backends, so that clients keep their task when
/// that changes. Up to 128 backends have at least eight slots each.
pub const CLIENT_SLOTS: [u32; 2] = [1024, MOST_SLOTS];

/// Seed for hashing clients' addresses. The same on every node, so that a client gets the same task through any of them.
const SEED: u32 = 0x726e;

/// Name of the chain that picks a random slot.
pub fn range_chain(v4: bool, slots: u32) -> String {
    format!("{}-range-{slots}", if v4 { "four" } else { "six" })
}

/// Name of the chain that picks the slot by the client's address.
pub fn client_chain(v4: bool, slots: u32) -> String {
    format!("{}-client-{slots}", if v4 { "four" } else { "six" })
}

pub(super) const MAPS: &str = " set range_none4 { typeof ip daddr . ct protocol . th dport; flags interval; }
 set range_none6 { typeof ip6 daddr . ct protocol . th dport; flags interval; }
 map range4 { typeof ip daddr . ct protocol . th dport : verdict; flags interval; }
 map range6 { typeof ip6 daddr . ct protocol . th dport : verdict; flags interval; }
 map address_backend4 { typeof ip daddr . meta l4proto . th dport . numgen random mod 65536 : ip daddr . th dport; }
 map address_backend6 { typeof ip6 daddr . meta l4proto . th dport . numgen random mod 65536 : ip6 daddr . th dport; }
 map range_backend4 { typeof ip daddr . ct protocol . th dport . numgen random mod 65536 : ip daddr; flags interval; }
 map range_backend6 { typeof ip6 daddr . ct protocol . th dport . numgen random mod 65536 : ip6 daddr; flags interval; }
";

/// Lookups for a new flow, after those for ordinary ports.
pub(super) const LOOKUPS: &str = "  ip daddr . ct protocol . th dport vmap @range4
  ip6 daddr . ct protocol . th dport vmap @range6
";

/// Refuses ports without a ready task.
pub(super) const REFUSALS: &str =
    "  ip daddr . ct protocol . th dport @range_none4 ct status & dnat == 0 jump refuse
  ip6 daddr . ct protocol . th dport @range_none6 ct status & dnat == 0 jump refuse
";

/// The balancing chains; `set` marks the flow. A port has all its slots in one of the three maps, so a rule only
/// picks a slot if those before it found none.
pub(super) fn chains(set: &str) -> String {
    let mut body = String::new();
    for (v4, ip, n) in [(true, "ip", 4), (false, "ip6", 6)] {
        let rules = |slot: &str| {
            format!(
                "  dnat {ip} to {ip} daddr . meta l4proto . th dport . {slot} map @address_backend{n}
  dnat {ip} to meta l4proto . th dport . {slot} map @backend{n}
  dnat {ip} to {ip} daddr . ct protocol . th dport . {slot} map @range_backend{n}
"
            )
        };
        for slots in SLOTS {
            body += &balancing_chain(&range_chain(v4, slots), slots, set, rules);
        }
        // Only the first half of an IPv6 address counts, since a client can choose the second half freely.
        let client = if v4 { "ip saddr" } else { "@nh,64,64" };
        for slots in CLIENT_SLOTS {
            let rules = rules(&format!("jhash {client} mod {slots} seed {SEED:#x}"));
            body += &format!(" chain {} {{\n{set}{rules} }}\n", client_chain(v4, slots));
        }
    }
    body
}
