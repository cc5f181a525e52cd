//! How the kernel confines a container: namespaces, limits, hidden paths. Pure.

use std::collections::HashMap;

use oci_spec::runtime::{
    Capabilities, Linux, LinuxBuilder, LinuxCpuBuilder, LinuxMemoryBuilder, LinuxNamespace,
    LinuxNamespaceType, LinuxPidsBuilder, LinuxResources, LinuxResourcesBuilder,
};
use proto::model::{MASKED_PATHS, MachineNamespace, READ_ONLY_PATHS, SeccompProfile};

use super::{Inputs, custom_seccomp, devices, seccomp};
use crate::Result;

/// The sysctl of the NIS domain name.
pub const DOMAINNAME: &str = "kernel.domainname";
/// The greatest group that `ping_group_range` takes.
const LAST_GROUP: u32 = 2_147_483_647;

pub fn linux(inputs: &Inputs<'_>, caps: &Capabilities) -> Result<Linux> {
    let access = &inputs.config.spec.machine;
    let mut linux = LinuxBuilder::default()
        .cgroups_path(inputs.cgroup)
        .namespaces(namespaces(inputs))
        .sysctl(sysctls(inputs))
        .build()?;
    let own = &access.confinement;
    let usual = |paths: &[&str], more: &[String]| {
        let all = paths.iter().map(|path| (*path).to_owned()).chain(more.iter().cloned());
        (!access.privileged).then(|| all.collect())
    };
    let filter = match &own.seccomp {
        None if access.privileged => None,
        None | Some(SeccompProfile::Builtin) => Some(seccomp::profile(caps)?),
        Some(SeccompProfile::Custom(json)) => custom_seccomp::profile(json, caps, inputs.kernel)?,
        Some(SeccompProfile::Unconfined) => None,
    };
    // With any resources, libcontainer writes the device rules of cgroup v1, which a user namespace may not.
    let resources = inputs.user_namespace.is_none().then(|| resources(inputs)).transpose()?;
    let nodes: Vec<_> =
        inputs.devices.iter().filter(|device| !inputs.is_mounted(device)).map(Into::into).collect();
    linux
        .set_resources(resources)
        .set_masked_paths(own.masked_paths.clone().or_else(|| usual(&MASKED_PATHS, inputs.throttle_counters)))
        .set_readonly_paths(own.read_only_paths.clone().or_else(|| usual(&READ_ONLY_PATHS, &[])))
        .set_seccomp(filter)
        .set_devices((!nodes.is_empty()).then_some(nodes));
    Ok(linux)
}

/// One without a path is created; one that is left out is the host's.
fn namespaces(inputs: &Inputs<'_>) -> Vec<LinuxNamespace> {
    let entry = |kind, path| {
        let mut namespace = LinuxNamespace::default();
        namespace.set_typ(kind).set_path(path);
        namespace
    };
    let unless_hosts = |kind, which| {
        let joined = inputs.joined.get(&which).map(|pid| format!("/proc/{pid}/ns/{which}").into());
        (!inputs.config.spec.machine.namespaces.contains(&which)).then(|| entry(kind, joined))
    };
    let all = [
        unless_hosts(LinuxNamespaceType::Pid, MachineNamespace::Pid),
        Some(entry(LinuxNamespaceType::Mount, None)),
        unless_hosts(LinuxNamespaceType::Uts, MachineNamespace::Uts),
        unless_hosts(LinuxNamespaceType::Ipc, MachineNamespace::Ipc),
        inputs.config.netns.clone().map(|netns| entry(LinuxNamespaceType::Network, Some(netns))),
        // As in Docker, the default is a private cgroup namespace on v2, and the host's on v1.
        unless_hosts(LinuxNamespaceType::Cgroup, MachineNamespace::Cgroup)
            .filter(|_| inputs.unified_cgroups || inputs.config.spec.machine.confinement.private_cgroups),
    ];
    all.into_iter().flatten().collect()
}

fn resources(inputs: &Inputs<'_>) -> Result<LinuxResources> {
    let limits = &inputs.config.limits;
    let signed = |limit: u64| i64::try_from(limit).unwrap_or(i64::MAX);
    let rules = devices::cgroup_rules(&inputs.config.spec.machine, inputs.devices);
    let mut all = LinuxResourcesBuilder::default().devices(rules);
    if limits.memory_bytes > 0 {
        all = all.memory(LinuxMemoryBuilder::default().limit(signed(limits.memory_bytes)).build()?);
    }
    if limits.nano_cpus > 0 {
        // Microseconds of CPU time per period of 100 ms.
        let quota = signed(limits.nano_cpus / 10_000).max(1_000);
        all = all.cpu(LinuxCpuBuilder::default().quota(quota).period(100_000_u64).build()?);
    }
    if limits.pids > 0 {
        all = all.pids(LinuxPidsBuilder::default().limit(signed(limits.pids)).build()?);
    }
    Ok(all.build()?)
}

fn sysctls(inputs: &Inputs<'_>) -> HashMap<String, String> {
    // In its own network namespace, a container may bind low ports and send pings whatever its user is, as in Docker.
    let mut all = HashMap::new();
    let domain = &inputs.config.spec.domainname;
    if !domain.is_empty() {
        all.insert(DOMAINNAME.to_owned(), domain.clone());
    }
    if inputs.config.netns.is_some() && inputs.config.shared.is_none() {
        all.insert("net.ipv4.ip_unprivileged_port_start".to_owned(), "0".to_owned());
        // The kernel takes only groups that exist.
        let mapped = inputs.user_namespace.and_then(|namespace| namespace.gids.range_of_root());
        let last = mapped.map_or(LAST_GROUP, |gids| LAST_GROUP.min(*gids.end()));
        all.insert("net.ipv4.ping_group_range".to_owned(), format!("0 {last}"));
    }
    all.extend(inputs.config.spec.sysctls.clone());
    all
}
