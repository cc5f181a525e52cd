//! The digests by which a worker and the leader find out whether they know the same.

use std::net::{IpAddr, SocketAddr};

use super::{NodeId, TaskId};

/// A digest of the set of running tasks on one network.
///
/// The manager computes it over the tasks whose observed state is `Running` (including draining ones, until they have
/// stopped), a worker over the endpoints in its gossip view that are ready or draining. If the two differ for more than a
/// few seconds, the worker requests the full list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct EndpointDigest {
    /// Number of endpoints.
    pub count: u64,
    /// XOR of the FNV-1a hashes (64 bit) of the task ids: independent of order, and cheap to update.
    pub hash: u64,
}

impl EndpointDigest {
    /// Adds one endpoint.
    pub fn add(&mut self, task: &TaskId) {
        self.count += 1;
        self.hash ^= fnv1a(task.as_str().as_bytes());
    }

    /// Removes one that was added.
    pub fn remove(&mut self, task: &TaskId) {
        self.count = self.count.saturating_sub(1);
        self.hash ^= fnv1a(task.as_str().as_bytes());
    }
}

/// The digest of a set of endpoints.
pub fn endpoint_digest<'a>(tasks: impl IntoIterator<Item = &'a TaskId>) -> EndpointDigest {
    let mut digest = EndpointDigest::default();
    for task in tasks {
        digest.add(task);
    }
    digest
}

/// The digest of a set of nodes, with the addresses of their gossip.
pub fn members_digest<'a>(members: impl IntoIterator<Item = (&'a NodeId, &'a SocketAddr)>) -> u64 {
    members.into_iter().fold(0, |digest, (node, addr)| {
        let ip = match addr.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        digest ^ fnv1a(&[node.as_str().as_bytes(), &ip.octets(), &addr.port().to_be_bytes()].concat())
    })
}

/// FNV-1a, 64 bit, with the offset basis and prime of the specification (draft-eastlake-fnv).
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_depends_on_the_set_and_not_on_its_order() {
        let tasks: Vec<TaskId> = (0..20).map(|_| TaskId::random()).collect();
        let forth = endpoint_digest(&tasks);
        let back = endpoint_digest(tasks.iter().rev());
        assert_eq!(forth, back);
        assert_eq!(forth.count, 20);
        assert_ne!(forth, endpoint_digest(&tasks[1..]));
    }

    #[test]
    fn the_hash_is_fnv_1a() {
        // Published test vectors. All versions of rn must compute the same values.
        assert_eq!(fnv1a(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv1a(b"a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(fnv1a(b"foobar"), 0x8594_4171_f739_67e8);
    }
}
