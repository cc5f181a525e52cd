//! The task that owns the gossip state. Inputs are commands and datagrams; outputs are views and messages.
//!
//! `own`: what this node publishes. `peers`: what it hears of others. `rounds`: what it does by the clock.
//! `level`: which protocol it speaks. `bindings`: how others see it.

mod bindings;
mod level;
mod own;
mod peers;
mod rounds;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    panic::AssertUnwindSafe,
    sync::Arc,
    time::{Duration, Instant},
};

use concurrency::{Pacer, ScaledPause};
use futures::FutureExt;
use proto::model::{AddressClaims, Level, NetworkId, NodeId, TaskId, WireguardEnd};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{sleep, sleep_until},
};

use super::{
    ChangeHandle, EndpointRecord, KeyRing, ListedEndpoint, Mapping, PeerView, RESTART, Roster,
    control::Control, protocol::Protocol, state::State, transport::Incoming,
};

/// Messages that are processed before the next view is published.
const BURST: usize = 256;
const VIEW_PACER: Pacer = Pacer { factor: 4, longest_pause: Duration::MAX };
/// Each view costs its readers a pass. After a calm, one is published at once.
const VIEW_PAUSE: ScaledPause =
    ScaledPause { per_member: Duration::from_micros(500), longest: Duration::from_millis(250) };

pub(super) enum Command {
    IngressAddrs(Vec<IpAddr>),
    Wireguard(Option<WireguardEnd>),
    Claims(AddressClaims),
    Zone(String),
    Join(NetworkId),
    Leave(NetworkId),
    Publish(Vec<EndpointRecord>, oneshot::Sender<Vec<ChangeHandle>>),
    Withdraw(NetworkId, TaskId, oneshot::Sender<ChangeHandle>),
    Settled,
    Hostname(String),
    HostAddrs(Vec<IpAddr>),
    Applied(u64, BTreeSet<NetworkId>),
    Seeds(Vec<SocketAddr>),
    Level(Level),
    ChangingSides(bool),
    Roster(Option<Roster>),
    RosterConfirmed,
    ManagerListed(NetworkId, Vec<ListedEndpoint>),
    TellProber(NodeId, serde_json::Value),
    Prober(mpsc::Sender<(NodeId, serde_json::Value)>),
    Binding(SocketAddr, mpsc::Sender<Mapping>),
    Announce(Vec<SocketAddr>, Vec<u8>),
    LeaveCluster(oneshot::Sender<ChangeHandle>),
    Shutdown,
}

/// What the actor waits for, and where its views go.
pub(super) struct Channels {
    pub(super) commands: mpsc::UnboundedReceiver<Command>,
    pub(super) incoming: mpsc::Receiver<Incoming>,
    pub(super) keys: watch::Receiver<KeyRing>,
    pub(super) view: watch::Sender<Arc<PeerView>>,
}

pub(super) struct Actor {
    state: State,
    channels: Channels,
    protocol: Box<dyn Protocol>,
    /// Whether that is the protocol of [`Level::GOSSIP_CELLS`].
    has_cells: bool,
    /// Networks on which this node stays even without endpoints.
    wanted: BTreeSet<NetworkId>,
    next_view: Instant,
    started: Instant,
    prober: Option<mpsc::Sender<(NodeId, serde_json::Value)>>,
    /// Who waits for the answers to each [`Control::Binding`].
    bindings: BTreeMap<u32, mpsc::Sender<Mapping>>,
}

impl Actor {
    /// Runs until it is told to end. The channel of commands closes when the port is free.
    pub(super) async fn run(mut state: State, channels: Channels) {
        let has_cells = state.config.level >= Level::GOSSIP_CELLS;
        let mut actor = Self {
            protocol: level::start_protocol(&mut state, has_cells, Vec::new()).await,
            state,
            channels,
            has_cells,
            wanted: BTreeSet::new(),
            next_view: Instant::now(),
            started: Instant::now(),
            prober: None,
            bindings: BTreeMap::new(),
        };
        while AssertUnwindSafe(actor.serve()).catch_unwind().await.is_err() {
            tracing::error!("gossip has failed; starting it again");
            sleep(RESTART).await;
        }
        // Who leaves a swarm may join the next at once, on the same port.
        drop(actor.protocol);
        drop(actor.state);
        while actor.channels.incoming.recv().await.is_some() {}
    }

    async fn serve(&mut self) {
        let mut batch = Vec::new();
        loop {
            let view = self.is_view_outdated().then_some(self.next_view);
            let wake =
                view.into_iter().chain(self.protocol.next()).fold(self.state.liveness.next(), Instant::min);
            tokio::select! {
                command = self.channels.commands.recv() => {
                    let Some(command) = command else { break };
                    if !self.command(command).await {
                        break;
                    }
                }
                n = self.channels.incoming.recv_many(&mut batch, BURST) => {
                    if n == 0 {
                        break;
                    }
                    for incoming in std::mem::take(&mut batch) {
                        self.receive(incoming).await;
                    }
                }
                Ok(()) = self.channels.keys.changed() => {
                    tracing::info!(keys = ?self.channels.keys.borrow_and_update().clone(), "gossip keys");
                    self.protocol.keys_changed(&mut self.state).await;
                }
                () = self.protocol.wait() => {}
                () = sleep_until(wake.into()) => {}
            }
            self.tick().await;
            self.protocol.flush(&mut self.state).await;
            self.publish_view();
        }
    }

    fn is_view_outdated(&self) -> bool {
        self.channels.view.borrow().revision != self.state.peers.revision()
    }

    fn publish_view(&mut self) {
        let began = Instant::now();
        if self.is_view_outdated() && began >= self.next_view {
            self.channels.view.send_replace(Arc::new(self.state.peers.view()));
            self.state.mux.counts.add_view();
            let least = VIEW_PAUSE.among(self.state.peers.members_listed());
            self.next_view = began + VIEW_PACER.pause_after(began.elapsed()).unwrap_or_default().max(least);
        }
    }

    /// Handles a command; false if it was the last one.
    async fn command(&mut self, command: Command) -> bool {
        match command {
            Command::IngressAddrs(addrs) => self.change_fact(|fact| fact.ingress_addrs = addrs).await,
            Command::Wireguard(end) => self.change_fact(|fact| fact.wireguard = end).await,
            Command::Claims(claims) => self.change_fact(|fact| fact.claims = claims).await,
            Command::Zone(zone) => self.change_fact(|fact| fact.zone = zone).await,
            Command::Settled => self.change_fact(|fact| fact.settled = true).await,
            Command::Hostname(name) => self.change_fact(|fact| fact.hostname = name).await,
            Command::HostAddrs(addrs) => self.change_fact(|fact| fact.host_addrs = addrs).await,
            Command::Join(network) => {
                self.join(&network).await;
                self.wanted.insert(network);
            }
            Command::Leave(network) => {
                self.wanted.remove(&network);
                self.release(&network).await;
            }
            Command::Publish(records, reply) => {
                let mut handles = Vec::new();
                for record in records {
                    handles.push(self.publish(record).await);
                }
                let _ = reply.send(handles);
            }
            Command::Withdraw(network, task, reply) => {
                let _ = reply.send(self.withdraw(&network, task).await);
                self.release(&network).await;
            }
            Command::Applied(revision, failed) => {
                self.state.applied.advance(revision, failed);
                self.protocol.applied(&mut self.state).await;
            }
            Command::ChangingSides(is_changing) => {
                *self.state.mux.only_side_of.lock() =
                    (!is_changing).then_some(self.state.fact.gossip_addr.ip())
            }
            Command::Seeds(seeds) => {
                self.state.config.seeds = seeds;
                self.protocol.seeds_changed(&mut self.state);
            }
            Command::Level(level) => self.set_level(level).await,
            Command::Roster(roster) => self.set_roster(roster).await,
            Command::RosterConfirmed => {
                let is_superseded = self.state.peers.others().any(|other| self.state.fact.is_behind(other));
                self.change_fact(|fact| fact.superseded = is_superseded).await;
            }
            Command::ManagerListed(network, endpoints) => self.state.peers.listed(&network, endpoints),
            Command::TellProber(node, body) => self.state.tell(&node, &Control::Probe { body }).await,
            Command::Prober(inbox) => self.prober = Some(inbox),
            Command::Binding(peer, answers) => self.request_binding(peer, answers).await,
            Command::Announce(nodes, announcement) => {
                for node in nodes {
                    self.state.mux.announce(node, &announcement).await;
                }
            }
            Command::LeaveCluster(reply) => _ = reply.send(self.announce_departure().await),
            Command::Shutdown => return false,
        }
        true
    }
}
