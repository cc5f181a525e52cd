//! Options of bridge networks, which belong to one machine.

use std::{fmt, net::IpAddr};

use super::{
    DriverError, LEAST_MTU, NetworkDriver, OPTION_MTU, Options, mtu,
    option::{interface_name, one_of, refused, set_options, word},
};
use crate::rules::interface::LONGEST_NAME;

/// The name of the bridge's device.
pub const OPTION_BRIDGE_NAME: &str = "com.docker.network.bridge.name";
const ICC: &str = "com.docker.network.bridge.enable_icc";
const MASQUERADE: &str = "com.docker.network.bridge.enable_ip_masquerade";
const BINDING: &str = "com.docker.network.bridge.host_binding_ipv4";
const DEFAULT: &str = "com.docker.network.bridge.default_bridge";
const INTERFACE_PREFIX: &str = "com.docker.network.container_iface_prefix";
const MODES: [&str; 2] =
    ["com.docker.network.bridge.gateway_mode_ipv4", "com.docker.network.bridge.gateway_mode_ipv6"];
const INHIBIT_IPV4: &str = "com.docker.network.bridge.inhibit_ipv4";
const TRUSTED: &str = "com.docker.network.bridge.trusted_host_interfaces";
const SOURCES: [&str; 2] = ["com.docker.network.host_ipv4", "com.docker.network.host_ipv6"];

pub(super) const KNOWN: &[&str] = &[
    OPTION_BRIDGE_NAME,
    OPTION_MTU,
    ICC,
    MASQUERADE,
    BINDING,
    DEFAULT,
    INTERFACE_PREFIX,
    MODES[0],
    MODES[1],
    INHIBIT_IPV4,
    TRUSTED,
    SOURCES[0],
    SOURCES[1],
];

/// Leaves room for the interface's number.
const LONGEST_PREFIX: usize = LONGEST_NAME - 3;

/// How a bridge's containers and the outside reach each other, per address family.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum GatewayMode {
    /// Outgoing traffic is masqueraded; only published ports are reachable, at the machine's address.
    #[default]
    Nat,
    /// Like `Nat`, but all ports are reachable by hosts that have a route to the container's own address.
    NatUnprotected,
    /// No translation: containers keep their addresses, and published ports are reachable there.
    Routed,
    /// The machine itself has no address on the bridge; for internal networks.
    Isolated,
}

impl GatewayMode {
    const ALL: [(&'static str, Self); 4] = [
        ("nat", Self::Nat),
        ("nat-unprotected", Self::NatUnprotected),
        ("routed", Self::Routed),
        ("isolated", Self::Isolated),
    ];

    /// Whether addresses are translated (NAT).
    pub const fn translates(self) -> bool {
        matches!(self, Self::Nat | Self::NatUnprotected)
    }
}

impl fmt::Display for GatewayMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(word(&Self::ALL, self))
    }
}

/// Options of a bridge network. Unset options have the defaults that the accessors return.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BridgeOptions {
    /// Name of the bridge device; none = `br-` and the first digits of the network's id.
    pub device: Option<String>,
    /// MTU of the endpoints; none = 1500.
    pub mtu: Option<u32>,
    /// Inter-container connectivity; none = yes.
    pub icc: Option<bool>,
    /// Masquerade outgoing traffic; none = yes.
    pub masquerade: Option<bool>,
    /// Default address for published ports; none = all of the machine's addresses.
    pub binding: Option<IpAddr>,
    /// Prefix of interface names in the containers; none = `eth`.
    pub interface_prefix: Option<String>,
    /// Gateway modes for IPv4 and IPv6.
    pub modes: [Option<GatewayMode>; 2],
    /// This is the default network, for containers whose users name none.
    pub is_default: bool,
    /// The machine has no IPv4 address on the bridge: the gateway is somebody else's.
    pub inhibit_ipv4: bool,
    /// The machine's interfaces from which published ports are also reachable at the containers' own addresses.
    pub trusted: Vec<String>,
    /// Source addresses of outgoing IPv4 and IPv6 traffic; none = that of the interface by which it leaves.
    pub sources: [Option<IpAddr>; 2],
}

impl BridgeOptions {
    /// The gateway mode of an address family.
    pub fn mode(&self, v4: bool) -> GatewayMode {
        let [four, six] = self.modes;
        if v4 { four } else { six }.unwrap_or_default()
    }

    /// Whether outgoing traffic is masqueraded, per family.
    pub fn masquerades(&self, v4: bool) -> bool {
        self.masquerade.unwrap_or(true) && self.mode(v4).translates()
    }

    /// A given option that the gateway bridge (`rn_gwbridge`) does not support.
    pub fn unknown_to_gateway(&self) -> Option<&'static str> {
        let [four, six] = self.modes;
        let settings = [
            (BINDING, self.binding.is_some()),
            (INTERFACE_PREFIX, self.interface_prefix.is_some()),
            (MODES[0], four.is_some()),
            (MODES[1], six.is_some()),
            (DEFAULT, self.is_default),
            (INHIBIT_IPV4, self.inhibit_ipv4),
            (TRUSTED, !self.trusted.is_empty()),
            (SOURCES[0], self.sources[0].is_some()),
            (SOURCES[1], self.sources[1].is_some()),
        ];
        settings.into_iter().find(|(_, is_set)| *is_set).map(|(key, _)| key)
    }

    /// The options that were given, under Docker's names.
    pub(super) fn options(&self) -> Options {
        let [v4, v6] = self.modes;
        set_options([
            (OPTION_BRIDGE_NAME, self.device.clone()),
            (OPTION_MTU, self.mtu.map(|n| n.to_string())),
            (ICC, self.icc.map(|b| b.to_string())),
            (MASQUERADE, self.masquerade.map(|b| b.to_string())),
            (BINDING, self.binding.map(|a| a.to_string())),
            (INTERFACE_PREFIX, self.interface_prefix.clone()),
            (MODES[0], v4.map(|m| m.to_string())),
            (MODES[1], v6.map(|m| m.to_string())),
            (DEFAULT, self.is_default.then(|| "true".to_owned())),
            (INHIBIT_IPV4, self.inhibit_ipv4.then(|| "true".to_owned())),
            (TRUSTED, (!self.trusted.is_empty()).then(|| self.trusted.join(":"))),
            (SOURCES[0], self.sources[0].map(|a| a.to_string())),
            (SOURCES[1], self.sources[1].map(|a| a.to_string())),
        ])
    }
}

fn boolean(key: &str, text: &str) -> Result<bool, DriverError> {
    match text.trim() {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(refused(key, text, "true or false")),
    }
}

pub(super) fn parse(options: &Options) -> Result<NetworkDriver, DriverError> {
    let mut read = BridgeOptions::default();
    for (key, text) in options {
        match key.as_str() {
            OPTION_BRIDGE_NAME | INTERFACE_PREFIX if text.is_empty() => {}
            OPTION_BRIDGE_NAME => read.device = Some(interface_name(key, text)?),
            OPTION_MTU => read.mtu = mtu(text, LEAST_MTU)?,
            ICC => read.icc = Some(boolean(key, text)?),
            MASQUERADE => read.masquerade = Some(boolean(key, text)?),
            BINDING => {
                let addr = text.trim().parse::<IpAddr>();
                read.binding = Some(addr.map_err(|_| refused(key, text, "an IP address"))?);
            }
            INTERFACE_PREFIX if text.len() > LONGEST_PREFIX => {
                return Err(refused(key, text, "at most 12 characters long, because a number is appended"));
            }
            INTERFACE_PREFIX => read.interface_prefix = Some(interface_name(key, text)?),
            DEFAULT => read.is_default = boolean(key, text)?,
            key if MODES.contains(&key) => {
                let mode = one_of(&GatewayMode::ALL, key, text, "nat, nat-unprotected, routed or isolated")?;
                read.modes[usize::from(key == MODES[1])] = Some(mode);
            }
            INHIBIT_IPV4 => read.inhibit_ipv4 = boolean(key, text)?,
            TRUSTED => {
                let names = text.split(':').filter(|name| !name.is_empty());
                read.trusted = names.map(|name| interface_name(key, name)).collect::<Result<_, _>>()?;
            }
            key if SOURCES.contains(&key) => {
                let v6 = key == SOURCES[1];
                let addr = text.trim().parse().ok().filter(|addr: &IpAddr| addr.is_ipv6() == v6);
                let wanted = if v6 { "an IPv6 address" } else { "an IPv4 address" };
                read.sources[usize::from(v6)] = Some(addr.ok_or_else(|| refused(key, text, wanted))?);
            }
            _ => {}
        }
    }
    Ok(NetworkDriver::Bridge(read))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn read(key: &str, text: &str) -> Result<NetworkDriver, DriverError> {
        parse(&[(key.to_owned(), text.to_owned())].into())
    }

    #[test]
    fn options_are_given_back_as_they_were_said() {
        let options: Options = [
            (OPTION_BRIDGE_NAME, "br.x"),
            (OPTION_MTU, "1400"),
            (ICC, "false"),
            (MASQUERADE, "true"),
            (BINDING, "127.0.0.1"),
            (INTERFACE_PREFIX, "net"),
            (MODES[0], "nat-unprotected"),
            (MODES[1], "routed"),
            (INHIBIT_IPV4, "true"),
            (TRUSTED, "eth0:wg0"),
            (SOURCES[0], "192.0.2.7"),
            (SOURCES[1], "2001:db8::7"),
        ]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into();
        let driver = parse(&options).unwrap();
        assert_eq!(driver.options(), options);
        assert!(options.keys().all(|key| driver.knows(key)) && !driver.knows("parent"));
        let NetworkDriver::Bridge(read) = driver else { panic!("{driver:?}") };
        assert!(read.masquerades(true) && !read.masquerades(false), "routed addresses are not translated");
        assert_eq!(parse(&Options::new()).unwrap().options(), Options::new(), "nothing was said");
    }

    #[test]
    fn what_makes_no_sense_is_named() {
        for (key, text) in [
            (OPTION_BRIDGE_NAME, "a/b"),
            (OPTION_BRIDGE_NAME, "a\"b"),
            (OPTION_BRIDGE_NAME, "sixteen-letters."),
            (ICC, "maybe"),
            (BINDING, "here"),
            (MODES[0], "bridged"),
            (TRUSTED, "eth0:a b"),
            (SOURCES[0], "::1"),
        ] {
            let error = read(key, text).map_err(|e| e.of("app").to_string()).unwrap_err();
            assert!(error.contains(key) && error.contains("network app"), "{error}");
        }
        assert!(read(ICC, "0").is_ok() && read(ICC, "TRUE").is_ok());
    }
}
