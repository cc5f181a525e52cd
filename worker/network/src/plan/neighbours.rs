//! The size of the kernel's neighbour tables, which all namespaces share. Each peer of each container takes an entry, and
//! beyond the limit, 1,024 by default, packets are lost.

use super::diff::Diff;

/// The least values: those that dockerd sets for IPv4.
fn limits() -> impl Iterator<Item = (String, u32)> {
    ["ipv4", "ipv6"].into_iter().flat_map(|family| {
        [(1, 8192), (2, 49152), (3, 65536)]
            .map(|(n, least)| (format!("net/{family}/neigh/default/gc_thresh{n}"), least))
    })
}

pub(super) fn sysctls() -> impl Iterator<Item = String> {
    limits().map(|(key, _)| key)
}

/// Raises the limits that are lower. Only the machine's first namespace has them.
pub(super) fn plan(d: &mut Diff<'_>) {
    for (key, least) in limits() {
        let value = d.seen.and_then(|seen| seen.sysctls.get(&key)?.parse::<u32>().ok());
        if value.is_some_and(|value| value < least) {
            d.sysctl(key, &least.to_string());
        }
    }
}
