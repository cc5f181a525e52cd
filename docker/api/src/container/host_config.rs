//! Docker's `HostConfig`: its fields, how they are read into the model, and how they are shown from it.

use std::collections::{BTreeMap, BTreeSet};

use proto::{
    error::ApiError,
    model::{
        BlockDeviceLimits, ContainerView, Definition, DeviceMapping, JSON_FILE, MachineAccess,
        MachineNamespace, RestartRule, Shares,
    },
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{as_written::AsWritten, network_mode, null_or_list, or_empty, port_key, security};
use crate::{
    json::{empty, fields_of},
    service::{container_spec::Ulimit, mount::Mount},
};

/// Docker's default size of `/dev/shm`.
const SHM_BYTES: u64 = 64 << 20;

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
    /// Cgroup namespace: `private` or `host`; empty for the daemon's default.
    #[serde(skip_serializing_if = "empty")]
    pub cgroupns_mode: String,
    /// Options for AppArmor, seccomp and SELinux.
    #[serde(skip_serializing_if = "empty")]
    pub security_opt: Vec<String>,
    /// Paths that it cannot read, in place of the usual ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub masked_paths: Option<Vec<String>>,
    /// Paths that it cannot write, in place of the usual ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub readonly_paths: Option<Vec<String>>,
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

impl RestartPolicy {
    pub(super) fn rule(&self) -> Result<RestartRule, ApiError> {
        let Self { name, maximum_retry_count: times } = self;
        if *times != 0 && name != "on-failure" {
            return Err(ApiError::invalid(format!(
                "invalid restart policy: maximum retry count can only be used with 'on-failure', not with '{name}'"
            )));
        }
        match times {
            ..0 => Err(ApiError::invalid("invalid restart policy: maximum retry count cannot be negative")),
            0 => name.parse(),
            times => format!("{name}:{times}").parse(),
        }
    }
}

pub(super) fn amount(name: &str, value: i64) -> Result<u64, ApiError> {
    u64::try_from(value)
        .map_err(|_| ApiError::invalid(format!("invalid HostConfig.{name}: {value}: it cannot be negative")))
}

/// Reads the fields that give a container access to the host.
///
/// # Errors
/// Names the field that is not valid or not supported.
pub(crate) fn read(host: &HostConfig) -> Result<MachineAccess, ApiError> {
    let (namespaces, joined) = namespaces(host)?;
    Ok(MachineAccess {
        privileged: host.privileged,
        is_optional: false,
        namespaces,
        joined,
        devices: host.devices.iter().map(device).chain(super::device_request::devices(host)?).collect(),
        device_rules: host
            .device_cgroup_rules
            .iter()
            .map(|rule| rule.parse().map_err(ApiError::invalid))
            .collect::<Result<_, _>>()?,
        shm_bytes: amount("ShmSize", host.shm_size)?,
        oom_score_adj: i32::try_from(host.oom_score_adj).map_err(|_| {
            ApiError::invalid(format!("invalid HostConfig.OomScoreAdj: {}", host.oom_score_adj))
        })?,
        confinement: security::read(host)?,
        shares: shares(host)?,
    })
}

/// Reads only the limits.
///
/// # Errors
/// One of them is negative.
pub(crate) fn shares(host: &HostConfig) -> Result<Shares, ApiError> {
    Ok(Shares {
        cpu_shares: amount("CpuShares", host.cpu_shares)?,
        cpu_period: amount("CpuPeriod", host.cpu_period)?,
        cpu_quota: host.cpu_quota,
        cpus: host.cpuset_cpus.clone(),
        memory_nodes: host.cpuset_mems.clone(),
        memory_reservation: amount("MemoryReservation", host.memory_reservation)?,
        memory_and_swap: host.memory_swap,
        // Docker uses -1 for the kernel's default.
        swappiness: host.memory_swappiness.and_then(|s| u64::try_from(s).ok()),
        block_io_weight: host.blkio_weight.into(),
        block_devices: block_devices(host),
    })
}

/// The limits of each block device. Clients send a list of devices for each kind of limit.
fn block_devices(host: &HostConfig) -> Vec<BlockDeviceLimits> {
    let mut found = BTreeMap::<&str, BlockDeviceLimits>::new();
    for device in &host.blkio_weight_device {
        found.entry(&device.path).or_default().weight = device.weight.into();
    }
    for device in &host.blkio_device_read_bps {
        found.entry(&device.path).or_default().read_bps = device.rate;
    }
    for device in &host.blkio_device_write_bps {
        found.entry(&device.path).or_default().write_bps = device.rate;
    }
    for device in &host.blkio_device_read_iops {
        found.entry(&device.path).or_default().read_iops = device.rate;
    }
    for device in &host.blkio_device_write_iops {
        found.entry(&device.path).or_default().write_iops = device.rate;
    }
    found.into_iter().map(|(path, limits)| BlockDeviceLimits { path: path.to_owned(), ..limits }).collect()
}

/// Namespaces of the host, and of other containers, that the container joins.
type Namespaces = (BTreeSet<MachineNamespace>, BTreeMap<MachineNamespace, String>);

fn namespaces(host: &HostConfig) -> Result<Namespaces, ApiError> {
    let (mut shared, mut joined) = (BTreeSet::new(), BTreeMap::new());
    for (field, mode, usual, namespace) in [
        ("PidMode", &host.pid_mode, &[""][..], Some(MachineNamespace::Pid)),
        // Whoever may create containers may join any namespace, so `shareable` and `private` are the same. `none` would
        // only leave out /dev/shm.
        ("IpcMode", &host.ipc_mode, &["", "private", "shareable", "none"], Some(MachineNamespace::Ipc)),
        ("UTSMode", &host.uts_mode, &[""], Some(MachineNamespace::Uts)),
        ("CgroupnsMode", &host.cgroupns_mode, &["", "private"], Some(MachineNamespace::Cgroup)),
        // Containers always use the host's user ids.
        ("UsernsMode", &host.userns_mode, &[""], None),
    ] {
        let other = mode.strip_prefix("container:").filter(|name| !name.is_empty());
        match (mode.as_str(), other, namespace) {
            ("host", ..) => shared.extend(namespace),
            (_, Some(other), Some(namespace @ (MachineNamespace::Pid | MachineNamespace::Ipc))) => {
                joined.insert(namespace, other.to_owned());
            }
            (mode, ..) if usual.contains(&mode) => {}
            (mode, ..) => {
                return Err(ApiError::unsupported(format!(
                    "HostConfig.{field} {mode:?} is not supported by rn"
                ))
                .help("leave it out, or share the machine's: host"));
            }
        }
    }
    Ok((shared, joined))
}

fn device(device: &Device) -> DeviceMapping {
    let or = |text: &str, other: &str| if text.is_empty() { other.to_owned() } else { text.to_owned() };
    DeviceMapping {
        path: device.path_on_host.clone(),
        inside: or(&device.path_in_container, &device.path_on_host),
        access: or(&device.cgroup_permissions, "rwm"),
    }
}

/// All of `HostConfig`, for `inspect`.
pub(super) fn show(container: &ContainerView, written: &AsWritten) -> Value {
    let definition = &container.definition;
    let Definition { name, spec: own, limits, .. } = definition;
    let log = own.log_driver.clone().unwrap_or_default();
    let (policy, times) = match definition.restart {
        RestartRule::OnFailure(Some(times)) => (RestartRule::OnFailure(None), times),
        rule => (rule, 0),
    };
    let mut bindings = BTreeMap::<String, Vec<PortBinding>>::new();
    for port in &definition.ports {
        let (host_ip, host_port) = (or_empty(port.host_ip), port.host_port());
        bindings.entry(port_key(port)).or_default().push(PortBinding { host_ip, host_port });
    }
    let links = definition.links().iter().map(|link| format!("/{}:/{name}/{}", link.container, link.alias));
    let links: Vec<String> = links.collect();
    let mode = definition.networks.first().map_or_else(|| network_mode(container), |n| &n.network);
    let mut host_config = empty_host_config();
    let set = json!({
        "LogConfig": {"Type": if log.name.is_empty() { JSON_FILE } else { &log.name }, "Config": log.options},
        "NetworkMode": mode,
        "Links": null_or_list(&links),
        "PortBindings": bindings,
        "RestartPolicy": {"Name": policy.to_string(), "MaximumRetryCount": times},
        "AutoRemove": definition.auto_remove,
        "Binds": null,
        "Mounts": own.mounts.iter().map(Mount::from).collect::<Vec<_>>(),
        "CapAdd": null_or_list(&own.cap_add),
        "CapDrop": null_or_list(&own.cap_drop),
        "Dns": own.dns.nameservers.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "DnsOptions": own.dns.options,
        "DnsSearch": own.dns.search,
        // The line in `/etc/hosts` starts with the address.
        "ExtraHosts": null_or_list(&own.hosts.iter().filter_map(|line| {
            let (addr, name) = line.split_once(' ')?;
            Some(format!("{name}:{addr}"))
        }).collect::<Vec<_>>()),
        "GroupAdd": null_or_list(&own.groups),
        "ReadonlyRootfs": own.read_only,
        "Memory": limits.memory_bytes,
        "NanoCpus": limits.nano_cpus,
        "PidsLimit": if limits.pids == 0 { Value::Null } else { limits.pids.into() },
        "Ulimits": own.ulimits.iter().map(|u| json!({"Name": u.name, "Hard": u.hard, "Soft": u.soft})).collect::<Vec<_>>(),
        "Sysctls": own.sysctls,
        "Init": own.init,
    });
    host_config.extend(fields_of(set));
    host_config.extend(show_access(&own.machine, limits.memory_bytes));
    host_config.extend(security::show(&own.machine));
    written.host_config(&mut host_config);
    host_config.into()
}

/// Fields of `HostConfig` that clients expect, empty.
fn empty_host_config() -> Map<String, Value> {
    fields_of(json!({
        "ContainerIDFile": "", "VolumeDriver": "", "VolumesFrom": null, "Cgroup": "", "Links": null, "PublishAllPorts": false,
        "UsernsMode": "", "Runtime": "runc", "Isolation": "", "CgroupParent": "", "CpuCount": 0, "CpuPercent": 0,
        "CpuRealtimePeriod": 0, "CpuRealtimeRuntime": 0, "IOMaximumBandwidth": 0, "IOMaximumIOps": 0,
        "DeviceRequests": null, "OomKillDisable": false, "ConsoleSize": [0, 0],
    }))
}

/// The way back of [`read`], for a container with this memory limit.
fn show_access(access: &MachineAccess, memory: u64) -> Map<String, Value> {
    let MachineAccess { shares, .. } = access;
    let mode = |namespace: MachineNamespace, usual: &str| match access.joined.get(&namespace) {
        Some(other) => format!("container:{other}"),
        None if access.namespaces.contains(&namespace) => "host".to_owned(),
        None => usual.to_owned(),
    };
    let devices = access.devices.iter().filter(|device| device.cdi_name().is_none()).map(|device| Device {
        path_on_host: device.path.clone(),
        path_in_container: device.inside.clone(),
        cgroup_permissions: device.access.clone(),
    });
    let rules: Vec<String> = access.device_rules.iter().map(ToString::to_string).collect();
    let or_null = |is_empty: bool, list: Value| if is_empty { Value::Null } else { list };
    let per_device = |name: &str, limit: fn(&BlockDeviceLimits) -> u64| -> Vec<Value> {
        let limited = shares.block_devices.iter().filter(|device| limit(device) != 0);
        limited.map(|device| json!({"Path": device.path, name: limit(device)})).collect()
    };
    fields_of(json!({
        "Privileged": access.privileged,
        "PidMode": mode(MachineNamespace::Pid, ""),
        "IpcMode": mode(MachineNamespace::Ipc, "private"),
        "UTSMode": mode(MachineNamespace::Uts, ""),
        "CgroupnsMode": mode(MachineNamespace::Cgroup, "private"),
        "Devices": devices.collect::<Vec<_>>(),
        "DeviceCgroupRules": or_null(rules.is_empty(), json!(rules)),
        "ShmSize": if access.shm_bytes == 0 { SHM_BYTES } else { access.shm_bytes },
        "OomScoreAdj": access.oom_score_adj,
        "CpuShares": shares.cpu_shares,
        "CpuPeriod": shares.cpu_period,
        "CpuQuota": shares.cpu_quota,
        "CpusetCpus": shares.cpus,
        "CpusetMems": shares.memory_nodes,
        "MemoryReservation": shares.memory_reservation,
        "MemorySwap": shares.memory_and_swap_limit(memory),
        "MemorySwappiness": shares.swappiness,
        "BlkioWeight": shares.block_io_weight,
        "BlkioWeightDevice": per_device("Weight", |device| device.weight.into()),
        "BlkioDeviceReadBps": per_device("Rate", |device| device.read_bps),
        "BlkioDeviceWriteBps": per_device("Rate", |device| device.write_bps),
        "BlkioDeviceReadIOps": per_device("Rate", |device| device.read_iops),
        "BlkioDeviceWriteIOps": per_device("Rate", |device| device.write_iops),
    }))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn host(fields: Value) -> HostConfig {
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn what_was_asked_for_is_shown() {
        let asked = json!({
            "Privileged": true, "PidMode": "host", "IpcMode": "host", "UTSMode": "host", "CgroupnsMode": "private",
            "Devices": [{"PathOnHost": "/dev/fuse", "PathInContainer": "/dev/fuse", "CgroupPermissions": "rw"}],
            "DeviceCgroupRules": ["c 7:128 rwm"], "ShmSize": 134_217_728,
            "OomScoreAdj": 5, "CpuShares": 512, "CpusetCpus": "0,1", "CpusetMems": "0", "MemoryReservation": 4096,
            "MemorySwap": -1, "MemorySwappiness": 40, "BlkioWeight": 300, "CpuPeriod": 50_000, "CpuQuota": -1,
            "BlkioWeightDevice": [{"Path": "/dev/a", "Weight": 20}], "BlkioDeviceReadBps": [{"Path": "/dev/b", "Rate": 1}],
            "BlkioDeviceWriteBps": [], "BlkioDeviceReadIOps": [], "BlkioDeviceWriteIOps": [],
        });
        assert_eq!(Value::Object(show_access(&read(&host(asked.clone())).unwrap(), 1 << 29)), asked);
        assert_eq!(
            show_access(&MachineAccess::default(), 1 << 29)["MemorySwap"],
            1 << 30,
            "as much swap as memory"
        );
        assert_eq!(read(&HostConfig::default()).unwrap(), MachineAccess::default());
        let others = show_access(
            &read(&host(json!({"PidMode": "container:db", "IpcMode": "container:web"}))).unwrap(),
            0,
        );
        assert_eq!(
            (&others["PidMode"], &others["IpcMode"]),
            (&json!("container:db"), &json!("container:web"))
        );
        let usual = host(json!({"IpcMode": "shareable", "MemorySwappiness": -1, "UsernsMode": "host"}));
        assert_eq!(read(&usual).unwrap(), MachineAccess::default());
    }

    #[test]
    fn a_block_device_has_all_its_limits_together() {
        let wanted = host(json!({
            "BlkioWeightDevice": [{"Path": "/dev/b", "Weight": 20}],
            "BlkioDeviceReadBps": [{"Path": "/dev/b", "Rate": 1}, {"Path": "/dev/a", "Rate": 2}],
            "BlkioDeviceWriteBps": [{"Path": "/dev/b", "Rate": 3}],
            "BlkioDeviceReadIOps": [{"Path": "/dev/b", "Rate": 4}],
            "BlkioDeviceWriteIOps": [{"Path": "/dev/b", "Rate": 5}],
        }));
        let [a, b] = [("/dev/a", [0, 2, 0, 0, 0]), ("/dev/b", [20, 1, 3, 4, 5])].map(
            |(path, all): (&str, [u64; 5])| {
                let [weight, read_bps, write_bps, read_iops, write_iops] = all;
                let weight = u32::try_from(weight).unwrap();
                BlockDeviceLimits { path: path.into(), weight, read_bps, write_bps, read_iops, write_iops }
            },
        );
        assert_eq!(read(&wanted).unwrap().shares.block_devices, [a, b]);
    }

    #[test]
    fn what_is_not_there_is_refused_by_name() {
        for (fields, words) in [
            (json!({"PidMode": "container:"}), "PidMode"),
            (json!({"UTSMode": "container:x"}), "UTSMode"),
            (json!({"CpuShares": -1}), "CpuShares"),
            (json!({"DeviceCgroupRules": ["x"]}), "device cgroup rule"),
            (json!({"SecurityOpt": ["armor=mine"]}), "--security-opt"),
        ] {
            let error = read(&host(fields)).unwrap_err();
            assert!(error.message.contains(words), "{error}");
        }
    }
}
