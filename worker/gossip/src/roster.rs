//! The managers' word on which tasks and nodes exist. It outranks every record.
//!
//! Gossip is faster than the managers and works without them, so a task that the roster lacks may have ended, or may be newer than
//! the roster. Each record therefore says in which roster its owner has seen the task ([`EndpointRecord::as_of`]). If a roster
//! that is at least as new lacks the task, it has ended. That takes no tombstones, and holds for a node that has just joined.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, SocketAddr},
    sync::{Arc, LazyLock},
};

use persistent::{Change, OrdMap};
use proto::model::{EndpointDigest, NetworkId, NodeId, TaskId};
use serde::{Deserialize, Serialize};

use super::record::EndpointRecord;

/// Orders what the managers say by age.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub struct Fence {
    /// The cluster's epoch, 0 at first. Raft indices are comparable only within an epoch.
    pub epoch: u64,
    /// The raft index.
    pub generation: u64,
}

impl From<(u64, u64)> for Fence {
    fn from((epoch, generation): (u64, u64)) -> Self {
        Self { epoch, generation }
    }
}

impl From<Fence> for (u64, u64) {
    fn from(fence: Fence) -> Self {
        (fence.epoch, fence.generation)
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.epoch {
            0 => write!(f, "{}", self.generation),
            epoch => write!(f, "{} of epoch {epoch}", self.generation),
        }
    }
}

/// A task that has a node and has not ended, on one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holder {
    /// Its node.
    pub node: NodeId,
    /// Its addresses; none where its node assigns them.
    pub addrs: Vec<IpAddr>,
    /// Its node has reported that it runs.
    pub running: bool,
}

/// The tasks on one network.
pub type Holders = OrdMap<TaskId, Arc<Holder>>;

/// What the managers know of a node's networks and of other nodes. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Roster {
    /// Its age.
    pub as_of: Fence,
    /// The tasks on each network.
    pub networks: BTreeMap<NetworkId, Holders>,
    /// The network that every node is on, with or without tasks.
    pub ingress: Option<NetworkId>,
    /// All nodes, with the addresses of their gossip; none from managers of earlier releases.
    pub members: Arc<BTreeMap<NodeId, SocketAddr>>,
    /// Nodes that are down. Their containers may still run.
    pub down: Arc<BTreeSet<NodeId>>,
    /// Nodes that were removed from the swarm.
    pub removed: Arc<BTreeSet<NodeId>>,
}

impl Roster {
    pub fn holders(&self, network: &NetworkId) -> &Holders {
        static NONE: LazyLock<Holders> = LazyLock::new(Holders::new);
        self.networks.get(network).unwrap_or(&NONE)
    }

    /// Whether the record's task has these addresses on this node.
    pub(super) fn has(&self, record: &EndpointRecord) -> bool {
        let holder = self.holders(&record.network).get(&record.task);
        holder.is_some_and(|holder| {
            let is_its_own = |addr| holder.addrs.contains(addr);
            holder.node == record.node && (holder.addrs.is_empty() || record.addrs.iter().all(is_its_own))
        })
    }

    /// Whether the record may be believed: the roster has its task, or is too old to know.
    pub(super) fn admits(&self, record: &EndpointRecord) -> bool {
        record.as_of > self.as_of || self.has(record)
    }

    /// The digest that a complete view of a network has: of the running tasks on nodes that are not down.
    pub fn digest_of(&self, network: &NetworkId) -> EndpointDigest {
        self.digest_following(&Self::default(), EndpointDigest::default(), network)
    }

    /// The same, from the `digest` of an earlier roster in which the same nodes are down.
    pub fn digest_following(
        &self,
        before: &Self,
        mut digest: EndpointDigest,
        network: &NetworkId,
    ) -> EndpointDigest {
        let is_counted = |holder: &Arc<Holder>| holder.running && !self.down.contains(&holder.node);
        for Change { key: task, old, new } in
            persistent::changes(before.holders(network), self.holders(network))
        {
            if old.is_some_and(is_counted) {
                digest.remove(task);
            }
            if new.is_some_and(is_counted) {
                digest.add(task);
            }
        }
        digest
    }
}
