//! Information about the daemon and its host.

pub mod disk_usage;
pub mod event;

use std::collections::BTreeMap;

use proto::model::{DRIVERS, GenericResources, LOG_DRIVERS, Timestamp, go_arch};
use serde::{Deserialize, Serialize};

use crate::{
    json::empty,
    request::version::ApiVersion,
    rn::{MemberExtra, VersionExtra},
    service::generic::{self, GenericResource},
    swarm::ClusterInfo,
    time,
};

/// The first release of Docker with [`ApiVersion::NEWEST`]. Tools compare the version with Docker's, and refuse a low one.
pub const DOCKER_VERSION: &str = "29.0.0";

/// The answer to `GET /version`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SystemVersion {
    /// Its vendor.
    pub platform: PlatformName,
    /// Its components.
    pub components: Vec<ComponentVersion>,
    /// Its version.
    pub version: String,
    /// The newest API version that it supports.
    pub api_version: String,
    /// The oldest API version that it supports.
    #[serde(rename = "MinAPIVersion")]
    pub min_api_version: String,
    /// The commit from which it was built.
    pub git_commit: String,
    /// The version of Go in Docker; empty here.
    pub go_version: String,
    /// `linux`.
    pub os: String,
    /// The architecture as Go names it: `amd64`, `arm64`.
    pub arch: String,
    /// The kernel's version.
    pub kernel_version: String,
    /// When it was built; unknown.
    pub build_time: String,
    /// Fields that Docker does not have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rn: Option<VersionExtra>,
}

impl SystemVersion {
    /// The daemon's own version, whether it is rnd or dockerd.
    pub fn own(&self) -> &str {
        self.rn.as_ref().map(|rn| &rn.version).filter(|own| !own.is_empty()).unwrap_or(&self.version)
    }
}

/// The vendor of a daemon.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PlatformName {
    /// The name.
    pub name: String,
}

/// A component of a daemon.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ComponentVersion {
    /// Its name; clients look for `Engine`.
    pub name: String,
    /// Its version.
    pub version: String,
    /// Details that clients print.
    pub details: BTreeMap<String, String>,
}

/// The data for [`version`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Build {
    /// Its version.
    pub version: String,
    /// The commit from which it was built.
    pub git_commit: String,
    /// The architecture as in `uname -m`.
    pub arch: String,
    /// The kernel's release.
    pub kernel: String,
    /// When it was started.
    pub started_at: Timestamp,
}

/// `GET /version`.
pub fn version(build: &Build) -> SystemVersion {
    let (newest, oldest) = (ApiVersion::NEWEST.to_string(), ApiVersion::OLDEST.to_string());
    let arch = go_arch(&build.arch).to_owned();
    let details = [
        ("ApiVersion", newest.clone()),
        ("Arch", arch.clone()),
        ("BuildTime", String::new()),
        ("Experimental", "false".into()),
        ("GitCommit", build.git_commit.clone()),
        ("GoVersion", String::new()),
        ("KernelVersion", build.kernel.clone()),
        ("MinAPIVersion", oldest.clone()),
        ("Os", "linux".into()),
    ];
    SystemVersion {
        platform: PlatformName { name: "rn".into() },
        components: vec![
            ComponentVersion {
                name: "Engine".into(),
                version: DOCKER_VERSION.into(),
                details: details.into_iter().map(|(key, value)| (key.to_owned(), value)).collect(),
            },
            ComponentVersion { name: "rn".into(), version: build.version.clone(), details: BTreeMap::new() },
        ],
        version: DOCKER_VERSION.into(),
        api_version: newest,
        min_api_version: oldest,
        git_commit: build.git_commit.clone(),
        go_version: String::new(),
        os: "linux".into(),
        arch,
        kernel_version: build.kernel.clone(),
        build_time: String::new(),
        rn: Some(VersionExtra {
            version: build.version.clone(),
            started_at: time::rfc3339(build.started_at),
        }),
    }
}

/// The answer to `GET /info`. The fields that say which limits are supported are true for those that rn enforces.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SystemInfo {
    #[serde(rename = "ID")]
    pub id: String,
    pub containers: u32,
    pub containers_running: u32,
    pub containers_paused: u32,
    pub containers_stopped: u32,
    pub images: u32,
    pub driver: String,
    pub driver_status: Vec<(String, String)>,
    pub plugins: PluginsInfo,
    pub memory_limit: bool,
    pub swap_limit: bool,
    pub cpu_cfs_period: bool,
    pub cpu_cfs_quota: bool,
    #[serde(rename = "CPUShares")]
    pub cpu_shares: bool,
    #[serde(rename = "CPUSet")]
    pub cpu_set: bool,
    pub pids_limit: bool,
    #[serde(rename = "IPv4Forwarding")]
    pub ipv4_forwarding: bool,
    pub bridge_nf_iptables: bool,
    pub bridge_nf_ip6tables: bool,
    pub debug: bool,
    pub oom_kill_disable: bool,
    #[serde(rename = "NFd")]
    pub n_fd: u32,
    #[serde(rename = "NGoroutines")]
    pub n_goroutines: u32,
    #[serde(rename = "NEventsListener")]
    pub n_events_listener: u32,
    pub system_time: String,
    pub logging_driver: String,
    pub cgroup_driver: String,
    pub cgroup_version: String,
    pub kernel_version: String,
    pub operating_system: String,
    #[serde(rename = "OSVersion")]
    pub os_version: String,
    #[serde(rename = "OSType")]
    pub os_type: String,
    pub architecture: String,
    pub index_server_address: String,
    pub registry_config: RegistryConfig,
    #[serde(rename = "NCPU")]
    pub n_cpu: u32,
    pub mem_total: u64,
    pub generic_resources: Vec<GenericResource>,
    pub docker_root_dir: String,
    pub http_proxy: String,
    pub https_proxy: String,
    pub no_proxy: String,
    pub name: String,
    pub labels: Vec<String>,
    pub experimental_build: bool,
    pub server_version: String,
    pub runtimes: BTreeMap<String, RuntimeInfo>,
    pub default_runtime: String,
    pub swarm: SwarmInfo,
    pub live_restore_enabled: bool,
    pub isolation: String,
    pub init_binary: String,
    pub containerd_commit: Commit,
    pub runc_commit: Commit,
    pub init_commit: Commit,
    pub security_options: Vec<String>,
    #[serde(rename = "CDISpecDirs")]
    pub cdi_spec_dirs: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub discovered_devices: Vec<serde_json::Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub firewall_backend: Option<FirewallInfo>,
    pub warnings: Vec<String>,
}

/// How packets are routed to containers and filtered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct FirewallInfo {
    /// `nftables`.
    pub driver: String,
    /// Further details that clients print: names and values.
    pub info: Vec<(String, String)>,
}

/// Drivers by kind.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PluginsInfo {
    pub volume: Vec<String>,
    pub network: Vec<String>,
    pub authorization: Vec<String>,
    pub log: Vec<String>,
}

/// Settings for registries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RegistryConfig {
    #[serde(rename = "InsecureRegistryCIDRs")]
    pub insecure_registry_cidrs: Vec<String>,
    pub index_configs: BTreeMap<String, serde_json::Value>,
    pub mirrors: Vec<String>,
}

/// The runtime for containers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RuntimeInfo {
    /// The program.
    pub path: String,
}

/// A component's version, which Docker gives as a commit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Commit {
    /// The commit.
    #[serde(rename = "ID")]
    pub id: String,
}

/// This node's membership in a swarm.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SwarmInfo {
    /// Its id.
    #[serde(rename = "NodeID")]
    pub node_id: String,
    /// The address at which other nodes reach it.
    pub node_addr: String,
    /// `inactive`, `pending`, `active`, `locked`, `error`.
    pub local_node_state: String,
    /// Whether it is a manager.
    pub control_available: bool,
    /// What is wrong, if anything.
    pub error: String,
    /// Managers that it knows.
    pub remote_managers: Option<Vec<PeerNode>>,
    /// Number of nodes; only on managers.
    #[serde(skip_serializing_if = "empty")]
    pub nodes: u32,
    /// Number of managers.
    #[serde(skip_serializing_if = "empty")]
    pub managers: u32,
    /// The swarm; only on managers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterInfo>,
    /// Fields that Docker does not have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rn: Option<MemberExtra>,
}

/// A manager.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PeerNode {
    /// Its id.
    #[serde(rename = "NodeID")]
    pub node_id: String,
    /// Its address and port.
    pub addr: String,
}

/// The data for [`info`].
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Facts {
    /// The daemon.
    pub build: Build,
    /// Its permanent id.
    pub id: String,
    /// The host name.
    pub name: String,
    /// The Linux distribution.
    pub os: String,
    /// Its version.
    pub os_version: String,
    /// Number of processors.
    pub cpus: u32,
    /// Memory in bytes.
    pub memory_bytes: u64,
    /// The daemon's data directory.
    pub data_root: String,
    /// `1`, `2` or `hybrid`.
    pub cgroup_version: String,
    /// Number of containers in any state.
    pub containers: u32,
    /// Number of running containers, without paused ones.
    pub running: u32,
    /// Number of paused containers.
    pub paused: u32,
    /// Number of images.
    pub images: u32,
    /// Plugins that provide local networks.
    pub network_plugins: Vec<String>,
    /// Volume plugins that have answered.
    pub volume_plugins: Vec<String>,
    pub log_plugins: Vec<String>,
    pub open_files: u32,
    pub async_tasks: u32,
    pub cdi_spec_dirs: Vec<String>,
    pub cdi_devices: Vec<String>,
    /// Registries that may be used without TLS or with any certificate.
    pub insecure_registries: Vec<String>,
    /// Mirrors of Docker Hub, as URLs.
    pub registry_mirrors: Vec<String>,
    /// The proxy for `http://` registries, without its password; empty for none.
    pub http_proxy: String,
    /// The proxy for `https://` registries.
    pub https_proxy: String,
    /// Registries that are used without a proxy.
    pub no_proxy: String,
    /// Engine labels, `key=value`.
    pub labels: Vec<String>,
    /// The default log driver.
    pub logging_driver: String,
    /// Its generic resources.
    pub generic_resources: GenericResources,
    /// Whether debug logging is on.
    pub debug: bool,
    /// What confines containers by default: `name=seccomp,profile=builtin`.
    pub security_options: Vec<String>,
    /// The cgroup controllers that it lacks, of `memory`, `cpu`, `cpuset` and `pids`.
    pub missing_controllers: Vec<&'static str>,
    /// Whether IPv4 forwarding is on.
    pub ipv4_forwarding: bool,
    /// Where virtual IPs are translated: `sockets`, or `nftables` and possibly why.
    pub virtual_addresses: String,
    /// Whether the routing mesh has its fast path: `on`, or `off` and possibly why.
    pub mesh_fast_path: String,
    /// Warnings for the administrator.
    pub warnings: Vec<String>,
    /// Its membership in a swarm.
    pub swarm: SwarmInfo,
}

/// `GET /info`; `now` is the current time.
pub fn info(facts: Facts, now: Timestamp) -> SystemInfo {
    let words = |words: &[&str]| words.iter().map(|w| (*w).to_owned()).collect::<Vec<_>>();
    let has = |controller| !facts.missing_controllers.contains(&controller);
    let index = |name: &str, mirrors: &[String], secure: bool| {
        (
            name.to_owned(),
            serde_json::json!({"Name": name, "Mirrors": mirrors, "Secure": secure, "Official": secure}),
        )
    };
    let (subnets, insecure): (Vec<_>, Vec<_>) =
        facts.insecure_registries.into_iter().partition(|name| name.contains('/'));
    let insecure = insecure.iter().map(|name| index(name, &[], false));
    let mirrors =
        Vec::from_iter(facts.registry_mirrors.iter().map(|url| format!("{}/", url.trim_end_matches('/'))));
    SystemInfo {
        id: facts.id,
        containers: facts.containers,
        containers_running: facts.running,
        containers_paused: facts.paused,
        containers_stopped: facts.containers.saturating_sub(facts.running + facts.paused),
        images: facts.images,
        driver: "overlay2".into(),
        plugins: PluginsInfo {
            volume: [words(&["local"]), facts.volume_plugins].concat(),
            network: DRIVERS.iter().map(|row| row.name.to_owned()).chain(facts.network_plugins).collect(),
            authorization: Vec::new(),
            log: [words(&LOG_DRIVERS), facts.log_plugins].concat(),
        },
        cdi_spec_dirs: facts.cdi_spec_dirs,
        discovered_devices: facts
            .cdi_devices
            .iter()
            .map(|name| serde_json::json!({"Source": "cdi", "ID": name}))
            .collect(),
        memory_limit: has("memory"),
        swap_limit: has("memory"),
        cpu_cfs_period: has("cpu"),
        cpu_cfs_quota: has("cpu"),
        cpu_shares: has("cpu"),
        cpu_set: has("cpuset"),
        pids_limit: has("pids"),
        ipv4_forwarding: facts.ipv4_forwarding,
        debug: facts.debug,
        n_fd: facts.open_files,
        n_goroutines: facts.async_tasks,
        system_time: time::rfc3339(now),
        logging_driver: facts.logging_driver,
        cgroup_driver: "cgroupfs".into(),
        // Docker knows only "1" and "2"; a hybrid host uses version 1 for limits.
        cgroup_version: if facts.cgroup_version == "2" { "2" } else { "1" }.into(),
        kernel_version: facts.build.kernel,
        operating_system: facts.os,
        os_version: facts.os_version,
        os_type: "linux".into(),
        architecture: facts.build.arch,
        index_server_address: "https://index.docker.io/v1/".into(),
        registry_config: RegistryConfig {
            insecure_registry_cidrs: [words(&["::1/128", "127.0.0.0/8"]), subnets].concat(),
            index_configs: insecure.chain([index("docker.io", &mirrors, true)]).collect(),
            mirrors,
        },
        n_cpu: facts.cpus,
        mem_total: facts.memory_bytes,
        generic_resources: generic::listed(&facts.generic_resources),
        docker_root_dir: facts.data_root,
        http_proxy: facts.http_proxy,
        https_proxy: facts.https_proxy,
        no_proxy: facts.no_proxy,
        labels: facts.labels,
        name: facts.name,
        server_version: DOCKER_VERSION.into(),
        runtimes: BTreeMap::from([("rn-shim".to_owned(), RuntimeInfo { path: "rn-shim".into() })]),
        default_runtime: "rn-shim".into(),
        swarm: facts.swarm,
        // Containers keep running when the daemon stops.
        live_restore_enabled: true,
        init_binary: "tini".into(),
        security_options: facts.security_options,
        firewall_backend: Some(FirewallInfo {
            driver: "nftables".into(),
            info: vec![
                ("Virtual Addresses".into(), facts.virtual_addresses),
                ("Mesh Fast Path".into(), facts.mesh_fast_path),
                // Earlier releases could have one, and scripts may look for the line.
                ("Mesh Flowtable".into(), "off".into()),
            ],
        }),
        warnings: facts.warnings,
        ..SystemInfo::default()
    }
}

/// The value of the header `Swarm` in the answer to a ping; `state` as in [`SwarmInfo::local_node_state`].
pub fn swarm_header(state: &str, is_manager: bool) -> String {
    match (state, is_manager) {
        ("active", true) => "active/manager".into(),
        ("active", false) => "active/worker".into(),
        (state, _) => state.into(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn clients_find_what_they_print() {
        let build = Build { version: "0.1.0".into(), arch: "x86_64".into(), ..Build::default() };
        let json = serde_json::to_value(version(&build)).unwrap();
        assert_eq!(json["Components"][0]["Name"], "Engine");
        assert_eq!(json["Components"][0]["Details"]["Arch"], "amd64");
        assert_eq!(json["MinAPIVersion"], "1.24");
    }

    #[test]
    fn a_node_outside_any_swarm_says_so() {
        assert_eq!(swarm_header("inactive", false), "inactive");
        assert_eq!(swarm_header("active", true), "active/manager");
        let swarm = SwarmInfo { local_node_state: "inactive".into(), ..SwarmInfo::default() };
        let facts = Facts { containers: 4, running: 1, paused: 1, swarm, ..Facts::default() };
        let json = serde_json::to_value(info(facts, Timestamp(0))).unwrap();
        assert_eq!(
            (json["ContainersStopped"].clone(), json["Swarm"]["LocalNodeState"].clone()),
            (2.into(), "inactive".into())
        );
        assert_eq!(json["Swarm"]["RemoteManagers"], serde_json::Value::Null);
        assert!(json["Swarm"].get("Cluster").is_none());
        // Docker's client prints a warning for each of these that is missing.
        for switch in ["MemoryLimit", "SwapLimit", "CpuCfsQuota", "CPUShares", "CPUSet", "PidsLimit"] {
            assert_eq!(json[switch], true, "{switch}");
        }
    }
}
