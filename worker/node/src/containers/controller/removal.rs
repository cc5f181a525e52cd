//! Removing a container.

use std::{collections::BTreeSet, time::Duration};

use proto::error::{ApiError, Reason};
use runtime::RuntimeError;
use tokio::time::timeout;

use super::{
    super::{disk, is_alive},
    ContainerController,
};

/// How long the removal waits for the container to end.
const REMOVAL: Duration = Duration::from_secs(30);

impl ContainerController {
    /// Removes the container and its files. If it runs, only with `force`.
    pub(super) async fn remove(&mut self, force: bool) -> Result<(), ApiError> {
        let alive = self.runtime_container().is_some_and(|c| is_alive(&c.state));
        let running = alive || self.run.is_some() || self.attaching.is_some();
        if !force && (running || self.starts_again()) {
            let how = if running { "running" } else { "restarting" };
            return Err(ApiError::conflict(format!(
                "cannot remove container {:?}: container is {how}: stop the container before removing or force remove",
                self.definition.name
            ))
            .because(if running { Reason::ContainerRunning } else { Reason::ContainerRestarting })
            .help(format!(
                "stop it (rnctl stop {0}), or remove it anyway: rnctl rm -f {0}",
                self.definition.name
            )));
        }
        (self.definition.stopped, self.again) = (true, None);
        self.cancel("was removed");
        if alive {
            // It may have ended by itself at this moment.
            let _ = self.runtime().signal(&self.definition.id, libc::SIGKILL).await;
        }
        if let Some(mut run) = self.run.take() {
            run.desired.send_replace(None);
            if timeout(REMOVAL, &mut run.actor).await.is_err() {
                tracing::warn!(container = %self.definition.id, "the container's supervisor does not stop");
            }
            while let Ok(status) = run.statuses.try_recv() {
                run.forward(status);
            }
            run.reported().await;
            self.definition.task = None;
        }
        self.release_task("its container has been removed");
        self.leave_networks();
        // Before those who wait for its removal remove its volumes too.
        self.runtime().claim_volumes(&self.definition.id, BTreeSet::new());
        let (runtime, id) = (self.runtime(), &self.definition.id);
        let deleted = match self.definition.auto_remove {
            true => runtime.delete_with_volumes(id).await,
            false => runtime.delete(id, true).await,
        };
        match deleted {
            Ok(()) | Err(RuntimeError::NoSuchContainer(_)) => {}
            Err(error) => return Err(error.into()),
        }
        self.definitions().forget(&self.definition.id).map_err(disk)?;
        self.containers.table().remove(&self.definition.id);
        Ok(())
    }

    /// Removes it for `--rm`, once nobody watches it any more.
    pub(super) async fn remove_automatically(mut self) {
        self.containers.table().remove(&self.definition.id);
        self.seen.closed().await;
        if let Err(error) = self.remove(true).await {
            tracing::warn!(container = %self.definition.id, %error, "cannot remove the container");
        }
    }
}
