//! Volumes.

use std::{collections::BTreeMap, sync::Arc};

use concurrency::blocking;
use proto::{
    error::ApiError,
    model::{ContainerId, Volume},
};
use runtime::{RuntimeError, ShimRuntime};

use crate::disk_usage::size_of_dir;

/// The volumes of this machine.
pub struct Volumes {
    pub(crate) runtime: Arc<ShimRuntime>,
}

impl Volumes {
    /// All volumes.
    pub fn list(&self) -> Result<Vec<Volume>, ApiError> {
        Ok(blocking(|| self.runtime.volumes.list())?)
    }

    /// The volume with this name.
    pub fn get(&self, name: &str) -> Result<Volume, ApiError> {
        Ok(blocking(|| self.runtime.volumes.get(name))?)
    }

    /// Creates a volume; an anonymous one if the name is empty.
    pub fn create(
        &self,
        name: String,
        labels: BTreeMap<String, String>,
        options: BTreeMap<String, String>,
    ) -> Result<Volume, ApiError> {
        let name = if name.is_empty() { ContainerId::random().to_string() } else { name };
        Ok(blocking(|| self.runtime.volumes.create(&name, labels, options))?)
    }

    /// Removes a volume that no container uses. With `force`, a missing one is no error.
    pub async fn remove(&self, name: &str, force: bool) -> Result<(), ApiError> {
        match self.runtime.volumes.remove(name).await {
            Err(RuntimeError::NoSuchVolume(_)) if force => Ok(()),
            removed => Ok(removed?),
        }
    }

    /// The `selected` volumes with their sizes.
    pub async fn sizes(&self, selected: impl Fn(&Volume) -> bool) -> Result<Vec<(Volume, u64)>, ApiError> {
        let mut sizes = Vec::new();
        for volume in self.list()?.into_iter().filter(selected) {
            let size = size_of_dir(volume.path.clone()).await;
            sizes.push((volume, size));
        }
        Ok(sizes)
    }

    /// Removes the `selected` volumes that no container uses. Returns their names and their total size.
    pub async fn prune(&self, selected: impl Fn(&Volume) -> bool) -> Result<(Vec<String>, u64), ApiError> {
        let (mut removed, mut reclaimed) = (Vec::new(), 0);
        for (volume, size) in self.sizes(|volume| volume.users.is_empty() && selected(volume)).await? {
            // Skips volumes that were taken into use meanwhile.
            if self.remove(&volume.name, false).await.is_ok() {
                reclaimed += size;
                removed.push(volume.name);
            }
        }
        Ok((removed, reclaimed))
    }
}
