//! The default network `bridge`, as configured in the daemon's settings. Pure.

use std::net::{IpAddr, Ipv4Addr};

use ipam::{Pool, addr};
use ipnet::IpNet;
use network::plan::names::Names;
use proto::{
    error::ApiError,
    model::{
        BRIDGE_NETWORK, BridgeOptions, IpamConfig, NetworkAllocation, NetworkDriver, NetworkSpec, ROUTERS,
        Subnet, SubnetAddr,
    },
    rules::network::{V6_LEAST_MTU, overlap},
};

use super::{Networks, wanted::MTU};

/// Settings of the default network. Arrays are for IPv4 and IPv6.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefaultBridge {
    /// An existing bridge to use, and the addresses it should have (`bridge`); none = a bridge of our own.
    pub existing: Option<String>,
    /// The host's own address with prefix length (`bip`, `bip6`); none = from the pools.
    pub addrs: [Option<SubnetAddr>; 2],
    /// The part of the subnet from which containers get addresses (`fixed-cidr`, `fixed-cidr-v6`); none = all of it.
    pub ranges: [Option<IpNet>; 2],
    /// The containers' default gateway (`default-gateway`, `default-gateway-v6`); none = the host.
    pub routers: [Option<IpAddr>; 2],
    /// Enables IPv6 (`ipv6`).
    pub ipv6: bool,
    /// MTU of the containers (`mtu`).
    pub mtu: u32,
    /// Containers can reach each other (`icc`).
    pub icc: bool,
    /// Masquerades outgoing traffic (`ip-masq`).
    pub masquerade: bool,
    /// Default address for published ports (`ip`).
    pub binding: IpAddr,
}

impl Default for DefaultBridge {
    /// The values without any settings.
    fn default() -> Self {
        Self {
            existing: None,
            addrs: [None; 2],
            ranges: [None; 2],
            routers: [None; 2],
            ipv6: true,
            mtu: MTU,
            icc: true,
            masquerade: true,
            binding: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        }
    }
}

/// The address of an existing bridge for this family: one whose subnet contains the range, else the first.
fn on_bridge(there: &[SubnetAddr], v6: bool, range: Option<IpNet>) -> Option<SubnetAddr> {
    let mut of_family = there.iter().copied().filter(|a| a.addr.is_ipv6() == v6);
    let around = |a: &SubnetAddr| range.is_some_and(|range| a.subnet().contains(&range));
    of_family.clone().find(around).or_else(|| of_family.next())
}

impl DefaultBridge {
    /// The spec of the network. `before`: its current allocation. `there`: the addresses of the existing bridge, if one is
    /// configured.
    ///
    /// # Errors
    /// The existing bridge lacks a necessary address.
    pub(super) fn spec(
        &self,
        names: &Names,
        before: Option<&NetworkAllocation>,
        there: &[SubnetAddr],
    ) -> Result<NetworkSpec, ApiError> {
        let (mut addrs, mut ipv6) = (self.addrs, self.ipv6 && self.mtu >= V6_LEAST_MTU);
        if let Some(device) = &self.existing {
            addrs = [false, true].map(|v6| on_bridge(there, v6, self.ranges[usize::from(v6)]));
            if addrs[0].is_none() {
                return Err(ApiError::precondition(format!(
                    "bridge {device}, which the setting \"bridge\" needs, does not exist or has no IPv4 \
                     address"
                ))
                .help(format!(
                    "ip link add {device} type bridge; ip link set {device} up; ip addr add 172.30.0.1/24 dev {device}"
                )));
            }
            ipv6 &= addrs[1].is_some();
        }
        let of_family = |v6: bool| {
            let n = usize::from(v6);
            let (own, range) = (addrs[n], self.ranges[n].map(|range| range.trunc()));
            // Like dockerd: without a configured address, keep the subnet that contains the range.
            let had = before.into_iter().flat_map(|a| &a.subnets);
            let had = || had.clone().find(|s| range.is_some_and(|range| s.subnet.contains(&range)));
            let (subnet, gateway) = match own {
                Some(own) => (Some(own.subnet()), Some(own.addr)),
                None => match had() {
                    Some(had) => (Some(had.subnet), Some(had.gateway)),
                    None => (range, None),
                },
            };
            let router = self.routers[n].filter(|router| subnet.is_none_or(|s| s.contains(router)));
            let router = router.filter(|router| Some(*router) != gateway);
            let ip_range = range.filter(|range| Some(*range) != subnet);
            let aux_addresses = router.map(|router| (ROUTERS[n].to_owned(), router)).into_iter().collect();
            let config = IpamConfig { subnet, ip_range, gateway, aux_addresses };
            (config != IpamConfig::default()).then_some(config)
        };
        let families = if ipv6 { &[false, true][..] } else { &[false] };
        let options = BridgeOptions {
            device: Some(self.existing.clone().unwrap_or_else(|| names.default_bridge.clone())),
            mtu: Some(self.mtu),
            icc: Some(self.icc),
            masquerade: Some(self.masquerade),
            binding: Some(self.binding),
            is_default: true,
            ..BridgeOptions::default()
        };
        Ok(NetworkSpec {
            name: BRIDGE_NETWORK.into(),
            driver: NetworkDriver::Bridge(options),
            ipv6,
            ipam: families.iter().filter_map(|v6| of_family(*v6)).collect(),
            ..NetworkSpec::default()
        })
    }

    /// Configured gateways that are outside these subnets, and so unreachable.
    pub(super) fn out_of_reach(&self, subnets: &[IpNet]) -> Vec<IpAddr> {
        let routers = self.routers.iter().flatten().copied();
        let of_family = |router: &IpAddr| {
            subnets.iter().filter(|s| s.addr().is_ipv4() == router.is_ipv4()).collect::<Vec<_>>()
        };
        routers
            .filter(|router| {
                let subnets = of_family(router);
                !subnets.is_empty() && !subnets.iter().any(|s| s.contains(router))
            })
            .collect()
    }
}

/// Whether the network would get the same subnets again.
pub(super) fn stands(spec: &NetworkSpec, has: &NetworkAllocation, pools: &[Pool]) -> bool {
    let fits = |subnet: &Subnet| {
        let v6 = subnet.subnet.addr().is_ipv6();
        let config = spec.ipam.iter().find(|c| c.subnet.is_some_and(|s| s.addr().is_ipv6() == v6));
        match config {
            Some(config) => {
                config.subnet == Some(subnet.subnet)
                    && config.ip_range == subnet.ip_range
                    && config.gateway.is_none_or(|gateway| gateway == subnet.gateway)
            }
            None => {
                let cut = |pool: &Pool| {
                    pool.size == subnet.subnet.prefix_len() && pool.base.contains(&subnet.subnet)
                };
                let kept = |a: IpAddr| spec.ipam.iter().any(|c| c.aux_addresses.values().any(|k| *k == a));
                subnet.ip_range.is_none()
                    && addr::gateway(&subnet.subnet, kept) == Some(subnet.gateway)
                    && pools.iter().any(cut)
            }
        }
    };
    let has_family = |v6: bool| has.subnets.iter().any(|s| s.subnet.addr().is_ipv6() == v6);
    has_family(false) == spec.ipv4 && has_family(true) == spec.ipv6 && has.subnets.iter().all(fits)
}

/// Refuses subnets that overlap with other networks.
pub(super) fn check(spec: &NetworkSpec, others: &Networks) -> Result<(), ApiError> {
    for subnet in spec.ipam.iter().filter_map(|config| config.subnet) {
        let meets = |s: &Subnet| overlap(&s.subnet, &subnet);
        let of_others = others.values().filter(|n| n.spec.name != BRIDGE_NETWORK);
        let taken = of_others.flat_map(|n| n.allocation.iter().flat_map(|a| &a.subnets).map(move |s| (n, s)));
        if let Some((other, taken)) = taken.clone().find(|(_, s)| meets(s)) {
            let name = &other.spec.name;
            return Err(ApiError::precondition(format!(
                "subnet {subnet} of the default bridge (bip, fixed-cidr) overlaps with {} of network {name}",
                taken.subnet
            ))
            .help(format!(
                "choose another one; or start rnd without the setting, and remove the network: rnctl network \
                 rm {name}"
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proto::model::Vni;

    use super::*;
    use crate::networks::wanted::{allocate, pools};

    fn names() -> Names {
        Names::well_known("d1")
    }

    fn get(settings: &DefaultBridge, before: Option<&NetworkAllocation>) -> (NetworkSpec, NetworkAllocation) {
        let spec = settings.spec(&names(), before, &[]).unwrap();
        let allocation = allocate(&spec, &Networks::new(), &[], &pools(&[])).unwrap();
        (spec, allocation)
    }

    fn shown(allocation: &NetworkAllocation) -> Vec<String> {
        let range = |s: &Subnet| s.ip_range.map(|r| format!(" from {r}")).unwrap_or_default();
        allocation.subnets.iter().map(|s| format!("{} at {}{}", s.subnet, s.gateway, range(s))).collect()
    }

    /// The example from Docker's documentation. Its gateways are not in any of its subnets.
    #[test]
    fn docs_example() {
        let settings = DefaultBridge {
            addrs: [Some("192.168.1.5/24".parse().unwrap()), None],
            ranges: [Some("192.168.1.5/25".parse().unwrap()), Some("2001:db8::/64".parse().unwrap())],
            routers: [Some("10.20.1.1".parse().unwrap()), Some("2001:db8:abcd::89".parse().unwrap())],
            ..DefaultBridge::default()
        };
        let (spec, allocation) = get(&settings, None);
        assert_eq!(
            shown(&allocation),
            ["192.168.1.0/24 at 192.168.1.5 from 192.168.1.0/25", "2001:db8::/64 at 2001:db8::1"]
        );
        let subnets: Vec<IpNet> = allocation.subnets.iter().map(|s| s.subnet).collect();
        assert_eq!(settings.out_of_reach(&subnets).len(), 2);
        assert!(spec.ipam.iter().all(|c| c.aux_addresses.is_empty()), "containers send to the machine");
        assert!(stands(&spec, &allocation, &pools(&[])));
    }

    #[test]
    fn a_router_in_the_subnet_is_the_next_hop_and_nobody_elses_address() {
        let settings = DefaultBridge {
            addrs: [Some("10.9.0.1/24".parse().unwrap()), None],
            routers: [Some("10.9.0.254".parse().unwrap()), None],
            ..DefaultBridge::default()
        };
        let (spec, allocation) = get(&settings, None);
        assert_eq!(spec.ipam[0].aux_addresses[ROUTERS[0]].to_string(), "10.9.0.254");
        assert!(settings.out_of_reach(&[allocation.subnets[0].subnet]).is_empty());
    }

    #[test]
    fn a_range_alone_is_the_subnet_or_a_part_of_the_one_that_there_was() {
        let range = DefaultBridge {
            ranges: [Some("172.17.5.0/24".parse().unwrap()), None],
            ipv6: false,
            ..DefaultBridge::default()
        };
        let (_, fresh) = get(&range, None);
        assert_eq!(shown(&fresh), ["172.17.5.0/24 at 172.17.5.1"]);
        let (_, first) = get(&DefaultBridge { ipv6: false, ..DefaultBridge::default() }, None);
        assert_eq!(shown(&first), ["172.17.0.0/16 at 172.17.0.1"]);
        let (spec, then) = get(&range, Some(&first));
        assert_eq!(shown(&then), ["172.17.0.0/16 at 172.17.0.1 from 172.17.5.0/24"]);
        assert_eq!(get(&range, Some(&then)).0, spec, "and so it stays");
        assert!(stands(&spec, &then, &pools(&[])) && !stands(&spec, &first, &pools(&[])));
    }

    #[test]
    fn what_was_cut_from_the_pools_stays_while_they_have_it() {
        let (spec, allocation) = get(&DefaultBridge::default(), None);
        assert!(stands(&spec, &allocation, &pools(&[])));
        let others = [Pool { base: "10.10.0.0/16".parse().unwrap(), size: 24 }];
        assert!(!stands(&spec, &allocation, &pools(&others)), "the pools are others now");
        let chosen =
            DefaultBridge { addrs: [Some("10.1.0.1/24".parse().unwrap()), None], ..DefaultBridge::default() };
        assert!(!stands(&spec, &get(&chosen, None).1, &pools(&[])), "nobody chooses it any more");
        let four = DefaultBridge { ipv6: false, ..DefaultBridge::default() };
        assert!(!stands(&get(&four, None).0, &allocation, &pools(&[])));
    }

    #[test]
    fn a_bridge_that_is_given_says_what_its_addresses_are() {
        let settings = DefaultBridge {
            existing: Some("br0".into()),
            ranges: [Some("10.2.0.128/25".parse().unwrap()), None],
            ..DefaultBridge::default()
        };
        let there: Vec<SubnetAddr> = ["10.1.0.1/24", "10.2.0.7/24"].map(|a| a.parse().unwrap()).into();
        let spec = settings.spec(&names(), None, &there).unwrap();
        assert_eq!(spec.ipam[0].gateway.unwrap().to_string(), "10.2.0.7");
        assert!(!spec.ipv6, "it has none");
        let none = settings.spec(&names(), None, &[]).unwrap_err();
        assert!(none.message.contains("br0"), "{none}");
    }

    #[test]
    fn a_subnet_that_another_network_has_is_refused_by_name() {
        let (_, allocation) = get(&DefaultBridge::default(), None);
        let mut other = super::super::new(NetworkSpec { name: "app".into(), ..NetworkSpec::default() });
        other.allocation = Some(NetworkAllocation { vni: Vni(0), ..allocation });
        let others = Networks::from([(other.id.clone(), other.into())]);
        let settings = DefaultBridge {
            addrs: [Some("172.17.9.1/24".parse().unwrap()), None],
            ..DefaultBridge::default()
        };
        let spec = settings.spec(&names(), None, &[]).unwrap();
        let error = check(&spec, &others).unwrap_err();
        assert!(error.message.contains("172.17.9.0/24") && error.message.contains("app"), "{error}");
        assert!(check(&get(&DefaultBridge::default(), None).0, &others).is_ok());
    }
}
