//! Containers in the network and process namespaces of another, their target. One lasts as long as its client and its target.

use futures::future::BoxFuture;
use proto::{
    error::{ApiError, Kind},
    model::{
        ContainerId, CreateOptions, Definition, EndpointSettings, LogDriver, MachineNamespace, NO_LOG,
        OF_CONTAINER,
    },
};
use runtime::{Runtime, SUBREAPER_ANNOTATION};
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{Containers, Created, StopOptions, Until};

/// The label of such a container. Its value is the target's id.
const TARGET_LABEL: &str = "rn.debug.target";

/// A container that is removed when this is dropped.
pub struct DebugContainer {
    /// Its id, and warnings for the user.
    pub created: Created,
    held: DropGuard,
    removal: JoinHandle<()>,
}

impl DebugContainer {
    /// Removes it, and returns when it is gone.
    pub async fn remove(self) {
        drop(self.held);
        // The task fails only if the daemon is ending.
        let _ = self.removal.await;
    }
}

pub(super) fn is_debug(definition: &Definition) -> bool {
    definition.spec.labels.contains_key(TARGET_LABEL)
}

impl Containers {
    /// Creates a container in the namespaces of `target`, without starting it.
    ///
    /// # Errors
    /// The target does not run, or like [`Containers::create`].
    pub async fn create_debug(
        &self,
        target: &ContainerId,
        definition: Definition,
        options: CreateOptions,
    ) -> Result<DebugContainer, ApiError> {
        let target_ended = self.ending(target, Until::NotRunning)?;
        self.to_join("network", target.as_str()).await?;
        let created = self.create(beside(target, definition), options)?;
        let released = CancellationToken::new();
        let removal = self.clone().discard_after(created.id.clone(), released.clone(), target_ended);
        Ok(DebugContainer { created, held: released.drop_guard(), removal: tokio::spawn(removal) })
    }

    /// Whether a container's program runs, or is paused.
    pub fn is_running(&self, id: &ContainerId) -> bool {
        self.0.runtime.is_running(id)
    }

    async fn discard_after(
        self,
        id: ContainerId,
        released: CancellationToken,
        target_ended: BoxFuture<'static, i32>,
    ) {
        // The kernel kills it with its target only if the process namespace is the target's own.
        released.run_until_cancelled(target_ended).await;
        self.discard(id).await;
    }

    /// Stops it first, so that its subreaper leaves no process to the target.
    pub(super) async fn discard(self, id: ContainerId) {
        // If this fails, the removal kills it.
        let _ = self.stop(&id, StopOptions::default()).await;
        if let Err(error) = self.remove_with_volumes(&id, true).await
            && error.kind != Kind::NotFound
        {
            tracing::warn!(container = %id, %error, "cannot remove a debug container");
        }
    }
}

/// Changes a definition to that of a debug container.
fn beside(target: &ContainerId, mut definition: Definition) -> Definition {
    let network = format!("{OF_CONTAINER}{target}");
    definition.networks = vec![EndpointSettings { network, ..EndpointSettings::default() }];
    definition.auto_remove = true;
    let spec = &mut definition.spec;
    spec.machine.joined.insert(MachineNamespace::Pid, target.to_string());
    spec.labels.insert(TARGET_LABEL.into(), target.to_string());
    spec.annotations.insert(SUBREAPER_ANNOTATION.into(), "true".into());
    // The subreaper would pass another signal, such as the image's, on to the program.
    spec.stop_signal = "SIGTERM".into();
    // Captured packets must reach neither the node's disk nor its log server.
    spec.log_driver = Some(LogDriver { name: NO_LOG.into(), ..LogDriver::default() });
    definition
}
