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
use tokio::sync::watch;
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
/// Longest delay between attempts while somebody waits: during a root rotation, or while the node has no session.
const URGENT_RETRY: Duration = Duration::from_secs(10);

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
    /// Chooses the point in a certificate's life at which it is renewed.
    jitter: f64,
    /// When to renew a certificate that is not old, but of the wrong root or key.
    replace_at: Option<Instant>,
    /// The last renewal that has failed or left a reason for another, and how many in a row have.
    futile: Option<(Instant, u32)>,
    /// No attempt to start the manager before this time.
    manager_pause: Option<Instant>,
    /// Since when Raft does not know this manager.
    removed_since: Option<Instant>,
}

impl RoleReconciler {
    /// Runs until `stop`, which takes effect between two steps.
    pub async fn run(mut self, stop: CancellationToken) {
        let mut memory = ReconcileState { jitter: rand::random(), ..ReconcileState::default() };
        let mut identity = self.identity.subscribe();
        let mut tick = concurrency::aligned_interval(PERIOD);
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

    /// Decides anew in each pass, and pauses by the monotonic clock, so that nothing is left of a wall clock that was wrong.
    async fn update_certificate(&self, memory: &mut ReconcileState) {
        let (me, jitter) = (self.identity.current(), memory.jitter);
        let is_old = |me: &Identity| renewal::wait(me.peer(), SystemTime::now(), jitter).is_zero();
        let is_misfit = moves_on(&me) || self.managers_lack_key();
        // Spreads the requests of a large cluster.
        let spread = || Instant::now() + ROTATION_SPREAD.mul_f64(jitter);
        memory.replace_at = is_misfit.then(|| memory.replace_at.unwrap_or_else(spread));
        let other_role = self.node_from_managers().is_some_and(|node| match (me.role(), node.spec.role) {
            (Role::Worker, Role::Manager) => true,
            // The managers would not talk to a worker, so it has to leave Raft first.
            (Role::Manager, Role::Worker) => node.raft_id == 0,
            (Role::Worker, Role::Worker) | (Role::Manager, Role::Manager) => false,
        });
        let is_due = is_old(&me) || memory.replace_at.is_some_and(|at| at <= Instant::now());
        if !is_due && !other_role {
            memory.futile = None;
            return;
        }
        let pause = |attempts| match other_role {
            true => PERIOD / 2,
            false if is_misfit || self.status.borrow().manager.is_none() => {
                renewal::retry(attempts).min(URGENT_RETRY)
            }
            false => renewal::retry(attempts),
        };
        // A manager that can sign its own certificate needs nobody else.
        if memory.futile.is_some_and(|(at, attempts)| at.elapsed() < pause(attempts))
            && !self.can_renew_alone(&me)
        {
            return;
        }
        let is_done = match self.renew(&me).await {
            // Raft still lists it for a moment.
            Ok(renewed) if renewed.role() == me.role() && !is_due => false,
            Ok(renewed) => {
                // If this clock and the leader's disagree, a new certificate is as old as the last.
                let (role, is_done) = (renewed.role(), !is_old(&renewed));
                self.identity.replace(renewed);
                (memory.jitter, memory.replace_at) = (rand::random(), None);
                tracing::info!(%role, "certificate renewed");
                is_done
            }
            Err(error) => {
                tracing::warn!(%error, "cannot renew the node's certificate; trying again");
                false
            }
        };
        let attempts = memory.futile.map_or(0, |(_, attempts)| attempts).saturating_add(1);
        memory.futile = (!is_done).then(|| (Instant::now(), attempts));
    }

    fn can_renew_alone(&self, me: &Identity) -> bool {
        self.state_for_own_renewal(me).is_some_and(|state| ca::has_key(&state))
    }

    /// The state by which a manager can renew a certificate that has expired, or is dated in the future.
    fn state_for_own_renewal(&self, me: &Identity) -> Option<Arc<State>> {
        let is_alone = me.role() == Role::Manager && !me.peer().is_valid_at(SystemTime::now());
        is_alone.then(|| self.local_manager.store())?.map(|store| store.read())
    }

    async fn renew(&self, me: &Identity) -> Result<Identity, ApiError> {
        let mut last = ApiError::unavailable("no manager is known");
        // Other managers refuse one with an invalid certificate, and if all have one there is nobody to ask. A manager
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
