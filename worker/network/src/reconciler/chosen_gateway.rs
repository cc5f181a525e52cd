//! Host numbers on a gateway bridge that a user has created. Pure.

use std::{collections::BTreeSet, net::IpAddr};

use ipnet::{IpNet, Ipv4Net};
use proto::{
    model::{Network, NetworkDriver},
    rules::network::V6_LEAST_MTU,
};

use crate::desired::{GatewaySettings, GatewaySubnets};

/// Its subnets and settings, and the host numbers that can be assigned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ChosenGateway {
    pub subnets: GatewaySubnets,
    pub settings: GatewaySettings,
    /// Range of the assignable numbers: first, and last plus one.
    pub range: (u32, u32),
    /// Numbers in that range that are reserved: the bridge's own, and those that the user excludes.
    pub kept: BTreeSet<u32>,
}

/// The device name chosen by the user.
pub(super) fn device(network: &Network) -> Option<&String> {
    match &network.spec.driver {
        NetworkDriver::Bridge(options) => options.device.as_ref(),
        _ => None,
    }
}

fn number(addr: IpAddr, subnet: Ipv4Net) -> Option<u32> {
    match addr {
        IpAddr::V4(addr) if subnet.contains(&addr) => Some(u32::from(addr) - u32::from(subnet.network())),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    }
}

/// All host numbers of a subnet, including the bridge's.
pub(super) fn hosts(subnet: Ipv4Net) -> (u32, u32) {
    let all = 1u32.checked_shl(u32::from(32 - subnet.prefix_len())).unwrap_or(u32::MAX);
    (1, all.saturating_sub(1))
}

impl ChosenGateway {
    /// Derived from the network `rn_gwbridge`; none if it lacks a subnet of either family.
    pub fn of(network: &Network) -> Option<Self> {
        let subnets = || network.allocation.iter().flat_map(|a| &a.subnets);
        let (four, v4) = subnets().find_map(|s| match s.subnet {
            IpNet::V4(net) => Some((s, net)),
            IpNet::V6(_) => None,
        })?;
        let v6 = subnets().find_map(|s| match s.subnet {
            IpNet::V6(net) => Some(net),
            IpNet::V4(_) => None,
        })?;
        let own = number(four.gateway, v4).unwrap_or(1);
        let mut settings = GatewaySettings { own, ..GatewaySettings::default() };
        if let NetworkDriver::Bridge(options) = &network.spec.driver {
            settings.icc = options.icc.unwrap_or(settings.icc);
            settings.masquerade = options.masquerade.unwrap_or(settings.masquerade);
            settings.mtu = options.mtu.map(|mtu| mtu.max(V6_LEAST_MTU));
        }
        let (first, end) = hosts(v4);
        let range = match four.ip_range {
            Some(range) => (
                number(range.network(), v4).map_or(first, |n| n.max(first)),
                number(range.broadcast(), v4).map_or(end, |n| (n + 1).min(end)),
            ),
            None => (first, end),
        };
        let auxiliary = network.spec.ipam.iter().flat_map(|config| config.aux_addresses.values());
        let kept = auxiliary.filter_map(|addr| number(*addr, v4)).chain([own]).collect();
        Some(Self { subnets: GatewaySubnets { v4, v6 }, settings, range, kept })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proto::model::{
        BridgeOptions, IpamConfig, Meta, NetworkAllocation, NetworkId, NetworkSpec, Subnet, Vni,
    };

    use super::*;

    #[test]
    fn what_a_user_says_of_the_bridge_becomes_numbers() {
        let subnet = |subnet: &str, gateway: &str, range: Option<&str>| Subnet {
            subnet: subnet.parse().unwrap(),
            gateway: gateway.parse().unwrap(),
            ip_range: range.map(|range| range.parse().unwrap()),
        };
        let options = BridgeOptions { icc: Some(true), mtu: Some(1400), ..BridgeOptions::default() };
        let mut network = Network {
            id: NetworkId::of_machine(),
            meta: Meta::default(),
            spec: NetworkSpec {
                driver: NetworkDriver::Bridge(options),
                ipam: vec![IpamConfig {
                    aux_addresses: [("router".to_owned(), "10.11.1.9".parse().unwrap())].into(),
                    ..IpamConfig::default()
                }],
                ..NetworkSpec::default()
            },
            allocation: Some(NetworkAllocation {
                vni: Vni(0),
                mtu: 1400,
                subnets: vec![
                    subnet("10.11.0.0/16", "10.11.0.7", Some("10.11.1.0/24")),
                    subnet("fd11::/64", "fd11::1", None),
                ],
                driver_options: Default::default(),
            }),
            conditions: Vec::new(),
        };
        let chosen = ChosenGateway::of(&network).unwrap();
        let settings = GatewaySettings { own: 7, icc: true, masquerade: true, mtu: Some(1400) };
        assert_eq!((chosen.settings, chosen.range), (settings, (256, 512)));
        assert_eq!(chosen.kept, [7, 265].into());
        assert_eq!(chosen.subnets.host(7).map(|a| a.to_string()), ["10.11.0.7/16", "fd11::7/64"]);
        assert_eq!(hosts("10.0.0.0/29".parse().unwrap()), (1, 7), "the last is the broadcast address");
        network.allocation.as_mut().unwrap().subnets.pop();
        assert_eq!(ChosenGateway::of(&network), None);
    }
}
