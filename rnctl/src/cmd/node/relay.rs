//! Warnings for commands that cut off the nodes behind NAT. They only warn, since a router may forward ports to another node.

use docker_api::node::DockerNode;
use proto::model::Role;

use crate::{api::Client, output};

#[derive(Debug, Clone, Copy)]
pub enum Change<'a> {
    /// Of the node with this id.
    Demotion(&'a str),
    Removal(&'a str),
    Autolock,
}

/// Silent on a worker, which cannot list the nodes.
pub async fn warn(rn: &Client, change: Change<'_>) {
    let nodes: Vec<DockerNode> = rn.get(&["nodes"]).json().await.unwrap_or_default();
    if let Some(warning) = warning(&nodes, change) {
        output::error_line(&format!("WARNING: {warning}"));
    }
}

fn is_manager(node: &DockerNode) -> bool {
    node.spec.role == Role::Manager.as_str()
}

fn warning(nodes: &[DockerNode], change: Change<'_>) -> Option<String> {
    let (hidden, public): (Vec<_>, Vec<_>) =
        nodes.iter().partition(|node| node.rn.as_ref().is_some_and(|rn| rn.behind_nat));
    let managers: Vec<_> = public.iter().filter(|node| is_manager(node)).collect();
    match (change, &public[..], &managers[..]) {
        _ if hidden.is_empty() => None,
        (Change::Removal(id), [only], _) if only.id == id => Some(format!(
            "{} is the only node that is not behind NAT: without it, the others may lose each other, and none can join",
            only.description.hostname
        )),
        (Change::Demotion(id) | Change::Removal(id), _, [only]) if only.id == id => Some(format!(
            "{} is the only manager that is not behind NAT: without it, no node can join from another LAN; \
             promote another node with a public address",
            only.description.hostname
        )),
        (Change::Autolock, [only], [_]) => Some(format!(
            "{} is the only node that is not behind NAT: after a reboot it relays nothing until it is unlocked, \
             so the others may lose each other and their leader",
            only.description.hostname
        )),
        _ => None,
    }
}
