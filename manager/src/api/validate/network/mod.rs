//! Validates networks.

use ipnet::IpNet;
use proto::{
    error::ApiError,
    model::{
        BRIDGE_NETWORK, DriverError, GATEWAY_NETWORK, HOST_NETWORK, IpamConfig, Level, NO_NETWORK, Network,
        NetworkDriver, NetworkScope, NetworkSpec,
    },
    rules::{self, network::V6_LEAST_MTU},
};

use crate::store::state::State;

/// Names of networks that exist on every machine.
const RESERVED: [&str; 5] = [BRIDGE_NETWORK, HOST_NETWORK, NO_NETWORK, GATEWAY_NETWORK, "docker_gwbridge"];

/// Checks a new network.
pub fn create(state: &State, spec: &NetworkSpec) -> Result<(), ApiError> {
    super::name("network", "rnctl network create [OPTIONS] NETWORK", &spec.name)?;
    let object = format!("network {}", spec.name);
    if RESERVED.contains(&spec.name.as_str()) {
        return Err(ApiError::invalid(format!(
            "operation is not permitted on predefined {} network",
            spec.name
        ))
        .help("choose another name"));
    }
    super::labels(&object, &spec.labels)?;
    if !spec.swarm_scoped {
        families(&object, spec)?;
    }
    rules::network::ipam_driver(&object, spec)?;
    if let Some(holder) = state.networks.named_in_any_case(&spec.name).next() {
        let name = &holder.spec.name;
        return Err(ApiError::conflict(format!("network with name {name} already exists")).help(format!(
            "its id is {}; choose another name{}, or remove it: rnctl network rm {name}",
            holder.id,
            super::beyond_case(name, &spec.name)
        )));
    }
    if spec.ingress {
        ingress(state, &object, spec)?;
    } else if spec.name == "ingress" {
        return Err(ApiError::invalid(
            "the name \"ingress\" is reserved for the network of the routing mesh",
        )
        .help("choose another name, or add --ingress to create that network"));
    }
    if spec.swarm_scoped {
        return of_nodes(&object, spec);
    }
    options(state, &object, spec)?;
    for config in &spec.ipam {
        ipam_config(state, &object, spec, config)?;
    }
    match &spec.driver {
        NetworkDriver::Overlay(_) if !spec.ingress => rules::network::check_disjoint(&object, &spec.ipam),
        _ => rules::network::one_of_each_family(&object, &spec.ipam),
    }
}

/// Checks subnets that are to be added to a network.
pub fn extend(state: &State, network: &Network, wanted: &[IpamConfig]) -> Result<(), ApiError> {
    let (spec, name) = (&network.spec, &network.spec.name);
    let object = format!("network {name}");
    let is_overlay = matches!(spec.driver, NetworkDriver::Overlay(_));
    if !is_overlay || spec.ingress && state.level() < Level::GROWING_INGRESS {
        let why = match spec.ingress {
            true => {
                format!("below cluster level {}, the routing mesh has one subnet", Level::GROWING_INGRESS)
            }
            false => format!("the subnets of {:?} networks cannot be changed", spec.driver.name()),
        };
        return Err(ApiError::unsupported(format!("{object}: no subnet can be added: {why}")).help(format!(
            "remove the network and create it again with a larger subnet: rnctl network rm {name}"
        )));
    }
    if network.allocation.is_none() {
        return Err(ApiError::precondition(format!("{object} has no subnet yet"))
            .help("try again in a second; to see the reason: rnctl network inspect"));
    }
    if !wanted.iter().any(|config| config.subnet.is_some()) {
        return Err(ApiError::invalid(format!("{object}: no change was specified"))
            .help(format!("to add a subnet: rnctl network update --subnet-add SUBNET {name}")));
    }
    if let Some(subnet) = wanted.iter().filter_map(|c| c.subnet).find(|s| s.addr().is_ipv6() && !spec.ipv6) {
        return Err(ApiError::invalid(format!(
            "{object}: subnet {subnet} is IPv6, but IPv6 is disabled for this network"
        ))
        .help("remove the network and create it again with --ipv6"));
    }
    for config in wanted {
        ipam_config(state, &object, spec, config)?;
    }
    rules::network::check_disjoint(&object, wanted)
}

fn families(object: &str, spec: &NetworkSpec) -> Result<(), ApiError> {
    if spec.ipv4 {
        return Ok(());
    }
    Err(ApiError::invalid(format!("{object}: IPv4 cannot be disabled for networks of the swarm"))
        .help("leave out --ipv4=false"))
}

fn ingress(state: &State, object: &str, spec: &NetworkSpec) -> Result<(), ApiError> {
    if let Some(holder) = state.ingress_network() {
        return Err(ApiError::conflict(format!("ingress network ({}) is already present", holder.spec.name))
            .help(format!("remove it first: rnctl network rm {}", holder.spec.name)));
    }
    if spec.attachable || spec.internal {
        return Err(ApiError::invalid(format!(
            "{object}: an ingress network cannot be attachable or internal"
        ))
        .help("leave out --attachable and --internal"));
    }
    Ok(())
}

/// Checks a network that each node creates itself, with its own settings.
fn of_nodes(object: &str, spec: &NetworkSpec) -> Result<(), ApiError> {
    if spec.ingress {
        return Err(ApiError::invalid(format!(
            "{object}: the routing mesh needs a network that spans all nodes, which driver {} does not provide",
            spec.driver.name()
        ))
        .help("use -d overlay"));
    }
    Ok(())
}

fn options(state: &State, object: &str, spec: &NetworkSpec) -> Result<(), ApiError> {
    let options = match &spec.driver {
        NetworkDriver::Overlay(options) => options,
        NetworkDriver::Plugin(plugin) if plugin.scope == NetworkScope::Swarm && !spec.ingress => {
            return Ok(());
        }
        driver => {
            return Err(ApiError::unsupported(format!(
                "{object}: {:?} networks exist on one machine only, not in the whole swarm",
                driver.name()
            ))
            .help("create it on the machine that needs it, or use -d overlay"));
        }
    };
    let is_inside_vpn =
        state.cluster.as_ref().is_some_and(|cluster| cluster.wants_vpn() && !cluster.is_switching_vpn());
    if options.encryption.is_some() && spec.ingress && !is_inside_vpn {
        // Its device is in the host's namespace. If someone flushed the firewall there, frames would be sent unencrypted.
        return Err(ApiError::unsupported(format!(
            "{object}: the network of the routing mesh cannot be encrypted"
        ))
        .help(
            "leave out the option, or encrypt everything between the nodes: rnctl swarm update --wireguard",
        ));
    }
    if let Some(mtu) = options.mtu.filter(|mtu| spec.ipv6 && *mtu < V6_LEAST_MTU) {
        return Err(DriverError::Mtu(mtu.to_string()).of(&spec.name));
    }
    for vni in &options.vnis {
        let holder = state.networks.values().find(|n| n.allocation.as_ref().is_some_and(|a| a.vni == *vni));
        if let Some(holder) = holder {
            return Err(ApiError::conflict(format!(
                "{object}: VXLAN id {vni} is already in use by network {}",
                holder.spec.name
            )));
        }
    }
    Ok(())
}

fn ipam_config(state: &State, object: &str, spec: &NetworkSpec, config: &IpamConfig) -> Result<(), ApiError> {
    let Some(subnet) = rules::network::subnet(object, spec, config, super::cluster::MAX_SUBNET_SIZE)? else {
        return Ok(());
    };
    if rules::network::is_any(&subnet) {
        return Ok(());
    }
    match state.networks.values().find_map(|n| subnet_of(n, subnet).map(|s| (n, s))) {
        Some((holder, taken)) => Err(ApiError::conflict(format!(
            "{object}: subnet {subnet} overlaps with {taken} of network {}",
            holder.spec.name
        ))
        .help("choose another subnet, or leave out --subnet to get a free one")),
        None => Ok(()),
    }
}

/// The subnet of `network` that overlaps with `wanted`. Requested subnets count until the network has an allocation.
fn subnet_of(network: &Network, wanted: IpNet) -> Option<IpNet> {
    let overlaps = |other: &IpNet| rules::network::overlap(other, &wanted);
    match &network.allocation {
        Some(a) => a.subnets.iter().map(|s| s.subnet).find(overlaps),
        None if network.spec.swarm_scoped => None,
        None => network.spec.ipam.iter().filter_map(|c| c.subnet).find(overlaps),
    }
}

#[cfg(test)]
mod tests;
