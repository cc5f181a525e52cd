//! Options of macvlan and ipvlan networks. Their containers appear as hosts on the segment of one of the machine's devices,
//! with a MAC of their own (macvlan) or with the device's (ipvlan).

use std::fmt;

use super::{
    DriverError, LEAST_MTU, NetworkDriver, OPTION_MTU, Options, mtu,
    option::{self, interface_name, refused, set_options, word},
};

/// The parent device. A missing one named like `eth0.10` is created: VLAN 10 (802.1Q) on `eth0`.
pub const OPTION_PARENT: &str = "parent";
const MACVLAN_MODE: &str = "macvlan_mode";
const IPVLAN_MODE: &str = "ipvlan_mode";
const IPVLAN_FLAG: &str = "ipvlan_flag";

pub(super) const MACVLAN_KNOWN: &[&str] = &[OPTION_PARENT, MACVLAN_MODE, OPTION_MTU];
pub(super) const IPVLAN_KNOWN: &[&str] = &[OPTION_PARENT, IPVLAN_MODE, IPVLAN_FLAG, OPTION_MTU];

/// Which containers on the same parent can reach each other.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum MacvlanMode {
    /// All, directly.
    #[default]
    Bridge,
    /// None.
    Private,
    /// All, through an external switch that reflects frames (802.1Qbg).
    Vepa,
    /// There is only one container, which owns the parent.
    Passthru,
}

/// The layer at which an ipvlan parent forwards packets to its containers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum IpvlanMode {
    /// As a switch: containers answer ARP, and use the segment's router.
    #[default]
    L2,
    /// As a router: there are no broadcasts, and outside hosts need a route to the containers' subnets.
    L3,
    /// Like `L3`, but packets pass the machine's firewall and connection tracking.
    L3s,
}

/// Which containers on the same ipvlan parent can reach each other.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum IpvlanFlag {
    /// All, directly.
    #[default]
    Bridge,
    /// None.
    Private,
    /// All, through an external switch.
    Vepa,
}

impl MacvlanMode {
    const ALL: [(&'static str, Self); 4] = [
        ("bridge", Self::Bridge),
        ("private", Self::Private),
        ("vepa", Self::Vepa),
        ("passthru", Self::Passthru),
    ];
}

impl IpvlanMode {
    const ALL: [(&'static str, Self); 3] = [("l2", Self::L2), ("l3", Self::L3), ("l3s", Self::L3s)];
}

impl IpvlanFlag {
    const ALL: [(&'static str, Self); 3] =
        [("bridge", Self::Bridge), ("private", Self::Private), ("vepa", Self::Vepa)];
}

impl fmt::Display for MacvlanMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(word(&Self::ALL, self))
    }
}

impl fmt::Display for IpvlanMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(word(&Self::ALL, self))
    }
}

impl fmt::Display for IpvlanFlag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(word(&Self::ALL, self))
    }
}

/// Options of a macvlan network. Unset options have the defaults given here.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MacvlanOptions {
    /// The parent device; none = an isolated segment without one.
    pub parent: Option<String>,
    /// Which containers reach each other; none = `bridge`.
    pub mode: Option<MacvlanMode>,
    /// MTU of the endpoints; none = the parent's.
    pub mtu: Option<u32>,
}

/// Options of an ipvlan network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IpvlanOptions {
    /// Like [`MacvlanOptions::parent`].
    pub parent: Option<String>,
    /// The layer; none = `l2`.
    pub mode: Option<IpvlanMode>,
    /// Which containers reach each other; none = `bridge`.
    pub flag: Option<IpvlanFlag>,
    /// Like [`MacvlanOptions::mtu`].
    pub mtu: Option<u32>,
}

impl MacvlanOptions {
    /// The options that were given, under Docker's names.
    pub(super) fn options(&self) -> Options {
        set_options([
            (OPTION_PARENT, self.parent.clone()),
            (MACVLAN_MODE, self.mode.map(|m| m.to_string())),
            (OPTION_MTU, self.mtu.map(|n| n.to_string())),
        ])
    }
}

impl IpvlanOptions {
    /// The options that were given, under Docker's names.
    pub(super) fn options(&self) -> Options {
        set_options([
            (OPTION_PARENT, self.parent.clone()),
            (IPVLAN_MODE, self.mode.map(|m| m.to_string())),
            (IPVLAN_FLAG, self.flag.map(|f| f.to_string())),
            (OPTION_MTU, self.mtu.map(|n| n.to_string())),
        ])
    }
}

/// The parent's name. Docker's clients send an empty one for none.
fn parent(text: &str) -> Result<Option<String>, DriverError> {
    match text.trim() {
        "" => Ok(None),
        "lo" => {
            let wanted = "a network device other than the loopback interface";
            Err(refused(OPTION_PARENT, text, wanted))
        }
        text => interface_name(OPTION_PARENT, text).map(Some),
    }
}

/// Parses one of Docker's keywords. Its clients send an empty one for none.
fn one_of<T: Copy>(
    all: &[(&'static str, T)],
    key: &str,
    text: &str,
    wanted: &'static str,
) -> Result<Option<T>, DriverError> {
    match text.trim() {
        "" => Ok(None),
        _ => option::one_of(all, key, text, wanted).map(Some),
    }
}

pub(super) fn macvlan(options: &Options) -> Result<NetworkDriver, DriverError> {
    let mut read = MacvlanOptions::default();
    for (key, text) in options {
        match key.as_str() {
            OPTION_PARENT => read.parent = parent(text)?,
            MACVLAN_MODE => {
                read.mode = one_of(&MacvlanMode::ALL, key, text, "bridge, private, vepa or passthru")?;
            }
            OPTION_MTU => read.mtu = mtu(text, LEAST_MTU)?,
            _ => {}
        }
    }
    Ok(NetworkDriver::Macvlan(read))
}

pub(super) fn ipvlan(options: &Options) -> Result<NetworkDriver, DriverError> {
    let mut read = IpvlanOptions::default();
    for (key, text) in options {
        match key.as_str() {
            OPTION_PARENT => read.parent = parent(text)?,
            IPVLAN_MODE => read.mode = one_of(&IpvlanMode::ALL, key, text, "l2, l3 or l3s")?,
            IPVLAN_FLAG => read.flag = one_of(&IpvlanFlag::ALL, key, text, "bridge, private or vepa")?,
            OPTION_MTU => read.mtu = mtu(text, LEAST_MTU)?,
            _ => {}
        }
    }
    Ok(NetworkDriver::Ipvlan(read))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn options(pairs: &[(&str, &str)]) -> Options {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn options_are_given_back_as_they_were_said() {
        let mac = options(&[(OPTION_PARENT, "eth0.10"), (MACVLAN_MODE, "vepa"), (OPTION_MTU, "1400")]);
        let driver = macvlan(&mac).unwrap();
        assert_eq!((driver.options(), driver.name(), driver.parent()), (mac, "macvlan", Some("eth0.10")));
        let ip = options(&[(OPTION_PARENT, "wan"), (IPVLAN_MODE, "l3s"), (IPVLAN_FLAG, "private")]);
        let driver = ipvlan(&ip).unwrap();
        assert_eq!((driver.options(), driver.name(), driver.parent()), (ip, "ipvlan", Some("wan")));
        // Docker's clients and compose files send empty values for options that are not set.
        let empty = options(&[(OPTION_PARENT, ""), (IPVLAN_MODE, ""), (IPVLAN_FLAG, "")]);
        assert_eq!(ipvlan(&empty), Ok(NetworkDriver::Ipvlan(IpvlanOptions::default())));
    }

    #[test]
    fn what_makes_no_sense_is_named() {
        for (driver, key, value, words) in [
            ("macvlan", OPTION_PARENT, "lo", "loopback"),
            ("macvlan", OPTION_PARENT, "a name", "interface"),
            ("macvlan", MACVLAN_MODE, "l2", "passthru"),
            ("ipvlan", IPVLAN_MODE, "l4", "l3s"),
            ("ipvlan", IPVLAN_FLAG, "passthru", "vepa"),
        ] {
            let error = NetworkDriver::parse(driver, &options(&[(key, value)])).unwrap_err().of("lan");
            let text = format!("{error} {}", error.help.clone().unwrap_or_default());
            assert!(text.contains(key) && text.contains(words) && text.contains("network lan"), "{text}");
        }
    }
}
