//! The gossip view: what this node knows about all nodes and endpoints. The data plane is computed from it.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use persistent::OrdMap;
use proto::model::{AddressClaim, EndpointDigest, NetworkId, NodeId};

use super::{
    endpoints::Endpoints,
    record::{EndpointRecord, NodeFact},
};

/// The facts of nodes. Cheap to clone, and to compare with an earlier version.
pub type Nodes = OrdMap<NodeId, Arc<NodeFact>>;

/// A snapshot of the gossip state. Includes this node's own records, so that local and remote endpoints are handled alike.
/// It shares with the one before all that has not changed.
///
/// `revision` increases with every change. Whoever programs the kernel from a view reports its revision to
/// `Gossip::applied`, on which this node's acknowledgements to others are based.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerView {
    /// Number of changes on this node; meaningless to others.
    pub revision: u64,
    /// All known nodes, including this one and dead ones (`alive == false`) until they are forgotten or removed.
    pub nodes: Nodes,
    /// Endpoints on all joined networks, including those of dead nodes. The reader decides how to treat them.
    pub endpoints: Endpoints,
    /// Nodes that are down according to the managers.
    pub down: Arc<BTreeSet<NodeId>>,
    /// Nodes that belong to this swarm as it was before a restore, or after one. Neither they nor their endpoints are above.
    pub foreign: Nodes,
}

impl PeerView {
    /// Whether the endpoint's node is not known to be dead. Unknown nodes count as alive.
    pub fn is_alive(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_none_or(|fact| fact.alive)
    }

    /// Whether the node is alive and not [orphaned](NodeFact::orphaned).
    pub fn is_reliable(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_none_or(|fact| fact.alive && !fact.orphaned)
    }

    /// The claims to a floating address, also those of dead nodes.
    pub fn claims(&self, addr: IpAddr) -> impl Iterator<Item = (&NodeFact, &AddressClaim)> {
        self.nodes.values().filter_map(move |node| Some((&**node, node.claims.get(&addr)?)))
    }

    /// The live node that holds a floating address, or that will keep it if several do.
    pub fn holder(&self, addr: IpAddr) -> Option<&NodeFact> {
        let holders = self.claims(addr).filter(|(node, claim)| node.alive && claim.holds());
        holders.max_by_key(|&(node, claim)| claim.rank(&node.node)).map(|(node, _)| node)
    }

    /// The silent nodes that may have run their hook, and to which the holder leaves the address because it serves nothing.
    pub fn contenders(&self, addr: IpAddr) -> Vec<&NodeFact> {
        let held = self.holder(addr).and_then(|holder| holder.claims.get(&addr));
        if !held.is_some_and(|claim| claim.is_unanswered) {
            return Vec::new();
        }
        self.claims(addr).map(|(node, _)| node).filter(|node| !node.alive).collect()
    }

    /// The records of a network that differ from those in `before`, in both versions, and those of nodes whose facts differ. What a
    /// reader has derived from any other record and its node still holds.
    pub fn touched_since<'a>(
        &'a self,
        before: &'a Self,
        network: &NetworkId,
    ) -> impl Iterator<Item = &'a Arc<EndpointRecord>> + use<'a> {
        let endpoints = self.endpoints.on(network);
        let changed =
            endpoints.changes_since(before.endpoints.on(network)).flat_map(|change| change.values());
        let nodes = persistent::changes(&before.nodes, &self.nodes);
        changed.chain(nodes.flat_map(|node| endpoints.of_node(node.key)))
    }

    /// The digest of a network's endpoints that the managers count too: those that are ready or draining, on nodes that are
    /// not down.
    pub fn digest_of(&self, network: &NetworkId) -> EndpointDigest {
        self.endpoints.on(network).digest_without(&self.down)
    }
}
