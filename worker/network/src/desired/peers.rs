//! Where the other nodes' endpoints on an overlay are.

use std::{collections::BTreeSet, net::IpAddr};

use gossip::EndpointState;
use persistent::OrdMap;
use proto::model::{Mac, Network, NodeId};

use super::{DriverState, NodeDesired, sources::Sources};

/// The location of a remote endpoint on an overlay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    /// Its MAC.
    pub mac: Mac,
    /// Address of its node.
    pub vtep: IpAddr,
}

pub type Peers = OrdMap<IpAddr, Peer>;

pub(super) fn following(
    earlier: Option<&NodeDesired>,
    network: &Network,
    me: &NodeId,
    sources: &Sources,
) -> Peers {
    let earlier = earlier.filter(|earlier| earlier.sources.has_same(sources, &network.id));
    let (mut peers, before) =
        match earlier.and_then(|e| Some((&e.networks.get(&network.id)?.state, &e.sources))) {
            Some((DriverState::Overlay { peers, .. }, before)) => (peers.clone(), Some(before)),
            _ => (Peers::new(), None),
        };
    let none = BTreeSet::new();
    let own = sources.own_addrs.get(&network.id).unwrap_or(&none);
    let own_before = before.and_then(|before| before.own_addrs.get(&network.id)).unwrap_or(&none);
    let view = &sources.view;
    let peer_at = |addr: IpAddr| {
        let remote = view.endpoints.on(&network.id).at(addr).iter().filter(|record| record.node != *me);
        let located = remote.filter_map(|record| Some((record, view.nodes.get(&record.node)?)));
        // A replacement task may have the address of its predecessor, and both may be known for a while.
        let (record, node) =
            located.max_by_key(|(record, node)| (node.alive, record.state != EndpointState::Draining))?;
        Some(Peer { mac: Mac::of_any(record.addrs.iter().copied())?, vtep: node.vtep })
    };
    for addr in sources.touched_addrs(before, &network.id).iter().chain(own.symmetric_difference(own_before))
    {
        // An address that was just assigned here may still be in a record of its previous node.
        let is_remote = network.carries(*addr) && !own.contains(addr);
        persistent::assign(&mut peers, addr, peer_at(*addr).filter(|_| is_remote));
    }
    peers
}
