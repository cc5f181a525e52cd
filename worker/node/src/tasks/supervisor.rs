//! Starts an actor for each assigned task, and informs it when the assignment changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use gossip::Gossip;
use network::assigned::Assigned;
use proto::model::{NetworkId, Task, TaskId, TaskState, Workload, WorkloadId};
use runtime::{Container, ContainerState, Runtime};
use tokio::{
    sync::{mpsc, watch},
    task::{JoinHandle, JoinSet},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::{Network, NodeName, actor::Actor, predecessors, start_limit::StartLimiter};
use crate::{defaults::CurrentDefaults, managers::AgentStatus, managers::Reports, tasks::StatusSink};

/// How long adopted tasks have to publish their endpoints again. Meanwhile other nodes also keep those of tasks that have ended
/// without the daemon. Shorter than the time after which they stop waiting by themselves ([`gossip::Timing::settle`]).
const SETTLE: Duration = Duration::from_secs(15);

/// Configuration of the supervisor.
pub struct SupervisorConfig {
    /// This node.
    pub node: NodeName,
    /// Defaults for containers.
    pub defaults: CurrentDefaults,
    /// How long to wait for a task without a health check to listen. After that it counts as ready. Zero = do not wait.
    pub listen_timeout: Duration,
    /// Limits how many tasks start at the same time.
    pub starts: StartLimiter,
    /// The container runtime.
    pub runtime: Arc<dyn Runtime>,
    /// The data plane.
    pub network: Arc<dyn Network>,
    /// Publishes endpoints.
    pub gossip: Gossip,
    /// Takes statuses for the managers.
    pub reports: Reports,
    /// This node's assignments.
    pub assigned: watch::Receiver<Arc<Assigned>>,
    /// Status of the connection to the managers.
    pub status: watch::Receiver<AgentStatus>,
    /// Held by actors that have yet to adopt a running container. When none is left, other nodes are told.
    pub settling: (mpsc::Sender<()>, mpsc::Receiver<()>),
}

/// What an actor needs.
pub(crate) struct Deps {
    pub(super) node: NodeName,
    pub(super) defaults: CurrentDefaults,
    pub(super) listen_timeout: Duration,
    pub(super) runtime: Arc<dyn Runtime>,
    pub(super) network: Arc<dyn Network>,
    pub(super) gossip: Gossip,
    pub(super) reports: Arc<dyn StatusSink>,
    pub(super) assigned: watch::Receiver<Arc<Assigned>>,
    pub(super) starts: StartLimiter,
    /// Cancelled when the machine goes down.
    pub(super) closing: CancellationToken,
}

impl Deps {
    /// For workloads that are not tasks: without waiting for listening sockets or start permits.
    pub(crate) fn new(
        node: NodeName,
        defaults: CurrentDefaults,
        runtime: Arc<dyn Runtime>,
        network: Arc<dyn Network>,
        gossip: Gossip,
        reports: Arc<dyn StatusSink>,
        assigned: watch::Receiver<Arc<Assigned>>,
    ) -> Self {
        let (listen_timeout, starts) = (Duration::ZERO, StartLimiter::unlimited());
        let closing = CancellationToken::new();
        Self { node, defaults, listen_timeout, runtime, network, gossip, reports, assigned, starts, closing }
    }
}

/// Starts an actor for a workload that is not an assigned task: a container started by hand.
pub(crate) fn supervise(
    deps: Deps,
    workload: Arc<Workload>,
    desired: watch::Receiver<Option<Arc<Workload>>>,
    found: Option<Container>,
    settling: Option<mpsc::Sender<()>>,
) -> JoinHandle<WorkloadId> {
    tokio::spawn(Actor::new(Arc::new(deps), workload, desired, found, settling).run())
}

/// Supervises all tasks of the node.
pub struct Supervisor {
    deps: Arc<Deps>,
    assigned: watch::Receiver<Arc<Assigned>>,
    status: watch::Receiver<AgentStatus>,
    desired: BTreeMap<TaskId, watch::Sender<Option<Arc<Workload>>>>,
    actors: JoinSet<WorkloadId>,
    networks: BTreeSet<NetworkId>,
    swept: bool,
    settling: Option<(mpsc::Sender<()>, mpsc::Receiver<()>)>,
    suspending: CancellationToken,
}

impl Supervisor {
    /// Does nothing until [`Supervisor::run`].
    pub fn new(config: SupervisorConfig) -> Self {
        let SupervisorConfig {
            node,
            defaults,
            listen_timeout,
            starts,
            runtime,
            network,
            gossip,
            reports,
            assigned,
            status,
            settling,
        } = config;
        let deps = Deps::new(node, defaults, runtime, network, gossip, Arc::new(reports), assigned.clone());
        let deps = Deps { listen_timeout, starts, ..deps };
        Self {
            deps: Arc::new(deps),
            assigned,
            status,
            desired: BTreeMap::new(),
            actors: JoinSet::new(),
            networks: BTreeSet::new(),
            swept: false,
            settling: Some(settling),
            suspending: CancellationToken::new(),
        }
    }

    /// Cancel this when the machine goes down: all tasks are drained and stopped, and then [`Supervisor::run`] returns.
    ///
    /// The managers are not told that they have ended, which is final. So after the boot this node runs those again that have
    /// not been replaced, even if no manager answers.
    pub fn closing(&self) -> CancellationToken {
        self.deps.closing.clone()
    }

    /// Cancel this before actors are aborted. One that ends before it has published its endpoints again would count as settled, and
    /// other nodes would forget them.
    pub fn suspending(&self) -> CancellationToken {
        self.suspending.clone()
    }

    /// Adopts running tasks, then follows the assignments until dropped. Containers continue after that.
    pub async fn run(mut self) {
        let (settling, settled) = self.settling.take().unwrap_or_else(|| mpsc::channel(1));
        self.follow(Some(&settling));
        drop(settling);
        let gossip = self.deps.gossip.clone();
        let settle = tokio::spawn(all_settled(settled, self.suspending(), gossip));
        let mut has_agent = true;
        let closing = self.closing();
        loop {
            tokio::select! {
                () = closing.cancelled() => break self.stop_all().await,
                changed = self.assigned.changed() => if changed.is_err() { break },
                // A node that leaves the swarm has no agent any more, but still tasks to stop.
                changed = self.status.changed(), if has_agent => has_agent = changed.is_ok(),
                Some(ended) = self.actors.join_next() => match ended {
                    Ok(WorkloadId::Task(task)) => {
                        self.desired.remove(&task);
                    }
                    Ok(WorkloadId::Container(_)) => {}
                    // A bug; the task gets a new actor, which continues from what exists.
                    Err(error) if error.is_panic() => {
                        tracing::error!(%error, "a task's supervisor failed");
                        self.desired.retain(|_, desired| desired.receiver_count() > 0);
                    }
                    Err(_) => {}
                },
            }
            self.follow(None);
        }
        settle.abort();
    }

    async fn stop_all(&mut self) {
        for desired in self.desired.values() {
            desired.send_modify(|desired| {
                if let Some(workload) = desired {
                    Arc::make_mut(workload).desired = TaskState::Shutdown;
                }
            });
        }
        while self.actors.join_next().await.is_some() {}
    }

    /// Starts and informs actors according to the assignments.
    fn follow(&mut self, settling: Option<&mpsc::Sender<()>>) {
        let assigned = self.assigned.borrow_and_update().clone();
        let status = self.status.borrow_and_update().clone();
        // The assignments may arrive after the status that announces them.
        let synced = status.synced && assigned.fence() >= status.since;
        let networks: BTreeSet<_> = assigned.networks.keys().cloned().collect();
        for network in networks.difference(&self.networks) {
            self.deps.gossip.join(network.clone());
        }
        for network in self.networks.difference(&networks) {
            self.deps.gossip.leave(network.clone());
        }
        self.networks = networks;

        // Tasks for containers started by hand are handled by `crate::containers`.
        let ours = |t: &&Arc<Task>| t.attached_container.is_none() && !self.desired.contains_key(&t.id);
        let mut missing = assigned.tasks.values().filter(ours).peekable();
        let found: BTreeMap<TaskId, Container> = if missing.peek().is_some() {
            let containers = self.deps.runtime.list().into_iter();
            containers.filter_map(|c| Some((c.record.task.as_ref()?.task.clone(), c))).collect()
        } else {
            BTreeMap::new()
        };
        let missing: Vec<_> = missing.cloned().collect();
        let unassigned: Arc<[_]> = predecessors::unassigned(found.values(), &assigned).into();
        // After a reboot there may be no manager to replace a task, so this node runs again whatever it has stored.
        let is_from_disk = settling.is_some() && !synced;
        for task in missing {
            let workload = Arc::new(Workload::of_task(&task));
            let (tx, rx) = watch::channel(Some(workload.clone()));
            self.desired.insert(task.id.clone(), tx);
            let found = found.get(&task.id).cloned();
            let lives = found.as_ref().is_some_and(|c| !matches!(c.state, ContainerState::Exited(_)));
            let settling = settling.filter(|_| lives).cloned();
            let actor =
                Actor::new(self.deps.clone(), workload, rx, found, settling).after(unassigned.clone());
            let actor = if is_from_disk { actor } else { actor.at_most_once() };
            self.actors.spawn(actor.run());
        }
        for (id, desired) in &self.desired {
            let task = assigned.tasks.get(id);
            desired.send_if_modified(|old| {
                let news = old.as_deref().and_then(Workload::task) != task;
                if news {
                    *old = task.map(|task| Arc::new(Workload::of_task(task)));
                }
                news
            });
        }
        if synced && !self.swept {
            self.swept = true;
            self.sweep(&assigned);
        }
    }

    /// Once a manager has sent assignments, deletes containers and sandboxes of tasks that are not among them.
    fn sweep(&mut self, assigned: &Assigned) {
        for container in self.deps.runtime.list() {
            let Some(task) = container.record.task.map(|t| t.task) else { continue };
            if assigned.tasks.contains_key(&task) || self.desired.contains_key(&task) {
                continue;
            }
            tracing::info!(%task, container = %container.record.id.short(), "no longer assigned: removed");
            let (deps, record_id) = (self.deps.clone(), container.record.id.clone());
            let (signal, grace) = (container.record.stop_signal, container.record.stop_grace_ms);
            self.actors.spawn(async move {
                if let Err(error) = deps.runtime.stop(&record_id, signal, Duration::from_millis(grace)).await
                {
                    tracing::warn!(%task, %error, "cannot stop a container");
                }
                let workload = WorkloadId::Task(task);
                deps.network.down(&workload).await;
                if let Err(error) = deps.runtime.delete_with_volumes(&record_id).await {
                    tracing::warn!(%workload, %error, "cannot delete a container");
                }
                workload
            });
        }
    }
}

/// Once every running container has been adopted and published again, tells other nodes to forget what this node published
/// before its restart.
async fn all_settled(mut settled: mpsc::Receiver<()>, suspending: CancellationToken, gossip: Gossip) {
    // Nothing is ever sent: the channel closes when the last actor has settled.
    let _ = timeout(SETTLE, settled.recv()).await;
    if !suspending.is_cancelled() {
        gossip.settled();
    }
}
