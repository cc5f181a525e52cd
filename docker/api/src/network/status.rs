//! How many addresses of a network are in use.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::{
    json::empty,
    network::{IpamSubnet, NetworkInspect},
    request::version::ApiVersion,
};

/// Since this version, a single network is shown with its [`NetworkStatus`].
pub const WITH_STATUS: ApiVersion = ApiVersion::minor(52);

/// What changes while a network is in use.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkStatus {
    /// Its addresses.
    #[serde(rename = "IPAM")]
    pub ipam: IpamStatus,
}

/// The addresses of a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct IpamStatus {
    /// By subnet.
    #[serde(skip_serializing_if = "empty")]
    pub subnets: BTreeMap<String, SubnetStatus>,
}

/// The addresses of a subnet. The numbers saturate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SubnetStatus {
    /// Assigned or reserved.
    #[serde(rename = "IPsInUse")]
    pub in_use: u64,
    /// Left for those who ask for no particular one.
    #[serde(rename = "DynamicIPsAvailable")]
    pub available: u64,
}

fn subnet_status(config: &IpamSubnet, assigned: &[IpAddr]) -> Option<SubnetStatus> {
    let subnet: IpNet = config.subnet.parse().ok()?;
    let range = config.ip_range.parse().unwrap_or(subnet);
    let host_bits = |net: IpNet| net.max_prefix_len() - net.prefix_len();
    let reserved = config.auxiliary_addresses.values().chain([&config.gateway]);
    let reserved = reserved.filter_map(|text| text.parse().ok());
    let mut used: BTreeSet<IpAddr> =
        reserved.chain(assigned.iter().copied()).filter(|addr| subnet.contains(addr)).collect();
    if host_bits(subnet) > 1 {
        used.insert(subnet.network());
        used.extend(Some(subnet.broadcast()).filter(IpAddr::is_ipv4));
    }
    let size = 1_u128.checked_shl(host_bits(range).into()).unwrap_or(u128::MAX);
    let available = size.saturating_sub(used.iter().filter(|addr| range.contains(*addr)).count() as u128);
    Some(SubnetStatus { in_use: used.len() as u64, available: available.try_into().unwrap_or(u64::MAX) })
}

impl NetworkInspect {
    /// Adds its status, given the addresses of its containers and services.
    #[must_use]
    pub fn with_status(self, assigned: &[IpAddr]) -> Self {
        let of = |config: &IpamSubnet| Some((config.subnet.clone(), subnet_status(config, assigned)?));
        let subnets = self.ipam.config.iter().filter_map(of).collect();
        Self { status: Some(NetworkStatus { ipam: IpamStatus { subnets } }), ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_addresses_count_as_in_use() {
        for (subnet, ip_range, gateway, in_use, available) in [
            ("10.0.0.0/24", "", "10.0.0.1", 4, 252),
            ("10.0.0.0/24", "10.0.0.128/25", "10.0.0.1", 4, 127),
            ("10.0.1.0/31", "", "10.0.1.0", 1, 1),
            ("fd00::/56", "", "fd00::1", 2, u64::MAX),
        ] {
            let [subnet, ip_range, gateway] = [subnet, ip_range, gateway].map(String::from);
            let config = IpamSubnet { subnet, ip_range, gateway, ..IpamSubnet::default() };
            let status = subnet_status(&config, &[[10, 0, 0, 2].into()]);
            assert_eq!(status, Some(SubnetStatus { in_use, available }), "{config:?}");
        }
    }
}
