//! Converts the flags of `run` and `create` to a request. Pure, except for reading files with variables and labels.

use std::collections::BTreeMap;

use docker_api::{
    container::{
        config::{ContainerConfig, Endpoint, Ipam, NetworkingConfig, Words},
        host_config::{HostConfig, LogConfig, PortBinding},
    },
    service::{mount::Mount, reach},
};
use proto::model::{
    BRIDGE_NETWORK, ContainerSpec, EndpointSettings, EndpointSpec, HOST_NETWORK, Millis, NO_NETWORK,
    PortConfig,
};
use serde_json::{Value, json};

use super::flags::{CreateArgs, NetworkFlags, Stream};
use crate::{
    cmd::service::flags::variables,
    exit::Failure,
    parse::{keyval, shell},
};

/// To which streams the client will attach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attached {
    /// Standard input.
    pub stdin: bool,
    /// Standard output.
    pub stdout: bool,
    /// Standard error.
    pub stderr: bool,
}

impl Attached {
    /// No streams.
    pub const NONE: Self = Self { stdin: false, stdout: false, stderr: false };
}

impl CreateArgs {
    /// The streams for a container in the foreground: those given, or all.
    pub fn attached(&self) -> Attached {
        match self.attach.as_slice() {
            [] => Attached { stdin: self.process.interactive, stdout: true, stderr: true },
            named => Attached {
                stdin: named.contains(&Stream::Stdin),
                stdout: named.contains(&Stream::Stdout),
                stderr: named.contains(&Stream::Stderr),
            },
        }
    }

    /// The body of the request.
    ///
    /// # Errors
    /// Flags contradict each other, or a file with variables or labels cannot be read.
    pub fn config(mut self, attached: Attached) -> Result<ContainerConfig, Failure> {
        let usage = |e: String| Failure::usage("run", e).of_flag();
        let mut words = std::mem::take(&mut self.image_and_command).into_iter();
        let image = words.next().unwrap_or_default();
        let process = self.process;
        let env = variables(&process.env_file, process.env, &|name| std::env::var(name).ok())?;
        // Health check and log driver have the same flags as for services.
        let mut spec = ContainerSpec::default();
        self.health.apply(&mut spec).map_err(usage)?;
        self.log.apply(&mut spec).map_err(usage)?;
        let log = spec.log_driver.unwrap_or_default();
        let mut labels = labels(&process.label_file, &process.label)?;
        self.network.add_rules(&mut labels).map_err(usage)?;
        let (ports, exposed) = self.network.ports();
        let links = self.network.link.iter().map(ToString::to_string).collect();
        let (network_mode, endpoints) = self.network.endpoints().map_err(usage)?;
        let mut host = HostConfig {
            binds: process.volume,
            volumes_from: process.volumes_from,
            volume_driver: process.volume_driver,
            storage_opt: keyval::map(&process.storage_opt),
            runtime: process.runtime,
            annotations: keyval::map(&process.annotation),
            mounts: process.mount.iter().map(Mount::from).collect(),
            tmpfs: process.tmpfs.into_iter().collect(),
            network_mode,
            links,
            port_bindings: ports,
            publish_all_ports: self.network.publish_all,
            restart_policy: self.restart,
            auto_remove: self.rm,
            cap_add: process.cap_add,
            cap_drop: process.cap_drop,
            dns: self.network.dns.iter().map(ToString::to_string).collect(),
            dns_options: self.network.dns_option,
            dns_search: self.network.dns_search,
            extra_hosts: self.network.add_host.iter().map(|line| extra_host(line)).collect(),
            group_add: process.group_add,
            readonly_rootfs: process.read_only,
            sysctls: keyval::map(&process.sysctl),
            init: process.init.then_some(true),
            log_config: LogConfig { kind: log.name, config: log.options },
            ..HostConfig::default()
        };
        self.limits.apply(&mut host);
        self.privileges.apply(&mut host);
        let entrypoint = process.entrypoint.as_deref().map(shell::entrypoint);
        Ok(ContainerConfig {
            hostname: process.hostname,
            domainname: process.domainname,
            user: process.user,
            attach_stdin: attached.stdin,
            attach_stdout: attached.stdout,
            attach_stderr: attached.stderr,
            tty: process.tty,
            open_stdin: process.interactive,
            stdin_once: process.interactive && attached.stdin,
            env,
            cmd: Words(words.collect()),
            entrypoint: Words(entrypoint.transpose().map_err(usage)?.unwrap_or_default()),
            image,
            labels,
            exposed_ports: exposed,
            working_dir: process.workdir,
            stop_signal: process.stop_signal,
            stop_timeout: process.stop_timeout.map(seconds),
            healthcheck: spec.healthcheck.as_ref().map(Into::into),
            host_config: host,
            networking_config: NetworkingConfig { endpoints_config: endpoints },
            ..ContainerConfig::default()
        })
    }
}

/// The labels from `--label-file` and `--label`; the latter take precedence.
fn labels(files: &[String], given: &[(String, String)]) -> Result<BTreeMap<String, String>, Failure> {
    let mut all = BTreeMap::new();
    for path in files {
        let text = crate::text_file::read_assignments(path)
            .map_err(|why| Failure::local(format!("--label-file: {why}")))?;
        // A name without `=` has an empty value.
        let lines = keyval::environment_file(&text, &|_| Some(String::new()));
        let lines = lines.map_err(|e| Failure::local(format!("--label-file {path}: {e}")))?;
        let pairs = lines.iter().filter_map(|line| line.split_once('='));
        all.extend(pairs.map(|(key, value)| (key.to_owned(), value.to_owned())));
    }
    all.extend(keyval::map(given));
    Ok(all)
}

/// In seconds for the API; -1 for no limit.
pub fn seconds(span: Millis) -> i64 {
    if span == Millis::UNLIMITED { -1 } else { i64::try_from(span.0 / 1000).unwrap_or(i64::MAX) }
}

/// Converts a line of `/etc/hosts` to `name:address`.
fn extra_host(line: &str) -> String {
    line.split_once(' ').map_or_else(|| line.to_owned(), |(addr, name)| format!("{name}:{addr}"))
}

type Bindings = BTreeMap<String, Option<Vec<PortBinding>>>;

impl NetworkFlags {
    /// Adds the labels for the rules of its border.
    fn add_rules(&self, labels: &mut BTreeMap<String, String>) -> Result<(), String> {
        // The addresses of a container's ports are in Docker's own fields.
        let ports = self.publish.iter().flatten().map(|port| PortConfig { host_ip: None, ..port.clone() });
        let endpoint = EndpointSpec {
            ports: ports.filter(|port| port.from.is_some()).collect(),
            callers: (self.isolate || !self.allow_from.is_empty()).then(|| self.allow_from.clone()),
            ..EndpointSpec::default()
        };
        labels.extend(reach::labels(&endpoint));
        self.policy.apply(labels);
        self.allow_to.apply(labels)
    }

    /// The first network, and all networks. As in Docker, flags such as `--ip` refer to the first network.
    fn endpoints(&mut self) -> Result<(String, BTreeMap<String, Option<Endpoint>>), String> {
        let mut networks = std::mem::take(&mut self.network);
        let is_apart = |n: &EndpointSettings| !is_own(n) && n.network != BRIDGE_NETWORK;
        if networks.iter().any(is_own) && networks.iter().any(is_apart) {
            return Err(
                "conflicting options: cannot attach both user-defined and non-user-defined network-modes"
                    .into(),
            );
        }
        let is_unnamed = networks.is_empty();
        if is_unnamed {
            networks.push(EndpointSettings { network: "default".into(), ..EndpointSettings::default() });
        }
        if let Some(first) = networks.first_mut() {
            self.apply(first)?;
        }
        let first = networks.first().map(|n| n.network.clone()).unwrap_or_default();
        let mut endpoints = BTreeMap::new();
        for network in networks {
            let name = network.network.clone();
            let endpoint = endpoint(network);
            // If nothing but the network's name is given, the network mode is enough.
            if is_unnamed && endpoint == Endpoint::default() {
                return Ok((String::new(), endpoints));
            }
            if endpoints.insert(name.clone(), Some(endpoint)).is_some() {
                return Err(format!("network {name:?} is specified multiple times"));
            }
        }
        Ok((first, endpoints))
    }

    /// Applies these flags to the first network. Docker's message if something is given twice.
    fn apply(&mut self, first: &mut EndpointSettings) -> Result<(), String> {
        let has = |v4: bool| first.addrs.iter().any(|addr| addr.is_ipv4() == v4);
        let (aliases, link_local) = (&self.network_alias, &self.link_local_ip);
        let said_twice = [
            (!aliases.is_empty() && !first.aliases.is_empty(), "--network-alias", "alias"),
            (self.ip.is_some() && has(true), "--ip", "IPv4 address"),
            (self.ip6.is_some() && has(false), "--ip6", "IPv6 address"),
            (self.mac_address.is_some() && first.mac.is_some(), "--mac-address", "MAC address"),
            (
                !link_local.is_empty() && !first.link_local.is_empty(),
                "--link-local-ip",
                "link-local IP addresses",
            ),
        ];
        if let Some((_, flag, what)) = said_twice.into_iter().find(|(is_twice, ..)| *is_twice) {
            return Err(format!("conflicting options: cannot specify both {flag} and per-network {what}"));
        }
        first.aliases.append(&mut self.network_alias);
        first.addrs.extend(self.ip.into_iter().chain(self.ip6));
        first.mac = self.mac_address.or(first.mac);
        first.link_local.append(&mut self.link_local_ip);
        // On other networks, links belong to the container.
        if is_own(first) {
            first.links.append(&mut self.link);
        }
        Ok(())
    }

    /// Published ports. Containers have no routing mesh, so ports are published on this machine only. Docker's clients send
    /// the ports a second time as exposed ports.
    fn ports(&self) -> (Bindings, BTreeMap<String, Value>) {
        let mut bindings = Bindings::new();
        for port in self.publish.iter().flatten() {
            let host_ip = port.host_ip.map(|ip| ip.to_string()).unwrap_or_default();
            let binding = PortBinding { host_ip, host_port: port.host_port() };
            let bound = bindings.entry(format!("{}/{}", port.target, port.protocol)).or_default();
            bound.get_or_insert_default().push(binding);
        }
        let exposed = self.expose.iter().flatten().map(|(port, protocol)| format!("{port}/{protocol}"));
        let exposed = bindings.keys().cloned().chain(exposed).map(|port| (port, json!({}))).collect();
        (bindings, exposed)
    }
}

/// Whether it is a user-defined network, on which containers can use names.
fn is_own(settings: &EndpointSettings) -> bool {
    let name = settings.network.as_str();
    !matches!(name, "default" | BRIDGE_NETWORK | HOST_NETWORK | NO_NETWORK) && !name.starts_with("container:")
}

fn endpoint(settings: EndpointSettings) -> Endpoint {
    let address = |v6: bool| {
        let found = settings.addrs.iter().find(|addr| addr.is_ipv6() == v6);
        found.map(ToString::to_string).unwrap_or_default()
    };
    Endpoint {
        ipam: Ipam {
            v4: address(false),
            v6: address(true),
            link_local: settings.link_local.iter().map(ToString::to_string).collect(),
        },
        aliases: settings.aliases,
        mac: settings.mac.map(|mac| mac.to_string()).unwrap_or_default(),
        gateway_priority: settings.gateway_priority,
        links: settings.links.iter().map(ToString::to_string).collect(),
        driver_opts: settings.driver_opts,
    }
}

#[cfg(test)]
mod tests;
