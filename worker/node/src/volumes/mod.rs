//! Volumes. `moves`: this node's part in moving them. `transfer`: how their files get from one node to
//! another.

mod moves;
mod transfer;

use std::{sync::Arc, time::Duration};

use concurrency::blocking;
use image::{Chunks, Pieces};
use proto::{
    error::ApiError,
    model::{ContainerId, Event, EventKind, LocalVolumes, Mount, Volume},
};
use runtime::{RuntimeError, ShimRuntime};
use tokio::sync::broadcast::error::RecvError;

pub use self::moves::Moves;
use crate::{containers::Containers, disk_usage::size_of_dir};

/// The volumes of this machine.
pub struct Volumes {
    runtime: Arc<ShimRuntime>,
    containers: Containers,
    moves: Arc<Moves>,
}

impl Volumes {
    pub(crate) fn new(runtime: Arc<ShimRuntime>, containers: Containers) -> Self {
        Self { moves: Arc::new(Moves::new(runtime.volumes.clone())), runtime, containers }
    }

    /// The moves that this node takes part in.
    pub fn moves(&self) -> &Arc<Moves> {
        &self.moves
    }

    /// All volumes, and warnings about plugins that do not answer.
    pub async fn list(&self) -> Result<(Vec<Volume>, Vec<String>), ApiError> {
        Ok(self.runtime.volumes.list().await?)
    }

    /// Tells which volumes have their data on this machine, now and after each change.
    pub async fn follow_local(&self, tell: impl Fn(LocalVolumes)) {
        let is_change =
            |e: &Event| e.kind == EventKind::Volume && ["create", "destroy"].contains(&e.action.as_str());
        loop {
            // Anew each time: the list covers all events so far.
            let (_, mut events) = self.runtime.events().subscribe(u64::MAX);
            match blocking(|| self.runtime.volumes.local()) {
                Ok(volumes) => tell(LocalVolumes::of(volumes)),
                Err(error) => tracing::warn!(%error, "cannot list the volumes for the managers"),
            }
            loop {
                match events.recv().await {
                    Ok(event) if !is_change(&event) => {}
                    Ok(_) | Err(RecvError::Lagged(_)) => break,
                    Err(RecvError::Closed) => return,
                }
            }
            // Containers often come in bursts.
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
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
        self.containers.remove_obsolete_users(name).await;
        match self.runtime.volumes.remove(name, force).await {
            Err(RuntimeError::NoSuchVolume(_)) if force => Ok(()),
            removed => Ok(removed?),
        }
    }

    /// A volume's files as a tar.
    pub async fn export(&self, name: &str) -> Result<Pieces, ApiError> {
        Ok(self.runtime.volumes.export(name).await?)
    }

    /// Fills a new or empty volume from a tar, completely or not at all.
    pub async fn import(&self, name: &str, archive: Chunks) -> Result<(), ApiError> {
        let volumes = self.runtime.volumes.clone();
        let name = name.to_owned();
        // It has to clean up even if the client is gone.
        let imported = tokio::spawn(async move { volumes.import(&name, archive).await }).await;
        Ok(imported.map_err(RuntimeError::from)??)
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
