//! Name resolution files of a container: `/etc/hosts`, `/etc/resolv.conf` and `/etc/hostname`.
//!
//! They are written anew at each start. When the networks of a running container or the machine's name servers change, edits by
//! the user are kept. The files are mounted into the container, so they must be overwritten in
//! place, never replaced.

mod edit;
pub mod hosts;
pub mod resolv_conf;

pub use edit::{edit, follow_machine};

use std::{fs::OpenOptions, io, io::Write, os::unix::fs::OpenOptionsExt, path::Path};

use proto::model::{ContainerId, DnsConfig};
use serde::{Deserialize, Serialize};

/// A copy of our `resolv.conf`. If both are still equal, the user has not edited the file.
pub const PRISTINE: &str = "resolv.conf.pristine";
/// The `resolv.conf` to use as soon as the container has a resolver of ours.
pub const WITH_RESOLVER: &str = "resolv.conf.resolver";

/// The DNS servers of a container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NameServers {
    /// Our resolver, in the container's network namespace.
    #[default]
    Resolver,
    /// The host's DNS servers, without those that only the host itself can reach.
    Machine {
        /// Whether the container has IPv6.
        ipv6: bool,
    },
}

/// What a container's `resolv.conf` is made of, besides the machine's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolverSettings {
    /// Those of its user and of the daemon.
    pub given: DnsConfig,
    /// `None` in the machine's network.
    pub servers: Option<NameServers>,
}

/// The container whose network another one shares, and with it host name and files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedNetwork {
    /// That container.
    pub container: ContainerId,
    /// Its host name.
    pub hostname: String,
}

/// The host's files, from which those of containers are made.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Machine {
    /// The host name.
    pub hostname: String,
    /// The host's `/etc/hosts`.
    pub hosts: String,
    /// The host's `/etc/resolv.conf`.
    pub resolv_conf: String,
    /// The same with the upstream servers, if `/etc/resolv.conf` only names a local resolver.
    pub upstream_resolv_conf: String,
}

/// The search domains of containers on this machine, unless `dns` sets others.
pub fn search_domains(dns: &DnsConfig) -> Vec<String> {
    resolv_conf::search(&Machine::detect_resolvers(), dns)
}

/// The address of systemd-resolved, which only the host itself can reach.
const SYSTEMD: &str = "127.0.0.53";
/// The file with the upstream servers of systemd-resolved.
const SYSTEMD_UPSTREAM: &str = "/run/systemd/resolve/resolv.conf";

impl Machine {
    /// Reads the files. Missing ones are empty.
    pub fn detect() -> Self {
        let hostname = read("/proc/sys/kernel/hostname").trim().to_owned();
        Self { hostname, hosts: read("/etc/hosts"), ..Self::detect_resolvers() }
    }

    /// Only those that `resolv.conf` is made of.
    pub fn detect_resolvers() -> Self {
        let resolv_conf = read("/etc/resolv.conf");
        let is_systemd = resolv_conf::servers(&resolv_conf).eq([SYSTEMD]);
        let upstream_resolv_conf = if is_systemd { read(SYSTEMD_UPSTREAM) } else { resolv_conf.clone() };
        Self { upstream_resolv_conf, resolv_conf, ..Self::default() }
    }
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Overwrites a file in place, since it may be mounted; creates it if needed. The file is shortened last: programs in the
/// container may read it at any time, and would not find any name in an empty one.
pub fn write_over(path: &Path, text: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o644).open(path)?;
    file.write_all(text.as_bytes())?;
    file.set_len(text.len() as u64)
}
