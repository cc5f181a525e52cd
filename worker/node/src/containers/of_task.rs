//! The operations on a task's container. They act on the runtime alone: the task's actor sees the end like any
//! other, reports it, and the managers decide by the service's restart policy.

use std::{sync::Arc, time::Duration};

use network::assigned::Assigned;
use proto::{
    error::ApiError,
    model::{ContainerId, RestartCondition, RunState, Task, TaskState},
};
use runtime::{Container, ContainerRecord, ContainerState, Runtime, ShimRuntime};

use super::{
    StopOptions, Until,
    lifecycle::{not_removable, not_running},
};

pub(super) struct TaskContainer {
    runtime: Arc<ShimRuntime>,
    record: ContainerRecord,
    service: String,
    has_exited: bool,
}

impl TaskContainer {
    /// None if there is no such container, or it was started by hand.
    pub(super) fn of(runtime: &Arc<ShimRuntime>, id: &ContainerId) -> Option<Self> {
        let Container { record, state, .. } = runtime.inspect(id).ok()?.container;
        let service = record.task.as_ref()?.service_name.clone();
        let has_exited = matches!(state, ContainerState::Exited(_));
        Some(Self { runtime: runtime.clone(), record, service, has_exited })
    }

    pub(super) fn record(&self) -> &ContainerRecord {
        &self.record
    }

    pub(super) fn task(&self, assigned: &Assigned) -> Option<Arc<Task>> {
        assigned.tasks.get(&self.record.task.as_ref()?.task).cloned()
    }

    /// Whether its service has started another task in its place, or is about to.
    pub(super) fn has_successor(&self, assigned: &Assigned) -> bool {
        // The assignments show an end only after the managers have stored it.
        let has_ended = |task: &Task| self.has_exited || task.status.state.is_terminal();
        let task = self.task(assigned).filter(|task| !task.job && has_ended(task));
        task.is_some_and(|task| {
            task.spec.restart.as_ref().is_none_or(|policy| policy.condition == RestartCondition::Any)
        })
    }

    /// Whether it has exited, and its actor is about to delete it because the managers remove its task.
    pub(super) fn is_obsolete(&self, assigned: &Assigned) -> bool {
        self.has_exited && self.task(assigned).is_none_or(|task| task.desired == TaskState::Remove)
    }

    /// The error for what only the managers can do: to start it, or to change its options.
    pub(super) fn belongs_to_service(&self) -> ApiError {
        let Self { record, service, .. } = self;
        ApiError::precondition(format!(
            "container {} is a task of service {service}, which decides its options and when it starts",
            record.id.short()
        ))
        .help(format!("change the service instead: rnctl service update [--force] {service}"))
    }

    pub(super) async fn stop(&self, how: StopOptions) -> Result<(), ApiError> {
        let ContainerRecord { id, stop_signal, stop_grace_ms, .. } = &self.record;
        let grace = how.grace.unwrap_or(Duration::from_millis(*stop_grace_ms));
        self.runtime.stop(id, how.signal.unwrap_or(*stop_signal), grace).await?;
        Ok(())
    }

    pub(super) async fn kill(&self, signal: i32) -> Result<(), ApiError> {
        if !self.runtime.is_running(&self.record.id) {
            return Err(not_running(&self.record.name));
        }
        Ok(self.runtime.signal(&self.record.id, signal).await?)
    }

    pub(super) async fn remove(&self, force: bool) -> Result<(), ApiError> {
        let ContainerRecord { id, name, .. } = &self.record;
        if !force && self.runtime.is_running(id) {
            let state = if self.runtime.is_paused(id) { RunState::Paused } else { RunState::Running };
            return Err(not_removable(name, state));
        }
        Ok(self.runtime.delete(id, true).await?)
    }

    /// Waits for the condition and returns the exit code. A task runs once, so after its end only its removal is left
    /// to wait for.
    pub(super) fn ending(&self, until: Until) -> Result<impl Future<Output = i32> + use<>, ApiError> {
        let mut state = self.runtime.watch(&self.record.id)?;
        let has_ended = |state: &ContainerState| matches!(state, ContainerState::Exited(_));
        let to_removal = until == Until::Removed || (until == Until::NextExit && has_ended(&state.borrow()));
        Ok(async move {
            drop(state.wait_for(|state| !to_removal && has_ended(state)).await);
            match &*state.borrow() {
                ContainerState::Exited(end) => end.code,
                _ => 128 + libc::SIGKILL,
            }
        })
    }
}
