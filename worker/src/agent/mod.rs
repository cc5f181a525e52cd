//! The agent: the worker's side of the dispatcher protocol.
//!
//! * `session`: connects to one manager after another and runs a session with it. `round_robin`: in what order.
//!   `timeouts`: how long it waits for them. `tenure`: what gives it precedence over a clone.
//!   [`assignments`]: folds the received messages into [`Assigned`], with their `roster`.
//! * [`report`]: sends task statuses. [`logs`]: sends the output of tasks. [`attach`]: attaches containers started by hand
//!   to the swarm's networks. [`leave_notice`]: tells the managers that this node leaves.
//! * `tunnels`: accepts managers' connections to this node's API. `images`: copies images from and to other nodes.
//!   `moves`: this node's part in moves of volumes.
//! * `digest`: detects endpoints that gossip has missed. `progress`: how far this node has applied its assignments.
//! * [`persist`]: what is stored on disk, so that a node can run its tasks after a reboot even if no manager answers.

pub mod assignments;
mod attach;
mod counts;
mod digest;
#[cfg(test)]
mod frozen;
mod images;
pub mod leave_notice;
mod logs;
mod moves;
pub mod persist;
mod progress;
mod roster;
mod round_robin;
mod session;
mod tenure;
#[cfg(test)]
mod tests;
mod timeouts;
mod tunnels;

use std::{net::SocketAddr, sync::Arc};

use certs::SharedIdentity;
use network::assigned::Assigned;
use node::{
    images::Images,
    managers::{AgentStatus, Attachments, Reports, TaskLogs, attachments, images::Peers, moves::Mover},
};
use proto::{
    model::{Level, LocalVolumes, NetworkKey, NodeDescription},
    pb,
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
};

pub use counts::AgentCounts;
pub use leave_notice::LeaveNotice;
pub use persist::{PersistError, WorkerDir};
pub use progress::Progress;
pub use session::SessionError;
pub use tenure::Tenure;
pub use tunnels::InboundTunnel;

use gossip::{Generation, Gossip, KeyRing};
use images::ImageLink;
use session::Sessions;

use crate::managers::Managers;

/// What others follow of a running agent and its gossip.
#[derive(Clone)]
pub struct Links {
    pub status: watch::Receiver<AgentStatus>,
    pub session: watch::Receiver<Option<Arc<pb::SessionMessage>>>,
    pub assigned: watch::Receiver<Arc<Assigned>>,
    pub description: watch::Sender<NodeDescription>,
    pub outranked_by: watch::Receiver<Option<Generation>>,
    /// The local volumes that the leader has last stored.
    pub reported_volumes: watch::Receiver<LocalVolumes>,
    pub gossip: Gossip,
    pub counts: Arc<AgentCounts>,
}

impl Links {
    /// Waits for news about the membership. Cancel safe.
    pub async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.status.changed() => {}
            Ok(()) = self.session.changed() => {}
            Ok(()) = self.outranked_by.changed() => {}
            else => std::future::pending().await,
        }
    }
}

/// Configuration of an agent.
pub struct AgentConfig {
    /// Where it stores its state.
    pub dir: WorkerDir,
    /// This node's identity.
    pub identity: SharedIdentity,
    /// The description of this node for the managers.
    pub description: NodeDescription,
    pub managers: Managers,
}

/// An agent that has loaded its state from disk but is not connected yet.
pub struct Agent {
    config: AgentConfig,
    assigned: watch::Sender<Arc<Assigned>>,
    session: watch::Sender<Option<Arc<pb::SessionMessage>>>,
    keys: watch::Sender<KeyRing>,
    status: watch::Sender<AgentStatus>,
    reports: Reports,
    attachments: (Attachments, attachments::Inbox),
    leave_notice: (LeaveNotice, leave_notice::Inbox),
    description: watch::Sender<NodeDescription>,
    tunnels: Option<mpsc::Sender<InboundTunnel>>,
    images: Option<Images>,
    mover: Option<Arc<dyn Mover>>,
    image_link: Arc<ImageLink>,
    reported_volumes: watch::Sender<LocalVolumes>,
    tenure: Tenure,
    counts: Arc<AgentCounts>,
}

impl Agent {
    /// Loads the state from disk.
    pub fn open(config: AgentConfig) -> Result<Self, PersistError> {
        let assigned = config.dir.assigned()?.unwrap_or_default();
        let session = config.dir.session()?.map(Arc::new);
        let keys: Vec<_> = session
            .iter()
            .flat_map(|s| s.network_keys.iter().cloned().filter_map(|k| NetworkKey::try_from(k).ok()))
            .collect();
        if let Some(session) = &session {
            config.managers.learn(config.identity.current().node_id(), session);
        }
        let description = watch::Sender::new(config.description.clone());
        Ok(Self {
            config,
            assigned: watch::Sender::new(Arc::new(assigned)),
            session: watch::Sender::new(session),
            keys: watch::Sender::new(KeyRing::new(&keys)),
            status: watch::Sender::new(AgentStatus::default()),
            reports: Reports::default(),
            attachments: attachments::channel(),
            leave_notice: leave_notice::channel(),
            description,
            tunnels: None,
            images: None,
            mover: None,
            image_link: Arc::default(),
            reported_volumes: watch::Sender::default(),
            tenure: Tenure::default(),
            counts: Arc::default(),
        })
    }

    /// Accepts the managers' tunnels, and sends them to `api`.
    pub fn with_tunnels(self, api: mpsc::Sender<InboundTunnel>) -> Self {
        Self { tunnels: Some(api), ..self }
    }

    /// Shares these images with the other nodes.
    pub fn with_images(self, images: Images) -> Self {
        Self { images: Some(images), ..self }
    }

    /// Takes part in moves of volumes.
    pub fn with_mover(self, mover: Arc<dyn Mover>) -> Self {
        Self { mover: Some(mover), ..self }
    }

    /// Continues the tenure of this process's earlier agents.
    pub fn with_tenure(self, tenure: Tenure) -> Self {
        Self { tenure, ..self }
    }

    pub fn links(&self, gossip: &Gossip) -> Links {
        Links {
            status: self.status(),
            session: self.session(),
            assigned: self.assigned(),
            description: self.description(),
            outranked_by: gossip.outranked_by(),
            reported_volumes: self.reported_volumes.subscribe(),
            gossip: gossip.clone(),
            counts: Arc::clone(&self.counts),
        }
    }

    /// Where gossip begins. After `swarm follow` that includes the given manager, presumably at this node's own `port`:
    /// managers that have lost each other's addresses meet by gossip, before there can be a session.
    pub fn gossip_seeds(&self, port: u16) -> Vec<SocketAddr> {
        let Some(session) = self.session.borrow().clone() else { return Vec::new() };
        let mut seeds: Vec<_> = session.gossip_seeds.iter().filter_map(|seed| seed.parse().ok()).collect();
        let managers = self.config.managers.list();
        if session.managers.is_empty() && !managers.is_inside() {
            seeds.extend(managers.given.iter().map(|manager| SocketAddr::new(manager.ip(), port)));
        }
        seeds
    }

    /// The cluster level of the last session. Before the first there are no keys, so gossip sends nothing.
    pub fn level(&self) -> Level {
        self.session.borrow().as_ref().map_or(Level::NEWEST, |session| Level(session.level))
    }

    /// The images of the other nodes.
    pub fn peers(&self) -> Arc<dyn Peers> {
        self.image_link.clone()
    }

    /// The current assignments; initially those stored on disk.
    pub fn assigned(&self) -> watch::Receiver<Arc<Assigned>> {
        self.assigned.subscribe()
    }

    /// What the managers say about the cluster (data-path port, gossip seeds, …); initially as stored on disk.
    pub fn session(&self) -> watch::Receiver<Option<Arc<pb::SessionMessage>>> {
        self.session.subscribe()
    }

    /// The gossip keys.
    pub fn keys(&self) -> watch::Receiver<KeyRing> {
        self.keys.subscribe()
    }

    /// Status of the connection to the managers.
    pub fn status(&self) -> watch::Receiver<AgentStatus> {
        self.status.subscribe()
    }

    /// Takes task statuses for the managers.
    pub fn reports(&self) -> Reports {
        self.reports.clone()
    }

    /// Takes requests to attach containers to the swarm's networks.
    pub fn attachments(&self) -> Attachments {
        self.attachments.0.clone()
    }

    /// The description of this node. Changes are sent to the managers at once.
    pub fn description(&self) -> watch::Sender<NodeDescription> {
        self.description.clone()
    }

    /// Tells the managers that this node leaves.
    pub fn leave_notice(&self) -> LeaveNotice {
        self.leave_notice.0.clone()
    }

    /// Connects to the managers. Stops when the returned set is dropped.
    pub fn start(
        self,
        gossip: Gossip,
        logs: Arc<dyn TaskLogs>,
        progress: watch::Receiver<Progress>,
    ) -> JoinSet<()> {
        self.config.managers.listen(gossip.view());
        let mut tasks = JoinSet::new();
        let durable = watch::Sender::default();
        tasks.spawn(persist::flush(self.config.dir.clone(), durable.subscribe()));
        tasks.spawn(persist::keep_session(self.config.dir.clone(), self.session.subscribe()));
        let sessions = Sessions {
            dir: self.config.dir,
            identity: self.config.identity,
            description: self.description.subscribe(),
            managers: self.config.managers,
            reported_volumes: self.reported_volumes,
            assigned: self.assigned,
            durable,
            counts: self.counts,
            session: self.session,
            keys: self.keys,
            status: self.status,
            reports: self.reports,
            attachments: self.attachments.1,
            leave_notice: self.leave_notice.1,
            gossip,
            logs,
            tunnels: self.tunnels,
            images: self.images,
            mover: self.mover,
            image_link: self.image_link,
            tenure: self.tenure,
            progress,
            pace: Default::default(),
        };
        tasks.spawn(async move { match sessions.run().await {} });
        tasks
    }
}
