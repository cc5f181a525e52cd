//! The files of containers, whether they run, have ended or were never started.

use std::sync::Arc;

use image::{Chunks, Pieces};
use proto::{
    error::ApiError,
    model::{Change, ContainerId, ContainerSpec, PathStat},
};
use runtime::ShimRuntime;

use crate::containers::Containers;

/// How an archive is unpacked.
pub struct WriteOptions {
    /// Refuse to replace a directory by a file, or the reverse.
    pub keep_kinds: bool,
    /// Give the files to the container's user.
    pub chown: bool,
}

/// Copies files to and from containers, as tar archives.
pub struct Files {
    pub(crate) runtime: Arc<ShimRuntime>,
    pub(crate) containers: Containers,
}

impl Files {
    /// What is at a path.
    pub async fn stat(&self, id: &ContainerId, path: &str) -> Result<PathStat, ApiError> {
        Ok(self.runtime.files.stat(id, self.spec(id).as_ref(), path).await?)
    }

    /// A file or a directory.
    pub async fn read(&self, id: &ContainerId, path: &str) -> Result<(PathStat, Pieces), ApiError> {
        let read = self.runtime.files.read(id, self.spec(id).as_ref(), path).await?;
        self.containers.publish(id, "archive-path", &[]);
        Ok(read)
    }

    /// Unpacks an archive into a directory.
    pub async fn write(
        &self,
        id: &ContainerId,
        dir: &str,
        archive: Chunks,
        how: WriteOptions,
    ) -> Result<(), ApiError> {
        self.runtime.files.write(id, self.spec(id).as_ref(), dir, archive, how.keep_kinds, how.chown).await?;
        self.containers.publish(id, "extract-to-dir", &[]);
        Ok(())
    }

    /// The whole root file system.
    pub async fn export(&self, id: &ContainerId) -> Result<Pieces, ApiError> {
        let pieces = self.runtime.files.export(id, self.spec(id).as_ref()).await?;
        self.containers.publish(id, "export", &[]);
        Ok(pieces)
    }

    /// What differs from the image.
    pub async fn changes(&self, id: &ContainerId) -> Result<Vec<Change>, ApiError> {
        Ok(self.runtime.files.changes(id).await?)
    }

    /// From this the runtime prepares the files of a container that was never started.
    fn spec(&self, id: &ContainerId) -> Option<ContainerSpec> {
        self.containers.watch(id).map(|status| status.borrow().definition.spec.clone())
    }
}
