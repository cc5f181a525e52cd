//! This node's manager, as the API sees it.

use std::sync::Arc;

use certs::UnlockKey;
use manager::{
    api::forward::LeaderProxy,
    store::{State, Store},
};
use parking_lot::Mutex;
use proto::{
    error::{ApiError, Reason},
    model::Reachability,
    pb::{self, control_client::ControlClient},
};
use tokio::time::timeout;

use crate::REQUEST_TIMEOUT;

const SUPPRESS: &str = "The only way to restore a swarm that has lost consensus is to reinitialize it with \
                        `--force-new-cluster`. Use `--force` to suppress this message.";

/// Running or not. Clones share it.
#[derive(Clone, Default)]
pub struct LocalManager(Arc<Mutex<Status>>);

#[derive(Default)]
pub(crate) enum Status {
    #[default]
    Stopped,
    Running(Store, LeaderProxy),
    Failed(ApiError),
}

impl LocalManager {
    pub(crate) fn set(&self, status: Status) {
        *self.0.lock() = status;
    }

    pub fn api(&self) -> Option<LeaderProxy> {
        if let Status::Running(_, api) = &*self.0.lock() { Some(api.clone()) } else { None }
    }

    /// It keeps the database open, so it is not to be held for long.
    pub fn store(&self) -> Option<Store> {
        if let Status::Running(store, _) = &*self.0.lock() { Some(store.clone()) } else { None }
    }

    pub fn state(&self) -> Option<Arc<State>> {
        Some(self.store()?.read())
    }

    /// Why it has stopped, or could not be started.
    pub fn error(&self) -> Option<ApiError> {
        if let Status::Failed(error) = &*self.0.lock() { Some(error.clone()) } else { None }
    }

    /// The key with which the swarm wants its managers' disks locked, if that is known here.
    pub(crate) fn wanted_lock(&self) -> Option<Option<UnlockKey>> {
        UnlockKey::parse_optional(&self.state()?.cluster.as_ref()?.unlock_key.0).ok()
    }

    /// Returns at once if no manager runs.
    pub(crate) async fn wait_for(&self, condition: impl Fn(&State) -> bool) {
        let Some(mut changes) = self.store().map(|store| store.watch()) else { return };
        while self.state().is_some_and(|state| !condition(&state)) && changes.changed().await.is_ok() {}
    }

    /// Why a manager needs `--force` to leave (Docker's message).
    pub(crate) async fn refusal_to_leave(&self) -> ApiError {
        let more = match self.count_managers().await {
            Some((1, 1)) => "Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message.".to_owned(),
            Some((reachable, all)) if 2 * reachable < all + 3 => format!(
                "Removing this node leaves {} managers out of {all}. Without a Raft quorum your swarm will be inaccessible. {SUPPRESS}",
                reachable.saturating_sub(1)
            ),
            Some(_) => SUPPRESS.to_owned(),
            None => format!("Doing so may lose the consensus of your cluster. {SUPPRESS}"),
        };
        ApiError::precondition(format!(
            "You are attempting to leave the swarm on a node that is participating as a manager. {more}"
        ))
        .because(Reason::Membership)
        .help("to leave in order: `rnctl node demote` this node on another manager first, then `rnctl swarm leave`")
    }

    /// How many can be reached, out of how many.
    async fn count_managers(&self) -> Option<(usize, usize)> {
        let mut control = ControlClient::new(self.api()?);
        let reply = timeout(REQUEST_TIMEOUT, control.list_nodes(pb::ListNodesRequest {})).await;
        let nodes = reply.ok()?.ok()?.into_inner().nodes;
        let managers =
            nodes.iter().filter_map(|node| node.manager_status.as_ref()).filter(|status| status.raft_id != 0);
        let is_reachable = |status: &&pb::ManagerStatus| {
            status.leader || status.reachability() == Reachability::Reachable.into()
        };
        Some((managers.clone().filter(is_reachable).count(), managers.count()))
    }
}
