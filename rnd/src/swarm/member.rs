//! A member of a swarm: everything that runs on a node while it is in one.

use std::{panic::AssertUnwindSafe, time::Duration};

use certs::SharedIdentity;
use futures::{FutureExt, TryFutureExt};
use manager::{api::forward::LeaderProxy, run::Start};
use proto::{
    error::{ApiError, Reason},
    model::{NodeId, Reachability, Role},
    pb::{self, control_client::ControlClient},
};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use worker::worker::Worker;

use super::{addresses::Membership, local_manager::LocalManager, role::RoleReconciler};

/// How long `swarm leave` waits for information about the other managers.
const NODES_TIMEOUT: Duration = Duration::from_secs(4);

/// How long to wait for the role reconciler when the daemon stops. Its work continues at the next start.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for it when the node leaves: as long as starting a manager may take.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(60);

/// This node as a member of a swarm.
pub struct Member {
    /// The parameters of its `swarm init` or `swarm join`.
    pub membership: Membership,
    /// Set if it advertises its address in the swarm's WireGuard instead.
    pub inside: Option<proto::model::VpnNumber>,
    /// Who it is.
    pub identity: SharedIdentity,
    /// Its manager, running or not.
    pub local_manager: LocalManager,
    /// Its worker.
    pub worker: Worker,
    pub(super) reconciler: RunningReconciler,
}

impl Member {
    /// This node's id.
    pub fn node_id(&self) -> NodeId {
        self.identity.current().node_id().clone()
    }

    /// Whether it is a manager, or is about to become one.
    pub fn is_manager(&self) -> bool {
        self.identity.current().role() == Role::Manager
    }

    /// Whether it is a manager that has not failed. One that has knows only what a worker knows.
    pub fn is_working_manager(&self) -> bool {
        self.is_manager() && self.local_manager.error().is_none()
    }

    /// Stops the member; containers and their networks continue.
    pub async fn shutdown(self) {
        self.reconciler.end(STOP_TIMEOUT).await;
        self.worker.shutdown().await;
        self.local_manager.stop().await;
    }

    /// `swarm init --force-new-cluster`: continues as the only manager, keeping tasks, networks and workers.
    ///
    /// # Errors
    /// It is not a manager, or Raft cannot be started.
    pub async fn start_over(&self) -> Result<(), ApiError> {
        self.local_manager.restart(Start::ForceNewCluster).await
    }

    /// `swarm leave`: stops tasks, removes networks, and leaves Raft.
    ///
    /// # Errors
    /// Refused, in which case the member continues and is returned with the error; or something could not be removed.
    pub async fn leave(self, force: bool) -> Result<(), (Option<Box<Self>>, ApiError)> {
        // Its role may have changed a moment ago.
        if self.is_manager() && !force {
            let error = refusal(self.local_manager.api()).await;
            return Err((Some(Box::new(self)), error));
        }
        self.reconciler.end(LEAVE_TIMEOUT).await;
        let members = self.local_manager.store().map(|store| store.metrics().members.len());
        if members.is_some_and(|n| n > 1) {
            match tokio::time::timeout(Duration::from_secs(10), self.local_manager.leave_raft()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    tracing::warn!(%error, "leaving although the other managers refused to remove this one")
                }
                Err(_) => tracing::warn!("leaving without the other managers: none answered"),
            }
        }
        let left = self.worker.leave().await;
        self.local_manager.stop().await;
        left.map_err(|error| (None, error))
    }
}

/// The role reconciler's task.
pub(super) struct RunningReconciler {
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl RunningReconciler {
    /// Starts it.
    pub(super) fn begin(reconciler: RoleReconciler) -> Self {
        let stop = CancellationToken::new();
        let run = AssertUnwindSafe(reconciler.run(stop.clone())).catch_unwind();
        // Without it the certificate would expire, and a stopped manager stay so. A new daemon disturbs no container.
        let task = tokio::spawn(run.unwrap_or_else(|_| {
            tracing::error!("the role reconciler has panicked; ending the daemon");
            std::process::abort()
        }));
        Self { task, stop }
    }

    /// Stops it and waits for its end, since it must not write files that are being deleted. A started step is completed if
    /// that takes no longer than `patience`: the other managers would count on a half-started one.
    async fn end(mut self, patience: Duration) {
        self.stop.cancel();
        if tokio::time::timeout(patience, &mut self.task).await.is_err() {
            tracing::warn!("aborted a change of this node's role");
            self.task.abort();
            // An error means that it was aborted, as intended.
            let _ = self.task.await;
        }
    }
}

/// Why a manager needs `--force` to leave (Docker's message).
pub async fn refusal(gate: Option<LeaderProxy>) -> ApiError {
    let counted = match gate {
        Some(gate) => {
            let mut control = ControlClient::new(gate);
            let nodes = control.list_nodes(pb::ListNodesRequest {});
            match tokio::time::timeout(NODES_TIMEOUT, nodes).await {
                Ok(Ok(reply)) => Some(count(&reply.into_inner().nodes)),
                Ok(Err(_)) | Err(_) => None,
            }
        }
        None => None,
    };
    let more = match counted {
        Some((1, 0)) => {
            "Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message."
                .to_owned()
        }
        Some((reachable, unreachable)) => {
            let counts = if reachable < unreachable + 3 {
                format!(
                    "Removing this node leaves {} managers out of {}. Without a Raft quorum your swarm will be inaccessible. ",
                    reachable.saturating_sub(1),
                    reachable + unreachable
                )
            } else {
                String::new()
            };
            format!("{counts}{SUPPRESS}")
        }
        None => format!("Doing so may lose the consensus of your cluster. {SUPPRESS}"),
    };
    ApiError::precondition(format!(
        "You are attempting to leave the swarm on a node that is participating as a manager. {more}"
    ))
    .because(Reason::Membership)
    .help(
        "to leave in order: `rnctl node demote` this node on another manager first, then `rnctl swarm leave`",
    )
}

const SUPPRESS: &str = "The only way to restore a swarm that has lost consensus is to reinitialize it with \
                        `--force-new-cluster`. Use `--force` to suppress this message.";

/// Number of managers that can be reached, and of those that cannot.
fn count(nodes: &[pb::Node]) -> (usize, usize) {
    let managers = nodes.iter().filter_map(|n| n.manager_status.as_ref()).filter(|m| m.raft_id != 0);
    let reachable = |m: &pb::ManagerStatus| {
        m.leader || m.reachability == pb::Reachability::from(Reachability::Reachable) as i32
    };
    let (up, down): (Vec<_>, Vec<_>) = managers.partition(|m| reachable(m));
    (up.len(), down.len())
}
