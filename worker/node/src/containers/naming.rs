//! Gives containers their names, each of which has one holder.

use proto::{error::ApiError, model::ContainerId, rules::definition::check_name};
use runtime::Runtime;

use super::{Containers, controller::ContainerCommand};

impl Containers {
    /// The container with this name.
    pub(super) fn holder(&self, name: &str) -> Option<ContainerId> {
        let defined = self
            .table()
            .iter()
            .find(|(_, h)| h.seen.borrow().definition.name == name)
            .map(|(id, _)| id.clone());
        defined.or_else(|| {
            self.0.runtime.list().into_iter().find(|c| c.record.name == name).map(|c| c.record.id)
        })
    }

    /// Renames a container.
    ///
    /// # Errors
    /// The name is invalid or taken.
    pub async fn rename(&self, id: &ContainerId, name: &str) -> Result<(), ApiError> {
        let name = name.strip_prefix('/').unwrap_or(name);

        let before = self.status(id)?.definition.name.clone();
        if name.is_empty() {
            return Err(ApiError::invalid("Neither old nor new names may be empty"));
        }
        if name == before {
            return Err(ApiError::invalid("Renaming a container with the same name as its current name"));
        }
        check_name(name)?;
        {
            let mut naming = self.0.naming.lock();
            if let Some(holder) = naming.get(name).cloned().or_else(|| self.holder(name)) {
                return Err(name_taken(name, &holder));
            }
            naming.insert(name.to_owned(), id.clone());
        }
        let renamed = self.send(id, |reply| ContainerCommand::Rename(name.to_owned(), reply)).await;
        self.0.naming.lock().remove(name);
        renamed??;
        self.publish(id, "rename", &[("oldName", &format!("/{before}"))]);
        Ok(())
    }
}

/// The error if the name is taken.
pub(super) fn name_taken(name: &str, holder: &ContainerId) -> ApiError {
    ApiError::conflict(format!(
        "Conflict. The container name {name:?} is already in use by container \"{holder}\". You have to remove (or rename) that \
         container to be able to reuse that name."
    ))
}
