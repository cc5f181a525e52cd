//! The role reconciler: renews the node's certificate, changes its role as the managers want, and starts or stops its
//! manager accordingly. Level-triggered: each pass compares the current state with the desired one.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use certs::{CertificateDir, Connector, Identity, SharedIdentity, Target, UnlockKey, join, renewal};
use manager::{ca, run::Start, store::state::State};
use node::managers::AgentStatus;
use proto::{
    error::ApiError,
    model::{Level, Node, Role},
    pb::{self, control_client::ControlClient},
};
use tokio::{sync::watch, time::MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use super::{local_manager::LocalManager, manager_addresses::ManagerAddresses};

/// Interval between two passes if nothing changes.
const PERIOD: Duration = Duration::from_secs(1);
/// Delay between attempts to change the role or to start the manager (swarmkit's role manager: 5 s; CSR status: 2 s).
const RETRY: Duration = Duration::from_secs(2);
/// How long Raft may report that this manager was removed before it joins again. Both kinds of information arrive
/// separately.
const REMOVAL_GRACE: Duration = Duration::from_secs(8);

/// During a root rotation, nodes spread their requests for new certificates over this time.
const ROTATION_SPREAD: Duration = Duration::from_secs(3);
/// Longest delay between attempts during a root rotation.
const ROTATION_RETRY: Duration = Duration::from_secs(10);

/// Keeps certificate and local manager as the swarm's managers want them.
pub struct RoleReconciler {
    /// This node's manager.
    pub local_manager: LocalManager,
    /// The current identity.
    pub identity: SharedIdentity,
    /// Where the identity is stored.
    pub files: CertificateDir,
    /// Addresses of the managers.
    pub manager_addresses: ManagerAddresses,
    /// Status of the connection to the managers.
    pub status: watch::Receiver<AgentStatus>,
    /// The latest session message.
    pub session: watch::Receiver<Option<Arc<pb::SessionMessage>>>,
}

/// State between passes.
#[derive(Default)]
struct ReconcileState {
    /// The identity on disk.
    kept: Option<Arc<Identity>>,
    /// The current certificate, and when it has to be renewed.
    due: Option<(Arc<Identity>, SystemTime)>,
    /// Whether the managers lacked this node's key when that time was chosen.
    lacked_key: bool,
    /// Number of consecutive failed renewals.
    failures: u32,
    /// No renewal before this time.
    pause: Option<Instant>,
    /// No attempt to start the manager before this time.
    manager_pause: Option<Instant>,
    /// Since when Raft does not know this manager.
    removed_since: Option<Instant>,
}

impl RoleReconciler {
    /// Runs until `stop`, which takes effect between two steps.
    pub async fn run(mut self, stop: CancellationToken) {
        let mut memory = ReconcileState::default();
        let mut identity = self.identity.subscribe();
        let mut tick = tokio::time::interval(PERIOD);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.keep(&mut memory);
            self.local_manager.supervise().await;
            self.start_or_stop_manager(&mut memory).await;
            // Requesting a certificate can be aborted; starting or stopping the manager cannot.
            stop.run_until_cancelled(self.update_certificate(&mut memory)).await;
            tokio::select! {
                // After `stop`, the manager is not started any more.
                biased;
                () = stop.cancelled() => return,
                _ = tick.tick() => {}
                () = self.local_manager.store_stopped() => {}
                Ok(()) = identity.changed() => {}
                Ok(()) = self.session.changed() => {}
            }
        }
    }

    /// This node in the managers' state, if they have sent it since this start.
    fn node_from_managers(&self) -> Option<Node> {
        self.status.borrow().manager?;
        let session = self.session.borrow().clone()?;
        session.node.clone().and_then(|node| Node::try_from(node).ok())
    }

    /// Whether the managers record keys, but have none of this node. Until it has renewed its certificate once, a forged one
    /// could be renewed in its name.
    fn managers_lack_key(&self) -> bool {
        let session = self.session.borrow();
        session.as_ref().is_some_and(|session| {
            Level(session.level) >= Level::NODE_KEYS
                && session.node.as_ref().is_some_and(|n| n.keys.is_empty())
        })
    }

    /// Stores the current certificate and trusted roots, encrypted if the swarm uses autolock.
    fn keep(&mut self, memory: &mut ReconcileState) {
        let me = self.identity.current();
        let manager = me.role() == Role::Manager;
        let lock = match manager.then(|| self.local_manager.wanted_unlock_key()).flatten() {
            Some(wanted) => wanted,
            None if manager => self.files.unlock().cloned(),
            None => None,
        };
        let files = self.files.clone().with_unlock(lock.clone());
        let relocked = files.unlock() != self.files.unlock();
        let kept = memory.kept.as_ref().is_none_or(|kept| Arc::ptr_eq(kept, &me));
        if relocked
            && manager
            && let Err(error) = self.local_manager.add_unlock_key(lock.as_ref())
        {
            tracing::error!(%error, "cannot change the lock of the manager's state");
            return;
        }
        if (relocked || !kept)
            && let Err(error) = concurrency::blocking(|| files.save(&me))
        {
            tracing::error!(%error, "cannot store the certificate");
            return;
        }
        (self.files, memory.kept) = (files, Some(me));
        if manager && !self.local_manager.is_wrapped_with(lock.as_ref()) {
            match self.local_manager.set_only_unlock_key(lock) {
                Ok(()) => tracing::info!("the manager's state is locked as the swarm requires"),
                Err(error) => tracing::error!(%error, "cannot change the lock of the manager's state"),
            }
        }
    }

    /// Encrypts the files on disk before a manager's state is added to them.
    async fn lock_first(&mut self, me: &Identity) -> Result<(), ApiError> {
        let key = unlock_key(&self.manager_addresses.managers(), &self.identity).await?;
        let files = self.files.clone().with_unlock(key.clone());
        concurrency::blocking(|| files.save(me))
            .map_err(|e| ApiError::internal(format!("cannot store the certificate: {e}")))?;
        self.files = files;
        self.local_manager.set_unlock_key(key);
        Ok(())
    }

    async fn start_or_stop_manager(&mut self, memory: &mut ReconcileState) {
        let me = self.identity.current();
        // Does not keep the store, whose database must be released when the manager stops.
        let running = self.local_manager.store().map(|store| (store.raft_id(), store.is_superseded()));
        let result = match (me.role(), running) {
            (Role::Worker, None) if self.local_manager.has_state() => self.local_manager.remove_state().await,
            (Role::Worker, None) => return,
            (Role::Worker, Some(_)) => {
                tracing::info!("this node is no longer a manager");
                self.local_manager.remove_state().await
            }
            (Role::Manager, None) => {
                if memory.manager_pause.is_some_and(|until| Instant::now() < until) {
                    return;
                }
                self.start_manager(&me).await
            }
            (Role::Manager, Some((raft_id, superseded))) => {
                if !self.is_removed(raft_id, superseded, memory) {
                    return;
                }
                tracing::warn!("the other managers do not know this one; joining them again");
                // Needs a certificate from the state that made it a manager again. With an older one, managers that lag
                // behind would consider it demoted.
                if let Ok(renewed) = self.renew(&me).await {
                    let stays = renewed.role() == Role::Manager;
                    self.identity.replace(renewed);
                    if !stays {
                        return;
                    }
                }
                self.local_manager.restart(Start::Joining(self.manager_addresses.managers())).await
            }
        };
        // Also after a start that has succeeded, since the manager may fail again at once.
        let pauses = result.is_err() || me.role() == Role::Manager;
        memory.manager_pause = pauses.then(|| Instant::now() + RETRY);
        if let Err(error) = result {
            tracing::warn!(%error, "cannot start or stop this node's manager; trying again");
        }
    }

    async fn start_manager(&mut self, me: &Identity) -> Result<(), ApiError> {
        let start = if self.local_manager.has_state() {
            Start::Again
        } else {
            self.lock_first(me).await?;
            Start::Joining(self.manager_addresses.managers())
        };
        self.local_manager.start(start).await?;
        tracing::info!("this node is a manager");
        Ok(())
    }

    /// Whether the other managers have removed this one from Raft, although it is to be a manager.
    fn is_removed(&self, raft_id: u64, superseded: bool, memory: &mut ReconcileState) -> bool {
        let told = self.node_from_managers();
        let is_unknown = told.is_some_and(|n| n.spec.role == Role::Manager && n.raft_id != raft_id);
        if !is_unknown && !superseded {
            memory.removed_since = None;
            return false;
        }
        let since = *memory.removed_since.get_or_insert_with(Instant::now);
        if !superseded && since.elapsed() < REMOVAL_GRACE {
            return false;
        }
        memory.removed_since = None;
        true
    }

    async fn update_certificate(&self, memory: &mut ReconcileState) {
        let me = self.identity.current();
        let now = SystemTime::now();
        let lacks_key = self.managers_lack_key();
        let due = match &memory.due {
            Some((of, due)) if Arc::ptr_eq(of, &me) && memory.lacked_key == lacks_key => *due,
            _ => {
                let mut due = now + renewal::wait(me.peer(), now, rand::random());
                memory.lacked_key = lacks_key;
                if moves_on(&me) || lacks_key {
                    // Spreads the requests of a large cluster.
                    due = due.min(now + ROTATION_SPREAD.mul_f64(rand::random()));
                }
                (memory.due, memory.failures, memory.pause) = (Some((me.clone(), due)), 0, None);
                due
            }
        };
        let other_role = self.node_from_managers().is_some_and(|node| match (me.role(), node.spec.role) {
            (Role::Worker, Role::Manager) => true,
            // The managers would not talk to a worker, so it has to leave Raft first.
            (Role::Manager, Role::Worker) => node.raft_id == 0,
            (Role::Worker, Role::Worker) | (Role::Manager, Role::Manager) => false,
        });
        // A manager that can sign its own certificate needs nobody else.
        let can_renew_alone = self.can_renew_alone(&me);
        let paused = memory.pause.is_some_and(|until| Instant::now() < until) && !can_renew_alone;
        if paused || (now < due && !other_role) {
            return;
        }
        match self.renew(&me).await {
            Ok(renewed) if renewed.role() == me.role() && other_role && now < due => {
                // Raft still lists it for a moment.
                memory.pause = Some(Instant::now() + PERIOD / 2);
            }
            Ok(renewed) => {
                let role = renewed.role();
                self.identity.replace(renewed);
                tracing::info!(%role, "certificate renewed");
            }
            Err(error) => {
                memory.failures += 1;
                let pause = match other_role {
                    true => RETRY,
                    // During a root rotation somebody is waiting, so an unavailable external CA is tried again soon.
                    false if moves_on(&me) => renewal::retry(memory.failures).min(ROTATION_RETRY),
                    false => renewal::retry(memory.failures),
                };
                memory.pause = Some(Instant::now() + pause);
                tracing::warn!(%error, "cannot renew the node's certificate; trying again");
            }
        }
    }

    fn can_renew_alone(&self, me: &Identity) -> bool {
        self.state_for_own_renewal(me).is_some_and(|state| ca::has_key(&state))
    }

    /// The state by which a manager with an expired certificate can renew it.
    fn state_for_own_renewal(&self, me: &Identity) -> Option<Arc<State>> {
        let is_alone = me.role() == Role::Manager && me.peer().is_expired(SystemTime::now());
        is_alone.then(|| self.local_manager.store())?.map(|store| store.read())
    }

    async fn renew(&self, me: &Identity) -> Result<Identity, ApiError> {
        let mut last = ApiError::unavailable("no manager is known");
        // Other managers refuse one with an expired certificate, and if all have expired there is nobody to ask. A manager
        // with the cluster's key signs its own; otherwise an external CA may help.
        if let Some(state) = self.state_for_own_renewal(me) {
            match ca::renew_own(&state, me).await {
                Err(error) if !ca::has_key(&state) => last = error,
                renewed => return renewed,
            }
        }
        let current = self.status.borrow().manager;
        for manager in current.into_iter().chain(self.manager_addresses.managers()) {
            match ask(manager, &self.identity).await {
                Ok(renewed) => return Ok(renewed),
                Err(error) => last = error,
            }
        }
        Err(last)
    }
}

/// Whether a root rotation is in progress, and the certificate is still from the old root.
fn moves_on(me: &Identity) -> bool {
    me.newest_root().is_ok_and(|newest| me.issuer() != Some(newest))
}

/// The key that the swarm's managers encrypt their files with; none = autolock is off.
///
/// # Errors
/// No manager answers, or they do not accept this node as a manager.
pub(super) async fn unlock_key(
    managers: &[SocketAddr],
    identity: &SharedIdentity,
) -> Result<Option<UnlockKey>, ApiError> {
    let mut last = ApiError::unavailable("no manager is known");
    for manager in managers {
        let asked = async {
            let channel = Connector::member(identity.clone()).connect(Target::manager(*manager)).await?;
            let request = pb::GetUnlockKeyRequest {};
            let reply = ControlClient::new(channel).get_unlock_key(request).await?.into_inner();
            let key = (!reply.key.is_empty()).then(|| reply.key.parse()).transpose();
            key.map_err(|e: certs::LockError| ApiError::internal(e.to_string()))
        };
        match asked.await {
            Ok(key) => return Ok(key),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Has this manager renew the node's certificate.
pub(super) async fn ask(manager: SocketAddr, identity: &SharedIdentity) -> Result<Identity, ApiError> {
    let channel = Connector::member(identity.clone()).connect(Target::manager(manager)).await?;
    join::renew(channel, &identity.current()).await
}
