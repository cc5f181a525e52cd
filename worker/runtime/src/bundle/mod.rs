//! Turns a container's settings into an OCI runtime configuration and the files that it needs. Pure.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use image::{ImageConfig, User};
use proto::{
    model::{MachineNamespace, MountPoint},
    parse::signal,
    rules,
};
use serde_json::{Value, json};
use shim_wire::{CopyUp, DeviceAccess, Directory, SharedMount, VolumeMount};

use super::{
    NewContainer, Result, RuntimeError,
    resolution::{Machine, NameServers, PRISTINE, WITH_RESOLVER, hosts, resolv_conf},
};

mod capabilities;
mod machine;
mod mounts;
mod seccomp;

pub use machine::DeviceNode;
pub use mounts::{bind_source, points as mount_points};

/// The `PATH` of a container that sets none, as in Docker.
const DEFAULT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Path in the container of the init program that reaps orphans.
const INIT_INSIDE: &str = "/sbin/docker-init";

/// Everything that determines a container's configuration.
#[derive(Debug)]
pub struct Inputs<'a> {
    /// The container's settings.
    pub config: &'a NewContainer,
    /// The image's settings.
    pub image: &'a ImageConfig,
    /// The user that it runs as.
    pub user: &'a User,
    /// Its directory.
    pub dir: &'a Path,
    /// The directory with its `hosts`, `resolv.conf` and so on: its own, or that of the container whose network it shares.
    pub etc: &'a Path,
    /// Its run directory.
    pub run_dir: &'a Path,
    /// The directory of all volumes.
    pub volumes: &'a Path,
    /// Its cgroup.
    pub cgroup: &'a str,
    /// The host has only cgroup v2.
    pub unified_cgroups: bool,
    /// A statically linked init program on this host, if there is one.
    pub init: Option<&'a Path>,
    /// The host, as containers see it.
    pub machine: &'a Machine,
    /// Host devices for the container.
    pub devices: &'a [DeviceNode],
    /// Namespaces to join, each with the first process of the container that has it.
    pub joined: &'a BTreeMap<MachineNamespace, i32>,
    /// The capabilities that the daemon itself has, as a bit mask.
    pub capabilities: u64,
}

/// A container, ready to be created.
#[derive(Debug)]
pub struct Bundle {
    /// OCI runtime configuration.
    pub config: Value,
    /// Program and arguments, without an added init.
    pub command: Vec<String>,
    /// Environment variables.
    pub env: Vec<String>,
    /// Mounts that its user or its image asked for.
    pub mount_points: Vec<MountPoint>,
    /// Its host name.
    pub hostname: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// The signal that asks it to stop.
    pub stop_signal: i32,
    /// Files to write into its directory: name and content.
    pub files: Vec<(&'static str, String)>,
    /// Directories to create in its root file system.
    pub directories: Vec<Directory>,
    /// Sources of bind mounts, and whether a missing one is created as a directory.
    pub binds: Vec<(PathBuf, bool)>,
    /// Volumes to create on the host, and the image's directories from which they are filled.
    pub volumes: Vec<CopyUp>,
    /// Volumes that a file system must be mounted on first.
    pub volume_mounts: Vec<VolumeMount>,
    /// Whether bind mounts show file systems that the host mounts later.
    pub sees_later_mounts: bool,
    /// Bind mounts with shared propagation.
    pub shared_mounts: Vec<SharedMount>,
    /// Whether something is mounted at `/dev`; it is first mounted at [`shim_wire::DEV_ASIDE`].
    pub has_dev: bool,
    /// Devices that it may use besides the default ones.
    pub devices: DeviceAccess,
}

/// Composes a container's configuration.
pub fn compose(inputs: &Inputs<'_>) -> Result<Bundle> {
    let Inputs { config, image, user, .. } = inputs;
    let spec = &config.spec;
    // The managers have checked this too, but perhaps with the rules of another version.
    rules::container(&format!("container {}", config.name), spec, config.netns.is_none())
        .map_err(|e| RuntimeError::Invalid(e.message))?;
    let shares_name = spec.machine.namespaces.contains(&MachineNamespace::Uts);
    let hostname = match (spec.hostname.as_str(), &config.shared, &config.netns) {
        (_, Some(shared), _) => shared.hostname.clone(),
        ("", None, _) if shares_name => inputs.machine.hostname.clone(),
        ("", None, Some(_)) => config.id.short().to_owned(),
        ("", None, None) => inputs.machine.hostname.clone(),
        (name, None, _) => name.to_owned(),
    };
    let command = command(inputs)?;
    let cwd = working_dir(inputs)?;
    let caps = match spec.machine.privileged {
        true => capabilities::effective(&["ALL".to_owned()], &[], inputs.capabilities)?,
        false => capabilities::effective(&spec.cap_add, &spec.cap_drop, inputs.capabilities)?,
    };
    let mounts = mounts::mounts(inputs)?;
    let env = environment(inputs, &hostname);

    let mut args = command.clone();
    if spec.init == Some(true) {
        args.splice(0..0, [INIT_INSIDE.to_owned(), "--".to_owned()]);
    }
    // A non-root user gains capabilities only from the programs that it executes, limited by the bounding set.
    let held: &[&str] = if user.uid == 0 { &caps } else { &[] };
    let process = json!({
        "terminal": spec.tty,
        "user": { "uid": user.uid, "gid": user.gid, "additionalGids": user.groups },
        "args": args,
        "env": env,
        "cwd": cwd,
        "capabilities": { "bounding": caps, "permitted": held, "effective": held },
        "rlimits": rlimits(inputs),
        "oomScoreAdj": 0,
    });
    let mut document = json!({
        "ociVersion": "1.2.0",
        "hostname": hostname,
        "process": process,
        "root": { "path": inputs.dir.join("rootfs"), "readonly": spec.read_only },
        "mounts": mounts.oci,
        "annotations": spec.annotations,
        "linux": {
            "cgroupsPath": inputs.cgroup,
            "namespaces": namespaces(inputs),
            "resources": resources(inputs),
            "sysctl": sysctls(inputs),
            "seccomp": seccomp::profile(&caps),
            "maskedPaths": MASKED,
            "readonlyPaths": READ_ONLY,
        },
    });
    machine::apply(&mut document, &spec.machine, inputs.devices);
    let files = resolution(inputs, &hostname);
    let directories = vec![Directory { path: PathBuf::from(cwd), uid: user.uid, gid: user.gid }];
    Ok(Bundle {
        config: document,
        command,
        env,
        mount_points: mounts.points,
        hostname,
        labels: labels(config, image),
        stop_signal: stop_signal(&spec.stop_signal, &image.stop_signal)?,
        files,
        directories,
        binds: mounts.binds,
        volumes: mounts.volumes,
        volume_mounts: mounts.file_systems,
        sees_later_mounts: mounts.sees_later_mounts,
        shared_mounts: mounts.shared,
        has_dev: mounts.has_dev,
        devices: machine::access(&spec.machine, inputs.devices),
    })
}

/// The container's `hostname`, `hosts` and `resolv.conf`. Empty if it uses the files of the container whose network it
/// shares.
fn resolution(inputs: &Inputs<'_>, hostname: &str) -> Vec<(&'static str, String)> {
    let Inputs { config, machine, .. } = inputs;
    let spec = &config.spec;
    if config.shared.is_some() {
        return Vec::new();
    }
    let mut files = vec![("hostname", format!("{hostname}\n"))];
    if config.netns.is_none() {
        files.push(("hosts", hosts::on_machine(&machine.hosts, &spec.hosts)));
        files.push(("resolv.conf", resolv_conf::on_machine(machine, &spec.dns)));
        return files;
    }
    let own_names = hosts::own_names(hostname, &spec.domainname);
    let ipv6 = spec.sysctls.get("net.ipv6.conf.all.disable_ipv6").is_none_or(|value| value.trim() != "1");
    files.push(("hosts", hosts::of_container(&own_names, &config.addrs, &spec.hosts, ipv6)));
    let asks = |servers| resolv_conf::of_container(machine, &spec.dns, servers);
    let resolv_conf = asks(config.name_servers);
    if config.name_servers != NameServers::Resolver {
        // The container may be connected to a network with a resolver while it runs.
        files.push((PRISTINE, resolv_conf.clone()));
        files.push((WITH_RESOLVER, asks(NameServers::Resolver)));
    }
    files.push(("resolv.conf", resolv_conf));
    files
}

// Docker's list: parts of /proc and /sys that have no namespace and that containers must not read.
const MASKED: [&str; 12] = [
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];
const READ_ONLY: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// Entrypoint and command. The spec's `command` replaces the image's entrypoint and also its command; an empty one removes
/// them, which leaves only the spec's arguments.
fn command(inputs: &Inputs<'_>) -> Result<Vec<String>> {
    let (spec, image) = (&inputs.config.spec, inputs.image);
    let (mut command, default_args): (_, &[String]) = match spec.command.as_slice() {
        [] => (image.entrypoint.clone(), &image.cmd),
        given if rules::is_without_entrypoint(given) => (Vec::new(), &[]),
        given => (given.to_vec(), &[]),
    };
    command.extend_from_slice(if spec.args.is_empty() { default_args } else { &spec.args });
    match command.first() {
        None => Err(RuntimeError::Invalid("no command specified".to_owned())),
        Some(_) => Ok(command),
    }
}

fn working_dir<'a>(inputs: &Inputs<'a>) -> Result<&'a str> {
    let dir = [inputs.config.spec.dir.as_str(), inputs.image.working_dir.as_str(), "/"]
        .into_iter()
        .find(|dir| !dir.is_empty());
    match dir {
        Some(dir) if dir.starts_with('/') => Ok(dir),
        other => Err(RuntimeError::Invalid(format!(
            "the working directory {:?} is invalid, it needs to be an absolute path",
            other.unwrap_or_default()
        ))),
    }
}

fn environment(inputs: &Inputs<'_>, hostname: &str) -> Vec<String> {
    let spec = &inputs.config.spec;
    let mut env = vec![DEFAULT_PATH.to_owned(), format!("HOSTNAME={hostname}")];
    if spec.tty {
        env.push("TERM=xterm".to_owned());
    }
    merge_environment(&mut env, &inputs.image.env);
    merge_environment(&mut env, &spec.env);
    if !env.iter().any(|entry| entry.starts_with("HOME=")) {
        env.push(format!("HOME={}", inputs.user.home));
    }
    env
}

/// Sets variables (`NAME=value`) or removes them (`NAME`). One that is set again keeps its place.
pub fn merge_environment(env: &mut Vec<String>, changes: &[String]) {
    let before = std::mem::take(env);
    let mut merged: Vec<Option<&String>> = Vec::new();
    let mut places = BTreeMap::<&str, usize>::new();
    for entry in before.iter().chain(changes) {
        let (name, value) =
            entry.split_once('=').map_or((entry.as_str(), None), |(name, _)| (name, Some(entry)));
        match places.get(name).and_then(|place| merged.get_mut(*place)) {
            Some(known @ Some(_)) => *known = value,
            _ => {
                places.insert(name, merged.len());
                merged.push(value);
            }
        }
    }
    env.extend(merged.into_iter().flatten().cloned());
}

fn rlimits(inputs: &Inputs<'_>) -> Vec<Value> {
    let limit = |value: i64| u64::try_from(value).unwrap_or(u64::MAX);
    let one = |ulimit: &proto::model::Ulimit| {
        let name = format!("RLIMIT_{}", ulimit.name.to_ascii_uppercase());
        json!({ "type": name, "soft": limit(ulimit.soft), "hard": limit(ulimit.hard) })
    };
    inputs.config.spec.ulimits.iter().map(one).collect()
}

fn namespaces(inputs: &Inputs<'_>) -> Vec<Value> {
    let one = |kind: &str| match inputs.joined.iter().find(|(joined, _)| joined.as_str() == kind) {
        Some((_, pid)) => json!({ "type": kind, "path": format!("/proc/{pid}/ns/{kind}") }),
        None => json!({ "type": kind }),
    };
    let mut list: Vec<Value> = ["pid", "mount", "uts", "ipc"].into_iter().map(one).collect();
    if let Some(netns) = &inputs.config.netns {
        list.push(json!({ "type": "network", "path": netns }));
    }
    // As in Docker: a private cgroup namespace on v2, the host's on v1.
    if inputs.unified_cgroups {
        list.push(json!({ "type": "cgroup" }));
    }
    list
}

fn resources(inputs: &Inputs<'_>) -> Value {
    let limits = &inputs.config.limits;
    let mut resources = json!({ "devices": devices() });
    let mut set = |key: &str, value: Value| {
        if let Some(map) = resources.as_object_mut() {
            map.insert(key.to_owned(), value);
        }
    };
    if limits.memory_bytes > 0 {
        set("memory", json!({ "limit": limits.memory_bytes }));
    }
    if limits.nano_cpus > 0 {
        // Microseconds of CPU time per period of 100 ms.
        let quota = (limits.nano_cpus / 10_000).max(1_000);
        set("cpu", json!({ "quota": quota, "period": 100_000 }));
    }
    if limits.pids > 0 {
        set("pids", json!({ "limit": limits.pids }));
    }
    resources
}

/// Docker's device rules. On cgroup v2 the shim applies the same ones.
fn devices() -> Vec<Value> {
    let allow = |kind: &str, major: Option<i64>, minor: Option<i64>, access: &str| {
        let mut rule = json!({ "allow": true, "type": kind, "access": access });
        for (key, number) in [("major", major), ("minor", minor)] {
            if let (Some(map), Some(number)) = (rule.as_object_mut(), number) {
                map.insert(key.to_owned(), number.into());
            }
        }
        rule
    };
    let mut rules = vec![json!({ "allow": false, "access": "rwm" })];
    rules.push(allow("c", None, None, "m"));
    rules.push(allow("b", None, None, "m"));
    for (major, minor) in [(1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0), (5, 1), (5, 2)] {
        rules.push(allow("c", Some(major), Some(minor), "rwm"));
    }
    rules.push(allow("c", Some(136), None, "rwm"));
    rules
}

fn sysctls(inputs: &Inputs<'_>) -> BTreeMap<String, String> {
    // In its own network namespace, a container may bind low ports and send pings whatever its user is, as in Docker.
    let mut all = BTreeMap::new();
    let domain = &inputs.config.spec.domainname;
    if !domain.is_empty() {
        all.insert("kernel.domainname".to_owned(), domain.clone());
    }
    if inputs.config.netns.is_some() && inputs.config.shared.is_none() {
        all.insert("net.ipv4.ip_unprivileged_port_start".to_owned(), "0".to_owned());
        all.insert("net.ipv4.ping_group_range".to_owned(), "0 2147483647".to_owned());
    }
    all.extend(inputs.config.spec.sysctls.clone());
    all
}

fn labels(config: &NewContainer, image: &ImageConfig) -> BTreeMap<String, String> {
    let mut labels = image.labels.clone();
    labels.extend(config.spec.labels.clone());
    if let Some(task) = &config.task {
        for (key, value) in [
            ("com.docker.swarm.task", String::new()),
            ("com.docker.swarm.task.id", task.task.to_string()),
            ("com.docker.swarm.task.name", config.name.clone()),
            ("com.docker.swarm.service.id", task.service.to_string()),
            ("com.docker.swarm.service.name", task.service_name.clone()),
            ("com.docker.swarm.node.id", task.node.to_string()),
        ] {
            labels.insert(key.to_owned(), value);
        }
    }
    labels
}

fn stop_signal(spec: &str, image: &str) -> Result<i32> {
    match [spec, image].into_iter().find(|name| !name.is_empty()) {
        None => Ok(libc::SIGTERM),
        Some(name) => {
            signal::number(name).ok_or_else(|| RuntimeError::Invalid(format!("invalid stop signal: {name}")))
        }
    }
}

#[cfg(test)]
mod tests;
