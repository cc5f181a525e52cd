//! The task that owns the gossip state. Inputs are commands, datagrams and chitchat's updates; outputs are views and
//! notices.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    net::{IpAddr, SocketAddr},
    panic::AssertUnwindSafe,
    sync::Arc,
    time::{Duration, Instant},
};

use chitchat::ChitchatId;
use futures::FutureExt;
use proto::model::{NetworkId, NodeId, TaskId, WireguardEnd};
use tokio::{
    sync::{Notify, mpsc, oneshot, watch},
    time::{MissedTickBehavior, interval, sleep, sleep_until},
};

use super::{
    AckReport, GossipConfig, GossipError, KeyRing, ListedEndpoint, RESTART, Roster,
    instance::{ChitchatInstance, Resume, open_instance},
    liveness::{Limits, Liveness},
    notice::{Change, ChangeHandle, Inbox, Message, NoticeId, Outbox, Retry},
    peer_table::PeerTable,
    record::{self, EndpointRecord, FACT_KEY, Generation, NodeFact, SEQ_KEY, Seq, endpoint_key, first_seq},
    sealed::Channel,
    transport::{DirectMessage, Mux},
    view::PeerView,
    wire::Wire,
};

/// Interval at which dead nodes are detected, and chitchat is polled for changes that it does not announce.
const TICK: Duration = Duration::from_millis(250);
/// Maximum number of nodes probed per tick: in a cluster of 64, each node every second.
const ASKED_PER_TICK: usize = 16;
/// Timeout for saying goodbye.
const GOODBYE: Duration = Duration::from_secs(1);
/// Changes per notice, which is about eight datagrams.
const CHANGES_PER_NOTICE: usize = 30;
/// A node with more records than this does not send them all to a new member, which then gets them by gossip.
const SNAPSHOT_LIMIT: usize = 600;
/// Seeds contacted per round.
const SEEDS_PER_ROUND: usize = 3;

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
    TellProber(NodeId, serde_json::Value),
    Prober(mpsc::Sender<(NodeId, serde_json::Value)>),
    Summon(Vec<SocketAddr>, Vec<u8>),
    LeaveCluster(oneshot::Sender<()>),
    Shutdown,
}

pub(super) struct Actor {
    config: GossipConfig,
    commands: mpsc::UnboundedReceiver<Command>,
    direct: mpsc::Receiver<DirectMessage>,
    keys: watch::Receiver<KeyRing>,
    pub(super) mux: Arc<Mux>,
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
    prober: Option<mpsc::Sender<(NodeId, serde_json::Value)>>,
}

impl Actor {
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
            probes: true,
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
        let actor = Self {
            liveness: Liveness::new(limits, now),
            outbox: Outbox::new(Retry { first: first_pause, max: max_pause, give_up: config.timing.give_up }),
            inbox: Inbox::default(),
            seq: first_seq(config.generation),
            seeds: config.seeds.clone(),
            next_seed: 0,
            prober: None,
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
        Ok((actor, view_rx, local))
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
            Command::TellProber(node, body) => {
                if let Some(to) = self.peers.fact_of(&node).map(|f| f.gossip_addr) {
                    let message = record::encode(&Message::Probe { body });
                    self.mux.send(to, &Channel::DirectMessage, message.as_bytes()).await;
                }
            }
            Command::Prober(inbox) => self.prober = Some(inbox),
            Command::Summon(nodes, summons) => {
                for node in nodes {
                    self.mux.summon(node, &summons).await;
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

    async fn join(&mut self, network: NetworkId) {
        if self.networks.contains_key(&network) {
            return;
        }
        self.peers.join(&network);
        self.open(&network).await;
        self.fact.networks.insert(network);
        self.publish_fact().await;
    }

    /// Leaves a network once it is not wanted and this node's last endpoint there is withdrawn.
    async fn release(&mut self, network: &NetworkId) {
        if self.wanted.contains(network) || !self.peers.own(network).is_empty() {
            return;
        }
        let Some(chat) = self.networks.remove(network) else { return };
        chat.close(&mut self.resume).await;
        self.peers.leave(network);
        for (node, id) in self.inbox.left(network) {
            self.answer(&node, id, None).await;
        }
        self.fact.networks.remove(network);
        self.publish_fact().await;
    }

    /// Starts a network's instance with this node's complete state there.
    async fn open(&mut self, network: &NetworkId) {
        let members = self.peers.others().filter(|fact| fact.networks.contains(network));
        let seeds = members.map(|fact| fact.gossip_addr).collect();
        let own = self.peers.own(network);
        let own = own.iter().map(|record| (endpoint_key(&record.task), record::encode(&**record)));
        let state = own.chain([(SEQ_KEY.to_owned(), self.seq.to_string())]).collect();
        let (config, changed) = (&self.config, &self.record_changed);
        match open_instance(config, &self.mux, changed, Some(network), seeds, state, self.resume).await {
            Ok(chat) => drop(self.networks.insert(network.clone(), chat)),
            Err(error) => tracing::error!(%network, %error, "no gossip on this network"),
        }
    }

    /// Replaces instances whose task has ended. chitchat asserts things about its peers' messages, so a peer can make it panic.
    async fn revive_instances(&mut self) {
        let ended: Vec<_> = self.networks.extract_if(.., |_, chat| chat.has_ended()).collect();
        for (network, chat) in ended {
            tracing::error!(%network, "background gossip has failed; starting it again");
            chat.close(&mut self.resume).await;
            self.open(&network).await;
        }
        if self.cluster.has_ended() {
            tracing::error!("background gossip has failed; starting it again");
            self.cluster.close(&mut self.resume).await;
            let known = self.peers.others().map(|fact| fact.gossip_addr);
            let seeds = self.seeds.iter().copied().chain(known).collect();
            let state = vec![(FACT_KEY.to_owned(), record::encode(&self.fact))];
            let (config, changed) = (&self.config, &self.record_changed);
            // If that fails, the next tick tries again.
            if let Ok(chat) = open_instance(config, &self.mux, changed, None, seeds, state, self.resume).await
            {
                self.cluster = chat;
            }
        }
    }

    async fn publish(&mut self, record: EndpointRecord) -> ChangeHandle {
        self.seq += 1;
        let record = EndpointRecord { node: self.config.node.clone(), seq: self.seq, ..record };
        let record = EndpointRecord { as_of: self.peers.as_of(&record), ..record };
        let (network, task) = (record.network.clone(), record.task.clone());
        self.own_change(&network, Change { task, seq: self.seq, record: Some(record) }).await
    }

    async fn withdraw(&mut self, network: &NetworkId, task: TaskId) -> ChangeHandle {
        if !self.peers.own(network).iter().any(|r| r.task == task) {
            return ChangeHandle::nothing();
        }
        self.seq += 1;
        self.own_change(network, Change { task, seq: self.seq, record: None }).await
    }

    /// Publishes a change of this node's endpoints, by gossip and by notices.
    async fn own_change(&mut self, network: &NetworkId, change: Change) -> ChangeHandle {
        let Some(chat) = self.networks.get(network) else { return ChangeHandle::nothing() };
        let (key, value) = (endpoint_key(&change.task), change.record.as_ref().map(record::encode));
        let seq = change.seq;
        chat.handle
            .with_chitchat(|c| {
                let state = c.self_node_state();
                match &value {
                    Some(value) => state.set(&key, value),
                    None => state.delete(&key),
                }
                // Written last, so that whoever reads this number also has all changes up to it.
                state.set(SEQ_KEY, seq);
            })
            .await;
        self.peers.change(&self.config.node.clone(), network, &change.task, seq, change.record.clone());
        let mut to: Vec<NodeId> = self.peers.members(network).map(|f| f.node.clone()).collect();
        let silent = self.peers.silent(network).map(|f| f.node.clone());
        let (back, silent): (Vec<NodeId>, Vec<NodeId>) = silent.partition(|n| self.liveness.is_returning(n));
        // A returning node may open connections to us before its answer has arrived here.
        to.extend(back);
        // If all others are silent, this node is probably the one that is cut off. They may hear it again before it hears
        // them, so it waits for all of them. Otherwise silent nodes are notified too, but not waited for.
        if to.is_empty() {
            to = silent;
        } else if !silent.is_empty() {
            let id = self.outbox.number();
            self.post(id, Some(network.clone()), vec![change.clone()], silent);
        }
        to.push(self.config.node.clone());
        let id = self.outbox.number();
        let missing = self.post(id, Some(network.clone()), vec![change], to);
        // The change also has to be in this node's own kernel.
        if self.inbox.defer_ack(network, &self.config.node, id, self.peers.changed_at(network)) {
            self.outbox.acked(&self.config.node, id);
        }
        ChangeHandle::new(missing)
    }

    fn post(
        &mut self,
        id: NoticeId,
        network: Option<NetworkId>,
        changes: Vec<Change>,
        to: Vec<NodeId>,
    ) -> watch::Receiver<BTreeSet<NodeId>> {
        let message = record::encode(&Message::Notice { id, fact: self.fact.clone(), network, changes });
        self.outbox.post(id, message.into_bytes(), to, Instant::now())
    }

    /// Publishes this node's facts after a change.
    async fn publish_fact(&mut self) -> ChangeHandle {
        self.fact.version += 1;
        self.peers.fact(self.fact.clone());
        let text = record::encode(&self.fact);
        self.cluster.handle.with_chitchat(|c| c.self_node_state().set(FACT_KEY, &text)).await;
        let to: Vec<_> = self.peers.others().filter(|f| f.alive).map(|f| f.node.clone()).collect();
        let id = self.outbox.number();
        ChangeHandle::new(self.post(id, None, Vec::new(), to))
    }

    async fn announce_departure(&mut self) {
        self.fact.left = true;
        self.fact.networks.clear();
        let handle = self.publish_fact().await;
        self.post_due().await;
        let end = tokio::time::Instant::now() + GOODBYE;
        loop {
            let AckReport { all, .. } = handle.acknowledged(Duration::ZERO).await;
            let next = self.outbox.next().map_or(end, |n| end.min(n.into()));
            if all || tokio::time::Instant::now() >= end {
                return;
            }
            tokio::select! {
                Some(direct) = self.direct.recv() => self.receive(direct).await,
                () = sleep_until(next) => self.post_due().await,
            }
        }
    }

    /// Sends notices that are due, for the first time or again.
    async fn post_due(&mut self) {
        for (node, message) in self.outbox.due(Instant::now()) {
            if node == self.config.node {
                continue;
            }
            if let Some(to) = self.peers.fact_of(&node).map(|f| f.gossip_addr) {
                self.mux.send(to, &Channel::DirectMessage, &message).await;
            }
        }
    }

    async fn answer(&mut self, node: &NodeId, id: NoticeId, from: Option<SocketAddr>) {
        if *node == self.config.node {
            self.outbox.acked(node, id);
            return;
        }
        if let Some(to) = from.or_else(|| self.peers.fact_of(node).map(|f| f.gossip_addr)) {
            let ack = record::encode(&Message::Ack { id });
            self.mux.send(to, &Channel::DirectMessage, ack.as_bytes()).await;
        }
    }

    async fn receive(&mut self, direct: DirectMessage) {
        if self.peers.is_removed(&direct.node) {
            return;
        }
        let Ok(message) = serde_json::from_slice::<Message>(&direct.message) else {
            tracing::debug!(node = %direct.node, "direct message of an unknown kind");
            return;
        };
        match message {
            Message::Probe { body } => {
                if let Some(prober) = &self.prober {
                    // If its queue is full, the sender asks again.
                    let _ = prober.try_send((direct.node, body));
                }
            }
            Message::Ack { id } => {
                // Only an answer to one of our notices proves that the node hears us.
                if self.outbox.acked(&direct.node, id) {
                    self.probe_answered(&direct.node);
                } else {
                    self.heard_directly(&direct.node);
                }
            }
            Message::Notice { id, fact, network, changes } => {
                // The seal identifies the sender, which may only report about itself.
                if fact.node != direct.node || fact.generation != direct.generation {
                    return;
                }
                self.learn(fact);
                self.peers.met(&direct.node);
                self.heard_directly(&direct.node);
                let Some(network) = network.filter(|n| self.networks.contains_key(n)) else {
                    return self.answer(&direct.node, id, Some(direct.from)).await;
                };
                for Change { task, seq, record } in changes {
                    self.peers.change(&direct.node, &network, &task, seq, record);
                }
                if self.inbox.defer_ack(&network, &direct.node, id, self.peers.changed_at(&network)) {
                    self.answer(&direct.node, id, Some(direct.from)).await;
                }
            }
        }
    }

    /// The node was heard directly.
    fn heard_directly(&mut self, node: &NodeId) {
        if *node != self.config.node && self.liveness.heard_directly(node, Instant::now()) {
            tracing::info!(%node, "node is alive");
            self.peers.set_alive(node, true);
        }
    }

    /// The node has answered us, so both directions work.
    fn probe_answered(&mut self, node: &NodeId) {
        if *node != self.config.node && self.liveness.probe_answered(node, Instant::now()) {
            tracing::info!(%node, "node is alive, and hears this one");
            self.peers.set_alive(node, true);
        }
    }

    /// Another node has reported that this one is alive.
    fn heard_indirectly(&mut self, node: &NodeId) {
        if self.liveness.heard_indirectly(node, Instant::now()) {
            tracing::info!(%node, "node is alive according to others");
            self.peers.set_alive(node, true);
        }
    }

    /// Whether a sign of life counts. It does not if the node has left the cluster, or if it is from before the node's last
    /// restart.
    fn counts(&self, node: &NodeId, generation: Generation) -> bool {
        self.peers.fact_of(node).is_some_and(|f| f.generation <= generation && !f.left)
    }

    /// Processes a node fact, from whatever source.
    fn learn(&mut self, fact: NodeFact) {
        if fact.node == self.config.node {
            return;
        }
        let (node, generation, left, settled) = (fact.node.clone(), fact.generation, fact.left, fact.settled);
        let news = self.peers.fact(fact);
        if !news.newer {
            return;
        }
        if left {
            tracing::info!(%node, "node has left the cluster");
            return self.drop_node(&node);
        }
        if settled {
            self.settling.remove(&node);
        } else if news.new_start {
            self.settling.insert(node.clone(), (generation, Instant::now() + self.config.timing.settle));
        }
        if news.new_start {
            self.heard_directly(&node);
            // A new node may know nobody yet.
            let id = self.outbox.number();
            self.post(id, None, Vec::new(), vec![node.clone()]);
        }
        // Send the endpoints to a new member at once, instead of with the next gossip round.
        for network in &news.joined {
            let own = self.peers.own(network);
            if own.len() > SNAPSHOT_LIMIT {
                continue;
            }
            for chunk in own.chunks(CHANGES_PER_NOTICE) {
                let changes = chunk
                    .iter()
                    .map(|r| Change {
                        task: r.task.clone(),
                        seq: r.seq,
                        record: Some(EndpointRecord::clone(r)),
                    })
                    .collect();
                let id = self.outbox.number();
                self.post(id, Some(network.clone()), changes, vec![node.clone()]);
            }
        }
    }

    /// Neither waits for a node nor probes it any more.
    fn drop_node(&mut self, node: &NodeId) {
        self.outbox.drop_node(node);
        self.liveness.remove(node);
        self.settling.remove(node);
    }

    /// Reads the changes that chitchat has received from other nodes.
    async fn read_instances(&mut self) {
        let news = self.cluster.news(&self.config.node, |state| state.get(FACT_KEY).map(str::to_owned)).await;
        for (id, beats, fact) in news {
            match fact.flatten().map(|text| record::decode::<NodeFact>(FACT_KEY, &text)) {
                Some(Ok(fact)) if fact.node.as_str() == &*id.node_id => self.learn(fact),
                Some(Err(error)) => {
                    tracing::warn!(node = %id.node_id, %error, "ignored an invalid gossip entry about a node")
                }
                _ => {}
            }
            if let Ok(node) = id.node_id.parse::<NodeId>()
                && beats
                && self.counts(&node, id.generation_id)
            {
                self.heard_indirectly(&node);
            }
        }
        let networks: Vec<_> = self.networks.keys().cloned().collect();
        for network in networks {
            let Some(chat) = self.networks.get_mut(&network) else { continue };
            let read = |state: &chitchat::NodeState| {
                let upto = state.get(SEQ_KEY).and_then(|s| s.parse::<Seq>().ok());
                let pairs: Vec<_> = state.key_values().map(|(k, v)| (k.to_owned(), v.to_owned())).collect();
                (upto, pairs)
            };
            for (id, _, state) in chat.news(&self.config.node, read).await {
                let (Some((upto, pairs)), Ok(node)) = (state, id.node_id.parse::<NodeId>()) else {
                    continue;
                };
                let mut records = Vec::new();
                for (key, value) in pairs.iter().filter(|(key, _)| record::task_of_key(key).is_some()) {
                    match record::decode::<EndpointRecord>(key, value) {
                        Ok(r) if endpoint_key(&r.task) == *key => records.push(r),
                        Ok(_) => tracing::warn!(%node, %key, "ignored an endpoint record with a wrong key"),
                        Err(error) => tracing::warn!(%node, %error, "ignored an invalid endpoint record"),
                    }
                }
                let generation = id.generation_id;
                self.peers.synced(
                    &node,
                    generation,
                    &network,
                    upto.unwrap_or(first_seq(generation)),
                    records,
                );
            }
        }
    }

    async fn tick(&mut self) {
        self.revive_instances().await;
        self.read_instances().await;
        for (node, (generation, _)) in self.mux.last_heard() {
            if self.counts(&node, generation) {
                self.peers.met(&node);
                self.heard_directly(&node);
            }
        }
        let now = Instant::now();
        let verdicts = self.liveness.tick(now);
        for node in verdicts.died {
            tracing::warn!(%node, "node does not answer: no new connections to its endpoints");
            self.peers.set_alive(&node, false);
            self.outbox.drop_node(&node);
        }
        // After the dead ones, since a node that has just died may be probed in the same tick.
        for node in verdicts.ask {
            let id = self.outbox.number();
            self.post(id, None, Vec::new(), vec![node]);
        }
        for node in verdicts.forgotten {
            tracing::info!(%node, "node forgotten");
            self.peers.forget(&node);
        }
        let over: Vec<_> = self
            .settling
            .iter()
            .filter(|(_, (_, at))| *at <= now)
            .map(|(n, (g, _))| (n.clone(), *g))
            .collect();
        for (node, generation) in over {
            self.settling.remove(&node);
            self.peers.raise_min_seq(&node, generation);
        }
        let dropped = self.mux.dropped();
        if !dropped.is_empty() {
            tracing::trace!(?dropped, "gossip datagrams rejected so far");
        }
    }

    /// Once per round, contacts seeds and members that chitchat has not met.
    fn contact_missing(&mut self) {
        let met: BTreeSet<SocketAddr> =
            self.peers.others().filter(|f| f.alive).map(|f| f.gossip_addr).collect();
        let strangers: Vec<_> =
            self.seeds.iter().filter(|s| !met.contains(s) && **s != self.config.advertise).copied().collect();
        for _ in 0..strangers.len().min(SEEDS_PER_ROUND) {
            self.next_seed = (self.next_seed + 1) % strangers.len();
            let _ = self.cluster.handle.gossip(strangers[self.next_seed]);
        }
        for (network, chat) in &self.networks {
            for fact in self.peers.members(network) {
                let known = |id: &ChitchatId| {
                    *id.node_id == *fact.node.as_str() && id.generation_id == fact.generation
                };
                if !chat.read.keys().any(known) {
                    let _ = chat.handle.gossip(fact.gossip_addr);
                }
            }
        }
    }
}
