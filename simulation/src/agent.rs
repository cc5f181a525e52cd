//! The containers of a simulated host. Replaces the worker's task supervisor; there is no kernel.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use futures::stream::BoxStream;
use network::assigned::Assigned;
use node::managers::{Reports, TaskLogOptions, TaskLogs};
use proto::{
    model::{Task, TaskId, TaskState, TaskStatus, Timestamp},
    pb,
};
use rand::Rng;
use tokio::{sync::watch, time::timeout};
use worker::agent::Progress;

use crate::{secrets, trace::Trace};

/// The state of each task on a host. Like real containers, it outlives the agent.
pub type Containers = Arc<Mutex<BTreeMap<TaskId, TaskState>>>;

/// How often the tasks are checked.
const LOOK: Duration = Duration::from_secs(1);

static CALM: AtomicBool = AtomicBool::new(false);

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
        Preparing => secrets::have_arrived(task, assigned).then_some(Ready),
        Ready => Some(Starting),
        _ => Some(Running),
    }
}

/// Runs the assigned tasks until the process ends. First reports the state of every task, since the last reports of the
/// previous process may have been lost.
pub async fn run(
    mut assigned: watch::Receiver<Arc<Assigned>>,
    reports: Reports,
    reached: watch::Sender<Progress>,
    containers: Containers,
    failures: f64,
    trace: Trace,
) {
    let mut said: BTreeMap<TaskId, TaskState> = BTreeMap::new();
    loop {
        let now = assigned.borrow_and_update().clone();
        if let Err(broken) = secrets::check_assigned(&now) {
            trace.fail(broken.to_string());
        }
        let mut busy = false;
        let failures = if CALM.load(Ordering::Relaxed) { 0.0 } else { failures };
        {
            let mut containers = containers.lock().unwrap_or_else(PoisonError::into_inner);
            containers.retain(|id, _| now.tasks.contains_key(id));
            said.retain(|id, _| now.tasks.contains_key(id));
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
                let first = !said.contains_key(id);
                let state = if first { state } else { next(task, &now, state, fails).unwrap_or(state) };
                containers.insert(id.clone(), state);
                if said.insert(id.clone(), state) != Some(state) {
                    busy = true;
                    if state == TaskState::Ready && !task.spec.container.secrets.is_empty() {
                        trace.count("tasks that got their secrets", 1);
                    }
                    if state > TaskState::Assigned {
                        let err = if state == TaskState::Failed { "exit 1" } else { "" };
                        let at = Timestamp::now();
                        reports.report(
                            id.clone(),
                            TaskStatus { state, at, err: err.into(), ..TaskStatus::default() },
                        );
                    }
                }
            }
        }
        reached.send_replace(Progress { applied: now.fence(), ..Progress::default() });
        if busy {
            let pause = rand::rng().random_range(5..60);
            tokio::time::sleep(Duration::from_millis(pause)).await;
        } else if let Ok(Err(_)) = timeout(LOOK, assigned.changed()).await {
            return;
        }
    }
}
