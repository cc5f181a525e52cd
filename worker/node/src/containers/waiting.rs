//! Waits for a container to end, or to run.

use futures::{FutureExt, future::BoxFuture};
use proto::{
    error::ApiError,
    model::{ContainerId, RunState},
};
use runtime::{Container, ContainerState, Runtime};
use tokio::time::timeout;

use super::{CHANGE_TIMEOUT, ContainerStatus, Containers, no_such};

/// The condition to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Until {
    /// It does not run, even if it is about to be restarted. True at once if it was never started.
    NotRunning,
    /// It ends after this call.
    NextExit,
    /// It is removed.
    Removed,
}

impl Containers {
    /// Waits for the condition and returns the exit code. Misses nothing that happens after the call.
    ///
    /// # Errors
    /// There is no such container.
    pub fn ending(&self, id: &ContainerId, until: Until) -> Result<BoxFuture<'static, i32>, ApiError> {
        if let Some(task) = self.of_task(id) {
            return Ok(task.ending(until)?.boxed());
        }
        let mut seen = self.watch(id).ok_or_else(|| no_such(id))?;
        let first = seen.borrow_and_update().clone();
        let (runtime, id) = (self.0.runtime.clone(), id.clone());
        Ok(Box::pin(async move {
            let mut last = first.clone();
            let mut began = !first.idle;
            loop {
                // As in Docker, an exit counts even if the container is restarted at once.
                let exited = last.exits != first.exits;
                let over = match until {
                    Until::NotRunning | Until::NextExit if exited => return last.exits.last_code,
                    Until::NotRunning => last.idle,
                    Until::NextExit => last.idle && began,
                    // With `--rm` it is removed as soon as nobody watches it.
                    Until::Removed => last.idle && last.status.is_some() && last.definition.auto_remove,
                };
                if over {
                    break;
                }
                if seen.changed().await.is_err() {
                    return code(&last);
                }
                last = seen.borrow_and_update().clone();
                began |= !last.idle;
            }
            drop(seen);
            if until == Until::Removed
                && let Ok(mut state) = runtime.watch(&id)
            {
                // Its name must be free when this returns.
                let removed = async { while state.changed().await.is_ok() {} };
                let _ = timeout(CHANGE_TIMEOUT, removed).await;
            }
            code(&last)
        }))
    }

    /// A container whose namespace another one is to join. Waits a moment if it is about to run.
    ///
    /// # Errors
    /// It does not run. Docker's message.
    pub(super) async fn to_join(&self, kind: &str, key: &str) -> Result<Container, ApiError> {
        let missing = |_| format!("joining {kind} namespace of container: No such container: {key}");
        let id = self.resolve(key).map_err(missing).map_err(ApiError::not_found)?;
        self.await_start(&id).await;
        let (name, state) = match self.in_runtime(&id) {
            Some(other @ Container { state: ContainerState::Running { .. }, .. }) => return Ok(other),
            Some(other) => (other.record.name, other.state.as_str()),
            None => (self.status(&id)?.definition.name.clone(), RunState::Created.as_str()),
        };
        Err(ApiError::conflict(format!(
            "cannot join {kind} namespace of a non running container: container {name} is {state}"
        )))
    }

    /// Waits for a container that is about to run, because the daemon has just started or by its restart
    /// policy.
    pub(super) async fn await_start(&self, id: &ContainerId) {
        let Some(mut seen) = self.watch(id) else { return };
        let _ =
            timeout(CHANGE_TIMEOUT, seen.wait_for(|seen| seen.idle || self.0.runtime.is_running(id))).await;
    }
}

/// Its exit code. A container that was removed while running counts as killed.
fn code(seen: &ContainerStatus) -> i32 {
    match &seen.status {
        _ if !seen.idle => 128 + libc::SIGKILL,
        Some(status) => status.exit_code.unwrap_or_default(),
        None => 0,
    }
}
