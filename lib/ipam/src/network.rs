//! The subnets of a new network: those that the user requested, and one from the pools for each family without one.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use proto::{
    model::{IpamConfig, NetworkSpec, Subnet},
    rules::network::is_any,
};

use crate::{AllocatedSubnet, IpamError, addr, pool};

/// A pool from which subnets of equal size are cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pool {
    /// The whole range.
    pub base: IpNet,
    /// Prefix length of the subnets.
    pub size: u8,
}

/// Docker's pools for local networks, in their order (moby `daemon/libnetwork/ipamutils`).
pub const DOCKERS_POOLS: [Pool; 6] = [
    of_v4([172, 17], 16, 16),
    of_v4([172, 18], 16, 16),
    of_v4([172, 19], 16, 16),
    of_v4([172, 20], 14, 16),
    of_v4([172, 24], 13, 16),
    of_v4([192, 168], 16, 20),
];

const fn of_v4([a, b]: [u8; 2], length: u8, size: u8) -> Pool {
    Pool { base: IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(a, b, 0, 0), length)), size }
}

/// Whether a network has this family.
const fn has(spec: &NetworkSpec, v6: bool) -> bool {
    if v6 { spec.ipv6 } else { spec.ipv4 }
}

/// The subnets of a new network, IPv4 first. Subnets from the pools do not overlap with `avoided` either.
///
/// # Errors
/// A requested subnet overlaps with one in `held`, or the pools of a family are exhausted.
pub fn subnets(
    spec: &NetworkSpec,
    pools: &[Pool],
    held: &[AllocatedSubnet],
    avoided: &[AllocatedSubnet],
) -> Result<Vec<Subnet>, IpamError> {
    let mut subnets = asked(spec, pools, held, avoided)?;
    let own = subnets.iter().map(|s| AllocatedSubnet { subnet: s.subnet, holder: spec.name.clone() });
    let mut held: Vec<AllocatedSubnet> = held.iter().chain(avoided).cloned().chain(own).collect();
    for v6 in [false, true] {
        let given = subnets.iter().any(|s: &Subnet| s.subnet.addr().is_ipv6() == v6);
        if given || !has(spec, v6) {
            continue;
        }
        let subnet = cut(pools, v6, &held)?;
        held.push(AllocatedSubnet { subnet, holder: spec.name.clone() });
        subnets.push(finish(spec, subnet, None));
    }
    subnets.sort_by_key(|s| s.subnet.addr().is_ipv6());
    Ok(subnets)
}

/// Only the subnets that the user requested, in that order: a given subnet, or one of a given size.
///
/// # Errors
/// Like [`subnets`].
pub fn asked(
    spec: &NetworkSpec,
    pools: &[Pool],
    held: &[AllocatedSubnet],
    avoided: &[AllocatedSubnet],
) -> Result<Vec<Subnet>, IpamError> {
    let mut held = held.to_vec();
    let mut subnets = Vec::new();
    // Exact subnets first, so that those of a given size are placed around them.
    let is_any = |config: &&IpamConfig| config.subnet.as_ref().is_some_and(is_any);
    let named = spec.ipam.iter().filter(|config| !is_any(config));
    for config in named.chain(spec.ipam.iter().filter(is_any)) {
        let Some(subnet) = config.subnet.map(|s| s.trunc()) else { continue };
        let v6 = subnet.addr().is_ipv6();
        if !has(spec, v6) {
            continue;
        }
        let subnet = if is_any(&config) {
            let sized: Vec<Pool> = pools.iter().map(|p| Pool { size: subnet.prefix_len(), ..*p }).collect();
            cut(&sized, v6, &[held.as_slice(), avoided].concat())?
        } else {
            subnet
        };
        if let Some(other) = pool::conflict(&subnet, &held) {
            return Err(IpamError::SubnetTaken { subnet, taken: other.subnet, holder: other.holder.clone() });
        }
        held.push(AllocatedSubnet { subnet, holder: spec.name.clone() });
        subnets.push(finish(spec, subnet, Some(config)));
    }
    Ok(subnets)
}

/// A subnet from the first pool of the family with space. Consecutive pools with the same subnet size are searched together.
fn cut(pools: &[Pool], v6: bool, held: &[AllocatedSubnet]) -> Result<IpNet, IpamError> {
    let of_family: Vec<Pool> = pools.iter().filter(|p| p.base.addr().is_ipv6() == v6).copied().collect();
    // The error if there is no pool of this family.
    let mut last = pool::carve(&[], 0, held);
    for alike in of_family.chunk_by(|a, b| a.size == b.size) {
        let bases: Vec<IpNet> = alike.iter().map(|p| p.base).collect();
        last = pool::carve(&bases, alike.first().map_or(0, |p| p.size), held);
        if last.is_ok() {
            break;
        }
    }
    last
}

fn finish(spec: &NetworkSpec, subnet: IpNet, config: Option<&IpamConfig>) -> Subnet {
    let kept: Vec<IpAddr> = spec.ipam.iter().flat_map(|c| c.aux_addresses.values().copied()).collect();
    let gateway = config
        .and_then(|c| c.gateway)
        .or_else(|| addr::gateway(&subnet, |a| kept.contains(&a)))
        .unwrap_or_else(|| subnet.network());
    Subnet { subnet, gateway, ip_range: config.and_then(|c| c.ip_range) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn pool(base: &str, size: u8) -> Pool {
        Pool { base: base.parse().unwrap(), size }
    }

    #[test]
    fn pools_of_other_sizes_follow_when_the_first_are_used_up() {
        let pools = [pool("172.30.0.0/15", 16), pool("192.168.0.0/16", 20), pool("fd00::/48", 64)];
        let spec = NetworkSpec { name: "app".into(), ..NetworkSpec::default() };
        let mut held = Vec::new();
        let mut first = Vec::new();
        for _ in 0..4 {
            let got = subnets(&spec, &pools, &held, &[]).unwrap();
            assert_eq!(got.len(), 2);
            first.push(got[0].subnet.to_string());
            held.extend(got.into_iter().map(|s| AllocatedSubnet { subnet: s.subnet, holder: "x".into() }));
        }
        assert_eq!(first, ["172.30.0.0/16", "172.31.0.0/16", "192.168.0.0/20", "192.168.16.0/20"]);
        let none = subnets(&spec, &pools[..1], &[], &held).unwrap_err();
        assert!(none.to_string().contains("172.30.0.0/15"), "{none}");
    }

    #[test]
    fn what_was_asked_for_is_given_or_refused() {
        let config = IpamConfig {
            subnet: Some("10.9.0.0/24".parse().unwrap()),
            gateway: Some("10.9.0.254".parse().unwrap()),
            ..IpamConfig::default()
        };
        let spec =
            NetworkSpec { name: "app".into(), ipv6: false, ipam: vec![config], ..NetworkSpec::default() };
        let got = subnets(&spec, &[], &[], &[]).unwrap();
        assert_eq!((got.len(), got[0].gateway), (1, "10.9.0.254".parse().unwrap()));
        let taken = AllocatedSubnet { subnet: "10.9.0.0/16".parse().unwrap(), holder: "old".into() };
        let among = std::slice::from_ref(&taken);
        assert!(subnets(&spec, &[], &[], among).is_ok(), "who asks for it may have it");
        assert!(matches!(subnets(&spec, &[], among, &[]), Err(IpamError::SubnetTaken { .. })));
    }

    #[test]
    fn several_of_a_family_and_any_of_a_size() {
        let config = |text: &str| IpamConfig { subnet: Some(text.parse().unwrap()), ..IpamConfig::default() };
        let ipam = ["0.0.0.0/26", "10.0.0.0/24", "10.5.0.0/16", "0.0.0.0/26"].map(config).to_vec();
        let spec = NetworkSpec { name: "app".into(), ipam, ..NetworkSpec::default() };
        let pools = [pool("10.0.0.0/8", 24), pool("fd00::/48", 64)];
        let avoided = AllocatedSubnet { subnet: "10.0.1.0/25".parse().unwrap(), holder: "a node".into() };
        let got = subnets(&spec, &pools, &[], &[avoided]).unwrap();
        let got: Vec<String> = got.iter().map(|s| s.subnet.to_string()).collect();
        let beside = ["10.0.0.0/24", "10.5.0.0/16", "10.0.1.128/26", "10.0.1.192/26", "fd00::/64"];
        assert_eq!(got, beside);
        assert!(subnets(&spec, &[], &[], &[]).is_err(), "there is nothing that could be cut");
    }
}
