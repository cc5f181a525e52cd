//! The members of `HostConfig` that rn does not act on. Most are taken with a warning. Members that Docker does not have are
//! ignored in silence, as by dockerd.

use proto::error::ApiError;
use serde::Deserialize;
use serde_json::Value;

use super::host_config::HostConfig;
use crate::json::{self, means_something};

const OBSOLETE: &str = "current kernels count their own memory towards Memory";
const WINDOWS: &str = "it is for Windows";
const REALTIME: &str = "real-time scheduling only needs the capability SYS_NICE and the ulimit rtprio";

/// Names, and why they have no effect.
const WITHOUT_EFFECT: [(&str, &str); 12] = [
    ("Cgroup", "each container has a cgroup of its own"),
    ("CgroupParent", "containers have their cgroups below rn's own"),
    ("CpuCount", WINDOWS),
    ("CpuPercent", WINDOWS),
    ("CpuRealtimePeriod", REALTIME),
    ("CpuRealtimeRuntime", REALTIME),
    ("IOMaximumBandwidth", WINDOWS),
    ("IOMaximumIOps", WINDOWS),
    ("KernelMemory", OBSOLETE),
    ("KernelMemoryTCP", OBSOLETE),
    ("OomKillDisable", "cgroup v2 has no such setting; OomScoreAdj -1000 protects a container"),
    (
        "StorageOpt",
        "containers share the space of the data root; a tmpfs can have a size (--tmpfs /data:size=1g)",
    ),
];

/// The names of runc, whose work rn's own runtime does, and of NVIDIA's wrapper, whose work CDI does.
const RUNTIMES: [&str; 6] = ["", "rn-shim", "runc", "io.containerd.runc.v2", "crun", "nvidia"];

/// The types of members that are only read back. A wrong one would break every client that lists or inspects containers.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Types {
    args_escaped: bool,
    on_build: Vec<String>,
    shell: Vec<String>,
    host_config: HostTypes,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct HostTypes {
    cgroup: String,
    cgroup_parent: String,
    cpu_count: i64,
    cpu_percent: i64,
    cpu_realtime_period: i64,
    cpu_realtime_runtime: i64,
    #[serde(rename = "IOMaximumBandwidth")]
    io_maximum_bandwidth: u64,
    #[serde(rename = "IOMaximumIOps")]
    io_maximum_iops: u64,
    kernel_memory: i64,
    #[serde(rename = "KernelMemoryTCP")]
    kernel_memory_tcp: i64,
}

/// Refuses such a member of a new container if it has the wrong type.
pub(super) fn check_types(body: &Value) -> Result<(), ApiError> {
    json::typed::<Types>(body.clone()).map(drop)
}

/// A warning for each member that is set and has no effect.
pub(super) fn warnings(host_config: &Value) -> Vec<String> {
    let set = WITHOUT_EFFECT.iter().filter(|(name, _)| means_something(&host_config[name]));
    set.map(|(name, why)| format!("{name} is discarded: {why}")).collect()
}

/// Refuses what a container cannot do without: another runtime is chosen for its isolation or its devices.
pub(super) fn check(host: &HostConfig) -> Result<(), ApiError> {
    if !RUNTIMES.contains(&host.runtime.as_str()) {
        let runtime = &host.runtime;
        return Err(ApiError::unsupported(format!(
            "unknown or invalid runtime name: {runtime}; containers are run by rn's own runtime, which does what \
             runc does: leave it out"
        )));
    }
    Ok(())
}
