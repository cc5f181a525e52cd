//! The environment variables that the runtime sets.

use std::net::IpAddr;

use proto::{model::Mac, rules::interface::is_name};

use crate::error::{CniError, Code};

/// The container and interface in question.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Environment {
    /// `CNI_CONTAINERID`.
    pub container: String,
    /// `CNI_NETNS`: file of its network namespace; empty if it is gone.
    pub netns: String,
    /// `CNI_IFNAME`.
    pub ifname: String,
    /// `CNI_ARGS`.
    pub args: Args,
}

/// Settings that older runtimes, and still podman, put into `CNI_ARGS`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Args {
    /// `IP`: the requested address.
    pub addr: Option<IpAddr>,
    /// `MAC`: the requested MAC.
    pub mac: Option<Mac>,
    /// `K8S_POD_NAME`: the container's name; podman uses this too.
    pub name: String,
}

fn wrong(variable: &str, value: &str, wanted: &str) -> CniError {
    CniError::new(Code::Environment, format!("{variable}={value:?} is invalid"))
        .help(format!("it must be {wanted}"))
}

fn container(id: &str) -> bool {
    let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    id.starts_with(|c: char| c.is_ascii_alphanumeric()) && id.chars().all(good)
}

impl Args {
    fn read(text: &str) -> Result<Self, CniError> {
        let pairs: Vec<(&str, &str)> =
            text.split(';').filter(|p| !p.is_empty()).map(|p| p.split_once('=').unwrap_or((p, ""))).collect();
        let lenient = pairs.iter().any(|(key, value)| {
            key.eq_ignore_ascii_case("IgnoreUnknown")
                && matches!(value.to_ascii_lowercase().as_str(), "1" | "true" | "t")
        });
        let mut args = Self::default();
        for (key, value) in pairs {
            match key {
                "IP" => {
                    // The prefix length is optional.
                    let addr = value.split('/').next().unwrap_or_default().parse();
                    args.addr = Some(addr.map_err(|_| wrong("CNI_ARGS", text, "IP=ADDRESS"))?);
                }
                "MAC" => {
                    args.mac =
                        Some(value.parse().map_err(|_| wrong("CNI_ARGS", text, "MAC=aa:bb:cc:dd:ee:ff"))?)
                }
                "K8S_POD_NAME" => args.name = value.to_owned(),
                _ if lenient || key.eq_ignore_ascii_case("IgnoreUnknown") => {}
                _ => {
                    return Err(CniError::new(Code::Environment, format!("CNI_ARGS: {key:?} is not known"))
                        .help("use IP, MAC or K8S_POD_NAME; IgnoreUnknown=1 ignores others"));
                }
            }
        }
        Ok(args)
    }
}

impl Environment {
    /// Reads the variables. All commands need a container, some also its network namespace.
    ///
    /// # Errors
    /// Names the variable that is missing or not valid.
    pub fn read(variable: impl Fn(&str) -> Option<String>, needs_netns: bool) -> Result<Self, CniError> {
        let get = |name: &str| variable(name).unwrap_or_default();
        let this = Self {
            container: get("CNI_CONTAINERID"),
            netns: get("CNI_NETNS"),
            ifname: get("CNI_IFNAME"),
            args: Args::read(&get("CNI_ARGS"))?,
        };
        if !container(&this.container) {
            let wanted = "an id of letters, digits, '_', '.' and '-'; it begins with a letter or a digit";
            return Err(wrong("CNI_CONTAINERID", &this.container, wanted));
        }
        if !is_name(&this.ifname) {
            return Err(wrong(
                "CNI_IFNAME",
                &this.ifname,
                "the name of an interface, of up to 15 letters, digits, '-', '_' and '.'",
            ));
        }
        if needs_netns && !this.netns.starts_with('/') {
            return Err(wrong("CNI_NETNS", &this.netns, "the path of a network namespace"));
        }
        Ok(this)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn read(changes: &[(&str, &str)]) -> Result<Environment, CniError> {
        let variables = [("CNI_CONTAINERID", "c1"), ("CNI_NETNS", "/run/netns/x"), ("CNI_IFNAME", "eth0")];
        let all = changes.iter().chain(&variables);
        Environment::read(
            |name| all.clone().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned()),
            true,
        )
    }

    #[test]
    fn podmans_words_are_understood() {
        let args = "IgnoreUnknown=1;K8S_POD_NAME=web;K8S_POD_UID=7;MAC=02:42:0a:00:00:05;IP=10.0.0.5";
        let read = read(&[("CNI_ARGS", args)]).unwrap();
        assert_eq!(read.args.name, "web");
        assert_eq!(read.args.addr, Some("10.0.0.5".parse().unwrap()));
        assert_eq!(read.args.mac, Some("02:42:0a:00:00:05".parse().unwrap()));
    }

    #[test]
    fn what_is_wrong_is_named() {
        for (name, value) in [
            ("CNI_CONTAINERID", ""),
            ("CNI_CONTAINERID", "../x"),
            ("CNI_IFNAME", "sixteen-letters."),
            ("CNI_IFNAME", "a/b"),
            ("CNI_IFNAME", ".."),
            ("CNI_NETNS", ""),
            ("CNI_NETNS", "netns"),
            ("CNI_ARGS", "IP=here"),
            ("CNI_ARGS", "MAC=1"),
            ("CNI_ARGS", "COLOUR=red"),
        ] {
            let error = read(&[(name, value)]).unwrap_err();
            assert!(
                error.code == Code::Environment && error.message.contains(name),
                "{name}={value}: {error:?}"
            );
        }
        assert!(read(&[("CNI_ARGS", "COLOUR=red;IgnoreUnknown=true")]).is_ok());
    }
}
