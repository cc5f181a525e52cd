//! The daemon's flags.

use std::{net::SocketAddr, path::PathBuf};

use clap::Parser;

use super::{
    LogFormat, VirtualAddresses, containers::ContainerKeys, foreign::ForeignValues, network::NetworkKeys,
};

/// The rn daemon.
///
/// Runs containers and their networks on this machine and, in a swarm, tasks of its services. Control it with rnctl.
#[derive(Debug, Clone, Default, Parser)]
#[command(name = "rnd", version, disable_version_flag = true, args_override_self = true)]
pub struct Flags {
    /// Print the version
    #[arg(short = 'V', short_alias = 'v', long, action = clap::ArgAction::Version)]
    pub version: (),
    /// Settings file in JSON, with the names of the flags as keys [default: /etc/rn/daemon.json]
    #[arg(long, value_name = "FILE")]
    pub config_file: Option<PathBuf>,
    /// Check the settings and exit
    #[arg(long)]
    pub validate: bool,
    /// Convert the data root for a version of rn that only reads format 1, and exit; reboot before starting that version
    #[arg(long)]
    pub revert_to_format_1: bool,
    /// Write the manual page to a directory and exit; for packagers
    #[arg(long, value_name = "DIR", hide = true)]
    pub man: Option<PathBuf>,
    /// Directory for data that must survive a reboot: images, containers, swarm state [default: /var/lib/rn]
    #[arg(long, value_name = "DIR")]
    pub data_root: Option<PathBuf>,
    /// Directory for data that a reboot deletes: sockets, network namespaces, container state [default: /run/rn]
    #[arg(long, value_name = "DIR")]
    pub exec_root: Option<PathBuf>,
    /// Address to listen on; may be repeated [default: unix:///run/rn/rn.sock]
    #[arg(short = 'H', long = "host", value_name = "unix://PATH|tcp://ADDRESS[:PORT]|fd://")]
    pub hosts: Vec<String>,
    /// Group of the unix sockets, whose members are as good as root [default: docker, if it exists]
    #[arg(short = 'G', long, value_name = "GROUP")]
    pub group: Option<String>,
    /// A second socket, whose clients can read objects, events and logs and nothing else; or none [default: rn-ro.sock in --exec-root]
    #[arg(long, value_name = "PATH")]
    pub read_only_socket: Option<PathBuf>,
    /// Group of that socket [default: that of the others]
    #[arg(long, value_name = "GROUP")]
    pub read_only_group: Option<String>,
    /// With --tlsverify, a second CA, whose clients can only read
    #[arg(long, value_name = "FILE")]
    pub read_only_tlscacert: Option<PathBuf>,
    /// Let binds of /var/run/docker.sock and /var/lib/docker lead to this daemon [default: on a machine without Docker]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub docker_paths: Option<bool>,
    /// Directory with files of the Container Device Interface; may be repeated [default: /etc/cdi, /var/run/cdi]
    #[arg(long = "cdi-spec-dir", value_name = "DIR")]
    pub cdi_spec_dirs: Vec<PathBuf>,
    /// Socket of the dockerd whose swarm may be taken over, or "none" [default: /run/docker.sock]
    #[arg(long, value_name = "PATH")]
    pub takeover_socket: Option<PathBuf>,
    /// Use TLS on tcp:// hosts; implied by --tlsverify
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub tls: Option<bool>,
    /// Use TLS on tcp:// hosts and require client certificates signed by the CA [default: with --tls, unless all are on loopback]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub tlsverify: Option<bool>,
    /// CA certificate for verifying clients [default: /etc/rn/ca.pem]
    #[arg(long, value_name = "FILE")]
    pub tlscacert: Option<PathBuf>,
    /// Certificate of the daemon for tcp:// hosts [default: /etc/rn/cert.pem]
    #[arg(long, value_name = "FILE")]
    pub tlscert: Option<PathBuf>,
    /// Key of that certificate [default: /etc/rn/key.pem]
    #[arg(long, value_name = "FILE")]
    pub tlskey: Option<PathBuf>,
    /// Write the process id to this file
    #[arg(short = 'p', long, value_name = "FILE")]
    pub pidfile: Option<PathBuf>,
    /// The same as --log-level debug
    #[arg(short = 'D', long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub debug: Option<bool>,
    /// Log level: error, warn, info, debug or trace, or a tracing filter [default: info]
    #[arg(short = 'l', long, value_name = "LEVEL")]
    pub log_level: Option<String>,
    /// Log format: text or json [default: text]
    #[arg(long, value_name = "FORMAT")]
    pub log_format: Option<LogFormat>,
    /// Default log driver of containers: json-file, local, journald, syslog, fluentd, gelf or none [default: json-file]
    #[arg(long, value_name = "DRIVER")]
    pub log_driver: Option<String>,
    /// Option for the default log driver; may be repeated
    #[arg(long = "log-opt", value_name = "KEY=VALUE")]
    pub log_opts: Vec<String>,
    /// Label of this node, for constraints on engine.labels; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE")]
    pub labels: Vec<String>,
    /// Generic resource of this node: an amount (ssd=4), or one with a name (gpu=UUID1); may be repeated
    #[arg(long = "node-generic-resource", value_name = "KIND=NUMBER|NAME")]
    pub node_generic_resources: Vec<String>,
    /// Default advertise address for swarm init and swarm join
    #[arg(long, value_name = "IP|INTERFACE")]
    pub swarm_default_advertise_addr: Option<String>,
    /// UDP port for gossip between nodes; must differ if several rnd share a network namespace [default: 7946]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub gossip_port: Option<u16>,
    /// UDP port of WireGuard, for overlays with --opt encryption=wireguard; must differ if several rnd share a network
    /// namespace [default: 51820]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub wireguard_port: Option<u16>,
    /// Port of this host's own programs that containers may reach inside the swarm's WireGuard; may be repeated
    #[arg(long = "wireguard-container-port", value_name = "PORT")]
    pub wireguard_container_ports: Vec<std::num::NonZeroU16>,
    /// Program that moves a floating address to this machine where ARP does not; it gets "acquire" or "release", and the address
    #[arg(long, value_name = "PROGRAM")]
    pub address_hook: Option<PathBuf>,
    /// Share this network namespace with another rnd: devices and tables get unique names [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub shared_namespace: Option<bool>,
    /// How often the leader creates new keys for gossip and encrypted networks [default: 12h]
    #[arg(long, value_name = "DURATION")]
    pub network_key_rotation: Option<String>,
    /// Minimum --cert-expiry; below an hour only for tests
    #[arg(long, value_name = "DURATION", hide = true, default_value = "1h")]
    pub min_cert_expiry: String,
    /// Number of nodes beyond which gossip works as in a large cluster; only for tests
    #[arg(long, value_name = "NODES", hide = true)]
    pub gossip_threshold: Option<usize>,
    /// Registry that may be used without TLS, in addition to loopback addresses; may be repeated
    #[arg(long = "insecure-registry", value_name = "HOST[:PORT]|SUBNET")]
    pub insecure_registries: Vec<String>,
    /// Mirror of Docker Hub, which is asked first; may be repeated
    #[arg(long = "registry-mirror", value_name = "http[s]://HOST[:PORT]")]
    pub registry_mirrors: Vec<String>,
    /// How much one layer, image archive or import may unpack to: a size (20g), or a percentage of the free space below the
    /// data root [default: 90%]
    #[arg(long, value_name = "SIZE|PERCENT")]
    pub unpack_limit: Option<String>,
    /// Remove images that no container, service or rollback needs while more than this share of the data root's disk is
    /// used, like 85% [default: off]
    #[arg(long, value_name = "PERCENT")]
    pub image_gc_threshold: Option<String>,
    /// Serve metrics for Prometheus on this address, at /metrics
    #[arg(long, value_name = "IP:PORT")]
    pub metrics_addr: Option<SocketAddr>,
    /// How long to wait for a task without a health check to listen on its published or exposed ports before it counts as
    /// ready anyway; 0s to count it as ready once started [default: 10s]
    #[arg(long, value_name = "DURATION")]
    pub listen_timeout: Option<String>,
    /// How many containers of the swarm's tasks are created and started at the same time; pulling images does not count
    /// [default: two per core]
    #[arg(long, value_name = "NUMBER")]
    pub max_concurrent_starts: Option<usize>,
    /// Allow containers' traffic in forward chains of other firewalls (ufw, firewalld, dockerd) that drop unknown traffic
    /// [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub firewall_compat: Option<bool>,
    /// Accept VXLAN packets only from the data-path addresses of the swarm's members [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub vxlan_members_only: Option<bool>,
    /// Answer API requests that the swarm's managers pass to this node, as for `rnctl --node`, and let other nodes copy its
    /// images [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub manager_access: Option<bool>,
    /// Deliver TCP connections of the routing mesh from other nodes to this node's tasks by eBPF, without conntrack
    /// [default: true, if the kernel supports it]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub mesh_fast_path: Option<bool>,
    /// Count the TCP connections of containers for `rnctl flows` and metrics [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub count_connections: Option<bool>,
    /// Where connections to virtual IPs and DNS queries of containers are redirected: at their sockets (eBPF), or by
    /// nftables in each container's network namespace [default: auto: sockets, if the kernel supports it]
    #[arg(long, value_name = "auto|sockets|nftables", hide_possible_values = true)]
    pub virtual_addresses: Option<VirtualAddresses>,
    #[command(flatten)]
    pub foreign: ForeignValues,
    #[command(flatten)]
    pub containers: ContainerKeys,
    #[command(flatten)]
    pub network: NetworkKeys,
}
