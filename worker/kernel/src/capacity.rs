//! How full the kernel's tables are. Beyond their limits it drops packets.

use super::facts::number;

/// The use of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableUse {
    /// What it holds.
    pub table: &'static str,
    /// Its entries.
    pub used: u64,
    /// How many it may have.
    pub limit: u64,
    /// The sysctl of that limit.
    pub setting: &'static str,
}

/// The tables that this namespace can see. Only the machine's first one sees those of neighbours.
pub fn tables() -> Vec<TableUse> {
    let all = [
        ("tracked connections", number("net/netfilter/nf_conntrack_count"), "net/netfilter/nf_conntrack_max"),
        ("IPv4 neighbours", neighbours("arp_cache"), "net/ipv4/neigh/default/gc_thresh3"),
        ("IPv6 neighbours", neighbours("ndisc_cache"), "net/ipv6/neigh/default/gc_thresh3"),
    ];
    let known = |(table, used, setting): (_, Option<u64>, _)| {
        Some(TableUse { table, used: used?, limit: number(setting).filter(|limit| *limit > 0)?, setting })
    };
    all.into_iter().filter_map(known).collect()
}

fn neighbours(cache: &str) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/net/stat/{cache}")).ok()?;
    u64::from_str_radix(text.lines().nth(1)?.split_whitespace().next()?, 16).ok()
}
