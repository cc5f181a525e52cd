//! The nodes' host-mode ports, which floating addresses follow. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use proto::model::{
    Availability, FloatingAddress, NodeId, NodeState, Port, Protocol, PublishMode, Task, TaskState,
};

use crate::{scheduler::constraint, store::State};

/// A holder needs only one that is willing.
const MAX_BETTER_NODES: usize = 3;

pub type HostPort = (Port, Protocol);

/// Those that are the same on every start, and answer at all addresses of the node.
pub(crate) fn of_task(task: &Task) -> impl Iterator<Item = HostPort> {
    let ports = task.allocation.iter().flat_map(|allocation| &allocation.ports);
    let fixed = ports.filter(|port| port.mode == PublishMode::Host && port.published != 0);
    fixed
        .filter(|port| port.host_ip.is_none_or(|ip| ip.is_unspecified()))
        .map(|port| (port.published, port.protocol))
}

/// For each node: its ports, with the tasks that have them or will.
#[derive(Debug, Default, PartialEq)]
pub struct HostPorts(BTreeMap<NodeId, BTreeMap<HostPort, Arc<Task>>>);

impl HostPorts {
    /// Empty in a swarm without floating addresses.
    pub fn of(state: &State) -> Self {
        let mut nodes = BTreeMap::<_, BTreeMap<_, _>>::new();
        if state.cluster.as_ref().is_some_and(|cluster| !cluster.floating_addresses.is_empty()) {
            for task in state.tasks.values().filter(|task| task.desired <= TaskState::Running) {
                for (port, node) in of_task(task).filter_map(|port| Some((port, task.node_id.clone()?))) {
                    nodes.entry(node).or_default().insert(port, task.clone());
                }
            }
        }
        Self(nodes)
    }

    fn at(&self, node: &NodeId) -> BTreeSet<HostPort> {
        self.0.get(node).into_iter().flat_map(BTreeMap::keys).copied().collect()
    }

    /// Nodes that answer at all ports of `holder`, and at more. A user who has moved the address there knew of the tasks until then.
    pub(crate) fn better_nodes(
        &self,
        address: &FloatingAddress,
        holder: &NodeId,
        state: &State,
    ) -> Vec<NodeId> {
        let own = self.at(holder);
        let moved_at = address.last_move.as_ref().filter(|last| last.to == *holder).map(|last| last.at);
        let may_hold = |id: &NodeId| {
            state.nodes.get(id).is_some_and(|node| {
                let is_active =
                    node.status.state == NodeState::Ready && node.spec.availability != Availability::Drain;
                is_active && constraint::all_match(&address.constraints, node)
            })
        };
        let is_better = |ports: &BTreeMap<HostPort, Arc<Task>>| {
            let is_running = |task: &Arc<Task>| task.status.state == TaskState::Running;
            let is_new = |(port, task): (_, &Arc<Task>)| {
                !own.contains(port) && is_running(task) && moved_at < Some(task.meta.created_at)
            };
            own.iter().all(|port| ports.get(port).is_some_and(is_running)) && ports.iter().any(is_new)
        };
        let better = self.0.iter().filter(|(node, ports)| is_better(ports) && may_hold(node));
        better.take(MAX_BETTER_NODES).map(|(node, _)| node.clone()).collect()
    }

    /// The ports that answer only at other nodes, with the names of their services.
    pub fn missing_at(&self, node: &NodeId) -> BTreeMap<HostPort, &str> {
        let own = self.at(node);
        let missing = self.0.values().flatten().filter(|(port, _)| !own.contains(port));
        missing.map(|(port, task)| (*port, task.service_name.as_str())).collect()
    }
}
