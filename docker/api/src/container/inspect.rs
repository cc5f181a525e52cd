//! `GET /containers/{id}/json`.

use std::collections::{BTreeMap, BTreeSet};

use proto::{
    model::{self, BRIDGE_NETWORK, JSON_FILE, Timestamp},
    pb::{ContainerDefinition, PortConfig},
};
use serde_json::{Map, Value, json};

use crate::{
    container::{
        Container, as_written::AsWritten, host_config, host_ips, is_published, mounts, network_mode,
        networks, protocol,
    },
    json::fields_of,
    service::{container_spec::HealthConfig, mount::Mount},
    time::{rfc3339, rfc3339_nanos},
};

/// Details of a container that lists do not have.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ContainerDetail {
    /// The container.
    pub container: Container,
    /// Its log file.
    pub log_path: String,
    /// Its host name.
    pub hostname: String,
    /// Its network namespace.
    pub netns_path: String,
    /// Its root file system.
    pub rootfs_path: String,
    /// Directory with its `hosts`, `hostname` and `resolv.conf`.
    pub etc_path: String,
    /// Its health; `None` without a health check.
    pub health: Option<HealthReport>,
    /// Why it could not be started, or how it was lost.
    pub error: String,
    /// Whether it was killed because it reached its memory limit.
    pub oom_killed: bool,
    /// The restart policy in the form of `--restart`; empty for tasks.
    pub restart: String,
    /// How often it was restarted.
    pub restarts: u32,
    /// Its log driver; `None` for the default.
    pub log_driver: Option<model::LogDriver>,
    /// Whether it has a terminal.
    pub tty: bool,
    /// Whether its standard input is open.
    pub open_stdin: bool,
    /// Program and arguments; empty before its first start.
    pub args: Vec<String>,
    /// Environment; empty before its first start.
    pub env: Vec<String>,
}

/// Results of a container's health check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HealthReport {
    /// `starting`, `healthy` or `unhealthy`.
    pub status: String,
    /// Number of failures in a row.
    pub failing_streak: u32,
    /// The last five checks, oldest first.
    pub log: Vec<HealthCheck>,
}

/// One check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HealthCheck {
    /// When it started, in ns since the epoch.
    pub start_nanos: u64,
    /// When it ended, in ns since the epoch.
    pub end_nanos: u64,
    /// Its exit code.
    pub exit_code: i32,
    /// Its output.
    pub output: String,
}

/// All that is needed for the answer.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Inspected {
    /// The container.
    pub detail: ContainerDetail,
    /// The user's definition; `None` for tasks.
    pub definition: Option<ContainerDefinition>,
    /// The part `config` of the image's configuration.
    pub image_config: Value,
    /// Sizes of its writable layer and of its whole root file system, if requested.
    pub size: Option<(u64, u64)>,
}

/// The whole answer.
pub fn inspect(inspected: Inspected) -> Value {
    let Inspected { detail, mut definition, image_config, size } = inspected;
    let container = &detail.container;
    let spec = definition.as_mut().and_then(|d| d.spec.take());
    let spec = spec.and_then(|s| model::ContainerSpec::try_from(s).ok());
    let written = AsWritten::read(definition.as_ref().map_or("", |d| d.as_written.as_str()));
    let exposed = definition.as_ref().map(|d| d.exposed.as_slice()).unwrap_or_default();
    let words = command(&detail.args, spec.as_ref(), &image_config);
    let (path, args) = words.split_first().map_or((String::new(), &[][..]), |(p, a)| (p.clone(), a));
    let below_etc = |name: &str| match detail.etc_path.as_str() {
        "" => String::new(),
        dir => format!("{dir}/{name}"),
    };
    let mut whole = json!({
        "Id": container.id,
        "Created": rfc3339(Timestamp(container.created_at)),
        "Path": path,
        "Args": args,
        "State": null,
        "Image": container.image_id,
        "ResolvConfPath": below_etc("resolv.conf"),
        "HostnamePath": below_etc("hostname"),
        "HostsPath": below_etc("hosts"),
        "LogPath": detail.log_path,
        "Name": format!("/{}", container.name),
        "RestartCount": detail.restarts,
        "Driver": "overlayfs",
        "Platform": "linux",
        "MountLabel": "",
        "ProcessLabel": "",
        "AppArmorProfile": "",
        "ExecIDs": null,
        "HostConfig": null,
        "GraphDriver": {"Name": "overlayfs", "Data": {"UpperDir": detail.rootfs_path}},
        "Mounts": null,
        "Config": null,
        "NetworkSettings": null,
    });
    // Assigned separately, because `json!` would copy them.
    for (key, part) in [
        ("State", state(&detail, container)),
        ("HostConfig", host_config(&detail, container, definition.as_ref(), spec.as_ref(), &written)),
        ("Mounts", mounts(container).into()),
        ("Config", config(container, &detail, spec.as_ref(), &image_config, exposed, &written)),
        ("NetworkSettings", network_settings(container, &detail.netns_path)),
    ] {
        whole[key] = part;
    }
    if let Some((written, all)) = size {
        whole["SizeRw"] = written.into();
        whole["SizeRootFs"] = all.into();
    }
    whole
}

fn state(detail: &ContainerDetail, container: &Container) -> Value {
    let mut state = json!({
        "Status": container.state,
        // As in Docker, a container that is about to be restarted counts as running.
        "Running": matches!(container.state.as_str(), "running" | "paused" | "restarting"),
        "Paused": container.state == "paused",
        "Restarting": container.state == "restarting",
        "OOMKilled": detail.oom_killed,
        "Dead": false,
        "Pid": container.pid,
        "ExitCode": container.exit_code,
        "Error": detail.error,
        "StartedAt": rfc3339(Timestamp(container.started_at)),
        "FinishedAt": rfc3339(Timestamp(container.finished_at)),
    });
    if let (Some(report), Some(fields)) = (&detail.health, state.as_object_mut()) {
        fields.insert("Health".into(), health(report));
    }
    state
}

fn health(health: &HealthReport) -> Value {
    let check = |c: &HealthCheck| {
        json!({
            "Start": rfc3339_nanos(c.start_nanos),
            "End": rfc3339_nanos(c.end_nanos),
            "ExitCode": c.exit_code,
            "Output": c.output,
        })
    };
    json!({
        "Status": health.status,
        "FailingStreak": health.failing_streak,
        "Log": health.log.iter().map(check).collect::<Vec<_>>(),
    })
}

fn texts(value: &Value) -> Vec<String> {
    value.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Program and arguments: of the last run, or of the next one.
fn command(made: &[String], spec: Option<&model::ContainerSpec>, image: &Value) -> Vec<String> {
    let Some(spec) = spec.filter(|_| made.is_empty()) else { return made.to_vec() };
    let (entrypoint, cmd) = words(spec, image);
    entrypoint.into_iter().chain(cmd).filter(|w| !w.is_empty()).collect()
}

/// The effective entrypoint and command. If the user sets an entrypoint, the image's command is ignored.
fn words(spec: &model::ContainerSpec, image: &Value) -> (Vec<String>, Vec<String>) {
    match (spec.command.is_empty(), spec.args.is_empty()) {
        (true, true) => (texts(&image["Entrypoint"]), texts(&image["Cmd"])),
        (true, false) => (texts(&image["Entrypoint"]), spec.args.clone()),
        (false, _) => (spec.command.clone(), spec.args.clone()),
    }
}

/// The container's variables, then the image's, unless the container sets or removes them.
fn environment(spec: &model::ContainerSpec, image: &Value) -> Vec<String> {
    let name = |entry: &str| entry.split('=').next().unwrap_or_default().to_owned();
    let own: BTreeSet<String> = spec.env.iter().map(|entry| name(entry)).collect();
    let of_image = texts(&image["Env"]).into_iter().filter(|entry| !own.contains(&name(entry)));
    spec.env.iter().cloned().chain(of_image).collect()
}

fn null_or_list(list: &[String]) -> Value {
    if list.is_empty() { Value::Null } else { list.into() }
}

fn config(
    container: &Container,
    detail: &ContainerDetail,
    spec: Option<&model::ContainerSpec>,
    image: &Value,
    exposed: &[PortConfig],
    written: &AsWritten,
) -> Value {
    let none = model::ContainerSpec::default();
    let own = spec.unwrap_or(&none);
    let (entrypoint, cmd) = match spec {
        Some(spec) => words(spec, image),
        None => (Vec::new(), detail.args.clone()),
    };
    let env = if spec.is_some() { environment(own, image) } else { detail.env.clone() };
    let or_image = |own: &str, key: &str| {
        if own.is_empty() { image[key].as_str().unwrap_or_default().to_owned() } else { own.to_owned() }
    };
    let attached = own.stdin_once;
    let hostname = if detail.hostname.is_empty() {
        container.id.get(..12).unwrap_or_default()
    } else {
        &detail.hostname
    };
    let mut config = json!({
        "Hostname": hostname,
        "Domainname": own.domainname,
        "User": or_image(&own.user, "User"),
        "AttachStdin": attached,
        "AttachStdout": true,
        "AttachStderr": true,
        "Tty": detail.tty,
        "OpenStdin": detail.open_stdin,
        "StdinOnce": attached,
        "Env": env,
        "Cmd": null_or_list(&cmd),
        "Image": container.image,
        "Volumes": null,
        "WorkingDir": or_image(&own.dir, "WorkingDir"),
        "Entrypoint": null_or_list(&entrypoint),
        "OnBuild": null,
        "Labels": container.labels,
    });
    let Some(fields) = config.as_object_mut() else { return config };
    let exposed = exposed.iter().chain(&container.ports);
    let mut ports: Map<String, Value> =
        exposed.map(|p| (format!("{}/{}", p.target_port, protocol(p)), json!({}))).collect();
    ports.extend(image["ExposedPorts"].as_object().cloned().unwrap_or_default());
    ports.extend(written.keys("ExposedPorts"));
    if !ports.is_empty() {
        fields.insert("ExposedPorts".into(), ports.into());
    }
    let mut volumes = written.keys("Volumes");
    volumes.extend(image["Volumes"].as_object().cloned().unwrap_or_default());
    if !volumes.is_empty() {
        fields.insert("Volumes".into(), volumes.into());
    }
    let signal = or_image(&own.stop_signal, "StopSignal");
    if !signal.is_empty() {
        fields.insert("StopSignal".into(), signal.into());
    }
    if let Some(grace) = own.stop_grace_period {
        let seconds = if grace == model::Millis::UNLIMITED { json!(-1) } else { json!(grace.0 / 1000) };
        fields.insert("StopTimeout".into(), seconds);
    }
    if let Some(check) = &own.healthcheck {
        fields.insert("Healthcheck".into(), json!(HealthConfig::from(check)));
    } else if !image["Healthcheck"].is_null() {
        fields.insert("Healthcheck".into(), image["Healthcheck"].clone());
    }
    config
}

fn host_config(
    detail: &ContainerDetail,
    container: &Container,
    definition: Option<&ContainerDefinition>,
    spec: Option<&model::ContainerSpec>,
    written: &AsWritten,
) -> Value {
    let mut host_config = empty_host_config();
    let none = model::ContainerSpec::default();
    let own = spec.unwrap_or(&none);
    let log = detail.log_driver.clone().unwrap_or_default();
    let (policy, times) = detail.restart.split_once(':').unwrap_or((detail.restart.as_str(), "0"));
    let ports = definition.map(|d| d.ports.as_slice()).unwrap_or_default();
    let mut bindings = BTreeMap::<String, Vec<Value>>::new();
    for port in ports {
        let published =
            if port.published_port == 0 { String::new() } else { port.published_port.to_string() };
        let all = bindings.entry(format!("{}/{}", port.target_port, protocol(port))).or_default();
        all.push(json!({"HostIp": port.host_ip, "HostPort": published}));
    }
    let limits = definition.and_then(|d| d.limits).unwrap_or_default();
    let networks = definition.map(|d| d.networks.as_slice()).unwrap_or_default();
    let on_bridge = networks.iter().filter(|n| n.network == BRIDGE_NETWORK);
    let links: Vec<String> = on_bridge.flat_map(|n| n.links.clone()).collect();
    let mode = definition
        .and_then(|d| d.networks.first())
        .map_or_else(|| network_mode(container).to_owned(), |n| n.network.clone());
    let set = json!({
        "LogConfig": {"Type": if log.name.is_empty() { JSON_FILE } else { &log.name }, "Config": log.options},
        "NetworkMode": mode,
        "Links": null_or_list(&links),
        "PortBindings": bindings,
        "RestartPolicy": {
            "Name": if policy.is_empty() { "no" } else { policy },
            "MaximumRetryCount": times.parse::<u32>().unwrap_or_default(),
        },
        "AutoRemove": definition.is_some_and(|d| d.auto_remove),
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
    host_config.extend(host_config::show(&own.machine, limits.memory_bytes));
    written.host_config(&mut host_config);
    host_config.into()
}

fn network_settings(container: &Container, sandbox: &str) -> Value {
    let mut ports = Map::new();
    for port in &container.ports {
        let number = port.published_port.to_string();
        let bound = host_ips(port).into_iter().map(|ip| json!({"HostIp": ip, "HostPort": number}));
        let bound: Vec<Value> = bound.filter(|_| is_published(port)).collect();
        let all = ports.entry(format!("{}/{}", port.target_port, protocol(port))).or_insert(Value::Null);
        match all {
            Value::Array(all) => all.extend(bound),
            _ if bound.is_empty() => {}
            none => *none = bound.into(),
        }
    }
    let networks = networks(container);
    // These fields are older than user-defined networks: they show the endpoint on the default bridge.
    let first = |key: &str, other: Value| match networks.get(BRIDGE_NETWORK).map(|bridge| &bridge[key]) {
        Some(value) => value.clone(),
        None => other,
    };
    let mut settings = json!({
        "Bridge": "",
        "SandboxID": "",
        "SandboxKey": sandbox,
        "Ports": null,
        "HairpinMode": false,
        "LinkLocalIPv6Address": "",
        "LinkLocalIPv6PrefixLen": 0,
        "SecondaryIPAddresses": null,
        "SecondaryIPv6Addresses": null,
        "EndpointID": "",
        "Gateway": first("Gateway", json!("")),
        "GlobalIPv6Address": first("GlobalIPv6Address", json!("")),
        "GlobalIPv6PrefixLen": first("GlobalIPv6PrefixLen", json!(0)),
        "IPAddress": first("IPAddress", json!("")),
        "IPPrefixLen": first("IPPrefixLen", json!(0)),
        "IPv6Gateway": first("IPv6Gateway", json!("")),
        "MacAddress": first("MacAddress", json!("")),
        "Networks": null,
    });
    settings["Ports"] = ports.into();
    settings["Networks"] = networks.into();
    settings
}

/// Fields of `HostConfig` that clients expect, empty.
fn empty_host_config() -> Map<String, Value> {
    fields_of(json!({
        "ContainerIDFile": "", "VolumeDriver": "", "VolumesFrom": null, "Cgroup": "", "Links": null, "PublishAllPorts": false,
        "UsernsMode": "", "Runtime": "runc", "Isolation": "", "CgroupParent": "", "CpuPeriod": 0, "CpuQuota": 0,
        "BlkioWeightDevice": null, "BlkioDeviceReadBps": null, "BlkioDeviceWriteBps": null, "BlkioDeviceReadIOps": null,
        "BlkioDeviceWriteIOps": null,
        "DeviceRequests": null, "OomKillDisable": false, "ConsoleSize": [0, 0],
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_point_of_ones_own_leaves_out_the_images_command() {
        let image = json!({"Entrypoint": ["/e"], "Cmd": ["c"], "Env": ["A=1", "B=2"]});
        let mut spec = model::ContainerSpec { env: vec!["A=3".into(), "B".into()], ..Default::default() };
        assert_eq!(command(&[], Some(&spec), &image), ["/e", "c"]);
        assert_eq!(environment(&spec, &image), ["A=3", "B"]);
        spec.command = vec!["/f".into()];
        assert_eq!(command(&[], Some(&spec), &image), ["/f"]);
    }
}
