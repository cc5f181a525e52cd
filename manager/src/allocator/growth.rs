//! Adds subnets from the pools to networks that run out of IPv4 addresses: to `ingress`, and to overlays whose subnet the user has
//! left to the managers. The addresses in use stay as they are. Added subnets go back to the pools when they are empty.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use ipnet::{IpNet, Ipv4Net};
use proto::{
    model::{IpamConfig, Level, Network, NetworkDriver, NetworkId, Subnet},
    rules::network::is_any,
};

use super::{WorkingSet, network::cut_further};
use crate::store::{command::Command, state::State};

/// The prefix lengths of added subnets.
const LARGEST: u8 = 16;
const SMALLEST: u8 = 29;

/// How many addresses are about to be taken on each network.
pub type Demand = BTreeMap<NetworkId, u128>;

fn may_grow(network: &Network, level: Level) -> bool {
    let subnets =
        network.allocation.iter().flat_map(|a| &a.subnets).filter(|s| s.subnet.addr().is_ipv4()).count();
    let chosen =
        network.spec.ipam.iter().filter_map(|config| config.subnet).filter(|s| s.addr().is_ipv4()).count();
    matches!(network.spec.driver, NetworkDriver::Overlay(_))
        && match network.spec.ingress {
            true => subnets > 0 && level >= Level::GROWING_INGRESS,
            false => subnets > chosen && level >= Level::SECRETS,
        }
}

/// The networks that would have to grow for the demand.
pub(super) fn short(state: &State, demand: &Demand, set: &WorkingSet) -> BTreeSet<NetworkId> {
    let is_short = |(id, wanted): &(&NetworkId, &u128)| {
        state.networks.get(*id).is_some_and(|network| may_grow(network, state.level()))
            && set.spaces.get(*id).is_some_and(|space| space.ipv4_room().0 < **wanted)
    };
    demand.iter().filter(is_short).map(|(id, _)| id.clone()).collect()
}

/// The commands that make room for the demand, as far as the pools allow. Adds their subnets to `set`.
pub fn grow(state: &State, demand: &Demand, set: &mut WorkingSet) -> Vec<Command> {
    let mut commands = Vec::new();
    for (id, wanted) in demand {
        let Some(network) = state.networks.get(id).filter(|network| may_grow(network, state.level())) else {
            continue;
        };
        let mut subnets = Vec::new();
        while let Some(subnet) = next_subnet(network, *wanted, state, set) {
            set.add_subnet(network, &subnet);
            subnets.push(subnet);
        }
        if !subnets.is_empty() {
            commands.push(Command::AddSubnets { id: id.clone(), ipam: Vec::new(), subnets });
        }
    }
    commands
}

/// If the network is too small, a subnet that at least doubles it, so that it never has many. Else the largest that is left.
fn next_subnet(network: &Network, wanted: u128, state: &State, set: &WorkingSet) -> Option<Subnet> {
    let (free, capacity) = set.spaces.get(&network.id)?.ipv4_room();
    let lacking = wanted.checked_sub(free).filter(|lacking| *lacking > 0)?;
    // Each subnet loses its first and last address, and one to its gateway.
    let bits = capacity.max(lacking + 3).next_power_of_two().ilog2();
    let length = 32_u8.saturating_sub(u8::try_from(bits).ok()?).clamp(LARGEST, SMALLEST);
    (length..=SMALLEST).find_map(|length| {
        let any = Ipv4Net::new(Ipv4Addr::UNSPECIFIED, length).ok()?;
        let config = IpamConfig { subnet: Some(any.into()), ..IpamConfig::default() };
        cut_further(network, &[config], state, set).ok()?.pop()
    })
}

/// The commands that take one empty subnet from each network that has grown, if a quarter of the rest stays free. So a service
/// that is scaled up and down by a few tasks does not change its network each time.
pub(super) fn shrink(state: &State, demand: &Demand) -> Vec<Command> {
    let spare = |network: &Network| {
        let in_use = |subnet: IpNet| state.address_owners(&network.id, subnet);
        let size = |subnet: IpNet| 1_u128 << (subnet.max_prefix_len() - subnet.prefix_len());
        // Each has its gateway.
        let mut empty = added(network).into_iter().rev().filter(|subnet| in_use(*subnet).nth(1).is_none());
        let is_spare = |empty: &IpNet| {
            let rest = || ipv4_subnets(network).filter(|subnet| subnet != empty);
            let taken: u128 = rest().map(|subnet| in_use(subnet).count() as u128 + 2).sum();
            let needed = taken + demand.get(&network.id).copied().unwrap_or_default();
            needed * 4 <= rest().map(size).sum::<u128>() * 3
        };
        let subnet = empty.find(is_spare)?;
        Some(Command::RemoveSubnet { id: network.id.clone(), subnet })
    };
    let networks = state.networks.values().filter(|_| state.level() >= Level::SHRINKING_NETWORKS);
    networks.filter_map(|network| spare(network)).collect()
}

fn ipv4_subnets(network: &Network) -> impl Iterator<Item = IpNet> {
    let subnets = network.allocation.iter().flat_map(|allocation| &allocation.subnets);
    subnets.map(|subnet| subnet.subnet).filter(|subnet| subnet.addr().is_ipv4())
}

/// The subnets that no user has asked for. One that was asked for by its size cannot be told from them, so then there are none.
fn added(network: &Network) -> Vec<IpNet> {
    let asked = || network.spec.ipam.iter().filter_map(|config| config.subnet).filter(|s| s.addr().is_ipv4());
    let is_added = |subnet: &IpNet| asked().all(|asked| !is_any(&asked) && asked.trunc() != *subnet);
    ipv4_subnets(network).skip(1).filter(is_added).collect()
}
