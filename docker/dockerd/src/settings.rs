//! dockerd's settings, which its API reveals only in part.

use std::path::{Path, PathBuf};

use docker_api::system::SystemInfo;
use serde_json::{Map, Value};

const DEFAULT_FILE: &str = "/etc/docker/daemon.json";

/// The file that a dockerd with this command line reads. Its arguments end with a zero byte each. Pure.
pub fn file(command_line: &[u8]) -> PathBuf {
    let text = String::from_utf8_lossy(command_line);
    let mut arguments = text.split('\0').skip_while(|argument| !argument.starts_with("--config-file"));
    let named =
        arguments.next().and_then(|flag| flag.strip_prefix("--config-file=").or_else(|| arguments.next()));
    Path::new(named.unwrap_or(DEFAULT_FILE)).to_owned()
}

/// Adds to the keys of the file what dockerd has got by flags, as far as it tells. Pure.
pub fn with_flags(mut keys: Map<String, Value>, info: &SystemInfo) -> Map<String, Value> {
    let registries = &info.registry_config;
    let named =
        registries.index_configs.iter().filter(|(_, index)| index["Secure"] == false).map(|(name, _)| name);
    // Loopback is insecure without being named.
    let subnets = registries
        .insecure_registry_cidrs
        .iter()
        .filter(|cidr| !["127.0.0.0/8", "::1/128"].contains(&cidr.as_str()));
    let insecure: Vec<String> = named.chain(subnets).cloned().collect();
    let lists = [
        ("labels", &info.labels),
        ("insecure-registries", &insecure),
        ("registry-mirrors", &registries.mirrors),
    ];
    for (key, list) in lists.into_iter().filter(|(_, list)| !list.is_empty()) {
        keys.entry(key).or_insert_with(|| list.clone().into());
    }
    if info.logging_driver != "json-file" {
        keys.entry("log-driver").or_insert_with(|| info.logging_driver.as_str().into());
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_the_one_that_the_flag_names() {
        for (line, expected) in [
            ("dockerd\0--config-file\0/a\0-D\0", "/a"),
            ("dockerd\0--config-file=/b\0", "/b"),
            ("/sbin/init\0", DEFAULT_FILE),
        ] {
            assert_eq!(file(line.as_bytes()), Path::new(expected));
        }
    }
}
