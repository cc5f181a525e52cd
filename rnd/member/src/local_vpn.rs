//! This node's part in the swarm's WireGuard. It outlives restarts of the member.

use std::{net::SocketAddr, sync::Arc};

use diagnosis::facts::VpnFacts;
use membership::VpnSpec;
use network::desired::UnderlayVpn;
use parking_lot::Mutex;
use proto::{
    error::ApiError,
    model::{OuterAddrs, VpnPeer, VpnReport, VpnStage, VpnTable},
};
use tokio::{sync::watch, time::timeout};
use vpn::Vpn;

use crate::{COMMAND_TIMEOUT, Host, REQUEST_TIMEOUT};

#[derive(Default)]
pub struct LocalVpn {
    running: Mutex<Option<Vpn>>,
    pub underlay: watch::Sender<Option<UnderlayVpn>>,
}

impl LocalVpn {
    pub fn status(&self) -> Option<watch::Receiver<VpnFacts>> {
        self.running.lock().as_ref().map(Vpn::status)
    }

    pub async fn set(&self, host: &impl Host, spec: VpnSpec) -> Result<(), ApiError> {
        self.underlay.send_replace(Some(underlay(&spec)));
        if let Some(running) = &*self.running.lock() {
            running.follow(spec);
            return Ok(());
        }
        let started = host.start_vpn(spec).await;
        *self.running.lock() =
            Some(started.map_err(|error| ApiError::internal(format!("cannot start WireGuard: {error}")))?);
        Ok(())
    }

    pub async fn remove(&self, host: &impl Host, keeps_device: bool) {
        let running = self.running.lock().take();
        if let Some(running) = running {
            running.stop().await;
        }
        host.remove_vpn(keeps_device);
        self.underlay.send_replace(None);
    }

    pub fn report(&self, VpnSpec { table, outer, .. }: &VpnSpec) -> Option<Box<VpnReport>> {
        let facts = self.status()?.borrow().clone();
        let peers = table.peers.iter().map(|peer| &peer.node).filter(|_| table.stage == VpnStage::Entering);
        Some(Box::new(VpnReport {
            outer: OuterAddrs { is_translated: outer.is_translated || facts.is_translated, ..outer.clone() },
            stage: table.stage,
            key_clock: table.key_clock,
            unreached: peers.filter(|node| facts.route_to(node).is_none()).cloned().collect(),
            is_dependent: facts.paths.iter().flat_map(|path| &path.route).any(|route| !route.is_published),
            error: facts.error.unwrap_or_default(),
        }))
    }

    /// The managers to which a joining node has found a path. Some may be off.
    pub async fn reach_managers(&self, table: &VpnTable) -> Result<Vec<SocketAddr>, ApiError> {
        let mut status = self.status().ok_or_else(|| ApiError::internal("WireGuard is not running"))?;
        let managers: Vec<_> = table.peers.iter().filter(|peer| peer.manager.is_some()).collect();
        let reached = |facts: &VpnFacts| -> Vec<_> {
            managers.iter().filter_map(|peer| facts.route_to(&peer.node).and(peer.manager)).collect()
        };
        for (limit, needed) in [(COMMAND_TIMEOUT, 1), (REQUEST_TIMEOUT, managers.len())] {
            let is_decided = |facts: &VpnFacts| facts.error.is_some() || reached(facts).len() >= needed;
            let _ = timeout(limit, status.wait_for(is_decided)).await;
        }
        let facts = status.borrow();
        let endpoint = |peer: &&VpnPeer| Some(format!("{}/udp", peer.outer.as_ref()?.endpoints.first()?));
        let endpoints: Vec<_> = managers.iter().filter_map(endpoint).collect();
        let cause = match &facts.error {
            Some(error) => format!("it cannot be set up here: {error}"),
            None if !reached(&facts).is_empty() => return Ok(reached(&facts)),
            None => format!("no manager answers at {}", endpoints.join(", ")),
        };
        Err(ApiError::precondition(format!("this swarm is inside WireGuard, and {cause}"))
            .help("mend that, and join again; if rnctl node ls shows a node without a name, remove it"))
    }
}

fn underlay(VpnSpec { table, outer, .. }: &VpnSpec) -> UnderlayVpn {
    let is_complete = table.stage == VpnStage::Complete;
    let outers = table.peers.iter().filter(|_| !is_complete).flat_map(|peer| &peer.outer);
    let outside = outers.flat_map(|outer| &outer.endpoints).map(SocketAddr::ip);
    let senders = Arc::new(table.peers.iter().map(|peer| peer.number.host()).chain(outside).collect());
    UnderlayVpn { is_mixed: !is_complete && outer.data_path.is_ipv4(), is_complete, senders }
}
