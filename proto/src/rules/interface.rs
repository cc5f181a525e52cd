//! Options of a container's network interface, which all network drivers support.

use std::{collections::BTreeMap, net::IpAddr};

use crate::{error::ApiError, model::InterfaceSysctl};

/// Sysctls of the interface, separated by commas: `net.ipv4.conf.IFNAME.log_martians=1`.
pub const SYSCTLS: &str = "com.docker.network.endpoint.sysctls";
/// The interface's name in the container.
pub const NAME: &str = "com.docker.network.endpoint.ifname";

/// Longest name of a network device (`IFNAMSIZ` without the terminating zero).
pub(crate) const LONGEST_NAME: usize = 15;

/// Parsed options of an endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InterfaceOptions {
    /// Sysctls, set when the interface is created.
    pub sysctls: Vec<InterfaceSysctl>,
    /// Name of the interface; none = `eth0` and so on.
    pub name: Option<String>,
}

/// Parses the options of an endpoint.
///
/// # Errors
/// A value is invalid. Unknown options are ignored, as in Docker.
pub fn options(options: &BTreeMap<String, String>) -> Result<InterfaceOptions, ApiError> {
    let mut read = InterfaceOptions::default();
    for (key, value) in options {
        match key.as_str() {
            SYSCTLS => read.sysctls = value.split(',').map(sysctl).collect::<Result<_, _>>()?,
            NAME => read.name = Some(name(value)?),
            _ => {}
        }
    }
    Ok(read)
}

/// A warning for each of these options of an endpoint that has no meaning.
pub fn warnings<'a>(
    network: &str,
    options: impl Iterator<Item = &'a String>,
) -> impl Iterator<Item = String> {
    let unknown = options.filter(|key| !matches!(key.as_str(), SYSCTLS | NAME));
    unknown.map(move |key| {
        format!("endpoint option {key:?} on network {network} is not known and has no effect")
    })
}

/// The error if a container has an interface of this name already.
pub fn taken(object: &str, name: &str) -> ApiError {
    ApiError::invalid(format!("{object}: interface name {name} is taken"))
        .help(format!("choose another name, or leave out {NAME}"))
}

/// Whether this is a valid device name for the kernel, and needs no quoting in `nft`.
pub fn is_name(text: &str) -> bool {
    let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    !text.is_empty() && text.len() <= LONGEST_NAME && text.chars().all(good) && !matches!(text, "." | "..")
}

fn name(text: &str) -> Result<String, ApiError> {
    if !is_name(text) || text == "lo" || text.starts_with('.') {
        return Err(ApiError::invalid(format!("invalid interface name {text:?}"))
            .help("use up to 15 letters, digits, '-', '_' and '.'"));
    }
    Ok(text.to_owned())
}

/// Parses one setting. Docker's clients send `ifname` in lower case.
fn sysctl(text: &str) -> Result<InterfaceSysctl, ApiError> {
    let bad = || {
        ApiError::invalid(format!(
            "unrecognised network interface sysctl '{text}'; represent 'net.X.Y.ethN.Z=V' as 'net.X.Y.IFNAME.Z=V', 'X' must be \
             'ipv4', 'ipv6' or 'mpls'"
        ))
    };
    let (key, value) = text.split_once('=').ok_or_else(bad)?;
    let word = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    match key.trim().split('.').collect::<Vec<_>>().as_slice() {
        ["net", family @ ("ipv4" | "ipv6" | "mpls"), group, "IFNAME" | "ifname", setting]
            if word(group) && word(setting) && !value.contains(['\n', '\0']) =>
        {
            let group = format!("net/{family}/{group}");
            Ok(InterfaceSysctl { group, setting: (*setting).to_owned(), value: value.trim().to_owned() })
        }
        _ => Err(bad()),
    }
}

/// Checks a link-local address (`--link-local-ip`).
///
/// # Errors
/// An interface cannot have this address.
pub fn link_local(addr: IpAddr) -> Result<(), ApiError> {
    if addr.is_unspecified() || addr.is_multicast() || addr.is_loopback() {
        return Err(ApiError::invalid(format!("invalid link-local IP address: {addr}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn read(key: &str, value: &str) -> Result<InterfaceOptions, ApiError> {
        options(&[(key.to_owned(), value.to_owned())].into())
    }

    #[test]
    fn settings_of_one_interface() {
        let both = "net.ipv4.conf.IFNAME.log_martians=1,net.ipv6.neigh.ifname.gc_stale_time=7";
        let read_both = read(SYSCTLS, both).unwrap().sysctls;
        let keys: Vec<String> = read_both.iter().map(|s| format!("{}={}", s.key("eth1"), s.value)).collect();
        assert_eq!(keys, ["net/ipv4/conf/eth1/log_martians=1", "net/ipv6/neigh/eth1/gc_stale_time=7"]);
        for bad in [
            "",
            "net.ipv4.conf.eth0.log_martians=1",
            "net.ipv4.conf.IFNAME.log_martians",
            "net.core.conf.IFNAME.x=1",
            "net.ipv4.conf/../x.IFNAME.y=1",
            "net.ipv4.conf.IFNAME.a.b=1",
        ] {
            assert!(read(SYSCTLS, bad).unwrap_err().message.contains("IFNAME"), "{bad}");
        }
    }

    #[test]
    fn names_and_what_nobody_knows() {
        assert_eq!(read(NAME, "lan0").unwrap().name.as_deref(), Some("lan0"));
        for bad in ["", "lo", "a b", "a/b", "sixteen-letters-"] {
            assert!(read(NAME, bad).is_err(), "{bad}");
        }
        assert_eq!(read("colour", "red"), Ok(InterfaceOptions::default()));
        let said: Vec<String> = warnings("app", [NAME.to_owned(), "colour".to_owned()].iter()).collect();
        assert!(said.len() == 1 && said[0].contains("\"colour\" on network app"), "{said:?}");
    }
}
