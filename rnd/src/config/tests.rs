//! Flags and `daemon.json`, merged.

#![allow(clippy::unwrap_used, clippy::expect_used)]
use super::*;

fn merge(flags: Flags, file: &str) -> Result<Config> {
    Config::merge(flags, file::read(file)?.0)
}

/// The example from Docker's documentation. dockerd itself refuses it, because its gateways are outside of the subnets.
const EXAMPLE: &str = include_str!("../../../cluster-tests/data/docker-daemon.json");

#[test]
fn the_example_of_dockers_documentation_is_taken_as_it_stands() {
    let config = merge(Flags::default(), EXAMPLE).unwrap();
    let bridge = config.default_bridge.unwrap();
    assert_eq!(bridge.addrs[0].unwrap().to_string(), "192.168.1.5/24");
    assert_eq!((bridge.mtu, bridge.ipv6), (1500, true));
    assert_eq!(config.live.defaults.dns.nameservers.len(), 2);
}

/// dockerd's documentation shows a file with all keys. Those with empty values must be treated as absent.
#[test]
fn a_key_that_says_nothing_is_none() {
    let file = r#"{"bip": "", "bridge": "", "dns": [], "default-network-opts": {}, "mtu": 0, "hosts": [], "ip": "0.0.0.0",
        "ipv6": false, "default-gateway": "", "log-level": "", "pidfile": "", "labels": [], "host-gateway-ip": ""}"#;
    let config = merge(Flags::default(), file).unwrap();
    let usual = merge(Flags::default(), r#"{"ipv6": false}"#).unwrap();
    assert_eq!(config, usual);
}

#[test]
fn whatever_the_file_says_is_taken_or_refused() {
    let seed = r#"{"data-root": "/x", "hosts": ["unix:///a"], "labels": ["a=b"], "network-key-rotation": "12h",
        "metrics-addr": "127.0.0.1:9", "insecure-registries": ["10.0.0.0/8"], "firewall-compat": true}"#;
    smoke::smoke([seed], 5000, fuzzed);
}

#[test]
fn defaults_are_those_of_one_daemon_per_machine() {
    let config = merge(Flags::default(), "{}").unwrap();
    assert_eq!(config.data_root, PathBuf::from("/var/lib/rn"));
    assert_eq!(config.hosts, [Listen::Unix("/run/rn/rn.sock".into())]);
}

#[test]
fn hosts_and_certificates_are_dockerds() {
    let file = r#"{"hosts": ["unix:///a", "unix:///b", "tcp://10.0.0.1"], "tlsverify": true, "debug": true}"#;
    let config = merge(Flags::default(), file).unwrap();
    let tls = TlsFiles {
        ca: Some("/etc/rn/ca.pem".into()),
        read_only_ca: None,
        cert: "/etc/rn/cert.pem".into(),
        key: "/etc/rn/key.pem".into(),
    };
    let tcp = Listen::Tcp("10.0.0.1:2376".parse().unwrap(), Some(tls));
    assert_eq!(config.hosts, [Listen::Unix("/a".into()), Listen::Unix("/b".into()), tcp]);
    assert_eq!(config.live.log_level, "debug");
    let flags = Flags { hosts: vec!["tcp://127.0.0.1:7".into()], ..Flags::default() };
    let config = merge(flags, "{}").unwrap();
    assert_eq!(config.hosts[0], Listen::Unix("/run/rn/rn.sock".into()));
    assert!(config.hosts[1].is_open());
}

#[test]
fn tls_verifies_clients_from_other_machines_unless_told_otherwise() {
    for (file, is_open) in [
        (r#"{"hosts": ["tcp://10.0.0.1"], "tls": true}"#, false),
        (r#"{"hosts": ["tcp://10.0.0.1"], "tls": true, "tlsverify": false}"#, true),
        (r#"{"hosts": ["tcp://127.0.0.1"], "tls": true}"#, true),
        (r#"{"hosts": ["tcp://10.0.0.1"]}"#, true),
    ] {
        assert_eq!(merge(Flags::default(), file).unwrap().hosts[1].is_open(), is_open, "{file}");
    }
}

#[test]
fn dockerds_other_settings_are_ignored_with_a_warning_if_that_is_harmless() {
    use clap::Parser;

    let line = "rnd -H fd:// --containerd=/run/containerd/containerd.sock --live-restore -s overlay2 --experimental=false \
        --exec-opt native.cgroupdriver=systemd --oom-score-adjust -500 --tls=false";
    let file = r#"{"features": {"buildkit": true}, "default-runtime": "runc", "tlscert": "/x",
        "ipv6": false, "fixed-cidr-v6": "fd00::/64"}"#;
    let config = merge(Flags::try_parse_from(line.split(' ')).unwrap(), file).unwrap();
    let keys = ["containerd", "exec-opts", "features", "tlscert", "fixed-cidr-v6"];
    assert_eq!(config.warnings.len(), keys.len(), "{:?}", config.warnings);
    assert!(
        config.warnings.iter().zip(keys).all(|(warning, key)| warning.contains(key)),
        "{:?}",
        config.warnings
    );
    assert_eq!((config.activation, config.default_bridge.unwrap().ranges), (vec![None], [None, None]));
    for flag in
        ["--userns-remap=default", "--authorization-plugin=opa", "--default-runtime=runsc", "--rootless"]
    {
        let error = merge(Flags::try_parse_from(["rnd", flag]).unwrap(), "{}").unwrap_err();
        assert!(error.to_string().contains("is not supported by rn"), "{flag}: {error}");
    }
}

#[test]
fn mistakes_are_named() {
    let unknown = merge(Flags::default(), r#"{"data-rot": "/x"}"#).unwrap_err();
    assert!(unknown.to_string().contains("data-rot"), "{unknown}");
    let flags = Flags { data_root: Some("/a".into()), ..Flags::default() };
    let twice = merge(flags, r#"{"data-root": "/b"}"#).unwrap_err();
    assert!(twice.to_string().contains("data-root"), "{twice}");
    let flags = Flags { hosts: vec!["unix:///a".into()], ..Flags::default() };
    assert!(merge(flags, r#"{"hosts": ["unix:///b"]}"#).unwrap_err().to_string().contains("hosts"));
    let labels = Flags { labels: vec!["a=b".into()], ..Flags::default() };
    assert!(merge(labels, r#"{"labels": ["c=d"]}"#).unwrap_err().to_string().contains("labels"));
    let flags = Flags { labels: vec!["x".into()], ..Flags::default() };
    assert!(merge(flags, "{}").is_err());
    let gpus = merge(Flags::default(), r#"{"node-generic-resources": ["gpu=a", "gpu=1"]}"#).unwrap_err();
    assert!(gpus.to_string().contains("node-generic-resources: could not parse"), "{gpus}");
    let gpus = Flags { node_generic_resources: vec!["gpu=a".into(), "gpu=b".into()], ..Flags::default() };
    assert_eq!(merge(gpus, "{}").unwrap().live.generic_resources.0["gpu"].amount(), 2);
    for (file, words) in [
        (r#"{"log-driver": "jsonfile"}"#, "log-driver: logger: no log driver named 'jsonfile'"),
        (r#"{"log-driver": "local", "log-opts": {"colour": "x"}}"#, "log-opts: unknown log opt"),
    ] {
        let error = merge(Flags::default(), file).unwrap_err();
        assert!(error.to_string().contains(words), "{error}");
    }
    let logs = Flags { log_opts: vec!["max-file=5".into()], ..Flags::default() };
    assert_eq!(merge(logs, "{}").unwrap().live.log_driver.options["max-file"], "5");
    let rotation = |text: &str| merge(Flags::default(), &format!(r#"{{"network-key-rotation": "{text}"}}"#));
    assert_eq!(rotation("90s").unwrap().network_key_rotation, Millis::secs(90));
    let starts = merge(Flags::default(), r#"{"max-concurrent-starts": 0}"#).unwrap_err();
    assert!(starts.to_string().contains("1 or more"), "{starts}");
    assert!(rotation("0s").is_err() && rotation("soon").is_err());
    let listen = |text: &str| merge(Flags::default(), &format!(r#"{{"listen-timeout": "{text}"}}"#));
    assert_eq!(merge(Flags::default(), "{}").unwrap().listen_timeout, Millis::secs(10));
    for none in ["0", "0s", "0ms"] {
        assert_eq!(listen(none).unwrap().listen_timeout, Millis(0));
    }
    assert_eq!(listen("1m").unwrap().listen_timeout, Millis::secs(60));
    assert!(listen("soon").unwrap_err().to_string().contains("listen-timeout"));
}
