//! Mesh ports that need more than a port number: long ranges, ports at one address, and ports with client affinity.
//!
//! Their maps have an interval in each field, so a range of any length is one element. The kernel copies such a map for each
//! transaction that changes it, so ordinary ports are in other maps.
//!
//! In a range, the port stays the same and only the address changes (`range_backend4`). For a single port, the task's port
//! may be different (`range_target4`).
//!
//! Keys have `ct protocol`, not `meta l4proto`: in an interval map, nft 1.0.6 (Debian 12) converts the byte order of the
//! latter although it is one byte, and Linux 7.3 refuses such a rule.

use std::fmt::Write;

use super::SLOTS;

/// Numbers of slots for client affinity. They do not follow the number of backends, so that clients keep their task when
/// that changes. Up to 128 backends have at least eight slots each.
pub const CLIENT_SLOTS: [u32; 2] = [1024, 8192];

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
 map range_target4 { typeof ip daddr . ct protocol . th dport . numgen random mod 65536 : ip daddr . th dport; flags interval; }
 map range_target6 { typeof ip6 daddr . ct protocol . th dport . numgen random mod 65536 : ip6 daddr . th dport; flags interval; }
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

/// The balancing chains; `set` marks the flow. A port has all its slots in one of the two maps, so the second rule only
/// picks a slot if the first found none.
pub(super) fn chains(set: &str) -> String {
    let mut body = String::new();
    let mut chain = |name: String, v4: bool, slot: &str| {
        let (ip, n) = if v4 { ("ip", 4) } else { ("ip6", 6) };
        let key = format!("{ip} daddr . ct protocol . th dport . {slot}");
        // nft requires a match on the transport header before it changes a port.
        let _ = write!(
            body,
            " chain {name} {{
{set}  meta l4proto {{ 6, 17, 132 }} dnat {ip} to {key} map @range_target{n}
  dnat {ip} to {key} map @range_backend{n}
 }}
"
        );
    };
    for v4 in [true, false] {
        for n in SLOTS {
            chain(range_chain(v4, n), v4, &format!("numgen random mod {n}"));
        }
        // Only the first half of an IPv6 address counts, since a client can choose the second half freely.
        let client = if v4 { "ip saddr" } else { "@nh,64,64" };
        for n in CLIENT_SLOTS {
            chain(client_chain(v4, n), v4, &format!("jhash {client} mod {n} seed {SEED:#x}"));
        }
    }
    body
}
