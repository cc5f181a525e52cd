//! Stops, restarts and removes the container, and decides what follows its end.

use std::{sync::Arc, time::Duration};

use proto::{
    error::ApiError,
    model::{ContainerId, Definition, RunState, TaskState, TaskStatus, Workload, restart_delay},
};
use runtime::{Container, ContainerState, RuntimeError};
use tokio::time::{Instant, timeout};

use super::{Answer, ContainerCommand, ContainerController};
use crate::containers::{
    Containers, StopOptions, is_alive,
    lifecycle::{not_removable, not_running},
    run::Run,
};

/// How long the removal waits for the container to end.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

impl ContainerController {
    /// Users see a program's end as soon as the runtime does, and may act on it before its supervisor has reported.
    pub(super) async fn catch_up(&mut self) {
        let has_ended = self.runtime_container().is_some_and(|c| !is_alive(&c.state));
        while let Some(run) = self.run.as_mut().filter(|run| run.up && has_ended) {
            let Ok(Some((status, failure))) = timeout(REMOVAL_TIMEOUT, run.statuses.recv()).await else {
                return;
            };
            self.on_status(status, failure);
        }
    }

    pub(super) async fn stop_unwatched(&self, how: StopOptions) -> Result<(), ApiError> {
        let Some(Container { record, state, .. }) = self.runtime_container() else { return Ok(()) };
        if !is_alive(&state) {
            return Ok(());
        }
        let grace = how.grace.unwrap_or(Duration::from_millis(record.stop_grace_ms));
        self.runtime().stop(&record.id, how.signal.unwrap_or(record.stop_signal), grace).await?;
        Ok(())
    }

    pub(super) async fn kill(&mut self, signal: i32) -> Result<(), ApiError> {
        let name = &self.definition.name;
        let Container { record, state, .. } = self.runtime_container().ok_or_else(|| not_running(name))?;
        // As in Docker: a signal that stops it also prevents a restart.
        let stops = signal == libc::SIGKILL || signal == record.stop_signal;
        if !matches!(state, ContainerState::Running { .. }) {
            let code = if let ContainerState::Exited(end) = state { end.code } else { 0 };
            if !self.seen.borrow().is_between_runs(code) {
                return Err(not_running(name));
            }
            if stops {
                self.stop(StopOptions { signal: Some(signal), grace: None }, "was killed");
            }
            return Ok(());
        }
        if stops {
            self.definition.stopped = true;
            self.save();
            self.publish_status();
        }
        self.runtime().signal(&self.definition.id, signal).await?;
        if stops { self.stop_saved() } else { Ok(()) }
    }

    /// Stops it until a user starts it; false if it is not supervised.
    pub(super) fn stop(&mut self, how: StopOptions, why: &str) -> bool {
        (self.definition.stopped, self.restart_at) = (true, None);
        self.save();
        self.end_run(how, why)
    }

    /// Ends its current run; false if it is not supervised.
    pub(super) fn end_run(&mut self, how: StopOptions, why: &str) -> bool {
        self.cancel(why);
        let own = self.runtime_container().map(|c| Duration::from_millis(c.record.stop_grace_ms));
        let Some(run) = &mut self.run else { return false };
        let mut workload = Workload { desired: TaskState::Shutdown, ..(*run.workload).clone() };
        let now = Instant::now();
        let kill_at = how.grace.or(own).and_then(|grace| now.checked_add(grace));
        // A second request cannot extend the time until it is killed.
        run.kill_at = [run.kill_at, kill_at].into_iter().flatten().min();
        workload.spec.stop_grace_period = run.kill_at.map(|at| (at - now).into());
        if let Some(signal) = how.signal {
            workload.spec.stop_signal = signal.to_string();
        }
        run.desired.send_replace(Some(Arc::new(workload)));
        true
    }

    /// Stops and starts it. `--rm` does not remove it in between.
    pub(super) async fn restart(&mut self, how: StopOptions, answer: Answer) {
        self.restarting = true;
        if self.stop(how, "is restarted") {
            self.restarters.push(answer);
            return;
        }
        if let Err(error) = self.stop_unwatched(how).await {
            self.restarting = false;
            let _ = answer.send(Err(error));
            return;
        }
        let (containers, id) = (self.containers.clone(), self.definition.id.clone());
        tokio::spawn(start_for(containers, id, vec![answer]));
    }

    pub(super) fn ended(&mut self, status: &TaskStatus, failure: Option<ApiError>) {
        let Some(run) = self.run.take() else { return };
        self.definition.task = None;
        self.leave_networks();
        let stoppers = std::mem::take(&mut self.stoppers);
        let reported = run.reported();
        let restarters = std::mem::take(&mut self.restarters);
        self.conclude(&run, status, failure);
        // Whoever gets the answer may inspect it next.
        self.publish_status();
        let (containers, id) = (self.containers.clone(), self.definition.id.clone());
        tokio::spawn(async move {
            reported.await;
            for (stopper, result) in stoppers {
                let _ = stopper.send(result);
            }
            start_for(containers, id, restarters).await;
        });
    }

    /// Records how a run has ended, and plans the next one.
    fn conclude(&mut self, run: &Run, status: &TaskStatus, failure: Option<ApiError>) {
        // A program that has ended was started, however briefly.
        if run.up || status.exit_code.is_some() {
            self.definition.failure = None;
        } else if let Some(error) = failure {
            return self.failed(error);
        } else if !self.starters.is_empty() {
            let name = &self.definition.name;
            return self
                .failed(ApiError::conflict(format!("container {name} was stopped before it started")));
        }
        self.answer_starters(&Ok(()));
        let Definition { restart, restarts, stopped, .. } = self.definition;
        let code = status.exit_code.unwrap_or_default();
        self.exits.add(code);
        if restart.after_exit(code, restarts, stopped) {
            self.delay = restart_delay(self.delay, run.began.elapsed());
            self.restart_at = Some(Instant::now() + self.delay);
        }
        // A container that is removed now need not be stored.
        if !self.definition.auto_remove {
            self.save();
        }
    }

    /// Removes the container and its files. If it runs, only with `force`.
    pub(super) async fn remove(&mut self, force: bool) -> Result<(), ApiError> {
        self.catch_up().await;
        let alive = self.runtime_container().is_some_and(|c| is_alive(&c.state));
        let running = alive || self.is_active();
        if !force && (running || self.starts_again()) {
            let state = match running {
                true if self.runtime().is_paused(&self.definition.id) => RunState::Paused,
                true => RunState::Running,
                false => RunState::Restarting,
            };
            return Err(not_removable(&self.definition.name, state));
        }
        (self.definition.stopped, self.restart_at) = (true, None);
        self.cancel("was removed");
        if alive {
            // It may have ended by itself at this moment.
            let _ = self.runtime().signal(&self.definition.id, libc::SIGKILL).await;
        }
        let has_run = self.runtime_container().is_some();
        if let Some(mut run) = self.run.take() {
            run.desired.send_replace(None);
            if timeout(REMOVAL_TIMEOUT, &mut run.actor).await.is_err() {
                tracing::warn!(container = %self.definition.id, "the container's supervisor does not stop");
            }
            while let Ok((status, _)) = run.statuses.try_recv() {
                run.forward(status);
            }
            run.reported().await;
            self.definition.task = None;
        }
        self.release_task("its container has been removed");
        self.leave_networks();
        // Before those who wait for its removal remove its volumes too.
        self.runtime().claim(&self.definition.id, None);
        let (runtime, id) = (self.runtime(), &self.definition.id);
        let deleted = match self.definition.auto_remove {
            true => runtime.delete_with_volumes(id).await,
            false => runtime.delete(id, true).await,
        };
        match deleted {
            Err(RuntimeError::NoSuchContainer(_)) if !has_run => {
                self.containers.tell("destroy", &self.definition, &[])
            }
            Ok(()) | Err(RuntimeError::NoSuchContainer(_)) => {}
            Err(error) => return Err(error.into()),
        }
        self.definitions().forget(&self.definition.id).map_err(|error| {
            ApiError::internal(format!("cannot delete the container's definition: {error}"))
        })?;
        self.containers.table().remove(&self.definition.id);
        Ok(())
    }

    /// Removes it for `--rm`, once nobody watches it any more.
    pub(super) async fn remove_automatically(mut self) {
        self.containers.table().remove(&self.definition.id);
        self.seen.closed().await;
        if let Err(error) = self.remove(true).await {
            tracing::warn!(container = %self.definition.id, %error, "cannot remove the container");
        }
    }
}

/// Starts a container that was stopped for a restart, and answers the callers.
async fn start_for(containers: Containers, id: ContainerId, restarters: Vec<Answer>) {
    if restarters.is_empty() {
        return;
    }
    let started = containers.send(&id, ContainerCommand::Start).await.and_then(|started| started);
    for restarter in restarters {
        let _ = restarter.send(started.clone());
    }
}
