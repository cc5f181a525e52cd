//! Networks of containers that need no sandbox from the reconciler: the host's network, and none.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use kernel::{Kernel, Step};
use proto::model::{ContainerId, Workload, WorkloadId};
use runtime::{NameServers, Runtime};

use super::guest;
use crate::tasks::{Network, NetworkError, TaskNetwork};

/// The host's network.
pub(super) struct OwnNetwork;

/// Its `/etc/resolv.conf` lists the machine's name servers, although it cannot reach them.
fn isolated(netns: PathBuf) -> TaskNetwork {
    TaskNetwork {
        netns: Some(netns),
        name_servers: NameServers::Machine { ipv6: false },
        ..TaskNetwork::default()
    }
}

#[async_trait]
impl Network for OwnNetwork {
    async fn up(&self, _: &Arc<Workload>, _: &ContainerId) -> Result<TaskNetwork, NetworkError> {
        Ok(TaskNetwork::default())
    }

    async fn created(&self, _: &Arc<Workload>, _: &ContainerId) {}

    async fn adopt(&self, _: &Arc<Workload>, _: &ContainerId) -> Result<TaskNetwork, NetworkError> {
        Ok(TaskNetwork::default())
    }

    async fn down(&self, _: &WorkloadId) {}
}

/// No network: each container gets a namespace with only a loopback interface. Kept in a separate directory, because the
/// reconciler removes namespaces that it does not know.
#[derive(Clone)]
pub struct NoNetwork {
    kernel: Arc<dyn Kernel>,
    runtime: Arc<dyn Runtime>,
    dir: PathBuf,
}

impl NoNetwork {
    /// Keeps the namespaces in `dir`.
    pub fn new(kernel: Arc<dyn Kernel>, runtime: Arc<dyn Runtime>, dir: PathBuf) -> Self {
        Self { kernel, runtime, dir }
    }

    fn path(&self, workload: &WorkloadId) -> PathBuf {
        self.dir.join(workload.to_string())
    }

    /// Removes the namespaces of containers that no longer exist. Blocks.
    pub(super) fn sweep(&self, is_there: impl Fn(&str) -> bool) {
        for entry in fs::read_dir(&self.dir).into_iter().flatten().flatten() {
            if !entry.file_name().to_str().is_some_and(&is_there) {
                self.delete(&entry.path());
            }
        }
    }

    fn delete(&self, path: &Path) {
        if let Err(error) = self.kernel.execute(&Step::DeleteNetns { path: path.to_owned() }) {
            tracing::warn!(path = %path.display(), %error, "cannot remove a network namespace");
        }
    }
}

#[async_trait]
impl Network for NoNetwork {
    async fn up(
        &self,
        workload: &Arc<Workload>,
        container: &ContainerId,
    ) -> Result<TaskNetwork, NetworkError> {
        let guest = guest(self.runtime.as_ref(), container);
        let (kernel, dir, path) = (self.kernel.clone(), self.dir.clone(), self.path(&workload.id));
        let made = tokio::task::spawn_blocking(move || {
            fs::create_dir_all(&dir).map_err(|error| error.to_string())?;
            // The loopback interface is up.
            let step = match guest {
                Some(pid) => Step::AttachNetns { path: path.clone(), pid },
                None => Step::CreateNetns { path: path.clone() },
            };
            kernel.execute(&step).map(|()| path).map_err(|error| error.to_string())
        });
        let path = made
            .await
            .map_err(|e| NetworkError::Namespace(e.to_string()))?
            .map_err(NetworkError::Namespace)?;
        Ok(isolated(path))
    }

    async fn created(&self, _: &Arc<Workload>, _: &ContainerId) {}

    async fn adopt(&self, workload: &Arc<Workload>, _: &ContainerId) -> Result<TaskNetwork, NetworkError> {
        Ok(isolated(self.path(&workload.id)))
    }

    async fn down(&self, workload: &WorkloadId) {
        let (this, path) = (self.clone(), self.path(workload));
        let _ = tokio::task::spawn_blocking(move || {
            if path.exists() {
                this.delete(&path);
            }
        })
        .await;
    }
}
