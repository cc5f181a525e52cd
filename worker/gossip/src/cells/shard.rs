//! How the state is split: by what it is about, and by who writes it.

use std::ops::Range;

use proto::model::{NetworkId, NodeId};
use serde::{Deserialize, Serialize};

/// The number of cells is part of the protocol. With 5,000 nodes, a cell's digest has about 10 kB of chitchat's 65.
pub(super) const CELLS: u8 = 16;

/// What a node's state is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "Option<NetworkId>", into = "Option<NetworkId>")]
pub(crate) enum Scope {
    /// Its fact, which all nodes hold.
    Cluster,
    /// Its records, which the members of that network hold.
    Network(NetworkId),
}

impl Scope {
    pub(super) fn network(&self) -> Option<&NetworkId> {
        match self {
            Self::Cluster => None,
            Self::Network(network) => Some(network),
        }
    }
}

impl From<Option<NetworkId>> for Scope {
    fn from(network: Option<NetworkId>) -> Self {
        network.map_or(Self::Cluster, Self::Network)
    }
}

impl From<Scope> for Option<NetworkId> {
    fn from(scope: Scope) -> Self {
        scope.network().cloned()
    }
}

/// The states that the nodes of one cell write in one scope.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Shard {
    pub(super) scope: Scope,
    pub(super) cell: u8,
}

impl Shard {
    pub(super) fn of(scope: &Scope, owner: &NodeId) -> Self {
        Self { scope: scope.clone(), cell: cell_of(owner) }
    }

    pub(super) fn all_of(scope: &Scope) -> Range<Self> {
        Self { scope: scope.clone(), cell: 0 }..Self { scope: scope.clone(), cell: CELLS }
    }
}

/// By FNV-1a of the id, so that nothing has to be agreed.
pub(super) fn cell_of(node: &NodeId) -> u8 {
    let step = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    let hash = node.as_str().bytes().fold(0x811c_9dc5, step);
    hash.to_le_bytes().into_iter().fold(0, |folded, byte| folded ^ byte) % CELLS
}
