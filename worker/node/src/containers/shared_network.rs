//! Sharing another container's network (`--network container:NAME`): its namespace, host name and files in `/etc`.
//!
//! If the other container stops, only the loopback interface remains. When it starts again, it gets the namespace that this
//! container is still in ([`guest`]), so both have a network again.

use std::{path::PathBuf, sync::Arc};

use async_trait::async_trait;
use proto::{
    error::ApiError,
    model::{ContainerId, Workload, WorkloadId},
};
use runtime::{Container, Runtime};

use super::Containers;
use crate::tasks::{Network, NetworkError, TaskNetwork};

/// See the module.
pub(super) struct OthersNetwork {
    containers: Containers,
    /// Name or id.
    other: String,
}

/// A process in the network namespace of this container's previous run: that of a container which shares the network and
/// still runs.
pub(crate) fn guest(runtime: &dyn Runtime, container: &ContainerId) -> Option<i32> {
    let all = runtime.list();
    let netns = all.iter().find(|c| c.record.id == *container)?.record.netns.clone()?;
    let others = all.iter().filter(|c| c.record.id != *container && c.record.netns.as_ref() == Some(&netns));
    others.filter_map(|c| c.state.pid()).next()
}

impl OthersNetwork {
    pub(super) fn new(containers: Containers, other: String) -> Self {
        Self { containers, other }
    }

    async fn other(&self, own: &ContainerId) -> Result<Container, NetworkError> {
        if self.containers.find(&self.other).as_ref() == Some(own) {
            return Err(NetworkError::Joining(ApiError::invalid("cannot join own network namespace")));
        }
        self.containers.to_join("network", &self.other).await.map_err(NetworkError::Joining)
    }
}

#[async_trait]
impl Network for OthersNetwork {
    async fn up(&self, _: &Arc<Workload>, container: &ContainerId) -> Result<TaskNetwork, NetworkError> {
        let Container { record, state, .. } = self.other(container).await?;
        // The file belongs to that container, which may itself share another's network. The namespace of its process is
        // always right.
        let netns = record.netns.map(|path| match state.pid() {
            Some(pid) if !path.exists() => PathBuf::from(format!("/proc/{pid}/ns/net")),
            _ => path,
        });
        let shared = runtime::SharedNetwork {
            container: record.shares_with.unwrap_or(record.id),
            hostname: record.hostname,
        };
        Ok(TaskNetwork { netns, shared: Some(shared), ..TaskNetwork::default() })
    }

    async fn created(&self, _: &Arc<Workload>, _: &ContainerId) {}

    async fn adopt(&self, _: &Arc<Workload>, _: &ContainerId) -> Result<TaskNetwork, NetworkError> {
        Ok(TaskNetwork::default())
    }

    async fn down(&self, _: &WorkloadId) {}
}
