//! The network configuration that the runtime passes to a plugin.

use std::{collections::BTreeMap, net::IpAddr};

use docker_api::network::cni::{CniInterfaceKey, CniPort};
use proto::model::Mac;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::{
    error::{CniError, Code},
    version::{self, Version},
};

/// The daemon's socket if the configuration names none.
const SOCKET: &str = "unix:///run/rn/rn.sock";

/// A configuration.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// `cniVersion`.
    pub version: Version,
    /// `name`.
    pub name: String,
    /// `network`: the name of rn's network; if absent, that of the configuration.
    pub network: String,
    /// `host`: the daemon's socket.
    pub host: String,
    /// `runtimeConfig`.
    pub runtime: RuntimeConfig,
    /// `prevResult`.
    pub previous: Option<Value>,
    /// `cni.dev/valid-attachments`; `None` if absent.
    pub valid: Option<Vec<CniInterfaceKey>>,
}

/// Settings for one container. The runtime sends those that the configuration lists as `capabilities`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RuntimeConfig {
    /// `portMappings`.
    pub ports: Vec<CniPort>,
    /// `ips`.
    pub addrs: Vec<IpAddr>,
    /// `mac`.
    pub mac: Option<Mac>,
    /// `aliases`.
    pub aliases: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Mapping {
    host_port: u16,
    container_port: u16,
    #[serde(default)]
    protocol: String,
    #[serde(default, rename = "hostIP")]
    host_ip: String,
}

#[derive(Deserialize)]
struct Valid {
    #[serde(rename = "containerID")]
    container: String,
    ifname: String,
}

/// Podman sends the aliases on all networks in one object.
#[derive(Deserialize)]
#[serde(untagged)]
enum Aliases {
    OfThis(Vec<String>),
    OfAll(BTreeMap<String, Vec<String>>),
}

fn decoding(what: &str, error: impl std::fmt::Display) -> CniError {
    CniError::new(Code::Decoding, format!("the network configuration: {what}: {error}"))
}

fn unsupported(key: &str, value: &Value, help: &str) -> CniError {
    CniError::new(
        Code::UnsupportedField,
        format!("the network configuration: {key}={value} is not supported"),
    )
    .help(help)
}

fn read<T: serde::de::DeserializeOwned>(what: &str, value: Value) -> Result<T, CniError> {
    go_json::from_value(value).map_err(|e| decoding(what, e))
}

/// Whether the value is empty: runtimes also send fields that nobody has set.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Array(all) => all.is_empty(),
        Value::Object(all) => all.values().all(is_empty),
        Value::String(text) => text.is_empty(),
        Value::Bool(true) | Value::Number(_) => false,
    }
}

impl RuntimeConfig {
    fn read(config: Map<String, Value>, network: &str) -> Result<Self, CniError> {
        let mut runtime = Self::default();
        for (key, value) in config.into_iter().filter(|(_, value)| !is_empty(value)) {
            match key.as_str() {
                "portMappings" => {
                    let port = |m: Mapping| {
                        let host_ip = match m.host_ip.as_str() {
                            "" => None,
                            text => Some(text.parse().map_err(|e| decoding("portMappings: hostIP", e))?),
                        };
                        let Mapping { host_port, container_port, protocol, .. } = m;
                        Ok::<_, CniError>(CniPort { host_port, container_port, protocol, host_ip })
                    };
                    let ports = read::<Vec<Mapping>>(&key, value)?.into_iter().map(port);
                    runtime.ports = ports.collect::<Result<_, _>>()?;
                }
                "ips" => {
                    let addr = |text: &String| text.split('/').next().unwrap_or_default().parse();
                    let addrs: Result<_, _> = read::<Vec<String>>(&key, value)?.iter().map(addr).collect();
                    runtime.addrs = addrs.map_err(|e| decoding("ips", e))?;
                }
                "mac" => runtime.mac = Some(read(&key, value)?),
                "aliases" => {
                    runtime.aliases = match read(&key, value)? {
                        Aliases::OfThis(aliases) => aliases,
                        Aliases::OfAll(mut all) => all.remove(network).unwrap_or_default(),
                    };
                }
                _ => {
                    let help = "rn-cni has the capabilities portMappings, ips, mac and aliases";
                    return Err(unsupported(&format!("runtimeConfig.{key}"), &value, help));
                }
            }
        }
        Ok(runtime)
    }
}

impl Config {
    /// Parses a configuration.
    ///
    /// # Errors
    /// It is not valid JSON, has an unknown version, or a field that is not supported.
    pub fn read(text: &[u8]) -> Result<Self, CniError> {
        let mut fields: Map<String, Value> = serde_json::from_slice(text).map_err(|e| decoding("JSON", e))?;
        let mut text = |name: &str| match fields.remove(name) {
            None | Some(Value::Null) => Ok(String::new()),
            Some(value) => read::<String>(name, value),
        };
        let named = text("cniVersion")?;
        let version = Version::parse(&named).ok_or_else(|| {
            CniError::new(Code::Version, format!("CNI version {named} is not supported"))
                .help(format!("use one of {}", version::names().join(", ")))
        })?;
        let (name, network, host) = (text("name")?, text("network")?, text("host")?);
        if name.is_empty() {
            return Err(CniError::new(Code::Config, "the network configuration has no name"));
        }
        let runtime = match fields.remove("runtimeConfig") {
            None | Some(Value::Null) => Map::new(),
            Some(value) => read("runtimeConfig", value)?,
        };
        let valid = match fields.remove("cni.dev/valid-attachments") {
            None => None,
            Some(Value::Null) => Some(Vec::new()),
            Some(value) => {
                let valid = read::<Vec<Valid>>("cni.dev/valid-attachments", value)?;
                let key = |v: Valid| CniInterfaceKey { container_id: v.container, if_name: v.ifname };
                Some(valid.into_iter().map(key).collect())
            }
        };
        let previous = fields.remove("prevResult").filter(|previous| !previous.is_null());
        for (key, value) in fields.iter().filter(|(_, value)| !is_empty(value)) {
            let help = match key.as_str() {
                // These fields are for the runtime, or for other plugins in the list.
                "type" | "capabilities" | "args" | "cniVersions" | "disableCheck" | "disableGC" => continue,
                other if other.starts_with("cni.dev/") => continue,
                "ipam" | "ipMasq" | "dns" => {
                    "leave it out: addresses, routes and DNS come from the rn network (rnctl network create)"
                }
                _ => "leave it out; rn-cni only supports network and host",
            };
            return Err(unsupported(key, value, help));
        }
        Ok(Self {
            runtime: RuntimeConfig::read(runtime, &name)?,
            network: if network.is_empty() { name.clone() } else { network },
            host: if host.is_empty() { SOCKET.to_owned() } else { host },
            version,
            name,
            previous,
            valid,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// A configuration from podman 4.3.
    const PODMAN: &str = r#"{"capabilities":{"aliases":true,"ips":true,"mac":true,"portMappings":true},"cniVersion":"1.0.0","name":"x",
        "runtimeConfig":{"aliases":{"x":["foo","b173630aff84"],"y":["bar"]},"portMappings":[{"hostPort":8080,"containerPort":80,"protocol":"tcp"},
        {"hostPort":9000,"containerPort":90,"protocol":"udp","hostIP":"127.0.0.1"}]},"type":"rn-cni"}"#;

    #[test]
    fn podmans_configuration_is_understood() {
        let config = Config::read(PODMAN.as_bytes()).unwrap();
        assert_eq!((config.name.as_str(), config.network.as_str(), config.host.as_str()), ("x", "x", SOCKET));
        assert_eq!(config.runtime.aliases, ["foo", "b173630aff84"]);
        assert_eq!(config.runtime.ports.len(), 2);
        assert_eq!(config.runtime.ports[1].host_ip, Some("127.0.0.1".parse().unwrap()));
    }

    #[test]
    fn others_say_it_otherwise() {
        let text = r#"{"cniVersion":"0.3.1","name":"n","network":"app","host":"unix:///x","ipam":{},"prevResult":null,
            "runtimeConfig":{"aliases":["a"],"ips":["10.0.0.5/24","fd00::5"],"mac":"02:42:0a:00:00:05","portMappings":null},
            "cni.dev/attachments":[{}],"cni.dev/valid-attachments":[{"containerID":"c","ifname":"eth0"}]}"#;
        let config = Config::read(text.as_bytes()).unwrap();
        assert_eq!((config.network.as_str(), config.host.as_str()), ("app", "unix:///x"));
        assert_eq!(config.runtime.addrs.len(), 2);
        assert_eq!(config.runtime.aliases, ["a"]);
        assert_eq!(config.valid.unwrap()[0].if_name, "eth0");
    }

    #[test]
    fn what_would_have_no_effect_is_refused_with_its_number() {
        for (text, code, words) in [
            ("", Code::Decoding, "JSON"),
            ("[]", Code::Decoding, "JSON"),
            (r#"{"name":7}"#, Code::Decoding, "name"),
            (r#"{"cniVersion":"2.0.0","name":"x"}"#, Code::Version, "2.0.0"),
            (r#"{"cniVersion":"1.0.0"}"#, Code::Config, "no name"),
            (
                r#"{"name":"x","ipam":{"type":"host-local"}}"#,
                Code::UnsupportedField,
                "ipam={\"type\":\"host-local\"}",
            ),
            (r#"{"name":"x","bridge":"cni0"}"#, Code::UnsupportedField, "bridge=\"cni0\""),
            (
                r#"{"name":"x","runtimeConfig":{"bandwidth":{"ingressRate":1}}}"#,
                Code::UnsupportedField,
                "bandwidth",
            ),
            (r#"{"name":"x","runtimeConfig":{"ips":["here"]}}"#, Code::Decoding, "ips"),
            (
                r#"{"name":"x","runtimeConfig":{"portMappings":[{"hostPort":99999,"containerPort":1}]}}"#,
                Code::Decoding,
                "99999",
            ),
        ] {
            let error = Config::read(text.as_bytes()).unwrap_err();
            assert!(error.code == code && error.message.contains(words), "{text}: {error:?}");
        }
    }
}
