//! The network: which hosts can reach each other, how long messages take, and which are lost. All random choices depend on
//! the seed.
//!
//! Raft's messages and gossip's datagrams ([`super::udp`]) are sent individually, so they can be lost and overtake each other.
//! Everything else uses connections ([`super::tcp`]), which can be slow or break, but keep the order of bytes.
//! Where links have a bandwidth ([`super::link`]), raft uses connections too, since their queues are what matters there.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use async_trait::async_trait;
use gossip::wire::ChitchatEnvelope;
use manager::raft::{Peer, PeerCall, PeerError, PeerServer, PeerTransport};
use parking_lot::{Mutex, MutexGuard};
use proto::{
    model::{Mac, NodeId, Port},
    pb,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::sync::{Notify, mpsc, oneshot};

use crate::{
    agent::Containers,
    front::Entry,
    link::Queue,
    site::{Flow, PUBLIC, Place, Router, Site, address},
    tcp::{Connections, Dialled, End},
    trace::Trace,
    udp::Datagram,
    wireguard::Wireguard,
};

/// How long TCP waits before it retransmits.
pub const RETRANSMISSION: u64 = 200_000;
/// How long a lost message of raft is waited for: the time after which the kernel would give up its connection.
const BREAKS_AFTER: u64 = 3_000_000;

type Answer = Result<pb::RaftMessage, PeerError>;

/// A message that has arrived.
pub struct Arrived {
    flow: Flow,
    call: PeerCall,
    message: pb::RaftMessage,
    reply: oneshot::Sender<Answer>,
}

/// An event on the network.
pub enum Event {
    /// A raft message.
    Request {
        flow: Flow,
        node: NodeId,
        call: PeerCall,
        message: pb::RaftMessage,
        reply: oneshot::Sender<Answer>,
    },
    /// Its answer.
    Reply { flow: Flow, answer: Answer, reply: oneshot::Sender<Answer> },
    /// A request to connect.
    Syn { from: usize, addr: SocketAddr, dialled: Dialled },
    /// The answer to it.
    Connected { flow: Flow, end: std::io::Result<End>, dialled: Dialled },
    /// Data of a connection may have arrived at this side.
    Pump { conn: u64, side: usize },
    /// A datagram for this port of a host, which had `addr` when it was sent.
    Datagram { to: usize, addr: IpAddr, port: Port, source: SocketAddr, bytes: Vec<u8> },
    /// A message that was lost. The reply channel is kept open, so that the sender does not notice at once.
    Nothing { reply: oneshot::Sender<Answer> },
}

/// The network's view of a host.
pub struct NetHost {
    pub place: Place,
    /// Its address has changed.
    pub changes: Arc<Notify>,
    /// Another program listens there.
    pub taken_port: Option<Port>,
    pub wireguard: Option<Wireguard>,
    pub entry: Entry,
    pub containers: Containers,
    /// Whether the machine is on.
    pub on: bool,
    /// Receives its raft messages.
    raft: Option<(NodeId, mpsc::UnboundedSender<Arrived>)>,
    /// Receives its connections.
    pub listener: Option<(SocketAddr, mpsc::UnboundedSender<(End, SocketAddr)>)>,
    /// Receive its datagrams.
    pub udp: BTreeMap<Port, mpsc::Sender<Datagram>>,
    /// Additional delay of its messages, up to this many microseconds.
    pub slow: u64,
    /// What it sends.
    uplink: Queue,
    /// What it receives.
    downlink: Queue,
}

/// The simulated network. Clones refer to the same network.
#[derive(Clone)]
pub struct Net(Arc<Mutex<Inner>>);

/// The state behind the lock.
pub struct Inner {
    pub now: u64,
    /// The host whose code is running.
    pub current: usize,
    pub rng: StdRng,
    pub hosts: Vec<NetHost>,
    pub site: Site,
    /// By home.
    pub routers: BTreeMap<usize, Router>,
    /// How many new addresses have been given out.
    pub leases: u8,
    /// The host to which each LAN's clients send what is for a floating address.
    pub routes: BTreeMap<(usize, IpAddr), usize>,
    pub connections: Connections,
    /// chitchat's messages by number, until they are read.
    pub envelopes: Vec<Option<ChitchatEnvelope>>,
    pub trace: Trace,
    /// Bytes a second that each host's link carries in each direction; `None` = any number.
    pub bandwidth: Option<u64>,
    /// So many of the first hosts have links without that limit.
    pub wide_links: usize,
    /// Pairs of hosts (from, to) between which nothing is delivered.
    cut: BTreeSet<(usize, usize)>,
    /// The fraction of messages that is lost.
    loss: f64,
    /// The fraction of messages that is delayed so much that later ones overtake them, and the delay.
    stragglers: (f64, u64),
    queue: BTreeMap<(u64, u64), Event>,
    number: u64,
}

impl Inner {
    /// Takes the connections to this port of a host.
    pub fn listener(&self, host: usize, port: Port) -> Option<&mpsc::UnboundedSender<(End, SocketAddr)>> {
        let (at, listener) = self.hosts[host].listener.as_ref()?;
        (at.port() == port && !listener.is_closed()).then_some(listener)
    }

    /// Whether messages from one host to the other are blocked.
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        let on = |h: usize| self.hosts.get(h).is_some_and(|p| p.on);
        !on(from) || !on(to) || self.cut.contains(&(from, to))
    }

    /// Draws the delay of a message.
    pub fn delay(&mut self, from: usize, to: usize) -> u64 {
        let slow = [from, to].map(|h| self.hosts.get(h).map_or(0, |p| p.slow)).into_iter().max().unwrap_or(0);
        let base = if from == to { 50 } else { self.rng.random_range(200..5_000) };
        base + if slow == 0 || from == to { 0 } else { self.rng.random_range(slow / 4..=slow) }
    }

    /// Puts data into the links of both hosts, and returns when it has passed them.
    pub fn transmit(&mut self, from: usize, to: usize, bytes: usize) -> u64 {
        let now = self.now;
        let Some(bandwidth) = self.bandwidth.filter(|_| from != to) else { return now };
        let sent = self
            .hosts
            .get_mut(from)
            .filter(|_| from >= self.wide_links)
            .map_or(now, |p| p.uplink.pass(now, bytes, bandwidth));
        self.hosts
            .get_mut(to)
            .filter(|_| to >= self.wide_links)
            .map_or(now, |p| p.downlink.pass(now, bytes, bandwidth))
            .max(sent)
    }

    /// Draws whether a message is lost.
    pub fn lost(&mut self) -> bool {
        self.loss > 0.0 && self.rng.random_bool(self.loss)
    }

    /// Schedules an event.
    pub fn schedule(&mut self, due: u64, event: Event) {
        self.number += 1;
        self.queue.insert((due, self.number), event);
    }

    fn message_delay(&mut self, from: usize, to: usize) -> u64 {
        let (share, late) = self.stragglers;
        let mut delay = self.delay(from, to);
        if share > 0.0 && self.rng.random_bool(share) {
            delay += self.rng.random_range(late / 8..=late);
            self.trace.count("messages reordered", 1);
        }
        delay
    }

    /// Sends a raft message, its answer, or a datagram.
    pub fn send(&mut self, from: usize, to: usize, event: Event) {
        let sent = match &event {
            Event::Datagram { bytes, .. } => self.transmit(from, to, bytes.len()),
            _ => self.now,
        };
        let due = sent + self.message_delay(from, to);
        if self.lost() {
            self.trace.count("messages lost", 1);
            if let Event::Request { reply, .. } | Event::Reply { reply, .. } = event {
                self.schedule(due + BREAKS_AFTER, Event::Nothing { reply });
            }
            return;
        }
        self.schedule(due, event);
    }
}

impl Net {
    /// A network of `hosts` machines that are all off, and a spare one on the public LAN.
    pub fn new(site: Site, hosts: usize, bandwidth: Option<u64>, seed: u64, trace: Trace) -> Self {
        let host = |n: usize| {
            let lan = if n < hosts { site.lan_of(n) } else { PUBLIC };
            let number = if lan == PUBLIC { n + 1 } else { 9 + n.div_ceil(2) };
            NetHost {
                place: Place {
                    lan,
                    addr: address(lan, number as u8),
                    mac: Mac([2, 0, 0, 0, 0, n as u8]),
                    closed: BTreeSet::new(),
                },
                changes: Arc::default(),
                taken_port: None,
                wireguard: None,
                entry: Entry::default(),
                containers: Containers::default(),
                on: false,
                raft: None,
                listener: None,
                udp: BTreeMap::new(),
                slow: 0,
                uplink: Queue::default(),
                downlink: Queue::default(),
            }
        };
        let router = |home: usize| {
            (
                home,
                Router {
                    public: address(PUBLIC, 50 + home as u8),
                    is_random: home == 2,
                    flows: BTreeMap::new(),
                },
            )
        };
        Self(Arc::new(Mutex::new(Inner {
            now: 0,
            current: 0,
            rng: StdRng::seed_from_u64(seed),
            hosts: (0..=hosts).map(host).collect(),
            site,
            routers: [1, 2].into_iter().filter(|_| site == Site::Homes).map(router).collect(),
            leases: 0,
            routes: BTreeMap::new(),
            connections: Connections::default(),
            envelopes: Vec::new(),
            trace,
            bandwidth,
            wide_links: 0,
            cut: BTreeSet::new(),
            loss: 0.0,
            stragglers: (0.0, 0),
            queue: BTreeMap::new(),
            number: 0,
        })))
    }

    /// Locks the state. While it is locked, do not drop anything that locks it again.
    pub fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }

    /// Whether the links have a limited bandwidth.
    pub fn is_thin(&self) -> bool {
        self.inner().bandwidth.is_some()
    }

    /// The bytes that a host has sent over a link of limited bandwidth.
    pub fn sent_by(&self, host: usize) -> u64 {
        self.inner().hosts.get(host).map_or(0, |place| place.uplink.carried)
    }

    /// Blocks messages from one host to the other, or in both directions.
    pub fn cut(&self, from: usize, to: usize, both: bool) {
        let mut inner = self.inner();
        inner.cut.insert((from, to));
        if both {
            inner.cut.insert((to, from));
        }
    }

    /// Removes all blocks and losses.
    pub fn heal(&self) {
        let mut inner = self.inner();
        inner.cut.clear();
        inner.loss = 0.0;
        inner.stragglers = (0.0, 0);
        for place in &mut inner.hosts {
            place.slow = 0;
            place.place.closed.clear();
        }
    }

    /// Removes the blocks, but keeps other faults.
    pub fn mend(&self) {
        self.inner().cut.clear();
    }

    /// Sets the fraction of messages that is lost.
    pub fn set_loss(&self, share: f64) {
        self.inner().loss = share;
    }

    /// Sets the fraction of messages that is delayed, and the delay.
    pub fn set_stragglers(&self, share: f64, late_us: u64) {
        self.inner().stragglers = (share, late_us);
    }

    /// Sets an additional delay for all messages from and to a host.
    pub fn set_slow(&self, host: usize, us: u64) {
        if let Some(place) = self.inner().hosts.get_mut(host) {
            place.slow = us;
        }
    }

    /// Switches a machine on or off.
    pub fn set_on(&self, host: usize, on: bool) {
        if let Some(place) = self.inner().hosts.get_mut(host) {
            place.on = on;
        }
    }

    /// The host's process has ended, so nobody answers there.
    pub fn ended(&self, host: usize) {
        let gone = {
            let mut inner = self.inner();
            let place = inner.hosts.get_mut(host);
            place.map(|p| (p.raft.take(), p.listener.take(), std::mem::take(&mut p.udp)))
        };
        drop(gone);
    }

    /// Delivers everything that is due.
    pub fn deliver(&self, now: u64) {
        self.inner().now = now;
        loop {
            let event = {
                let mut inner = self.inner();
                match inner.queue.first_key_value() {
                    Some(((due, _), _)) if *due <= now => inner.queue.pop_first().map(|(_, event)| event),
                    _ => None,
                }
            };
            match event {
                Some(event) => self.happen(event),
                None => return,
            }
        }
    }

    fn happen(&self, event: Event) {
        match event {
            Event::Nothing { reply } => drop(reply),
            Event::Request { flow, node, call, message, reply } => {
                let mut inner = self.inner();
                let (now, from, to) = (inner.now, flow.client, flow.arrival.host);
                if !inner.passes(flow, false) {
                    inner.trace.count("messages into the void", 1);
                    inner.schedule(now + BREAKS_AFTER, Event::Nothing { reply });
                    return;
                }
                inner.trace.numbers(&[1, from as u64, to as u64, call as u64, message.body.len() as u64]);
                inner.trace.count("messages delivered", 1);
                let arrived = Arrived { flow, call, message, reply };
                // TLS would find out that another node listens there.
                let raft = inner.hosts[to].raft.as_ref().filter(|(own, _)| *own == node);
                let refused = match raft.filter(|_| inner.listener(to, flow.dialled.port()).is_some()) {
                    Some((_, raft)) => raft.send(arrived).err().map(|e| e.0),
                    None => Some(arrived),
                };
                // The machine is on, but no process listens.
                if let Some(Arrived { reply, .. }) = refused {
                    let answer = Err(PeerError::Unreachable("connection refused".into()));
                    inner.send(to, from, Event::Reply { flow, answer, reply });
                }
            }
            Event::Reply { flow, answer, reply } => {
                let mut inner = self.inner();
                let now = inner.now;
                if !inner.passes(flow, true) {
                    inner.schedule(now + BREAKS_AFTER, Event::Nothing { reply });
                    return;
                }
                inner.trace.numbers(&[2, flow.arrival.host as u64, flow.client as u64]);
                drop(inner);
                // The sender may have given up.
                let _ = reply.send(answer);
            }
            Event::Syn { from, addr, dialled } => self.syn(from, addr, dialled),
            Event::Connected { flow, end, dialled } => {
                let mut inner = self.inner();
                let now = inner.now;
                if !dialled.is_closed() && !inner.passes(flow, true) {
                    inner.schedule(now + RETRANSMISSION, Event::Connected { flow, end, dialled });
                    return;
                }
                drop(inner);
                let _ = dialled.send(end);
            }
            Event::Datagram { to, addr, port, source, bytes } => {
                self.datagram(to, addr, port, (source, bytes))
            }
            Event::Pump { conn, side } => self.pump(conn, side),
        }
    }
}

/// A host's transport for raft: sends messages, and delivers those that arrive.
pub struct Lines {
    /// The network.
    pub net: Net,
    /// The host.
    pub host: usize,
    pub node: NodeId,
}

#[async_trait]
impl PeerTransport for Lines {
    async fn call(&self, to: &Peer, call: PeerCall, message: pb::RaftMessage) -> Answer {
        let (reply, answer) = oneshot::channel();
        {
            let mut inner = self.net.inner();
            let lost_at = inner.now + BREAKS_AFTER;
            match inner.open(self.host, to.addr) {
                Some(flow) => inner.send(
                    self.host,
                    flow.arrival.host,
                    Event::Request { flow, node: to.node_id.clone(), call, message, reply },
                ),
                None => inner.schedule(lost_at, Event::Nothing { reply }),
            }
        }
        answer.await.unwrap_or_else(|_| Err(PeerError::Unreachable("no answer".into())))
    }

    fn answered_by(&self, server: PeerServer) {
        let (tx, mut rx) = mpsc::unbounded_channel::<Arrived>();
        let host = self.host;
        if let Some(place) = self.net.inner().hosts.get_mut(host) {
            place.raft = Some((self.node.clone(), tx));
        }
        let net = self.net.clone();
        tokio::spawn(async move {
            while let Some(Arrived { flow, call, message, reply }) = rx.recv().await {
                let (server, net) = (server.clone(), net.clone());
                tokio::spawn(async move {
                    let answer = server.answer(call, message).await;
                    net.inner().send(host, flow.client, Event::Reply { flow, answer, reply });
                });
            }
        });
    }
}
