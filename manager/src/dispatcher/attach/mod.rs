//! Attaches containers that users start by hand to attachable networks.
//!
//! A task without a service holds the container's addresses (swarmkit: attachment task, `manager/resourceapi`). It is
//! planned from a snapshot and proposed complete, so it exists with everything it needs or not at all. A running container
//! can change networks, and keeps its addresses on those that it had. Its node releases the addresses by reporting the task
//! as ended.

use std::sync::Arc;

use proto::{
    error::ApiError,
    model::{
        Attachment, Availability, ContainerId, EndpointSettings, Network, NetworkAttachmentConfig, NetworkId,
        NodeId, PortConfig, Task, TaskAllocation, TaskId, TaskSpec,
    },
    rules,
};

use crate::{
    allocator::{LastAllocated, WorkingSet, grow},
    api::validate::node::label,
    store::{command::Command, index::Owner, state::State},
};

/// Most bytes of a container's aliases on one network, as JSON. They are part of its endpoint's record, which has to fit into one
/// message of gossip.
const ALIAS_BYTES: usize = 32 * 1024;

/// A node's request.
#[derive(Debug, Clone, PartialEq)]
pub struct Request {
    /// The container.
    pub container: ContainerId,
    /// Its name.
    pub name: String,
    /// Its networks, by name or id.
    pub networks: Vec<EndpointSettings>,
    /// Its ports on the node.
    pub ports: Vec<PortConfig>,
    /// The task that holds its addresses already, if it runs.
    pub place: Option<TaskId>,
}

/// Whether the allocator has yet to assign subnets to one of the networks.
pub fn lacks_subnet(state: &State, request: &Request) -> bool {
    let mut networks = request.networks.iter().filter_map(|wanted| state.find_network(&wanted.network).ok());
    networks.any(|network| network.lacks_subnets())
}

/// The commands that add subnets to those of the networks that are full and may grow.
pub fn room(state: &State, request: &Request) -> Vec<Command> {
    let networks = request.networks.iter().filter_map(|wanted| state.find_network(&wanted.network).ok());
    let demand = networks.map(|network| (network.id.clone(), 1)).collect();
    grow(state, &demand, &mut WorkingSet::of(state, &LastAllocated::default()))
}

/// The task that holds the container's addresses.
///
/// # Errors
/// A network does not exist, is not attachable or has no free address; a requested address is not available; the node
/// accepts no new tasks; the existing task has ended.
pub fn plan(state: &State, node: &NodeId, request: Request) -> Result<Task, ApiError> {
    let held = match &request.place {
        Some(id) => Some(held(state, node, id, &request)?),
        None => None,
    };
    let held_there = |id: &NetworkId| {
        held.iter().flat_map(|t| &t.allocation).flat_map(|a| &a.attachments).find(|a| a.network == *id)
    };
    let mut set = WorkingSet::of(state, &LastAllocated::default());
    let (mut attachments, mut networks) = (Vec::new(), Vec::new());
    for wanted in &request.networks {
        let network = state.find_network(&wanted.network)?;
        rules::network::attachable(&network)?;
        if attachments.iter().any(|a: &Attachment| a.network == network.id) {
            return Err(ApiError::invalid(format!("network {} is given twice", network.spec.name)));
        }
        if serde_json::json!(wanted.aliases).to_string().len() > ALIAS_BYTES {
            return Err(ApiError::invalid(format!(
                "network {}: the container's {} aliases take more than {ALIAS_BYTES} bytes",
                network.spec.name,
                wanted.aliases.len()
            ))
            .help("an alias such as *.example stands for all names with that ending"));
        }
        networks.push(NetworkAttachmentConfig {
            target: network.id.to_string(),
            aliases: wanted.aliases.clone(),
            driver_opts: Default::default(),
        });
        if let Some(held) = held_there(&network.id) {
            attachments.push(held.clone());
            continue;
        }
        takes_new_ones(state, node)?;
        attachments.push(attachment(state, &mut set, &network, wanted)?);
    }
    if let Some(held) = held {
        let mut task = Task::clone(&held);
        task.spec.networks = networks;
        task.allocation.get_or_insert_default().attachments = attachments;
        return Ok(task);
    }
    let spec = TaskSpec { networks, ..TaskSpec::default() };
    let allocation = TaskAllocation { attachments, ingress_addrs: Vec::new(), ports: request.ports };
    let mut task = Task::attached(request.container, request.name, spec, allocation);
    task.node_id = Some(node.clone());
    task.status.message = "attached by its node".into();
    Ok(task)
}

/// A new attachment to a network, with addresses unless the node assigns them.
fn attachment(
    state: &State,
    set: &mut WorkingSet,
    network: &Network,
    wanted: &EndpointSettings,
) -> Result<Attachment, ApiError> {
    let aliases = wanted.aliases.clone();
    if network.spec.swarm_scoped {
        // The node assigns the addresses there, and has checked the requested ones.
        return Ok(Attachment { network: network.id.clone(), addrs: Vec::new(), aliases });
    }
    if let Some(mac) = wanted.mac {
        return Err(ApiError::unsupported(format!(
            "network {}: MAC address {mac} cannot be used: on an overlay, it is derived from the IP \
             address",
            network.spec.name
        ))
        .help("leave out --mac-address"));
    }
    let Some(space) = set.spaces.get_mut(&network.id) else {
        return Err(ApiError::precondition(format!("network {} has no subnet yet", network.spec.name))
            .help("try again in a second; to see the reason: rnctl network inspect"));
    };
    for addr in &wanted.addrs {
        if let Some(holder) = state.address_owner(&network.id, *addr) {
            return Err(ApiError::conflict(format!(
                "address {addr} on network {} is already in use by {}",
                network.spec.name,
                named(state, holder)
            ))
            .help("leave out --ip, or choose another address"));
        }
    }
    let addrs = space.take_with(&wanted.addrs).map_err(|e| ApiError::precondition(e.to_string()))?;
    Ok(Attachment { network: network.id.clone(), addrs, aliases })
}

/// The task that already holds a running container's addresses.
fn held(state: &State, node: &NodeId, id: &TaskId, request: &Request) -> Result<Arc<Task>, ApiError> {
    let is_its_own = |t: &&Arc<Task>| {
        t.attached_container.as_ref() == Some(&request.container)
            && t.node_id.as_ref() == Some(node)
            && !t.status.state.is_terminal()
    };
    state.tasks.get(id).filter(is_its_own).cloned().ok_or_else(|| {
        ApiError::precondition(format!(
            "container {} is no longer attached to this swarm's networks",
            request.name
        ))
        .help("restart the container")
    })
}

/// Swarm lets such a request time out after 20 s without a reason.
fn takes_new_ones(state: &State, node: &NodeId) -> Result<(), ApiError> {
    let availability = state.nodes.get(node).map(|n| n.spec.availability);
    let word = match availability {
        None => return Err(super::service::gone(node)),
        Some(Availability::Active) => return Ok(()),
        Some(Availability::Pause) => "paused",
        Some(Availability::Drain) => "drained",
    };
    let name = state.nodes.get(node).map_or(node.as_str(), |n| label(n));
    Err(ApiError::precondition(format!(
        "node {name} is {word}: no containers can be attached to networks there"
    ))
    .help(format!("rnctl node update --availability active {name}")))
}

/// Describes the owner of an address to a user.
pub(crate) fn named(state: &State, owner: &Owner) -> String {
    match owner {
        Owner::Task(id) => state.tasks.get(id).map_or_else(
            || owner.to_string(),
            |task| {
                let node = task.node_id.as_ref().and_then(|id| state.nodes.get(id));
                let node = node.map(|n| format!(" on node {}", label(n))).unwrap_or_default();
                format!("{}{node}", task.described())
            },
        ),
        Owner::Service(id) => {
            state.services.get(id).map_or_else(|| owner.to_string(), |s| format!("service {}", s.spec.name))
        }
        Owner::Gateway | Owner::Auxiliary(_) | Owner::Node(_) => owner.to_string(),
    }
}

#[cfg(test)]
mod tests;
