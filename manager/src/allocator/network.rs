//! Allocates a network's VNI, MTU and subnets.

use std::collections::{BTreeMap, BTreeSet};

use ipam::{AllocatedSubnet, IpamError, Pool};
use ipnet::IpNet;
use proto::model::{
    Cluster, IpamConfig, Network, NetworkAllocation, NetworkDriver, NetworkSpec, OverlayOptions, Subnet,
};

use super::{AllocateError, LastAllocated, WorkingSet, mtu, vni};
use crate::store::state::State;

/// Length of an IPv6 subnet (RFC 4291: interface identifiers are 64 bits).
const V6_PREFIX: u8 = 64;

/// Allocates a new network, and adds the result to `set`.
pub(super) fn allocate(
    network: &Network,
    cluster: &Cluster,
    state: &State,
    set: &mut WorkingSet,
) -> Result<NetworkAllocation, AllocateError> {
    let usual = OverlayOptions::default();
    let options = match &network.spec.driver {
        NetworkDriver::Overlay(options) => options,
        // A plugin chooses its own segments and MTU.
        NetworkDriver::Plugin(_) => &usual,
        driver => return Err(AllocateError::Driver(driver.name().to_owned())),
    };
    let pools = pools(cluster);
    let subnets =
        beside_nodes(state, |avoided| ipam::network::subnets(&network.spec, &pools, &set.subnets, avoided))?;
    let vni = vni::choose(options, &set.vnis)?;
    let mtu = mtu::choose(&network.spec, state);
    set.add_network(network, vni, &subnets);
    Ok(NetworkAllocation { vni, mtu, subnets, driver_options: BTreeMap::new() })
}

/// Allocates further subnets for an existing overlay.
///
/// # Errors
/// A requested subnet is taken, or the pools have none left of the requested size.
pub fn further_subnets(
    network: &Network,
    wanted: &[IpamConfig],
    state: &State,
) -> Result<Vec<Subnet>, AllocateError> {
    cut_further(network, wanted, state, &WorkingSet::of(state, &LastAllocated::default()))
}

/// The same beside the subnets in `set`.
pub(super) fn cut_further(
    network: &Network,
    wanted: &[IpamConfig],
    state: &State,
    set: &WorkingSet,
) -> Result<Vec<Subnet>, AllocateError> {
    let pools = state.cluster.as_deref().map(pools).unwrap_or_default();
    let spec = NetworkSpec { ipam: wanted.to_vec(), ..network.spec.clone() };
    let subnets = beside_nodes(state, |avoided| ipam::network::asked(&spec, &pools, &set.subnets, avoided))?;
    Ok(subnets)
}

/// Avoids subnets that nodes have routes to: containers could not reach what is there. If those routes cover the pools
/// completely, a network that hides some hosts is better than none.
fn beside_nodes<T>(
    state: &State,
    cut: impl Fn(&[AllocatedSubnet]) -> Result<T, IpamError>,
) -> Result<T, IpamError> {
    let own = state.nodes.values().filter_map(|node| node.description.as_ref()).flat_map(|d| &d.own_subnets);
    let own: BTreeSet<&IpNet> = own.collect();
    let avoided =
        own.into_iter().map(|subnet| AllocatedSubnet { subnet: *subnet, holder: "the nodes".into() });
    let avoided: Vec<AllocatedSubnet> = avoided.collect();
    match cut(&avoided) {
        Err(IpamError::PoolExhausted { .. }) if !avoided.is_empty() => cut(&[]),
        done => done,
    }
}

fn pools(cluster: &Cluster) -> Vec<Pool> {
    let v4 = cluster.default_addr_pools.iter().map(|base| Pool { base: *base, size: cluster.subnet_size });
    v4.chain([Pool { base: IpNet::V6(cluster.ula_prefix), size: V6_PREFIX }]).collect()
}
