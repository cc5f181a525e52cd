//! `version` and `info`.

use std::{collections::BTreeSet, net::SocketAddr};

use axum::extract::State;
use docker_api::{
    rn::MemberExtra,
    swarm::ClusterInfo,
    system::{self, Build, Facts, PeerNode, SwarmInfo},
};
use image::Proxies;
use node::defaults::Defaults;
use proto::model::{NetworkDriver, NodeId, Role, SeccompProfile, Timestamp};

use super::{Answer, respond::json};
use crate::{
    disk, machine,
    swarm::{Member, NodeContext, Swarm, SwarmState},
};

/// How many networks without IPv6 are named. Usually all have the same cause.
const NAMED_NETWORKS: usize = 3;

fn count(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

/// `GET /version`.
pub async fn version(State(swarm): State<Swarm>) -> Answer {
    json(&system::version(&build(&swarm.context)))
}

/// `GET /info`.
pub async fn info(State(swarm): State<Swarm>) -> Answer {
    json(&system::info(facts(&swarm).await, Timestamp::now()))
}

/// Build information and the time of the start.
fn build(context: &NodeContext) -> Build {
    let machine = &context.machine;
    Build {
        version: env!("CARGO_PKG_VERSION").into(),
        git_commit: option_env!("RN_GIT_COMMIT").unwrap_or_default().into(),
        arch: machine.arch.clone(),
        kernel: machine.kernel.clone(),
        started_at: context.engine.started_at(),
    }
}

/// Facts about the machine, its containers and its membership.
async fn facts(swarm: &Swarm) -> Facts {
    let context = &*swarm.context;
    let live = context.live.borrow().clone();
    let counts = context.engine.counts();
    let mut warnings = context.machine.missing();
    warnings.extend(machine::user_namespace_warning().map(|warning| format!("WARNING: {warning}")));
    let disk = disk::warning(&context.paths.data_root).await;
    warnings.extend(disk.map(|warning| format!("WARNING: {warning}")));
    warnings.extend(context.config.warnings.iter().map(|warning| format!("WARNING: {warning}")));
    let open = context.config.hosts.iter().filter(|l| l.is_open());
    warnings.extend(open.map(|l| format!("WARNING: {}", crate::host::warning(l))));
    let settings = &context.config.bridge_settings;
    for (v4, family, key) in [(true, "IPv4", "iptables"), (false, "IPv6", "ip6tables")] {
        // Docker's message.
        if !settings.forwarding && !machine::forwards(v4) {
            warnings.push(format!("WARNING: {family} forwarding is disabled"));
        }
        if !settings.filters(v4) {
            warnings.push(format!(
                "WARNING: {key} is false: you must provide the {family} firewall rules for published \
                     ports, masquerading and isolation on bridges"
            ));
        }
    }
    let network = context.engine.network_status();
    warnings.extend(network.port_conflicts.iter().map(ToString::to_string));
    warnings.extend(network.dropping.iter().map(ToString::to_string));
    warnings.extend(network.failed.iter().map(|u| format!("network: {}: {}", u.key, u.error)));
    warnings.extend(
        swarm.with_member(swarm_warnings).iter().flatten().map(|warning| format!("WARNING: {warning}")),
    );
    let missing_controllers = runtime::missing_controllers();
    warnings.extend(missing_controllers.iter().map(|name| {
        format!(
            "WARNING: No {name} limit support: the cgroup controller is missing, so such limits are discarded"
        )
    }));
    let ((os, os_version), cgroup_version) = (machine::os(), machine::cgroup_version());
    let proxy = |url: &Option<String>| url.as_deref().map(Proxies::shown).unwrap_or_default();
    Facts {
        build: build(context),
        id: context.daemon_id.clone(),
        name: context.machine.hostname(),
        os,
        os_version,
        cpus: machine::cpus(),
        memory_bytes: machine::memory(),
        data_root: context.paths.data_root.display().to_string(),
        cgroup_version: cgroup_version.into(),
        missing_controllers,
        containers: count(counts.created + counts.running + counts.exited),
        running: count(counts.running - counts.paused),
        paused: count(counts.paused),
        images: count(counts.images),
        network_plugins: network_plugins(context),
        volume_plugins: context.engine.volumes().plugins(),
        log_plugins: log_plugins(context),
        open_files: count(std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count)),
        async_tasks: count(tokio::runtime::Handle::current().metrics().num_alive_tasks()),
        cdi_spec_dirs: context.config.cdi.dirs.iter().map(|dir| dir.display().to_string()).collect(),
        cdi_devices: runtime::cdi::Registry::read(&context.config.cdi.dirs).device_names(),
        insecure_registries: live.insecure_registries.clone(),
        registry_mirrors: live.registry_mirrors.iter().map(ToString::to_string).collect(),
        http_proxy: proxy(&live.proxies.http),
        https_proxy: proxy(&live.proxies.https),
        no_proxy: live.proxies.except.clone(),
        labels: live.labels.iter().map(|(key, value)| format!("{key}={value}")).collect(),
        logging_driver: live.log_driver.name.clone(),
        generic_resources: live.generic_resources.clone(),
        debug: live.log_level == "debug",
        security_options: security_options(&live.defaults, cgroup_version == "2"),
        ipv4_forwarding: machine::forwards(true),
        virtual_addresses: context.translation.to_string(),
        mesh_fast_path: context.fast_path.to_string(),
        warnings,
        swarm: swarm_info(context, &swarm.state(), network.senders),
    }
}

/// What confines containers that ask for nothing else, in Docker's words.
fn security_options(defaults: &Defaults, has_cgroup_v2: bool) -> Vec<String> {
    let seccomp = match &defaults.seccomp {
        Some(SeccompProfile::Custom(_)) => "custom",
        named => named.as_ref().unwrap_or(&SeccompProfile::Builtin).as_str(),
    };
    let all: [(bool, &str); 4] = [
        (runtime::apparmor::is_enabled(), "apparmor"),
        (true, &format!("seccomp,profile={seccomp}")),
        (defaults.private_cgroups.unwrap_or(has_cgroup_v2), "cgroupns"),
        (defaults.no_new_privileges, "no-new-privileges"),
    ];
    all.into_iter().filter(|(applies, _)| *applies).map(|(_, name)| format!("name={name}")).collect()
}

/// What a manager knows to be wrong with the swarm as a whole.
fn swarm_warnings(member: &Member) -> Vec<String> {
    let Some(state) = member.local_manager.store().map(|store| store.read()) else { return Vec::new() };
    let narrow = state.networks.values().filter(|network| network.is_too_narrow_for_ipv6());
    let nodes = || state.nodes.values().map(|node| &**node);
    let without_ipv6 = narrow.filter_map(|network| manager::without_ipv6(&network.spec, nodes()));
    let level = manager::level::warning(&state).into_iter();
    level.chain(manager::divergence::warnings(&state)).chain(without_ipv6.take(NAMED_NETWORKS)).collect()
}

fn log_plugins(context: &NodeContext) -> Vec<String> {
    let installed = context.managed_plugins.list().into_iter();
    installed
        .filter(|plugin| plugin.enabled && plugin.config.implements("logdriver"))
        .map(|plugin| plugin.name)
        .collect()
}

/// As in Docker, a plugin is listed while there is a network that uses it.
fn network_plugins(context: &NodeContext) -> Vec<String> {
    let (own, assigned) = (context.engine.networks().list(), context.engine.assigned());
    let drivers = own.iter().chain(assigned.networks.values()).map(|network| &network.spec.driver);
    let plugins = drivers.filter_map(|driver| match driver {
        NetworkDriver::Plugin(plugin) => Some(plugin.name.clone()),
        _ => None,
    });
    plugins.collect::<BTreeSet<_>>().into_iter().collect()
}

/// Docker's word for the state of the membership, and whether the node is a manager.
pub fn summary(state: &SwarmState) -> (&'static str, bool) {
    match state {
        SwarmState::Alone => ("inactive", false),
        SwarmState::Joining(_) | SwarmState::Changing(_) => ("pending", false),
        SwarmState::Locked(_) => ("locked", false),
        SwarmState::Unconfirmed(_) | SwarmState::Clone(_) | SwarmState::Blocked(_) => ("error", false),
        SwarmState::Member(member) => ("active", member.is_manager()),
    }
}

/// This node's membership in detail. `senders`: number of addresses from which VXLAN is accepted.
fn swarm_info(context: &NodeContext, swarm_state: &SwarmState, senders: Option<usize>) -> SwarmInfo {
    let (state, is_manager) = summary(swarm_state);
    let info =
        SwarmInfo { local_node_state: state.into(), control_available: is_manager, ..SwarmInfo::default() };
    let error = match swarm_state {
        SwarmState::Member(member) => return membership(context, member, senders, info),
        SwarmState::Alone | SwarmState::Locked(_) => return info,
        SwarmState::Joining(cause) => membership::still_joining(cause),
        SwarmState::Changing(change) => change.to_string(),
        SwarmState::Unconfirmed(error) | SwarmState::Clone(error) | SwarmState::Blocked(error) => {
            error.to_string()
        }
    };
    SwarmInfo { error, ..info }
}

/// A member's data about its swarm.
fn membership(context: &NodeContext, member: &Member, senders: Option<usize>, info: SwarmInfo) -> SwarmInfo {
    let node_id = member.node_id().to_string();
    let peer =
        |(node, addr): (NodeId, SocketAddr)| PeerNode { node_id: node.to_string(), addr: addr.to_string() };
    let managers: Vec<PeerNode> = member.remote_managers().into_iter().map(peer).collect();
    let state = member.local_manager.store().map(|store| store.read());
    let mut info = SwarmInfo {
        node_id,
        node_addr: member.addresses.advertise_addr.ip().to_string(),
        error: member.local_manager.error().map_or(member.worker.status().error, |e| e.to_string()),
        remote_managers: Some(managers).filter(|managers| !managers.is_empty()),
        rn: Some(MemberExtra {
            join_addr: if member.is_manager() { member.join_addr().to_string() } else { String::new() },
            data_path_addr: member.addresses.data_path_addr.to_string(),
            level: state.as_ref().filter(|state| state.cluster.is_some()).map(|state| state.level().0),
            vxlan_from: match senders {
                _ if !context.config.vxlan_members_only => "anywhere".into(),
                None => "nowhere".into(),
                Some(n) => format!("members ({n} other addresses)"),
            },
        }),
        ..info
    };
    if let Some(state) = state {
        info.nodes = count(state.nodes.len());
        info.managers = count(state.nodes.values().filter(|n| n.role == Role::Manager).count());
        info.cluster = state.cluster.as_deref().map(ClusterInfo::from);
    }
    info
}
