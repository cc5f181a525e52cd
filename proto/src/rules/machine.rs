//! Validation of a container's access to its host.

use crate::{
    error::ApiError,
    model::{ContainerSpec, DeviceRule, MachineNamespace, Resources, SeccompProfile, Shares},
};

/// Checks a container's access to its host.
///
/// # Errors
/// An invalid device, number or list, or a host name for a container that shares the host's UTS namespace.
pub(super) fn machine(object: &str, spec: &ContainerSpec) -> Result<(), ApiError> {
    let access = &spec.machine;
    for device in access.devices.iter().filter(|device| device.cdi_name().is_none()) {
        if !DeviceRule::is_access(&device.access) {
            return Err(ApiError::invalid(format!("{object}: invalid device mode: {}", device.access))
                .help("use r (read), w (write) and m (create device nodes)"));
        }
        if let Some(path) = [&device.path, &device.inside].into_iter().find(|path| !path.starts_with('/')) {
            return Err(ApiError::invalid(format!("{object}: {path:?} is not an absolute path"))
                .help("write the path of a device: /dev/…"));
        }
    }
    let confinement = &access.confinement;
    let mut hidden = confinement.masked_paths.iter().chain(&confinement.read_only_paths).flatten();
    if let Some(path) = hidden.find(|path| !path.starts_with('/')) {
        return Err(ApiError::invalid(format!(
            "{object}: the masked or read-only path {path:?} is not an absolute path"
        )));
    }
    if let Some(SeccompProfile::Custom(json)) = &confinement.seccomp
        && let Err(error) = serde_json::from_str::<serde::de::IgnoredAny>(json)
    {
        return Err(ApiError::invalid(format!("{object}: Decoding seccomp profile failed: {error}"))
            .help("send the content of the profile's file, builtin or unconfined"));
    }
    if !(-1000..=1000).contains(&access.oom_score_adj) {
        return Err(ApiError::invalid(format!(
            "{object}: invalid value {}, range for oom score adj is [-1000, 1000]",
            access.oom_score_adj
        )));
    }
    if !spec.hostname.is_empty() && access.namespaces.contains(&MachineNamespace::Uts) {
        return Err(ApiError::invalid(format!("{object}: conflicting options: hostname and the UTS mode"))
            .help(
                "leave out one of them: with the machine's UTS namespace, the container has the machine's \
                 hostname",
            ));
    }
    Ok(())
}

/// Checks further resource limits.
///
/// # Errors
/// A limit is invalid, or contradicts another one.
pub fn shares(object: &str, shares: &Shares, limits: &Resources) -> Result<(), ApiError> {
    let invalid = |why: String| Err(ApiError::invalid(format!("{object}: {why}")));
    for (what, list) in [("cpus", &shares.cpus), ("mems", &shares.memory_nodes)] {
        if !list.is_empty() && !is_list(list) {
            return invalid(format!("invalid value {list} for cpuset {what}: write 0-3,7"));
        }
    }
    if limits.nano_cpus != 0 && shares.cpu_quota != 0 {
        return invalid("conflicting options: Nano CPUs and CPU Quota cannot both be set".into());
    }
    if shares.cpu_period != 0 && !(1_000..=1_000_000).contains(&shares.cpu_period) {
        return invalid(
            "CPU cfs period can not be less than 1ms (i.e. 1000) or larger than 1s (i.e. 1000000)".into(),
        );
    }
    if (1..1_000).contains(&shares.cpu_quota) {
        return invalid("CPU cfs quota can not be less than 1ms (i.e. 1000)".into());
    }
    if let Some(swappiness) = shares.swappiness.filter(|s| *s > 100) {
        return invalid(format!("invalid value: {swappiness}, valid memory swappiness range is 0-100"));
    }
    let devices = &shares.block_devices;
    let mut weights = devices.iter().map(|device| device.weight).chain([shares.block_io_weight]);
    if let Some(weight) = weights.find(|weight| *weight != 0 && !(10..=1000).contains(weight)) {
        return invalid(format!("invalid value: {weight}, range of blkio weight is from 10 to 1000"));
    }
    if let Some(device) = devices.iter().find(|device| !device.path.starts_with('/')) {
        return invalid(format!("{:?} is not the path of a block device: write /dev/sda", device.path));
    }
    let memory = limits.memory_bytes;
    if memory != 0 && shares.memory_reservation > memory {
        return invalid(
            "minimum memory limit can not be less than memory reservation limit, see usage".into(),
        );
    }
    match u64::try_from(shares.memory_and_swap) {
        Ok(0) => Ok(()),
        Ok(_) if memory == 0 => {
            invalid("you should always set the Memory limit when using Memoryswap limit, see usage".into())
        }
        Ok(both) if both < memory => {
            invalid("minimum memoryswap limit should be larger than memory limit, see usage".into())
        }
        Ok(_) => Ok(()),
        Err(_) if shares.memory_and_swap == -1 => Ok(()),
        Err(_) => {
            invalid(format!("invalid memoryswap limit {}: use -1 for no limit", shares.memory_and_swap))
        }
    }
}

/// Whether the text is a list of numbers and ranges: `0-3,7`.
fn is_list(text: &str) -> bool {
    text.split(',').all(|part| {
        let (from, to) = part.split_once('-').unwrap_or((part, part));
        matches!((from.parse::<u16>(), to.parse::<u16>()), (Ok(from), Ok(to)) if from <= to)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::BlockDeviceLimits;

    #[test]
    fn limits_that_contradict_each_other_are_refused() {
        let of = |memory_bytes| Resources { memory_bytes, ..Resources::default() };
        let swap = |memory_and_swap| Shares { memory_and_swap, ..Shares::default() };
        let weight = |block_io_weight| Shares { block_io_weight, ..Shares::default() };
        let device = |path: &str, weight| Shares {
            block_devices: vec![BlockDeviceLimits { path: path.into(), weight, ..Default::default() }],
            ..Shares::default()
        };
        for (shares_wanted, memory, fine) in [
            (Shares::default(), 0, true),
            (swap(1 << 30), 1 << 29, true),
            (swap(-1), 1 << 29, true),
            (swap(1 << 28), 1 << 29, false),
            (swap(1 << 28), 0, false),
            (swap(-2), 0, false),
            (Shares { cpus: "0-3,7".into(), ..Shares::default() }, 0, true),
            (Shares { cpus: "3-0".into(), ..Shares::default() }, 0, false),
            (Shares { memory_nodes: "x".into(), ..Shares::default() }, 0, false),
            (Shares { swappiness: Some(101), ..Shares::default() }, 0, false),
            (Shares { memory_reservation: 2 << 20, ..Shares::default() }, 1 << 20, false),
            (Shares { cpu_quota: -1, cpu_period: 50_000, ..Shares::default() }, 0, true),
            (Shares { cpu_quota: 5, ..Shares::default() }, 0, false),
            (Shares { cpu_period: 5, ..Shares::default() }, 0, false),
            (weight(10), 0, true),
            (weight(1001), 0, false),
            (device("/dev/sda", 300), 0, true),
            (device("/dev/sda", 9), 0, false),
            (device("sda", 300), 0, false),
        ] {
            let said = shares("container x", &shares_wanted, &of(memory));
            assert_eq!(said.is_ok(), fine, "{shares_wanted:?}: {said:?}");
        }
    }
}
