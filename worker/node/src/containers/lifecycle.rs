//! Starts, ends, changes and removes containers.

use std::time::Duration;

use proto::{
    error::{ApiError, Reason},
    model::{ContainerId, ContainerView, Definition, DefinitionUpdate, RunState},
};
use runtime::{Container, Runtime, RuntimeError};
use tokio::time::timeout;

use super::{
    CHANGE_TIMEOUT, Containers, Until,
    controller::{Answer, ContainerCommand},
    discarded_limits,
};

/// How to stop a container; unset fields use the container's own settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StopOptions {
    /// The stop signal.
    pub signal: Option<i32>,
    /// Time until SIGKILL.
    pub grace: Option<Duration>,
}

impl Containers {
    /// Starts a container and returns when it runs. False if it ran already.
    ///
    /// # Errors
    /// Why it does not run.
    pub async fn start(&self, id: &ContainerId) -> Result<bool, ApiError> {
        if self.0.runtime.is_running(id) && !self.0.runtime.is_paused(id) {
            return Ok(false);
        }
        if let Some(task) = self.of_task(id) {
            // dockerd would run it beside its successor, with the same volumes.
            let (assigned, _) = self.0.network.snapshot();
            return if task.has_successor(&assigned) { Ok(false) } else { Err(task.belongs_to_service()) };
        }
        self.start_by(id, ContainerCommand::Start).await.map(|()| true)
    }

    /// Deletes those containers of removed tasks that still hold `volume`, so that it is free as soon as they have stopped.
    pub(crate) async fn remove_obsolete_users(&self, volume: &str) {
        let (assigned, _) = self.0.network.snapshot();
        for Container { record, .. } in self.0.runtime.list() {
            let is_user = record.mounts.iter().any(|mount| mount.volume == volume);
            if is_user && self.of_task(&record.id).is_some_and(|task| task.is_obsolete(&assigned)) {
                // The task's actor may be faster. If the container stays, it is named as the volume's user.
                let _ = self.0.runtime.delete_with_volumes(&record.id).await;
            }
        }
    }

    /// Sends a command that starts a container, and gives its terminal its first size.
    async fn start_by(
        &self,
        id: &ContainerId,
        command: impl FnOnce(Answer) -> ContainerCommand,
    ) -> Result<(), ApiError> {
        let size = self.table().get_mut(id).and_then(|handle| handle.console_size.take());
        if size.is_none() {
            return self.send(id, command).await?;
        }
        // Those who wait to be attached are served before the program starts.
        let attached = self.0.runtime.attach(id, runtime::AttachOptions { stdin: false, size }).await;
        let sized = async {
            drop(attached.await);
            std::future::pending().await
        };
        tokio::select! {
            started = self.send(id, command) => started?,
            never = sized => never,
        }
    }

    /// Stops a container and returns when it has ended. False if there was nothing to stop.
    ///
    /// # Errors
    /// There is no such container; or it has ended, but that could not be stored.
    pub async fn stop(&self, id: &ContainerId, how: StopOptions) -> Result<bool, ApiError> {
        if self.status(id).ok().is_none_or(|status| status.idle) && !self.0.runtime.is_running(id) {
            return Ok(false);
        }
        match self.of_task(id) {
            Some(task) => task.stop(how).await?,
            None => self.send(id, |reply| ContainerCommand::Stop(how, reply)).await??,
        }
        Ok(true)
    }

    /// The machine goes down: stops all containers at once, and starts none any more. They do not count as
    /// stopped by their users, so their restart policies apply after the boot.
    pub(crate) async fn stop_all(&self) {
        self.0.closing.cancel();
        let ids: Vec<ContainerId> = self.table().keys().cloned().collect();
        let stop = async |id: &ContainerId| {
            // Otherwise it was removed meanwhile.
            if let Ok(Err(error)) = self.send(id, ContainerCommand::Interrupt).await {
                tracing::warn!(container = %id, %error, "cannot stop a container in order");
            }
        };
        futures::future::join_all(ids.iter().map(stop)).await;
    }

    /// Stops a container if it runs, and starts it. `--rm` does not remove it in between. A task's container is
    /// only stopped: the managers start its successor.
    ///
    /// # Errors
    /// Why it does not run.
    pub async fn restart(&self, id: &ContainerId, how: StopOptions) -> Result<(), ApiError> {
        if let Some(task) = self.of_task(id) {
            return if self.0.runtime.is_running(id) {
                task.stop(how).await
            } else {
                Err(task.belongs_to_service())
            };
        }
        self.start_by(id, |reply| ContainerCommand::Restart(how, reply)).await?;
        self.0.runtime.container_event(id, "restart", &[]);
        Ok(())
    }

    /// Sends a signal to its first process. As in Docker, after SIGKILL it has ended when this returns.
    ///
    /// # Errors
    /// It does not run.
    pub async fn kill(&self, id: &ContainerId, signal: i32) -> Result<(), ApiError> {
        let ending = (signal == libc::SIGKILL).then(|| self.ending(id, Until::NotRunning)).transpose()?;
        match self.of_task(id) {
            Some(task) => task.kill(signal).await?,
            None => self.send(id, |reply| ContainerCommand::Kill(signal, reply)).await??,
        }
        if let Some(ending) = ending {
            let _ = timeout(CHANGE_TIMEOUT, ending).await;
        }
        Ok(())
    }

    /// Freezes its processes, or lets them continue.
    ///
    /// # Errors
    /// It does not run, or is in that state already.
    pub async fn set_paused(&self, id: &ContainerId, paused: bool) -> Result<(), ApiError> {
        let runtime = &self.0.runtime;
        let changed = if paused { runtime.pause(id).await } else { runtime.unpause(id).await };
        changed.map_err(|error| match error {
            // It was never started.
            RuntimeError::NoSuchContainer(_) => ApiError::conflict(format!("Container {id} is not running")),
            error => error.into(),
        })
    }

    /// Removes a container and its files. If it runs, only with `force`.
    ///
    /// # Errors
    /// It runs, or something could not be removed.
    pub async fn remove(&self, id: &ContainerId, force: bool) -> Result<(), ApiError> {
        match self.of_task(id) {
            Some(task) => task.remove(force).await,
            None => self.send(id, |reply| ContainerCommand::Remove(force, reply)).await?,
        }
    }

    /// Like [`Containers::remove`], and removes its anonymous volumes too.
    pub async fn remove_with_volumes(&self, id: &ContainerId, force: bool) -> Result<(), ApiError> {
        let mounts = self.inspect(id).map(|container| container.mounts).unwrap_or_default();
        self.remove(id, force).await?;
        self.0.runtime.volumes.remove_anonymous(id, &mounts).await;
        Ok(())
    }

    /// Removes the selected containers that do not run. Returns them and the bytes freed.
    pub async fn prune(&self, select: impl Fn(&Definition) -> bool) -> (Vec<ContainerId>, u64) {
        let mut all = self.list(false).await;
        // A task that waits for its turn in an update has a container that was not started yet.
        let is_spent = |c: &ContainerView| c.task.is_none() || c.run.state == RunState::Exited;
        all.retain(|c| is_spent(c) && !c.run.state.is_active() && select(&c.definition));
        let (mut removed, mut freed) = (Vec::new(), 0);
        for container in all {
            let (written, _) = self.size(&container).await;
            // It may have been started meanwhile.
            if self.remove(&container.definition.id, false).await.is_ok() {
                removed.push(container.definition.id);
                freed += written;
            }
        }
        (removed, freed)
    }

    /// Changes limits and restart policy. Limits of a running container change at once. Returns warnings.
    ///
    /// # Errors
    /// A value is invalid, or refused by the kernel. Nothing is changed then.
    pub async fn update(&self, id: &ContainerId, update: DefinitionUpdate) -> Result<Vec<String>, ApiError> {
        let shares = update.shares.clone();
        self.send(id, |reply| ContainerCommand::Update(update, reply)).await??;
        self.0.runtime.container_event(id, "update", &[]);
        Ok(discarded_limits(self.status(id)?.definition.limits, shares))
    }
}

/// Parses a signal as given with `--signal`.
///
/// # Errors
/// There is no such signal.
pub fn signal(name: &str) -> Result<i32, ApiError> {
    if name.is_empty() {
        return Ok(libc::SIGKILL);
    }
    proto::parse::signal::number(name).ok_or_else(|| ApiError::invalid(format!("Invalid signal: {name}")))
}

pub(super) fn not_running(name: &str) -> ApiError {
    ApiError::conflict(format!("Cannot kill container: {name}: container is not running"))
}

/// The error if a container in this state is to be removed without force.
pub(super) fn not_removable(name: &str, state: RunState) -> ApiError {
    let (why, reason) = match state {
        RunState::Paused => ("paused and must be unpaused first".to_owned(), Reason::ContainerRunning),
        RunState::Restarting => (format!("restarting: {STOP_FIRST}"), Reason::ContainerRestarting),
        _ => (format!("running: {STOP_FIRST}"), Reason::ContainerRunning),
    };
    ApiError::conflict(format!("cannot remove container {name:?}: container is {why}"))
        .because(reason)
        .help(format!("stop it (rnctl stop {name}), or remove it anyway: rnctl rm -f {name}"))
}

const STOP_FIRST: &str = "stop the container before removing or force remove";
