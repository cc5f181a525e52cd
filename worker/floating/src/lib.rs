//! Floating addresses: one node at a time holds each, and another takes over without the managers.
//!
//! * Pure: the `election` of a holder, the order of `succession`, a node's `fitness`, and the rules for a `handover` of open connections.
//! * `address` carries the decisions out, on the `lan` or by a `hook` after a `health_check`, through the `platform`. `actor`
//!   runs it all.

mod actor;
mod address;
mod election;
mod fitness;
mod handover;
mod health_check;
mod hook;
mod lan;
mod platform;
mod succession;

use std::{
    collections::BTreeMap,
    net::IpAddr,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use gossip::Gossip;
use proto::model::{AddressClaims, AddressMove, Event, Inability, NodeId};
use tokio::{sync::watch, time::timeout};

use self::{actor::Actor, address::Address};
pub use self::{
    fitness::PublishedPort,
    hook::Action as HookAction,
    platform::{Linux, Neighbours, Pending, Platform},
};

/// How long a node that goes waits for others to take its addresses. Their hooks may call a provider.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(15);

/// What the managers have told this node about an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offer {
    /// Why they do not let this node hold it.
    pub inability: Option<Inability>,
    pub last_move: Option<AddressMove>,
    /// They run tasks with host-mode ports that this node lacks.
    pub better_nodes: Vec<NodeId>,
}

pub type Offers = BTreeMap<IpAddr, Offer>;

/// How well this node's published ports work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MeshHealth {
    Sound,
    /// Most other nodes do not reach it. That may be true of all, so it keeps its addresses unless another is sound.
    Impaired,
    Broken,
}

/// What clients would find at this node.
pub struct Mesh {
    pub health: MeshHealth,
    pub ports: Vec<PublishedPort>,
    pub has_session: bool,
}

pub struct Config {
    pub me: NodeId,
    pub gossip: Gossip,
    pub offers: watch::Receiver<Offers>,
    /// The program that moves addresses, if ARP does not.
    pub hook: Option<PathBuf>,
    pub mesh: Box<dyn Fn() -> Mesh + Send + Sync>,
    pub on_event: Box<dyn Fn(Event) + Send + Sync>,
}

/// This node's addresses, whose claims outlive the daemon in a file.
pub struct Stored {
    file: PathBuf,
    platform: Arc<dyn Platform>,
    addresses: BTreeMap<IpAddr, Address>,
}

impl Stored {
    /// Adopts what the kernel still has. Without a readable file, the node begins as a standby. Blocks.
    pub fn open(file: PathBuf, platform: Arc<dyn Platform>) -> Self {
        let claims =
            durable::load_as(&file, |text| serde_json::from_slice::<AddressClaims>(text)).ok().flatten();
        let adopt = |(addr, claim)| (addr, Address::new(platform.clone(), addr, claim, Instant::now()));
        let addresses = claims.into_iter().flatten().map(adopt).collect();
        Self { file, platform, addresses }
    }

    pub fn claims(&self) -> AddressClaims {
        self.addresses.iter().map(|(addr, address)| (*addr, address.claim().clone())).collect()
    }

    /// It is not synced, since the addresses do not survive a power failure either.
    fn save(&self) {
        let text = serde_json::to_vec(&self.claims()).unwrap_or_default();
        if let Err(error) = durable::save_unsynced(&self.file, &text, durable::PRIVATE) {
            tracing::warn!(%error, "cannot store the floating addresses; a restart may move them");
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Serving,
    Leaving,
    Restarting,
    Gone,
}

struct Status {
    claims: AddressClaims,
    is_released: bool,
}

/// The running election.
pub struct Floating {
    mode: watch::Sender<Mode>,
    status: watch::Receiver<Status>,
}

impl Floating {
    pub fn start(config: Config, stored: Stored) -> Self {
        let (mode, followed) = watch::channel(Mode::Serving);
        let (report, status) =
            watch::channel(Status { claims: stored.claims(), is_released: stored.addresses.is_empty() });
        tokio::spawn(Actor::new(config, stored, report).run(followed));
        Self { mode, status }
    }

    /// Hands all addresses over, and takes none again. Connections that are open go on through this node.
    pub async fn hand_over(&mut self) {
        self.mode.send_replace(Mode::Leaving);
        if timeout(HANDOVER_TIMEOUT, self.status.wait_for(|status| status.is_released)).await.is_err() {
            tracing::warn!("going without having handed all floating addresses over");
        }
    }

    /// Leaves the addresses to the kernel, for the next daemon.
    pub async fn suspend(&self) {
        self.mode.send_replace(Mode::Restarting);
        self.mode.closed().await;
    }

    /// Hands the addresses over, and leaves nothing behind.
    pub async fn leave(&mut self) {
        self.hand_over().await;
        self.mode.send_replace(Mode::Gone);
        self.mode.closed().await;
    }
}
