//! Reads the request to create a container.
//!
//! Clients send all fields that they know, most of them empty. An unsupported field may be empty or have its default value;
//! otherwise the request is refused and the error names the field.

use std::{collections::BTreeMap, net::IpAddr};

use proto::{
    error::ApiError,
    model::{self, BRIDGE_NETWORK, HOST_NETWORK, Millis, PublishMode},
    pb,
    rules::HOST_GATEWAY,
};
use serde_json::Value;

use crate::{
    container::{
        as_written,
        bind::{bind, tmpfs},
        config::{ContainerConfig, Endpoint, PortBinding, RestartPolicy},
        fields::{CONFIG, HOST_CONFIG, refuse_others},
        host_config,
    },
    json::misfit,
    service::container_spec::{HealthConfig, isolation},
};

/// A request for a new container.
#[derive(Debug, Clone, PartialEq)]
pub struct ContainerCreateRequest {
    /// Its definition.
    pub definition: pb::ContainerDefinition,
    /// Whether to publish every port that it or its image exposes, on free ports of the host.
    pub publish_all: bool,
    /// Containers whose mounts it gets too: `NAME[:ro]`.
    pub volumes_from: Vec<String>,
    /// Initial size of its terminal in rows and columns, if given.
    pub console: Option<(u16, u16)>,
    /// Warnings for the user, in Docker's words.
    pub warnings: Vec<String>,
}

/// Reads the body of `POST /containers/create`.
///
/// # Errors
/// Names the field that has a wrong type or value, or is not supported.
pub fn read(body: Value, name: &str) -> Result<ContainerCreateRequest, ApiError> {
    refuse_others("", Some(&body), &CONFIG)?;
    refuse_others("HostConfig.", body.get("HostConfig"), &HOST_CONFIG)?;
    let endpoints = body.pointer("/NetworkingConfig/EndpointsConfig").and_then(Value::as_object);
    for (network, endpoint) in endpoints.into_iter().flatten() {
        Endpoint::check(&format!("NetworkingConfig.EndpointsConfig.{network}."), endpoint)?;
    }
    let as_written = as_written::of(&body);
    let config: ContainerConfig = serde_path_to_error::deserialize(body).map_err(misfit)?;
    let mut wanted = config.wanted(name)?;
    wanted.definition.as_written = as_written;
    Ok(wanted)
}

impl ContainerConfig {
    fn wanted(self, name: &str) -> Result<ContainerCreateRequest, ApiError> {
        let host = self.host_config;
        let (machine, nano_cpus) = (host_config::read(&host)?, host_config::nano_cpus(&host)?);
        let ports = ports(&host.port_bindings)?;
        let exposed = exposed(self.exposed_ports.keys())?;
        let mut mounts: Vec<model::Mount> = host.binds.iter().map(|b| bind(b)).collect::<Result<_, _>>()?;
        for mount in host.mounts {
            mounts.push(mount.try_into()?);
        }
        for (target, options) in &host.tmpfs {
            mounts.push(tmpfs(target, options)?);
        }
        let anonymous: Vec<model::Mount> = self
            .volumes
            .into_keys()
            .filter(|target| !mounts.iter().any(|m| m.target == *target))
            .map(|target| model::Mount { kind: model::MountKind::Volume, target, ..model::Mount::default() })
            .collect();
        mounts.extend(anonymous);
        if !matches!(host.volume_driver.as_str(), "" | "local")
            && mounts.iter().any(|m| m.kind == model::MountKind::Volume)
        {
            return Err(ApiError::unsupported(format!(
                "HostConfig.VolumeDriver {:?} is not supported: rn only has the driver local",
                host.volume_driver
            ))
            .help("leave it out"));
        }
        isolation("HostConfig.Isolation", &host.isolation)?;
        let server = |text: &String| {
            text.parse::<IpAddr>()
                .map_err(|_| ApiError::invalid(format!("HostConfig.Dns: {text:?} is not an IP address")))
        };
        let seconds = |s: i64| match u64::try_from(s) {
            Ok(seconds) => Millis(seconds.saturating_mul(1000)),
            Err(_) => Millis::UNLIMITED,
        };
        let log = &host.log_config;
        let log_driver = (!log.kind.is_empty() || !log.config.is_empty())
            .then(|| model::LogDriver { name: log.kind.clone(), options: log.config.clone() });
        // Checked here, because clients look for this exact message.
        if let Some(driver) = &log_driver {
            driver.check()?;
        }
        let healthcheck = self.healthcheck.filter(|h| *h != HealthConfig::default());
        let mut networks = endpoints(&host.network_mode, self.networking_config.endpoints_config);
        let of_container = host.network_mode.starts_with("container:") || host.network_mode == "container";
        if of_container && host.publish_all_ports {
            return Err(ApiError::invalid(
                "conflicting options: port publishing and the container type network mode",
            ));
        }
        // For user-defined networks, Docker's client also repeats the links in the endpoint.
        if let Some(first) = networks.first_mut().filter(|first| first.links.is_empty()) {
            first.links = host.links;
        }
        if let Some(first) = networks.first_mut().filter(|first| first.mac.is_empty()) {
            first.mac = self.mac_address;
        }
        let spec = model::ContainerSpec {
            image: self.image,
            command: self.entrypoint.0,
            args: self.cmd.0,
            env: self.env,
            dir: self.working_dir,
            user: self.user,
            groups: host.group_add,
            hostname: self.hostname,
            domainname: self.domainname,
            labels: self.labels,
            annotations: host.annotations,
            mounts,
            stop_signal: self.stop_signal,
            stop_grace_period: self.stop_timeout.map(seconds),
            tty: self.tty,
            read_only: host.readonly_rootfs,
            init: host.init,
            cap_add: host.cap_add,
            cap_drop: host.cap_drop,
            hosts: host.extra_hosts.iter().map(|h| extra_host(h)).collect::<Result<_, _>>()?,
            dns: model::DnsConfig {
                nameservers: host.dns.iter().map(server).collect::<Result<_, _>>()?,
                search: host.dns_search,
                options: host.dns_options,
            },
            healthcheck: healthcheck.map(TryInto::try_into).transpose()?,
            sysctls: host.sysctls,
            ulimits: host
                .ulimits
                .into_iter()
                .map(|u| model::Ulimit { name: u.name, soft: u.soft, hard: u.hard })
                .collect(),
            pull_auth: None,
            open_stdin: self.open_stdin,
            stdin_once: self.stdin_once,
            log_driver,
            secrets: Vec::new(),
            configs: Vec::new(),
            machine,
        };
        let limits = pb::Resources {
            nano_cpus,
            memory_bytes: amount("HostConfig.Memory", host.memory)?,
            // Docker uses -1 for no limit.
            pids: amount("HostConfig.PidsLimit", host.pids_limit.max(0))?,
        };
        let definition = pb::ContainerDefinition {
            name: name.strip_prefix('/').unwrap_or(name).to_owned(),
            spec: Some((&spec).into()),
            limits: Some(limits),
            networks,
            ports,
            exposed,
            restart: host.restart_policy.text()?,
            auto_remove: host.auto_remove,
            ..Default::default()
        };
        let console = match host.console_size.as_slice() {
            [rows, cols] if *rows > 0 && *cols > 0 => Some((*rows, *cols)),
            _ => None,
        };
        let discarded = host.network_mode == HOST_NETWORK && !definition.ports.is_empty();
        let warnings =
            discarded.then(|| "Published ports are discarded when using host network mode".to_owned());
        let warnings = warnings.into_iter().collect();
        Ok(ContainerCreateRequest {
            definition,
            publish_all: host.publish_all_ports,
            volumes_from: host.volumes_from,
            console,
            warnings,
        })
    }
}

fn amount(name: &str, value: i64) -> Result<u64, ApiError> {
    u64::try_from(value)
        .map_err(|_| ApiError::invalid(format!("invalid {name}: {value}: it cannot be negative")))
}

impl RestartPolicy {
    /// The policy in the form of `--restart`.
    pub(crate) fn text(&self) -> Result<String, ApiError> {
        let Self { name, maximum_retry_count: times } = self;
        if *times != 0 && name != "on-failure" {
            return Err(ApiError::invalid(format!(
                "invalid restart policy: maximum retry count can only be used with 'on-failure', not with '{name}'"
            )));
        }
        match times {
            ..0 => Err(ApiError::invalid("invalid restart policy: maximum retry count cannot be negative")),
            0 => Ok(name.clone()),
            times => Ok(format!("{name}:{times}")),
        }
    }
}

/// Converts `name:address` to a line of `/etc/hosts`.
fn extra_host(text: &str) -> Result<String, ApiError> {
    let parts = text.split_once('=').or_else(|| text.split_once(':'));
    let parsed = parts.and_then(|(name, addr)| {
        let addr = match addr {
            HOST_GATEWAY => addr.to_owned(),
            _ => addr.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>().ok()?.to_string(),
        };
        (!name.is_empty() && !name.contains(char::is_whitespace)).then(|| format!("{addr} {name}"))
    });
    parsed.ok_or_else(|| ApiError::invalid(format!("bad format for add-host: {text:?}: write host:ip")))
}

/// The endpoint on the network in `NetworkMode`, then the others.
fn endpoints(mode: &str, mut config: BTreeMap<String, Option<Endpoint>>) -> Vec<pb::EndpointSettings> {
    // Clients send these if the user names no network.
    let unnamed = matches!(mode, "" | "default");
    let mode = match mode {
        _ if unnamed => BRIDGE_NETWORK,
        // Docker treats it as a container without a name.
        "container" => "container:",
        named => named,
    };
    if let Some(endpoint) = config.remove("default").filter(|_| unnamed) {
        config.entry(mode.to_owned()).or_insert(endpoint);
    }
    let first = config.remove(mode).flatten().unwrap_or_default();
    let all = std::iter::once((mode.to_owned(), first))
        .chain(config.into_iter().map(|(name, endpoint)| (name, endpoint.unwrap_or_default())));
    all.map(|(network, endpoint)| endpoint.on(network)).collect()
}

/// Parses `80/tcp`; without a protocol it is TCP.
fn port(field: &str, text: &str) -> Result<(u16, model::Protocol), ApiError> {
    let bad = |why: &str| ApiError::invalid(format!("{field} {text:?}: {why}"));
    let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let number = number.parse::<u16>().ok().filter(|n| *n != 0);
    let number = number.ok_or_else(|| bad("a port is a number from 1 to 65535"))?;
    Ok((number, protocol.parse().map_err(|_| bad("a protocol is tcp, udp or sctp"))?))
}

/// Parses exposed ports: `80/tcp`.
///
/// # Errors
/// One is not valid.
pub fn exposed<'a>(ports: impl Iterator<Item = &'a String>) -> Result<Vec<pb::PortConfig>, ApiError> {
    let one = |text: &String| {
        let (target, protocol) = port("ExposedPorts", text)?;
        let config =
            model::PortConfig { protocol, target, mode: PublishMode::Host, ..model::PortConfig::default() };
        Ok(pb::PortConfig::from(&config))
    };
    ports.map(one).collect()
}

/// Parses `"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "8080"}]`.
fn ports(bindings: &BTreeMap<String, Option<Vec<PortBinding>>>) -> Result<Vec<pb::PortConfig>, ApiError> {
    let mut ports = Vec::new();
    for (text, bindings) in bindings {
        let bad = |why: &str| ApiError::invalid(format!("HostConfig.PortBindings {text:?}: {why}"));
        let (target, protocol) = port("HostConfig.PortBindings", text)?;
        let mut wanted = Vec::new();
        for PortBinding { host_ip, host_port } in bindings.iter().flatten() {
            let host_ip = match host_ip.as_str() {
                "" => None,
                text => Some(text.parse::<IpAddr>().map_err(|_| bad("HostIp is an address, or empty"))?),
            };
            let published = match host_port.as_str() {
                "" => 0,
                text => text.parse::<u16>().map_err(|_| bad("HostPort is a number, or empty"))?,
            };
            let mode = PublishMode::Host;
            let numbers = model::PortConfig { protocol, target, published, ..model::PortConfig::default() };
            wanted.push(model::PortConfig { mode, host_ip, ..numbers });
        }
        both_families(&mut wanted);
        ports.extend(wanted.iter().map(pb::PortConfig::from));
    }
    Ok(ports)
}

/// Merges "any port on 0.0.0.0" and "any port on ::" into one entry for all addresses, so that both families get the same
/// port.
fn both_families(ports: &mut Vec<model::PortConfig>) {
    let is_any = |port: &model::PortConfig, v4: bool| {
        port.host_ip.is_some_and(|ip| ip.is_unspecified() && ip.is_ipv4() == v4)
    };
    while let Some(four) = ports.iter().position(|p| is_any(p, true) && p.published == 0) {
        let Some(six) = ports.iter().position(|p| is_any(p, false) && p.published == 0) else { break };
        ports[four].host_ip = None;
        ports.remove(six);
    }
    let mut seen: Vec<model::PortConfig> = Vec::new();
    ports.retain(|port| {
        let is_new = !seen.contains(port);
        seen.extend(is_new.then(|| port.clone()));
        is_new
    });
}

#[cfg(test)]
mod tests;
