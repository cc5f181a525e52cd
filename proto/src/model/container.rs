//! Container specs, shared by tasks of services and containers that users start by hand.

use std::{collections::BTreeMap, fmt, net::IpAddr, str::FromStr};

use super::{ConfigId, FileReference, LogDriver, MachineAccess, Millis, Mount, SecretId};

/// A health check. `test` as in Docker: `["NONE"]`, `["CMD", …]`, `["CMD-SHELL", "…"]`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Healthcheck {
    /// The command.
    pub test: Vec<String>,
    /// Time between checks; 0 = 30 s.
    pub interval: Millis,
    /// Timeout of one check; 0 = 30 s.
    pub timeout: Millis,
    /// Consecutive failures after which the container is unhealthy; 0 = 3.
    pub retries: u32,
    /// Failures during this time after the start do not count.
    pub start_period: Millis,
    /// Time between checks during the start period; 0 = 5 s.
    pub start_interval: Millis,
}

/// A resource limit (setrlimit(2)).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ulimit {
    /// `nofile`, `nproc`, …
    pub name: String,
    /// Soft limit.
    pub soft: i64,
    /// Hard limit.
    pub hard: i64,
}

/// `name=soft[:hard]`; -1 is unlimited.
impl FromStr for Ulimit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bad = || format!("invalid ulimit argument: {text}: write name=soft[:hard]");
        let (name, limits) = text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or_else(bad)?;
        let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
        let number = |text: &str| text.parse::<i64>().map_err(|_| bad());
        Ok(Self { name: name.to_owned(), soft: number(soft)?, hard: number(hard)? })
    }
}

/// DNS settings of a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct DnsConfig {
    /// Name servers to use instead of the host's.
    pub nameservers: Vec<IpAddr>,
    /// Search domains.
    pub search: Vec<String>,
    /// resolv.conf options.
    pub options: Vec<String>,
}

impl DnsConfig {
    /// This configuration, with empty fields filled from `defaults`.
    #[must_use]
    pub fn or(&self, defaults: &Self) -> Self {
        fn first<T: Clone>(one: &[T], other: &[T]) -> Vec<T> {
            if one.is_empty() { other } else { one }.to_vec()
        }
        Self {
            nameservers: first(&self.nameservers, &defaults.nameservers),
            search: first(&self.search, &defaults.search),
            options: first(&self.options, &defaults.options),
        }
    }
}

/// Credentials for pulling an image.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct RegistryAuth {
    /// The registry, `host[:port]`. The password is sent to no other.
    pub server: String,
    /// The user.
    pub username: String,
    /// The password or a token.
    pub password: String,
}

impl fmt::Debug for RegistryAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegistryAuth")
            .field("server", &self.server)
            .field("username", &self.username)
            .finish_non_exhaustive()
    }
}

/// What to run in a container, and how.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerSpec {
    /// Image reference.
    pub image: String,
    /// Replaces the image's entrypoint and command. One empty string means: no entrypoint (as in Docker's API).
    pub command: Vec<String>,
    /// Replaces the image's command.
    pub args: Vec<String>,
    /// `NAME=value`.
    pub env: Vec<String>,
    /// Working directory.
    pub dir: String,
    /// `user[:group]`, names or numbers.
    pub user: String,
    /// Supplementary groups.
    pub groups: Vec<String>,
    /// Host name; empty = the short container id.
    pub hostname: String,
    /// Domain name; empty = what follows the first dot of the host name, if anything.
    pub domainname: String,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Annotations in its OCI configuration. Only containers started by hand have them.
    pub annotations: BTreeMap<String, String>,
    /// Mounts.
    pub mounts: Vec<Mount>,
    /// Signal name or number; empty = the image's, else SIGTERM.
    pub stop_signal: String,
    /// Time between the stop signal and SIGKILL; none = 10 s.
    pub stop_grace_period: Option<Millis>,
    /// Allocate a terminal.
    pub tty: bool,
    /// Root file system read-only.
    pub read_only: bool,
    /// Run an init process that reaps zombies.
    pub init: Option<bool>,
    /// Capabilities added to the default set.
    pub cap_add: Vec<String>,
    /// Capabilities removed from the default set.
    pub cap_drop: Vec<String>,
    /// `ip host…` lines for /etc/hosts.
    pub hosts: Vec<String>,
    /// DNS settings.
    pub dns: DnsConfig,
    /// Health check; none = the image's.
    pub healthcheck: Option<Healthcheck>,
    /// Namespaced sysctls.
    pub sysctls: BTreeMap<String, String>,
    /// Limits.
    pub ulimits: Vec<Ulimit>,
    /// Credentials for the image's registry; none = anonymous.
    pub pull_auth: Option<RegistryAuth>,
    /// Keep standard input open.
    pub open_stdin: bool,
    /// Close standard input when the first client that attached to it disconnects.
    pub stdin_once: bool,
    /// Log driver; none = the node's default.
    pub log_driver: Option<LogDriver>,
    /// Secrets, mounted as files below `/run/secrets` or at a given path.
    pub secrets: Vec<FileReference<SecretId>>,
    /// Configs, mounted as files.
    pub configs: Vec<FileReference<ConfigId>>,
    /// Access to the host. Tasks of services can have little of it.
    pub machine: MachineAccess,
}

impl ContainerSpec {
    /// The time between the stop signal and SIGKILL, unless the spec says otherwise.
    pub const DEFAULT_GRACE_PERIOD: Millis = Millis::secs(10);

    /// Whether its sysctls disable IPv6.
    pub fn disables_ipv6(&self) -> bool {
        let off = |key: &str| self.sysctls.get(key).is_some_and(|value| value.trim() == "1");
        off("net.ipv6.conf.all.disable_ipv6") || off("net.ipv6.conf.default.disable_ipv6")
    }
}
