//! Changes the container's definition, and keeps it on disk.

use std::time::Duration;

use proto::{
    error::ApiError,
    model::{Definition, DefinitionUpdate, Workload},
};
use runtime::RuntimeError;
use tokio::time::Instant;

use super::ContainerController;

/// Delay before a failed write is repeated.
const SAVE_RETRY: Duration = Duration::from_secs(1);

/// The definition on disk is out of date.
pub(super) struct Unsaved {
    error: ApiError,
    pub(super) retry: Instant,
}

impl ContainerController {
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
            self.save();
        } else if let Some(run) = self.run.as_ref().filter(|run| run.up && self.definition.has_sandbox()) {
            let swarm = run.swarm.clone();
            let workload = Workload { name: self.definition.name.clone(), ..(*run.workload).clone() };
            if let Err(error) = self.rewire(workload).await {
                tracing::warn!(container = %self.definition.id, %error, "the container is found by its new name after its next start");
            } else if let Some((swarm, container)) = swarm.zip(self.staying()) {
                self.supervise_anew(swarm, container);
            }
        }
        self.publish_status();
        renamed
    }

    /// Changes resource limits and restart policy.
    pub(super) async fn update(&mut self, update: DefinitionUpdate) -> Result<(), ApiError> {
        let wanted = self.definition.updated(&update)?;
        let (before, after) = (&self.definition.spec.machine.shares, &wanted.spec.machine.shares);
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
        self.redefine(wanted)
    }

    /// Replaces the definition, if the new one can be stored.
    pub(super) fn redefine(&mut self, wanted: Definition) -> Result<(), ApiError> {
        self.definitions().save(&wanted)?;
        self.definition = wanted;
        self.publish_status();
        Ok(())
    }

    /// Stores the definition after a change that cannot be refused. A failed write is shown in the
    /// container's status, and repeated until it succeeds.
    pub(super) fn save(&mut self) {
        let error = self.definitions().save(&self.definition).err();
        if let (Some(error), None) = (&error, &self.unsaved) {
            tracing::error!(container = %self.definition.id, %error, "cannot store a container's definition; trying again");
        }
        self.unsaved = error.map(|error| Unsaved { error, retry: Instant::now() + SAVE_RETRY });
    }

    /// Whether the last change is on disk.
    pub(super) fn saved(&self) -> Result<(), ApiError> {
        self.unsaved.as_ref().map_or(Ok(()), |unsaved| Err(unsaved.error.clone()))
    }

    /// The answer to a user who has stopped it. It is stopped in any case, since it may be what fills the
    /// disk.
    pub(super) fn stop_saved(&self) -> Result<(), ApiError> {
        self.saved().map_err(|error| {
            ApiError::internal(format!(
                "container {} was stopped, but that is not on disk yet, so the next daemon may start it again: {}",
                self.definition.name, error.message
            ))
            .help("free some space, and the daemon stores it by itself; or remove the container")
        })
    }
}
