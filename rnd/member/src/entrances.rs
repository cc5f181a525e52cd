//! Where new nodes reach the managers.

use std::net::SocketAddr;

use proto::model::{NodeId, OuterAddrs, VpnTable};

use crate::Member;

impl<W> Member<W> {
    /// Those of all managers in a swarm with WireGuard, the oldest first.
    fn outer_managers(&self) -> Vec<(NodeId, OuterAddrs)> {
        let table = self
            .links
            .session
            .borrow()
            .as_ref()
            .and_then(|session| VpnTable::try_from(session.vpn.clone()?).ok());
        let Some(table) = table else { return Vec::new() };
        let own = self.own_outer().map(|outer| (table.own.number, (self.node_id(), outer)));
        let peers = table.peers.into_iter().filter(|peer| peer.manager.is_some());
        let mut all: Vec<_> =
            peers.filter_map(|peer| Some((peer.number, (peer.node, peer.outer?)))).chain(own).collect();
        all.sort_by_key(|(number, _)| *number);
        all.into_iter().map(|(_, manager)| manager).collect()
    }

    /// Those of this node, if it is a manager in a swarm with WireGuard.
    fn own_outer(&self) -> Option<OuterAddrs> {
        self.links
            .description
            .borrow()
            .vpn
            .as_ref()
            .filter(|_| self.is_manager())
            .map(|report| report.outer.clone())
    }

    pub(crate) fn is_translated(&self) -> bool {
        self.own_outer().is_some_and(|own| own.is_translated)
    }

    /// All managers, for `info`.
    pub fn remote_managers(&self) -> Vec<(NodeId, SocketAddr)> {
        let (session, outers) =
            (self.links.session.borrow().clone().unwrap_or_default(), self.outer_managers());
        let shown = |node: NodeId, listed| match outers.iter().find(|(other, _)| *other == node) {
            Some((_, outer)) => (node, outer.join_addr(outers.iter().map(|(_, outer)| outer))),
            None => (node, listed),
        };
        let listed = session
            .managers
            .iter()
            .filter_map(|m| Some(shown(m.node_id.parse().ok()?, m.addr.parse().ok()?)));
        let mut managers: Vec<_> = listed.collect();
        // Until the worker has a session, so that `swarm init` can print the join command.
        if managers.is_empty() && self.is_manager() {
            managers.push((self.node_id(), self.addresses.advertise_addr));
        }
        managers
    }

    /// The address that `swarm join-token` prints on this manager. If all are behind NAT, others have joined at the oldest.
    pub fn join_addr(&self) -> SocketAddr {
        if !self.is_translated() {
            return self.addresses.advertise_addr;
        }
        let (view, managers) = (self.links.gossip.view().borrow().clone(), self.outer_managers());
        let best = managers.iter().min_by_key(|(node, outer)| (outer.is_translated, !view.is_alive(node)));
        let joined_at = self.addresses.managers.first().copied();
        best.map(|(_, outer)| outer.advertise).or(joined_at).unwrap_or(self.addresses.advertise_addr)
    }
}
