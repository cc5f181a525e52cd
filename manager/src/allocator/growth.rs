//! Adds subnets from the pools to networks that run out of IPv4 addresses: to `ingress`, and to overlays whose subnet the user has
//! left to the managers. The addresses in use stay as they are.

use std::{collections::BTreeMap, net::Ipv4Addr};

use ipnet::Ipv4Net;
use proto::model::{IpamConfig, Level, Network, NetworkDriver, NetworkId, Subnet};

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
