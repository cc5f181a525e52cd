//! Validation of the subnets and addresses that users choose for networks, in a swarm and on one machine.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::{
    error::ApiError,
    model::{GATEWAY_NETWORK, IpamConfig, NO_NETWORK, Network, NetworkScope, NetworkSpec},
};

/// Smallest MTU that IPv6 allows (RFC 8200, 5), in bytes.
pub const V6_LEAST_MTU: u32 = 1280;

/// Whether this is a name of the gateway bridge: ours, or Docker's.
pub fn is_gateway(name: &str) -> bool {
    matches!(name, GATEWAY_NETWORK | "docker_gwbridge")
}

/// Why a service cannot use a network that every machine has by itself, and what to use instead; none if it can. The message
/// is complete, because Docker's clients show nothing else.
pub fn not_for_services(name: &str) -> Option<ApiError> {
    (name == NO_NETWORK).then(|| {
        ApiError::unsupported(format!(
            "the predefined network {name} cannot be used by services: use an internal overlay, which has no \
             access to other networks"
        ))
        .help("rnctl network create -d overlay --internal NAME")
    })
}

/// Checks that containers started by hand can be connected.
///
/// # Errors
/// It is the network of the routing mesh, or not attachable; Docker's message.
pub fn attachable(network: &Network) -> Result<(), ApiError> {
    let name = &network.spec.name;
    if network.spec.ingress {
        return Err(ApiError::denied(format!(
            "network {name} not manually attachable: it belongs to the routing mesh"
        ))
        .help("publish the container's ports on its own node with --publish, or run it as a service"));
    }
    if !network.spec.attachable {
        return Err(ApiError::denied(format!(
            "Could not attach to network {name}: network {name} not manually attachable"
        ))
        .help(format!(
            "create the network with --attachable: rnctl network create -d overlay --attachable {name}"
        )));
    }
    Ok(())
}

/// The IPAM driver that assigns nothing. It leaves addresses to the network's plugin.
pub const NULL_IPAM: &str = "null";

/// Whether this is the built-in IPAM driver, as opposed to a plugin.
pub fn is_own_ipam(driver: &str) -> bool {
    matches!(driver, "" | "default")
}

/// Checks the IPAM driver.
///
/// # Errors
/// It is not the built-in one.
pub fn ipam_driver(object: &str, spec: &NetworkSpec) -> Result<(), ApiError> {
    if !is_own_ipam(&spec.ipam_driver) {
        return Err(ApiError::unsupported(format!("{object}: unknown IPAM driver {:?}", spec.ipam_driver))
            .help("leave out --ipam-driver"));
    }
    Ok(())
}

/// Checks a requested subnet and what belongs to it, and returns the subnet, if one is given. An IPv4 prefix may have at
/// most `longest` bits.
///
/// # Errors
/// The first invalid value.
pub fn subnet(
    object: &str,
    spec: &NetworkSpec,
    config: &IpamConfig,
    longest: u8,
) -> Result<Option<IpNet>, ApiError> {
    let Some(subnet) = config.subnet else {
        if config.ip_range.is_some() || config.gateway.is_some() || !config.aux_addresses.is_empty() {
            return Err(ApiError::invalid(format!(
                "{object}: every ip-range, gateway or auxiliary address must have a corresponding subnet"
            ))
            .help("add --subnet"));
        }
        return Ok(None);
    };
    usable(object, spec, subnet, longest)?;
    if is_any(&subnet) {
        return match config.ip_range.is_some() || config.gateway.is_some() || !config.aux_addresses.is_empty()
        {
            true => Err(ApiError::invalid(format!(
                "{object}: {subnet} stands for any free subnet of that size, so its addresses are not known \
                 yet"
            ))
            .help("specify the subnet, or leave out --gateway, --ip-range and --aux-address")),
            false => Ok(Some(subnet)),
        };
    }
    if let Some(range) = config.ip_range {
        if range != range.trunc() {
            return Err(ApiError::invalid(format!(
                "{object}: invalid ip-range {range}: it should be {}",
                range.trunc()
            )));
        }
        if !subnet.contains(&range) {
            return Err(ApiError::invalid(format!(
                "{object}: ip-range {range} is not inside subnet {subnet}"
            )));
        }
    }
    if let Some(gateway) = config.gateway {
        host_address(object, "gateway", gateway, subnet)?;
    }
    for (i, (label, addr)) in config.aux_addresses.iter().enumerate() {
        host_address(object, &format!("auxiliary address {label}"), *addr, subnet)?;
        let twice = config.aux_addresses.values().take(i).any(|other| other == addr);
        if twice || config.gateway == Some(*addr) {
            return Err(ApiError::invalid(format!("{object}: address {addr} is specified twice")));
        }
    }
    Ok(Some(subnet))
}

fn usable(object: &str, spec: &NetworkSpec, subnet: IpNet, longest: u8) -> Result<(), ApiError> {
    if subnet != subnet.trunc() {
        return Err(ApiError::invalid(format!(
            "{object}: invalid subnet {subnet}: it should be {}",
            subnet.trunc()
        ))
        .help("the bits after the prefix must be zero"));
    }
    let addr = subnet.addr();
    let family = if addr.is_ipv6() { "IPv6" } else { "IPv4" };
    // Stand-ins for a cloud's metadata service need such a subnet. In a swarm, the routing mesh uses these addresses.
    let may_be_link_local = addr.is_ipv4() && spec.driver.scope() == NetworkScope::Local;
    if addr.is_loopback() || addr.is_multicast() || (is_link_local(addr) && !may_be_link_local) {
        return Err(ApiError::invalid(format!("{object}: subnet {subnet} cannot be used for a network"))
            .help("use one from 10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16 or fc00::/7"));
    }
    // A network needs addresses for the gateway, a virtual IP and a task. IPv4 reserves two more.
    let longest = if addr.is_ipv6() { 126 } else { longest };
    if subnet.prefix_len() > longest {
        return Err(ApiError::invalid(format!("{object}: {family} subnet {subnet} is too small"))
            .help(format!("the smallest is a /{longest}")));
    }
    Ok(())
}

/// Whether it stands for any subnet of that size.
pub fn is_any(subnet: &IpNet) -> bool {
    subnet.addr().is_unspecified()
}

/// Checks that a host in the subnet can have this address; `what` names its purpose.
///
/// # Errors
/// It lies outside the subnet, or is the network or broadcast address.
pub fn host_address(object: &str, what: &str, addr: IpAddr, subnet: IpNet) -> Result<(), ApiError> {
    let is_end = addr == subnet.network() || (addr.is_ipv4() && addr == subnet.broadcast());
    // A /31 has two hosts and nothing else (RFC 3021).
    if !subnet.contains(&addr) || (is_end && subnet.max_prefix_len() - subnet.prefix_len() > 1) {
        return Err(ApiError::invalid(format!(
            "{object}: {what} {addr} is not a host address of subnet {subnet}"
        )));
    }
    Ok(())
}

fn is_link_local(addr: IpAddr) -> bool {
    match addr {
        IpAddr::V4(a) => a.is_link_local(),
        IpAddr::V6(a) => a.is_unicast_link_local(),
    }
}

/// Whether two subnets overlap.
pub fn overlap(one: &IpNet, other: &IpNet) -> bool {
    one.contains(other) || other.contains(one)
}

/// Checks that a network's subnets do not overlap.
///
/// # Errors
/// Two requested subnets overlap.
pub fn check_disjoint(object: &str, ipam: &[IpamConfig]) -> Result<(), ApiError> {
    let named: Vec<IpNet> = ipam.iter().filter_map(|config| config.subnet).filter(|s| !is_any(s)).collect();
    for (i, subnet) in named.iter().enumerate() {
        if let Some(other) = named[..i].iter().find(|other| overlap(other, subnet)) {
            return Err(ApiError::invalid(format!("{object}: subnets {other} and {subnet} overlap")));
        }
    }
    Ok(())
}

/// Checks that there is at most one subnet per family. Required for bridges and for the network of the routing mesh.
///
/// # Errors
/// Two subnets of one family are requested.
pub fn one_of_each_family(object: &str, ipam: &[IpamConfig]) -> Result<(), ApiError> {
    for v6 in [false, true] {
        let mut subnets = ipam.iter().filter_map(|c| c.subnet).filter(|s| s.addr().is_ipv6() == v6);
        if let (Some(first), Some(second)) = (subnets.next(), subnets.next()) {
            return Err(ApiError::denied(format!(
                "{object}: {first} and {second} are both {} subnets, but this network can have only one per \
                 family",
                if v6 { "IPv6" } else { "IPv4" }
            ))
            .help("use one larger subnet instead"));
        }
    }
    Ok(())
}
