//! Containers started by hand.

use node::containers::Definition;
use proto::{
    error::ApiError,
    model::{ContainerId, LogDriver},
    pb,
};

use super::Local;

impl Local {
    /// Finds a container started by hand.
    ///
    /// # Errors
    /// There is none, or it belongs to a task.
    pub fn by_hand(&self, key: &str) -> Result<ContainerId, ApiError> {
        if let Some(id) = self.daemon.containers.find(key) {
            return Ok(id);
        }
        // Containers of tasks can be inspected but not controlled.
        match self.daemon.runtime.find(key) {
            Ok(id) => Err(ApiError::precondition(format!(
                "container {} is a task of a service, and the managers would replace it",
                id.short()
            ))
            .help("change the service instead: rnctl service scale, update or rm")),
            Err(error) => Err(error.into()),
        }
    }

    /// Creates a container from an image that is present, and returns its id.
    ///
    /// # Errors
    /// The image is missing, the name is taken, or the definition is invalid.
    pub fn create_container(&self, wanted: pb::ContainerDefinition) -> Result<ContainerId, ApiError> {
        let mut definition = Definition::try_from(pb::ContainerDefinition { id: String::new(), ..wanted })?;
        definition.check()?;
        // Applies the daemon's default log driver and its options.
        LogDriver::effective(definition.spec.log_driver.as_ref(), &self.daemon.context.config.log_driver)
            .check()?;
        // The image is present, so credentials are no longer needed.
        definition.spec.pull_auth = None;
        self.daemon.runtime.images.store.resolve(&definition.spec.image)?;
        let (id, _) = self.daemon.containers.create(definition)?;
        Ok(id)
    }
}
