//! This node's part in the swarm's WireGuard. It outlives restarts of the member, and its table outlives the daemon.

use std::{net::SocketAddr, path::PathBuf};

use diagnosis::facts::VpnFacts;
use kernel::facts::HostFacts;
use network::desired::UnderlayVpn;
use parking_lot::Mutex;
use prost::Message;
use proto::{
    error::ApiError,
    model::{OuterAddrs, VpnReport, VpnStage, VpnTable},
    pb,
};
use tokio::sync::watch;
use vpn::{Input, Vpn};

use super::addresses::Membership;

/// Every other node probes them.
const MAX_ENDPOINTS: usize = 8;

pub struct LocalVpn {
    config: vpn::Config,
    file: PathBuf,
    running: Mutex<Option<Vpn>>,
    underlay: watch::Sender<Option<UnderlayVpn>>,
}

impl LocalVpn {
    pub fn new(config: vpn::Config, file: PathBuf) -> Self {
        Self { config, file, running: Mutex::default(), underlay: watch::Sender::new(None) }
    }

    pub fn status(&self) -> Option<watch::Receiver<VpnFacts>> {
        self.running.lock().as_ref().map(Vpn::status)
    }

    pub fn facts(&self) -> Option<VpnFacts> {
        Some(self.status()?.borrow().clone())
    }

    pub(super) fn underlay(&self) -> watch::Receiver<Option<UnderlayVpn>> {
        self.underlay.subscribe()
    }

    fn input(&self) -> Option<Input> {
        self.running.lock().as_ref().map(Vpn::input)
    }

    /// The table in use.
    pub(super) fn table(&self) -> Option<VpnTable> {
        Some(self.input()?.table)
    }

    /// The last table from the managers. If its file is lost, the stored session has a copy, which may be older.
    pub(super) fn stored(&self, session: impl FnOnce() -> Option<pb::SessionMessage>) -> Option<VpnTable> {
        self.table().or_else(|| {
            let kept = durable::load_as(&self.file, |bytes| pb::GetVpnReply::decode(bytes)).ok().flatten();
            kept.map_or_else(|| session()?.vpn, |kept| kept.table)?.try_into().ok()
        })
    }

    /// Stores a table and follows it. Calls must not overlap.
    pub(super) async fn set(&self, table: VpnTable, membership: &Membership) -> Result<(), ApiError> {
        let before = self.input();
        if before.as_ref().is_none_or(|before| before.table != table) {
            self.save(Some(&table));
        }
        let underlay = underlay(&table, membership);
        let input = Input {
            table,
            outer: concurrency::blocking(|| self.outer(membership)),
            manager_listener: Some(membership.listen_addr).filter(|addr| !addr.ip().is_unspecified()),
            key_generation: before.map_or(0, |before| before.key_generation),
        };
        self.underlay.send_replace(Some(underlay));
        if let Some(running) = &*self.running.lock() {
            running.set_input(input);
            return Ok(());
        }
        let started = Vpn::start(self.config.clone(), input).await;
        *self.running.lock() =
            Some(started.map_err(|error| ApiError::internal(format!("cannot start WireGuard: {error}")))?);
        Ok(())
    }

    fn save(&self, table: Option<&VpnTable>) {
        let bytes = pb::GetVpnReply { table: table.cloned().map(Into::into) }.encode_to_vec();
        if let Err(error) = concurrency::blocking(|| durable::save(&self.file, &bytes, durable::PRIVATE)) {
            tracing::warn!(%error, "cannot store WireGuard's peers; the next start asks the managers");
        }
    }

    fn outer(&self, membership: &Membership) -> OuterAddrs {
        let mut addrs = vec![membership.data_path_addr];
        let host = HostFacts::read().unwrap_or_default();
        for addr in [membership.advertise_addr.ip()].into_iter().chain(host.global().map(|(_, addr)| addr)) {
            if !addrs.contains(&addr) && addrs.len() < MAX_ENDPOINTS {
                addrs.push(addr);
            }
        }
        let endpoints = addrs.into_iter().map(|addr| SocketAddr::new(addr, self.config.port)).collect();
        OuterAddrs { advertise: membership.advertise_addr, data_path: membership.data_path_addr, endpoints }
    }

    pub(super) fn renew_key(&self) {
        if let Some(running) = &*self.running.lock() {
            let input = running.input();
            running.set_input(Input { key_generation: input.key_generation + 1, ..input });
        }
    }

    pub(super) fn report(&self) -> Option<Box<VpnReport>> {
        let (Input { table, outer, .. }, facts) = (self.input()?, self.facts()?);
        let peers =
            table.peers.into_iter().map(|peer| peer.node).filter(|_| table.stage == VpnStage::Entering);
        Some(Box::new(VpnReport {
            outer,
            stage: table.stage,
            key_clock: table.key_clock,
            unreached: peers.filter(|node| facts.route_to(node).is_none()).collect(),
            is_dependent: facts.paths.iter().flat_map(|path| &path.route).any(|route| !route.is_published),
            error: facts.error.unwrap_or_default(),
        }))
    }

    /// The swarm goes on without the VPN.
    pub(super) async fn switch_off(&self) {
        self.remove(true).await;
        self.save(None);
    }

    /// This machine is no longer the node.
    pub(super) async fn leave(&self) {
        if self.status().is_some() || self.file.exists() {
            self.remove(false).await;
        }
    }

    async fn remove(&self, keeps_device: bool) {
        let running = self.running.lock().take();
        if let Some(running) = running {
            running.stop().await;
        }
        if let Err(error) = concurrency::blocking(|| vpn::remove(&self.config, keeps_device)) {
            tracing::warn!(%error, "cannot remove the swarm's WireGuard");
        }
        self.underlay.send_replace(None);
    }
}

fn underlay(table: &VpnTable, membership: &Membership) -> UnderlayVpn {
    let is_complete = table.stage == VpnStage::Complete;
    let outer = table
        .peers
        .iter()
        .filter(|_| !is_complete)
        .flat_map(|peer| &peer.outer)
        .flat_map(|outer| &outer.endpoints);
    let senders =
        table.peers.iter().map(|peer| peer.number.host()).chain(outer.map(SocketAddr::ip)).collect();
    UnderlayVpn { is_mixed: !is_complete && membership.data_path_addr.is_ipv4(), is_complete, senders }
}
