//! Keeps a container's stored definition up to date.

use std::time::Duration;

use proto::error::ApiError;
use tokio::time::Instant;

use super::ContainerController;

/// Delay before a failed write is repeated.
const RETRY: Duration = Duration::from_secs(1);

/// The definition on disk is out of date.
pub(super) struct Unsaved {
    pub(super) error: ApiError,
    pub(super) retry: Instant,
}

impl ContainerController {
    /// Stores the definition after a change that cannot be refused. A failed write is shown in the container's status, and
    /// repeated until it succeeds.
    pub(super) fn keep(&mut self) {
        let error = self.definitions().save(&self.definition).err();
        if let (Some(error), None) = (&error, &self.unsaved) {
            tracing::error!(container = %self.definition.id, %error, "cannot store a container's definition; trying again");
        }
        self.unsaved = error.map(|error| Unsaved { error, retry: Instant::now() + RETRY });
    }

    /// Whether the last change is on disk.
    pub(super) fn kept(&self) -> Result<(), ApiError> {
        self.unsaved.as_ref().map_or(Ok(()), |unsaved| Err(unsaved.error.clone()))
    }

    /// The answer to a user who has stopped it. It is stopped in any case, since it may be what fills the disk.
    pub(super) fn stop_kept(&self) -> Result<(), ApiError> {
        self.kept().map_err(|error| {
            ApiError::internal(format!(
                "container {} was stopped, but that is not on disk yet, so the next daemon may start it again: {}",
                self.definition.name, error.message
            ))
            .help("free some space, and the daemon stores it by itself; or remove the container")
        })
    }
}
