//! Loads the settings at the start, and reloads them at runtime.

use std::{collections::BTreeSet, io};

use anyhow::{Context, Result, anyhow};
use proto::parse::text::{Decoded, decode};
use serde_json::{Map, Value};

use super::{Config, Flags, Live, Refused, file};

/// Default path of the file, which may be missing.
const CONFIG_FILE: &str = "/etc/rn/daemon.json";

/// The keys of [`Live`].
const RELOADED: &[&str] = &[
    "debug",
    "log-level",
    "labels",
    "manager-access",
    "image-gc-threshold",
    "insecure-registries",
    "registry-mirrors",
    "proxies",
    "http-proxy",
    "https-proxy",
    "no-proxy",
    "dns",
    "dns-search",
    "dns-opts",
    "host-gateway-ip",
    "host-gateway-ips",
    "default-address-pools",
    "default-network-opts",
    "default-ulimits",
    "default-shm-size",
    "init",
    "no-new-privileges",
    "seccomp-profile",
    "default-cgroupns-mode",
    "default-stop-timeout",
    "allow-privileged-services",
    "allow-service-devices",
];

/// The settings and their sources.
#[derive(Debug)]
pub struct Settings {
    flags: Flags,
    /// Content of the file at the daemon's start.
    started: Map<String, Value>,
    /// Content of the file when it was last read.
    keys: Map<String, Value>,
    /// The settings at the daemon's start.
    pub config: Config,
}

/// The result of reloading the file.
#[derive(Debug, PartialEq, Eq)]
pub struct Reload {
    /// The new settings.
    pub live: Live,
    /// Changed keys that apply now.
    pub now: Vec<String>,
    /// Changed keys that apply after the next start.
    pub later: Vec<String>,
}

impl Settings {
    /// Loads flags and file. Like dockerd, refuses a setting that is in both.
    ///
    /// # Errors
    /// The file cannot be read, or a setting is invalid; with line, key and reason.
    pub fn load(flags: Flags) -> Result<Self> {
        let (config, keys) = read(&flags)?;
        Ok(Self { flags, started: keys.clone(), keys, config })
    }

    /// Reads the file again.
    ///
    /// # Errors
    /// Like [`Settings::load`]. Nothing changes then.
    pub fn reload(&mut self) -> Result<Reload> {
        let (config, keys) = read(&self.flags)?;
        let differ = |one: &Map<String, Value>, other: &Map<String, Value>| -> Vec<String> {
            let all: BTreeSet<&String> = one.keys().chain(other.keys()).collect();
            all.into_iter().filter(|key| one.get(*key) != other.get(*key)).cloned().collect()
        };
        let is_live = |key: &String| RELOADED.contains(&key.as_str());
        let now = differ(&self.keys, &keys).into_iter().filter(is_live).collect();
        let later = differ(&self.started, &keys).into_iter().filter(|key| !is_live(key)).collect();
        self.keys = keys;
        Ok(Reload { live: config.live, now, later })
    }
}

fn read(flags: &Flags) -> Result<(Config, Map<String, Value>)> {
    let path = flags.config_file.clone().unwrap_or_else(|| CONFIG_FILE.into());
    let in_file = || format!("configuration file {}", path.display());
    let bytes = match std::fs::read(&path) {
        Ok(bytes) => bytes,
        Err(e) if e.kind() == io::ErrorKind::NotFound && flags.config_file.is_none() => Vec::new(),
        Err(e) => return Err(e).with_context(in_file),
    };
    let Decoded { text, warning } = decode(&bytes).map_err(anyhow::Error::msg).with_context(in_file)?;
    let (file, keys) = file::read(&text).with_context(in_file)?;
    let mut config = Config::merge(flags.clone(), file).map_err(|error| {
        let line = error.downcast_ref::<Refused>().and_then(|refused| file::line(&text, refused.key));
        match line {
            Some(line) => anyhow!("{}: line {line}: {error}", in_file()),
            None => error,
        }
    })?;
    config.warnings.extend(warning.map(|warning| format!("{}: {warning}", in_file())));
    Ok((config, keys))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn errors_tell_line_key_and_reason() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("daemon.json");
        let flags = Flags { config_file: Some(path.clone()), ..Flags::default() };
        for (text, words) in [
            ("{\n \"bip\": \"10.0.0.0/24\"}", "line 2: bip: 10.0.0.0/24 is not a host address"),
            ("{\n\n \"bip\": \"10.0.0.1\"}", "line 3: bip: \"10.0.0.1\" is not an address with"),
            ("{\n\"userns-remap\": \"default\"}", "line 2: userns-remap: default is not supported by rn"),
            ("{\"mtu\": \"x\"}", "line 1: mtu: \"x\" is not a number"),
            ("{\n\"labels\": [\"x\"]}", "line 2: labels: \"x\" is not of the form"),
            (
                "{\"image-gc-threshold\": \"85\"}",
                "line 1: image-gc-threshold: \"85\" is not a share of the disk",
            ),
            ("{\n\"log-level\": \"loud\"}", "line 2: log-level"),
            (
                "{\n\"registry-mirrors\": [\"mirror.lan\"]}",
                "line 2: registry-mirrors: \"mirror.lan\" is not like https://",
            ),
            ("{\n\"proxies\": {\n\"https-proxy\": \"ftp://x\"}}", "line 3: https-proxy"),
        ] {
            durable::save_unsynced(&path, text.as_bytes(), durable::PRIVATE).unwrap();
            let error = format!("{:#}", Settings::load(flags.clone()).unwrap_err());
            assert!(error.contains(words) && error.contains("daemon.json"), "{text}: {error}");
        }
    }

    #[test]
    fn a_reload_changes_what_can_be_and_names_the_rest_or_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("daemon.json");
        let write = |text: &str| durable::save_unsynced(&path, text.as_bytes(), durable::PRIVATE).unwrap();
        write(r#"{"labels": ["a=1"], "mtu": 1400}"#);
        let flags = Flags { config_file: Some(path.clone()), ..Flags::default() };
        let mut settings = Settings::load(flags).unwrap();
        write(r#"{"labels": ["a=2"], "mtu": 1300, "dns": ["10.0.0.1"]}"#);
        let reload = settings.reload().unwrap();
        assert_eq!((reload.now, reload.later), (vec!["dns".into(), "labels".into()], vec!["mtu".into()]));
        assert_eq!(reload.live.labels["a"], "2");
        write(r#"{"labels": ["a=3"], "mtu": 7}"#);
        assert!(settings.reload().is_err());
        write(r#"{"labels": ["a=2"], "mtu": 1300}"#);
        let reload = settings.reload().unwrap();
        assert_eq!((reload.now, reload.later), (vec!["dns".into()], vec!["mtu".into()]));
    }

    #[test]
    fn each_key_that_is_reloaded_is_a_key() {
        for key in RELOADED {
            assert!(file::line(&format!("{{\"{key}\": 1}}"), key).is_some() && file::knows(key), "{key}");
        }
    }
}
