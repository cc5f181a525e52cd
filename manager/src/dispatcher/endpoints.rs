//! The list of a network's endpoints, for a worker whose gossip view does not match the digest.

use std::sync::Arc;

use proto::{
    model::{NetworkId, NodeId, NodeState, Task, TaskState},
    pb,
};

use super::{roster, view::View};

/// The endpoints of `network` as far as `node` may see them: none unless it runs a task there. All nodes see the ingress
/// network.
pub fn told(view: &View, node: &NodeId, network: &NetworkId) -> Vec<pb::Endpoint> {
    let state = &view.state;
    let on_it = |task: &Arc<Task>| {
        let attachments = task.allocation.iter().flat_map(|a| &a.attachments);
        !task.status.state.is_terminal() && attachments.map(|a| &a.network).any(|n| n == network)
    };
    let ingress = state.ingress_network().is_some_and(|n| n.id == *network);
    if ingress || state.tasks_by_node(node).any(on_it) { list(view, network) } else { Vec::new() }
}

/// The started tasks with an address on `network`. Those on nodes that are down are left out: gossip would take them for alive.
fn list(view: &View, network: &NetworkId) -> Vec<pb::Endpoint> {
    let is_mesh = view.state.ingress_network().is_some_and(|ingress| ingress.id == *network);
    let endpoint = |task: &Arc<Task>| {
        let node =
            view.state.nodes.get(task.node_id.as_ref()?).filter(|n| n.status.state != NodeState::Down)?;
        let vtep = node.description.as_ref().and_then(|d| d.data_path_addr.or(d.advertise_addr));
        let addrs = roster::addrs(task, network);
        (task.status.state >= TaskState::Starting && !addrs.is_empty()).then(|| pb::Endpoint {
            task_id: task.id.to_string(),
            service_id: task.service_id.to_string(),
            node_id: node.id.to_string(),
            addrs: addrs.iter().map(ToString::to_string).collect(),
            name: task.name(),
            running: task.status.state == TaskState::Running,
            node_addr: vtep.map(|a| a.to_string()).unwrap_or_default(),
            ipv4_only: if is_mesh { task.status.ipv4_only_by_mesh } else { task.status.ipv4_only },
        })
    };
    let tasks = view.roster.tasks(network).filter_map(|task| view.state.tasks.get(task));
    tasks.filter_map(endpoint).collect()
}
