//! Validates the rules of a service's border.

use std::net::IpAddr;

use proto::{
    error::ApiError,
    model::{
        PortSelector, ServiceSpec,
        policy::{ALLOW_TO_LABEL, EGRESS_ADDRESS_LABEL, POLICY_LABEL, Policy},
    },
    rules,
};

use crate::store::state::State;

/// The service's networks have to be resolved already.
pub fn service(state: &State, object: &str, spec: &ServiceSpec) -> Result<(), ApiError> {
    let policy = Policy::of_service(&spec.labels, &spec.endpoint).map_err(|invalid| invalid.of(object))?;
    let of_containers = &spec.task.container.labels;
    let labels = [ALLOW_TO_LABEL, EGRESS_ADDRESS_LABEL, POLICY_LABEL];
    if let Some(key) =
        labels.into_iter().find(|key| of_containers.contains_key(*key) && !spec.labels.contains_key(*key))
    {
        return Err(ApiError::invalid(format!(
            "{object}: {key} has no effect as a label of the service's containers"
        ))
        .help("make it a label of the service: --label, or deploy.labels in a stack file"));
    }
    if spec.is_on_host_network() {
        if policy.callers.is_some() {
            return Err(ApiError::invalid(format!(
                "{object}: access to tasks in their node's own network can only be restricted by the node's firewall"
            ))
            .help("leave out --isolate and --allow-from, or use an overlay network"));
        }
        let clients =
            spec.endpoint.ports.iter().filter_map(|port| Some((PortSelector::of(port), port.from.clone()?)));
        // With ports in the mesh, tasks have a network of their own after all.
        let clients = clients.filter(|_| !spec.uses_ingress()).collect();
        return rules::policy::on_host_network(object, &Policy { clients, ..policy });
    }
    for network in spec.task.networks.iter().filter_map(|config| state.networks.get(config.target.as_str())) {
        rules::policy::on_network(object, &policy, &network.spec)?;
    }
    policy.egress_addrs.iter().try_for_each(|addr| egress_addr(state, object, *addr))
}

fn egress_addr(state: &State, object: &str, addr: IpAddr) -> Result<(), ApiError> {
    if !state.cluster.as_ref().is_some_and(|cluster| cluster.floating_addresses.contains_key(&addr)) {
        return Err(ApiError::precondition(format!(
            "{object}: the egress address {addr} is no floating address"
        ))
        .help(format!("create it: rnctl address create {addr}")));
    }
    if state.ingress_network().is_none() {
        return Err(ApiError::precondition(format!("{object}: an egress address needs the ingress network"))
            .help("create it: rnctl network create -d overlay --ingress ingress"));
    }
    Ok(())
}

/// Refuses to remove an address from which a service's connections have to come.
pub fn address_removal(state: &State, addr: IpAddr) -> Result<(), ApiError> {
    let leaves_by_it = |spec: &&ServiceSpec| {
        Policy::of_service(&spec.labels, &spec.endpoint)
            .is_ok_and(|policy| policy.egress_addrs.contains(&addr))
    };
    let Some(spec) = state.services.values().map(|service| &service.spec).find(leaves_by_it) else {
        return Ok(());
    };
    let name = &spec.name;
    Err(ApiError::conflict(format!("cannot remove {addr}: it is the egress address of service {name}")).help(
        format!("give it another one first, or none: rnctl service update --egress-address none {name}"),
    ))
}
