//! Validates a new local network and allocates its subnets. Pure.

use std::{collections::BTreeMap, net::Ipv6Addr, sync::Arc};

use ipam::{AllocatedSubnet, IpamError, Pool};
use ipnet::{IpNet, Ipv6Net};
use network::reconciler::unique_local;
use proto::{
    error::ApiError,
    model::{
        BRIDGE_NETWORK, DriverError, GatewayMode, HOST_NETWORK, NO_NETWORK, Network, NetworkAllocation,
        NetworkDriver, NetworkId, NetworkSpec, OF_CONTAINER, Vni,
    },
    rules::{self, network::NULL_IPAM},
};

use super::{Networks, lan};

/// Unique local addresses, of which everyone may choose a random prefix (RFC 4193).
const UNIQUE_LOCAL: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0), 8);
/// Length of an IPv6 subnet (RFC 4291: interface identifiers are 64 bits).
const V6_PREFIX: u8 = 64;
/// The smallest IPv4 subnet: gateway and one container (RFC 3021).
const LONGEST_V4: u8 = 31;
/// MTU of Ethernet, and Docker's default.
pub(super) const MTU: u32 = 1500;

/// The address pools: those in the settings, else Docker's, per family.
pub(super) fn pools(settings: &[Pool]) -> Vec<Pool> {
    let of_family = |v4: bool| settings.iter().copied().filter(move |pool| pool.base.addr().is_ipv4() == v4);
    // Each network gets a random prefix out of all unique local ones (RFC 4193).
    let v6 = Pool { base: IpNet::V6(UNIQUE_LOCAL), size: V6_PREFIX };
    let mut pools: Vec<Pool> = of_family(true).collect();
    if pools.is_empty() {
        pools.extend(ipam::network::DOCKERS_POOLS);
    }
    pools.extend(of_family(false));
    if pools.iter().all(|pool| pool.base.addr().is_ipv4()) {
        pools.push(v6);
    }
    pools
}

/// The pools with the same random prefix each time, which is taken from a network's id.
pub(super) fn steady(pools: &mut [Pool], id: &NetworkId) {
    let random = id.as_str().get(..14).and_then(|digits| u128::from_str_radix(digits, 16).ok());
    let prefix = UNIQUE_LOCAL.addr().to_bits() | random.unwrap_or_default() << V6_PREFIX;
    for pool in pools.iter_mut().filter(|pool| pool.base == IpNet::V6(UNIQUE_LOCAL)) {
        pool.base = IpNet::V6(Ipv6Net::new_assert(prefix.into(), V6_PREFIX));
    }
}

/// Refuses a name that is taken or reserved.
pub(super) fn name(spec: &NetworkSpec, others: &Networks) -> Result<(), ApiError> {
    let name = &spec.name;
    if [BRIDGE_NETWORK, HOST_NETWORK, NO_NETWORK, "default"].contains(&name.as_str())
        || name.starts_with(OF_CONTAINER)
    {
        return Err(ApiError::denied(format!("operation is not permitted on predefined {name} network"))
            .help("choose another name"));
    }
    // It has to fit into a path of the API, and into a line of a table.
    if name.trim() != name
        || matches!(name.as_str(), "" | "." | "..")
        || name.contains(char::is_control)
        || name.len() > 255
    {
        return Err(ApiError::invalid(format!("invalid name: {name:?} cannot be a network's name"))
            .help("use up to 255 bytes, without control characters, and without blanks at the ends"));
    }
    if let Some(holder) = others.values().find(|n| n.spec.name == *name) {
        return Err(ApiError::conflict(format!("network with name {} already exists", holder.spec.name))
            .help(format!("choose another name, or: rnctl network rm {}", holder.spec.name)));
    }
    Ok(())
}

/// Refuses a spec that is impossible for a local network.
pub(super) fn check(spec: &NetworkSpec, others: &Networks) -> Result<(), ApiError> {
    let object = format!("network {}", spec.name);
    if spec.ingress {
        return Err(ApiError::denied(format!(
            "{object}: the network of the routing mesh must be an overlay"
        ))
        .help("leave out --ingress, or add -d overlay"));
    }
    if !spec.ipv4 && !spec.ipv6 {
        return Err(ApiError::invalid(format!("{object}: IPv4 or IPv6 must be enabled")));
    }
    if rules::network::is_own_ipam(&spec.ipam_driver) || spec.is_configuration() {
        rules::network::ipam_driver(&object, spec)?;
    } else if spec.ipam_driver == NULL_IPAM {
        without_addresses(&object, spec)?;
    }
    for config in &spec.ipam {
        // The gateway bridge numbers its hosts from 1.
        let longest = if rules::network::is_gateway(&spec.name) { 30 } else { LONGEST_V4 };
        rules::network::subnet(&object, spec, config, longest)?;
    }
    if spec.is_configuration() {
        // The rest depends on the networks that will refer to it.
        return Ok(());
    }
    if matches!(spec.driver, NetworkDriver::Bridge(_)) {
        rules::network::one_of_each_family(&object, &spec.ipam)?;
    }
    // The gateway bridge has IPv6 without being asked, and gets the least MTU that allows it.
    if spec.ipv6
        && !rules::network::is_gateway(&spec.name)
        && (1..rules::network::V6_LEAST_MTU).contains(&mtu(spec))
    {
        return Err(DriverError::Mtu(mtu(spec).to_string()).of(&spec.name));
    }
    lan::check(spec, others)?;
    if let NetworkDriver::Bridge(options) = &spec.driver {
        let isolated = options.modes.iter().flatten().any(|mode| *mode == GatewayMode::Isolated);
        if isolated && !spec.internal {
            return Err(ApiError::invalid(format!(
                "{object}: gateway mode isolated is for internal networks"
            ))
            .help("add --internal"));
        }
        let twice = others.values().find(|n| match &n.spec.driver {
            NetworkDriver::Bridge(other) => options.device.is_some() && other.device == options.device,
            _ => false,
        });
        if let (Some(holder), Some(device)) = (twice, &options.device) {
            return Err(ApiError::conflict(format!(
                "{object}: bridge {device} already belongs to network {}",
                holder.spec.name
            )));
        }
    }
    Ok(())
}

/// Checks a network with [`NULL_IPAM`]. The messages begin with Docker's.
fn without_addresses(object: &str, spec: &NetworkSpec) -> Result<(), ApiError> {
    if !matches!(spec.driver, NetworkDriver::Plugin(_)) {
        let driver = spec.driver.name();
        return Err(ApiError::invalid(format!(
            "ipv4 pool is empty: {object}: driver {driver} needs a subnet"
        ))
        .help("leave out --ipam-driver null, which is for plugins that choose addresses themselves"));
    }
    if spec.ipam.iter().any(|config| config.subnet.is_some()) {
        return Err(ApiError::invalid(format!(
            "null ipam driver does not handle specific address pool requests: {object}"
        ))
        .help("leave out --subnet"));
    }
    Ok(())
}

/// Subnets in use.
pub(super) fn held_by<'a>(networks: impl Iterator<Item = &'a Arc<Network>>) -> Vec<AllocatedSubnet> {
    networks
        .flat_map(|n| n.allocation.iter().flat_map(|a| &a.subnets).map(|s| (s.subnet, &n.spec.name)))
        .map(|(subnet, holder)| AllocatedSubnet { subnet, holder: holder.clone() })
        .collect()
}

/// Allocates the subnets of a validated network.
pub(super) fn allocate(
    spec: &NetworkSpec,
    others: &Networks,
    avoided: &[AllocatedSubnet],
    pools: &[Pool],
) -> Result<NetworkAllocation, ApiError> {
    let held = held_by(others.values());
    // Reserve the subnet that the default bridge will get when first used, so that it gets the well-known addresses.
    let bridge_waits = |n: &&Arc<Network>| n.spec.name == BRIDGE_NETWORK && n.allocation.is_none();
    let reserved = others.values().find(bridge_waits).filter(|_| spec.name != BRIDGE_NETWORK);
    let reserved = reserved.into_iter().flat_map(|n| first(&n.spec, pools));
    let reserved = reserved.map(|subnet| AllocatedSubnet { subnet, holder: BRIDGE_NETWORK.into() });
    let avoided: Vec<AllocatedSubnet> = avoided.iter().cloned().chain(reserved).collect();
    let drawn = |pool: &Pool| match pool.base == IpNet::V6(UNIQUE_LOCAL) {
        true => Pool { base: IpNet::V6(unique_local()), ..*pool },
        false => *pool,
    };
    let pools: Vec<Pool> = pools.iter().map(drawn).collect();
    let subnets = ipam::network::subnets(spec, &pools, &held, &avoided).map_err(|error| match error {
        // Begins with Docker's message, which clients look for.
        IpamError::SubnetTaken { .. } => ApiError::denied(format!(
            "invalid pool request: Pool overlaps with other one on this address space: network {}: {error}",
            spec.name
        ))
        .help("choose another subnet, or leave out --subnet to get a free one"),
        other => ApiError::precondition(format!("network {}: {other}", spec.name))
            .help("specify a subnet: --subnet 10.123.0.0/24; or remove unused networks: rnctl network prune"),
    })?;
    Ok(NetworkAllocation { subnets, ..without_subnets(spec) })
}

/// The allocation of a network whose subnets a plugin provides.
pub(super) fn without_subnets(spec: &NetworkSpec) -> NetworkAllocation {
    NetworkAllocation { vni: Vni(0), mtu: mtu(spec), subnets: Vec::new(), driver_options: BTreeMap::new() }
}

/// The subnets that a network would get on an unused machine: requested ones, and the first of the IPv4 pools.
fn first(spec: &NetworkSpec, pools: &[Pool]) -> Vec<IpNet> {
    let mut subnets: Vec<IpNet> = spec.ipam.iter().filter_map(|config| config.subnet).collect();
    if !subnets.iter().any(|subnet| subnet.addr().is_ipv4()) {
        let pool = pools.iter().find(|pool| pool.base.addr().is_ipv4());
        subnets.extend(pool.and_then(|pool| IpNet::new(pool.base.network(), pool.size).ok()));
    }
    subnets
}

/// MTU of the endpoints.
pub(super) fn mtu(spec: &NetworkSpec) -> u32 {
    match &spec.driver {
        NetworkDriver::Bridge(options) => options.mtu.unwrap_or(MTU),
        NetworkDriver::Overlay(_) | NetworkDriver::Configuration(_) | NetworkDriver::Plugin(_) => MTU,
        // 0: that of the parent device.
        NetworkDriver::Macvlan(options) => options.mtu.unwrap_or_default(),
        NetworkDriver::Ipvlan(options) => options.mtu.unwrap_or_default(),
    }
}
