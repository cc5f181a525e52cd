//! This node's membership in a swarm, and every change of it.
//!
//! * [`state`] holds it. [`context`] makes a [`member`]: everything that runs while the node is in a swarm.
//! * [`local_manager`]: the member's manager. [`role`]: keeps certificate and role as the managers want them.
//! * [`manager_addresses`]: where the managers may be. [`addresses`]: this node's own.
//! * [`backup`]: taking and restoring one. [`follow`]: how the other nodes find a restored manager.
//! * [`local_vpn`]: the swarm's WireGuard, below the member. [`vpn_table`]: keeps it as the managers want it.
//! * [`claim`]: keeps a clone from running as this node. [`home`]: the machine on which it has last run.

mod addresses;
mod backup;
mod claim;
mod context;
mod events;
mod follow;
mod home;
mod local_manager;
mod local_vpn;
mod manager_addresses;
mod member;
mod plugins;
mod role;
mod state;
mod vpn_table;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use certs::UnlockKey;
use docker_api::swarm::membership::{Init, JoinRequest};
use kernel::{Ns, events::Events};
use manager::store::error::Shortage;
use proto::{
    error::{ApiError, Kind, Reason},
    model::{Level, NodeId, NodeState},
};

use self::state::{PendingJoin, SwarmStateCell};
pub use self::{
    backup::RestoreOptions,
    context::NodeContext,
    local_vpn::LocalVpn,
    member::Member,
    state::{Change, SwarmState},
};
use crate::disk;

/// How long `swarm init` waits for the node to become ready,
const READY_TIMEOUT: Duration = Duration::from_secs(3);
/// and for the requested root CA, since join tokens depend on it.
const ROOT_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval of these checks.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long `swarm leave` waits for a join in progress, which is as long as one may take.
const JOIN_TIMEOUT: Duration = Duration::from_secs(120);
/// An attempt that fails after this time counts as unanswered and is repeated. Earlier failures (such as a refused
/// connection) are reported to the user.
const UNANSWERED_AFTER: Duration = Duration::from_secs(3);
/// Delay between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// Interval at which the daemon checks whether the machine still has its advertised addresses.
const ADDRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which the disk's space, the plugins and the machine's other facts are checked for the managers.
const WATCH_INTERVAL: Duration = Duration::from_secs(4);

/// This node, in a swarm or not. Cheap to clone.
#[derive(Clone)]
pub struct Swarm {
    pub context: Arc<NodeContext>,
    pub state: Arc<SwarmStateCell>,
}

impl Swarm {
    /// Resumes the stored membership. Without one, the engine runs alone.
    pub async fn start(context: NodeContext) -> Self {
        let state = stored_state(&context, None).await;
        if matches!(state, SwarmState::Inactive | SwarmState::Pending(_)) {
            context.engine.stand_alone().await;
        }
        Self { context: Arc::new(context), state: Arc::new(SwarmStateCell::new(state)) }
    }

    /// Calls `look` with the member, if the node is in a swarm.
    pub async fn with_member<T>(&self, look: impl FnOnce(&Member) -> T) -> Option<T> {
        match &*self.state.read().await {
            SwarmState::Active(member) => Some(look(member)),
            _ => None,
        }
    }

    /// Creates a swarm and returns this node's id.
    ///
    /// # Errors
    /// The node is in a swarm already, or an option is invalid.
    pub async fn init(&self, request: Init) -> Result<NodeId, ApiError> {
        let context = self.context.clone();
        if request.force_new_cluster && matches!(&*self.state.read().await, SwarmState::Active(_)) {
            return self.start_over(request).await;
        }
        let init = async move |state| match context.init(request).await {
            Ok(member) => {
                let node = member.node_id().clone();
                (SwarmState::Active(Box::new(member)), Ok(node))
            }
            Err(error) => (state, Err(error)),
        };
        let node = self.state.change(Change::Initialising, vacant, init).await?;
        self.settle(&node).await;
        Ok(node)
    }

    /// Waits until the managers list this node as ready, with its addresses and volumes, and the swarm has its root CA. So
    /// the user finds the swarm in its final state. Gives up silently.
    async fn settle(&self, node: &NodeId) {
        let begun = Instant::now();
        loop {
            // Not kept, because the store has to be released if the node leaves meanwhile.
            let state = self.with_member(|member| member.local_manager.store().map(|store| store.read()));
            let Some(state) = state.await.flatten() else { return };
            let is_rotating = state.cluster.as_ref().is_some_and(|c| c.is_rotating());
            let is_ready = state.nodes.get(node).is_some_and(|n| {
                let has_reported = n.volumes.is_some() || state.level() < Level::HANDOVER;
                n.status.state == NodeState::Ready && !n.ingress_addrs.is_empty() && has_reported
            });
            let limit = if is_rotating { ROOT_TIMEOUT } else { READY_TIMEOUT };
            if (is_ready && !is_rotating) || begun.elapsed() >= limit {
                return;
            }
            drop(state);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// `swarm init --force-new-cluster`.
    async fn start_over(&self, request: Init) -> Result<NodeId, ApiError> {
        let context = self.context.clone();
        let is_manager = |state: &SwarmState| match state {
            SwarmState::Active(member) if member.is_manager() => Ok(()),
            _ => Err(not_a_manager()),
        };
        let start_over = async move |state| {
            let SwarmState::Active(member) = state else {
                return (state, Err(not_a_manager()));
            };
            match context.start_over(member, &request).await {
                Ok(member) => {
                    let node = member.node_id().clone();
                    (SwarmState::Active(member), Ok(node))
                }
                Err((Some(member), error)) => (SwarmState::Active(member), Err(error)),
                Err((None, error)) => (SwarmState::Failed(error.clone()), Err(error)),
            }
        };
        self.state.change(Change::StartingOver, is_manager, start_over).await
    }

    /// Joins a swarm.
    ///
    /// # Errors
    /// The node is in a swarm already or was refused; or nobody has answered yet, and the join continues in the background.
    pub async fn join(&self, request: JoinRequest) -> Result<(), ApiError> {
        let context = self.context.clone();
        let join = async move |state| {
            let begun = Instant::now();
            let error = match context.request_admission(&request).await {
                Ok(admitted) => match context.enter(admitted).await {
                    Ok(member) => return (SwarmState::Active(Box::new(member)), Ok(())),
                    Err(error) => return (state, Err(error)),
                },
                Err(error) => error,
            };
            let continues = match error.kind {
                Kind::Unavailable => begun.elapsed() >= UNANSWERED_AFTER,
                // The managers are waiting for an external CA.
                Kind::Timeout => true,
                _ => false,
            };
            if !continues {
                return (state, Err(error));
            }
            match context.save_join(&request) {
                Ok(()) => {
                    let pending = PendingJoin { request, error };
                    let postponed = pending.postponed();
                    (SwarmState::Pending(pending), Err(postponed))
                }
                Err(error) => (state, Err(error)),
            }
        };
        self.state.change(Change::Joining, vacant, join).await
    }

    /// Unlocks this manager.
    ///
    /// # Errors
    /// It is not locked, or the key is wrong.
    pub async fn unlock(&self, key: String) -> Result<(), ApiError> {
        let context = self.context.clone();
        let locked = |state: &SwarmState| match state {
            SwarmState::Inactive => Err(not_a_member()),
            SwarmState::Failed(_) if self.context.is_locked() => Ok(()),
            SwarmState::Active(_)
            | SwarmState::Pending(_)
            | SwarmState::Failed(_)
            | SwarmState::Changing(_) => {
                Err(ApiError::precondition("swarm is not locked").because(Reason::NotLocked))
            }
        };
        let unlock = async move |state| {
            let key = match key.parse::<UnlockKey>() {
                Ok(key) => key,
                Err(error) => return (state, Err(ApiError::invalid(error.to_string()))),
            };
            match context.resume(Some(key)).await {
                Ok(Some(member)) => (SwarmState::Active(Box::new(member)), Ok(())),
                Ok(None) => (state, Err(not_a_member())),
                Err(error) => (state, Err(error)),
            }
        };
        self.state.change(Change::Unlocking, locked, unlock).await
    }

    /// Leaves the swarm.
    ///
    /// # Errors
    /// The node is in no swarm, or it is a manager and `force` is not set.
    pub async fn leave(&self, force: bool) -> Result<(), ApiError> {
        // A user who interrupts `swarm join` and then leaves means that join. As in Docker, this is no error.
        self.state.settled(|change| change != Change::Leaving, JOIN_TIMEOUT).await;
        // Checked without starting a change, for which others would have to wait.
        let refused = match &*self.state.read().await {
            SwarmState::Active(member) if member.is_manager() && !force => Some(member.local_manager.api()),
            _ => None,
        };
        if let Some(gate) = refused {
            return Err(member::refusal(gate).await);
        }
        let context = self.context.clone();
        let member = |state: &SwarmState| match state {
            SwarmState::Inactive => Err(not_a_member()),
            SwarmState::Failed(error) if !force && !claim::is_unclaimed(error) => Err(error.clone()),
            SwarmState::Active(_)
            | SwarmState::Pending(_)
            | SwarmState::Failed(_)
            | SwarmState::Changing(_) => Ok(()),
        };
        let leave = async move |state| {
            if matches!(&state, SwarmState::Failed(error) if error.is(Reason::Unconfirmed)) {
                context.engine.leave().await;
            }
            if let SwarmState::Active(member) = state {
                match member.leave(force).await {
                    Ok(()) => {}
                    Err((Some(member), error)) => return (SwarmState::Active(member), Err(error)),
                    Err((None, error)) => tracing::warn!(%error, "leaving the swarm"),
                }
            }
            context.vpn.leave().await;
            match context.forget() {
                Ok(()) => (SwarmState::Inactive, Ok(())),
                // The remaining files would make it a member again at the next start.
                Err(error) => (SwarmState::Failed(error.clone()), Err(error)),
            }
        };
        self.state.change(Change::Leaving, member, leave).await
    }

    /// Continues unanswered joins, and a membership that could not be resumed. Never returns.
    pub async fn keep_joining(self) {
        loop {
            concurrency::next_tick(RETRY_INTERVAL).await;
            self.resume_again().await;
            let request = match &*self.state.read().await {
                SwarmState::Pending(pending) => pending.request.clone(),
                _ => continue,
            };
            // Outside of a change, so that the node can leave or stop without waiting.
            let answered = self.context.probe(&request).await;
            let context = self.context.clone();
            // The node may have left and joined another swarm in the meantime.
            let waits = |state: &SwarmState| match state {
                SwarmState::Pending(_) => Ok(()),
                _ => Err(ApiError::precondition("this node is not waiting to join a swarm")),
            };
            let join = async move |state| match (state, answered) {
                (SwarmState::Pending(pending), Ok(())) => (try_again(&context, pending).await, Ok(())),
                (SwarmState::Pending(pending), Err(error)) => {
                    (SwarmState::Pending(PendingJoin { error, ..pending }), Ok(()))
                }
                (other, _) => (other, Ok(())),
            };
            // Fails while another change is in progress; the next attempt follows soon.
            let _ = self.state.change(Change::Joining, waits, join).await;
        }
    }

    /// Resumes the stored membership if that has failed for a cause that passes.
    async fn resume_again(&self) {
        let may = |state: &SwarmState| match state {
            SwarmState::Failed(error) if is_passing(error) => Ok(()),
            _ => Err(ApiError::precondition("this node has no membership to resume")),
        };
        let context = self.context.clone();
        let resume = async move |before| match context.resume(None).await {
            Ok(Some(member)) => {
                tracing::info!("reconnected to the swarm");
                (SwarmState::Active(Box::new(member)), Ok(()))
            }
            Ok(None) => (before, Ok(())),
            Err(error) => (SwarmState::Failed(error), Ok(())),
        };
        // Also fails while another change is in progress; the next attempt follows soon.
        let _ = self.state.change(Change::Resuming, may, resume).await;
    }

    /// Restarts the member when the machine's addresses change, or a restored manager announces itself. For containers this is
    /// like a restart of the daemon.
    pub async fn follow_addresses(self) {
        let (mut events, mut memberships) = (Events::of_routing(&Ns::Host).ok(), self.state.changes());
        let mut is_confirmed = false;
        loop {
            concurrency::next_tick(ADDRESS_INTERVAL).await;
            self.announce_to_missing().await;
            self.follow_announcement().await;
            is_confirmed &= events.as_mut().is_some_and(|events| !events.has_changed());
            is_confirmed &= !memberships.borrow_and_update().has_changed();
            if is_confirmed {
                continue;
            }
            let Some(here) = self.with_member(|member| member.membership.clone()).await else { continue };
            is_confirmed = here.has_its_addresses();
            if !is_confirmed && here.moved().is_some() {
                self.restart_member().await;
            }
        }
    }

    /// Lets the member take up its new addresses. For containers this is like a restart of the daemon.
    async fn restart_member(&self) {
        let context = self.context.clone();
        let restart = async move |state| match state {
            SwarmState::Active(member) => {
                let lock = member
                    .local_manager
                    .wanted_unlock_key()
                    .unwrap_or_else(|| member.local_manager.unlock_key());
                member.shutdown().await;
                (stored_state(&context, lock).await, Ok(()))
            }
            other => (other, Ok(())),
        };
        // Fails while another change is in progress; the callers try again.
        let _ = self.state.change(Change::Moving, |_| Ok(()), restart).await;
    }

    /// Keeps the node's condition `disk` and its description up to date. Never returns.
    pub async fn watch_machine(self) {
        loop {
            let warning = disk::warning(&self.context.paths.data_root).await;
            let drivers = self.context.drivers();
            let context = self.context.clone();
            // An error means that the daemon is ending.
            let Ok(reading) = tokio::task::spawn_blocking(move || context.machine.read()).await else {
                return;
            };
            self.with_member(|member| {
                member.worker.set_disk_warning(warning);
                if let Some(addrs) = reading.addresses() {
                    member.worker.gossip().set_host_addrs(addrs);
                }
                member.worker.redescribe(|description| {
                    let hostname = description.hostname.clone();
                    description.drivers = drivers;
                    reading.update(description);
                    if description.hostname != hostname {
                        tracing::info!(
                            from = hostname,
                            to = description.hostname,
                            "the host name has changed"
                        );
                        member.worker.gossip().set_hostname(description.hostname.clone());
                    }
                });
            })
            .await;
            concurrency::next_tick(WATCH_INTERVAL).await;
        }
    }
}

/// Resumes the membership that is stored on disk.
async fn stored_state(context: &NodeContext, unlock: Option<UnlockKey>) -> SwarmState {
    match context.resume(unlock).await {
        Ok(Some(member)) => SwarmState::Active(Box::new(member)),
        Ok(None) => match context.load_join() {
            Ok(None) => SwarmState::Inactive,
            Ok(Some(request)) => {
                let error = ApiError::unavailable("this daemon has not contacted the managers yet");
                SwarmState::Pending(PendingJoin { request, error })
            }
            Err(error) => SwarmState::Failed(error),
        },
        Err(error) => {
            tracing::error!(%error, "cannot reconnect to the swarm");
            SwarmState::Failed(error)
        }
    }
}

/// Whether what has kept a stored membership from starting can pass by itself: a shortage, or a port that is in use.
fn is_passing(error: &ApiError) -> bool {
    Shortage::of(error).is_some() || error.is(Reason::PortInUse)
}

/// Another attempt. Until the managers have accepted the node, no error is final: a machine that has just booted may lack
/// its own address.
async fn try_again(context: &NodeContext, pending: PendingJoin) -> SwarmState {
    let admitted = match context.request_admission(&pending.request).await {
        Ok(admitted) => admitted,
        Err(error) => {
            if error != pending.error {
                tracing::warn!(%error, "cannot join the swarm yet; trying again");
            }
            return SwarmState::Pending(PendingJoin { error, ..pending });
        }
    };
    match context.enter(admitted).await {
        Ok(member) => {
            tracing::info!("joined the swarm after earlier attempts had failed");
            SwarmState::Active(Box::new(member))
        }
        Err(error) => {
            tracing::error!(%error, "the managers accepted this node, but it cannot join the swarm");
            SwarmState::Failed(error)
        }
    }
}

/// The member, or why there is none.
fn member_of(state: &SwarmState) -> Result<&Member, ApiError> {
    match state {
        SwarmState::Active(member) => Ok(member),
        SwarmState::Inactive => Err(not_a_member()),
        SwarmState::Pending(join) => Err(join.refusal()),
        SwarmState::Failed(error) => Err(error.clone()),
        SwarmState::Changing(change) => Err(change.refusal()),
    }
}

fn vacant(state: &SwarmState) -> Result<(), ApiError> {
    match state {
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

/// The error if a worker is asked for something that only managers can do (Docker's message).
pub fn not_a_manager() -> ApiError {
    ApiError::precondition(
        "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. \
         Please run this command on a manager node or promote the current node to a manager.",
    )
    .because(Reason::Membership)
}

fn not_a_member() -> ApiError {
    ApiError::precondition("This node is not part of a swarm").because(Reason::Membership)
}
