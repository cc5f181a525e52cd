//! Lists containers, and tells their sizes, paths and use of resources.

use std::time::Duration;

use futures::{Stream, stream};
use proto::{
    error::ApiError,
    model::{ContainerId, ContainerPaths, ContainerUsage, ContainerView},
};
use tokio::time::{Instant, sleep_until};

use super::{Containers, no_such, view::Viewer};
use crate::disk_usage::size_of_dir;

const STATS_INTERVAL: Duration = Duration::from_secs(1);

/// What a container uses; nothing while it does not run.
#[derive(Debug, Default)]
pub struct UsageSample {
    /// The container's name, which may change between samples.
    pub name: String,
    /// The counters now.
    pub now: Option<ContainerUsage>,
    /// Those of the previous sample.
    pub before: Option<ContainerUsage>,
}

impl Containers {
    /// All containers, newest first.
    pub async fn list(&self, with_size: bool) -> Vec<ContainerView> {
        let mut all = Viewer::new(self).all();
        for container in all.iter_mut().filter(|_| with_size) {
            container.size = Some(self.size(container).await);
        }
        all
    }

    /// One container, without its size.
    pub fn inspect(&self, id: &ContainerId) -> Result<ContainerView, ApiError> {
        Viewer::new(self).one(self.status(id).ok().as_deref(), self.in_runtime(id)).ok_or_else(|| no_such(id))
    }

    /// Bytes of a container's own files, and of these together with its image.
    pub async fn size(&self, container: &ContainerView) -> (u64, u64) {
        let runtime = &self.0.runtime;
        let image = runtime.images.store.resolve(&container.image_id).map_or(0, |image| image.size);
        let written = size_of_dir(runtime.written_dir(&container.definition.id)).await;
        (written, written.saturating_add(image))
    }

    /// Where a container's files are.
    pub fn paths(&self, id: &ContainerId) -> ContainerPaths {
        let Ok(detail) = self.0.runtime.inspect(id) else { return ContainerPaths::default() };
        // A container that shares another's network also uses its files.
        let owner = detail.container.record.shares_with.as_ref().unwrap_or(id);
        let etc = detail.log_path.parent().map(|dir| dir.with_file_name(owner.as_str()));
        ContainerPaths { log: detail.log_path, upper: detail.rootfs_path, etc }
    }

    /// Samples a container's use of resources now and then each second, until it is removed.
    pub fn stats(&self, id: ContainerId) -> impl Stream<Item = UsageSample> + Send + use<> {
        stream::unfold((self.clone(), id, None, Instant::now()), |(this, id, before, at)| async move {
            sleep_until(at).await;
            let name = this.inspect(&id).ok()?.definition.name;
            let now = this.0.runtime.usage(&id).await.ok().flatten();
            let next = (this, id, now.clone(), Instant::now() + STATS_INTERVAL);
            Some((UsageSample { name, now, before }, next))
        })
    }
}
