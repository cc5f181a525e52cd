//! Volumes.

use std::sync::Arc;

use concurrency::blocking;
use proto::{
    error::ApiError,
    model::{ContainerId, Event, EventKind, Mount, Volume},
};
use runtime::{RuntimeError, ShimRuntime};

use crate::disk_usage::size_of_dir;

/// The volumes of this machine.
pub struct Volumes {
    pub(crate) runtime: Arc<ShimRuntime>,
}

impl Volumes {
    /// All volumes, and warnings about plugins that do not answer.
    pub async fn list(&self) -> Result<(Vec<Volume>, Vec<String>), ApiError> {
        Ok(self.runtime.volumes.list().await?)
    }

    /// The volume with this name.
    pub async fn get(&self, name: &str) -> Result<Volume, ApiError> {
        Ok(self.runtime.volumes.get(name).await?)
    }

    /// The volume plugins that have answered since the daemon started.
    pub fn plugins(&self) -> Vec<String> {
        self.runtime.volumes.plugins()
    }

    /// Creates the volume that a mount describes; an anonymous one if it has no source.
    pub async fn create(&self, mut wanted: Mount) -> Result<Volume, ApiError> {
        if wanted.source.is_empty() {
            wanted.source = ContainerId::random().to_string();
            wanted.set_anonymous();
        }
        Ok(self.runtime.volumes.create(&wanted).await?)
    }

    /// Removes a volume that no container uses. With `force`, a missing one is no error, and one whose plugin fails is
    /// forgotten.
    pub async fn remove(&self, name: &str, force: bool) -> Result<(), ApiError> {
        match self.runtime.volumes.remove(name, force).await {
            Err(RuntimeError::NoSuchVolume(_)) if force => Ok(()),
            removed => Ok(removed?),
        }
    }

    /// The `selected` volumes of the driver `local` with their sizes.
    pub async fn sizes(&self, selected: impl Fn(&Volume) -> bool) -> Result<Vec<(Volume, u64)>, ApiError> {
        let mut sizes = Vec::new();
        for volume in blocking(|| self.runtime.volumes.local())?.into_iter().filter(selected) {
            let size = size_of_dir(volume.path.clone()).await;
            sizes.push((volume, size));
        }
        Ok(sizes)
    }

    /// Removes the `selected` volumes that no container uses, as far as they are plain directories. Returns their names
    /// and their total size.
    pub async fn prune(&self, selected: impl Fn(&Volume) -> bool) -> Result<(Vec<String>, u64), ApiError> {
        let (mut removed, mut reclaimed) = (Vec::new(), 0);
        for (volume, size) in
            self.sizes(|volume| volume.is_plain() && volume.users.is_empty() && selected(volume)).await?
        {
            // Skips volumes that were taken into use meanwhile.
            if self.remove(&volume.name, false).await.is_ok() {
                reclaimed += size;
                removed.push(volume.name);
            }
        }
        self.runtime
            .events()
            .publish(Event::local(EventKind::Volume, "prune", "").with("reclaimed", reclaimed));
        Ok((removed, reclaimed))
    }
}
