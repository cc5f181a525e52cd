//! `daemon.json`: our keys, and dockerd's other keys.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

use anyhow::{Context, Result, bail};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{LogFormat, VirtualAddresses, containers::ContainerKeys, network::NetworkKeys};

/// The content of the file.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct File {
    pub data_root: Option<PathBuf>,
    pub exec_root: Option<PathBuf>,
    pub hosts: Option<Vec<String>>,
    pub host: Option<String>,
    pub tls: Option<bool>,
    pub tlsverify: Option<bool>,
    pub tlscacert: Option<PathBuf>,
    pub tlscert: Option<PathBuf>,
    pub tlskey: Option<PathBuf>,
    pub pidfile: Option<PathBuf>,
    pub debug: Option<bool>,
    pub log_level: Option<String>,
    pub log_format: Option<LogFormat>,
    pub log_driver: Option<String>,
    pub log_opts: Option<BTreeMap<String, String>>,
    pub labels: Option<Vec<String>>,
    pub node_generic_resources: Option<Vec<String>>,
    pub swarm_default_advertise_addr: Option<String>,
    pub network_key_rotation: Option<String>,
    pub insecure_registries: Option<Vec<String>>,
    pub registry_mirrors: Option<Vec<String>>,
    pub unpack_limit: Option<String>,
    pub metrics_addr: Option<SocketAddr>,
    pub listen_timeout: Option<String>,
    pub max_concurrent_starts: Option<usize>,
    pub firewall_compat: Option<bool>,
    pub vxlan_members_only: Option<bool>,
    pub mesh_fast_path: Option<bool>,
    pub mesh_flowtable: Option<bool>,
    pub virtual_addresses: Option<VirtualAddresses>,
    pub gossip_port: Option<u16>,
    pub wireguard_port: Option<u16>,
    pub shared_namespace: Option<bool>,
    #[serde(flatten)]
    pub containers: ContainerKeys,
    #[serde(flatten)]
    pub network: NetworkKeys,
}

const PATH: &str = "a path";
const TEXT: &str = "a text";
const LIST: &str = "a list of texts";
const BOOLEAN: &str = "true or false";
const NUMBER: &str = "a number";
const DURATION: &str = "a text like 12h";
const IP: &str = "an IP address";
const OWN_ADDRESS: &str = "an address with the length of its subnet, like 192.168.1.5/24";
const SUBNET: &str = "a subnet, like 192.168.1.0/25";

/// The keys of [`File`], with a description of their values.
const KEYS: [(&str, &str); 66] = [
    ("data-root", PATH),
    ("exec-root", PATH),
    ("hosts", LIST),
    ("host", TEXT),
    ("tls", BOOLEAN),
    ("tlsverify", BOOLEAN),
    ("tlscacert", PATH),
    ("tlscert", PATH),
    ("tlskey", PATH),
    ("pidfile", PATH),
    ("debug", BOOLEAN),
    ("log-level", TEXT),
    ("log-format", "text or json"),
    ("log-driver", TEXT),
    ("log-opts", r#"texts by name, like {"max-size": "10m"}"#),
    ("labels", "a list of texts like key=value"),
    ("node-generic-resources", "a list of texts like gpu=UUID1 or ssd=4"),
    ("swarm-default-advertise-addr", "an IP address or the name of an interface"),
    ("network-key-rotation", DURATION),
    ("insecure-registries", LIST),
    ("registry-mirrors", LIST),
    ("unpack-limit", "a size like 20g, or a share like 90%"),
    ("metrics-addr", "an address with its port, like 127.0.0.1:9323"),
    ("listen-timeout", DURATION),
    ("max-concurrent-starts", NUMBER),
    ("firewall-compat", BOOLEAN),
    ("vxlan-members-only", BOOLEAN),
    ("mesh-fast-path", BOOLEAN),
    ("mesh-flowtable", BOOLEAN),
    ("virtual-addresses", "auto, sockets or nftables"),
    ("gossip-port", "a port"),
    ("wireguard-port", "a port"),
    ("shared-namespace", BOOLEAN),
    ("default-ulimits", r#"limits by name, like {"nofile": {"Soft": 1024, "Hard": 4096}}"#),
    ("default-shm-size", "a size like 64m"),
    ("init", BOOLEAN),
    ("no-new-privileges", BOOLEAN),
    ("bip", OWN_ADDRESS),
    ("bip6", "an address with the length of its subnet, like fd00:1::1/64"),
    ("bridge", "the name of a bridge, or none"),
    ("fixed-cidr", SUBNET),
    ("fixed-cidr-v6", "a subnet, like fd00:1::/64"),
    ("default-gateway", IP),
    ("default-gateway-v6", IP),
    ("ipv6", BOOLEAN),
    ("mtu", NUMBER),
    ("icc", BOOLEAN),
    ("ip-masq", BOOLEAN),
    ("ip", IP),
    ("ip-forward", BOOLEAN),
    ("iptables", BOOLEAN),
    ("ip6tables", BOOLEAN),
    ("allow-direct-routing", BOOLEAN),
    ("bridge-accept-fwmark", "a text like 0x100/0x100"),
    ("userland-proxy", BOOLEAN),
    ("dns", "a list of IP addresses"),
    ("dns-search", LIST),
    ("dns-opts", LIST),
    ("default-address-pools", r#"a list like [{"base": "172.30.0.0/16", "size": 24}]"#),
    ("default-network-opts", r#"like {"bridge": {"com.docker.network.driver.mtu": "1400"}}"#),
    ("host-gateway-ip", IP),
    ("host-gateway-ips", "a list of IP addresses"),
    ("http-proxy", TEXT),
    ("https-proxy", TEXT),
    ("no-proxy", TEXT),
    ("proxies", r#"like {"https-proxy": "http://proxy.example.com:3128"}"#),
];

/// A key of dockerd that we do not have: its name, the values (as JSON) that match our fixed behaviour, and why others are
/// refused.
type Foreign = (&'static str, &'static [&'static str], &'static str);

const SHIM: &str = "containers are run by rn's own runtime";
const PER_CONTAINER: &str = "set it for each container or service";
const OWN_NAMESPACE: &str = "rn does not map users: set the user of each container with --user";

/// dockerd's other keys (`docs.docker.com`, "dockerd", "Daemon configuration file").
const FOREIGN: &[Foreign] = &[
    ("allow-nondistributable-artifacts", &[], "rn does not push foreign layers"),
    ("authorization-plugins", &[], "plugins cannot be installed in rn"),
    ("builder", &[], "rn has no BuildKit"),
    ("cdi-spec-dirs", &[], "use --device to add devices to containers"),
    ("cgroup-parent", &[], "containers have their cgroups below rn's own"),
    ("containerd", &[], SHIM),
    ("containerd-namespace", &[], SHIM),
    ("containerd-plugins-namespace", &[], SHIM),
    ("default-cgroupns-mode", &["\"private\""], PER_CONTAINER),
    ("default-ipc-mode", &["\"private\""], PER_CONTAINER),
    ("default-runtime", &["\"runc\""], SHIM),
    ("exec-opts", &[], "containers' cgroups are rn's own, not systemd's"),
    ("experimental", &["false"], "rn has no features that it enables"),
    ("features", &[], "rn has no features that it enables"),
    ("group", &[], "the socket belongs to root: let others in with chgrp, or with tcp:// and certificates"),
    ("init-path", &[], "the init process is rn's own"),
    ("ip-forward-no-drop", &["true"], "rn leaves the forward chains' policies alone"),
    ("live-restore", &["true"], "containers always outlive the daemon"),
    ("max-concurrent-downloads", &[], "rn limits its concurrent downloads itself"),
    ("max-concurrent-uploads", &[], "rn limits its concurrent uploads itself"),
    ("max-download-attempts", &[], "rn repeats failed downloads itself"),
    ("metrics-address", &[], "the key is metrics-addr"),
    ("min-api-version", &["\"1.24\""], "the oldest version of the API is 1.24"),
    ("network-control-plane-mtu", &[], "rn's gossip uses small packets"),
    ("oom-score-adjust", &["0", "-500"], "it is set where the daemon is started: systemd's OOMScoreAdjust"),
    ("raw-logs", &["true"], "the log has no colours"),
    ("rootless", &["false"], "rnd runs as root"),
    ("runtimes", &[], SHIM),
    ("seccomp-profile", &[], "the profile is rn's own"),
    ("selinux-enabled", &["false"], "rn sets no labels of SELinux"),
    ("shutdown-timeout", &[], "containers go on when the daemon stops"),
    (
        "storage-driver",
        &["\"overlay2\"", "\"overlayfs\""],
        "layers are joined by the kernel's overlay file system",
    ),
    ("storage-opts", &[], "layers are joined by the kernel's overlay file system"),
    ("userland-proxy-path", &[], "published ports are rules of nftables, without a proxy"),
    ("userns-remap", &[], OWN_NAMESPACE),
    ("api-cors-header", &[], "the API is not for browsers"),
    ("cluster-advertise", &[], "use rn's own swarm instead: rnctl swarm init"),
    ("cluster-store", &[], "use rn's own swarm instead: rnctl swarm init"),
    ("cluster-store-opts", &[], "use rn's own swarm instead: rnctl swarm init"),
    ("cpu-rt-period", &["0"], PER_CONTAINER),
    ("cpu-rt-runtime", &["0"], PER_CONTAINER),
    ("firewall-backend", &["\"nftables\""], "published ports are rules of nftables"),
];

/// Parses the file. Returns the settings, and the keys that have a value.
///
/// # Errors
/// Invalid JSON, a wrong type or an unknown key; with the line number.
pub fn read(text: &str) -> Result<(File, Map<String, Value>)> {
    if text.trim().is_empty() {
        return Ok(Default::default());
    }
    let mut keys: Map<String, Value> = serde_json::from_str(text)?;
    // dockerd's own example contains every key, most of them empty.
    keys.retain(|_, value| match value {
        Value::Null => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(values) => !values.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
        Value::Bool(_) | Value::Number(_) => true,
    });
    for (key, value) in &keys {
        // A key written with escapes is not found in the text.
        let line = line(text, key).unwrap_or(1);
        if let Some((_, wanted)) = KEYS.iter().find(|(name, _)| name == key) {
            let alone = Value::Object([(key.clone(), value.clone())].into_iter().collect());
            if serde_json::from_value::<File>(alone).is_err() {
                bail!("line {line}: {key}: {value} is not {wanted}");
            }
            continue;
        }
        let Some((_, as_it_is, why)) = FOREIGN.iter().find(|(name, ..)| name == key) else {
            bail!("line {line}: unknown key {key:?}");
        };
        if !as_it_is.contains(&value.to_string().as_str()) {
            bail!("line {line}: {key}: {value} is not supported by rn: {why}");
        }
    }
    if keys.contains_key("host-gateway-ip") && keys.contains_key("host-gateway-ips") {
        bail!(
            "line {}: host-gateway-ip: leave it out and use only host-gateway-ips",
            line(text, "host-gateway-ip").unwrap_or(1)
        );
    }
    let file =
        serde_json::from_value(Value::Object(keys.clone())).context("its values contradict each other")?;
    Ok((file, keys))
}

/// Whether a key belongs to [`File`].
#[cfg(test)]
pub fn knows(key: &str) -> bool {
    KEYS.iter().any(|(name, _)| *name == key)
}

/// The first line with this key.
pub fn line(text: &str, key: &str) -> Option<usize> {
    let quoted = format!("\"{key}\"");
    let starts = text.match_indices(&quoted).map(|(at, _)| at);
    let mut keys = starts.filter(|at| text[at + quoted.len()..].trim_start().starts_with(':'));
    keys.next().map(|at| 1 + text[..at].matches('\n').count())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn every_key_is_read_once() {
        for (key, wanted) in KEYS {
            // No field accepts this value. The error about its type shows that the field exists.
            let error = read(&format!("{{\"{key}\": [[7]]}}")).unwrap_err();
            assert!(format!("{error:#}").contains(wanted), "{key}: {error:#}");
        }
        for (key, ..) in FOREIGN {
            assert!(!knows(key) && FOREIGN.iter().filter(|(k, ..)| k == key).count() == 1, "{key}");
        }
    }

    #[test]
    fn what_dockerd_knows_is_taken_where_it_is_so_and_refused_by_name_elsewhere() {
        read(r#"{"live-restore": true, "storage-driver": "overlay2", "cgroup-parent": "", "log-opts": {}, "userland-proxy": true}"#)
            .unwrap();
        for (text, words) in [
            (
                "{\n  \"labels\": [],\n  \"cgroup-parent\": \"x\"\n}",
                "line 3: cgroup-parent: \"x\" is not supported by rn",
            ),
            ("{\"live-restore\": false}", "containers always outlive"),
            ("{\n\"data-rot\" : 1}", "line 2: unknown key \"data-rot\""),
            ("{\"debug\": \"yes\"}", "line 1"),
            ("{\n\n\"labels\": 7}", "line 3"),
            ("{", "EOF"),
            ("[]", "invalid type"),
        ] {
            let error = format!("{:#}", read(text).unwrap_err());
            assert!(error.contains(words), "{text}: {error}");
        }
        assert!(read(" \n").is_ok());
    }
}
