//! The containers of a simulated host. Replaces the worker's task supervisor and its reconciler; there is no kernel.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use futures::stream::BoxStream;
use gossip::{EndpointRecord, EndpointState, Gossip, Timing};
use network::assigned::Assigned;
use node::{
    managers::{Reports, TaskLogOptions, TaskLogs},
    tasks::records,
};
use parking_lot::Mutex;
use proto::{
    model::{NetworkId, NodeId, Task, TaskId, TaskState, TaskStatus, Timestamp, Workload},
    pb,
};
use rand::RngExt;
use tokio::{sync::watch, time::timeout};
use worker::agent::{Links, Progress};

use crate::{front, net::Net, secrets, trace::Trace, users::MISSING_IMAGE, volumes::Volumes};

/// The state of each task on a host. Like real containers, it outlives the agent.
pub type Containers = Arc<Mutex<BTreeMap<TaskId, TaskState>>>;

/// How often the tasks are checked.
const LOOK: Duration = Duration::from_secs(1);

/// What the trace counts for each change of an endpoint, by whether a drain would have seen it in all kernels.
const CONFIRMED: &str = "changes that all members have confirmed";
pub const UNCONFIRMED: &str = "changes that a member has not confirmed in time";

static CALM: AtomicBool = AtomicBool::new(false);

static MISSING: Mutex<BTreeSet<NodeId>> = Mutex::new(BTreeSet::new());

/// The members that have not confirmed a change in time, since the last call.
pub fn take_missing() -> BTreeSet<NodeId> {
    std::mem::take(&mut MISSING.lock())
}

/// From now on, no container fails by itself.
pub fn calm() {
    CALM.store(true, Ordering::Relaxed);
}

/// Simulated containers have no logs.
pub struct NoLogs;

#[async_trait]
impl TaskLogs for NoLogs {
    async fn logs(
        &self,
        task: &TaskId,
        _: TaskLogOptions,
    ) -> Result<BoxStream<'static, Result<pb::LogLine, String>>, String> {
        Err(format!("task {task} has no output"))
    }
}

/// The next state of a task, if it changes.
fn next(task: &Task, assigned: &Assigned, now: TaskState, fails: bool) -> Option<TaskState> {
    use TaskState::{Accepted, Assigned, Complete, Failed, Preparing, Ready, Running, Shutdown, Starting};
    if now.is_terminal() {
        return None;
    }
    if task.desired > Running {
        return Some(Shutdown);
    }
    match now {
        Ready if task.desired < Running => None,
        Running if fails => Some(Failed),
        Running => task.job.then_some(Complete),
        Assigned => Some(Accepted),
        Accepted => Some(Preparing),
        Preparing if task.spec.container.image == MISSING_IMAGE => Some(TaskState::Rejected),
        // A successor only gets its image.
        Preparing => (task.is_successor() || secrets::have_arrived(task, assigned)).then_some(Ready),
        Ready => secrets::have_arrived(task, assigned).then_some(Starting),
        _ => Some(Running),
    }
}

/// Applies each view, all assignments and all keys at once, and says so.
pub async fn reconcile(links: Links, me: NodeId, reached: watch::Sender<Progress>, net: Net, host: usize) {
    let Links { mut assigned, mut session, gossip, description, .. } = links;
    let mut views = gossip.view();
    loop {
        let (now, view) = (assigned.borrow_and_update().clone(), views.borrow_and_update().clone());
        gossip.applied(view.revision, BTreeSet::new());
        net.inner().hosts[host].entry.mesh = front::mesh(&now, &view, &me);
        let awaited = session.borrow_and_update().as_ref().map_or(0, |session| session.awaited_key_clock);
        if awaited != 0 && awaited != description.borrow().key_clock {
            description.send_modify(|description| description.key_clock = awaited);
        }
        reached.send_if_modified(|at| {
            let next = at.clone().after(&now, &view, None, Vec::new());
            std::mem::replace(at, next) != *at
        });
        tokio::select! {
            Ok(()) = assigned.changed() => {}
            Ok(()) = views.changed() => {}
            Ok(()) = session.changed() => {}
            else => return,
        }
    }
}

/// Runs a host's tasks, and publishes their endpoints.
pub struct Supervisor {
    /// The host's node.
    pub node: NodeId,
    /// Its gossip.
    pub gossip: Gossip,
    /// Takes task statuses for the managers.
    pub reports: Reports,
    /// Its containers.
    pub containers: Containers,
    /// Its volumes.
    pub volumes: Arc<Volumes>,
    /// The probability that a container fails within a second.
    pub failures: f64,
    /// The trace.
    pub trace: Trace,
}

impl Supervisor {
    /// Runs the assigned tasks until the process ends. First reports the state of every task, since the last reports of the
    /// previous process may have been lost.
    pub async fn run(self, mut assigned: watch::Receiver<Arc<Assigned>>) {
        let mut said: BTreeMap<TaskId, TaskState> = BTreeMap::new();
        let mut published: BTreeMap<TaskId, Vec<EndpointRecord>> = BTreeMap::new();
        let mut joined: BTreeSet<NetworkId> = BTreeSet::new();
        loop {
            let now = assigned.borrow_and_update().clone();
            if let Err(broken) = secrets::check_assigned(&now) {
                self.trace.fail(broken.to_string());
            }
            let networks: BTreeSet<_> = now.networks.keys().cloned().collect();
            networks.difference(&joined).for_each(|network| self.gossip.join(network.clone()));
            joined.difference(&networks).for_each(|network| self.gossip.leave(network.clone()));
            joined = networks;
            let changed = self.advance(&now, &mut said);
            let ended = |id: &TaskId| said.get(id).is_none_or(|state| state.is_terminal());
            let ended: Vec<_> =
                published.extract_if(.., |id, _| ended(id)).flat_map(|(_, all)| all).collect();
            for record in ended {
                self.gossip.withdraw(record.network, record.task).await;
            }
            for (task, state) in &changed {
                if let Some(records) = self.publish(task, *state, &now).await {
                    published.insert(task.id.clone(), records);
                }
                self.report(task, *state);
            }
            self.gossip.settled();
            if !changed.is_empty() {
                let pause = rand::rng().random_range(5..60);
                tokio::time::sleep(Duration::from_millis(pause)).await;
            } else if let Ok(Err(_)) = timeout(LOOK, assigned.changed()).await {
                return;
            }
        }
    }

    /// Moves each container one step on. Returns the tasks whose state is not the one in `said`.
    fn advance<'a>(
        &self,
        now: &'a Assigned,
        said: &mut BTreeMap<TaskId, TaskState>,
    ) -> Vec<(&'a Arc<Task>, TaskState)> {
        let failures = if CALM.load(Ordering::Relaxed) { 0.0 } else { self.failures };
        let mut containers = self.containers.lock();
        containers.retain(|id, _| now.tasks.contains_key(id));
        said.retain(|id, _| now.tasks.contains_key(id));
        let mut changed = Vec::new();
        for (id, task) in &now.tasks {
            let state = match containers.get(id) {
                Some(state) => *state,
                // It was started before, and is gone.
                None if task.status.state >= TaskState::Starting && !task.status.state.is_terminal() => {
                    TaskState::Failed
                }
                None => task.status.state.max(TaskState::Assigned),
            };
            let fails = failures > 0.0 && rand::rng().random_bool(failures);
            let state = match next(task, now, state, fails).filter(|_| said.contains_key(id)) {
                Some(TaskState::Starting) if !self.volumes.admits(task) => TaskState::Rejected,
                next => next.unwrap_or(state),
            };
            containers.insert(id.clone(), state);
            if said.insert(id.clone(), state) != Some(state) {
                changed.push((task, state));
            }
        }
        let has_started =
            |task: &&Task| matches!(containers.get(&task.id), Some(TaskState::Starting | TaskState::Running));
        self.volumes.write(now.tasks.values().map(|task| &**task).filter(has_started));
        changed
    }

    /// Publishes the endpoints of a task, if it has any in this state.
    async fn publish(
        &self,
        task: &Arc<Task>,
        state: TaskState,
        now: &Assigned,
    ) -> Option<Vec<EndpointRecord>> {
        let state = match state {
            _ if task.is_successor() => return None,
            TaskState::Ready | TaskState::Starting => EndpointState::Starting,
            TaskState::Running => EndpointState::Ready,
            _ => return None,
        };
        let records = records(&Workload::of_task(task), &self.node, now, &[], state);
        for change in self.gossip.publish_all(records.clone()).await {
            let trace = self.trace.clone();
            tokio::spawn(async move {
                let report = change.acknowledged(Timing::default().give_up).await;
                trace.count(if report.all { CONFIRMED } else { UNCONFIRMED }, 1);
                MISSING.lock().extend(report.missing);
            });
        }
        Some(records)
    }

    fn report(&self, task: &Task, state: TaskState) {
        if state == TaskState::Starting && !task.spec.container.secrets.is_empty() {
            self.trace.count("tasks that got their secrets", 1);
        }
        if state == TaskState::Ready && task.is_successor() {
            self.trace.count("images fetched before the old task stopped", 1);
        }
        if state > TaskState::Assigned {
            let err = if state == TaskState::Failed { "exit 1" } else { "" };
            let status = TaskStatus { state, at: Timestamp::now(), err: err.into(), ..TaskStatus::default() };
            self.reports.report(task.id.clone(), status);
        }
    }
}
