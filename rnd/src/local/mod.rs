//! Requests that the daemon handles itself: containers, images and networks of this machine, and its membership in a swarm.

mod container_networks;
mod containers;
pub mod disk;
pub mod events;
mod gateway;
mod images;
mod info;
mod join;
pub mod networks;
mod standalone;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use certs::UnlockKey;
use docker_api::swarm::membership::Init;
use proto::{
    error::{ApiError, Reason},
    model::{NodeId, NodeState},
};

use crate::{
    daemon::Daemon,
    managers, swarm,
    swarm_state::{Change, SwarmState},
};

/// How long `swarm init` waits for the node to become ready,
const SETTLE: Duration = Duration::from_secs(3);
/// and for the requested root CA, since join tokens depend on it.
const SETTLE_ROOT: Duration = Duration::from_secs(15);
/// Interval of these checks.
const LOOK: Duration = Duration::from_millis(20);

/// Handles requests from the HTTP API. Cheap to clone.
#[derive(Clone)]
pub struct Local {
    daemon: Arc<Daemon>,
}

impl Local {
    /// For this daemon.
    pub fn new(daemon: Arc<Daemon>) -> Self {
        Self { daemon }
    }

    /// Creates a swarm and returns this node's id.
    ///
    /// # Errors
    /// The node is in a swarm already, or an option is invalid.
    pub async fn swarm_init(&self, request: Init) -> Result<NodeId, ApiError> {
        let daemon = self.daemon.clone();
        if request.force_new_cluster && matches!(&*daemon.swarm_state.read().await, SwarmState::Active(_)) {
            return self.start_over(request).await;
        }
        let init = async move |swarm_state| match daemon.context.init(request).await {
            Ok(member) => {
                let node = member.node_id().clone();
                (SwarmState::Active(Box::new(member)), Ok(node))
            }
            Err(error) => (swarm_state, Err(error)),
        };
        let node = self.daemon.swarm_state.change(Change::Initialising, vacant, init).await?;
        self.settle(&node).await;
        Ok(node)
    }

    /// Waits until the managers list this node as ready, with its addresses, and the swarm has its root CA. So the user
    /// finds the swarm in its final state. Gives up silently.
    async fn settle(&self, node: &NodeId) {
        let begun = Instant::now();
        loop {
            // Not kept, because the store has to be released if the node leaves meanwhile.
            let state = match &*self.daemon.swarm_state.read().await {
                SwarmState::Active(member) => member.local_manager.store().map(|store| store.read()),
                _ => None,
            };
            let Some(state) = state else { return };
            let is_rotating = state.cluster.as_ref().is_some_and(|c| c.root_ca.rotation.is_some());
            let node = state.nodes.get(node);
            let is_ready =
                node.is_some_and(|n| n.status.state == NodeState::Ready && !n.ingress_addrs.is_empty());
            let limit = if is_rotating { SETTLE_ROOT } else { SETTLE };
            if (is_ready && !is_rotating) || begun.elapsed() >= limit {
                return;
            }
            drop(state);
            tokio::time::sleep(LOOK).await;
        }
    }

    /// `swarm init --force-new-cluster`.
    async fn start_over(&self, request: Init) -> Result<NodeId, ApiError> {
        let daemon = self.daemon.clone();
        let is_manager = |swarm_state: &SwarmState| match swarm_state {
            SwarmState::Active(member) if member.is_manager() => Ok(()),
            _ => Err(managers::not_a_manager()),
        };
        let start_over = async move |swarm_state| {
            let SwarmState::Active(member) = swarm_state else {
                return (swarm_state, Err(managers::not_a_manager()));
            };
            match daemon.context.start_over(member, &request).await {
                Ok(member) => {
                    let node = member.node_id().clone();
                    (SwarmState::Active(member), Ok(node))
                }
                Err((Some(member), error)) => (SwarmState::Active(member), Err(error)),
                Err((None, error)) => (SwarmState::Failed(error.clone()), Err(error)),
            }
        };
        self.daemon.swarm_state.change(Change::StartingOver, is_manager, start_over).await
    }

    /// Unlocks this manager.
    ///
    /// # Errors
    /// It is not locked, or the key is wrong.
    pub async fn swarm_unlock(&self, key: String) -> Result<(), ApiError> {
        let daemon = self.daemon.clone();
        let context = &self.daemon.context;
        let locked = |swarm_state: &SwarmState| match swarm_state {
            SwarmState::Inactive => {
                Err(ApiError::precondition("This node is not part of a swarm").because(Reason::Membership))
            }
            SwarmState::Failed(_) if context.is_locked() => Ok(()),
            SwarmState::Active(_)
            | SwarmState::Pending(_)
            | SwarmState::Failed(_)
            | SwarmState::Changing(_) => {
                Err(ApiError::precondition("swarm is not locked").because(Reason::NotLocked))
            }
        };
        let unlock = async move |swarm_state| {
            let key = match key.parse::<UnlockKey>() {
                Ok(key) => key,
                Err(error) => return (swarm_state, Err(ApiError::invalid(error.to_string()))),
            };
            match daemon.context.resume(Some(key)).await {
                Ok(Some(member)) => (SwarmState::Active(Box::new(member)), Ok(())),
                Ok(None) => (
                    swarm_state,
                    Err(ApiError::precondition("This node is not part of a swarm")
                        .because(Reason::Membership)),
                ),
                Err(error) => (swarm_state, Err(error)),
            }
        };
        self.daemon.swarm_state.change(Change::Unlocking, locked, unlock).await
    }

    /// Leaves the swarm.
    ///
    /// # Errors
    /// The node is in no swarm, or it is a manager and `force` is not set.
    pub async fn swarm_leave(&self, force: bool) -> Result<(), ApiError> {
        // A user who interrupts `swarm join` and then leaves means that join. As in Docker, this is no error.
        self.daemon.swarm_state.settled(|change| change != Change::Leaving, UNDER_WAY).await;
        // Checked without starting a change, for which others would have to wait.
        let refused = match &*self.daemon.swarm_state.read().await {
            SwarmState::Active(member) if member.is_manager() && !force => Some(member.local_manager.api()),
            _ => None,
        };
        if let Some(gate) = refused {
            return Err(swarm::refusal(gate).await);
        }
        let daemon = self.daemon.clone();
        let member = |swarm_state: &SwarmState| match swarm_state {
            SwarmState::Inactive => {
                Err(ApiError::precondition("This node is not part of a swarm").because(Reason::Membership))
            }
            SwarmState::Failed(error) if !force => Err(error.clone()),
            SwarmState::Active(_)
            | SwarmState::Pending(_)
            | SwarmState::Failed(_)
            | SwarmState::Changing(_) => Ok(()),
        };
        let leave = async move |swarm_state| {
            if let SwarmState::Active(member) = swarm_state {
                match member.leave(force).await {
                    Ok(()) => {}
                    Err((Some(member), error)) => return (SwarmState::Active(member), Err(error)),
                    Err((None, error)) => tracing::warn!(%error, "leaving the swarm"),
                }
            }
            match daemon.context.forget() {
                Ok(()) => (SwarmState::Inactive, Ok(())),
                Err(error) => {
                    let error = ApiError::internal(format!("{error:#}"));
                    // The remaining files would make it a member again at the next start.
                    (SwarmState::Failed(error.clone()), Err(error))
                }
            }
        };
        self.daemon.swarm_state.change(Change::Leaving, member, leave).await
    }
}

/// How long `swarm leave` waits for a join in progress, which is as long as one may take.
const UNDER_WAY: Duration = Duration::from_secs(120);

/// Runs `work` in a task of its own, so that it completes even if the client disconnects.
async fn to_its_end<T, E>(work: impl Future<Output = Result<T, E>> + Send + 'static) -> Result<T, ApiError>
where
    T: Send + 'static,
    E: Into<ApiError> + Send + 'static,
{
    match tokio::spawn(work).await {
        Ok(done) => done.map_err(Into::into),
        Err(error) => Err(ApiError::internal(error.to_string())),
    }
}

fn vacant(swarm_state: &SwarmState) -> Result<(), ApiError> {
    match swarm_state {
        SwarmState::Inactive => Ok(()),
        SwarmState::Pending(join) => Err(join.refusal()),
        SwarmState::Failed(error) if error.is(Reason::Locked) => Err(error.clone()),
        SwarmState::Active(_) | SwarmState::Failed(_) | SwarmState::Changing(_) => {
            Err(ApiError::precondition(
                "This node is already part of a swarm. Use \"rnctl swarm leave\" to leave this swarm and join another one.",
            ).because(Reason::Membership))
        }
    }
}
