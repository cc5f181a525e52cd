//! Formats information about the daemon and the client.

use docker_api::{
    swarm::ClusterInfo,
    system::{SwarmInfo, SystemInfo, SystemVersion},
    time::NEVER,
};
use serde_json::{Value, json};

use super::Object;
use crate::output::{listing::Row, omitted, time, units};

/// Information about this program.
pub struct ClientVersion {
    /// Its version.
    pub version: String,
    /// The API version used with the daemon.
    pub api_version: String,
    /// The commit from which it was built.
    pub git_commit: String,
    /// `linux`.
    pub os: String,
    /// The architecture as Go names it.
    pub arch: String,
}

impl ClientVersion {
    fn json(&self) -> Value {
        Object::default()
            .with("Version", self.version.as_str())
            .with("ApiVersion", self.api_version.as_str())
            .with("GitCommit", self.git_commit.as_str())
            .with("Os", self.os.as_str())
            .with("Arch", self.arch.as_str())
            // Templates for Docker's client use this name.
            .with(&omitted::marked("APIVersion"), self.api_version.as_str())
            .into()
    }

    /// `version`: the client's part.
    pub fn text(&self) -> String {
        let platform = format!("{}/{}", self.os, self.arch);
        side(&[
            ("Client", ""),
            ("Version", &self.version),
            ("API version", &self.api_version),
            ("Git commit", &self.git_commit),
            ("OS/Arch", &platform),
        ])
    }
}

/// Lines with names and values below a heading; unknown values are omitted.
fn side(lines: &[(&str, &str)]) -> String {
    let mut text = String::new();
    for (k, (name, value)) in lines.iter().enumerate() {
        match k {
            0 => text += &format!("{name}:\n"),
            _ if value.is_empty() => {}
            _ => text += &format!(" {:<16}{value}\n", format!("{name}:")),
        }
    }
    text
}

/// `version`: the daemon's part.
pub fn server(version: &SystemVersion) -> String {
    let started = version.rn.as_ref().map_or("", |rn| &rn.started_at);
    side(&[
        ("Server", ""),
        ("Version", version.own()),
        ("API version", &version.api_version),
        ("Git commit", &version.git_commit),
        ("OS/Arch", &format!("{}/{}", version.os, version.arch)),
        ("Kernel", &version.kernel_version),
        ("Started", if started == NEVER { "" } else { started }),
    ])
}

/// `version --format`. The API has the version of Docker that it imitates, but scripts that use rnctl compare rn's own.
pub fn versions(client: &ClientVersion, server: Option<&Row>) -> Row {
    let server = server.map_or(Value::Null, |server| {
        let mut server = server.clone();
        if let Some(own) = server.get("Rn").and_then(|rn| rn.get("Version")).cloned() {
            server.insert("Version".into(), own);
        }
        omitted::go_names(&mut server, &[("ApiVersion", "APIVersion")]);
        server.into()
    });
    Object::default().with("Client", client.json()).with("Server", server).build()
}

/// `info --format`: the daemon's answer, and information about this program.
pub fn info(mut info: Row, client: &ClientVersion) -> Row {
    omitted::complete(&mut info, &json!({"Swarm": {"Nodes": 0, "Managers": 0, "Cluster": null}}));
    let names = [
        ("HttpProxy", "HTTPProxy"),
        ("HttpsProxy", "HTTPSProxy"),
        ("CpuCfsPeriod", "CPUCfsPeriod"),
        ("CpuCfsQuota", "CPUCfsQuota"),
        ("BridgeNfIp6tables", "BridgeNfIP6tables"),
    ];
    omitted::go_names(&mut info, &names);
    info.insert("ClientInfo".into(), client.json());
    info
}

/// Lines with names and values, indented by one space per level, as in `docker info`.
#[derive(Default)]
struct Text(String);

impl Text {
    fn put(&mut self, indent: usize, name: &str, value: impl ToString) {
        let line = format!("{}{name}: {}", " ".repeat(indent), value.to_string());
        self.0 += line.trim_end();
        self.0.push('\n');
    }

    /// Omits empty values.
    fn some(&mut self, indent: usize, name: &str, value: &str) {
        if !value.is_empty() {
            self.put(indent, name, value);
        }
    }

    /// A heading, followed by one line per value.
    fn list(&mut self, indent: usize, name: &str, values: &[String]) {
        if !values.is_empty() {
            self.put(indent, name, "");
        }
        for value in values {
            self.0 += &format!("{}{value}\n", " ".repeat(indent + 1));
        }
    }
}

/// `info` as text (docker/cli `prettyPrintInfo`), without warnings, which go to standard error.
pub fn info_text(info: &SystemInfo, client: &ClientVersion) -> String {
    let mut text = Text::default();
    text.put(0, "Client", "");
    text.put(1, "Version", &client.version);
    text.0 += "\nServer:\n";
    text.put(1, "Containers", info.containers);
    text.put(2, "Running", info.containers_running);
    text.put(2, "Paused", info.containers_paused);
    text.put(2, "Stopped", info.containers_stopped);
    text.put(1, "Images", info.images);
    text.put(1, "Server Version", &info.server_version);
    text.put(1, "Storage Driver", &info.driver);
    for (name, value) in &info.driver_status {
        text.put(2, name, value);
    }
    text.put(1, "Logging Driver", &info.logging_driver);
    text.put(1, "Cgroup Driver", &info.cgroup_driver);
    text.put(1, "Cgroup Version", &info.cgroup_version);
    text.put(1, "Plugins", "");
    text.put(2, "Volume", info.plugins.volume.join(" "));
    text.put(2, "Network", info.plugins.network.join(" "));
    text.some(2, "Authorization", &info.plugins.authorization.join(" "));
    text.put(2, "Log", info.plugins.log.join(" "));
    text.list(1, "CDI spec directories", &info.cdi_spec_dirs);
    text.put(1, "Swarm", &info.swarm.local_node_state);
    if !matches!(info.swarm.local_node_state.as_str(), "" | "inactive" | "locked") {
        swarm(&info.swarm, &mut text);
    }
    text.put(1, "Runtimes", info.runtimes.keys().map(String::as_str).collect::<Vec<_>>().join(" "));
    text.put(1, "Default Runtime", &info.default_runtime);
    text.some(1, "Init Binary", &info.init_binary);
    text.some(1, "containerd version", &info.containerd_commit.id);
    text.some(1, "runc version", &info.runc_commit.id);
    text.some(1, "init version", &info.init_commit.id);
    security(&info.security_options, &mut text);
    text.put(1, "Kernel Version", &info.kernel_version);
    text.put(1, "Operating System", &info.operating_system);
    text.put(1, "OSType", &info.os_type);
    text.put(1, "Architecture", &info.architecture);
    text.put(1, "CPUs", info.n_cpu);
    text.put(1, "Total Memory", units::binary(info.mem_total));
    text.put(1, "Name", &info.name);
    text.put(1, "ID", &info.id);
    text.put(1, "Docker Root Dir", &info.docker_root_dir);
    text.put(1, "Debug Mode", info.debug);
    text.some(1, "HTTP Proxy", &info.http_proxy);
    text.some(1, "HTTPS Proxy", &info.https_proxy);
    text.some(1, "No Proxy", &info.no_proxy);
    text.list(1, "Labels", &info.labels);
    text.put(1, "Experimental", info.experimental_build);
    let registries = &info.registry_config;
    let by_name = registries.index_configs.iter().filter(|(_, index)| index["Secure"] == false);
    let insecure = by_name.map(|(name, _)| name).chain(&registries.insecure_registry_cidrs);
    text.list(1, "Insecure Registries", &insecure.cloned().collect::<Vec<_>>());
    text.list(1, "Registry Mirrors", &registries.mirrors);
    text.put(1, "Live Restore Enabled", info.live_restore_enabled);
    if let Some(firewall) = &info.firewall_backend {
        text.put(1, "Firewall Backend", &firewall.driver);
        firewall.info.iter().for_each(|(name, value)| text.put(2, name, value));
    }
    text.0
}

/// `name=seccomp,profile=builtin` becomes a name with further lines below.
fn security(options: &[String], text: &mut Text) {
    if !options.is_empty() {
        text.put(1, "Security Options", "");
    }
    for option in options {
        for (key, value) in option.split(',').filter_map(|part| part.split_once('=')) {
            match key {
                "name" => text.0 += &format!("  {value}\n"),
                key => text.put(3, &super::capitalized(key), value),
            }
        }
    }
}

fn swarm(swarm: &SwarmInfo, text: &mut Text) {
    text.put(2, "NodeID", &swarm.node_id);
    text.some(2, "Error", &swarm.error);
    text.put(2, "Is Manager", swarm.control_available);
    let extra = swarm.rn.clone().unwrap_or_default();
    if let Some(cluster) = &swarm.cluster {
        text.put(2, "ClusterID", &cluster.id);
        text.put(2, "Managers", swarm.managers);
        text.put(2, "Nodes", swarm.nodes);
        if let Some(level) = extra.level {
            text.put(2, "Level", level);
        }
        self::cluster(cluster, swarm.rn.is_some(), text);
    }
    text.put(2, "Node Address", &swarm.node_addr);
    if extra.data_path_addr != swarm.node_addr {
        text.some(2, "Data Path Address", &extra.data_path_addr);
    }
    text.some(2, "VXLAN From", &extra.vxlan_from);
    let managers = swarm.remote_managers.iter().flatten();
    let mut managers: Vec<String> = managers.map(|m| m.addr.clone()).collect();
    managers.sort_unstable();
    text.list(2, "Manager Addresses", &managers);
}

fn cluster(cluster: &ClusterInfo, is_rnd: bool, text: &mut Text) {
    let spec = &cluster.spec;
    let span = |nanos: i64| time::span(nanos.unsigned_abs() / 1_000_000).to_lowercase();
    text.put(2, "Default Address Pool", cluster.default_addr_pool.join("  "));
    text.put(2, "SubnetSize", cluster.subnet_size);
    if let Some(rn) = &cluster.rn {
        text.put(2, "IPv6 Prefix", &rn.ula_prefix);
    }
    text.put(2, "Data Path Port", cluster.data_path_port);
    text.put(2, "Orchestration", "");
    let history = spec.orchestration.task_history_retention_limit.unwrap_or_default();
    text.put(3, "Task History Retention Limit", history);
    text.put(2, "Raft", "");
    text.put(3, "Snapshot Interval", spec.raft.snapshot_interval);
    let kept = spec.raft.keep_old_snapshots.unwrap_or_default();
    text.put(3, "Number of Old Snapshots to Retain", kept);
    let ticks =
        proto::model::RaftTicks { heartbeat: spec.raft.heartbeat_tick, election: spec.raft.election_tick };
    let unit = |seconds: bool| if is_rnd && !seconds { " ms" } else { "" };
    text.put(3, "Heartbeat Tick", format!("{}{}", ticks.heartbeat, unit(ticks.heartbeat_in_seconds())));
    text.put(3, "Election Tick", format!("{}{}", ticks.election, unit(ticks.election_in_seconds())));
    text.put(2, "Dispatcher", "");
    text.put(3, "Heartbeat Period", span(spec.dispatcher.heartbeat_period));
    text.put(2, "CA Configuration", "");
    text.put(3, "Expiry Duration", span(spec.ca_config.node_cert_expiry));
    text.put(3, "Force Rotate", spec.ca_config.force_rotate);
    let external: Vec<String> =
        spec.ca_config.external_cas.iter().map(|ca| format!("{}: {}", ca.protocol, ca.url)).collect();
    text.list(3, "External CAs", &external);
    text.put(2, "Autolock Managers", spec.encryption_config.auto_lock_managers);
    text.put(2, "Root Rotation In Progress", cluster.root_rotation_in_progress);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::template::Format;

    fn info() -> SystemInfo {
        let json = json!({
            "Containers": 3, "ContainersRunning": 1, "ContainersStopped": 2, "ServerVersion": "0.1.0", "MemTotal": 8_326_000_000_u64,
            "Plugins": {"Volume": ["local"], "Network": ["bridge", "host"], "Log": ["json-file"]},
            "FirewallBackend": {"Driver": "nftables", "Info": [["Virtual Addresses", "sockets"]]},
            "SecurityOptions": ["name=seccomp,profile=builtin", "name=cgroupns"],
            "RegistryConfig": {
                "InsecureRegistryCIDRs": ["::1/128"],
                "IndexConfigs": {"docker.io": {"Secure": true}, "localhost:5000": {"Secure": false}},
            },
            "Swarm": {
                "NodeID": "n1", "NodeAddr": "10.0.0.1", "LocalNodeState": "active", "ControlAvailable": true, "Nodes": 3, "Managers": 2,
                "RemoteManagers": [{"NodeID": "n2", "Addr": "10.0.0.2:2377"}, {"NodeID": "n1", "Addr": "10.0.0.1:2377"}],
                "Cluster": {"ID": "c1", "DefaultAddrPool": ["10.0.0.0/8", "11.0.0.0/8"], "SubnetSize": 24, "Spec": {
                    "Dispatcher": {"HeartbeatPeriod": 5_000_000_000_i64}, "CAConfig": {"NodeCertExpiry": 7_776_000_000_000_000_i64},
                }},
            },
        });
        serde_json::from_value(json).unwrap_or_default()
    }

    fn client() -> ClientVersion {
        let text = |text: &str| text.to_owned();
        ClientVersion {
            version: text("0.1.0"),
            api_version: text("1.47"),
            git_commit: String::new(),
            os: text("linux"),
            arch: text("amd64"),
        }
    }

    #[test]
    fn templates_use_the_names_in_go() {
        let json = serde_json::to_value(SystemInfo { http_proxy: "http://p:1".into(), ..info() })
            .unwrap_or_default();
        let row = super::info(json.as_object().cloned().unwrap_or_default(), &client());
        let format = Format::parse("{{.HTTPProxy}}{{.HTTPSProxy}} {{.CPUCfsQuota}}");
        let text = format.and_then(|format| format.render(&row)).map_err(|e| e.to_string());
        assert_eq!(text, Ok("http://p:1 false".to_owned()));
    }

    #[test]
    fn a_daemon_in_dockers_words() {
        let text = info_text(&info(), &client());
        for part in [
            "Client:\n Version: 0.1.0\n\nServer:\n Containers: 3\n  Running: 1\n  Paused: 0\n  Stopped: 2\n Images: 0\n",
            " Plugins:\n  Volume: local\n  Network: bridge host\n  Log: json-file\n Swarm: active\n  NodeID: n1\n  Is Manager: true\n  \
             ClusterID: c1\n  Managers: 2\n  Nodes: 3\n  Default Address Pool: 10.0.0.0/8  11.0.0.0/8\n  SubnetSize: 24\n",
            "  Dispatcher:\n   Heartbeat Period: 5 seconds\n  CA Configuration:\n   Expiry Duration: 3 months\n   Force Rotate: 0\n",
            "  Node Address: 10.0.0.1\n  Manager Addresses:\n   10.0.0.1:2377\n   10.0.0.2:2377\n Runtimes:\n",
            " Security Options:\n  seccomp\n   Profile: builtin\n  cgroupns\n",
            " Total Memory: 7.754GiB\n",
            " Insecure Registries:\n  localhost:5000\n  ::1/128\n",
            " Firewall Backend: nftables\n  Virtual Addresses: sockets\n",
        ] {
            assert!(text.contains(part), "{part}\nis not in\n{text}");
        }
        let mut outside = info();
        outside.swarm.local_node_state = "inactive".into();
        assert!(info_text(&outside, &client()).contains(" Swarm: inactive\n Runtimes:"));
    }
}
