//! Network drivers and their options.
//!
//! Driver names and options arrive as text: from the command line, in Docker's JSON, on the wire. [`NetworkDriver::parse`]
//! converts them once, at the edge; the rest of the code sees typed values only. A new driver is a variant of
//! [`NetworkDriver`] with its options, and a row in [`DRIVERS`]. Options of third-party drivers stay text, since only the
//! plugin understands them. As in Docker, options that a driver does not know are ignored ([`NetworkDriver::knows`]).

mod bridge;
mod lan;
mod option;
mod plugin;

use std::collections::BTreeMap;

pub use bridge::{BridgeOptions, GatewayMode, OPTION_BRIDGE_NAME};
pub use lan::{IpvlanFlag, IpvlanMode, IpvlanOptions, MacvlanMode, MacvlanOptions, OPTION_PARENT};
pub use plugin::PluginDriver;

use super::Vni;
use crate::error::ApiError;

/// Option of all drivers: MTU of the endpoints.
pub const OPTION_MTU: &str = "com.docker.network.driver.mtu";
/// Overlay option: the VNIs to use, comma separated.
pub const OPTION_VNI: &str = "com.docker.network.driver.overlay.vxlanid_list";
/// Overlay option: encrypts the network if present, whatever its value.
pub const OPTION_ENCRYPTED: &str = "encrypted";
/// Overlay option: the kind of encryption, if not ESP. The only value is [`WIREGUARD`].
const OPTION_ENCRYPTION: &str = "encryption";
const WIREGUARD: &str = "wireguard";

/// What every IPv4 link has to carry, and what every host has to accept (RFC 791).
const LEAST_MTU: u32 = 68;
const LEAST_OVERLAY_MTU: u32 = 576;

/// Options under Docker's names, as users type them.
type Options = BTreeMap<String, String>;

/// A network's driver with its options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkDriver {
    /// Spans the nodes of the swarm by VXLAN.
    Overlay(OverlayOptions),
    /// A Linux bridge that connects containers of one machine.
    Bridge(BridgeOptions),
    /// Puts containers on the segment of one of the machine's devices, each with its own MAC.
    Macvlan(MacvlanOptions),
    /// Like macvlan, but containers share the device's MAC.
    Ipvlan(IpvlanOptions),
    /// Not a network: options that other networks of this machine refer to (`--config-only`).
    Configuration(Options),
    /// A third party's driver.
    Plugin(PluginDriver),
}

/// How containers reach other subnets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Routing {
    /// All subnets are on one segment; the machine itself is the gateway.
    Segment,
    /// Through an external router on the segment, which the user names.
    Router,
    /// Straight through the interface (ipvlan L3): there is no next hop.
    Interface,
}

/// Options of an overlay.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OverlayOptions {
    /// MTU of the endpoints, at least 576 (RFC 791); none = the largest that every node's underlay carries.
    pub mtu: Option<u32>,
    /// Requested VNIs. One VNI serves all subnets, so only the first one counts. Empty = a free one.
    pub vnis: Vec<Vni>,
    /// Encryption between nodes, if any. Frames of an encrypted overlay never leave a node in the clear.
    pub encryption: Option<OverlayEncryption>,
}

/// How an overlay's frames are encrypted between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum OverlayEncryption {
    /// ESP by the kernel's IPsec, as in Swarm.
    Esp,
    /// WireGuard.
    Wireguard,
}

/// Where the networks of a driver exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkScope {
    /// On every node of the swarm that needs them; managed by the managers.
    Swarm,
    /// On one machine.
    Local,
}

impl NetworkScope {
    /// Docker's name for the scope.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Swarm => "swarm",
            Self::Local => "local",
        }
    }

    /// Parses Docker's name for the scope.
    pub fn parse(word: &str) -> Option<Self> {
        [Self::Swarm, Self::Local].into_iter().find(|scope| scope.as_str() == word)
    }
}

/// What is known of a driver by its name alone.
#[derive(Debug, Clone, Copy)]
pub struct DriverInfo {
    /// Docker's name.
    pub name: &'static str,
    /// Scope of its networks.
    pub scope: NetworkScope,
    /// Parses the options of a new network. None for drivers that have exactly one predefined network per machine.
    parse: Option<fn(&Options) -> Result<NetworkDriver, DriverError>>,
}

/// All drivers, by name.
pub const DRIVERS: [DriverInfo; 6] = [
    DriverInfo { name: "bridge", scope: NetworkScope::Local, parse: Some(bridge::parse) },
    DriverInfo { name: "host", scope: NetworkScope::Local, parse: None },
    DriverInfo { name: "ipvlan", scope: NetworkScope::Local, parse: Some(lan::ipvlan) },
    DriverInfo { name: "macvlan", scope: NetworkScope::Local, parse: Some(lan::macvlan) },
    DriverInfo { name: "null", scope: NetworkScope::Local, parse: None },
    DriverInfo { name: "overlay", scope: NetworkScope::Swarm, parse: Some(overlay) },
];

/// Why a driver or its options are refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DriverError {
    /// There is no driver of that name, or users cannot create networks with it.
    #[error("unknown driver {0:?}")]
    Driver(String),
    /// Not a number, or out of range.
    #[error("invalid MTU {0:?}")]
    Mtu(String),
    /// Not a number, or out of range.
    #[error("invalid VXLAN id {0:?}")]
    Vni(String),
    /// Not a valid value for the option.
    #[error("option {key}={value} is invalid")]
    Value {
        /// The option.
        key: String,
        /// The given value.
        value: String,
        /// The values that are allowed.
        wanted: &'static str,
    },
}

impl DriverError {
    /// The error message for the user who wanted to create `network`.
    pub fn of(&self, network: &str) -> ApiError {
        let what = format!("network {network}: {self}");
        match self {
            Self::Driver(_) => ApiError::unsupported(what)
                .help(format!("for instance: rnctl network create -d overlay {network}")),
            Self::Value { wanted, .. } => ApiError::invalid(what).help(format!("it must be {wanted}")),
            Self::Mtu(_) => ApiError::invalid(what)
                .help("it must be a number between 68 and 65535 (overlays need 576, and IPv6 needs 1280)"),
            Self::Vni(_) => {
                ApiError::invalid(what).help(format!("it must be a number between 1 and {}", Vni::LAST))
            }
        }
    }
}

impl Default for NetworkDriver {
    fn default() -> Self {
        Self::Overlay(OverlayOptions::default())
    }
}

impl NetworkDriver {
    /// Parses a driver and its options.
    ///
    /// # Errors
    /// Users cannot create networks with that driver, or a value is invalid.
    pub fn parse(driver: &str, options: &Options) -> Result<Self, DriverError> {
        match DRIVERS.iter().find(|row| row.name == driver).and_then(|row| row.parse) {
            Some(parse) => parse(options),
            None => Err(DriverError::Driver(driver.to_owned())),
        }
    }

    /// Options of a configuration network. They may belong to any driver.
    ///
    /// # Errors
    /// A driver for local networks refuses a value.
    pub fn configuration(options: Options) -> Result<Self, DriverError> {
        for parse in DRIVERS.iter().filter(|row| row.scope == NetworkScope::Local).filter_map(|row| row.parse)
        {
            parse(&options)?;
        }
        Ok(Self::Configuration(options))
    }

    /// Docker's name.
    pub fn name(&self) -> &str {
        match self {
            Self::Overlay(_) => "overlay",
            Self::Bridge(_) => "bridge",
            Self::Macvlan(_) => "macvlan",
            Self::Ipvlan(_) => "ipvlan",
            Self::Configuration(_) => "null",
            Self::Plugin(plugin) => &plugin.name,
        }
    }

    /// Whether an option has a meaning for it.
    pub fn knows(&self, key: &str) -> bool {
        let known: &[&str] = match self {
            Self::Overlay(_) => &[OPTION_MTU, OPTION_VNI, OPTION_ENCRYPTED, OPTION_ENCRYPTION],
            Self::Bridge(_) => bridge::KNOWN,
            Self::Macvlan(_) => lan::MACVLAN_KNOWN,
            Self::Ipvlan(_) => lan::IPVLAN_KNOWN,
            Self::Configuration(_) => &[bridge::KNOWN, lan::MACVLAN_KNOWN, lan::IPVLAN_KNOWN].concat(),
            Self::Plugin(_) => return true,
        };
        known.contains(&key)
    }

    /// Scope of its networks.
    pub const fn scope(&self) -> NetworkScope {
        match self {
            Self::Overlay(_) => NetworkScope::Swarm,
            Self::Plugin(plugin) => plugin.scope,
            Self::Bridge(_) | Self::Macvlan(_) | Self::Ipvlan(_) | Self::Configuration(_) => {
                NetworkScope::Local
            }
        }
    }

    /// The machine's device whose segment the containers are on.
    pub fn parent(&self) -> Option<&str> {
        match self {
            Self::Macvlan(options) => options.parent.as_deref(),
            Self::Ipvlan(options) => options.parent.as_deref(),
            Self::Overlay(_) | Self::Bridge(_) | Self::Configuration(_) | Self::Plugin(_) => None,
        }
    }

    /// Whether its containers have their own MACs.
    pub fn has_own_macs(&self) -> bool {
        match self {
            Self::Macvlan(options) => options.mode != Some(MacvlanMode::Passthru),
            Self::Ipvlan(_) => false,
            Self::Overlay(_) | Self::Bridge(_) | Self::Configuration(_) | Self::Plugin(_) => true,
        }
    }

    /// How its containers reach other subnets.
    pub fn routing(&self) -> Routing {
        match self {
            Self::Overlay(_) | Self::Bridge(_) | Self::Configuration(_) | Self::Plugin(_) => Routing::Segment,
            Self::Macvlan(_) => Routing::Router,
            Self::Ipvlan(options) => match options.mode.unwrap_or_default() {
                IpvlanMode::L2 => Routing::Router,
                IpvlanMode::L3 | IpvlanMode::L3s => Routing::Interface,
            },
        }
    }

    /// Its options under Docker's names, as sent on the wire and shown to users.
    pub fn options(&self) -> Options {
        match self {
            Self::Overlay(options) => options.options(),
            Self::Bridge(options) => options.options(),
            Self::Macvlan(options) => options.options(),
            Self::Ipvlan(options) => options.options(),
            Self::Configuration(options) => options.clone(),
            Self::Plugin(plugin) => plugin.options.clone(),
        }
    }
}

impl OverlayOptions {
    fn options(&self) -> Options {
        let Self { mtu, vnis, encryption } = self;
        let list = vnis.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        option::set_options([
            (OPTION_MTU, mtu.map(|mtu| mtu.to_string())),
            (OPTION_VNI, (!vnis.is_empty()).then_some(list)),
            (OPTION_ENCRYPTED, (*encryption == Some(OverlayEncryption::Esp)).then(String::new)),
            (
                OPTION_ENCRYPTION,
                (*encryption == Some(OverlayEncryption::Wireguard)).then(|| WIREGUARD.to_owned()),
            ),
        ])
    }
}

/// Parses an MTU; 0 stands for the default.
fn mtu(text: &str, least: u32) -> Result<Option<u32>, DriverError> {
    match text.trim().parse() {
        Ok(0) => Ok(None),
        Ok(mtu) if (least..=65535).contains(&mtu) => Ok(Some(mtu)),
        _ => Err(DriverError::Mtu(text.to_owned())),
    }
}

fn overlay(options: &Options) -> Result<NetworkDriver, DriverError> {
    let mut read = OverlayOptions::default();
    for (key, value) in options {
        match key.as_str() {
            OPTION_MTU => read.mtu = mtu(value, LEAST_OVERLAY_MTU)?,
            OPTION_VNI => {
                let vni = |text: &str| match text.trim().parse().map(Vni) {
                    Ok(vni) if (Vni(1)..=Vni::LAST).contains(&vni) => Ok(vni),
                    _ => Err(DriverError::Vni(text.to_owned())),
                };
                read.vnis = value.split(',').map(vni).collect::<Result<_, _>>()?;
            }
            // With both options given, `encryption` decides.
            OPTION_ENCRYPTED => read.encryption = read.encryption.or(Some(OverlayEncryption::Esp)),
            OPTION_ENCRYPTION => {
                let wanted = "wireguard; for ESP use --opt encrypted, without a value";
                let ways = [(WIREGUARD, OverlayEncryption::Wireguard)];
                read.encryption = Some(option::one_of(&ways, key, value, wanted)?);
            }
            _ => {}
        }
    }
    Ok(NetworkDriver::Overlay(read))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Kind;

    fn parse(key: &str, value: &str) -> Result<NetworkDriver, DriverError> {
        NetworkDriver::parse("overlay", &[(key.to_owned(), value.to_owned())].into())
    }

    #[test]
    fn options_are_read_and_written() {
        let options: Options = [(OPTION_MTU, "1400"), (OPTION_VNI, "256,257"), (OPTION_ENCRYPTED, "")]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into();
        let driver = NetworkDriver::parse("overlay", &options);
        let encryption = Some(OverlayEncryption::Esp);
        let read = OverlayOptions { mtu: Some(1400), vnis: vec![Vni(256), Vni(257)], encryption };
        assert_eq!(driver, Ok(NetworkDriver::Overlay(read)));
        assert_eq!(driver.as_ref().map(|d| (d.name(), d.options())), Ok(("overlay", options)));
        assert_eq!(NetworkDriver::parse("overlay", &Options::new()), Ok(NetworkDriver::default()));
        assert_eq!(parse(OPTION_ENCRYPTED, "true"), parse(OPTION_ENCRYPTED, ""));

        let by_wireguard: Options = [(OPTION_ENCRYPTION.to_owned(), WIREGUARD.to_owned())].into();
        let mut both = by_wireguard.clone();
        both.insert(OPTION_ENCRYPTED.to_owned(), String::new());
        for said in [&by_wireguard, &both] {
            let options = NetworkDriver::parse("overlay", said).map(|driver| driver.options());
            assert_eq!(options.as_ref(), Ok(&by_wireguard));
        }
    }

    #[test]
    fn what_makes_no_sense_is_named() {
        for (key, value, kind, words) in [
            (OPTION_ENCRYPTION, "rot13", Kind::Invalid, "option encryption=rot13 is invalid"),
            (OPTION_MTU, "100", Kind::Invalid, "invalid MTU \"100\""),
            (OPTION_MTU, "big", Kind::Invalid, "invalid MTU"),
            (OPTION_MTU, "65536", Kind::Invalid, "invalid MTU"),
            (OPTION_VNI, "0", Kind::Invalid, "invalid VXLAN id \"0\""),
            (OPTION_VNI, "5,16777216", Kind::Invalid, "invalid VXLAN id \"16777216\""),
            (OPTION_VNI, "", Kind::Invalid, "invalid VXLAN id"),
        ] {
            let error = parse(key, value).map_err(|e| e.of("app")).err();
            let told = error
                .as_ref()
                .is_some_and(|e| e.kind == kind && e.message.contains(words) && e.help.is_some());
            assert!(told && error.is_some_and(|e| e.message.starts_with("network app: ")), "{key}={value}");
        }
        for driver in ["host", "null", "weave", ""] {
            assert_eq!(
                NetworkDriver::parse(driver, &Options::new()),
                Err(DriverError::Driver(driver.to_owned()))
            );
        }
    }

    #[test]
    fn a_configuration_has_the_options_of_some_driver() {
        let read = |said: &[(&str, &str)]| {
            let options = said.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
            NetworkDriver::configuration(options.collect())
        };
        for said in
            [&[][..], &[(OPTION_PARENT, "eth0")], &[(OPTION_BRIDGE_NAME, "br0"), (OPTION_MTU, "1400")]]
        {
            assert_eq!(read(said).map(|driver| driver.options().len()), Ok(said.len()));
        }
        let odd = read(&[("vlan", "7")]);
        assert_eq!(odd.map(|driver| (driver.knows("vlan"), driver.knows(OPTION_PARENT))), Ok((false, true)));
        assert!(matches!(read(&[(OPTION_PARENT, "lo")]), Err(DriverError::Value { .. })));
    }

    #[test]
    fn rows_have_the_names_of_what_they_make() {
        let made = DRIVERS.iter().filter_map(|row| Some((row.name, row.parse?(&Options::new()))));
        for (name, driver) in made {
            assert_eq!(driver.as_ref().map(|d| d.name()), Ok(name));
        }
    }
}
