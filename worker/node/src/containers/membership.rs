//! Joining and leaving a swarm, which does not stop containers.

use std::{sync::Arc, time::Duration};

use gossip::Gossip;
use network::assigned::Assigned;
use parking_lot::MutexGuard;
use proto::model::{ContainerId, Task, TaskId, Workload};
use runtime::Runtime;
use tokio::{
    sync::{mpsc, watch},
    time::timeout,
};

use super::{CHANGE_TIMEOUT, Containers, controller::ContainerCommand, is_alive, run};
use crate::{
    managers::{Attachments, Reports},
    tasks::NodeName,
};

/// Interval of the search for attachments without a container.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// What a swarm provides for containers.
#[derive(Clone)]
pub struct SwarmServices {
    /// This node's name.
    pub node: NodeName,
    /// Publishes endpoints.
    pub gossip: Gossip,
    /// Reports statuses to the managers.
    pub reports: Reports,
    /// This node's assignments.
    pub assigned: watch::Receiver<Arc<Assigned>>,
    /// Attaches containers to the swarm's networks.
    pub attachments: Attachments,
}

/// Whether containers can use the swarm's networks now.
#[derive(Clone, Default)]
pub(super) enum SwarmAccess {
    /// No membership is active.
    #[default]
    Detached,
    /// The node has left the swarm, which ends all attachments to its networks.
    Left,
    /// The node is in a swarm.
    Member(Arc<SwarmServices>),
}

impl Containers {
    /// The workloads of running containers that are on local networks or on none, or that have an attachment,
    /// with its endpoints if it is among `assigned`. Their sandboxes are kept when a membership begins or when there is none.
    pub fn returning(&self, assigned: &Assigned) -> Vec<Arc<Workload>> {
        let alive = self.0.runtime.list().into_iter().filter(|c| is_alive(&c.state));
        let known = alive.filter_map(|container| {
            let seen = self.watch(&container.record.id)?.borrow().clone();
            let task = seen.definition.task.as_ref().and_then(|task| assigned.tasks.get(task));
            let workload = run::running(&seen.definition, task.map(|task| &**task), &container.record);
            (!workload.endpoints.is_empty()
                || seen.definition.networks.is_empty()
                || seen.definition.task.is_some())
            .then(|| Arc::new(workload))
        });
        known.chain(self.0.cni.returning(assigned)).collect()
    }

    /// A membership has begun: adopts the running containers. `settling` is held until their endpoints have
    /// been published again.
    pub async fn enter(&self, swarm: SwarmServices, settling: mpsc::Sender<()>) {
        let swarm = Arc::new(swarm);
        self.0.cni.enter(swarm.clone(), &settling);
        self.publish_task_networks(&swarm).await;
        *self.settling() = Some(settling);
        self.0.access.send_replace(SwarmAccess::Member(swarm.clone()));
        self.settled().await;
        let containers = self.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = sweep(&containers, &swarm) => {}
                never = containers.keep_attached(&swarm) => match never {},
            }
        });
        *self.settling() = None;
    }

    pub(super) fn settling(&self) -> MutexGuard<'_, Option<mpsc::Sender<()>>> {
        self.0.settling.lock()
    }

    /// The membership is suspended because the daemon stops or its address changes. Containers and their
    /// networks continue.
    pub async fn suspend(&self) {
        self.0.cni.pause();
        let _held = self.0.runtime.hold_creation().await;
        self.0.access.send_replace(SwarmAccess::Detached);
        self.settled().await;
    }

    /// The node leaves the swarm: containers continue without its networks.
    pub async fn unplug(&self) {
        let _held = self.0.runtime.hold_creation().await;
        self.0.access.send_replace(SwarmAccess::Left);
        self.0.cni.unplug().await;
        self.settled().await;
    }

    /// Waits until every container's controller has reacted to the change of the membership.
    async fn settled(&self) {
        let ids: Vec<ContainerId> = self.table().keys().cloned().collect();
        let noted = ids.iter().map(|id| self.send(id, ContainerCommand::Synchronize));
        let _ = timeout(CHANGE_TIMEOUT, futures::future::join_all(noted)).await;
    }

    /// Whether a container uses this task for its addresses, or may be about to.
    fn claims(&self, task: &Task) -> bool {
        let Some(container) = &task.attached_container else { return true };
        if self.0.cni.claims(container, &task.id) || self.0.task_networks.claims(container, &task.id) {
            return true;
        }
        self.table().get(container).is_some_and(|h| {
            let seen = h.seen.borrow();
            seen.definition.task.as_ref() == Some(&task.id) || (seen.active && seen.definition.task.is_none())
        })
    }
}

/// Releases attachments that no container uses, for instance because the daemon was killed before it stored
/// the id.
async fn sweep(containers: &Containers, swarm: &SwarmServices) {
    let mut access = containers.0.access.subscribe();
    let mut suspects: Vec<TaskId> = Vec::new();
    loop {
        let assigned = swarm.assigned.borrow().clone();
        let stray = |t: &&Arc<Task>| !t.status.state.is_terminal() && !containers.claims(t);
        let strays: Vec<TaskId> = assigned.tasks.values().filter(stray).map(|t| t.id.clone()).collect();
        for id in strays.iter().filter(|id| suspects.contains(id)) {
            tracing::info!(task = %id, "releasing an attachment without a container");
            swarm.reports.report(id.clone(), run::released("its container no longer exists"));
        }
        suspects = strays;
        let is_over =
            |now: &SwarmAccess| !matches!(now, SwarmAccess::Member(now) if now.reports.same(&swarm.reports));
        if timeout(SWEEP_INTERVAL, access.wait_for(is_over)).await.is_ok() {
            return;
        }
    }
}
