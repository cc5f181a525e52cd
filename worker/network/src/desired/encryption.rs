//! Encryption between nodes for encrypted overlays: by ESP or by WireGuard.

use kernel::{EspId, EspPolicy, EspState};
use proto::model::WireguardEnd;

use super::*;
use crate::keys::DataKeys;

/// The namespace of this node's WireGuard device.
pub const TUNNEL_NETNS: &str = "wireguard";

/// The node's state for ESP-encrypted overlays, beside their devices.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Encryption {
    /// VNIs whose frames must not enter or leave this node in the clear.
    pub segments: BTreeSet<Vni>,
    /// Other nodes with endpoints there, by data-path address.
    pub pairs: BTreeMap<IpAddr, Pair>,
    /// This node or one of those is behind NAT.
    pub crosses_nat: bool,
}

/// Encryption between this node and another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pair {
    /// A VNI that both use.
    pub segment: Vni,
    /// XFRM states for both directions, one for each of the managers' keys.
    pub states: Vec<EspState>,
    /// The XFRM policy, which selects the state for outgoing frames. None until the managers have sent keys; nothing is sent
    /// then.
    pub policy: Option<EspPolicy>,
}

impl Pair {
    /// Whether the other node is one end of this state.
    pub fn is_of(id: &EspId, other: IpAddr) -> bool {
        id.src == other || id.dst == other
    }
}

/// The node's state for WireGuard-encrypted overlays: one device, in a namespace without another way out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tunnel {
    /// Namespace of the device.
    pub ns: Ns,
    /// Its UDP port.
    pub port: Port,
    /// Its MTU.
    pub mtu: u32,
    /// Other nodes with endpoints on such overlays, by data-path address.
    pub peers: BTreeMap<IpAddr, TunnelPeer>,
}

/// Another node's WireGuard device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TunnelPeer {
    /// A VNI that both use.
    pub segment: Vni,
    /// Its key and port; none if the node has not published them since its start, in which case the previous ones may still
    /// be valid.
    pub end: Option<WireguardEnd>,
}

/// A node for which frames are encrypted: the kind of encryption, and its data-path address.
pub type PairKey = (OverlayEncryption, IpAddr);

impl NodeDesired {
    /// All nodes for which frames are encrypted, each with a common VNI.
    pub fn encrypted_pairs(&self) -> impl Iterator<Item = (PairKey, Vni)> {
        let by_esp = self.pairs().map(|(other, pair)| ((OverlayEncryption::Esp, *other), pair.segment));
        let peers = self.tunnel.iter().flat_map(|tunnel| &tunnel.peers);
        by_esp.chain(peers.map(|(other, peer)| ((OverlayEncryption::Wireguard, *other), peer.segment)))
    }
}

/// The VNIs of all overlays with this encryption, and the other nodes there, each with a common VNI; none if there are no
/// such overlays.
fn sharing(
    by: OverlayEncryption,
    underlay: &Underlay,
    networks: &BTreeMap<NetworkId, DesiredNetwork>,
) -> Option<(BTreeSet<Vni>, BTreeMap<IpAddr, Vni>)> {
    let (mut segments, mut others) = (BTreeSet::new(), BTreeMap::new());
    for network in networks.values() {
        let DriverState::Overlay { vni, peers, encryption, .. } = &network.state else { continue };
        if *encryption != Some(by) {
            continue;
        }
        segments.insert(*vni);
        for peer in peers.values().filter(|peer| underlay.reaches(peer.vtep)) {
            others.entry(peer.vtep).or_insert(*vni);
        }
    }
    (!segments.is_empty()).then_some((segments, others))
}

pub(super) fn encryption(
    Swarm { member, view, .. }: Swarm<'_>,
    names: &Names,
    networks: &BTreeMap<NetworkId, DesiredNetwork>,
) -> Option<Encryption> {
    let (segments, others) = sharing(OverlayEncryption::Esp, &member.underlay, networks)?;
    let Underlay { addr, local: own, .. } = member.underlay;
    let crosses_nat = member.underlay.is_translated()
        || view.nodes.values().any(|node| others.contains_key(&node.vtep) && is_behind_nat(node));
    let pair = |(other, segment): (IpAddr, Vni)| {
        // Keys follow from the addresses that both nodes know; the kernel finds states by those that it sees.
        let (mut from, mut to) =
            (member.keys.states(other, addr, names.esp), member.keys.states(addr, other, names.esp));
        from.iter_mut().for_each(|state| state.id.dst = own);
        to.iter_mut().for_each(|state| state.id.src = own);
        let policy = DataKeys::primary(&to).map(|state| EspPolicy {
            src: own,
            dst: other,
            mark: names.esp,
            spi: state.id.spi,
            reqid: names.esp,
        });
        // States for decryption come first, so that whoever can send can also receive the answer.
        (other, Pair { segment, states: from.into_iter().chain(to).collect(), policy })
    };
    Some(Encryption { segments, pairs: others.into_iter().map(pair).collect(), crosses_nat })
}

pub(super) fn tunnel(
    Swarm { member, view, .. }: Swarm<'_>,
    local: &LocalFacts,
    networks: &BTreeMap<NetworkId, DesiredNetwork>,
) -> Option<Tunnel> {
    let underlay = &member.underlay;
    let (_, others) = sharing(OverlayEncryption::Wireguard, underlay, networks)?;
    let peer = |(other, segment): (IpAddr, Vni)| {
        // The address may have belonged to another node before.
        let nodes = view.nodes.values().filter(|node| node.vtep == other);
        let node = nodes.max_by_key(|node| (node.alive, node.generation));
        (other, TunnelPeer { segment, end: node.and_then(|node| node.wireguard) })
    };
    Some(Tunnel {
        ns: Ns::Path(local.netns_dir.join(TUNNEL_NETNS)),
        port: underlay.wireguard_port,
        mtu: underlay.tunnel_mtu(),
        // The swarm's VPN has all nodes as peers, and probes them.
        peers: others.into_iter().filter(|_| underlay.vpn.is_none()).map(peer).collect(),
    })
}
