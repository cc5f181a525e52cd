//! Changes to an existing container.

use std::{sync::Arc, time::Duration};

use proto::{
    error::ApiError,
    model::{BRIDGE_NETWORK, ContainerId, TaskState, Workload},
};
use runtime::{HostsEdit, RuntimeError};
use tokio::time::Instant;

use super::{
    super::{Containers, StopOptions, definition::DefinitionUpdate},
    Answer, ContainerController,
};

/// The error for starting a paused container.
pub(super) fn start_of_paused() -> ApiError {
    ApiError::conflict("cannot start a paused container, try unpause instead")
}

/// Starts a container that was stopped for a restart, and answers the callers.
pub(super) async fn start_for(containers: Containers, id: ContainerId, restarters: Vec<Answer>) {
    if restarters.is_empty() {
        return;
    }
    let started = containers.start(&id).await;
    for restarter in restarters {
        let _ = restarter.send(started.clone());
    }
}

impl ContainerController {
    /// Stops it until a user starts it; false if it is not supervised.
    pub(super) fn stop(&mut self, how: StopOptions, why: &str) -> bool {
        (self.definition.stopped, self.again) = (true, None);
        self.keep();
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

    /// Removes a link on the default bridge by its alias.
    pub(super) async fn unlink(&mut self, alias: &str) -> Result<(), ApiError> {
        let mut wanted = self.definition.clone();
        let bridge = wanted.networks.iter_mut().filter(|n| n.network == BRIDGE_NETWORK);
        let gone: usize = bridge.map(|n| n.links.extract_if(.., |link| link.alias == alias).count()).sum();
        if gone == 0 {
            let name = &wanted.name;
            return Err(ApiError::not_found(format!(
                "Cannot get parent /{name} for link name /{name}/{alias}"
            )));
        }
        self.definitions().save(&wanted)?;
        self.definition = wanted;
        self.show();
        if self.run.as_ref().is_some_and(|run| run.up) {
            let edits = vec![HostsEdit::Unlink(alias.to_owned())];
            self.runtime().edit_resolution(&self.definition.id, edits, false).await?;
        }
        Ok(())
    }

    /// Changes its name. The caller has made sure that it is free.
    pub(super) async fn rename(&mut self, name: String) -> Result<(), ApiError> {
        let before = std::mem::replace(&mut self.definition.name, name.clone());
        let saved = self.definitions().save(&self.definition);
        let renamed = match saved {
            Ok(()) => match self.runtime().rename(&self.definition.id, &name).await {
                // It has never been started.
                Ok(()) | Err(RuntimeError::NoSuchContainer(_)) => Ok(()),
                Err(error) => Err(error.into()),
            },
            Err(error) => Err(error),
        };
        if renamed.is_err() {
            self.definition.name = before;
            self.keep();
        } else if let Some(run) = self.run.as_ref().filter(|run| run.has_sandbox && run.up) {
            // Local networks resolve the new name at once.
            let workload = Workload { name: self.definition.name.clone(), ..(*run.workload).clone() };
            if let Err(error) = self.rewire(workload).await {
                tracing::warn!(container = %self.definition.id, %error, "the container is found by its new name after its next start");
            }
        }
        self.show();
        renamed
    }

    /// Changes resource limits and restart policy.
    pub(super) async fn update(&mut self, update: DefinitionUpdate) -> Result<(), ApiError> {
        let mut wanted = self.definition.clone();
        let limits = &mut wanted.limits;
        limits.nano_cpus = update.nano_cpus.unwrap_or(limits.nano_cpus);
        limits.memory_bytes = update.memory_bytes.unwrap_or(limits.memory_bytes);
        limits.pids = update.pids.unwrap_or(limits.pids);
        wanted.spec.machine.shares = wanted.spec.machine.shares.updated(&update.shares);
        if let Some(restart) = update.restart {
            if wanted.auto_remove {
                return Err(ApiError::invalid(
                    "Restart policy cannot be updated because AutoRemove is enabled for the container",
                ));
            }
            wanted.restart = restart;
        }
        let object = format!("container {}", wanted.name);
        proto::rules::resources(&object, &wanted.limits, &Default::default())?;
        let (before, after) = (&self.definition.spec.machine.shares, &wanted.spec.machine.shares);
        let both = u64::try_from(after.memory_and_swap).unwrap_or_default();
        if update.shares.memory_and_swap == 0 && both != 0 && both < wanted.limits.memory_bytes {
            return Err(ApiError::conflict(
                "Memory limit should be smaller than already set memoryswap limit, update the memoryswap at the same time",
            ));
        }
        proto::rules::shares(&object, after, &wanted.limits)?;
        if wanted.limits != self.definition.limits || before != after {
            match self.runtime().limit(&self.definition.id, wanted.limits, after).await {
                Ok(()) | Err(RuntimeError::NoSuchContainer(_)) => {}
                Err(error) => {
                    // Undo the limits that were already set.
                    let _ = self.runtime().limit(&self.definition.id, self.definition.limits, before).await;
                    return Err(error.into());
                }
            }
        }
        self.definitions().save(&wanted)?;
        self.definition = wanted;
        self.show();
        Ok(())
    }
}
