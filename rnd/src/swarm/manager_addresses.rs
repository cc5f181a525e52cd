//! Collects the managers' addresses from several sources, so that they can be found even if all of them have changed.

use std::{
    net::{IpAddr, SocketAddr},
    sync::{Arc, OnceLock},
};

use gossip::PeerView;
use manager::raft::AddressLookup;
use proto::{model::NodeId, pb};
use tokio::sync::watch;

use super::addresses::Membership;

type Session = watch::Receiver<Option<Arc<pb::SessionMessage>>>;
type View = watch::Receiver<Arc<PeerView>>;

/// All known addresses of managers, by source. Clones share the list.
#[derive(Clone)]
pub struct ManagerAddresses {
    /// The managers that were given when the node joined.
    named: Vec<SocketAddr>,
    /// Where others reach this node's own manager, and where this node does.
    own: (SocketAddr, SocketAddr),
    /// Set once the worker runs.
    heard: Arc<OnceLock<(Session, View)>>,
}

impl ManagerAddresses {
    /// Starts with the given managers.
    pub fn new(membership: &Membership) -> Self {
        let own = (membership.advertise_addr, membership.own_manager());
        Self { named: membership.managers.clone(), own, heard: Arc::default() }
    }

    /// Adds session messages and gossip as sources.
    pub fn listen(&self, session: Session, view: View) {
        // Only called again for the same worker.
        let _ = self.heard.set((session, view));
    }

    /// The last address of a node in gossip.
    fn of(&self, node: &NodeId) -> Option<IpAddr> {
        let (_, view) = self.heard.get()?;
        view.borrow().nodes.get(node).map(|fact| fact.gossip_addr.ip())
    }

    /// The last addresses in gossip, for Raft.
    pub fn hints(&self) -> AddressLookup {
        let manager_addresses = self.clone();
        Arc::new(move |node| manager_addresses.of(node))
    }

    /// All addresses at which a manager may be, the most likely first.
    pub fn managers(&self) -> Vec<SocketAddr> {
        let session = self.heard.get().and_then(|(session, _)| session.borrow().clone());
        let peers: Vec<(Option<NodeId>, SocketAddr)> = session
            .iter()
            .flat_map(|s| &s.managers)
            .filter_map(|m| Some((m.node_id.parse().ok(), m.addr.parse().ok()?)))
            .collect();
        let told = peers.iter().map(|(_, addr)| *addr);
        let heard =
            peers.iter().filter_map(|(id, addr)| Some(SocketAddr::new(self.of(id.as_ref()?)?, addr.port())));
        let mut all: Vec<SocketAddr> = Vec::new();
        for addr in told.chain(heard).chain(self.named.iter().copied()) {
            let addr = if addr == self.own.0 { self.own.1 } else { addr };
            if !all.contains(&addr) {
                all.push(addr);
            }
        }
        all
    }
}
