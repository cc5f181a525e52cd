//! Network settings: dockerd's names as flags and as keys of `daemon.json`.

use std::{collections::BTreeMap, net::IpAddr, str::FromStr};

use anyhow::Result;
use docker_api::network::OPTION_IPV6;
use ipnet::IpNet;
use network::desired::BridgeSettings;
use node::defaults::{Defaults, Pool};
use proto::{
    model::{DRIVERS, DnsConfig, NetworkDriver, SubnetAddr},
    parse::address,
    rules::network::overlap,
};
use serde::{Deserialize, Deserializer};

use super::{
    Refused,
    default_bridge::{NO_BRIDGE, V4_LENGTHS, V6_LENGTHS},
    either,
    proxies::ProxyKeys,
    refuse,
};

/// An address pool: `--default-address-pool base=172.30.0.0/16,size=24`, or `{"base": …, "size": …}` in the file.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddressPool {
    /// Unparsed; [`NetworkKeys::defaults`] reports errors.
    base: String,
    size: u8,
}

impl FromStr for AddressPool {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut base, mut size) = (None, None);
        for (key, value) in text.split(',').filter_map(|word| word.trim().split_once('=')) {
            match key {
                "base" => base = Some(value.to_owned()),
                "size" => size = value.parse().ok(),
                _ => return Err(format!("{key:?} is neither base nor size")),
            }
        }
        match (base, size) {
            (Some(base), Some(size)) => Ok(Self { base, size }),
            _ => Err("it must be like base=172.30.0.0/16,size=24".into()),
        }
    }
}

/// A default option for networks of a driver: `--default-network-opt bridge=com.docker.network.driver.mtu=1400`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkOption {
    driver: String,
    key: String,
    value: String,
}

impl FromStr for NetworkOption {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut words = text.splitn(3, '=').map(str::to_owned);
        match (words.next(), words.next(), words.next()) {
            (Some(driver), Some(key), Some(value)) if !driver.is_empty() && !key.is_empty() => {
                Ok(Self { driver, key, value })
            }
            _ => Err("it must be like bridge=com.docker.network.driver.mtu=1400".into()),
        }
    }
}

/// Options by driver, as in the file.
fn by_driver<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<NetworkOption>, D::Error> {
    let all = BTreeMap::<String, BTreeMap<String, String>>::deserialize(from)?;
    let of = |(driver, options): (String, BTreeMap<String, String>)| {
        options.into_iter().map(move |(key, value)| NetworkOption { driver: driver.clone(), key, value })
    };
    Ok(all.into_iter().flat_map(of).collect())
}

/// A single value or a list.
fn one_or_more<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<IpAddr>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Either {
        One(IpAddr),
        More(Vec<IpAddr>),
    }
    Ok(match Either::deserialize(from)? {
        Either::One(addr) => vec![addr],
        Either::More(addrs) => addrs,
    })
}

/// The settings as given by flags or in the file.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[command(next_help_heading = "Networks (as in dockerd)")]
pub struct NetworkKeys {
    /// Default bridge: the host's IPv4 address with prefix length [default: a free subnet]
    #[arg(long, value_name = "IP/LENGTH")]
    pub bip: Option<SubnetAddr>,
    /// Default bridge: the host's IPv6 address with prefix length [default: a free subnet]
    #[arg(long, value_name = "IP/LENGTH")]
    pub bip6: Option<SubnetAddr>,
    /// Use this existing bridge for the default network; 'none' for no default network
    #[arg(short = 'b', long, value_name = "NAME")]
    pub bridge: Option<String>,
    /// Default bridge: assign IPv4 addresses only from this part of the subnet
    #[arg(long, value_name = "SUBNET", value_parser = address::subnet)]
    pub fixed_cidr: Option<IpNet>,
    /// Default bridge: assign IPv6 addresses only from this part of the subnet
    #[arg(long, value_name = "SUBNET", value_parser = address::subnet)]
    pub fixed_cidr_v6: Option<IpNet>,
    /// Default bridge: the containers' IPv4 gateway [default: this machine]
    #[arg(long, value_name = "IP")]
    pub default_gateway: Option<IpAddr>,
    /// Default bridge: the containers' IPv6 gateway [default: this machine]
    #[arg(long, value_name = "IP")]
    pub default_gateway_v6: Option<IpAddr>,
    /// Default bridge: enable IPv6 [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub ipv6: Option<bool>,
    /// Default bridge: the containers' MTU [default: 1500]
    #[arg(long, value_name = "BYTES")]
    pub mtu: Option<u32>,
    /// Default bridge: allow connections between containers [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub icc: Option<bool>,
    /// Default bridge: masquerade the containers' connections with this machine's address [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub ip_masq: Option<bool>,
    /// Default bridge: address on which ports are published unless another is given [default: all]
    #[arg(long, value_name = "IP")]
    pub ip: Option<IpAddr>,
    /// Enable IP forwarding, without which containers cannot be reached and cannot reach other machines [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub ip_forward: Option<bool>,
    /// When enabling IP forwarding, do not limit it to the containers' packets [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub ip_forward_no_drop: Option<bool>,
    /// Add IPv4 firewall rules for bridges of this machine; without them, publishing ports, masquerading and isolation are
    /// up to you [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub iptables: Option<bool>,
    /// Add IPv6 firewall rules for bridges of this machine [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub ip6tables: Option<bool>,
    /// Allow access to published ports at the containers' own addresses too [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub allow_direct_routing: Option<bool>,
    /// Accept packets with this mark on all bridges of this machine
    #[arg(long, value_name = "MARK[/MASK]")]
    pub bridge_accept_fwmark: Option<String>,
    /// Accepted for compatibility with dockerd; published ports need no proxy
    #[arg(long, hide = true, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub userland_proxy: Option<bool>,
    /// Default DNS server for containers; may be repeated [default: this machine's]
    #[arg(long, value_name = "IP")]
    pub dns: Vec<IpAddr>,
    /// Default DNS search domain for containers; may be repeated [default: this machine's]
    #[arg(long, value_name = "DOMAIN")]
    pub dns_search: Vec<String>,
    /// Default DNS resolver option for containers; may be repeated
    #[arg(long = "dns-opt", value_name = "OPTION")]
    pub dns_opts: Vec<String>,
    /// Address pool for the subnets of this machine's networks; may be repeated [default: Docker's]
    #[arg(long = "default-address-pool", value_name = "base=SUBNET,size=LENGTH")]
    pub default_address_pools: Vec<AddressPool>,
    /// Default option for new networks of a driver; may be repeated
    #[arg(long = "default-network-opt", value_name = "DRIVER=OPTION=VALUE")]
    #[serde(deserialize_with = "by_driver")]
    pub default_network_opts: Vec<NetworkOption>,
    /// Address for 'host-gateway' in --add-host, one per family [default: the default bridge's addresses]
    #[arg(long = "host-gateway-ip", value_name = "IP")]
    #[serde(alias = "host-gateway-ip", deserialize_with = "one_or_more")]
    pub host_gateway_ips: Vec<IpAddr>,
    /// Proxy for pulling images from http:// registries [default: $HTTP_PROXY]
    #[arg(long, value_name = "URL")]
    pub http_proxy: Option<String>,
    /// Proxy for pulling images from https:// registries [default: $HTTPS_PROXY]
    #[arg(long, value_name = "URL")]
    pub https_proxy: Option<String>,
    /// Comma-separated registries for which no proxy is used [default: $NO_PROXY]
    #[arg(long, value_name = "HOSTS")]
    pub no_proxy: Option<String>,
    /// The three proxy settings in one key.
    #[arg(skip)]
    pub proxies: ProxyKeys,
}

impl NetworkKeys {
    /// Merges flags and file; adds settings that are in both to `twice`.
    pub fn merge(flags: Self, mut file: Self, twice: &mut Vec<String>) -> Result<Self, Refused> {
        file.unfold_proxies()?;
        macro_rules! either {
            ($($field:ident $name:literal),+) => {
                Self {
                    $($field: either($name, flags.$field, file.$field, twice),)+
                    proxies: ProxyKeys::default(),
                }
            };
        }
        Ok(either!(
            bip "bip", bip6 "bip6", bridge "bridge", fixed_cidr "fixed-cidr", fixed_cidr_v6 "fixed-cidr-v6",
            default_gateway "default-gateway", default_gateway_v6 "default-gateway-v6", ipv6 "ipv6", mtu "mtu",
            icc "icc", ip_masq "ip-masq", ip "ip", ip_forward "ip-forward",
            ip_forward_no_drop "ip-forward-no-drop", iptables "iptables",
            ip6tables "ip6tables", allow_direct_routing "allow-direct-routing",
            bridge_accept_fwmark "bridge-accept-fwmark", userland_proxy "userland-proxy", dns "dns",
            dns_search "dns-search", dns_opts "dns-opts", default_address_pools "default-address-pools",
            default_network_opts "default-network-opts", host_gateway_ips "host-gateway-ips",
            http_proxy "http-proxy", https_proxy "https-proxy", no_proxy "no-proxy"
        ))
    }

    /// The settings for all bridges.
    pub fn bridge_settings(&self) -> Result<BridgeSettings, Refused> {
        let mark = |text: &str| match text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
            Some(hex) => u32::from_str_radix(hex, 16).ok(),
            None => text.parse().ok(),
        };
        let accept_mark = match self.bridge_accept_fwmark.as_deref() {
            None => None,
            Some(text) => {
                let (value, mask) = text.split_once('/').unwrap_or((text, "0xffffffff"));
                let read =
                    mark(value).zip(mark(mask)).filter(|(value, mask)| value & !mask == 0 && *mask != 0);
                let wanted = "it must be a mark and a mask that covers it, such as 0x100/0x100";
                Some(read.ok_or_else(|| refuse("bridge-accept-fwmark", format!("{text:?}: {wanted}")))?)
            }
        };
        Ok(BridgeSettings {
            filtered: [self.iptables.unwrap_or(true), self.ip6tables.unwrap_or(true)],
            forwarding: self.ip_forward.unwrap_or(true),
            forwards_all: self.ip_forward_no_drop.unwrap_or_default(),
            direct_routing: self.allow_direct_routing.unwrap_or(false),
            accept_mark,
            existing: self.bridge.clone().filter(|name| name != NO_BRIDGE),
        })
    }

    /// The defaults for containers and networks.
    pub fn defaults(&self) -> Result<Defaults, Refused> {
        let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        let is_domain = |domain: &&String| {
            let labels = domain.strip_suffix('.').unwrap_or(domain).split('.');
            domain.len() <= 253
                && labels.clone().all(|l| !l.is_empty() && l.len() <= 63 && l.chars().all(good))
        };
        if let Some(bad) = self.dns_search.iter().find(|domain| *domain != "." && !is_domain(domain)) {
            return Err(refuse("dns-search", format!("{bad:?} is not a domain")));
        }
        if let Some(bad) = self.dns_opts.iter().find(|o| o.is_empty() || o.contains(char::is_whitespace)) {
            return Err(refuse(
                "dns-opts",
                format!("{bad:?} is not an option for resolv.conf, such as ndots:2"),
            ));
        }
        for (n, addr) in self.host_gateway_ips.iter().enumerate() {
            if self.host_gateway_ips.iter().take(n).any(|other| other.is_ipv4() == addr.is_ipv4()) {
                return Err(refuse(
                    "host-gateway-ips",
                    format!("{addr} is the second address of its family; only one is possible"),
                ));
            }
        }
        let mut pools: Vec<Pool> = Vec::new();
        for AddressPool { base: text, size } in &self.default_address_pools {
            let key = "default-address-pools";
            let base = address::subnet(text).map_err(|why| refuse(key, format!("{text:?}: {why}")))?.trunc();
            let (_, longest) = if base.addr().is_ipv6() { V6_LENGTHS } else { V4_LENGTHS };
            if !(base.prefix_len()..=longest).contains(size) {
                let shortest = base.prefix_len();
                return Err(refuse(
                    key,
                    format!("size {size} of {base}: it must be from {shortest} to {longest}"),
                ));
            }
            if let Some(other) = pools.iter().find(|p| overlap(&p.base, &base)) {
                return Err(refuse(key, format!("{base} and {} overlap", other.base)));
            }
            pools.push(Pool { base, size: *size });
        }
        let dns = DnsConfig {
            nameservers: self.dns.clone(),
            search: self.dns_search.clone(),
            options: self.dns_opts.clone(),
        };
        Ok(Defaults { dns, host_gateway: self.host_gateway_ips.clone(), pools, ..Defaults::default() })
    }

    /// The default options of new networks, by driver.
    pub fn network_options(&self) -> Result<NetworkOptions, Refused> {
        let mut all = NetworkOptions::new();
        for NetworkOption { driver, key, value } in &self.default_network_opts {
            all.entry(driver.clone()).or_default().insert(key.clone(), value.clone());
        }
        for (driver, options) in &all {
            // Other drivers are plugins, which parse their options themselves.
            if DRIVERS.iter().any(|row| row.name == driver) {
                let of_driver = options.iter().filter(|(key, _)| *key != OPTION_IPV6);
                let of_driver = of_driver.map(|(key, value)| (key.clone(), value.clone())).collect();
                NetworkDriver::parse(driver, &of_driver)
                    .map_err(|error| refuse("default-network-opts", format!("{driver}: {error}")))?;
            }
        }
        Ok(all)
    }
}

/// Default options of networks, by driver.
pub type NetworkOptions = BTreeMap<String, BTreeMap<String, String>>;

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn keys(json: &str) -> NetworkKeys {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn what_cannot_be_is_refused_by_its_key() {
        for (json, key, words) in [
            (r#"{"dns-search": ["a..b"]}"#, "dns-search", "a..b"),
            (r#"{"dns-opts": ["a b"]}"#, "dns-opts", "a b"),
            (r#"{"host-gateway-ips": ["10.0.0.1", "10.0.0.2"]}"#, "host-gateway-ips", "second"),
            (
                r#"{"default-address-pools": [{"base": "10.0.0.0/33", "size": 24}]}"#,
                "default-address-pools",
                "from 0 to 32",
            ),
            (
                r#"{"default-address-pools": [{"base": "10.0.0.0/24", "size": 16}]}"#,
                "default-address-pools",
                "from 24 to 30",
            ),
            (
                r#"{"default-address-pools": [{"base": "10.0.0.0/8", "size": 24}, {"base": "10.1.0.0/16", "size": 24}]}"#,
                "default-address-pools",
                "overlap",
            ),
        ] {
            let error = keys(json).defaults().unwrap_err();
            assert!(error.key == key && error.why.contains(words), "{json}: {error}");
        }
        for (value, good) in
            [("1", true), ("0x100/0x100", true), ("0x3/0x1", false), ("x", false), ("0/0", false)]
        {
            let json = format!(r#"{{"bridge-accept-fwmark": "{value}"}}"#);
            assert_eq!(keys(&json).bridge_settings().is_ok(), good, "{value}");
        }
        let options = |json: &str| keys(json).network_options();
        let wrong =
            options(r#"{"default-network-opts": {"bridge": {"com.docker.network.driver.mtu": "x"}}}"#);
        assert!(wrong.unwrap_err().why.contains("invalid MTU"));
        assert!(options(r#"{"default-network-opts": {"weave": {"any": "thing"}}}"#).is_ok());
        let both = r#"{"bridge": {"com.docker.network.enable_ipv6": "true", "com.docker.network.driver.mtu": "1400"}}"#;
        assert_eq!(options(&format!(r#"{{"default-network-opts": {both}}}"#)).unwrap()["bridge"].len(), 2);
    }

    #[test]
    fn flags_are_read_as_dockerds() {
        assert_eq!(
            "base=172.30.0.0/16,size=24".parse(),
            Ok(AddressPool { base: "172.30.0.0/16".into(), size: 24 })
        );
        assert!("base=172.30.0.0/16".parse::<AddressPool>().is_err());
        let option: NetworkOption = "bridge=com.docker.network.driver.mtu=1400".parse().unwrap();
        assert_eq!((option.driver.as_str(), option.value.as_str()), ("bridge", "1400"));
        assert!("bridge=x".parse::<NetworkOption>().is_err());
    }
}
