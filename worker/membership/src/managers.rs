//! The one list of the managers' addresses.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

use proto::model::{NodeId, VpnTable};

/// What a node knows of its managers, by source.
#[derive(Debug, Clone, Default)]
pub struct ManagerList {
    /// Where this node reaches its own manager, if it is one.
    pub own: Option<SocketAddr>,
    /// The others, from the last session.
    pub listed: BTreeMap<NodeId, SocketAddr>,
    /// From `swarm join` or `swarm follow`.
    pub given: Vec<SocketAddr>,
    /// It is never older than the last session.
    pub table: Option<VpnTable>,
    /// The one with which this node has a session.
    pub connected: Option<SocketAddr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Where the managers are by the latest word. A given one may have been removed since, and could still assign tasks.
    Current,
    /// Also the given ones, which are the only way back behind a load balancer, or if all others have new addresses. While
    /// there is a session, its manager is enough.
    Any,
    /// The same without the swarm's WireGuard.
    Outer,
}

impl ManagerList {
    pub fn is_inside(&self) -> bool {
        self.table.as_ref().is_some_and(|table| table.own.is_inside)
    }

    /// `heard_at` is the address of a live node in gossip, which knows first when a manager has moved.
    pub fn addresses(
        &self,
        scope: Scope,
        heard_at: impl Fn(&NodeId) -> Option<IpAddr>,
    ) -> BTreeSet<SocketAddr> {
        let given = self.given.iter().copied();
        let others: Vec<(&NodeId, SocketAddr)> = match (scope, self.connected, &self.table) {
            (Scope::Any, Some(connected), _) => return [connected].into(),
            (Scope::Outer, _, Some(table)) => return table.outer_managers().chain(given).collect(),
            (.., Some(table)) => {
                table.peers.iter().filter_map(|peer| Some((&peer.node, peer.manager?))).collect()
            }
            (.., None) => self.listed.iter().map(|(node, addr)| (node, *addr)).collect(),
        };
        let takes_given = !self.is_inside() && (scope != Scope::Current || others.is_empty());
        let moved =
            |(node, addr): (_, SocketAddr)| SocketAddr::new(heard_at(node).unwrap_or(addr.ip()), addr.port());
        others.into_iter().map(moved).chain(self.own).chain(given.filter(|_| takes_given)).collect()
    }
}
