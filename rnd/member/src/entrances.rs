//! Where the outside reaches the swarm: new nodes its managers, and nodes behind NAT their relays.

use std::{collections::BTreeMap, net::SocketAddr};

use diagnosis::relays::{self, Disruption, OuterNode};
use proto::model::{NodeId, VpnNumber, VpnPeer, VpnTable};

use crate::Member;

impl<W> Member<W> {
    /// The oldest first. None without WireGuard.
    pub(crate) fn outer_nodes(&self) -> Option<Vec<OuterNode>> {
        let table = VpnTable::try_from(self.links.session.borrow().as_ref()?.vpn.clone()?).ok()?;
        let view = self.links.gossip.view().borrow().clone();
        let node = |id, hostname, outer, is_manager| OuterNode {
            is_alive: view.is_alive(&id),
            id,
            hostname,
            outer,
            is_manager,
        };
        let own = self.links.description.borrow().clone();
        let own = node(self.node_id(), own.hostname, own.vpn?.outer, self.is_manager());
        let mut all = BTreeMap::from([(table.own.number, own)]);
        for VpnPeer { number, node: id, hostname, outer, manager, .. } in table.peers {
            all.extend(outer.map(|outer| (number, node(id, hostname, outer, manager.is_some()))));
        }
        Some(all.into_values().collect())
    }

    fn outer_managers(&self) -> Vec<OuterNode> {
        self.outer_nodes().into_iter().flatten().filter(|node| node.is_manager).collect()
    }

    pub(crate) fn is_inside_vpn(&self) -> bool {
        self.links.description.borrow().advertise_addr.and_then(VpnNumber::of).is_some()
    }

    pub(crate) fn is_translated(&self) -> bool {
        self.links.description.borrow().vpn.as_ref().is_some_and(|own| own.outer.is_translated)
    }

    /// What a user is told before the command acts. It needs no manager.
    pub fn warning(&self, disruption: &Disruption) -> Option<String> {
        let is_dependent = self.links.description.borrow().vpn.as_ref()?.is_dependent;
        relays::warning(&self.outer_nodes()?, is_dependent, disruption)
    }

    /// All managers, for `info`.
    pub fn remote_managers(&self) -> Vec<(NodeId, SocketAddr)> {
        let session = self.links.session.borrow().clone().unwrap_or_default();
        // Until the worker has a session, so that `swarm init` can print the join command.
        if session.managers.is_empty() && self.is_manager() {
            return vec![(self.node_id(), self.addresses.advertise_addr)];
        }
        let managers = self.outer_managers();
        let shown = |id: NodeId, listed| match managers.iter().find(|manager| manager.id == id) {
            Some(manager) => (id, manager.outer.join_addr(managers.iter().map(|other| &other.outer))),
            None => (id, listed),
        };
        session
            .managers
            .iter()
            .filter_map(|m| Some(shown(m.node_id.parse().ok()?, m.addr.parse().ok()?)))
            .collect()
    }

    /// The address that `swarm join-token` prints on this manager. If all are behind NAT, others have joined at the oldest.
    pub fn join_addr(&self) -> SocketAddr {
        if !self.is_translated() {
            return self.addresses.advertise_addr;
        }
        let best =
            self.outer_managers().into_iter().min_by_key(|node| (node.outer.is_translated, !node.is_alive));
        let joined_at = self.addresses.managers.first().copied();
        best.map(|node| node.outer.advertise).or(joined_at).unwrap_or(self.addresses.advertise_addr)
    }
}
