//! The fields of `HostConfig` that give a container access to the host, and its limits.

use std::collections::{BTreeMap, BTreeSet};

use proto::{
    error::ApiError,
    model::{BlockDeviceLimits, DeviceMapping, MachineAccess, MachineNamespace, Shares},
};
use serde_json::{Map, Value, json};

use crate::{
    container::config::{Device, HostConfig},
    json::fields_of,
};

/// Docker's default size of `/dev/shm`.
const SHM_BYTES: u64 = 64 << 20;

/// The kernel's default period for CPU limits, in microseconds.
const PERIOD: u64 = 100_000;

fn amount(name: &str, value: i64) -> Result<u64, ApiError> {
    u64::try_from(value)
        .map_err(|_| ApiError::invalid(format!("invalid HostConfig.{name}: {value}: it cannot be negative")))
}

/// Reads these fields.
///
/// # Errors
/// Names the field that is not valid or not supported.
pub(crate) fn read(host: &HostConfig) -> Result<MachineAccess, ApiError> {
    let (namespaces, joined) = namespaces(host)?;
    let mut access = MachineAccess {
        privileged: host.privileged,
        namespaces,
        joined,
        devices: host.devices.iter().map(device).collect(),
        device_rules: host
            .device_cgroup_rules
            .iter()
            .map(|rule| rule.parse().map_err(ApiError::invalid))
            .collect::<Result<_, _>>()?,
        shm_bytes: amount("ShmSize", host.shm_size)?,
        oom_score_adj: i32::try_from(host.oom_score_adj).map_err(|_| {
            ApiError::invalid(format!("invalid HostConfig.OomScoreAdj: {}", host.oom_score_adj))
        })?,
        unconfined: false,
        no_new_privileges: false,
        shares: shares(host)?,
    };
    for option in &host.security_opt {
        match option.replacen(':', "=", 1).as_str() {
            "no-new-privileges" | "no-new-privileges=true" => access.no_new_privileges = true,
            "seccomp=unconfined" => access.unconfined = true,
            // Accepted: we do not use such profiles anyway.
            "no-new-privileges=false" | "apparmor=unconfined" | "label=disable" | "seccomp=builtin" => {}
            _ => {
                return Err(ApiError::unsupported(format!(
                    "HostConfig.SecurityOpt {option:?} is not supported by rn"
                ))
                .help(
                    "the options are no-new-privileges, seccomp=unconfined, apparmor=unconfined and \
                     label=disable",
                ));
            }
        }
    }
    Ok(access)
}

/// Reads only the limits.
///
/// # Errors
/// One of them is negative.
pub(crate) fn shares(host: &HostConfig) -> Result<Shares, ApiError> {
    Ok(Shares {
        cpu_shares: amount("CpuShares", host.cpu_shares)?,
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

/// The CPU limit in billionths of a processor; 0 for none. Clients set it directly, or as CPU time (`CpuQuota`) per period.
///
/// # Errors
/// Both are set, or a value is not valid.
pub(crate) fn nano_cpus(host: &HostConfig) -> Result<u64, ApiError> {
    let HostConfig { nano_cpus, cpu_quota: quota, cpu_period: period, .. } = *host;
    for (said, name) in [(period, "Period"), (quota, "Quota")] {
        if nano_cpus != 0 && said != 0 {
            return Err(ApiError::invalid(format!(
                "Conflicting options: Nano CPUs and CPU {name} cannot both be set"
            )));
        }
    }
    if period != 0 && !(1_000..=1_000_000).contains(&period) {
        return Err(ApiError::invalid(
            "CPU cfs period can not be less than 1ms (i.e. 1000) or larger than 1s (i.e. 1000000)",
        ));
    }
    if (1..1_000).contains(&quota) {
        return Err(ApiError::invalid("CPU cfs quota can not be less than 1ms (i.e. 1000)"));
    }
    match u64::try_from(quota) {
        Ok(0) => amount("NanoCpus", nano_cpus),
        Ok(quota) => {
            let period = if period == 0 { PERIOD } else { period.unsigned_abs() };
            Ok(quota.saturating_mul(1_000_000_000) / period)
        }
        // Docker uses -1 for no limit.
        Err(_) => Ok(0),
    }
}

/// Namespaces of the host, and of other containers, that the container joins.
type Namespaces = (BTreeSet<MachineNamespace>, BTreeMap<MachineNamespace, String>);

fn namespaces(host: &HostConfig) -> Result<Namespaces, ApiError> {
    let (mut shared, mut joined) = (BTreeSet::new(), BTreeMap::new());
    for (field, mode, usual, namespace) in [
        ("PidMode", &host.pid_mode, &[""][..], Some(MachineNamespace::Pid)),
        // Whoever may create containers may join any namespace, so `shareable` and `private` are the same.
        ("IpcMode", &host.ipc_mode, &["", "private", "shareable"], Some(MachineNamespace::Ipc)),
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

/// The same fields for `inspect` of a container with this memory limit.
pub(crate) fn show(access: &MachineAccess, memory: u64) -> Map<String, Value> {
    let MachineAccess { shares, .. } = access;
    let mode = |namespace: MachineNamespace, usual: &str| match access.joined.get(&namespace) {
        Some(other) => format!("container:{other}"),
        None if access.namespaces.contains(&namespace) => "host".to_owned(),
        None => usual.to_owned(),
    };
    let devices = access.devices.iter().map(|device| Device {
        path_on_host: device.path.clone(),
        path_in_container: device.inside.clone(),
        cgroup_permissions: device.access.clone(),
    });
    let options =
        [(access.no_new_privileges, "no-new-privileges"), (access.unconfined, "seccomp=unconfined")];
    let options: Vec<&str> = options.into_iter().filter(|(set, _)| *set).map(|(_, option)| option).collect();
    let rules: Vec<String> = access.device_rules.iter().map(ToString::to_string).collect();
    let or_null = |is_empty: bool, list: Value| if is_empty { Value::Null } else { list };
    fields_of(json!({
        "Privileged": access.privileged,
        "PidMode": mode(MachineNamespace::Pid, ""),
        "IpcMode": mode(MachineNamespace::Ipc, "private"),
        "UTSMode": mode(MachineNamespace::Uts, ""),
        "CgroupnsMode": mode(MachineNamespace::Cgroup, "private"),
        "Devices": devices.collect::<Vec<_>>(),
        "DeviceCgroupRules": or_null(rules.is_empty(), json!(rules)),
        "SecurityOpt": or_null(options.is_empty(), json!(options)),
        "ShmSize": if access.shm_bytes == 0 { SHM_BYTES } else { access.shm_bytes },
        "OomScoreAdj": access.oom_score_adj,
        "CpuShares": shares.cpu_shares,
        "CpusetCpus": shares.cpus,
        "CpusetMems": shares.memory_nodes,
        "MemoryReservation": shares.memory_reservation,
        "MemorySwap": shares.memory_and_swap_limit(memory),
        "MemorySwappiness": shares.swappiness,
        "BlkioWeight": shares.block_io_weight,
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
            "DeviceCgroupRules": ["c 7:128 rwm"], "SecurityOpt": ["no-new-privileges"], "ShmSize": 134_217_728,
            "OomScoreAdj": 5, "CpuShares": 512, "CpusetCpus": "0,1", "CpusetMems": "0", "MemoryReservation": 4096,
            "MemorySwap": -1, "MemorySwappiness": 40, "BlkioWeight": 300,
        });
        assert_eq!(Value::Object(show(&read(&host(asked.clone())).unwrap(), 1 << 29)), asked);
        assert_eq!(show(&MachineAccess::default(), 1 << 29)["MemorySwap"], 1 << 30, "as much swap as memory");
        assert_eq!(read(&HostConfig::default()).unwrap(), MachineAccess::default());
        let others =
            show(&read(&host(json!({"PidMode": "container:db", "IpcMode": "container:web"}))).unwrap(), 0);
        assert_eq!(
            (&others["PidMode"], &others["IpcMode"]),
            (&json!("container:db"), &json!("container:web"))
        );
        let usual = host(json!({"IpcMode": "shareable", "MemorySwappiness": -1, "UsernsMode": "host"}));
        assert_eq!(read(&usual).unwrap(), MachineAccess::default());
    }

    #[test]
    fn processors_are_said_in_two_ways() {
        for (fields, expected) in [
            (json!({"NanoCpus": 500_000_000}), 500_000_000),
            (json!({"CpuQuota": 150_000}), 1_500_000_000),
            (json!({"CpuQuota": 25_000, "CpuPeriod": 50_000}), 500_000_000),
            (json!({"CpuQuota": -1, "CpuPeriod": 50_000}), 0),
            (json!({"CpuPeriod": 50_000}), 0),
        ] {
            assert_eq!(nano_cpus(&host(fields.clone())).unwrap(), expected, "{fields}");
        }
        for (fields, words) in [
            (json!({"NanoCpus": 5, "CpuQuota": 5_000}), "Nano CPUs and CPU Quota"),
            (json!({"CpuQuota": 5_000, "CpuPeriod": 5}), "CPU cfs period"),
            (json!({"CpuQuota": 5}), "CPU cfs quota"),
            (json!({"NanoCpus": -1}), "HostConfig.NanoCpus"),
        ] {
            let error = nano_cpus(&host(fields.clone())).unwrap_err();
            assert!(error.message.contains(words), "{fields}: {error}");
        }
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
            (json!({"SecurityOpt": ["apparmor=mine"]}), "SecurityOpt"),
        ] {
            let error = read(&host(fields)).unwrap_err();
            assert!(error.message.contains(words), "{error}");
        }
    }
}
