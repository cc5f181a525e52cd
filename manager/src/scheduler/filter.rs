//! Filters: the reasons why a node cannot take a task.

use std::fmt;

use proto::model::{
    Availability, Level, NetworkDriver, NetworkId, Node, NodeState, Port, Protocol, Task, Withheld,
};

use super::{NodeInfo, constraint, moves, node_info::host_ports};
use crate::{allocator::overlay_mtu, store::state::State};

/// Why a node cannot take a task. Worded like Swarm's messages where there is one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refusal {
    /// The node takes no tasks, for this reason: `down`, `paused`, `drained` …
    NotAvailable(&'static str),
    /// Not enough of this resource is left.
    Resources(String),
    /// It does not satisfy this constraint.
    Constraint(String),
    /// Another task there uses the host port.
    HostPort(Protocol, Port),
    /// The service has reached its maximum number of replicas per node.
    MaxReplicas,
    /// The node's underlay is too small for the network's MTU, which cannot follow it at the cluster's level.
    Mtu(String),
    /// The node's kernel lacks a feature that the task's networks need.
    Feature(String),
    /// The node's settings do not allow what the task needs of the machine.
    Access(Withheld),
    /// This volume of the task is on its way from the node, or to it.
    MovingVolume(String),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::NotAvailable(why) => write!(f, "not available for new tasks ({why})"),
            Refusal::Resources(what) => write!(f, "insufficient resources ({what})"),
            Refusal::Constraint(text) => write!(f, "scheduling constraint {text} not satisfied"),
            Refusal::HostPort(protocol, port) => write!(f, "host-mode port {port}/{protocol} already in use"),
            Refusal::MaxReplicas => f.write_str("max replicas per node limit exceed"),
            Refusal::Mtu(network) => {
                write!(f, "underlay MTU too small for network {network} (until 'rnctl swarm raise-level')")
            }
            Refusal::Feature(feature) => write!(f, "missing kernel feature: {feature}"),
            Refusal::Access(withheld) => withheld.fmt(f),
            Refusal::MovingVolume(name) => write!(f, "volume {name} is being moved"),
        }
    }
}

/// Whether the node can take the task. The first refusal is reported, so the most informative come first.
pub(super) fn check(task: &Task, node: &NodeInfo, state: &State) -> Result<(), Refusal> {
    eligible(&task.spec.placement.constraints, &node.node)?;
    moves::barred_volume(state, task, &node.node.id)
        .map_or(Ok(()), |name| Err(Refusal::MovingVolume(name)))?;
    grants_access(task, &node.node)?;
    has_resources(task, node)?;
    has_free_ports(task, node)?;
    below_max_replicas(task, node)?;
    carries_mtu(task, node, state)?;
    has_features(task, node, state)
}

/// Whether a node takes new tasks.
pub fn is_available(node: &Node) -> bool {
    unavailable(node).is_none()
}

/// Why a node takes no new tasks.
fn unavailable(node: &Node) -> Option<&'static str> {
    match (node.status.state, node.spec.availability) {
        (NodeState::Ready, Availability::Active) => None,
        (NodeState::Ready, Availability::Pause) => Some("paused"),
        (NodeState::Ready, Availability::Drain) => Some("drained"),
        (NodeState::Down, _) => Some("down"),
        (NodeState::Disconnected | NodeState::Unknown, _) => Some("no session with the managers"),
    }
}

/// Whether the node is available and meets the constraints. A global service has a task on each such node.
pub(super) fn eligible(constraints: &[String], node: &Node) -> Result<(), Refusal> {
    unavailable(node).map_or(Ok(()), |why| Err(Refusal::NotAvailable(why)))?;
    constraint::unmet(constraints, node).map_or(Ok(()), |text| Err(Refusal::Constraint(text.to_owned())))
}

fn grants_access(task: &Task, node: &Node) -> Result<(), Refusal> {
    let wanted = &task.spec.container.machine;
    let Some(description) = node.description.as_ref().filter(|_| !wanted.is_optional) else { return Ok(()) };
    description.grants.withheld(wanted).next().map_or(Ok(()), |withheld| Err(Refusal::Access(withheld)))
}

fn has_resources(task: &Task, node: &NodeInfo) -> Result<(), Refusal> {
    let (wanted, left) = (task.spec.reservations, node.available());
    if wanted.nano_cpus > left.nano_cpus {
        return Err(Refusal::Resources("CPU".to_owned()));
    }
    if wanted.memory_bytes > left.memory_bytes {
        return Err(Refusal::Resources("memory".to_owned()));
    }
    let generic = node.generic().claim(&task.spec.generic_resources);
    generic.map(drop).map_err(|kind| Refusal::Resources(kind.to_owned()))
}

fn has_free_ports(task: &Task, node: &NodeInfo) -> Result<(), Refusal> {
    let taken = host_ports(task).find(|port| node.holds_port(port));
    taken.map_or(Ok(()), |port| Err(Refusal::HostPort(port.protocol, port.published)))
}

fn below_max_replicas(task: &Task, node: &NodeInfo) -> Result<(), Refusal> {
    let most = task.spec.placement.max_replicas;
    let full = most != 0 && node.replicas_of(&task.service_id) >= most;
    if full { Err(Refusal::MaxReplicas) } else { Ok(()) }
}

fn carries_mtu(task: &Task, node: &NodeInfo, state: &State) -> Result<(), Refusal> {
    if state.level() >= Level::PATH_MTU {
        return Ok(());
    }
    for attachment in task.allocation.iter().flat_map(|a| &a.attachments) {
        let Some(network) = state.networks.get(&attachment.network) else { continue };
        let wanted = network.allocation.as_ref().map_or(0, |a| a.mtu);
        let is_overlay = matches!(network.spec.driver, NetworkDriver::Overlay(_));
        if is_overlay && overlay_mtu(&node.node, &network.spec).is_some_and(|carried| carried < wanted) {
            return Err(Refusal::Mtu(network.spec.name.clone()));
        }
    }
    Ok(())
}

/// Kernel features for containers with their own network. Nodes of all releases report a missing one as
/// `<feature> is missing: …`, and that is stored: these beginnings are a format, and never change.
const CONTAINER: [&str; 3] = ["network namespaces", "veth devices", "bridge devices"];
/// Kernel features for overlays and virtual IPs.
const OVERLAY: [&str; 4] =
    ["VXLAN devices", "nftables NAT", "nftables maps with concatenations", "nftables numgen expression"];
/// Kernel features for nodes with tasks behind the routing mesh.
const MESH: [&str; 5] = [
    "a kernel of version",
    "VXLAN devices",
    "nftables connection marks",
    "nftables fib expression",
    "netdev egress hook",
];

fn has_features(task: &Task, node: &NodeInfo, state: &State) -> Result<(), Refusal> {
    let missing = || node.node.description.iter().flat_map(|d| &d.missing_features);
    let Some(allocation) = task.allocation.as_ref().filter(|_| missing().next().is_some()) else {
        return Ok(());
    };
    let spans = |id: &NetworkId| state.networks.get(id).is_none_or(|n| !n.spec.swarm_scoped);
    let attached = !allocation.attachments.is_empty();
    let overlay = allocation.attachments.iter().any(|a| spans(&a.network));
    // Beside IPv4, a task does without IPv6.
    let v6 = allocation
        .attachments
        .iter()
        .any(|a| !a.addrs.is_empty() && a.addrs.iter().all(|a| a.addr.is_ipv6()));
    let mesh = !allocation.ingress_addrs.is_empty();
    let groups: [(bool, &[&str]); 4] =
        [(attached || mesh, &CONTAINER), (overlay, &OVERLAY), (v6, &["IPv6"]), (mesh, &MESH)];
    let mut needed = groups.iter().filter(|(needs, _)| *needs).flat_map(|(_, names)| *names);
    let lacking = needed.find_map(|name| missing().find(|m| m.starts_with(name)));
    match lacking {
        Some(feature) => {
            let name = feature.split(" is missing").next().unwrap_or(feature);
            Err(Refusal::Feature(name.to_owned()))
        }
        None => Ok(()),
    }
}
