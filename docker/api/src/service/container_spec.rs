//! The container of a service's tasks.

use std::{collections::BTreeMap, net::IpAddr};

use proto::{error::ApiError, model};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    container::security::privileges,
    json::empty,
    service::{
        file_reference::{ConfigReference, SecretReference},
        mount::Mount,
    },
    time,
};

/// The container of a task.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ContainerSpec {
    /// The image.
    #[serde(skip_serializing_if = "empty")]
    pub image: String,
    /// Labels of the container.
    #[serde(skip_serializing_if = "empty")]
    pub labels: BTreeMap<String, String>,
    /// Replaces the image's entrypoint.
    #[serde(skip_serializing_if = "empty")]
    pub command: Vec<String>,
    /// Replaces the image's command.
    #[serde(skip_serializing_if = "empty")]
    pub args: Vec<String>,
    /// Host name.
    #[serde(skip_serializing_if = "empty")]
    pub hostname: String,
    /// `NAME=value`.
    #[serde(skip_serializing_if = "empty")]
    pub env: Vec<String>,
    /// Working directory.
    #[serde(skip_serializing_if = "empty")]
    pub dir: String,
    /// User.
    #[serde(skip_serializing_if = "empty")]
    pub user: String,
    /// Supplementary groups.
    #[serde(skip_serializing_if = "empty")]
    pub groups: Vec<String>,
    /// Settings for SELinux, AppArmor and seccomp.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub privileges: Value,
    /// Whether to add an init process.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub init: Option<bool>,
    /// The signal that stops it.
    #[serde(skip_serializing_if = "empty")]
    pub stop_signal: String,
    /// Whether it has a terminal.
    #[serde(rename = "TTY", skip_serializing_if = "empty")]
    pub tty: bool,
    /// Whether its standard input is kept open.
    #[serde(skip_serializing_if = "empty")]
    pub open_stdin: bool,
    /// Whether its root file system is read-only.
    #[serde(skip_serializing_if = "empty")]
    pub read_only: bool,
    /// Mounts.
    #[serde(skip_serializing_if = "empty")]
    pub mounts: Vec<Mount>,
    /// Time limit for stopping, in ns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_grace_period: Option<i64>,
    /// Its health check. Clients spell this name differently from Docker's API description.
    #[serde(alias = "HealthCheck", skip_serializing_if = "Option::is_none")]
    pub healthcheck: Option<HealthConfig>,
    /// Additional lines for `/etc/hosts`.
    #[serde(skip_serializing_if = "empty")]
    pub hosts: Vec<String>,
    /// DNS settings.
    #[serde(rename = "DNSConfig", skip_serializing_if = "Option::is_none")]
    pub dns_config: Option<DnsConfig>,
    /// Secrets.
    #[serde(skip_serializing_if = "empty")]
    pub secrets: Vec<SecretReference>,
    /// Configs.
    #[serde(skip_serializing_if = "empty")]
    pub configs: Vec<ConfigReference>,
    /// For Windows.
    #[serde(skip_serializing_if = "empty")]
    pub isolation: String,
    /// Kernel parameters.
    #[serde(skip_serializing_if = "empty")]
    pub sysctls: BTreeMap<String, String>,
    /// Additional capabilities.
    #[serde(skip_serializing_if = "empty")]
    pub capability_add: Vec<String>,
    /// Default capabilities that it does not get.
    #[serde(skip_serializing_if = "empty")]
    pub capability_drop: Vec<String>,
    /// Resource limits of its processes.
    #[serde(skip_serializing_if = "empty")]
    pub ulimits: Vec<Ulimit>,
    /// The higher, the earlier it is killed when memory runs out; -1000 to 1000.
    #[serde(skip_serializing_if = "empty")]
    pub oom_score_adj: i64,
}

/// A health check. Times are in ns; 0 for the image's value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct HealthConfig {
    /// `["CMD", …]`, `["CMD-SHELL", "…"]`, `["NONE"]`; empty for the image's.
    #[serde(skip_serializing_if = "empty")]
    pub test: Vec<String>,
    /// Time between two checks.
    #[serde(skip_serializing_if = "empty")]
    pub interval: i64,
    /// Time limit of one check.
    #[serde(skip_serializing_if = "empty")]
    pub timeout: i64,
    /// Failures in a row after which it is unhealthy.
    #[serde(skip_serializing_if = "empty")]
    pub retries: i64,
    /// Time after the start during which failures do not count.
    #[serde(skip_serializing_if = "empty")]
    pub start_period: i64,
    /// Time between two checks during the start period.
    #[serde(skip_serializing_if = "empty")]
    pub start_interval: i64,
}

/// DNS settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DnsConfig {
    /// DNS servers.
    #[serde(skip_serializing_if = "empty")]
    pub nameservers: Vec<String>,
    /// Search domains.
    #[serde(skip_serializing_if = "empty")]
    pub search: Vec<String>,
    /// Resolver options.
    #[serde(skip_serializing_if = "empty")]
    pub options: Vec<String>,
}

/// A resource limit of processes (`getrlimit(2)`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct Ulimit {
    /// `nofile`, …
    pub name: String,
    /// The hard limit.
    pub hard: i64,
    /// The soft limit.
    pub soft: i64,
}

/// Refuses isolation, which is a Windows feature.
///
/// # Errors
/// It is set to anything but `default`.
pub fn isolation(field: &str, value: &str) -> Result<(), ApiError> {
    match value {
        "" | "default" => Ok(()),
        other => Err(ApiError::invalid(format!(
            "{field}: invalid isolation {other:?}: linux only supports 'default'"
        ))
        .help("leave it out: process and hyperv exist only on Windows")),
    }
}

impl TryFrom<HealthConfig> for model::Healthcheck {
    type Error = ApiError;

    fn try_from(h: HealthConfig) -> Result<Self, ApiError> {
        Ok(Self {
            test: h.test,
            interval: time::span("Healthcheck.Interval", h.interval)?,
            timeout: time::span("Healthcheck.Timeout", h.timeout)?,
            retries: u32::try_from(h.retries)
                .map_err(|_| ApiError::invalid(format!("Healthcheck.Retries cannot be {}", h.retries)))?,
            start_period: time::span("Healthcheck.StartPeriod", h.start_period)?,
            start_interval: time::span("Healthcheck.StartInterval", h.start_interval)?,
        })
    }
}

impl From<&model::Healthcheck> for HealthConfig {
    fn from(h: &model::Healthcheck) -> Self {
        Self {
            test: h.test.clone(),
            interval: time::nanos(h.interval),
            timeout: time::nanos(h.timeout),
            retries: i64::from(h.retries),
            start_period: time::nanos(h.start_period),
            start_interval: time::nanos(h.start_interval),
        }
    }
}

impl TryFrom<DnsConfig> for model::DnsConfig {
    type Error = ApiError;

    fn try_from(dns: DnsConfig) -> Result<Self, ApiError> {
        let server = |text: &String| {
            text.parse::<IpAddr>()
                .map_err(|_| ApiError::invalid(format!("invalid IP address in DNSConfig: {text:?}")))
        };
        Ok(Self {
            nameservers: dns.nameservers.iter().map(server).collect::<Result<_, _>>()?,
            search: dns.search,
            options: dns.options,
        })
    }
}

/// A path without a type is a bind mount, as in Docker's services.
fn mount(mut mount: Mount) -> Result<model::Mount, ApiError> {
    if mount.kind.is_empty() && mount.source.starts_with('/') {
        mount.kind = model::MountKind::Bind.to_string();
    }
    mount.try_into()
}

impl TryFrom<ContainerSpec> for model::ContainerSpec {
    type Error = ApiError;

    fn try_from(spec: ContainerSpec) -> Result<Self, ApiError> {
        isolation("ContainerSpec.Isolation", &spec.isolation)?;
        let oom_score_adj = i32::try_from(spec.oom_score_adj).map_err(|_| {
            ApiError::invalid(format!("invalid ContainerSpec.OomScoreAdj: {}", spec.oom_score_adj))
                .help("-1000 to 1000")
        })?;
        let healthcheck = spec.healthcheck.filter(|h| *h != HealthConfig::default());
        let grace = |nanos| time::rounded("ContainerSpec.StopGracePeriod", nanos);
        Ok(Self {
            image: spec.image,
            command: spec.command,
            args: spec.args,
            env: spec.env,
            dir: spec.dir,
            user: spec.user,
            groups: spec.groups,
            hostname: spec.hostname,
            domainname: String::new(),
            labels: spec.labels,
            annotations: BTreeMap::new(),
            mounts: spec.mounts.into_iter().map(mount).collect::<Result<_, _>>()?,
            stop_signal: spec.stop_signal,
            stop_grace_period: spec.stop_grace_period.map(grace).transpose()?,
            tty: spec.tty,
            read_only: spec.read_only,
            init: spec.init,
            cap_add: spec.capability_add,
            cap_drop: spec.capability_drop,
            hosts: spec.hosts,
            dns: spec.dns_config.unwrap_or_default().try_into()?,
            healthcheck: healthcheck.map(model::Healthcheck::try_from).transpose()?,
            sysctls: spec.sysctls,
            ulimits: spec
                .ulimits
                .into_iter()
                .map(|u| model::Ulimit { name: u.name, soft: u.soft, hard: u.hard })
                .collect(),
            pull_auth: None,
            open_stdin: spec.open_stdin,
            stdin_once: false,
            log_driver: None,
            secrets: spec.secrets.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            configs: spec.configs.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            machine: model::MachineAccess { oom_score_adj, ..privileges(&spec.privileges)? },
        })
    }
}

impl From<&model::ContainerSpec> for ContainerSpec {
    fn from(spec: &model::ContainerSpec) -> Self {
        let dns = DnsConfig {
            nameservers: spec.dns.nameservers.iter().map(ToString::to_string).collect(),
            search: spec.dns.search.clone(),
            options: spec.dns.options.clone(),
        };
        Self {
            image: spec.image.clone(),
            labels: spec.labels.clone(),
            command: spec.command.clone(),
            args: spec.args.clone(),
            hostname: spec.hostname.clone(),
            env: spec.env.clone(),
            dir: spec.dir.clone(),
            user: spec.user.clone(),
            groups: spec.groups.clone(),
            privileges: Value::Null,
            init: spec.init,
            stop_signal: spec.stop_signal.clone(),
            tty: spec.tty,
            open_stdin: spec.open_stdin,
            read_only: spec.read_only,
            mounts: spec.mounts.iter().map(Mount::from).collect(),
            stop_grace_period: spec.stop_grace_period.map(time::nanos),
            healthcheck: spec.healthcheck.as_ref().map(HealthConfig::from),
            hosts: spec.hosts.clone(),
            dns_config: Some(dns),
            secrets: spec.secrets.iter().map(Into::into).collect(),
            configs: spec.configs.iter().map(Into::into).collect(),
            isolation: "default".into(),
            sysctls: spec.sysctls.clone(),
            capability_add: spec.cap_add.clone(),
            capability_drop: spec.cap_drop.clone(),
            ulimits: spec
                .ulimits
                .iter()
                .map(|u| Ulimit { name: u.name.clone(), hard: u.hard, soft: u.soft })
                .collect(),
            oom_score_adj: spec.machine.oom_score_adj.into(),
        }
    }
}
