//! The MTU of an overlay. All of its endpoints need the same, so it is that of the narrowest node.
//!
//! It falls as soon as a narrower node takes part in the network, which all do in `ingress`. It only rises to what every node
//! of the swarm carries, or it would go up and down as tasks move.

use std::collections::BTreeMap;

use proto::{
    model::{Level, Network, NetworkAllocation, NetworkDriver, NetworkSpec, Node, OverlayEncryption},
    rules::network::V6_LEAST_MTU,
};

use crate::store::{command::Command, index::holds_resources, state::State};

/// Assumed MTU of a node's underlay until the node reports it.
const ETHERNET: u32 = 1500;
/// What every IPv4 host has to accept (RFC 791). No node can push a network below that.
const V4_LEAST_MTU: u32 = 576;
/// IPv4 header 20, UDP 8, VXLAN 8, inner Ethernet header 14 (RFC 7348).
const VXLAN_OVER_V4: u32 = 50;
/// The same with an IPv6 header of 40.
const VXLAN_OVER_V6: u32 = 70;
/// ESP in transport mode with AES-GCM and a 64-bit ICV (RFC 4106): SPI and sequence number 8, IV 8, ICV 8, trailer 2. The
/// payload is padded to a multiple of four.
const ESP: u32 = 26;
/// UDP 8, type, receiver and counter 16, tag 16, without the inner IP header. The payload is padded to a multiple of 16.
const WIREGUARD: u32 = 40;

/// The largest MTU of an overlay, given the underlay's.
fn carried(underlay: u32, over_v6: bool, encryption: Option<OverlayEncryption>) -> u32 {
    let (overhead, ip) = if over_v6 { (VXLAN_OVER_V6, 40) } else { (VXLAN_OVER_V4, 20) };
    let plain = underlay.saturating_sub(overhead);
    // What is encrypted beside the frame's payload, and the alignment of the encrypted part.
    let (sealed, beside, align) = match encryption {
        None => return plain,
        // Encrypted: UDP, VXLAN, the inner frame's header and the ESP trailer.
        Some(OverlayEncryption::Esp) => (plain.saturating_sub(ESP), overhead - ip + 2, 4),
        // Encrypted: the whole packet.
        Some(OverlayEncryption::Wireguard) => (plain.saturating_sub(WIREGUARD + ip), overhead, 16),
    };
    sealed.saturating_sub((sealed + beside) % align)
}

fn encryption(spec: &NetworkSpec) -> Option<OverlayEncryption> {
    match &spec.driver {
        // The routing mesh is only ever encrypted by the swarm's WireGuard, which the nodes have allowed for.
        NetworkDriver::Overlay(options) if !spec.ingress => options.encryption,
        _ => None,
    }
}

/// The largest MTU of such a network that `node` can carry; none if the node has not reported its underlay.
pub fn overlay_mtu(node: &Node, spec: &NetworkSpec) -> Option<u32> {
    let description = node.description.as_ref().filter(|d| d.underlay_mtu != 0)?;
    let over_v6 = description.data_path_addr.is_some_and(|a| a.is_ipv6());
    let is_inside_vpn = description.data_path_addr.and_then(proto::model::VpnNumber::of).is_some();
    let further = encryption(spec).filter(|by| !(is_inside_vpn && *by == OverlayEncryption::Wireguard));
    Some(carried(description.underlay_mtu, over_v6, further))
}

/// The MTU of a network whose nodes carry so much. The user's option is an upper limit. A network that was asked to have
/// IPv6 keeps it, at the price of fragments.
fn fitted(spec: &NetworkSpec, carried: u32) -> u32 {
    let least = if spec.ipv4 && !spec.names_ipv6_subnet() { V4_LEAST_MTU } else { V6_LEAST_MTU };
    let chosen = match &spec.driver {
        NetworkDriver::Overlay(options) => options.mtu,
        _ => None,
    };
    carried.max(least).min(chosen.unwrap_or(u32::MAX))
}

fn carried_by<'a>(nodes: impl Iterator<Item = &'a Node>, spec: &NetworkSpec) -> Option<u32> {
    nodes.filter_map(|node| overlay_mtu(node, spec)).min()
}

/// The MTU of a new overlay: the largest that every node's underlay carries.
pub(super) fn choose(spec: &NetworkSpec, state: &State) -> u32 {
    let known = carried_by(state.nodes.values().map(|node| &**node), spec);
    fitted(spec, known.unwrap_or_else(|| carried(ETHERNET, false, encryption(spec))))
}

/// Why such an overlay does without IPv6 among these nodes, if it does.
pub fn without_ipv6<'a>(spec: &NetworkSpec, nodes: impl IntoIterator<Item = &'a Node>) -> Option<String> {
    let carried = nodes.into_iter().filter_map(|node| Some((overlay_mtu(node, spec)?, node)));
    let (mtu, node) = carried.min_by_key(|(mtu, _)| *mtu)?;
    let underlay = node.description.as_ref()?.underlay_mtu;
    let is_lost =
        spec.ipv6 && matches!(spec.driver, NetworkDriver::Overlay(_)) && fitted(spec, mtu) < V6_LEAST_MTU;
    is_lost.then(|| {
        format!(
            "network {} has only IPv4: the path to node {} carries {underlay} bytes, which leaves {mtu} of the {V6_LEAST_MTU} \
             that IPv6 needs",
            spec.name,
            node.hostname()
        )
    })
}

/// The commands that make the overlays' MTUs follow the nodes'. Nodes of earlier releases fail if one is too small for IPv6.
pub(super) fn follow(state: &State) -> Vec<Command> {
    if state.level() < Level::PATH_MTU {
        return Vec::new();
    }
    // Thousands of nodes have only a few kinds of underlay.
    let mut kinds = BTreeMap::new();
    for node in state.nodes.values() {
        let kind = node
            .description
            .as_ref()
            .map(|d| (d.underlay_mtu, d.data_path_addr.is_some_and(|a| a.is_ipv6())));
        kinds.entry(kind).or_insert(&**node);
    }
    let follow = |network: &Network| {
        let (spec, allocation) = (&network.spec, network.allocation.as_ref()?);
        let mut mtu = fitted(spec, carried_by(kinds.values().copied(), spec)?);
        if mtu < allocation.mtu && !spec.ingress {
            mtu = fitted(spec, carried_by(narrower_members(network, allocation.mtu, state), spec)?);
        }
        let wanted = || NetworkAllocation { mtu, ..allocation.clone() };
        (mtu != allocation.mtu)
            .then(|| Command::AllocateNetwork { id: network.id.clone(), allocation: wanted() })
    };
    let overlays = state.networks.values().filter(|n| matches!(n.spec.driver, NetworkDriver::Overlay(_)));
    overlays.filter_map(|network| follow(network)).collect()
}

/// The nodes that have tasks on a network, and carry less than `mtu`.
fn narrower_members<'a>(network: &'a Network, mtu: u32, state: &'a State) -> impl Iterator<Item = &'a Node> {
    let is_member = |node: &&Node| {
        let tasks = state.tasks_by_node(&node.id).filter(|task| holds_resources(task));
        tasks.flat_map(|task| &task.allocation).flat_map(|a| &a.attachments).any(|a| a.network == network.id)
    };
    let is_narrower =
        move |node: &&Node| overlay_mtu(node, &network.spec).is_some_and(|carried| carried < mtu);
    state.nodes.values().map(|node| &**node).filter(is_narrower).filter(is_member)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overheads_are_exact() {
        let (esp, wireguard) = (Some(OverlayEncryption::Esp), Some(OverlayEncryption::Wireguard));
        assert_eq!(carried(1500, false, None), 1450);
        assert_eq!(carried(1500, true, None), 1430);
        assert_eq!(carried(1500, false, esp), 1424, "as Swarm's");
        assert_eq!((carried(1500, false, wireguard), carried(1500, true, wireguard)), (1390, 1338));
        assert_eq!(carried(9000, false, None), 8950);
        for underlay in 1400..1600 {
            for over_v6 in [false, true] {
                let header = if over_v6 { 40 } else { 20 };
                let mtu = carried(underlay, over_v6, esp);
                let packet = |mtu: u32| header + 16 + (8 + 8 + 14 + mtu + 2).next_multiple_of(4) + 8;
                assert!(packet(mtu) <= underlay && packet(mtu + 4) > underlay, "{underlay} {mtu}");
                let mtu = carried(underlay, over_v6, wireguard);
                let inner = |mtu: u32| header + 8 + 8 + 14 + mtu;
                let packet = |mtu: u32| header + 8 + 16 + inner(mtu).next_multiple_of(16) + 16;
                assert!(packet(mtu) <= underlay && packet(mtu + 1) > underlay, "{underlay} {mtu}");
            }
        }
    }
}
