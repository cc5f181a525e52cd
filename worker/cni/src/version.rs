//! Versions of the CNI specification, and the form of results in each.

use std::net::IpAddr;

use docker_api::network::cni::{CniIp, CniResult};
use serde_json::{Map, Value, json};

/// A version of the specification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(usize);

/// Supported versions, oldest first.
const NAMES: [&str; 7] = ["0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];

/// Their names.
pub fn names() -> Vec<&'static str> {
    NAMES.to_vec()
}

impl Version {
    /// Since this version, results have lists of interfaces and addresses.
    pub const LISTS: Self = Self(2);
    /// Since this version, there is `CHECK`.
    pub const CHECK: Self = Self(4);
    /// Since this version, addresses do not name their family.
    pub const PLAIN: Self = Self(5);
    /// Since this version, there are `GC` and `STATUS`.
    pub const NEWEST: Self = Self(6);

    /// Parses a version. A configuration without one has the oldest.
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "" => Some(Self(0)),
            _ => NAMES.iter().position(|known| *known == name).map(Self),
        }
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        NAMES.get(self.0).copied().unwrap_or_default()
    }

    /// Converts a result to the form of this version.
    pub fn result(self, result: &CniResult) -> Value {
        let mut out = Map::new();
        out.insert("cniVersion".into(), self.name().into());
        if self < Self::LISTS {
            for (name, v4) in [("ip4", true), ("ip6", false)] {
                if let Some(ip) = result.ips.iter().find(|ip| ip.address.addr.is_ipv4() == v4) {
                    out.insert(name.into(), one_family(ip, result));
                }
            }
        } else {
            let interface = |i: &docker_api::network::cni::CniInterface| {
                let mut interface = json!({"name": i.name, "mac": i.mac, "sandbox": i.sandbox});
                if self >= Self::NEWEST {
                    interface["mtu"] = i.mtu.into();
                }
                interface
            };
            let ip = |ip: &CniIp| {
                let mut shown = json!({"address": ip.address, "interface": ip.interface});
                if let Some(gateway) = ip.gateway {
                    shown["gateway"] = gateway.to_string().into();
                }
                if self < Self::PLAIN {
                    shown["version"] = if ip.address.addr.is_ipv4() { "4" } else { "6" }.into();
                }
                shown
            };
            out.insert("interfaces".into(), result.interfaces.iter().map(interface).collect());
            out.insert("ips".into(), result.ips.iter().map(ip).collect());
            if !result.routes.is_empty() {
                out.insert("routes".into(), json!(result.routes));
            }
        }
        out.insert("dns".into(), json!(result.dns));
        out.into()
    }
}

/// The first address of a family, with its routes.
fn one_family(ip: &CniIp, result: &CniResult) -> Value {
    let v4 = ip.address.addr.is_ipv4();
    let is_one = |addr: IpAddr| addr.is_ipv4() == v4;
    let routes: Vec<_> = result.routes.iter().filter(|route| is_one(route.dst.addr())).collect();
    let mut shown = json!({"ip": ip.address, "routes": routes});
    if let Some(gateway) = ip.gateway {
        shown["gateway"] = gateway.to_string().into();
    }
    shown
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use docker_api::network::cni::{CniDns, CniInterface, CniRoute};

    use super::*;

    fn result() -> CniResult {
        let ip = |address: &str, gateway: &str| CniIp {
            address: address.parse().unwrap(),
            gateway: Some(gateway.parse().unwrap()),
            interface: 0,
        };
        let route =
            |dst: &str, gw: &str| CniRoute { dst: dst.parse().unwrap(), gw: Some(gw.parse().unwrap()) };
        CniResult {
            cni_version: "1.1.0".into(),
            interfaces: vec![CniInterface { name: "eth0".into(), mtu: 1450, ..CniInterface::default() }],
            ips: vec![ip("10.0.0.5/24", "10.0.0.1"), ip("fd00::5/64", "fd00::1")],
            routes: vec![route("0.0.0.0/0", "10.0.0.1"), route("::/0", "fd00::1")],
            dns: CniDns { nameservers: vec!["127.0.0.11".into()], ..CniDns::default() },
        }
    }

    fn shown(version: &str) -> Value {
        Version::parse(version).unwrap().result(&result())
    }

    #[test]
    fn each_version_has_its_words() {
        let oldest = shown("");
        assert_eq!(oldest["cniVersion"], "0.1.0");
        assert_eq!(oldest["ip4"]["ip"], "10.0.0.5/24");
        assert_eq!(oldest["ip4"]["routes"], json!([{"dst": "0.0.0.0/0", "gw": "10.0.0.1"}]));
        assert_eq!(oldest["ip6"]["gateway"], "fd00::1");
        assert!(oldest["interfaces"].is_null());
        let middle = shown("0.4.0");
        assert_eq!(
            middle["ips"][1],
            json!({"address": "fd00::5/64", "interface": 0, "gateway": "fd00::1", "version": "6"})
        );
        assert!(middle["interfaces"][0]["mtu"].is_null() && middle["ip4"].is_null());
        let newer = shown("1.0.0");
        assert!(newer["ips"][0]["version"].is_null() && newer["interfaces"][0]["mtu"].is_null());
        assert_eq!(shown("1.1.0")["interfaces"][0]["mtu"], 1450);
        assert_eq!(shown("1.1.0")["dns"]["nameservers"][0], "127.0.0.11");
        assert_eq!(Version::parse("1.2.0"), None);
        assert_eq!(Version::NEWEST.name(), *NAMES.last().unwrap());
        for (version, name) in
            [(Version::LISTS, "0.3.0"), (Version::CHECK, "0.4.0"), (Version::PLAIN, "1.0.0")]
        {
            assert_eq!(version.name(), name);
        }
    }
}
