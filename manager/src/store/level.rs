//! What may be written at each cluster level.
//!
//! A manager of an earlier release stops at a command that it does not know, and silently drops a field that it does not
//! know. So every command passes [`fit`] before it is proposed: features of a higher level are refused by name, and fields
//! that nobody asked for are left out. **Whatever is added to a command or a replicated object needs a line here.**

use proto::model::{
    ClusterSpec, Grants, Level, MachineAccess, MeshOptions, NetworkDriver, NetworkSpec, NodeDescription,
    OPTION_VIP, PortConfig, Preference, Revision, SeccompProfile, ServiceSpec, TaskSpec, WIREGUARD_LABEL,
    policy::{self, PUBLISH_FROM_LABEL},
};

use super::{
    command::{Command, Rejected},
    state::State,
};

impl State {
    /// The cluster's level. Levels 0 and 1 are not recorded, since their releases would drop the record. But a manager of
    /// level 1 leaves traces that one of level 0 cannot, from `swarm init` on.
    pub fn level(&self) -> Level {
        let Some(cluster) = &self.cluster else { return Level::NEWEST };
        if cluster.level > Level::FIRST {
            return cluster.level;
        }
        let mut descriptions = self.nodes.values().filter_map(|node| node.description.as_ref());
        let has_traces = !self.idempotency_records.is_empty()
            || cluster.epoch != 0
            || descriptions.any(|d| !d.own_subnets.is_empty());
        if has_traces { Level::SECRETS } else { Level::FIRST }
    }
}

/// The version of `apply`'s rules that entries have at a level.
pub(crate) fn rules(level: Level) -> u32 {
    match level {
        Level::FIRST => 0,
        Level::SECRETS => 4,
        Level::NODE_KEYS => 5,
        _ => 6,
    }
}

/// The command as every manager of `level` applies it in the same way.
///
/// # Errors
/// It uses a feature of a higher level.
pub(crate) fn fit(level: Level, command: Command) -> Result<Command, Rejected> {
    if level == Level::NEWEST {
        return Ok(command);
    }
    let command = if level < Level::HANDOVER { without_optional_access(command) } else { command };
    if let Some(feature) = feature(&command) {
        require(level, feature)?;
    }
    Ok(without_extras(level, command))
}

/// Refuses a feature, named in the plural, below the level that brought it.
pub(crate) fn require(level: Level, (feature, needs): (&str, Level)) -> Result<(), Rejected> {
    if needs <= level {
        return Ok(());
    }
    Err(Rejected::State(format!(
        "{feature} need cluster level {needs}, and the swarm is at level {level}: upgrade all nodes, then \
         run 'rnctl swarm raise-level'"
    )))
}

/// Below [`Level::HANDOVER`] no node grants anything, so a service that can do without loses nothing.
fn without_optional_access(mut command: Command) -> Command {
    let spec = match command {
        Command::Once(key, change) => return Command::Once(key, Box::new(without_optional_access(*change))),
        Command::CreateService(ref mut service) => &mut service.spec,
        Command::SetServiceSpec { ref mut spec, .. } => spec,
        _ => return command,
    };
    let access = &mut spec.task.container.machine;
    if std::mem::take(&mut access.is_optional) {
        Grants::default().restrict(access);
    }
    command
}

/// Leaves out the fields of higher levels that a command works without.
fn without_extras(level: Level, mut command: Command) -> Command {
    let first = level == Level::FIRST;
    match command {
        Command::Once(_, change) if first => return without_extras(level, *change),
        Command::Once(key, change) => return Command::Once(key, Box::new(without_extras(level, *change))),
        Command::CreateNode(ref mut node) if level < Level::NODE_KEYS => node.keys.clear(),
        Command::CreateNetwork(ref mut network) if level < Level::NODE_KEYS => {
            network.spec.written_options.clear();
            network.spec.ipv6_by_default = false;
        }
        Command::ReportNode { description: Some(ref mut description), .. } => trim_node(level, description),
        Command::ReportTask { ref mut status, .. } if level < Level::VOLUME_CLAIMS => {
            (status.ipv4_only, status.ipv4_only_by_mesh) = (false, false);
        }
        Command::CreateTask(ref mut task) if level < Level::RESTART_COUNTS => task.restarts = None,
        Command::RollbackService { ref mut failure, .. } if level < Level::UPDATE_FAILURES => *failure = None,
        Command::SetUpdateStatus { ref mut status, .. } if level < Level::UPDATE_FAILURES => {
            status.failure = None
        }
        Command::SetClusterSpec { ref mut spec, .. } if level < Level::NODE_KEYS => spec.force_rotate = 0,
        Command::CreateService(ref mut service) => trim_service(level, &mut service.spec),
        Command::SetServiceSpec { ref mut spec, .. } => trim_service(level, spec),
        _ => {}
    }
    command
}

fn trim_node(level: Level, description: &mut NodeDescription) {
    if level == Level::FIRST {
        description.gossip_port = None;
        description.generic_resources.0.clear();
        description.own_subnets.clear();
    }
    if level < Level::NODE_KEYS {
        description.drivers.clear();
    }
    if level < Level::HANDOVER {
        description.grants = Grants::default();
    }
    if let Some(report) = description.vpn.as_mut().filter(|_| level < Level::TRANSLATED_NODES) {
        report.outer.is_translated = false;
    }
}

fn trim_service(level: Level, spec: &mut ServiceSpec) {
    if level == Level::FIRST {
        spec.as_written.clear();
    }
    if level < Level::NODE_KEYS {
        // It can only be switched off, which the dispatcher also finds in `as_written`.
        spec.task.container.machine.confinement.apparmor = None;
        spec.task.placement.platforms.clear();
    }
    if level < Level::MANUAL_CHANGES {
        spec.manual_changes.clear();
    }
}

/// A feature that the command uses, in the plural, and the level that brought it.
fn feature(command: &Command) -> Option<(&'static str, Level)> {
    match command {
        Command::SetClaims { .. } => return Some(("claims of volumes", Level::VOLUME_CLAIMS)),
        Command::RemoveSubnet { .. } => return Some(("networks that shrink", Level::SHRINKING_NETWORKS)),
        Command::CreateAddress { .. } | Command::MoveAddress { .. } | Command::RemoveAddress(_) => {
            return Some(("floating addresses", Level::FLOATING_ADDRESSES));
        }
        Command::RenewKeys { .. } => return Some(("renewals of keys", Level::KEY_RENEWAL)),
        Command::SetVpn(_) => return Some(WIREGUARD),
        Command::CreateMove(_) | Command::ChangeMove { .. } => return Some(VOLUME_MOVES),
        Command::CreateService(service) if has_border(&service.spec) => return Some(BORDER),
        Command::SetServiceSpec { spec, .. } if has_border(spec) => return Some(BORDER),
        Command::SetClusterSpec { spec, .. } if spec.labels.contains_key(PUBLISH_FROM_LABEL) => {
            return Some(BORDER);
        }
        Command::SetClusterSpec { spec, .. }
            if spec.labels.get(WIREGUARD_LABEL).is_some_and(|value| value == "true") =>
        {
            return Some(WIREGUARD);
        }
        Command::CreateService(service) if prefers_near_tasks(&service.spec) => return Some(PREFERENCES),
        Command::SetServiceSpec { spec, .. } if prefers_near_tasks(spec) => return Some(PREFERENCES),
        _ => {}
    }
    let of_level_3 = match command {
        Command::CreateService(service) => of_service_at_3(&service.spec),
        Command::SetServiceSpec { spec, .. } => of_service_at_3(spec),
        Command::CreateTask(task) if task.is_successor() => Some("successors of running tasks"),
        Command::SetEvictions { .. } => Some("rebalanced services"),
        Command::ReportVolumes { .. } => Some("lists of nodes' volumes"),
        _ => None,
    };
    if let Some(feature) = of_level_3 {
        return Some((feature, Level::HANDOVER));
    }
    let of_level_2 = match command {
        Command::CreateService(service) => of_service_at_2(&service.spec),
        Command::SetServiceSpec { spec, .. } => of_service_at_2(spec),
        Command::AddNodeKey { .. } => Some("recorded keys of nodes"),
        Command::BeginRootRotation(rotation) if rotation.stays() => Some("rotations to the current root CA"),
        _ => None,
    };
    if let Some(feature) = of_level_2 {
        return Some((feature, Level::NODE_KEYS));
    }
    let of_level_1 = match command {
        Command::Once(_, change) => return feature(change),
        Command::CreateSecret(_) | Command::SetSecretLabels { .. } | Command::RemoveSecret(_) => {
            Some("secrets")
        }
        Command::CreateConfig(_) | Command::SetConfigLabels { .. } | Command::RemoveConfig(_) => {
            Some("configs")
        }
        Command::AddSubnets { .. } => Some("added subnets"),
        Command::SetClusterSpec { spec, .. } => of_cluster(spec),
        Command::CreateNetwork(network) => of_network(&network.spec),
        Command::CreateService(service) => of_service(&service.spec),
        Command::SetServiceSpec { spec, .. } => of_service(spec),
        Command::Attach(task) if task.meta.version != Revision::default() => {
            Some("changes to the networks of a running container")
        }
        Command::Attach(task) => {
            of_task(&task.spec).or_else(|| task.allocation.iter().flat_map(|a| &a.ports).find_map(of_port))
        }
        // Only proposed when no older manager is left to read them.
        Command::InitCluster(_) | Command::BeginEpoch(_) | Command::RaiseLevel(_) => None,
        // These follow from specs that have been checked, or have not changed since the first release.
        Command::SetJoinTokens { .. }
        | Command::BeginRootRotation(_)
        | Command::MoveToRoot { .. }
        | Command::FinishRootRotation { .. }
        | Command::SetUnlockKey(_)
        | Command::SetNetworkKeys { .. }
        | Command::RenewKeys { .. }
        | Command::CreateNode(_)
        | Command::AddNodeKey { .. }
        | Command::SetNodeSpec { .. }
        | Command::RemoveNode(_)
        | Command::SetNodeRaft { .. }
        | Command::SetNodeRole { .. }
        | Command::ReportNode { .. }
        | Command::ReportVolumes { .. }
        | Command::SetClaims { .. }
        | Command::RemoveSubnet { .. }
        | Command::SetVpn(_)
        | Command::CreateMove(_)
        | Command::ChangeMove { .. }
        | Command::CreateAddress { .. }
        | Command::MoveAddress { .. }
        | Command::RemoveAddress(_)
        | Command::AllocateNode { .. }
        | Command::RemoveNetwork(_)
        | Command::AllocateNetwork { .. }
        | Command::RollbackService { .. }
        | Command::RemoveService(_)
        | Command::AllocateService { .. }
        | Command::CreateTask(_)
        | Command::SetTaskDesired { .. }
        | Command::SetUpdateStatus { .. }
        | Command::SetEvictions { .. }
        | Command::RemoveTask(_)
        | Command::AllocateTask { .. }
        | Command::PlaceTask { .. }
        | Command::ReportTask { .. }
        | Command::SetCondition { .. } => None,
    };
    Some((of_level_1?, Level::SECRETS))
}

pub(crate) const VOLUME_MOVES: (&str, Level) = ("moves of volumes", Level::VOLUME_MOVES);
pub(crate) const BORDER: (&str, Level) =
    ("rules for clients, destinations and callers' ports", Level::BORDER);
const WIREGUARD: (&str, Level) = ("swarms inside WireGuard", Level::VPN);
const PREFERENCES: (&str, Level) = ("services that prefer near tasks", Level::ZONES);

fn has_border(spec: &ServiceSpec) -> bool {
    policy::has_border(&spec.labels, &spec.endpoint)
}

fn prefers_near_tasks(spec: &ServiceSpec) -> bool {
    Preference::of(&spec.labels).is_ok_and(|preference| preference != Preference::Any)
}

fn of_service_at_3(spec: &ServiceSpec) -> Option<&'static str> {
    let access = &spec.task.container.machine;
    first_used([
        (access.privileged, "privileged services"),
        (!access.devices.is_empty(), "devices for services"),
        (spec.follows_volumes() == Some(true), "services that follow their volumes"),
    ])
}

fn of_service_at_2(spec: &ServiceSpec) -> Option<&'static str> {
    let seccomp = &spec.task.container.machine.confinement.seccomp;
    first_used([
        (spec.task.is_on_default_bridge(), "services on the network bridge"),
        (
            spec.ignores_host_network(),
            "services on the network host beside other networks or the routing mesh",
        ),
        (!matches!(seccomp, None | Some(SeccompProfile::Unconfined)), "seccomp profiles"),
    ])
}

fn first_used<const N: usize>(features: [(bool, &'static str); N]) -> Option<&'static str> {
    features.into_iter().find_map(|(used, name)| used.then_some(name))
}

fn of_cluster(spec: &ClusterSpec) -> Option<&'static str> {
    first_used([(spec.log_driver.is_some(), "log drivers"), (!spec.external_cas.is_empty(), "external CAs")])
}

fn of_network(spec: &NetworkSpec) -> Option<&'static str> {
    let NetworkDriver::Overlay(overlay) = &spec.driver else { return Some("drivers other than overlay") };
    first_used([
        (overlay.encryption.is_some(), "encrypted networks"),
        (spec.config_from.is_some() || spec.swarm_scoped, "networks that each node configures"),
        (!spec.ipv4, "networks without IPv4"),
        (!matches!(spec.ipam_driver.as_str(), "" | "default"), "IPAM drivers"),
    ])
}

fn of_service(spec: &ServiceSpec) -> Option<&'static str> {
    first_used([(spec.mode.is_job(), "jobs"), (spec.endpoint.callers.is_some(), "restricted callers")])
        .or_else(|| spec.endpoint.ports.iter().find_map(of_port))
        .or_else(|| of_task(&spec.task))
}

fn of_port(port: &PortConfig) -> Option<&'static str> {
    first_used([
        (port.host_ip.is_some(), "ports on a single address"),
        (port.mesh != MeshOptions::default(), "options of the routing mesh"),
    ])
}

fn of_task(spec: &TaskSpec) -> Option<&'static str> {
    let container = &spec.container;
    let mut mounts = container.mounts.iter();
    first_used([
        (!container.secrets.is_empty(), "secrets"),
        (!container.configs.is_empty(), "configs"),
        (container.log_driver.is_some(), "log drivers"),
        (container.open_stdin || container.stdin_once, "tasks with a standard input"),
        (!container.domainname.is_empty(), "domain names"),
        (!container.annotations.is_empty(), "annotations"),
        (container.machine != MachineAccess::default(), "privileges and OOM scores"),
        (
            mounts.any(|m| !(m.driver.is_empty() && m.driver_options.is_empty() && m.labels.is_empty())),
            "drivers, options and labels of volumes",
        ),
        (!spec.generic_resources.is_empty(), "generic resources"),
        (spec.networks.iter().any(|n| n.driver_opts.contains_key(OPTION_VIP)), "chosen virtual IPs"),
    ])
}
