//! The body of `POST /containers/create`. Clients write it, and [`crate::container::create`] reads it.
//!
//! Some fields are only used when talking to other daemons. The daemon refuses these by name before it reads the rest.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    json::empty,
    service::{
        container_spec::{HealthConfig, Ulimit},
        mount::Mount,
    },
};

/// The body of `POST /containers/create`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ContainerConfig {
    /// Host name; empty for the first digits of the id.
    #[serde(skip_serializing_if = "empty")]
    pub hostname: String,
    /// Domain name.
    #[serde(skip_serializing_if = "empty")]
    pub domainname: String,
    /// User, or user and group; empty for the image's.
    #[serde(skip_serializing_if = "empty")]
    pub user: String,
    /// Whether the client will attach to standard input; the daemon ignores it.
    #[serde(skip_serializing_if = "empty")]
    pub attach_stdin: bool,
    /// The same for standard output.
    #[serde(skip_serializing_if = "empty")]
    pub attach_stdout: bool,
    /// The same for standard error.
    #[serde(skip_serializing_if = "empty")]
    pub attach_stderr: bool,
    /// MAC on its first network, for clients up to API version 1.43.
    #[serde(skip_serializing_if = "empty")]
    pub mac_address: String,
    /// Whether it has a terminal.
    #[serde(skip_serializing_if = "empty")]
    pub tty: bool,
    /// Whether its standard input is kept open.
    #[serde(skip_serializing_if = "empty")]
    pub open_stdin: bool,
    /// Whether its standard input is closed when the first attached client leaves.
    #[serde(skip_serializing_if = "empty")]
    pub stdin_once: bool,
    /// `NAME=value`.
    #[serde(skip_serializing_if = "empty")]
    pub env: Vec<String>,
    /// The command.
    #[serde(skip_serializing_if = "empty")]
    pub cmd: Words,
    /// Replaces the image's entrypoint; a single empty string removes it.
    #[serde(skip_serializing_if = "empty")]
    pub entrypoint: Words,
    /// The image.
    pub image: String,
    /// Labels.
    #[serde(skip_serializing_if = "empty")]
    pub labels: BTreeMap<String, String>,
    /// Mount points of anonymous volumes.
    #[serde(skip_serializing_if = "empty")]
    pub volumes: BTreeMap<String, Value>,
    /// Exposed ports: `80/tcp`.
    #[serde(skip_serializing_if = "empty")]
    pub exposed_ports: BTreeMap<String, Value>,
    /// Working directory; empty for the image's.
    #[serde(skip_serializing_if = "empty")]
    pub working_dir: String,
    /// The signal that stops it; empty for the image's.
    #[serde(skip_serializing_if = "empty")]
    pub stop_signal: String,
    /// Time limit for stopping, in seconds; -1 for none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_timeout: Option<i64>,
    /// Its health check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub healthcheck: Option<HealthConfig>,
    /// Settings that concern the host.
    pub host_config: HostConfig,
    /// Its endpoints.
    #[serde(skip_serializing_if = "empty")]
    pub networking_config: NetworkingConfig,
}

/// A command: a list of words, or a string that is one word.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "OneOrMore", into = "Vec<String>")]
pub struct Words(pub Vec<String>);

#[derive(Deserialize)]
#[serde(untagged)]
enum OneOrMore {
    One(String),
    More(Vec<String>),
}

impl From<OneOrMore> for Words {
    fn from(words: OneOrMore) -> Self {
        match words {
            OneOrMore::One(word) => Self(vec![word]),
            OneOrMore::More(words) => Self(words),
        }
    }
}

impl From<Words> for Vec<String> {
    fn from(words: Words) -> Self {
        words.0
    }
}

/// Settings that concern the host.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct HostConfig {
    /// Mounts in the form `source:target[:options]`.
    #[serde(skip_serializing_if = "empty")]
    pub binds: Vec<String>,
    /// Mounts.
    #[serde(skip_serializing_if = "empty")]
    pub mounts: Vec<Mount>,
    /// Tmpfs mounts: paths in the container, with options as for `mount(8)`.
    #[serde(skip_serializing_if = "empty")]
    pub tmpfs: BTreeMap<String, String>,
    /// Its first network; empty for the default.
    #[serde(skip_serializing_if = "empty")]
    pub network_mode: String,
    /// Published ports: `80/tcp`, and where.
    #[serde(skip_serializing_if = "empty")]
    pub port_bindings: BTreeMap<String, Option<Vec<PortBinding>>>,
    /// When it is restarted.
    #[serde(skip_serializing_if = "empty")]
    pub restart_policy: RestartPolicy,
    /// Whether it is removed once it has ended.
    #[serde(skip_serializing_if = "empty")]
    pub auto_remove: bool,
    /// Additional capabilities.
    #[serde(skip_serializing_if = "empty")]
    pub cap_add: Vec<String>,
    /// Default capabilities that it does not get.
    #[serde(skip_serializing_if = "empty")]
    pub cap_drop: Vec<String>,
    /// DNS servers.
    #[serde(skip_serializing_if = "empty")]
    pub dns: Vec<String>,
    /// Resolver options.
    #[serde(skip_serializing_if = "empty")]
    pub dns_options: Vec<String>,
    /// Search domains.
    #[serde(skip_serializing_if = "empty")]
    pub dns_search: Vec<String>,
    /// `name:address`, for `/etc/hosts`.
    #[serde(skip_serializing_if = "empty")]
    pub extra_hosts: Vec<String>,
    /// `container:alias`, on the default bridge. For other networks, the links of the endpoint count.
    #[serde(skip_serializing_if = "empty")]
    pub links: Vec<String>,
    /// Supplementary groups.
    #[serde(skip_serializing_if = "empty")]
    pub group_add: Vec<String>,
    /// Whether its root file system is read-only.
    #[serde(skip_serializing_if = "empty")]
    pub readonly_rootfs: bool,
    /// Memory limit in bytes; 0 for none, also below.
    #[serde(skip_serializing_if = "empty")]
    pub memory: i64,
    /// CPU limit in billionths of a processor.
    #[serde(skip_serializing_if = "empty")]
    pub nano_cpus: i64,
    /// Maximum number of processes; -1 also means no limit.
    #[serde(skip_serializing_if = "empty")]
    pub pids_limit: i64,
    /// Resource limits of its processes.
    #[serde(skip_serializing_if = "empty")]
    pub ulimits: Vec<Ulimit>,
    /// Kernel parameters.
    #[serde(skip_serializing_if = "empty")]
    pub sysctls: BTreeMap<String, String>,
    /// Whether to add an init process.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub init: Option<bool>,
    /// The log driver.
    #[serde(skip_serializing_if = "empty")]
    pub log_config: LogConfig,
    /// Rows and columns of its terminal.
    #[serde(skip_serializing_if = "empty")]
    pub console_size: Vec<u16>,
    /// Whether it gets all capabilities and devices.
    #[serde(skip_serializing_if = "empty")]
    pub privileged: bool,
    /// Host devices.
    #[serde(skip_serializing_if = "empty")]
    pub devices: Vec<Device>,
    /// Devices to be found by a driver, such as GPUs.
    #[serde(skip_serializing_if = "empty")]
    pub device_requests: Vec<DeviceRequest>,
    /// PID namespace: `host`, `container:NAME`, or empty for its own.
    #[serde(skip_serializing_if = "empty")]
    pub pid_mode: String,
    /// IPC namespace: `private`, `shareable`, `host`, `container:NAME`, `none`; empty for private.
    #[serde(skip_serializing_if = "empty")]
    pub ipc_mode: String,
    /// UTS namespace: `host`, or empty for its own.
    #[serde(rename = "UTSMode", skip_serializing_if = "empty")]
    pub uts_mode: String,
    /// User namespace: `host`, or empty for the daemon's default.
    #[serde(skip_serializing_if = "empty")]
    pub userns_mode: String,
    /// Cgroup namespace: `private` or `host`; empty for private.
    #[serde(skip_serializing_if = "empty")]
    pub cgroupns_mode: String,
    /// Options for AppArmor, seccomp and SELinux.
    #[serde(skip_serializing_if = "empty")]
    pub security_opt: Vec<String>,
    /// Devices that it may use if it has device nodes for them: `c 7:128 rwm`.
    #[serde(skip_serializing_if = "empty")]
    pub device_cgroup_rules: Vec<String>,
    /// Containers whose mounts it gets too: `NAME[:ro]`.
    #[serde(skip_serializing_if = "empty")]
    pub volumes_from: Vec<String>,
    /// Driver for its volumes; empty for `local`.
    #[serde(skip_serializing_if = "empty")]
    pub volume_driver: String,
    /// The OCI runtime. rn has only its own.
    #[serde(skip_serializing_if = "empty")]
    pub runtime: String,
    /// Options for the storage driver. rn has none.
    #[serde(skip_serializing_if = "empty")]
    pub storage_opt: BTreeMap<String, String>,
    /// Annotations for the runtime.
    #[serde(skip_serializing_if = "empty")]
    pub annotations: BTreeMap<String, String>,
    /// For Windows; `default` here.
    #[serde(skip_serializing_if = "empty")]
    pub isolation: String,
    /// Size of `/dev/shm` in bytes.
    #[serde(skip_serializing_if = "empty")]
    pub shm_size: i64,
    /// Whether to publish all exposed ports.
    #[serde(skip_serializing_if = "empty")]
    pub publish_all_ports: bool,
    /// Its share of the CPU when processors are busy; 0 for the default, 1024.
    #[serde(skip_serializing_if = "empty")]
    pub cpu_shares: i64,
    /// Length of the period for `CpuQuota`, in microseconds.
    #[serde(skip_serializing_if = "empty")]
    pub cpu_period: i64,
    /// CPU time per period, in microseconds.
    #[serde(skip_serializing_if = "empty")]
    pub cpu_quota: i64,
    /// Processors that it may use: `0-3,7`.
    #[serde(skip_serializing_if = "empty")]
    pub cpuset_cpus: String,
    /// Memory nodes that it may use.
    #[serde(skip_serializing_if = "empty")]
    pub cpuset_mems: String,
    /// Memory in bytes that it keeps when the host runs short.
    #[serde(skip_serializing_if = "empty")]
    pub memory_reservation: i64,
    /// Limit for memory and swap together, in bytes; -1 for none.
    #[serde(skip_serializing_if = "empty")]
    pub memory_swap: i64,
    /// How readily its memory is swapped out, 0 to 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_swappiness: Option<i64>,
    /// Whether it is exempt from being killed when memory runs out.
    #[serde(skip_serializing_if = "empty")]
    pub oom_kill_disable: bool,
    /// The higher, the earlier it is killed when memory runs out; -1000 to 1000.
    #[serde(skip_serializing_if = "empty")]
    pub oom_score_adj: i64,
    /// Its share of block I/O when disks are busy, 10 to 1000; 0 for the default.
    #[serde(skip_serializing_if = "empty")]
    pub blkio_weight: u16,
    /// The same for single devices.
    #[serde(skip_serializing_if = "empty")]
    pub blkio_weight_device: Vec<WeightDevice>,
    /// Bytes that it may read from devices per second.
    #[serde(skip_serializing_if = "empty")]
    pub blkio_device_read_bps: Vec<ThrottleDevice>,
    /// Bytes that it may write to devices per second.
    #[serde(skip_serializing_if = "empty")]
    pub blkio_device_write_bps: Vec<ThrottleDevice>,
    /// Read operations on devices per second.
    #[serde(rename = "BlkioDeviceReadIOps", skip_serializing_if = "empty")]
    pub blkio_device_read_iops: Vec<ThrottleDevice>,
    /// Write operations on devices per second.
    #[serde(rename = "BlkioDeviceWriteIOps", skip_serializing_if = "empty")]
    pub blkio_device_write_iops: Vec<ThrottleDevice>,
}

/// A container's share of the I/O on a block device.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct WeightDevice {
    /// Path on the host.
    pub path: String,
    /// 10 to 1000.
    pub weight: u16,
}

/// A limit for the I/O on a block device.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ThrottleDevice {
    /// Path on the host.
    pub path: String,
    /// Bytes or operations per second.
    pub rate: u64,
}

/// A host device for a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Device {
    /// Path on the host.
    pub path_on_host: String,
    /// Path in the container.
    pub path_in_container: String,
    /// Allowed access, of `r`, `w` and `m`.
    pub cgroup_permissions: String,
}

/// A request for devices that a driver finds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DeviceRequest {
    /// The driver; empty for any with the right capabilities.
    pub driver: String,
    /// How many; -1 for all.
    pub count: i64,
    /// Ids of the devices, instead of a count.
    #[serde(rename = "DeviceIDs", skip_serializing_if = "empty")]
    pub device_ids: Vec<String>,
    /// Required capabilities: one of these lists.
    pub capabilities: Vec<Vec<String>>,
    /// Options for the driver.
    pub options: BTreeMap<String, String>,
}

/// Where a port is published.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PortBinding {
    /// Address on the host; empty for all.
    pub host_ip: String,
    /// Port on the host; empty to let the daemon choose.
    pub host_port: String,
}

/// When a container is restarted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RestartPolicy {
    /// `no`, `on-failure`, `always`, `unless-stopped`; empty = no.
    pub name: String,
    /// Maximum number of restarts; 0 for no limit.
    pub maximum_retry_count: i64,
}

/// The log driver of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct LogConfig {
    /// Its name; empty for the daemon's default.
    #[serde(rename = "Type")]
    pub kind: String,
    /// Its options.
    pub config: BTreeMap<String, String>,
}

/// The endpoints of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NetworkingConfig {
    /// By network name or id.
    pub endpoints_config: BTreeMap<String, Option<Endpoint>>,
}

/// An endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Endpoint {
    /// Its addresses.
    #[serde(rename = "IPAMConfig", skip_serializing_if = "empty")]
    pub ipam: Ipam,
    /// Further DNS names on this network.
    #[serde(rename = "Aliases", skip_serializing_if = "empty")]
    pub aliases: Vec<String>,
    /// MAC address; derived from the IP address if empty.
    #[serde(rename = "MacAddress", skip_serializing_if = "empty")]
    pub mac: String,
    /// The endpoint with the highest priority provides the default gateway.
    #[serde(rename = "GwPriority", skip_serializing_if = "empty")]
    pub gateway_priority: i32,
    /// `container:alias`: names for other containers that only this one can resolve.
    #[serde(rename = "Links", skip_serializing_if = "empty")]
    pub links: Vec<String>,
    /// Options of the interface.
    #[serde(rename = "DriverOpts", skip_serializing_if = "empty")]
    pub driver_opts: BTreeMap<String, String>,
}

/// Requested addresses; chosen by the daemon if empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Ipam {
    /// IPv4.
    #[serde(rename = "IPv4Address", skip_serializing_if = "empty")]
    pub v4: String,
    /// IPv6.
    #[serde(rename = "IPv6Address", skip_serializing_if = "empty")]
    pub v6: String,
    /// Additional link-local addresses, not managed by the network.
    #[serde(rename = "LinkLocalIPs", skip_serializing_if = "empty")]
    pub link_local: Vec<String>,
}
