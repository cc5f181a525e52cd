//! The task that owns the gossip state. Inputs are commands, datagrams and chitchat's updates; outputs are views and
//! notices.

mod networks;
mod receive;
mod send;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    net::{IpAddr, SocketAddr},
    panic::AssertUnwindSafe,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::FutureExt;
use proto::model::{NetworkId, NodeId, TaskId, WireguardEnd};
use tokio::{
    sync::{Notify, mpsc, oneshot, watch},
    time::{MissedTickBehavior, interval, sleep, sleep_until},
};

use super::{
    GossipConfig, GossipError, KeyRing, ListedEndpoint, RESTART, Roster,
    instance::{ChitchatInstance, Resume, open_instance},
    liveness::{Limits, Liveness},
    notice::{ChangeHandle, Inbox, Outbox, Retry},
    peer_table::PeerTable,
    record::{self, EndpointRecord, FACT_KEY, NodeFact, Seq, first_seq},
    transport::{DirectMessage, Mux},
    view::PeerView,
    wire::Wire,
};

/// Interval at which dead nodes are detected, and chitchat is polled for changes that it does not announce.
const TICK: Duration = Duration::from_millis(250);
/// Maximum number of nodes probed per tick: in a cluster of 64, each node every second.
const ASKED_PER_TICK: usize = 16;

pub(super) enum Command {
    IngressAddrs(Vec<IpAddr>),
    Wireguard(Option<WireguardEnd>),
    Join(NetworkId),
    Leave(NetworkId),
    Publish(EndpointRecord, oneshot::Sender<ChangeHandle>),
    Withdraw(NetworkId, TaskId, oneshot::Sender<ChangeHandle>),
    Settled,
    Applied(u64, BTreeSet<NetworkId>),
    Seeds(Vec<SocketAddr>),
    Roster(Option<Roster>),
    ManagerListed(NetworkId, Vec<ListedEndpoint>),
    LeaveCluster(oneshot::Sender<()>),
    Shutdown,
}

pub(super) struct Engine {
    config: GossipConfig,
    commands: mpsc::UnboundedReceiver<Command>,
    direct: mpsc::Receiver<DirectMessage>,
    keys: watch::Receiver<KeyRing>,
    mux: Arc<Mux>,
    /// Notified by chitchat when a record changes.
    record_changed: Arc<Notify>,
    cluster: ChitchatInstance,
    networks: BTreeMap<NetworkId, ChitchatInstance>,
    /// Networks on which this node stays even without endpoints.
    wanted: BTreeSet<NetworkId>,
    resume: Resume,
    peers: PeerTable,
    liveness: Liveness,
    outbox: Outbox,
    inbox: Inbox,
    fact: NodeFact,
    seq: Seq,
    seeds: Vec<SocketAddr>,
    next_seed: usize,
    /// Restarted nodes, and when their records from before the restart expire if they do not settle earlier.
    settling: BTreeMap<NodeId, (u64, Instant)>,
    view: watch::Sender<Arc<PeerView>>,
}

impl Engine {
    pub(super) async fn start(
        config: GossipConfig,
        wire: Arc<dyn Wire>,
        keys: watch::Receiver<KeyRing>,
        commands: mpsc::UnboundedReceiver<Command>,
    ) -> Result<(Self, watch::Receiver<Arc<PeerView>>, SocketAddr), GossipError> {
        let (mux, direct) = Mux::start(wire, config.node.clone(), config.generation, keys.clone());
        let local = mux.local_addr();
        let record_changed = Arc::new(Notify::new());
        let fact = NodeFact {
            node: config.node.clone(),
            hostname: config.hostname.clone(),
            vtep: config.vtep,
            gossip_addr: config.advertise,
            ingress_addrs: config.ingress_addrs.clone(),
            host_addrs: config.host_addrs.clone(),
            wireguard: None,
            networks: BTreeSet::new(),
            generation: config.generation,
            version: 1,
            settled: false,
            left: false,
            alive: true,
        };
        let mut peers = PeerTable::new(config.node.clone());
        peers.fact(fact.clone());
        let first = vec![(FACT_KEY.to_owned(), record::encode(&fact))];
        let (seeds, resume) = (config.seeds.clone(), Resume::default());
        let cluster = open_instance(&config, &mux, &record_changed, None, seeds, first, resume).await?;
        let now = Instant::now();
        let limits = Limits {
            dead_after: config.timing.dead_after,
            ask_after: config.timing.dead_after / 3,
            asked_per_tick: ASKED_PER_TICK,
            forget_after: config.timing.forget_after,
            tick: TICK,
        };
        let (first_pause, max_pause) = config.timing.retry;
        let (view, view_rx) = watch::channel(Arc::new(peers.view()));
        let engine = Self {
            liveness: Liveness::new(limits, now),
            outbox: Outbox::new(Retry { first: first_pause, max: max_pause, give_up: config.timing.give_up }),
            inbox: Inbox::default(),
            seq: first_seq(config.generation),
            seeds: config.seeds.clone(),
            next_seed: 0,
            settling: BTreeMap::new(),
            networks: BTreeMap::new(),
            wanted: BTreeSet::new(),
            resume,
            config,
            commands,
            direct,
            keys,
            mux,
            record_changed,
            cluster,
            peers,
            fact,
            view,
        };
        Ok((engine, view_rx, local))
    }

    pub(super) async fn run(mut self) {
        while AssertUnwindSafe(self.serve()).catch_unwind().await.is_err() {
            tracing::error!("gossip has failed; starting it again");
            sleep(RESTART).await;
        }
        for chat in std::mem::take(&mut self.networks).into_values().chain([self.cluster]) {
            chat.handle.abort();
        }
        // Who leaves a swarm may join the next at once, on the same port.
        drop(self.mux);
        while self.direct.recv().await.is_some() {}
    }

    async fn serve(&mut self) {
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut round = interval(self.config.timing.round);
        round.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut keys = self.keys.clone();
        let mut batch = Vec::new();
        loop {
            let wake = self.outbox.next();
            let retry = async {
                match wake {
                    Some(at) => sleep_until(at.into()).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                command = self.commands.recv() => {
                    let Some(command) = command else { break };
                    if !self.command(command).await {
                        break;
                    }
                }
                // Processes a burst of notices before publishing a new view.
                n = self.direct.recv_many(&mut batch, 64) => {
                    if n == 0 {
                        break;
                    }
                    for direct in std::mem::take(&mut batch) {
                        self.receive(direct).await;
                    }
                }
                () = self.record_changed.notified() => self.read_instances().await,
                _ = tick.tick() => self.tick().await,
                _ = round.tick() => self.contact_missing(),
                Ok(()) = keys.changed() => {
                    tracing::info!(keys = ?keys.borrow_and_update().clone(), "gossip keys");
                    self.contact_missing();
                }
                () = retry => {}
            }
            self.post_due().await;
            self.publish_view();
        }
    }

    fn publish_view(&self) {
        if self.view.borrow().revision != self.peers.revision() {
            self.view.send_replace(Arc::new(self.peers.view()));
        }
    }

    /// Handles a command; false if it was the last one.
    async fn command(&mut self, command: Command) -> bool {
        match command {
            Command::IngressAddrs(addrs) => {
                if self.fact.ingress_addrs != addrs {
                    self.fact.ingress_addrs = addrs;
                    self.publish_fact().await;
                }
            }
            Command::Wireguard(end) => {
                if self.fact.wireguard != end {
                    self.fact.wireguard = end;
                    self.publish_fact().await;
                }
            }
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
            Command::Settled => {
                if !self.fact.settled {
                    self.fact.settled = true;
                    self.publish_fact().await;
                }
            }
            Command::Applied(revision, failed) => {
                for (node, id) in self.inbox.applied(revision, &failed) {
                    self.answer(&node, id, None).await;
                }
            }
            Command::Seeds(seeds) => {
                let fresh: Vec<_> = seeds.into_iter().filter(|s| !self.seeds.contains(s)).collect();
                for seed in &fresh {
                    let _ = self.cluster.handle.gossip(*seed);
                }
                self.seeds.extend(fresh);
            }
            Command::Roster(roster) => {
                for node in self.peers.set_roster(roster) {
                    tracing::info!(%node, "node was removed from the swarm");
                    self.drop_node(&node);
                }
            }
            Command::ManagerListed(network, endpoints) => self.peers.listed(&network, endpoints),
            Command::LeaveCluster(done) => {
                self.announce_departure().await;
                let _ = done.send(());
            }
            Command::Shutdown => return false,
        }
        true
    }
}
