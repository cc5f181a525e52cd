//! Allocates a task's addresses.

use std::{net::IpAddr, sync::Arc};

use proto::model::{
    Attachment, Network, NetworkId, PublishMode, ServiceAllocation, Task, TaskAllocation, TaskSpec, TaskState,
};

use super::{AllocateError, LastAllocated, WorkingSet, places::Predecessors};
use crate::store::state::State;

/// Whether a task needs addresses.
pub(super) fn is_waiting(task: &Task) -> bool {
    task.status.state == TaskState::New && task.allocation.is_none() && task.desired <= TaskState::Running
}

/// The networks in a task spec, in order, without duplicates.
pub(super) fn networks<'a>(
    spec: &TaskSpec,
    state: &'a State,
) -> Result<Vec<&'a Arc<Network>>, AllocateError> {
    let mut networks: Vec<&Arc<Network>> = Vec::new();
    // Each node has the predefined ones by itself: nothing to allocate.
    for target in spec.networks.iter().filter(|n| !n.is_predefined()).map(|n| n.target.as_str()) {
        match state.networks.get(target) {
            Some(network) if networks.iter().any(|n| n.id == network.id) => {}
            Some(network) => networks.push(network),
            None => return Err(AllocateError::NoNetwork(target.to_owned())),
        }
    }
    Ok(networks)
}

/// Allocates addresses for a task, preferring those of its predecessor, and copies the current ports of its service.
pub(super) fn allocate(
    task: &Task,
    before: &Predecessors<'_>,
    service: &ServiceAllocation,
    ingress: Option<&NetworkId>,
    state: &State,
    set: &mut WorkingSet,
    hints: &mut LastAllocated,
) -> Result<TaskAllocation, AllocateError> {
    let mut attachments = Vec::new();
    let ingress_addrs = attach(task, before, state, set, hints, &mut attachments)
        .and_then(|()| mesh_addresses(service, ingress, set, hints));
    match ingress_addrs {
        Ok(ingress_addrs) => Ok(TaskAllocation { attachments, ingress_addrs, ports: service.ports.clone() }),
        Err(error) => {
            // One of its networks is full. Thousands of such tasks must not keep the addresses of the others from tasks that
            // could start.
            for attachment in attachments {
                if let Some(space) = set.spaces.get_mut(&attachment.network) {
                    attachment.addrs.iter().for_each(|addr| space.release(addr.addr));
                }
            }
            Err(error)
        }
    }
}

/// Adds an attachment for each of a task's networks, up to the first that has no free address.
fn attach(
    task: &Task,
    before: &Predecessors<'_>,
    state: &State,
    set: &mut WorkingSet,
    hints: &mut LastAllocated,
    attachments: &mut Vec<Attachment>,
) -> Result<(), AllocateError> {
    for network in networks(&task.spec, state)? {
        let known = before.addrs(task, &network.id);
        let addrs = match set.spaces.get_mut(&network.id) {
            Some(space) => space.take_preferring(&known)?,
            // The task's node assigns the addresses.
            None if network.spec.swarm_scoped => Vec::new(),
            None => return Err(AllocateError::NoSubnet(network.spec.name.clone())),
        };
        // Continue the next-fit search after the new addresses.
        let new = addrs.iter().filter(|a| !known.contains(&a.addr));
        new.for_each(|a| hints.note(&network.id, a.addr));
        let aliases = task.spec.networks.iter().find(|n| n.target == network.id.as_str());
        let aliases = aliases.map(|n| n.aliases.clone()).unwrap_or_default();
        attachments.push(Attachment { network: network.id.clone(), addrs, aliases });
    }
    Ok(())
}

/// Addresses on the ingress network, for a task with mesh ports.
fn mesh_addresses(
    service: &ServiceAllocation,
    ingress: Option<&NetworkId>,
    set: &mut WorkingSet,
    hints: &mut LastAllocated,
) -> Result<Vec<IpAddr>, AllocateError> {
    if !service.ports.iter().any(|p| p.mode == PublishMode::Ingress) {
        return Ok(Vec::new());
    }
    let space = ingress.and_then(|id| Some((id, set.spaces.get_mut(id)?)));
    let (id, space) = space.ok_or(AllocateError::NoIngress)?;
    let addrs: Vec<IpAddr> = space.take()?.into_iter().map(IpAddr::from).collect();
    addrs.iter().for_each(|a| hints.note(id, *a));
    Ok(addrs)
}
