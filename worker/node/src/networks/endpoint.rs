//! Checks requested addresses of containers. Pure; the messages are Docker's.

use std::net::IpAddr;

use ipam::IpamError;
use proto::{
    error::ApiError,
    model::{Network, WorkloadId},
};

/// Refuses addresses outside the network's subnets. A network without subnets yet accepts any.
pub(super) fn check(network: &Network, wanted: &[IpAddr]) -> Result<(), ApiError> {
    let Some(allocation) = &network.allocation else { return Ok(()) };
    let is_inside = |addr: &&IpAddr| allocation.subnets.iter().any(|s| s.subnet.contains(*addr));
    match wanted.iter().find(|addr| !is_inside(addr)) {
        None => Ok(()),
        Some(addr) => {
            let subnets: Vec<_> = allocation.subnets.iter().map(|s| s.subnet.to_string()).collect();
            let (name, subnets) = (&network.spec.name, subnets.join(" and "));
            Err(ApiError::invalid(format!(
                "invalid config for network {name}: invalid endpoint settings: no configured subnet contains IP address {addr}"
            ))
            .help(format!("the subnets of network {name} are {subnets}")))
        }
    }
}

/// Why an address is not available. `holder` finds the container that has it, if any.
pub(super) fn refusal(
    network: &Network,
    error: &IpamError,
    holder: impl Fn(&IpAddr) -> Option<WorkloadId>,
) -> ApiError {
    let IpamError::AddressTaken { addr, .. } = error else { return ApiError::denied(error.to_string()) };
    let mut gateways = network.allocation.iter().flat_map(|a| &a.subnets).map(|s| s.gateway);
    let mut reserved = network.spec.ipam.iter().flat_map(|config| &config.aux_addresses);
    let whose = match holder(addr) {
        Some(who) => format!("it belongs to container {}", who.short()),
        None if gateways.any(|gateway| gateway == *addr) => "it is the network's gateway".into(),
        None => match reserved.find(|(_, held)| *held == addr) {
            Some((name, _)) => format!("it is reserved for {name} (--aux-address)"),
            None => "it is not a host address".into(),
        },
    };
    ApiError::denied(format!("Address already in use: {addr} on network {}: {whose}", network.spec.name))
        .help("leave out --ip and --ip6, or choose another address")
}
