//! Settings of the default network.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use kernel::facts::{self, Ipv6};
use node::networks::DefaultBridge;
use proto::{model::SubnetAddr, rules::interface::is_name};

use super::{Refused, network::NetworkKeys, refuse};

/// Value of `bridge` that disables the default network.
pub(super) const NO_BRIDGE: &str = "none";
/// Allowed prefix lengths of a local IPv4 subnet.
pub(super) const V4_LENGTHS: (u8, u8) = (8, 30);
pub(super) const V6_LENGTHS: (u8, u8) = (16, 126);
/// Minimum MTU for IPv4 (RFC 791) and IPv6 (RFC 8200).
const SMALLEST_MTU: (u32, u32) = (576, 1280);

/// The settings for one address family, with their keys.
struct Family {
    name: &'static str,
    is_v6: bool,
    addr: (&'static str, Option<SubnetAddr>),
    range: (&'static str, Option<IpNet>),
    router: (&'static str, Option<IpAddr>),
}

impl Family {
    /// A warning for each key that is set.
    fn ignored(&self, why: &str) -> impl Iterator<Item = String> {
        let all = [
            (self.addr.0, self.addr.1.is_some()),
            (self.range.0, self.range.1.is_some()),
            (self.router.0, self.router.1.is_some()),
        ];
        all.into_iter()
            .filter(|(_, is_set)| *is_set)
            .map(move |(key, _)| format!("the setting {key} is ignored: {why}"))
    }

    /// Refuses impossible values; `is_given`: the bridge exists already, with its own subnet.
    fn check(&self, is_given: bool) -> Result<(), Refused> {
        let Self { name, is_v6, addr: (bip, addr), range: (cidr, range), router: (gateway, router) } = *self;
        let (shortest, longest) = if is_v6 { V6_LENGTHS } else { V4_LENGTHS };
        if let Some(addr) = addr {
            let subnet = addr.subnet();
            if addr.addr.is_ipv6() != is_v6 {
                return Err(refuse(bip, format!("{addr} is not an {name} address")));
            }
            if !(shortest..=longest).contains(&addr.prefix) {
                return Err(refuse(bip, format!("{addr}: the subnet must be a /{shortest} to /{longest}")));
            }
            if addr.addr == subnet.network() || (!is_v6 && addr.addr == subnet.broadcast()) {
                let first = subnet.hosts().next().unwrap_or(addr.addr);
                let instead = format!("use one of its host addresses, such as {first}/{}", addr.prefix);
                return Err(refuse(bip, format!("{addr} is not a host address of its subnet: {instead}")));
            }
        }
        if let Some(range) = range {
            if range.addr().is_ipv6() != is_v6 {
                return Err(refuse(cidr, format!("{range} is not an {name} subnet")));
            }
            match addr.map(SubnetAddr::subnet) {
                Some(subnet) if !subnet.contains(&range) => {
                    return Err(refuse(cidr, format!("{range} is not within {subnet}, the subnet of {bip}")));
                }
                // The range determines the subnet.
                None if !is_given && !(shortest..=longest).contains(&range.prefix_len()) => {
                    return Err(refuse(cidr, format!("{range}: it must be a /{shortest} to /{longest}")));
                }
                _ => {}
            }
        }
        match router.filter(|router| router.is_ipv6() != is_v6) {
            Some(router) => Err(refuse(gateway, format!("{router} is not an {name} address"))),
            None => Ok(()),
        }
    }
}

impl NetworkKeys {
    /// The default network; none = disabled. Adds a warning for each setting without effect.
    pub fn default_bridge(&self, warnings: &mut Vec<String>) -> Result<Option<DefaultBridge>, Refused> {
        let four = Family {
            name: "IPv4",
            is_v6: false,
            addr: ("bip", self.bip),
            range: ("fixed-cidr", self.fixed_cidr),
            router: ("default-gateway", self.default_gateway),
        };
        let six = Family {
            name: "IPv6",
            is_v6: true,
            addr: ("bip6", self.bip6),
            range: ("fixed-cidr-v6", self.fixed_cidr_v6),
            router: ("default-gateway-v6", self.default_gateway_v6),
        };
        match self.bridge.as_deref() {
            None => {}
            Some(NO_BRIDGE) => {
                warnings.extend(
                    four.ignored("\"bridge\" is \"none\"").chain(six.ignored("\"bridge\" is \"none\"")),
                );
                return Ok(None);
            }
            Some(name) => {
                if let Some((key, _)) = [four.addr, six.addr].into_iter().find(|(_, addr)| addr.is_some()) {
                    let why = "which has its own addresses; use only one of the two settings";
                    return Err(refuse(key, format!("\"bridge\" is set to {name}, {why}")));
                }
                if !is_name(name) {
                    return Err(refuse(
                        "bridge",
                        format!("{name:?} is neither the name of an interface nor none"),
                    ));
                }
            }
        }
        let usual = DefaultBridge::default();
        let mtu = self.mtu.filter(|mtu| *mtu != 0).unwrap_or(usual.mtu);
        // On a host that has it switched off, only if a setting asks for it.
        let is_usual = || facts::ipv6() == Ipv6::On || self.bip6.is_some() || self.fixed_cidr_v6.is_some();
        let ipv6 = self.ipv6.unwrap_or_else(|| mtu >= SMALLEST_MTU.1 && is_usual());
        if !ipv6 {
            warnings.extend(six.ignored("the default bridge has no IPv6"));
        }
        four.check(self.bridge.is_some())?;
        six.check(self.bridge.is_some())?;
        let smallest = if ipv6 { SMALLEST_MTU.1 } else { SMALLEST_MTU.0 };
        if !(smallest..=65535).contains(&mtu) {
            let why = if ipv6 { " (the minimum for IPv6; \"ipv6\": false allows less)" } else { "" };
            return Err(refuse("mtu", format!("{mtu}: it must be a number from {smallest}{why} to 65535")));
        }
        Ok(Some(DefaultBridge {
            existing: self.bridge.clone(),
            addrs: [self.bip, self.bip6.filter(|_| ipv6)],
            ranges: [self.fixed_cidr, self.fixed_cidr_v6.filter(|_| ipv6)],
            routers: [self.default_gateway, self.default_gateway_v6.filter(|_| ipv6)],
            ipv6,
            mtu,
            icc: self.icc.unwrap_or(usual.icc),
            masquerade: self.ip_masq.unwrap_or(usual.masquerade),
            binding: self.ip.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
        }))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn what_cannot_be_is_refused_by_its_key() {
        for (json, key, words) in [
            (r#"{"bip": "10.0.0.0/24"}"#, "bip", "10.0.0.1/24"),
            (r#"{"bip": "10.0.0.255/24"}"#, "bip", "not a host address"),
            (r#"{"bip": "10.0.0.1/31"}"#, "bip", "/8 to /30"),
            (r#"{"bip": "fd00::1/64"}"#, "bip", "not an IPv4 address"),
            (
                r#"{"bip": "10.0.0.1/24", "fixed-cidr": "10.0.1.0/25"}"#,
                "fixed-cidr",
                "not within 10.0.0.0/24",
            ),
            (r#"{"default-gateway": "fd00::1"}"#, "default-gateway", "not an IPv4 address"),
            (r#"{"bridge": "br0", "bip": "10.0.0.1/24"}"#, "bip", "br0"),
            (r#"{"bridge": "a b"}"#, "bridge", "neither the name of an interface"),
            (r#"{"mtu": 1000, "ipv6": true}"#, "mtu", "1280"),
            (r#"{"mtu": 70000, "ipv6": false}"#, "mtu", "576"),
        ] {
            let error = serde_json::from_str::<NetworkKeys>(json)
                .unwrap()
                .default_bridge(&mut Vec::new())
                .unwrap_err();
            assert!(error.key == key && error.why.contains(words), "{json}: {error}");
        }
    }
}
