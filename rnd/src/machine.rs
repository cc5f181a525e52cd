//! Facts about the machine.

use std::{collections::BTreeMap, fs, net::IpAddr, path::Path};

use ipnet::IpNet;
use kernel::{facts::HostFacts, features};
use proto::model::{GenericResources, NodeDescription};

/// Maximum number of subnets that a node reports, since a router may have hundreds of thousands.
const OWN_SUBNETS: usize = 256;

/// Facts that do not change at runtime.
#[derive(Debug, Clone)]
pub struct Machine {
    /// Host name.
    pub hostname: String,
    /// `x86_64`, …
    pub arch: String,
    /// Kernel release.
    pub kernel: String,
    /// Name of the distribution.
    pub os: String,
    /// The distribution's version, such as `12`.
    pub os_version: String,
    /// CPUs.
    pub cpus: u32,
    /// Memory.
    pub memory_bytes: u64,
    /// `1`, `2` or `hybrid`.
    pub cgroup_version: &'static str,
    /// Missing kernel features, each with its consequence.
    pub missing: Vec<String>,
}

impl Machine {
    /// Collects the facts. Tests kernel features in a temporary namespace.
    pub fn detect() -> Self {
        let uname = nix::sys::utsname::uname().ok();
        let field = |f: fn(&nix::sys::utsname::UtsName) -> &std::ffi::OsStr| {
            uname.as_ref().map(|u| f(u).to_string_lossy().into_owned()).unwrap_or_default()
        };
        Self {
            hostname: field(|u| u.nodename()),
            arch: field(|u| u.machine()),
            kernel: field(|u| u.release()),
            os: os_release("PRETTY_NAME=").unwrap_or_else(|| "Linux".into()),
            os_version: os_release("VERSION_ID=").unwrap_or_default(),
            cpus: std::thread::available_parallelism().map_or(1, |n| u32::try_from(n.get()).unwrap_or(1)),
            memory_bytes: memory(),
            cgroup_version: cgroup_version(),
            missing: features::probe().iter().map(ToString::to_string).collect(),
        }
    }

    /// The description of this node for the managers.
    pub fn describe(
        &self,
        advertise: IpAddr,
        data_path: IpAddr,
        labels: BTreeMap<String, String>,
        gossip_port: Option<u16>,
        generic_resources: GenericResources,
    ) -> NodeDescription {
        let facts = HostFacts::read().unwrap_or_default();
        let mtu = facts.device_of(data_path).map(|d| d.mtu);
        NodeDescription {
            hostname: self.hostname.clone(),
            os: "linux".into(),
            arch: self.arch.clone(),
            nano_cpus: u64::from(self.cpus) * 1_000_000_000,
            memory_bytes: self.memory_bytes,
            engine_version: proto::model::engine_version(),
            engine_labels: labels,
            advertise_addr: Some(advertise),
            data_path_addr: Some(data_path),
            underlay_mtu: mtu.unwrap_or(1500),
            missing_features: self.missing.clone(),
            gossip_port,
            generic_resources,
            own_subnets: own_subnets(facts.routes),
            ..NodeDescription::default()
        }
    }
}

/// Subnets that the machine has routes to, largest first, without link-local ones.
fn own_subnets(mut routes: Vec<IpNet>) -> Vec<IpNet> {
    routes.retain(|net| match net.addr() {
        IpAddr::V4(addr) => !addr.is_link_local() && !addr.is_multicast(),
        IpAddr::V6(addr) => !addr.is_unicast_link_local() && !addr.is_multicast(),
    });
    let mut own = IpNet::aggregate(&routes);
    own.sort_by_key(|net| (net.addr().is_ipv6(), net.prefix_len(), *net));
    own.truncate(OWN_SUBNETS);
    own
}

fn os_release(prefix: &str) -> Option<String> {
    let text = fs::read_to_string("/etc/os-release").ok()?;
    Some(text.lines().find_map(|line| line.strip_prefix(prefix))?.trim_matches('"').to_owned())
}

fn memory() -> u64 {
    meminfo("MemTotal:")
}

/// Bytes of memory that are not available to new programs.
pub fn memory_used() -> u64 {
    memory().saturating_sub(meminfo("MemAvailable:"))
}

fn meminfo(key: &str) -> u64 {
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kib = text.lines().find_map(|l| l.strip_prefix(key)?.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) * 1024
}

fn cgroup_version() -> &'static str {
    if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        "2"
    } else if Path::new("/sys/fs/cgroup/unified/cgroup.controllers").exists() {
        "hybrid"
    } else {
        "1"
    }
}

/// Whether IP forwarding is enabled for a family.
pub fn forwards(v4: bool) -> bool {
    let key = if v4 { "ipv4/ip_forward" } else { "ipv6/conf/all/forwarding" };
    // Without the file, the kernel does not support the family.
    fs::read_to_string(format!("/proc/sys/net/{key}")).map_or(!v4, |text| text.trim() != "0")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_machine_names_what_it_reaches_by_itself() {
        let nets = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect::<Vec<IpNet>>();
        let routes = nets(&[
            "192.168.7.0/25",
            "192.168.7.128/25",
            "169.254.0.0/16",
            "10.0.0.0/8",
            "fe80::/64",
            "fd77::/64",
        ]);
        assert_eq!(own_subnets(routes), nets(&["10.0.0.0/8", "192.168.7.0/24", "fd77::/64"]));
        let many = (0..5000u32).map(|n| IpNet::new(IpAddr::V4((n << 9).into()), 24).unwrap()).collect();
        assert_eq!(own_subnets(many).len(), OWN_SUBNETS);
    }
}
