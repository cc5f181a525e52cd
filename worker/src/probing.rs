//! Tells the prober what to probe.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

use concurrency::ScaledPause;
use diagnosis::facts;
use futures::TryFutureExt;
use gossip::PeerView;
use network::{assigned::Assigned, desired::Underlay};
use probe::{End, Targets};
use proto::{
    model::{NetworkDriver, NodeId},
    pb,
};
use tokio::sync::watch;

/// Nodes join in bursts, and each look goes through all of them.
const PAUSE: ScaledPause =
    ScaledPause { per_member: Duration::from_millis(5), longest: Duration::from_millis(500) };

/// What the targets follow from.
pub(crate) struct Sources {
    pub me: NodeId,
    pub underlay: watch::Receiver<Underlay>,
    pub session: watch::Receiver<Option<Arc<pb::SessionMessage>>>,
    pub assigned: watch::Receiver<Arc<Assigned>>,
    pub view: watch::Receiver<Arc<PeerView>>,
}

impl Sources {
    pub fn targets(&mut self) -> Targets {
        let session = self.session.borrow_and_update().clone().unwrap_or_default();
        let (assigned, view) =
            (self.assigned.borrow_and_update().clone(), self.view.borrow_and_update().clone());
        let overlays =
            assigned.networks.values().filter(|n| matches!(n.spec.driver, NetworkDriver::Overlay(_)));
        let mtu = overlays.filter_map(|network| Some(network.allocation.as_ref()?.mtu)).max();
        let own = self.underlay.borrow_and_update().clone();
        let end = mtu.map(|mtu| End {
            source: own.source(),
            routed_mtu: own.mtu,
            underlay: facts::Underlay {
                addr: own.addr,
                port: own.port,
                device: own.dev.clone(),
                overlay_mtu: mtu.min(own.inner_mtu()),
                overhead: own.overhead(),
            },
        });
        // Without a generation, a node is known from the managers' lists only.
        let met = view.nodes.iter().filter(|(_, fact)| fact.generation != 0);
        let mut unmet: BTreeSet<SocketAddr> =
            session.gossip_seeds.iter().filter_map(|seed| seed.parse().ok()).collect();
        met.clone().for_each(|(_, fact)| _ = unmet.remove(&fact.gossip_addr));
        let peers = met.filter(|(node, _)| **node != self.me && !view.down.contains(*node));
        Targets { end, peers: peers.map(|(node, fact)| (node.clone(), fact.clone())).collect(), unmet }
    }

    /// Keeps `targets` up to date.
    pub async fn follow(mut self, targets: watch::Sender<Targets>) {
        loop {
            let (assigned, view) = (self.assigned.borrow().clone(), self.view.borrow().clone());
            let now = self.targets();
            let pause = PAUSE.among(now.peers.len());
            targets.send_if_modified(|targets| std::mem::replace(targets, now) != *targets);
            tokio::time::sleep(pause).await;
            tokio::select! {
                Ok(()) = self.session.changed() => {}
                Ok(()) = self.assigned.wait_for(|now| now.networks != assigned.networks).map_ok(drop) => {}
                Ok(()) = self.view.wait_for(|now| now.nodes != view.nodes || now.down != view.down).map_ok(drop) => {}
                Ok(()) = self.underlay.changed() => {}
                else => return,
            }
        }
    }
}
