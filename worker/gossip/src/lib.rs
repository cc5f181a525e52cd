//! Gossip: nodes tell each other directly where endpoints are and which nodes are alive, without involving the managers.
//!
//! * [`record`]: the records. [`view`]: the current state as one value, [`PeerView`], with its `endpoints`. `peer_table`: what was
//!   received. `roster`: the managers' word, which outranks it. `epochs`: who belongs to a swarm from before a restore.
//! * `actor`: the task that runs everything, on its `state`. `cells`: the `protocol` that spreads a `change`; `level6`: that of
//!   earlier releases. `inbox`: answers that wait for the kernel.
//! * `control`: the other messages. [`liveness`]: detects dead nodes. `reachability`: finds NAT.
//! * `keyring`, `sealed`, `replay`: encrypted datagrams. `transport`: their channels. [`wire`]: the socket. `codec`: chitchat's
//!   bytes. `counts`: what was sent.

// Tests write and damage files directly.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod actor;
mod cells;
mod change;
mod codec;
mod control;
mod counts;
mod endpoints;
mod epochs;
#[cfg(test)]
mod frozen;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod inbox;
mod keyring;
mod level6;
pub mod liveness;
mod peer_table;
mod protocol;
mod reachability;
pub mod record;
mod replay;
mod roster;
mod sealed;
mod state;
#[cfg(test)]
mod tests;
mod transport;
pub mod view;
pub mod wire;

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use proto::model::{AddressClaims, ClusterId, Level, NetworkId, NodeId, TaskId, WireguardEnd};
use tokio::sync::{mpsc, oneshot, watch};

pub use change::{AckReport, ChangeHandle};
pub use counts::{DatagramKind, GossipCounts};
pub use endpoints::{Endpoints, NetworkEndpoints};
pub use keyring::KeyRing;
pub use reachability::Mapping;
pub use record::{EndpointRecord, EndpointState, Generation, NodeFact, Seq};
pub use roster::{Fence, Holder, Holders, Roster};
pub use view::{Nodes, PeerView};

use actor::{Actor, Channels, Command};
use state::State;
use transport::{LastAnnouncement, Mux};

/// Pause before a task that has panicked continues. Without gossip the node would keep its last view for ever.
const RESTART: Duration = Duration::from_millis(100);
/// How long a node that leaves waits for others to hear of it.
const GOODBYE: Duration = Duration::from_secs(1);

/// Default UDP port of gossip (as in Swarm).
pub const GOSSIP_PORT: u16 = 7946;

/// Configuration of this node's gossip.
#[derive(Debug, Clone)]
pub struct GossipConfig {
    /// The cluster.
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    /// Its host name.
    pub hostname: String,
    /// Its known addresses on `ingress`. Part of the first message after a start, since the mesh would otherwise leave this
    /// node out until the next one.
    pub ingress_addrs: Vec<IpAddr>,
    /// Listen address; `0.0.0.0` includes IPv6.
    pub bind: SocketAddr,
    /// Address at which other nodes reach it.
    pub advertise: SocketAddr,
    /// Its data-path address.
    pub vtep: IpAddr,
    /// All addresses of this machine.
    pub host_addrs: Vec<IpAddr>,
    /// Its claims from before this start. Without them in the first message, others would take its floating addresses.
    pub claims: AddressClaims,
    /// Nodes through which to find all others.
    pub seeds: Vec<SocketAddr>,
    /// Number of this start of the daemon.
    pub generation: Generation,
    /// The cluster level, as far as it is known.
    pub level: Level,
    /// Intervals and timeouts.
    pub timing: Timing,
}

/// Intervals and timeouts of gossip.
#[derive(Debug, Clone, Copy)]
pub struct Timing {
    /// Interval of the pulls that nothing has asked for. Changes are pushed, so it need not be short.
    pub round: Duration,
    /// A node that stops answering is declared dead after this time. Late answers add up to five times as
    /// much, and a link that fails between just two nodes first waits for its turn to be probed.
    pub dead_after: Duration,
    /// A dead node is forgotten after this time. Its addresses are kept until then; the managers decide much earlier.
    pub forget_after: Duration,
    /// The least delay before a push is repeated, and before a pull is.
    pub retry: (Duration, Duration),
    /// A member that has not acknowledged a push after this time has to pull. Also how long a drain waits.
    pub give_up: Duration,
    /// Up to so many nodes are a small swarm, whose probes get less time. It also limits the number of relays. Only tests lower it.
    pub threshold: usize,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            round: Duration::from_secs(20),
            dead_after: Duration::from_secs(3),
            forget_after: Duration::from_secs(600),
            retry: (Duration::from_millis(50), Duration::from_millis(200)),
            give_up: Duration::from_secs(3),
            threshold: 32,
        }
    }
}

/// An endpoint in the managers' list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedEndpoint {
    /// The endpoint.
    pub record: EndpointRecord,
    /// Data-path address of its node, in case gossip does not know that.
    pub vtep: Option<IpAddr>,
}

/// Why gossip could not be started.
#[derive(Debug, thiserror::Error)]
pub enum GossipError {
    /// The socket could not be bound.
    #[error("cannot listen for gossip on {addr}/udp: {source}")]
    Bind {
        /// The address.
        addr: SocketAddr,
        /// The error of the operating system.
        source: io::Error,
    },
    /// Its thread, or chitchat, could not be started.
    #[error("cannot start gossip: {0}")]
    Start(String),
}

/// Running gossip. Cheap to clone. Ends with [`Gossip::shutdown`] or the last clone.
#[derive(Clone)]
pub struct Gossip {
    commands: mpsc::UnboundedSender<Command>,
    view: watch::Receiver<Arc<PeerView>>,
    local: SocketAddr,
    announcement: LastAnnouncement,
    outranked_by: watch::Receiver<Option<Generation>>,
    counts: Arc<GossipCounts>,
}

impl Gossip {
    /// Starts gossip. Nothing is sent or received until `keys` contains a key.
    ///
    /// It gets a thread of its own, which comes before others, so that a node whose processors are busy still answers.
    pub async fn start(config: GossipConfig, keys: watch::Receiver<KeyRing>) -> Result<Self, GossipError> {
        let failed = |error: &dyn std::error::Error| GossipError::Start(error.to_string());
        let (reply, started) = oneshot::channel();
        let serve = async move {
            let addr = config.bind;
            match wire::Udp::bind(addr) {
                Ok(udp) => {
                    let (gossip, actor) = Self::with_actor(Arc::new(udp), config, keys);
                    let _ = reply.send(Ok(gossip));
                    actor.await;
                }
                Err(source) => _ = reply.send(Err(GossipError::Bind { addr, source })),
            }
        };
        concurrency::priority::spawn_urgent("rn-gossip", serve).map_err(|error| failed(&error))?;
        started.await.map_err(|error| failed(&error))?
    }

    /// Starts gossip on any wire, and on the caller's runtime.
    pub fn start_on(wire: Arc<dyn wire::Wire>, config: GossipConfig, keys: watch::Receiver<KeyRing>) -> Self {
        let (gossip, actor) = Self::with_actor(wire, config, keys);
        tokio::spawn(actor);
        gossip
    }

    fn with_actor(
        wire: Arc<dyn wire::Wire>,
        config: GossipConfig,
        keys: watch::Receiver<KeyRing>,
    ) -> (Self, impl Future<Output = ()>) {
        let (mux, incoming) = Mux::start(wire, config.node.clone(), config.generation, keys.clone());
        let mut state = State::new(config, mux);
        let (commands, receiver) = mpsc::unbounded_channel();
        let view = watch::Sender::new(Arc::new(state.peers.view()));
        let gossip = Self {
            commands,
            view: view.subscribe(),
            local: state.mux.local_addr(),
            announcement: state.mux.announcement.clone(),
            outranked_by: state.outranked_by.subscribe(),
            counts: Arc::clone(&state.mux.counts),
        };
        (gossip, Actor::run(state, Channels { commands: receiver, incoming, keys, view }))
    }

    /// Gossip without other nodes, for containers outside a swarm.
    pub fn silent() -> Self {
        let (commands, _) = mpsc::unbounded_channel();
        let (_, view) = watch::channel(Arc::default());
        let local = SocketAddr::from(([0, 0, 0, 0], 0));
        Self {
            commands,
            view,
            local,
            announcement: Default::default(),
            outranked_by: watch::channel(None).1,
            counts: Arc::default(),
        }
    }

    fn send(&self, command: Command) {
        // Fails only after the actor has ended.
        let _ = self.commands.send(command);
    }

    /// The local address.
    pub fn local_addr(&self) -> SocketAddr {
        self.local
    }

    pub fn counts(&self) -> &GossipCounts {
        &self.counts
    }

    /// The current view, and its changes.
    pub fn view(&self) -> watch::Receiver<Arc<PeerView>> {
        self.view.clone()
    }

    /// A higher generation of this node that others have heard, so that they drop all that this one sends. It is that of a
    /// clone, or of a start by a clock that was ahead, whose number was lost.
    pub fn outranked_by(&self) -> watch::Receiver<Option<Generation>> {
        self.outranked_by.clone()
    }

    /// Sets this node's addresses on `ingress`, once the managers have assigned them.
    pub fn set_ingress_addrs(&self, addrs: Vec<IpAddr>) {
        self.send(Command::IngressAddrs(addrs));
    }

    /// Sets key and port of this node's WireGuard device. Whoever gets a later record of this node gets these too.
    pub fn set_wireguard(&self, end: Option<WireguardEnd>) {
        self.send(Command::Wireguard(end));
    }

    /// Sets this node's part in the floating addresses.
    pub fn set_claims(&self, claims: AddressClaims) {
        self.send(Command::Claims(claims));
    }

    /// Sets this node's zone; empty for none.
    pub fn set_zone(&self, zone: String) {
        self.send(Command::Zone(zone));
    }

    /// Sets the machine's addresses.
    pub fn set_host_addrs(&self, addrs: Vec<IpAddr>) {
        self.send(Command::HostAddrs(addrs));
    }

    /// Sets this node's host name.
    pub fn set_hostname(&self, hostname: String) {
        self.send(Command::Hostname(hostname));
    }

    /// Joins a network, whose endpoints then appear in the view.
    pub fn join(&self, network: NetworkId) {
        self.send(Command::Join(network));
    }

    /// Leaves a network once this node's endpoints there are withdrawn. The others' then disappear from the view.
    pub fn leave(&self, network: NetworkId) {
        self.send(Command::Leave(network));
    }

    /// Publishes an endpoint to every live member of its network. Node, sequence number and `as_of` are filled in here.
    /// This node is a member until it is withdrawn.
    pub async fn publish(&self, record: EndpointRecord) -> ChangeHandle {
        self.publish_all(vec![record]).await.pop().unwrap_or_else(ChangeHandle::nothing)
    }

    /// The same for several, which travel together.
    pub async fn publish_all(&self, records: Vec<EndpointRecord>) -> Vec<ChangeHandle> {
        let (tx, rx) = oneshot::channel();
        self.send(Command::Publish(records, tx));
        rx.await.unwrap_or_default()
    }

    /// Withdraws this node's record of a task, if there is one.
    pub async fn withdraw(&self, network: NetworkId, task: TaskId) -> ChangeHandle {
        let (tx, rx) = oneshot::channel();
        self.send(Command::Withdraw(network, task, tx));
        rx.await.unwrap_or_else(|_| ChangeHandle::nothing())
    }

    /// Reports that all running tasks have been published again after a restart.
    pub fn settled(&self) {
        self.send(Command::Settled);
    }

    /// Reports that this revision of the view is in the kernel, except for the networks in `failed`.
    pub fn applied(&self, revision: u64, failed: BTreeSet<NetworkId>) {
        self.send(Command::Applied(revision, failed));
    }

    /// Sets the nodes through which to find all others.
    pub fn set_seeds(&self, seeds: Vec<SocketAddr>) {
        self.send(Command::Seeds(seeds));
    }

    /// Sets the cluster level, which decides the protocol.
    pub fn set_level(&self, level: Level) {
        self.send(Command::Level(level));
    }

    /// Says whether nodes are moving into the swarm's WireGuard, or out of it. Otherwise nothing is sent to the other side.
    pub fn set_changing_sides(&self, is_changing: bool) {
        self.send(Command::ChangingSides(is_changing));
    }

    /// Sets what the managers say about tasks and nodes; none if they are too old to say it.
    pub fn set_roster(&self, roster: Option<Roster>) {
        self.send(Command::Roster(roster));
    }

    /// The managers of the roster's epoch have just answered.
    pub fn confirm_roster(&self) {
        self.send(Command::RosterConfirmed);
    }

    /// Adds the managers' list of a network's running endpoints, which is used until their nodes report about them.
    pub fn listed(&self, network: NetworkId, endpoints: Vec<ListedEndpoint>) {
        self.send(Command::ManagerListed(network, endpoints));
    }

    /// Sends a message to another node's prober, at the address that the node advertises. It may be lost.
    pub fn tell_prober(&self, node: NodeId, message: serde_json::Value) {
        self.send(Command::TellProber(node, message));
    }

    /// Sets where such messages from other nodes go.
    pub fn set_prober(&self, inbox: mpsc::Sender<(NodeId, serde_json::Value)>) {
        self.send(Command::Prober(inbox));
    }

    /// Sends a restored manager's announcement to these nodes, in clear: they may have other keys.
    pub fn announce(&self, nodes: Vec<SocketAddr>, announcement: Vec<u8>) {
        self.send(Command::Announce(nodes, announcement));
    }

    /// The announcements of restored managers, as they arrive. Anybody may have sent them.
    pub fn announcements(&self) -> watch::Receiver<Vec<u8>> {
        self.announcement.subscribe()
    }

    /// Leaves the cluster for good, then ends. Takes at most a second.
    pub async fn leave_cluster(&self) {
        let (tx, rx) = oneshot::channel();
        self.send(Command::LeaveCluster(tx));
        if let Ok(departure) = rx.await {
            departure.acknowledged(GOODBYE).await;
        }
        self.shutdown().await;
    }

    /// Ends gossip. Other nodes keep this node's records until it returns or is considered dead.
    pub async fn shutdown(&self) {
        self.send(Command::Shutdown);
        self.commands.closed().await;
    }
}
