//! Reads the request to create a container.

use std::{collections::BTreeMap, net::IpAddr};

use proto::{
    error::ApiError,
    model::{
        self, BRIDGE_NETWORK, ContainerId, CreateOptions, Definition, HOST_NETWORK, Millis, NO_NETWORK,
        OF_CONTAINER, Port, PortConfig,
    },
    rules::{HOST_GATEWAY, interface},
};
use serde_json::Value;

use crate::{
    container::{
        as_written,
        bind::{bind, tmpfs},
        config::{ContainerConfig, Endpoint},
        host_config::{self, PortBinding},
        ignored,
    },
    json,
    service::container_spec::{HealthConfig, isolation},
};

/// A request for a new container.
#[derive(Debug, Clone, PartialEq)]
pub struct ContainerCreateRequest {
    /// Its definition.
    pub definition: Definition,
    /// What the engine resolves.
    pub options: CreateOptions,
    /// Warnings for the user, in Docker's words.
    pub warnings: Vec<String>,
}

/// Reads the body of `POST /containers/create`.
///
/// # Errors
/// Names the field that has a wrong type or value, or is not supported.
pub fn read(body: Value, name: &str) -> Result<ContainerCreateRequest, ApiError> {
    ignored::check_types(&body)?;
    let (as_written, warnings) = (as_written::of(&body), ignored::warnings(&body["HostConfig"]));
    let mut wanted = json::typed::<ContainerConfig>(body)?.wanted(name)?;
    wanted.warnings.extend(warnings);
    wanted.warnings.extend(wanted.definition.spec.mounts.iter().filter_map(proto::rules::mount::warning));
    wanted.definition.as_written = as_written;
    Ok(wanted)
}

impl ContainerConfig {
    fn wanted(self, name: &str) -> Result<ContainerCreateRequest, ApiError> {
        let host = self.host_config;
        ignored::check(&host)?;
        let machine = host_config::read(&host)?;
        let ports = ports(&host.port_bindings)?;
        let exposed = self.exposed_ports.keys().map(|text| exposed(text)).collect::<Result<_, _>>()?;
        let mut mounts: Vec<model::Mount> = host.binds.iter().map(|b| bind(b)).collect::<Result<_, _>>()?;
        for volume in mounts.iter_mut().filter(|mount| mount.kind == model::MountKind::Volume) {
            volume.driver.clone_from(&host.volume_driver);
        }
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
        let mut networks = match self.network_disabled {
            true => endpoints(NO_NETWORK, BTreeMap::new()),
            false => endpoints(&host.network_mode, self.networking_config.endpoints_config),
        };
        let of_container = host.network_mode.starts_with("container:") || host.network_mode == "container";
        if of_container && host.publish_all_ports {
            return Err(ApiError::invalid(
                "conflicting options: port publishing and the container type network mode",
            ));
        }
        if let Some((_, first)) = networks.first_mut() {
            // For user-defined networks, Docker's client also repeats the links in the endpoint.
            if first.links.is_empty() {
                first.links = host.links;
            }
            if first.mac.is_empty() {
                first.mac = self.mac_address;
            }
        }
        let spec = model::ContainerSpec {
            image: self.image,
            command: self.entrypoint.0,
            args: self.cmd.0,
            env: self.env,
            dir: std::path::Path::new(&self.working_dir)
                .components()
                .as_path()
                .to_string_lossy()
                .into_owned(),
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
        let limits = model::Resources {
            nano_cpus: host_config::amount("NanoCpus", host.nano_cpus)?,
            memory_bytes: host_config::amount("Memory", host.memory)?,
            // Docker uses -1 for no limit.
            pids: host_config::amount("PidsLimit", host.pids_limit.max(0))?,
        };
        let definition = Definition {
            name: name.strip_prefix('/').unwrap_or(name).to_owned(),
            spec,
            limits,
            networks: networks
                .into_iter()
                .map(|(name, endpoint)| endpoint.on(name))
                .collect::<Result<_, _>>()?,
            ports,
            exposed,
            restart: host.restart_policy.rule()?,
            auto_remove: host.auto_remove,
            ..Definition::new(ContainerId::random())
        };
        let console_size = crate::exec::console_size(&host.console_size);
        let warnings = network_warnings(&definition);
        let options = CreateOptions {
            publish_all: host.publish_all_ports,
            volumes_from: host
                .volumes_from
                .iter()
                .map(|text| volumes_from(text))
                .collect::<Result<_, _>>()?,
            volume_driver: host.volume_driver,
            console_size,
            ..CreateOptions::default()
        };
        Ok(ContainerCreateRequest { definition, options, warnings })
    }
}

/// Parses `NAME[:ro]`.
fn volumes_from(text: &str) -> Result<(String, bool), ApiError> {
    match text.split_once(':').unwrap_or((text, "rw")) {
        (container, mode @ ("ro" | "rw" | "z" | "Z")) => Ok((container.to_owned(), mode == "ro")),
        (_, mode) => Err(ApiError::invalid(format!("invalid mode for volumes-from: {mode}"))),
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

/// The endpoints; first that on the network in `NetworkMode`. As in Docker, that network only counts if no others are
/// listed: it may be one of them by another name, or one that the container was disconnected from.
fn endpoints(mode: &str, mut config: BTreeMap<String, Option<Endpoint>>) -> Vec<(String, Endpoint)> {
    // Clients send these if the user names no network.
    let unnamed = matches!(mode, "" | "default");
    let mode = match mode {
        _ if unnamed => BRIDGE_NETWORK,
        // Docker treats it as a container without a name.
        "container" => OF_CONTAINER,
        named => named,
    };
    if let Some(endpoint) = config.remove("default").filter(|_| unnamed) {
        config.entry(mode.to_owned()).or_insert(endpoint);
    }
    if config.is_empty() || matches!(mode, HOST_NETWORK | NO_NETWORK) || mode.starts_with(OF_CONTAINER) {
        config.entry(mode.to_owned()).or_default();
    }
    let all = config.remove_entry(mode).into_iter().chain(config);
    all.map(|(name, endpoint)| (name, endpoint.unwrap_or_default())).collect()
}

fn exposed(text: &str) -> Result<PortConfig, ApiError> {
    PortConfig::exposed(text).map_err(|why| ApiError::invalid(format!("ExposedPorts {text:?}: {why}")))
}

/// Parses `"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "8080"}]`.
fn ports(bindings: &BTreeMap<String, Option<Vec<PortBinding>>>) -> Result<Vec<PortConfig>, ApiError> {
    let mut ports = Vec::new();
    for (text, bindings) in bindings {
        let bad = |why: &str| ApiError::invalid(format!("HostConfig.PortBindings {text:?}: {why}"));
        let port = PortConfig::exposed(text).map_err(bad)?;
        let mut wanted = Vec::new();
        // No binding stands for any free port.
        let any = [PortBinding::default()];
        for PortBinding { host_ip, host_port } in
            bindings.as_deref().filter(|b| !b.is_empty()).unwrap_or(&any)
        {
            let host_ip = match host_ip.as_str() {
                "" => None,
                text => Some(text.parse::<IpAddr>().map_err(|_| bad("HostIp is an address, or empty"))?),
            };
            let (first, last) =
                host_ports(host_port).ok_or_else(|| bad("HostPort is a number, a range, or empty"))?;
            let last_published = Some(last).filter(|last| *last != first && first != 0);
            wanted.push(PortConfig { published: first, last_published, host_ip, ..port.clone() });
        }
        both_families(&mut wanted);
        ports.extend(wanted);
    }
    Ok(ports)
}

/// The first and last port of `8080` or `8080-8090`; 0 if any will do.
fn host_ports(text: &str) -> Option<(Port, Port)> {
    if text.is_empty() {
        return Some((0, 0));
    }
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some((first.parse().ok()?, last.parse().ok()?)).filter(|(first, last)| first <= last)
}

/// Warnings about network settings that have no effect.
fn network_warnings(definition: &Definition) -> Vec<String> {
    let mode = match definition.network_mode() {
        model::NetworkMode::Host => Some(HOST_NETWORK),
        model::NetworkMode::None => Some(NO_NETWORK),
        model::NetworkMode::Networks | model::NetworkMode::Container(_) => None,
    };
    let discarded = mode.filter(|_| !definition.ports.is_empty());
    let discarded =
        discarded.map(|mode| format!("Published ports are discarded when using {mode} network mode"));
    let options =
        definition.networks.iter().flat_map(|n| interface::warnings(&n.network, n.driver_opts.keys()));
    discarded.into_iter().chain(options).collect()
}

/// Merges "any port on 0.0.0.0" and "any port on ::" into one entry for all addresses, so that both families get the same
/// port.
fn both_families(ports: &mut Vec<PortConfig>) {
    let is_any = |port: &PortConfig, v4: bool| {
        port.host_ip.is_some_and(|ip| ip.is_unspecified() && ip.is_ipv4() == v4)
    };
    while let Some(four) = ports.iter().position(|p| is_any(p, true) && p.published == 0) {
        let Some(six) = ports.iter().position(|p| is_any(p, false) && p.published == 0) else { break };
        ports[four].host_ip = None;
        ports.remove(six);
    }
    let mut seen: Vec<PortConfig> = Vec::new();
    ports.retain(|port| {
        let is_new = !seen.contains(port);
        seen.extend(is_new.then(|| port.clone()));
        is_new
    });
}

#[cfg(test)]
mod tests;
