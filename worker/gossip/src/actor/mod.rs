//! The task that owns the gossip state. Inputs are commands, datagrams and background gossip; outputs are views and messages.
//!
//! `own`: what this node publishes. `peers`: what it hears of others. `rounds`: what it does by the clock.
//! `bindings`: how others see it.

mod bindings;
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
use proto::model::{AddressClaims, NetworkId, NodeId, TaskId, WireguardEnd};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{sleep, sleep_until},
};

use self::rounds::Rounds;
use super::{
    GossipConfig, KeyRing, ListedEndpoint, Mapping, RESTART, Roster,
    background::Background,
    inbox::Inbox,
    liveness::{Limits, Liveness},
    notice::Message,
    outbox::{ChangeHandle, Outbox, Retry},
    peer_table::PeerTable,
    record::{self, EndpointRecord, Generation, NodeFact, Seq, first_seq},
    transport::{DirectMessage, Mux},
    unknown_peers::UnknownPeers,
    view::PeerView,
    wire::Wire,
};

/// Messages that are processed before the next view is published.
const BURST: usize = 256;
const VIEW_PACER: Pacer = Pacer { factor: 4, longest_pause: Duration::MAX };
/// Each view costs its readers a pass over all nodes. After a calm, one is published at once.
const VIEW_PAUSE: ScaledPause =
    ScaledPause { per_member: Duration::from_micros(500), longest: Duration::from_millis(250) };

pub(super) enum Command {
    IngressAddrs(Vec<IpAddr>),
    Wireguard(Option<WireguardEnd>),
    Claims(AddressClaims),
    Zone(String),
    Join(NetworkId),
    Leave(NetworkId),
    Publish(EndpointRecord, oneshot::Sender<ChangeHandle>),
    Withdraw(NetworkId, TaskId, oneshot::Sender<ChangeHandle>),
    Settled,
    Hostname(String),
    HostAddrs(Vec<IpAddr>),
    Applied(u64, BTreeSet<NetworkId>),
    Seeds(Vec<SocketAddr>),
    ChangingSides(bool),
    Roster(Option<Roster>),
    RosterConfirmed,
    ManagerListed(NetworkId, Vec<ListedEndpoint>),
    TellProber(NodeId, serde_json::Value),
    Prober(mpsc::Sender<(NodeId, serde_json::Value)>),
    Binding(SocketAddr, mpsc::Sender<Mapping>),
    Announce(Vec<SocketAddr>, Vec<u8>),
    LeaveCluster(oneshot::Sender<()>),
    Shutdown,
}

pub(super) struct Actor {
    config: GossipConfig,
    commands: mpsc::UnboundedReceiver<Command>,
    direct: mpsc::Receiver<DirectMessage>,
    keys: watch::Receiver<KeyRing>,
    pub(super) mux: Arc<Mux>,
    background: Background,
    /// Networks on which this node stays even without endpoints.
    wanted: BTreeSet<NetworkId>,
    peers: PeerTable,
    unknown_peers: UnknownPeers,
    liveness: Liveness,
    outbox: Outbox,
    inbox: Inbox,
    rounds: Rounds,
    fact: NodeFact,
    seq: Seq,
    /// Restarted nodes, and when their records from before the restart expire if they do not settle earlier.
    settling: BTreeMap<NodeId, (Generation, Instant)>,
    pub(super) view: watch::Sender<Arc<PeerView>>,
    next_view: Instant,
    started: Instant,
    prober: Option<mpsc::Sender<(NodeId, serde_json::Value)>>,
    /// Who waits for the answers to each [`Message::Binding`].
    bindings: BTreeMap<u32, mpsc::Sender<Mapping>>,
    pub(super) outranked_by: watch::Sender<Option<Generation>>,
}

impl Actor {
    pub(super) fn new(
        config: GossipConfig,
        wire: Arc<dyn Wire>,
        keys: watch::Receiver<KeyRing>,
        commands: mpsc::UnboundedReceiver<Command>,
    ) -> Self {
        let (me, timing, now) = (config.node.clone(), config.timing, Instant::now());
        let (mux, direct) = Mux::start(wire, me.clone(), config.generation, keys.clone());
        let fact = NodeFact {
            node: me.clone(),
            hostname: config.hostname.clone(),
            vtep: config.vtep,
            gossip_addr: config.advertise,
            ingress_addrs: config.ingress_addrs.clone(),
            host_addrs: config.host_addrs.clone(),
            wireguard: None,
            claims: config.claims.clone(),
            networks: BTreeSet::new(),
            generation: config.generation,
            version: 1,
            settled: false,
            probes: true,
            pings: true,
            epoch: None,
            superseded: false,
            zone: String::new(),
            left: false,
            alive: true,
        };
        let mut peers = PeerTable::new(me.clone());
        peers.fact(fact.clone());
        let limits = Limits::from(timing);
        let retry = Retry { first: timing.retry.0, max: timing.retry.1, give_up: timing.give_up };
        Self {
            background: Background::new(config.clone(), mux.clone()),
            liveness: Liveness::new(me.clone(), Arc::default(), limits, now),
            outbox: Outbox::new(me, retry),
            inbox: Inbox::default(),
            unknown_peers: UnknownPeers::default(),
            rounds: Rounds::default(),
            seq: first_seq(config.generation),
            prober: None,
            bindings: BTreeMap::new(),
            outranked_by: watch::Sender::new(None),
            settling: BTreeMap::new(),
            wanted: BTreeSet::new(),
            view: watch::Sender::new(Arc::new(peers.view())),
            next_view: now,
            started: now,
            config,
            commands,
            direct,
            keys,
            mux,
            peers,
            fact,
        }
    }

    /// Runs until it is told to end. The channel of commands closes when the port is free.
    pub(super) async fn run(mut self) {
        while AssertUnwindSafe(self.serve()).catch_unwind().await.is_err() {
            tracing::error!("gossip has failed; starting it again");
            sleep(RESTART).await;
        }
        self.background.abort();
        // Who leaves a swarm may join the next at once, on the same port.
        drop(self.mux);
        while self.direct.recv().await.is_some() {}
    }

    async fn serve(&mut self) {
        let (mut keys, rumours) = (self.keys.clone(), self.background.changed.clone());
        let mut batch = Vec::new();
        self.adjust_background().await;
        loop {
            let view = self.is_view_outdated().then_some(self.next_view);
            let wake =
                [self.outbox.next(), view].into_iter().flatten().fold(self.liveness.next(), Instant::min);
            tokio::select! {
                command = self.commands.recv() => {
                    let Some(command) = command else { break };
                    if !self.command(command).await {
                        break;
                    }
                }
                n = self.direct.recv_many(&mut batch, BURST) => {
                    if n == 0 {
                        break;
                    }
                    for direct in std::mem::take(&mut batch) {
                        self.receive(direct).await;
                    }
                }
                () = rumours.notified() => self.read_background().await,
                Ok(()) = keys.changed() => {
                    tracing::info!(keys = ?keys.borrow_and_update().clone(), "gossip keys");
                    self.background.contact_seeds(&self.peers);
                }
                () = sleep_until(wake.into()) => {}
            }
            self.tick().await;
            self.post_due().await;
            self.publish_view();
        }
    }

    fn is_view_outdated(&self) -> bool {
        self.view.borrow().revision != self.peers.revision()
    }

    fn publish_view(&mut self) {
        let began = Instant::now();
        if self.is_view_outdated() && began >= self.next_view {
            self.view.send_replace(Arc::new(self.peers.view()));
            self.mux.counts.add_view();
            let least = VIEW_PAUSE.among(self.peers.members_listed());
            self.next_view = began + VIEW_PACER.pause_after(began.elapsed()).unwrap_or_default().max(least);
        }
    }

    async fn adjust_background(&mut self) {
        self.background.adjust(&self.fact, self.seq, &self.peers).await;
    }

    async fn send(&self, to: SocketAddr, message: &Message) {
        self.mux.send_direct(to, message.kind(), record::encode(message).as_bytes()).await;
    }

    /// Sends a message to the address that a node advertises.
    async fn tell(&self, node: &NodeId, message: &Message) {
        if let Some(to) = self.peers.fact_of(node).map(|fact| fact.gossip_addr) {
            self.send(to, message).await;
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
                self.wanted.insert(network.clone());
                self.join(network).await;
            }
            Command::Leave(network) => {
                self.wanted.remove(&network);
                self.release(&network).await;
            }
            Command::Publish(record, reply) => {
                self.join(record.network.clone()).await;
                let _ = reply.send(self.publish(record).await);
            }
            Command::Withdraw(network, task, reply) => {
                let _ = reply.send(self.withdraw(&network, task).await);
                self.release(&network).await;
            }
            Command::Applied(revision, failed) => {
                for (node, id) in self.inbox.applied(revision, &failed) {
                    self.acknowledge(&node, id).await;
                }
            }
            Command::ChangingSides(is_changing) => {
                *self.mux.only_side_of.lock() = (!is_changing).then_some(self.fact.gossip_addr.ip())
            }
            Command::Seeds(seeds) => {
                self.unknown_peers.seeds.retain(|seed| seeds.contains(seed));
                self.background.set_seeds(seeds);
            }
            Command::Roster(roster) => self.set_roster(roster).await,
            Command::RosterConfirmed => {
                let is_superseded = self.peers.others().any(|other| self.fact.is_behind(other));
                self.change_fact(|fact| fact.superseded = is_superseded).await;
            }
            Command::ManagerListed(network, endpoints) => self.peers.listed(&network, endpoints),
            Command::TellProber(node, body) => self.tell(&node, &Message::Probe { body }).await,
            Command::Prober(inbox) => self.prober = Some(inbox),
            Command::Binding(peer, answers) => self.request_binding(peer, answers).await,
            Command::Announce(nodes, announcement) => {
                for node in nodes {
                    self.mux.announce(node, &announcement).await;
                }
            }
            Command::LeaveCluster(done) => {
                self.announce_departure().await;
                let _ = done.send(());
            }
            Command::Shutdown => return false,
        }
        true
    }
}
