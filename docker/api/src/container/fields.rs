//! The fields of requests about containers that are supported. Clients send all fields that they know, most of them empty.
//! An unsupported field may be empty or have its default value; otherwise the request is refused and the error names the
//! field.

use proto::error::ApiError;
use serde_json::Value;

use crate::json::means_something;

/// Supported fields of the body, and those that only matter to the client itself.
pub(crate) const CONFIG: [&str; 23] = [
    "MacAddress",
    "Hostname",
    "Domainname",
    "User",
    "Tty",
    "OpenStdin",
    "StdinOnce",
    "AttachStdin",
    "AttachStdout",
    "AttachStderr",
    "Env",
    "Cmd",
    "Entrypoint",
    "Image",
    "Labels",
    "Volumes",
    "ExposedPorts",
    "WorkingDir",
    "StopSignal",
    "StopTimeout",
    "Healthcheck",
    "HostConfig",
    "NetworkingConfig",
];

/// The same for `HostConfig`.
pub(crate) const HOST_CONFIG: [&str; 55] = [
    "Links",
    // Access to the host.
    "Privileged",
    "PidMode",
    "IpcMode",
    "UTSMode",
    "UsernsMode",
    "CgroupnsMode",
    "Devices",
    "DeviceCgroupRules",
    "SecurityOpt",
    "ShmSize",
    "OomScoreAdj",
    "CpuShares",
    "CpusetCpus",
    "CpusetMems",
    "MemoryReservation",
    "MemorySwap",
    "MemorySwappiness",
    "BlkioWeight",
    "BlkioWeightDevice",
    "BlkioDeviceReadBps",
    "BlkioDeviceWriteBps",
    "BlkioDeviceReadIOps",
    "BlkioDeviceWriteIOps",
    // Resolved by the daemon, which knows the other containers.
    "VolumesFrom",
    "VolumeDriver",
    "Isolation",
    "PublishAllPorts",
    "Binds",
    "Mounts",
    "Tmpfs",
    "NetworkMode",
    "PortBindings",
    "RestartPolicy",
    "AutoRemove",
    "CapAdd",
    "CapDrop",
    "Dns",
    "DnsOptions",
    "DnsSearch",
    "ExtraHosts",
    "GroupAdd",
    "ReadonlyRootfs",
    "Memory",
    "NanoCpus",
    "CpuQuota",
    "CpuPeriod",
    "PidsLimit",
    "Ulimits",
    "Sysctls",
    "Annotations",
    "Init",
    "LogConfig",
    "ConsoleSize",
    // Only a note of the client: the file into which it wrote the id.
    "ContainerIDFile",
];

/// Supported fields of an endpoint, and those that only have a meaning in answers.
pub(crate) const ENDPOINT: [&str; 15] = [
    "Links",
    "DriverOpts",
    "MacAddress",
    "GwPriority",
    "DNSNames",
    "IPAMConfig",
    "Aliases",
    "NetworkID",
    "EndpointID",
    "Gateway",
    "IPAddress",
    "IPPrefixLen",
    "IPv6Gateway",
    "GlobalIPv6Address",
    "GlobalIPv6PrefixLen",
];

/// Unsupported fields and the values that are accepted because they change nothing.
const AS_IT_IS: [(&str, &[&str]); 4] = [
    ("Runtime", &["\"runc\"", "\"rn-shim\""]),
    ("OnBuild", &["[]"]),
    ("MaskedPaths", &["[]"]),
    ("ReadonlyPaths", &["[]"]),
];

/// What users can do instead.
const INSTEAD: [(&str, &str); 6] = [
    ("NetworkDisabled", "leave it out, and name a network"),
    ("Runtime", "containers are run by rn's own runtime, which does what runc does: leave it out"),
    (
        "StorageOpt",
        "containers share the space of the data root: leave it out, and mount a tmpfs with a size where a \
         limit is needed (--tmpfs /data:size=1g)",
    ),
    ("OnBuild", "use it in a Dockerfile"),
    ("Healthcheck", "leave it out"),
    // Sent for `--gpus`.
    (
        "DeviceRequests",
        "GPU vendors' hooks are not run: add the devices themselves (--device /dev/dri), and mount their \
         libraries",
    ),
];

/// Refuses unsupported fields that have a value.
pub(crate) fn refuse_others(at: &str, fields: Option<&Value>, read: &[&str]) -> Result<(), ApiError> {
    for (name, value) in fields.and_then(Value::as_object).into_iter().flatten() {
        let name = name.as_str();
        let harmless = || AS_IT_IS.iter().any(|(n, v)| *n == name && v.contains(&value.to_string().as_str()));
        if read.contains(&name) || !means_something(value) || harmless() {
            continue;
        }
        let instead = INSTEAD.iter().find(|(n, _)| *n == name).map_or("leave it out", |(_, instead)| instead);
        return Err(ApiError::unsupported(format!("{at}{name} is not supported by rn; {instead}")));
    }
    Ok(())
}
