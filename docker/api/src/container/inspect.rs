//! `GET /containers/{id}/json`.

use std::collections::BTreeSet;

use proto::model::{
    self, BRIDGE_NETWORK, Check, ContainerPaths, ContainerRun, ContainerView, ExecId, HealthReport, RunState,
};
use serde_json::{Map, Value, json};

use super::{
    as_written::AsWritten, bindings, host_config, is_published, mounts, networks, null_or_list, or_empty,
    port_key,
};
use crate::{
    request::version::ApiVersion,
    service::container_spec::HealthConfig,
    time::{rfc3339, rfc3339_nanos},
};

/// Since this version, a container's short id is among its `DNSNames`, and no longer an alias.
const PLAIN_ALIASES: ApiVersion = ApiVersion::minor(45);

/// The whole answer. `image` is the configuration of its image as JSON, unless that was removed by force.
pub fn inspect(
    container: &ContainerView,
    paths: &ContainerPaths,
    image: Option<&str>,
    execs: &[ExecId],
    version: ApiVersion,
) -> Value {
    let ContainerView { definition, run, .. } = container;
    let image = crate::json::image_document(image.unwrap_or_default());
    let image = &image["config"];
    let written = AsWritten::read(&definition.as_written);
    let words = command(&run.command, &definition.spec, image);
    let (path, args) = words.split_first().map_or((String::new(), &[][..]), |(p, a)| (p.clone(), a));
    let below_etc = |name: &str| or_empty(paths.etc.as_ref().map(|dir| format!("{}/{name}", dir.display())));
    let mut whole = json!({
        "Id": definition.id,
        "Created": rfc3339(definition.created_at),
        "Path": path,
        "Args": args,
        "State": null,
        "Image": container.image_id,
        "ResolvConfPath": below_etc("resolv.conf"),
        "HostnamePath": below_etc("hostname"),
        "HostsPath": below_etc("hosts"),
        "LogPath": paths.log.to_string_lossy(),
        "Name": format!("/{}", definition.name),
        "RestartCount": definition.restarts,
        "Driver": "overlay2",
        "Platform": "linux",
        "MountLabel": "",
        "ProcessLabel": "",
        "AppArmorProfile": run.apparmor_profile,
        "ExecIDs": (!execs.is_empty()).then_some(execs),
        "HostConfig": null,
        "GraphDriver": {"Name": "overlay2", "Data": {"UpperDir": paths.upper.to_string_lossy()}},
        "Mounts": null,
        "Config": null,
        "NetworkSettings": null,
    });
    // Assigned separately, because `json!` would copy them.
    for (key, part) in [
        ("State", state(run)),
        ("HostConfig", host_config::show(container, &written)),
        ("Mounts", mounts(container).into()),
        ("Config", config(container, image, &written)),
        ("NetworkSettings", network_settings(container, version)),
    ] {
        whole[key] = part;
    }
    if let Some((written, all)) = container.size {
        whole["SizeRw"] = written.into();
        whole["SizeRootFs"] = all.into();
    }
    whole
}

fn state(run: &ContainerRun) -> Value {
    let mut state = json!({
        "Status": run.state.as_str(),
        "Running": run.state.is_active(),
        "Paused": run.state == RunState::Paused,
        "Restarting": run.state == RunState::Restarting,
        "OOMKilled": run.oom_killed,
        "Dead": false,
        "Pid": run.pid.unwrap_or_default(),
        "ExitCode": run.exit_code,
        "Error": run.error,
        "StartedAt": rfc3339(run.started_at),
        "FinishedAt": rfc3339(run.finished_at),
    });
    if let (Some(report), Some(fields)) = (&run.health, state.as_object_mut()) {
        fields.insert("Health".into(), health(report));
    }
    state
}

fn health(health: &HealthReport) -> Value {
    let check = |c: &Check| {
        json!({
            "Start": rfc3339_nanos(c.start),
            "End": rfc3339_nanos(c.end),
            "ExitCode": c.exit_code,
            "Output": c.output,
        })
    };
    json!({
        "Status": health.health.as_str(),
        "FailingStreak": health.failing_streak,
        "Log": health.log.iter().map(check).collect::<Vec<_>>(),
    })
}

fn texts(value: &Value) -> Vec<String> {
    value.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Program and arguments: of the last run, or of the next one.
fn command(made: &[String], spec: &model::ContainerSpec, image: &Value) -> Vec<String> {
    if !made.is_empty() {
        return made.to_vec();
    }
    let (entrypoint, cmd) = words(spec, image);
    entrypoint.into_iter().chain(cmd).filter(|w| !w.is_empty()).collect()
}

/// The effective entrypoint and command. If the user sets an entrypoint, the image's command is ignored.
fn words(spec: &model::ContainerSpec, image: &Value) -> (Vec<String>, Vec<String>) {
    match (spec.command.is_empty(), spec.args.is_empty()) {
        (true, true) => (texts(&image["Entrypoint"]), texts(&image["Cmd"])),
        (true, false) => (texts(&image["Entrypoint"]), spec.args.clone()),
        (false, _) if spec.command == [""] => (Vec::new(), spec.args.clone()),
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

fn config(container: &ContainerView, image: &Value, written: &AsWritten) -> Value {
    let definition = &container.definition;
    let own = &definition.spec;
    let (entrypoint, cmd) = words(own, image);
    let or_image = |own: &str, key: &str| {
        if own.is_empty() { image[key].as_str().unwrap_or_default().to_owned() } else { own.to_owned() }
    };
    let attached = own.stdin_once;
    let hostname = if own.hostname.is_empty() { definition.id.short() } else { &own.hostname };
    let mut config = json!({
        "Hostname": hostname,
        "Domainname": own.domainname,
        "User": or_image(&own.user, "User"),
        "AttachStdin": attached,
        "AttachStdout": container.task.is_none(),
        "AttachStderr": container.task.is_none(),
        "Tty": own.tty,
        "OpenStdin": own.open_stdin,
        "StdinOnce": attached,
        "Env": environment(own, image),
        "Cmd": null_or_list(&cmd),
        "Image": own.image,
        "Volumes": null,
        "WorkingDir": or_image(&own.dir, "WorkingDir"),
        "Entrypoint": null_or_list(&entrypoint),
        "OnBuild": null,
        "Labels": own.labels,
    });
    let Some(fields) = config.as_object_mut() else { return config };
    if let Some(mac) = definition.networks.first().and_then(|endpoint| endpoint.mac) {
        fields.insert("MacAddress".into(), mac.to_string().into());
    }
    written.config(fields);
    let exposed = definition.exposed.iter().chain(&container.run.ports);
    let mut ports: Map<String, Value> = exposed.map(|p| (port_key(p), json!({}))).collect();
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

fn network_settings(container: &ContainerView, version: ApiVersion) -> Value {
    let mut ports = Map::new();
    for port in &container.run.ports {
        let bound = bindings(port, &container.run).into_iter();
        let bound = bound.map(|(ip, number)| json!({"HostIp": ip, "HostPort": or_empty(number)}));
        let bound: Vec<Value> = bound.filter(|_| is_published(port)).collect();
        let all = ports.entry(port_key(port)).or_insert(Value::Null);
        match all {
            Value::Array(all) => all.extend(bound),
            _ if bound.is_empty() => {}
            none => *none = bound.into(),
        }
    }
    let (mut networks, id) = (networks(container), &container.definition.id);
    for endpoint in networks.values_mut().filter(|e| version < PLAIN_ALIASES && !e["DNSNames"].is_null()) {
        let others = texts(&endpoint["Aliases"]).into_iter().filter(|alias| alias != id.short());
        endpoint["Aliases"] = others.chain([id.short().to_owned()]).collect();
    }
    // These fields are older than user-defined networks: they show the endpoint on the default bridge.
    let first = |key: &str, other: Value| match networks.get(BRIDGE_NETWORK).map(|bridge| &bridge[key]) {
        Some(value) => value.clone(),
        None => other,
    };
    let mut settings = json!({
        "Bridge": "",
        "SandboxID": or_empty(container.run.pid.map(|_| id)),
        "SandboxKey": or_empty(container.run.netns.as_ref().map(|path| path.display())),
        "Ports": null,
        "HairpinMode": false,
        "LinkLocalIPv6Address": "",
        "LinkLocalIPv6PrefixLen": 0,
        "SecondaryIPAddresses": null,
        "SecondaryIPv6Addresses": null,
        "EndpointID": first("EndpointID", json!("")),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_point_of_ones_own_leaves_out_the_images_command() {
        let image = json!({"Entrypoint": ["/e"], "Cmd": ["c"], "Env": ["A=1", "B=2"]});
        let mut spec = model::ContainerSpec { env: vec!["A=3".into(), "B".into()], ..Default::default() };
        assert_eq!(command(&[], &spec, &image), ["/e", "c"]);
        assert_eq!(environment(&spec, &image), ["A=3", "B"]);
        spec.command = vec!["/f".into()];
        assert_eq!(command(&[], &spec, &image), ["/f"]);
    }
}
