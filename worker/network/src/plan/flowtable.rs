//! The mesh's flowtable: a short cut for open TCP connections, on the node that their clients have connected to.
//!
//! Their packets then pass no firewall. So the flowtable only exists while no rule but ours would see them.

use std::{collections::BTreeMap, fmt};

use kernel::{
    Family, NsObserved, Ruleset,
    flowtable::{MOST_LINKS, NAME},
    observed::{BaseChain, FORWARD, POSTROUTING, PREROUTING},
};

use crate::desired::NodeDesired;

/// One reply in so many moves its connection to the flowtable. For a short connection, that would cost more than it saves.
const REPLIES: u32 = 16;

/// A flowtable as desired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wanted {
    /// The table whose rules fill it.
    pub ruleset: Ruleset,
    /// Its devices. With their indexes, because a device that is made again does not return to the flowtable.
    pub links: BTreeMap<String, u32>,
}

/// Why a node should have no flowtable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unwanted {
    /// The mesh has no ports here.
    NoPorts,
    /// This chain has to see forwarded packets.
    Chain {
        /// Family of its table.
        family: Family,
        /// Its table.
        table: String,
        /// Its name.
        chain: String,
    },
    /// There are tables of the old iptables, whose rules we cannot read.
    LegacyIptables,
    /// Conntrack would see a task's replies on the bridge, but not their acknowledgements. It forgets such a connection after
    /// five idle minutes (`nf_conntrack_tcp_timeout_unacknowledged`).
    BridgeNetfilter,
}

/// The parts of a machine's firewall that nftables does not show.
#[derive(Debug, Clone, Copy, Default)]
pub struct Unlisted {
    /// There are tables of `iptables-legacy`.
    pub legacy_iptables: bool,
    /// `br_netfilter` is on for a family.
    pub bridge_netfilter: bool,
}

impl fmt::Display for Unwanted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoPorts => f.write_str("no ports are published"),
            Self::Chain { family, table, chain } => {
                write!(f, "it would bypass chain {family} {table} {chain}")
            }
            Self::LegacyIptables => f.write_str("it would bypass iptables-legacy"),
            Self::BridgeNetfilter => f.write_str("br_netfilter is on"),
        }
    }
}

/// The flowtable for a host with these links and tables.
///
/// # Errors
/// It should have none.
pub fn wanted(desired: &NodeDesired, host: &NsObserved, unlisted: Unlisted) -> Result<Wanted, Unwanted> {
    if desired.mesh.as_ref().is_none_or(|mesh| mesh.ports.is_empty()) {
        return Err(Unwanted::NoPorts);
    }
    if unlisted.bridge_netfilter {
        return Err(Unwanted::BridgeNetfilter);
    }
    if unlisted.legacy_iptables {
        return Err(Unwanted::LegacyIptables);
    }
    for ((family, table), seen) in host.tables.iter().filter(|(_, seen)| seen.digest.is_none()) {
        if let Some(chain) = seen.base_chains.iter().find(|chain| would_be_bypassed(*family, chain)) {
            return Err(Unwanted::Chain { family: *family, table: table.clone(), chain: chain.name.clone() });
        }
    }
    let links = links(desired, host);
    Ok(Wanted { ruleset: ruleset(desired, &links), links })
}

fn would_be_bypassed(family: Family, chain: &BaseChain) -> bool {
    let is_on_the_way = match family {
        Family::Ip | Family::Ip6 | Family::Inet => [PREROUTING, FORWARD, POSTROUTING].contains(&chain.hook),
        Family::Bridge => true,
        Family::Netdev => false,
    };
    // Chains of type `nat` only see first packets.
    is_on_the_way && chain.kind != "nat" && !chain.is_idle
}

/// The mesh's two devices, and those of the machine at which clients may arrive.
fn links(desired: &NodeDesired, host: &NsObserved) -> BTreeMap<String, u32> {
    let names = &desired.names;
    let ours = [&names.mesh_device, &names.gateway_bridge];
    let ours = ours.into_iter().filter_map(|name| host.links.get_key_value(name));
    let others = host.links.iter().filter(|(name, link)| {
        // nft has no way to quote these characters.
        let can_be_named = !name.contains(['"', '\\', '*']);
        *name != "lo" && can_be_named && !link.addrs.is_empty() && link.owned_by(&names.daemon).is_none()
    });
    ours.chain(others).take(MOST_LINKS).map(|(name, link)| (name.clone(), link.index)).collect()
}

/// The kernel keeps the route of the packet that adds a connection, and looks up the other direction's with that packet's mark.
/// So a reply adds it: its route to the client is right whatever the machine's routing is, and with the mesh's mark, the other
/// route is the one that requests take.
fn ruleset(desired: &NodeDesired, links: &BTreeMap<String, u32>) -> Ruleset {
    let (entered, mask) = (desired.marks.entered(), desired.marks.mask());
    let others = !mask;
    // The route to a hidden client depends on a mark that such a reply would lose.
    let unhidden = mask | desired.marks.hidden_client();
    let links: Vec<String> = links.keys().map(|name| format!("\"{name}\"")).collect();
    let links = links.join(", ");
    let body = format!(
        " chain enter {{
  meta mark set meta mark & {others:#010x} | {entered:#010x} flow add @{NAME}
  meta mark set meta mark & {others:#010x}
 }}
 chain forward {{
  type filter hook forward priority 10
  ct direction reply ct mark & {unhidden:#010x} == {entered:#010x} numgen random mod {REPLIES} 0 \
         meta l4proto tcp oifname {{ {links} }} jump enter
 }}
"
    );
    Ruleset { family: Family::Inet, table: desired.names.flow_table.clone(), body, elements: Vec::new() }
}
