//! Allocates a service's published ports and virtual IPs.

use std::{net::IpAddr, sync::Arc};

use ipam::{IpamError, NetworkSpace};
use proto::model::{EndpointMode, Level, Network, Service, ServiceAllocation, Vip};

use super::{AllocateError, LastAllocated, WorkingSet, task::networks};
use crate::store::state::State;

/// Whether the allocation belongs to the current spec.
pub(super) fn is_settled(service: &Service) -> bool {
    service.allocation.as_ref().is_some_and(|a| a.of_version == service.spec_version)
}

/// Allocates what the current spec needs. Dynamic ports and virtual IPs that are still needed stay the same.
pub(super) fn allocate(
    service: &Service,
    state: &State,
    set: &mut WorkingSet,
    hints: &mut LastAllocated,
) -> Result<ServiceAllocation, AllocateError> {
    let spec = &service.spec;
    let before = service.allocation.clone().unwrap_or_default();
    // Like Docker, reserve a virtual IP on the ingress network for a service that publishes there. It is not used: published
    // ports lead straight to tasks.
    let mesh = match spec.uses_ingress() {
        true => Some(state.ingress_network().ok_or(AllocateError::NoIngress)?),
        false => None,
    };
    let networks: Vec<&Arc<Network>> = mesh.into_iter().chain(networks(&spec.task, state)?).collect();
    let lacks_subnet = |n: &&&Arc<Network>| !n.spec.swarm_scoped && !set.spaces.contains_key(&n.id);
    if let Some(waiting) = networks.iter().find(lacks_subnet) {
        return Err(AllocateError::NoSubnet(waiting.spec.name.clone()));
    }
    let ports = set.ports.choose(&service.id, &spec.name, &spec.endpoint.ports, &before.ports)?;
    let mut vips = Vec::new();
    if spec.endpoint.mode == EndpointMode::Vip {
        // Managers of the first level refuse the one on the ingress network.
        for network in networks.into_iter().filter(|n| !n.spec.ingress || state.level() > Level::FIRST) {
            // Where nodes assign the addresses, there is no virtual IP: the service's name resolves to the tasks' addresses.
            let Some(space) = set.spaces.get_mut(&network.id) else { continue };
            let held = before.vips.iter().find(|v| v.network == network.id);
            let held = held.map(|v| v.addrs.as_slice()).unwrap_or_default();
            let place = spec.task.networks.iter().find(|place| network.id.as_str() == place.target);
            // Invalid addresses have been refused by the API.
            let wanted = place.and_then(|place| place.wanted_vips().ok()).unwrap_or_default();
            let addrs = virtual_addresses(space, held, &wanted)?;
            let new = addrs.iter().filter(|addr| !held.contains(addr) && !wanted.contains(addr));
            new.for_each(|addr| hints.note(&network.id, *addr));
            vips.push(Vip { network: network.id.clone(), addrs });
        }
    }
    let allocation = ServiceAllocation { ports, vips, of_version: service.spec_version };
    set.services.insert(service.id.clone(), allocation.clone());
    Ok(allocation)
}

/// A service's virtual IPs on a network: those that the user requests, else the current ones, else free ones.
fn virtual_addresses(
    space: &mut NetworkSpace,
    held: &[IpAddr],
    wanted: &[IpAddr],
) -> Result<Vec<IpAddr>, IpamError> {
    if space.covers(held) && wanted.iter().all(|addr| held.contains(addr)) {
        return Ok(held.to_vec());
    }
    // Nodes may use the released addresses for a moment longer, so they are assigned again only as a last resort.
    held.iter().for_each(|addr| space.leave_for_last(*addr));
    let is_replaced = |addr: &IpAddr| wanted.iter().any(|other| other.is_ipv4() == addr.is_ipv4());
    let kept = held.iter().copied().filter(|addr| !is_replaced(addr));
    let asked: Vec<IpAddr> = wanted.iter().copied().chain(kept).collect();
    match space.take_with(&asked) {
        Ok(addrs) => Ok(addrs.into_iter().map(IpAddr::from).collect()),
        Err(error) => {
            held.iter().for_each(|addr| space.hold(*addr));
            Err(error)
        }
    }
}
