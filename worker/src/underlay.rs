//! Follows this node's place in the underlay. Devices, addresses and routes change while the daemon runs: a VPN comes up after
//! it, a lease brings another MTU, a new node is behind a tunnel.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc, time::Duration};

use gossip::{NodeFact, Nodes, PeerView};
use kernel::{
    Ns,
    events::Events,
    facts::{self, MAX_MTU},
};
use network::desired::Underlay;
use node::engine::Engine;
use proto::{
    model::{Level, NodeDescription, Port},
    pb,
};
use tokio::{sync::watch, task::spawn_blocking, time::sleep};

/// The shortest time between two looks at the machine. Each container that starts changes its links.
const MIN_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two looks if the kernel does not report changes.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

type Session = Option<Arc<pb::SessionMessage>>;

/// How the data-path address belongs to this machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ownership {
    /// An interface had it when the node joined. While none has, it is missed.
    Assigned,
    /// None had it. While none has, something on the way translates it.
    Advertised,
}

/// The underlay as the machine has it now. What cannot be seen stays as it was `before`. Blocks.
pub(crate) fn observe(before: &Underlay, ownership: Ownership, peers: &BTreeSet<IpAddr>) -> Underlay {
    let addr = before.addr;
    let (local, dev) = match (facts::device_with(addr), ownership) {
        (Some(dev), _) => (addr, dev),
        (None, _) if addr.is_loopback() => return before.clone(),
        (None, Ownership::Assigned) => return Underlay { dev: None, ..before.clone() },
        // The node's own public address lies the same way as those of other nodes.
        (None, Ownership::Advertised) => match facts::route_to(addr) {
            Some(route) => (route.src.unwrap_or(before.local), route.dev),
            None => return Underlay { dev: None, ..before.clone() },
        },
    };
    let peers = peers.iter().copied().filter(|peer| before.reaches(*peer));
    let routed = facts::smallest_mtu((local == addr).then_some(addr), peers);
    let mtu = routed.into_iter().chain(facts::mtu(&dev)).min().map_or(before.mtu, |mtu| mtu.min(MAX_MTU));
    Underlay { local, dev: Some(dev), mtu, ..before.clone() }
}

/// The port of VXLAN, once the managers have told it.
pub(crate) fn port(session: &Session) -> Option<Port> {
    Port::try_from(session.as_ref()?.data_path_port).ok().filter(|port| *port != 0)
}

/// The MTU that the managers have on record for this node.
pub(crate) fn reported_mtu(session: &Session) -> Option<u32> {
    Some(session.as_ref()?.node.as_ref()?.description.as_ref()?.underlay_mtu).filter(|mtu| *mtu != 0)
}

/// The data-path address to which that MTU belongs.
pub(crate) fn reported_addr(session: &Session) -> Option<IpAddr> {
    session.as_ref()?.node.as_ref()?.description.as_ref()?.data_path_addr.parse().ok()
}

/// The MTU to report. At lower levels networks do not follow it, and a measured limit would only cost the node its tasks.
pub(crate) fn mtu_to_report(underlay: &Underlay, path_mtu: Option<u32>, session: &Session) -> u32 {
    let is_followed = session.as_ref().is_some_and(|session| Level(session.level) >= Level::PATH_MTU);
    path_mtu.filter(|_| is_followed).map_or(underlay.mtu, |limit| limit.min(underlay.mtu))
}

/// What the underlay follows from, and who is told.
pub(crate) struct Follower {
    pub ownership: Ownership,
    pub vpn: watch::Receiver<Option<network::desired::UnderlayVpn>>,
    pub session: watch::Receiver<Session>,
    pub view: watch::Receiver<Arc<PeerView>>,
    pub probes: watch::Receiver<probe::Status>,
    pub underlay: watch::Sender<Underlay>,
    pub description: watch::Sender<NodeDescription>,
    pub engine: Engine,
}

impl Follower {
    /// Never returns.
    pub async fn run(mut self) {
        let mut events = Events::of_routing(&Ns::Host)
            .inspect_err(|error| tracing::warn!(%error, "cannot watch the routes for changes"))
            .ok();
        let (mut known_peers, mut has_changed) = (BTreeSet::new(), true);
        let mut nodes = Nodes::new();
        let mut are_routes_known = false;
        let mut rest = std::pin::pin!(sleep(Duration::ZERO));
        loop {
            self.publish(self.current());
            tokio::select! {
                Ok(()) = self.session.changed() => {}
                Ok(()) = self.probes.changed() => {}
                Ok(()) = self.vpn.changed() => {}
                Ok(()) = self.view.changed(), if !has_changed => {
                    let before = std::mem::replace(&mut nodes, self.view.borrow().nodes.clone());
                    let vtep = |node: Option<&Arc<NodeFact>>| node.map(|node| node.vtep);
                    has_changed = persistent::changes(&before, &nodes).any(|node| vtep(node.old) != vtep(node.new));
                }
                () = routes_changed(&mut events), if are_routes_known => (has_changed, are_routes_known) = (true, false),
                () = &mut rest, if has_changed => {
                    let (before, ownership, all) = (self.current(), self.ownership, self.peers());
                    // New peers can only lower the MTU, so the routes to the others need no second look.
                    let (peers, limit) = match are_routes_known && all.is_superset(&known_peers) {
                        true => (&all - &known_peers, before.mtu),
                        false => (all.clone(), u32::MAX),
                    };
                    (known_peers, has_changed, are_routes_known) = (all, false, true);
                    if let Ok(now) = spawn_blocking(move || observe(&before, ownership, &peers)).await {
                        self.publish(Underlay { mtu: now.mtu.min(limit), ..now });
                    }
                    rest.set(sleep(MIN_POLL_INTERVAL));
                }
            }
        }
    }

    fn current(&self) -> Underlay {
        let known = self.underlay.borrow().clone();
        Underlay {
            port: port(&self.session.borrow()).unwrap_or(known.port),
            vpn: self.vpn.borrow().clone(),
            ..known
        }
    }

    fn peers(&self) -> BTreeSet<IpAddr> {
        self.view.borrow().nodes.values().map(|node| node.vtep).collect()
    }

    fn publish(&self, now: Underlay) {
        let mtu = mtu_to_report(&now, self.probes.borrow().path_mtu, &self.session.borrow());
        self.description.send_if_modified(|known| std::mem::replace(&mut known.underlay_mtu, mtu) != mtu);
        let before = self.underlay.borrow().clone();
        if now != before {
            if now != (Underlay { vpn: now.vpn.clone(), ..before }) {
                tracing::info!(local = %now.local, device = now.dev, mtu = now.mtu, port = now.port, "the data path has changed");
            }
            self.engine.set_underlay(now.clone());
            self.underlay.send_replace(now);
        }
    }
}

/// Waits until links, addresses or routes may have changed. Cancel safe.
async fn routes_changed(events: &mut Option<Events>) {
    let Some(listening) = events else { return sleep(POLL_INTERVAL).await };
    if let Err(error) = listening.changed().await {
        tracing::warn!(%error, "stopped watching the routes for changes");
        *events = None;
    }
}
