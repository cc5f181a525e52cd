//! Sharing another container's network (`--network container:NAME`): its namespace, host name and files in `/etc`.
//!
//! If the other container stops, only the loopback interface remains. When it starts again, it gets the namespace that this
//! container is still in ([`guest`]), so both have a network again.

use std::{path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use proto::model::{ContainerId, Workload, WorkloadId};
use runtime::{Container, ContainerState, Runtime};
use tokio::time::timeout;

use super::Containers;
use crate::tasks::{Network, NetworkError, TaskNetwork};

/// How long to wait for a container that is about to run.
const ON_ITS_WAY: Duration = Duration::from_secs(10);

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

impl Containers {
    /// Any container on this machine, including those of tasks, by id, name or unique id prefix.
    pub(super) fn any(&self, key: &str) -> Option<Container> {
        let all = self.0.runtime.list();
        let id = self.find(key).or_else(|| {
            let exact = all.iter().find(|c| c.record.id.as_str() == key || c.record.name == key);
            let mut begins = all.iter().filter(|c| !key.is_empty() && c.record.id.as_str().starts_with(key));
            let only = || begins.next().filter(|_| begins.next().is_none());
            exact.or_else(only).map(|c| c.record.id.clone())
        })?;
        all.into_iter().find(|c| c.record.id == id)
    }

    /// A container whose namespace another one is to join. Waits a moment if it is about to run.
    ///
    /// # Errors
    /// It does not run. Docker's message.
    pub(super) async fn to_join(&self, kind: &str, key: &str) -> Result<Container, String> {
        let known = self.find(key);
        if let Some(id) = &known {
            self.on_its_way(id).await;
        }
        let not_running = |name: &str, state: &str| {
            format!("cannot join {kind} namespace of a non running container: container {name} is {state}")
        };
        let Some(other) = self.any(key) else {
            let name = known.as_ref().and_then(|id| self.watch(id));
            return Err(match name {
                // Created but never started.
                Some(seen) => not_running(&seen.borrow().definition.name, "created"),
                None => format!("joining {kind} namespace of container: No such container: {key}"),
            });
        };
        match other.state {
            ContainerState::Running { .. } => Ok(other),
            ref state => Err(not_running(&other.record.name, state.as_str())),
        }
    }

    /// Waits for a container that is about to run, because the daemon has just started or by its restart policy.
    pub(super) async fn on_its_way(&self, id: &ContainerId) {
        let Some(mut seen) = self.watch(id) else { return };
        let runs = || {
            let state = self.0.runtime.watch(id).map(|state| state.borrow().clone());
            matches!(state, Ok(ContainerState::Running { .. }))
        };
        let _ = timeout(ON_ITS_WAY, seen.wait_for(|seen| seen.idle || runs())).await;
    }
}

impl OthersNetwork {
    pub(super) fn new(containers: Containers, other: String) -> Self {
        Self { containers, other }
    }

    async fn other(&self, own: &ContainerId) -> Result<Container, NetworkError> {
        if self.containers.find(&self.other).as_ref() == Some(own) {
            return Err(NetworkError::Joining("cannot join own network namespace".to_owned()));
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
